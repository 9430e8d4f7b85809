//! Checks that a keep-alive that reaches the leader in time keeps its lease, however long the leader takes to answer.
//!
//! A keep-alive is *in time* if the leader's driver takes it while the lease is still guaranteed to be alive. That
//! leader must not report the lease as missing in the same term.

use std::collections::BTreeMap;

use quorate_core::{LeaseId, Term};

use super::{Leases, Requester};
use crate::devices::name::Name;
use crate::devices::time::Nanos;
use crate::oracles::evidence::Clue;
use crate::oracles::{Oracle, Verdict};

/// The unanswered keep-alives, each identified by its machine and its requester.
#[derive(Debug, Default)]
pub(super) struct InTime {
    /// The keep-alives that wait for the next turn of a driver.
    pub(super) queued: Vec<(usize, Requester, LeaseId)>,
    /// The keep-alives that were in time, with the leader's term and the time of its turn.
    pub(super) taken: BTreeMap<(usize, Requester), (LeaseId, Term, Nanos)>,
}

impl Leases {
    /// A keep-alive has entered the queue of the driver on this machine.
    pub(crate) fn observe_queued_renewal(&mut self, machine: usize, requester: Requester, id: LeaseId) {
        self.in_time.queued.push((machine, requester, id));
    }

    /// The driver on this machine is about to take its queue. `term` is the term that it leads, if any.
    pub(crate) fn observe_renewals_taken(&mut self, now: Nanos, machine: usize, term: Option<Term>) {
        let taken: Vec<_> = self.in_time.queued.extract_if(.., |(of, ..)| *of == machine).collect();
        for (_, requester, id) in taken {
            if let Some(term) = term.filter(|_| self.is_surely_alive(id, now)) {
                self.in_time.taken.insert((machine, requester), (id, term, now));
            }
        }
    }

    /// Checks a reply in which the member on this machine reports the lease as missing. `term` is its current term.
    ///
    /// # Errors
    /// The keep-alive was in time, and no client has tried to revoke the lease.
    pub(crate) fn check_renewal_refused(&self, machine: usize, requester: Requester, term: Term) -> Verdict {
        match self.in_time.taken.get(&(machine, requester)) {
            Some((id, led, at)) if *led == term && !self.may_end_early.contains(id) => Err(Oracle::Lease
                .violation(format!(
                    "lease {id} has expired, although its leader {machine} got a keep-alive in time at {at}",
                    machine = Name(machine)
                ))
                .involving([Clue::Member(machine), Clue::Lease(*id)])),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::Ttl;

    use super::*;
    use crate::devices::time::SECOND;

    #[test]
    fn only_a_keep_alive_that_the_same_leader_took_in_time_must_succeed() {
        let (id, requester) = (LeaseId(5_000), Requester::Client { client: 0, call: 1 });
        let may_be_refused = |taken, led, term| {
            let mut leases = Leases::new(SECOND);
            leases.check_ttl_reply(id, Ttl(10), 0).unwrap();
            leases.observe_queued_renewal(0, requester, id);
            leases.observe_renewals_taken(taken, 0, led);
            leases.check_renewal_refused(0, requester, term).is_ok()
        };
        assert!(!may_be_refused(9 * SECOND, Some(Term(2)), Term(2)));
        assert!(may_be_refused(10 * SECOND, Some(Term(2)), Term(2)));
        assert!(may_be_refused(9 * SECOND, Some(Term(2)), Term(3)));
        assert!(may_be_refused(9 * SECOND, None, Term(2)));
    }
}
