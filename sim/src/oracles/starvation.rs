//! `starvation`: a leader that serves later requests does not let an earlier request time out.
//!
//! No fixed time limit applies during faults, and clients simply retry after a timeout. This oracle therefore measures
//! time in rounds of the leader's own progress. A round ends when the leader has answered a write and a linearizable
//! read that both arrived during that round. Work that was due several rounds ago must be finished.

use std::collections::{BTreeMap, VecDeque};

use quorate_core::error::Error;
use quorate_core::replica::io::Response;
use quorate_core::{RequestId, Term};

use super::{Oracle, Verdict};
use crate::devices::name::Name;
use crate::devices::time::Nanos;

/// A leader must finish any due work within this many rounds.
const ROUNDS: usize = 10;

/// The last rounds of each leader.
#[derive(Debug)]
pub(crate) struct Starvation {
    /// The minimum length of a round. It allows for work that a leader retries after a few heartbeats.
    round_min: Nanos,
    members: BTreeMap<usize, Rounds>,
}

#[derive(Debug, Default)]
struct Rounds {
    term: Term,
    /// When each began, and the last request before it. The last one is not over.
    begun: VecDeque<(Nanos, RequestId)>,
    has_written: bool,
    has_read: bool,
}

impl Rounds {
    /// The beginning of the last [`ROUNDS`] that are over.
    fn long_ago(&self) -> Option<(Nanos, RequestId)> {
        self.begun.front().copied().filter(|_| self.begun.len() > ROUNDS)
    }
}

impl Starvation {
    /// For members with this heartbeat interval.
    #[must_use]
    pub(crate) fn new(heartbeat: Nanos) -> Self {
        Self { round_min: 2 * heartbeat, members: BTreeMap::new() }
    }

    /// The member on this machine has started.
    pub(crate) fn observe_start(&mut self, member: usize) {
        self.members.remove(&member);
    }

    /// Records that the leader of `term` has answered request `id`. `last` is its newest request. If this ends a round,
    /// returns a time such that all work due before it must be finished.
    pub(crate) fn observe_response(
        &mut self,
        now: Nanos,
        (member, term): (usize, Term),
        (id, last): (RequestId, RequestId),
        response: &Response,
    ) -> Option<Nanos> {
        let rounds = self.members.entry(member).or_default();
        if rounds.term != term {
            *rounds = Rounds { term, begun: [(now, last)].into(), ..Rounds::default() };
        }
        let (since, before) = *rounds.begun.back()?;
        rounds.has_written |= id > before && matches!(response, Response::Outcome(_));
        rounds.has_read |= id > before && matches!(response, Response::Readable);
        if !rounds.has_written || !rounds.has_read || now < since + self.round_min {
            return None;
        }
        (rounds.has_written, rounds.has_read) = (false, false);
        if rounds.begun.len() > ROUNDS {
            rounds.begun.pop_front();
        }
        rounds.begun.push_back((now, last));
        rounds.long_ago().map(|(since, _)| since)
    }

    /// Checks a failure of request `id`, which needs only a quorum to succeed.
    ///
    /// # Errors
    /// The request timed out, although it arrived more than `ROUNDS` rounds ago.
    pub(crate) fn check_failure(&self, member: usize, id: RequestId, error: &Error) -> Verdict {
        let is_timeout = matches!(error, Error::Timeout | Error::TimeoutLeaderFailed | Error::TimeoutConnectionLost);
        match self.members.get(&member).and_then(Rounds::long_ago) {
            Some((since, before)) if is_timeout && id <= before => {
                let text = format!(
                    "request {id} timed out on {member}, which has served other requests since {since}",
                    member = Name(member)
                );
                Err(Oracle::Starvation.suspicion(text))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::command::Outcome;

    use super::*;

    /// Request 1 waits, while this many pairs of requests are answered, each pair `pause` after the last.
    fn may_time_out(pairs: u64, pause: Nanos, second: &Response) -> bool {
        let mut starvation = Starvation::new(100);
        for id in 2..2 + 2 * pairs {
            let response = if id % 2 == 0 { &Response::Readable } else { second };
            starvation.observe_response(id / 2 * pause, (0, Term(1)), (RequestId(id), RequestId(id)), response);
        }
        starvation.check_failure(0, RequestId(1), &Error::Timeout).is_ok()
    }

    #[test]
    fn a_request_may_time_out_unless_later_writes_and_reads_were_answered_for_long() {
        let written = Response::Outcome(quorate_core::operation::OperationResult::V3(Outcome::Done));
        assert!(!may_time_out(12, 200, &written));
        assert!(may_time_out(9, 200, &written), "too few");
        assert!(may_time_out(100, 10, &written), "too short a time");
        assert!(may_time_out(100, 200, &Response::Readable), "nothing is committed");
    }
}
