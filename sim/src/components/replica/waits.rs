//! Requests that have to wait: their retries, their timeouts and their memory.

use std::time::Duration;

use quorate_core::LeaseId;
use quorate_core::error::Error;
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Output, Request, Response};
use quorate_core::rng::Rng;

use super::steps::{NANO, ONE, THREE, TWO, put};
use crate::components::in_memory::fixtures::{MILLI, SECOND, command};
use crate::components::in_memory::replica::{APPLIES, Cluster, Filter, NOTHING};
use crate::components::{Outcome, below};
use crate::plan::draw::one_of;

const READS: Filter = |it| {
    matches!(it, Output::Send { message: PeerMessage::ReadIndex { .. } | PeerMessage::FollowersReadIndex { .. }, .. })
};
const LEADER_REQUESTS: Filter = |it| matches!(it, Output::Send { message: PeerMessage::LeaderRequest { .. }, .. });

/// Wherever reads wait, fewer than half of those in memory have timed out.
pub(super) fn abandoned_reads(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(2, SECOND, rng, |_, _| {});
    for (stage, timeout) in [(READS, 100), (READS, 300), (READS, 500), (APPLIES, 100)] {
        cluster[TWO].config.request_timeout = timeout * MILLI;
        cluster.restart(TWO);
        cluster[TWO].holds = stage;
        cluster.submit(ONE, put(1));
        let (due, count) = (cluster.now + timeout * MILLI, 2 + below(rng, 10));
        for _ in 0..count {
            cluster.request(TWO, Request::ReadIndex);
            cluster.run(MILLI);
        }
        cluster.run(due.since(cluster.now));
        for waiting in (0..count).rev() {
            let kept = cluster[TWO].replica.memory_for_clients().1;
            require!((waiting..(2 * waiting).max(1)).contains(&kept), "{kept} reads are kept for {waiting} clients");
            cluster.run(MILLI);
        }
        cluster.resume(TWO);
    }
    Ok(())
}

/// Requests wait for a hung applier until their timeout. The error names a change of the leader since their arrival.
pub(super) fn timeouts(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, it| it.request_timeout = SECOND / 2);
    for _ in 0..4 {
        let (leader, changes, recovers) = (cluster.leader(), rng.chance(1, 2), rng.chance(1, 3));
        let successor = if leader == ONE { TWO } else { ONE };
        cluster[THREE].holds = APPLIES;
        let requests = [command(put(1)), Request::ReadIndex, Request::TimeToLive(LeaseId(1))];
        let (requests, delay) = (requests.map(|it| cluster.request(THREE, it)), one_of(rng, &[Duration::ZERO, MILLI]));
        cluster.run(delay);
        cluster.appoint(if changes { successor } else { leader })?;
        cluster.run(SECOND / 2 - delay - NANO);
        same!("an answer while the applier hangs", requests.iter().find_map(|it| cluster.result(*it)), None);
        if !recovers {
            cluster.run(NANO);
        }
        cluster.resume(THREE);
        let error = (!recovers).then_some(if changes { Error::TimeoutLeaderFailed } else { Error::Timeout });
        for request in requests {
            same!("the error after the wait", cluster.result(request).map(Result::err), Some(error.clone()));
        }
    }
    Ok(())
}

/// A try for a read index waits for a write that another member has acknowledged, but only for one election timeout.
pub(super) fn tries(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, it| it.request_timeout = 7 * SECOND);
    for recovers in [true, false] {
        let at = one_of(rng, &[ONE, THREE]);
        cluster[at].holds = APPLIES;
        let write = cluster.request(TWO, command(put(1)));
        cluster.run(SECOND / 5);
        require!(matches!(cluster.result(write), Some(Ok(_))), "a put is not acknowledged");
        let read = cluster.request(at, Request::TryReadIndex);
        cluster.run(SECOND - NANO);
        same!("a try on a member that lacks the put", cluster.result(read), None);
        if !recovers {
            cluster.run(NANO);
        }
        cluster.resume(at);
        let expected = if recovers { Ok(Response::Readable) } else { Err(Error::Timeout) };
        same!("a try after the wait", cluster.result(read), Some(expected));
    }
    for at in [ONE, TWO] {
        cluster[at].loses = |it| matches!(it, Output::Send { .. });
    }
    cluster.run(5 * SECOND);
    let read = cluster.request(THREE, Request::TryReadIndex);
    same!("a try without a leader", cluster.result(read), Some(Err(Error::NoLeader)));
    Ok(())
}

/// A request for the leader is retried until its timeout, and no longer. A new leader gets it at once.
pub(super) fn leader_requests(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, it| it.request_timeout = 2 * SECOND);
    let lose_request = |cluster: &mut Cluster| {
        cluster[TWO].loses = LEADER_REQUESTS;
        let request = cluster.request(TWO, Request::TimeToLive(LeaseId(1)));
        cluster[TWO].loses = NOTHING;
        request
    };
    let request = lose_request(&mut cluster);
    cluster.run(cluster[TWO].config.read_retry);
    same!("a request after its retry", cluster.result(request), Some(Ok(Response::TimeToLive(None))));

    cluster[TWO].loses = LEADER_REQUESTS;
    let request = cluster.request(TWO, Request::KeepAlive(LeaseId(1)));
    cluster.run(2 * SECOND);
    same!("a request that never arrives", cluster.result(request), Some(Err(Error::Timeout)));
    let attempts = cluster[TWO].count(LEADER_REQUESTS);
    cluster.run(2 * SECOND);
    same!("the attempts after the timeout", cluster[TWO].count(LEADER_REQUESTS), attempts);

    let request = lose_request(&mut cluster);
    cluster.appoint(one_of(rng, &[TWO, THREE]))?;
    same!("a request after a change of the leader", cluster.result(request), Some(Ok(Response::TimeToLive(None))));
    Ok(())
}
