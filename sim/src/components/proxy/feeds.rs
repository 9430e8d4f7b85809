//! The proxy's streams to members: when they are shared, retried and abandoned.

use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_member::proxy::watch::{ClientId, Input, Savings};

use super::bench::{Proxy, created, keys, progress, put, refused};
use super::{Outcome, pause};
use crate::plan::workload::caller::one_of;

pub(super) fn run(rng: &mut Rng) -> Outcome {
    [failures, silence, sharing, merging, probes, monitor].iter().try_for_each(|part| part(&mut Proxy::new(), rng))
}

/// A feed backs off until it makes progress, tolerates a missing leader for a while, and gives up a refused token.
fn failures(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    it.watch(1, keys("a", 0));
    same!("the feed's key", &it.connect.create.key[..], b"n/a");
    let (mut revision, mut failures, mut leaderless) = (5, 0, 0);
    for _ in 0..rng.below(20) {
        match rng.below(12) {
            0 => {
                (revision, failures, leaderless) = (revision + 1, 0, 0);
                it.answer(created(revision)).answer(put(revision)).gives(&format!("1/0 k@{revision}"))?;
            }
            1 => {
                leaderless = 0;
                it.answer(created(revision)).answer(put(revision)).gives("")?;
            }
            _ => {}
        }
        match rng.below(4) {
            0 => it.answer(refused(Error::NoLeader)).gives("close")?,
            1 => it.fail(Error::Stopped).gives("")?,
            _ => it.fail(Error::NoLeader).gives("").map(|()| leaderless += 1)?,
        }
        it.retries_after(pause(failures), &format!("feed {revision}"))?;
        same!("the feed requires a leader", it.connect.requires_leader, leaderless < 4);
        failures += 1;
    }
    let (feed, moved) = (format!("feed {revision}"), format!("close, feed {revision}"));
    it.answer(created(revision)).wait(4_999).answer(progress(revision)).gives("")?;
    it.wait(1).answer(progress(revision)).gives(if leaderless < 4 { "" } else { &moved })?;
    let upstream = it.last;
    it.create(2, keys("a", 0)).answer(created(revision)).gives("2/0 created, probe, close")?;
    it.send(upstream, refused(Error::PermissionDenied)).wait(pause(0)).gives(&moved)?;
    it.fail(Error::PermissionDenied).retries_after(pause(1), &feed)?;
    it.fail(Error::PermissionDenied).gives(&format!("2 ends, {feed}"))?;
    let compacted = |compact_revision| pb::WatchResponse { canceled: true, compact_revision, ..progress(revision + 2) };
    it.answer(compacted(revision + 1)).gives(&format!("close, feed {}", revision + 1))?;
    it.answer(compacted(revision + 2)).gives("1/0 canceled, close")
}

/// A feed leaves a silent member, unless the feed starts in the future.
fn silence(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    let start = one_of(rng, &[0, 6, 7]);
    it.watch(1, keys("a", start));
    if start == 7 {
        return it.wait(12_000).gives("");
    }
    (0..=rng.below(3)).try_for_each(|attempt| it.retries_after(1_000 + (4_000 << attempt), "close, feed 5"))?;
    same!("the polls", &it.polls[..], &[0, 1_000, 2_000, 3_000, 4_000]);
    it.answer(created(5)).wait(1_000 * rng.below(9)).answer(progress(5)).retries_after(5_000, "close, feed 5")
}

/// Watchers share a feed as soon as neither would wait for the other's history.
fn sharing(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    let starts = [one_of(rng, &[0, 3, 5, 6]), one_of(rng, &[0, 3, 5, 7])];
    let feeds = [it.watch(1, keys("a", starts[0])), it.watch(2, keys("a", starts[1]))];
    let mut behind: Vec<usize> = (0..2).filter(|&index| (1..=5).contains(&starts[index])).collect();
    while let Some(index) = behind.pop() {
        if starts[index] == 3 {
            let history = pb::WatchResponse { header: put(5).header, ..put(4) };
            it.send(feeds[index], history).gives(&format!("{}/0 k@4", index + 1))?;
        }
        let merge = if behind.is_empty() { ", close" } else { "" };
        it.send(feeds[index], put(5)).gives(&format!("{}/0 k@5{merge}", index + 1))?;
    }
    it.send(feeds[0], put(7)).gives("1/0 k@7, 2/0 k@7")?;
    same!("the savings", it.watches.savings(), Savings { watchers: 1, responses: 1 });
    it.create(2, keys("a", 9)).answer(created(6)).gives("2/1 created, probe, close")?;
    it.create(2, keys("a", 0)).answer(refused(Error::PermissionDenied)).gives("2/-1 canceled, probe, close")?;
    it.create(2, keys("a", 0)).step(Input::Close(ClientId(2))).gives("probe, close")?;
    it.create(1, keys("a", 0)).fail(Error::PermissionDenied).wait(3_000).gives("1 ends, probe, close")?;
    same!("the proxy keeps an unwatched range", format!("{:?}", it.watches).contains("n/a"), false);
    Ok(())
}

/// A feed that catches up takes over the watchers of all younger feeds that are ahead of it.
fn merging(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    let (feeds, revision) = ([3; 3].map(|start| it.watch(1, keys("a", start))), one_of(rng, &[5, 6]));
    it.send(feeds[1], put(7)).send(feeds[2], put(6)).gives("1/1 k@7, 1/2 k@6")?;
    it.send(feeds[0], put(revision)).gives(&format!("1/0 k@{revision}, close, close"))?;
    it.send(feeds[0], put(7)).gives("1/0 k@7, 1/2 k@7")
}

/// A creation outlasts members that hang, fail or lag. Eight old revisions mean that the cluster was restored.
fn probes(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    it.watch(2, keys("a", 0));
    let turn = it.create(2, keys("a", 0)).connect.turn;
    it.step(Input::Close(ClientId(2))).create(1, keys("a", 0)).gives("probe, close, close, probe")?;
    same!("the turn of the next creation", it.connect.turn, turn + 1);
    let mut stale = 0;
    for attempt in 1.. {
        let fault = if attempt < 12 { rng.below(6) } else { 3 };
        stale += u32::from(fault >= 3);
        match fault {
            0 => it.retries_after(2_000 * attempt.min(5), "close, probe")?,
            1 => it.fail(Error::Stopped).retries_after(pause(attempt), "probe")?,
            3.. if stale == 8 => break,
            3.. if stale < 3 => it.answer(created(4)).gives("close, probe")?,
            _ => {
                it.answer(if fault == 2 { refused(Error::NoLeader) } else { created(4) }).gives("close")?;
                it.retries_after(pause(attempt), "probe")?;
            }
        }
    }
    it.answer(created(4)).gives("1/0 created, close, feed 4")?;
    it.create(1, keys("a", 0)).answer(created(4)).gives("1/1 created, probe, close")
}

/// The leader is lost after eight failed attempts, and 3 s without a leader or 10 s without an answer.
fn monitor(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    it.shows_monitor = true;
    it.wait(0).gives("probe")?;
    for client in [1, 5] {
        let (error, limit) = if rng.chance(2, 3) { (Error::NoLeader, 3_000) } else { (Error::Stopped, 10_000) };
        let (lost_at, hangs) = (it.now + limit, rng.below(3));
        for attempt in 1.. {
            let hangs = attempt > 1 && rng.chance(hangs, 2);
            let now = if hangs { it.wait(1_000).now } else { it.fail(error.clone()).now };
            let is_lost = attempt >= 8 && now >= lost_at;
            let outputs = [is_lost.then(|| format!("{client} ends")), hangs.then(|| "close".into())];
            it.gives(&outputs.into_iter().flatten().collect::<Vec<_>>().join(", "))?;
            it.retries_after(100, "probe")?;
            if is_lost {
                break;
            }
        }
        it.open(client + 2).open(client + 3).gives(&format!("{} ends", client + 2))?;
        it.step(Input::Accepted(it.last)).open(client + 4).retries_after(5_000, "close, probe")?;
    }
    Ok(())
}
