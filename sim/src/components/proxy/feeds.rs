//! The proxy's streams to members: when watchers share them, and when their failures reach a client.

use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_member::proxy::watch::{ClientId, Input, Savings};

use super::bench::{Proxy, created, keys, put, refused};
use crate::components::Outcome;
use crate::plan::draw::one_of;

pub(super) fn run(rng: &mut Rng) -> Outcome {
    sharing(&mut Proxy::new(), rng)?;
    merging(&mut Proxy::new(), rng)?;
    refused_token(&mut Proxy::new())?;
    hung_members(&mut Proxy::new())
}

/// Watchers share a feed as soon as neither would wait for the other's history.
fn sharing(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    // The store is at revision 5, and 0 means "from now on". Each watcher first catches up on a feed of its own.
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
    // One response now serves both watchers.
    it.send(feeds[0], put(7)).gives("1/0 k@7, 2/0 k@7")?;
    same!("the savings", it.watches.savings(), Savings { watchers: 1, responses: 1 });
    // A later watcher joins the feed too, but only after a probe has checked its permission.
    it.create(2, keys("a", 9)).answer(created(6)).gives("2/1 created, probe, close")?;
    it.create(2, keys("a", 0)).answer(refused(Error::PermissionDenied)).gives("2/-1 canceled, probe, close")?;
    it.create(2, keys("a", 0)).step(Input::Close(ClientId(2))).gives("probe, close")?;
    it.create(1, keys("a", 0)).fail(Error::PermissionDenied).wait(3_000).gives("1 ends, probe, close")
}

/// A feed that catches up takes over the watchers of all younger feeds that are ahead of it.
fn merging(it: &mut Proxy, rng: &mut Rng) -> Outcome {
    let (feeds, revision) = ([3; 3].map(|start| it.watch(1, keys("a", start))), one_of(rng, &[5, 6]));
    it.send(feeds[1], put(7)).send(feeds[2], put(6)).gives("1/1 k@7, 1/2 k@6")?;
    it.send(feeds[0], put(revision)).gives(&format!("1/0 k@{revision}, close, close"))?;
    it.send(feeds[0], put(7)).gives("1/0 k@7, 1/2 k@7")
}

/// The third refusal of its token ends a client's stream. Members without a leader do not count.
fn refused_token(it: &mut Proxy) -> Outcome {
    it.watch(1, keys("a", 0));
    for _ in 0..3 {
        it.fail(Error::NoLeader).wait(200).gives("feed 5")?;
    }
    for _ in 0..2 {
        it.fail(Error::InvalidAuthToken).wait(200).gives("feed 5")?;
    }
    it.fail(Error::InvalidAuthToken).gives("1 ends")
}

/// The leader counts as lost once no member has answered for ten seconds. Only client 1 requires a leader.
fn hung_members(it: &mut Proxy) -> Outcome {
    it.is_hung = true;
    it.wait(9_000).gives("")?;
    it.is_hung = false;
    it.wait(3_000).gives("")?;
    it.is_hung = true;
    it.wait(10_000).gives("")?;
    it.wait(10_000).gives("1 ends")
}
