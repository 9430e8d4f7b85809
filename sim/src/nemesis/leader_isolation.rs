//! Isolates one leader after the other, each until the next one is isolated. The former leader then returns with
//! entries that it could not replicate, while the next leader's entries may have reached no follower. This is the
//! scenario in figure 8 of the Raft paper.

use quorate_core::Term;
use quorate_core::rng::Rng;

use super::faults::apply_fault;
use crate::devices::reseed::reseeded;
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::disturbances::Disturbed;
use crate::env::event::{Event, FaultEnd, queue};
use crate::env::situations::Situation;
use crate::oracles::Oracles;
use crate::plan::schedule::Fault;

/// An isolated leader comes back after this many election timeouts, even if no other leader was isolated.
const ISOLATED_ELECTIONS_MAX: u64 = 6;

/// A leader is isolated within 1/1, 1/2, 1/4 or 1/8 of the longest delay.
const OCTAVES: u64 = 4;

/// The state of [`Fault::IsolateLeaders`].
#[derive(Debug)]
pub(crate) struct LeaderIsolation {
    rng: Rng,
    after: Nanos,
    until: Nanos,
    /// The last term whose leader was seen.
    term: Term,
    /// The isolated member, and since when.
    away: Option<(usize, Nanos)>,
}

impl LeaderIsolation {
    pub(crate) fn new(rng: Rng) -> Self {
        Self { rng, after: 0, until: 0, term: Term(0), away: None }
    }

    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }
}

impl LeaderIsolation {
    /// Isolates leaders for `span`, each at most `after` after its election.
    pub(crate) fn begin(&mut self, now: Nanos, after: Nanos, span: Nanos) {
        (self.after, self.until) = (after, self.until.max(now + span));
    }

    /// Schedules the isolation of a new leader, if the fault is active.
    pub(crate) fn observe_leader(&mut self, env: &mut Env, now: Nanos, leader: usize, term: Term) {
        let LeaderIsolation { rng, after, until, term: seen, .. } = self;
        if now < *until && term > *seen {
            *seen = term;
            let within = *after >> rng.below(OCTAVES);
            let at = now + 1 + rng.below(within.max(1));
            let epoch = env.machines[leader].epoch;
            env.events.push(at, queue::NEMESIS, Event::IsolateLeader { leader, epoch });
        }
    }

    /// Isolates a leader if it still leads, and reconnects the previous leader.
    pub(crate) fn isolate(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, leader: usize, epoch: u64) {
        let is_away = self.away.is_some_and(|(away, _)| away == leader);
        if is_away || !env.still_leads(leader, epoch) {
            return;
        }
        self.reconnect_former_leader(env, now);
        env.disturbances.record(now, Disturbed::Crossing(1 << leader), now);
        env.situations.note(Situation::IsolatedLeader);
        env.trace.event(now, Kind::Fault, leader, 0, &[], || "is isolated as the leader, until the next one is".into());
        env.for_each_crossing_link(1 << leader, |network, from, to| network.cut(from, to));
        self.away = Some((leader, now));
        let longest = ISOLATED_ELECTIONS_MAX * env.setup.knobs.election;
        env.recorder.record_fault(now, Fault::Partition { side: 1 << leader, span: longest });
        env.events.push(now + longest, queue::NEMESIS, Event::EndFault(FaultEnd::LeaderIsolation(now)));
        self.may_stall_disk(env, oracles, now, leader, longest);
    }

    /// Sometimes stalls the disk of an isolated leader, so that it is still writing entries when a later leader
    /// replaces them.
    fn may_stall_disk(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, member: usize, longest: Nanos) {
        let rng = &mut self.rng;
        if rng.chance(1, 8) {
            let fault = Fault::DiskStall { member, span: longest / 12 * (4 + rng.below(12)) };
            env.recorder.record_fault(now, fault);
            apply_fault(env, oracles, now, fault);
        }
    }

    /// Reconnects an isolated leader with a stalled disk when another member campaigns, in time for the next leader's
    /// first entry. It would receive no entries later, because it cannot answer heartbeats.
    pub(crate) fn observe_candidate(&mut self, env: &mut Env, now: Nanos) {
        if self.away.is_some_and(|(member, _)| now < env.machines[member].syncs_stalled_until) {
            self.reconnect_former_leader(env, now);
        }
    }

    /// Reconnects the leader that was isolated at time `since`, if it is still isolated.
    pub(crate) fn end(&mut self, env: &mut Env, now: Nanos, since: Nanos) {
        if self.away.is_some_and(|(_, began)| began == since) {
            self.reconnect_former_leader(env, now);
        }
    }

    fn reconnect_former_leader(&mut self, env: &mut Env, now: Nanos) {
        if let Some((member, since)) = self.away.take() {
            env.for_each_crossing_link(1 << member, |network, from, to| network.heal(from, to));
            env.recorder.shorten_recorded_fault(since, 1 << member, now - since);
        }
    }
}
