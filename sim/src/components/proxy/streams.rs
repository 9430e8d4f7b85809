//! The proxy's streams to clients: progress requests, fragments and leaked watchers.

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_core::Instant;
use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_member::proxy::watch::{ClientId, Input};

use super::bench::{MEMORY_BYTES, Proxy, UNREAD_BYTES_MAX, created, keys, notification, progress, put, refused};
use crate::components::Outcome;
use crate::plan::draw::one_of;

const PROGRESS: RequestUnion = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});

pub(super) fn run(rng: &mut Rng) -> Outcome {
    let parts = [queued_requests, held_events, fragments, leaked_watchers, lagging_members, full_client, closed_stream];
    parts.iter().try_for_each(|part| part(&mut Proxy::new(), rng))
}

/// Each progress request gets one answer, and never one with a revision before the watcher's creation.
fn queued_requests(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    it.watch(1, keys("a", 0));
    let requests = one_of(rng, &[1, 2, 17]);
    for _ in 0..requests {
        it.request(1, PROGRESS);
    }
    it.answer(progress(4)).gives("")?;
    (0..requests).try_for_each(|_| it.answer(progress(5)).gives("1/-1 progress 5"))?;
    it.answer(progress(5)).gives("")?;
    // A client that leaves while it waits for an answer takes its feed with it.
    it.request(1, PROGRESS).step(Input::Close(ClientId(1))).wait(3_000).gives("close")
}

/// Later events wait until all watchers have reached the answer's revision, the watchers change, or 250 ms have passed.
fn held_events(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    let (ahead, behind) = (it.watch(1, keys("a", 0)), it.watch(1, keys("b", 0)));
    // The first feed gives the answer its revision, 7, while the second one is still at 6.
    it.request(1, PROGRESS).wait(1 + rng.below(500)).send(ahead, progress(7)).polls.clear();
    same!("the polls of a feed that is behind", it.send(behind, progress(6)).polls.len(), 1);
    it.send(ahead, notification(7)).send(ahead, put(8)).wait(249).gives("1/0 progress 7")?;
    let cancel = |watch_id| RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id });
    match rng.below(4) {
        0 => it.send(behind, put(7)).gives("1/1 k@7, 1/-1 progress 7, 1/0 k@8"),
        1 => it.request(1, PROGRESS).wait(1).gives("1/0 k@8"),
        2 => {
            it.request(1, cancel(1)).gives("1/0 k@8, 1/1 canceled, 1/-1 progress 8, close")?;
            it.create(1, keys("a", 0)).answer(created(8)).gives("1/2 created, probe, close")
        }
        _ => {
            it.create(1, keys("c", 0)).answer(created(8)).gives("1/0 k@8, 1/2 created, probe, close, feed 8")?;
            it.send(behind, progress(8)).gives("")?;
            it.answer(created(8)).answer(progress(8)).gives("1/-1 progress 8")
        }
    }
}

/// Without memory, the largest holder gets no more watchers until it cancels one. Its refusal waits for the earlier creations.
fn leaked_watchers(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    let (before, _) = it.holdings.usage();
    // A few watchers with this key exceed the share of the memory that clients may always hold.
    let large = pb::WatchCreateRequest { key: vec![b'a'; 100_000].into(), ..keys("a", 0) };
    let leaked = 7 + rng.below(4);
    for _ in 0..leaked {
        it.watch(1, large.clone());
    }
    it.create(1, large.clone()).gives("probe")?;
    it.holdings.measured(Instant(0), MEMORY_BYTES / 100 * 90 - (16 << 10));
    it.create(1, large.clone()).gives("refusal")?;
    it.answer(created(5)).gives(&format!("1/{leaked} created, 1/-1 canceled, close"))?;
    it.request(1, RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })).gives("1/0 canceled")?;
    it.create(1, large.clone()).gives("probe")?;
    it.create(2, large).answer(created(5)).gives("2/0 created, probe, close")?;
    it.step(Input::Close(ClientId(1))).step(Input::Close(ClientId(2)));
    same!("the memory of clients without streams", it.holdings.usage().0, before);
    Ok(())
}

/// A large response is split only for a watcher that accepts fragments. The proxy's own replies have the latest term.
fn fragments(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    let fragment = rng.chance(1, 2);
    it.watch(1, pb::WatchCreateRequest { fragment, ..keys("a", 0) });
    it.answer(pb::WatchResponse { events: [put(7).events, put(7).events].concat(), ..put(7) });
    it.gives(if fragment { "1/0 k@7, 1/0 k@7" } else { "1/0 k@7" })?;
    let header = Some(pb::ResponseHeader { revision: 7, raft_term: 2, ..Default::default() });
    it.request(1, PROGRESS).answer(pb::WatchResponse { header, ..progress(7) }).gives("1/-1 progress 7 in term 2")
}

/// A watcher begins at no revision before one that its client has seen, and outlasts a member that cannot reach its leader.
fn lagging_members(it: &mut Proxy, _: &mut Rng) -> Outcome {
    it.newest = 9;
    it.create(1, keys("a", 0)).gives("probe")?;
    (0..2).try_for_each(|_| it.answer(created(5)).gives("close, probe"))?;
    for answer in [created(5), refused(Error::NoLeader)] {
        it.answer(answer).gives("close")?;
        it.wait(400).gives("probe")?;
    }
    it.answer(created(9)).gives("1/0 created, close, feed 9")?;
    it.answer(refused(Error::NoLeader)).wait(400).gives("close, feed 9")?;
    it.answer(created(9)).answer(notification(8)).gives("")?;
    it.answer(put(10)).gives("1/0 k@10")
}

/// A client that does not read gets no progress notifications, because they would pile up without a limit.
fn full_client(it: &mut Proxy, _: &mut Rng) -> Outcome {
    it.watch(1, keys("a", 0));
    let mut large = put(6);
    large.events[0].kv.as_mut().ok_or("a put has no key")?.value = vec![0; UNREAD_BYTES_MAX as usize].into();
    it.answer(large).answer(notification(7)).gives("1/0 k@6")?;
    it.step(Input::Taken(ClientId(1), UNREAD_BYTES_MAX)).answer(notification(8)).gives("1/0 progress 8")
}

/// The inputs that were queued when a client's stream ended have no effect.
fn closed_stream(it: &mut Proxy, _: &mut Rng) -> Outcome {
    it.watch(1, keys("a", 0));
    it.step(Input::Close(ClientId(1))).gives("close")?;
    it.step(Input::Taken(ClientId(1), 1)).create(1, keys("b", 0)).step(Input::Close(ClientId(1))).wait(3_000).gives("")
}
