//! Reads that wait only for a limited time.

use quorate_core::error::Error;
use quorate_core::replica::io::{Output, Request, Response};
use quorate_core::rng::Rng;

use super::steps::{NANO, ONE, THREE, TWO, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{SECOND, command};
use crate::components::in_memory::replica::{APPLIES, Cluster};
use crate::plan::workload::caller::one_of;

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
        cluster[at].loses = |it| matches!(it, Output::Send { .. } | Output::SendExtension { .. });
    }
    cluster.run(5 * SECOND);
    let read = cluster.request(THREE, Request::TryReadIndex);
    same!("a try without a leader", cluster.result(read), Some(Err(Error::NoLeader)));
    Ok(())
}
