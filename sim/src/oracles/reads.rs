//! `reads`: a member confirms a linearizable read only after it has heard from a majority, directly or indirectly,
//! since the read arrived. Otherwise that majority might already have another leader (Raft thesis §6.4).
//!
//! The history check detects an early confirmation only if another leader existed and wrote the key that was read. This
//! oracle does not need that coincidence. It attaches a vector clock to every frame, so it is independent of the
//! protocol.

use std::collections::BTreeMap;

use super::evidence::Clue;
use super::{Oracle, Verdict};
use crate::devices::name::Name;
use crate::devices::time::Nanos;
pub(crate) use crate::env::event::VectorClock;
use crate::env::member::CallId;

/// Tracks when each member last heard from each other member. It requires a fixed membership.
#[derive(Debug)]
pub(crate) struct Reads {
    heard: Vec<VectorClock>,
    /// The last call of each client at each member, and when it arrived.
    calls: BTreeMap<(usize, usize), (CallId, Nanos)>,
}

impl Reads {
    /// Creates the oracle for a cluster with this many members.
    #[must_use]
    pub(crate) fn new(members: usize) -> Self {
        Self { heard: vec![vec![0; members].into(); members], calls: BTreeMap::new() }
    }

    /// The clock of a frame that `member` sends now.
    #[must_use]
    pub(crate) fn clock(&self, now: Nanos, member: usize) -> VectorClock {
        let mut clock = self.heard[member].clone();
        clock[member] = now;
        clock
    }

    /// A frame with this clock has arrived at `member`.
    pub(crate) fn observe_frame(&mut self, member: usize, clock: &[Nanos]) {
        for (heard, at) in self.heard[member].iter_mut().zip(clock) {
            *heard = (*heard).max(*at);
        }
    }

    /// A call has arrived at `member`.
    pub(crate) fn observe_call(&mut self, now: Nanos, member: usize, call: CallId) {
        self.calls.insert((member, call.client), (call, now));
    }

    /// Checks that consensus was right to confirm the read of `call`.
    ///
    /// # Errors
    /// The member has not heard from a majority since the call arrived.
    pub(crate) fn check_confirmed(&self, now: Nanos, member: usize, call: CallId) -> Verdict {
        let Some((_, arrived)) = self.calls.get(&(member, call.client)).filter(|(last, _)| *last == call) else {
            return Ok(());
        };
        let (heard, all) = (self.clock(now, member).iter().filter(|at| *at >= arrived).count(), self.heard.len());
        if heard > all / 2 {
            return Ok(());
        }
        let text = format!(
            "{member} confirms a read of client {}, but has heard from only {heard} of {all} members since it arrived",
            call.client,
            member = Name(member)
        );
        Err(Oracle::Reads.violation(text).involving([Clue::Member(member), Clue::Call(call)]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_was_sent_after_a_read_confirms_it() {
        let (mut reads, call) = (Reads::new(5), CallId { client: 0, call: 1 });
        let early = reads.clock(9, 2);
        reads.observe_call(10, 0, call);
        reads.observe_frame(1, &early);
        reads.observe_frame(0, &reads.clock(11, 1));
        assert!(reads.check_confirmed(12, 0, call).is_err());
        reads.observe_frame(1, &reads.clock(13, 2));
        reads.observe_frame(0, &reads.clock(14, 1));
        assert_eq!(reads.check_confirmed(15, 0, call), Ok(()));
    }
}
