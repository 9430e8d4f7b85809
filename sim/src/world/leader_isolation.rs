//! Isolates one leader after the other, each until the next one is isolated. The former leader comes back with entries
//! that it could not replicate, while those of the next leader may have reached nobody. (Raft, Fig. 8)

use quorate_core::Term;
use quorate_core::rng::Rng;

use super::World;
use super::event::{Event, queue};
use super::nemesis::FaultEnd;
use super::reseed::reseeded;
use crate::plan::schedule::Fault;
use crate::time::Nanos;
use crate::trace::Kind;

/// An isolated leader comes back after this many election timeouts, even if no other leader was isolated.
const ISOLATED_ELECTIONS_MAX: u64 = 6;
/// A leader is isolated within 1/1, 1/2, 1/4 or 1/8 of the longest delay.
const OCTAVES: u64 = 4;

/// Isolates leaders.
#[derive(Debug)]
pub(super) struct LeaderIsolation {
    rng: Rng,
    after: Nanos,
    until: Nanos,
    /// The last term whose leader was seen.
    term: Term,
    /// The isolated member, and since when.
    away: Option<(usize, Nanos)>,
}

impl LeaderIsolation {
    pub(super) fn new(rng: Rng) -> Self {
        Self { rng, after: 0, until: 0, term: Term(0), away: None }
    }

    pub(super) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }
}

impl World {
    /// Begins to isolate leaders, each up to `after` after its election.
    pub(super) fn begin_leader_isolation(&mut self, now: Nanos, after: Nanos, span: Nanos) {
        (self.leader_isolation.after, self.leader_isolation.until) =
            (after, self.leader_isolation.until.max(now + span));
    }

    /// A member has become leader: it may be isolated soon.
    pub(super) fn may_isolate_leader(&mut self, now: Nanos, leader: usize, term: Term) {
        let LeaderIsolation { rng, after, until, term: seen, .. } = &mut self.leader_isolation;
        if now < *until && term > *seen {
            *seen = term;
            let within = *after >> rng.below(OCTAVES);
            let at = now + 1 + rng.below(within.max(1));
            let epoch = self.machines[leader].epoch;
            self.events.push(at, queue::NEMESIS, Event::IsolateLeader { leader, epoch });
        }
    }

    /// Isolates a leader, and reconnects the one before.
    pub(super) fn isolate_leader(&mut self, now: Nanos, leader: usize, epoch: u64) {
        let is_away = self.leader_isolation.away.is_some_and(|(away, _)| away == leader);
        if is_away || !self.still_leads(leader, epoch) {
            return;
        }
        self.reconnect_former_leader(now);
        self.last_disruption = now;
        self.trace
            .event(now, Kind::Fault, leader, 0, &[], || format!("leader {leader} is isolated until the next one is"));
        self.for_each_crossing_link(1 << leader, |network, from, to| network.cut(from, to));
        self.leader_isolation.away = Some((leader, now));
        let longest = ISOLATED_ELECTIONS_MAX * self.setup.knobs.election;
        self.record_fault(now, Fault::Partition { side: 1 << leader, span: longest });
        self.events.push(now + longest, queue::NEMESIS, Event::EndFault(FaultEnd::LeaderIsolation(now)));
        self.may_stall_disk(now, leader, longest);
    }

    /// Sometimes the disk of an isolated leader stalls, too. Then it may still be writing the entries that a later
    /// leader replaces.
    fn may_stall_disk(&mut self, now: Nanos, member: usize, longest: Nanos) {
        let rng = &mut self.leader_isolation.rng;
        if rng.chance(1, 8) {
            let fault = Fault::DiskStall { member, span: longest / 12 * (4 + rng.below(12)) };
            self.record_fault(now, fault);
            self.apply_fault(now, fault);
        }
    }

    /// A member asks for votes. An isolated leader whose disk stalls comes back now, in time for the first entry of the
    /// next leader: it could not answer heartbeats, and so would be sent nothing later.
    pub(super) fn may_reconnect_stalled_leader(&mut self, now: Nanos) {
        if self.leader_isolation.away.is_some_and(|(member, _)| now < self.machines[member].syncs_stalled_until) {
            self.reconnect_former_leader(now);
        }
    }

    /// No other leader has been isolated since: reconnects the member that was.
    pub(super) fn end_leader_isolation(&mut self, now: Nanos, since: Nanos) {
        if self.leader_isolation.away.is_some_and(|(_, began)| began == since) {
            self.reconnect_former_leader(now);
        }
    }

    fn reconnect_former_leader(&mut self, now: Nanos) {
        if let Some((member, since)) = self.leader_isolation.away.take() {
            self.for_each_crossing_link(1 << member, |network, from, to| network.heal(from, to));
            self.shorten_recorded_fault(since, 1 << member, now - since);
        }
    }
}
