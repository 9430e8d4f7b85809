//! Faults for members that are between two states: one has just joined the cluster, changed its configuration, or stored a
//! part of a snapshot. These moments are short, and faults at random times hardly ever meet them.

use quorate_core::LogIndex;
use quorate_core::entry::RecoveryState;
use quorate_core::raft::{Role, Status};
use quorate_core::rng::Rng;

use super::World;
use super::event::{Event, queue};
use super::reseed::reseeded;
use crate::oracles::Verdict;
use crate::plan::schedule::Fault;
use crate::time::{MICRO, MILLI, Nanos};

/// What changes in a transition: a member's recovery state, and the index of its configuration.
pub(super) type Stage = (RecoveryState, LogIndex);

/// [`Fault::DisruptTransitions`]
#[derive(Debug)]
pub(super) struct Transitions {
    rng: Rng,
    /// They are disrupted until this time.
    pub(super) until: Nanos,
}

impl Transitions {
    pub(super) fn new(rng: Rng) -> Self {
        Self { rng, until: 0 }
    }

    pub(super) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }
}

impl World {
    /// A member has had a turn, which may have been a transition.
    pub(super) fn check_transition(&mut self, now: Nanos, member: usize) -> Verdict {
        let machine = &mut self.machines[member];
        let Some(raft) = machine.process.as_ref().map(|process| process.replica().raft()) else { return Ok(()) };
        let stage = (raft.status().recovery_state, raft.config_index());
        let Some(before) = machine.stage.replace(stage).filter(|before| *before != stage) else { return Ok(()) };
        if (before.0, stage.0) == (RecoveryState::Recovering, RecoveryState::Normal) {
            self.membership.check_readmission(raft.identity())?;
        }
        // Rarest of all is a leader that goes on leading without a vote.
        let Status { role, config, .. } = raft.status();
        let is_leaving = *role == Role::Leader && config.members().all(|(id, _)| id != raft.identity().member);
        self.may_disrupt_transition(now, member, if is_leaving { 1 } else { 3 });
        Ok(())
    }

    /// One time in `one_in`, the member is killed or cut off at once or within a sync.
    pub(super) fn may_disrupt_transition(&mut self, now: Nanos, member: usize, one_in: u64) {
        let Transitions { rng, until } = &mut self.transitions;
        if now >= *until || !rng.chance(1, one_in) {
            return;
        }
        let at = now + MICRO + if rng.chance(1, 2) { 0 } else { rng.below(2 * self.setup.latencies.sync) };
        let (down, span) = (MILLI * (1 + rng.below(200)), self.setup.knobs.election / 10 * (1 + rng.below(30)));
        let fault = match rng.below(if self.machines.len() > 1 { 3 } else { 2 }) {
            0 => Fault::Kill { member, down },
            1 => Fault::Power { member, down },
            _ => Fault::Partition { side: 1 << member, span },
        };
        self.record_fault(at, fault);
        self.events.push(at, queue::NEMESIS, Event::LaterFault(fault));
    }
}
