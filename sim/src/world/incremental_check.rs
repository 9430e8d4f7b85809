//! Checks a run while it goes on, and drops the part of the history that nothing later depends on. So the memory for a
//! run does not grow with its length.

use std::collections::VecDeque;

use quorate_core::{LogIndex, Revision};
use quorate_jepsen::watch::Truth;
use quorate_jepsen::witness::{Checker, Failure, Watermarks, Witness};

use super::World;
use crate::oracles::{self as check, Verdict, Violation};
use crate::plan::workload::controller::Controller;
use crate::time::{Nanos, SECOND};

/// The history is checked when it has this many events. A run of a minute gets here once or twice.
const EVENTS_PER_CHECK: usize = 1 << 14;
/// An answer or a message has arrived by this time after it was sent, or never will.
const IN_TRANSIT_MAX: Nanos = 30 * SECOND;
/// A proposal is in a log by this time after it was sent, or it is lost: pauses and slow clocks delay no proposal for
/// longer.
const PROPOSAL_LIFETIME_MAX: Nanos = 120 * SECOND;
/// How long ended leases, and requests for space, are kept: members that were down may still report them.
const LEASE_MEMORY: Nanos = 600 * SECOND;

/// How far the run has been checked.
#[derive(Debug)]
pub(super) struct CheckedPrefix {
    checker: Checker,
    /// The next check is due when the history has this many events.
    next: usize,
    /// The compacted revision of the states from an entry on; ascending.
    compactions: VecDeque<(LogIndex, Revision)>,
    /// When all members ran, and the last index of any log then; ascending.
    last_indexes: VecDeque<(Nanos, LogIndex)>,
    /// No proposal from before this time is still undecided.
    proposals_decided: Nanos,
    horizon: Horizon,
    next_horizon: Horizon,
}

/// No member can come back to an earlier state, and no earlier one has been seen for a while.
#[derive(Clone, Copy, Debug)]
struct Horizon {
    /// When this was computed.
    at: Nanos,
    index: LogIndex,
    /// Nobody can ask for earlier revisions.
    compacted: Revision,
}

impl Default for CheckedPrefix {
    fn default() -> Self {
        let beginning = Horizon { at: 0, index: LogIndex(0), compacted: Revision(1) };
        Self {
            checker: Checker::default(),
            next: EVENTS_PER_CHECK,
            compactions: VecDeque::new(),
            last_indexes: VecDeque::new(),
            proposals_decided: 0,
            horizon: beginning,
            next_horizon: beginning,
        }
    }
}

impl CheckedPrefix {
    /// A member has shown the state after entry `index`, which has this compacted revision.
    pub(super) fn observe_state(&mut self, index: LogIndex, compacted: Revision) {
        if self.compactions.back().is_none_or(|(last, before)| *last < index && *before < compacted) {
            self.compactions.push_back((index, compacted));
        }
    }

    /// The compacted revision of the state after entry `index`, or an earlier one.
    fn compacted_at(&mut self, index: LogIndex) -> Revision {
        let known = self.compactions.partition_point(|(since, _)| *since <= index);
        self.compactions.drain(..known.saturating_sub(1));
        self.compactions.front().filter(|(since, _)| *since <= index).map_or(Revision(1), |(_, compacted)| *compacted)
    }
}

impl World {
    /// Checks the history, if it has grown long enough.
    pub(super) fn check_history_so_far(&mut self, now: Nanos) -> Verdict {
        if self.history.events().len() < self.checked.next || self.old_images.are_taken() {
            return Ok(());
        }
        let is_pruned = match self.check_history()? {
            Some(witness) => {
                self.check_notifications(&witness)?;
                self.prune_history(now, witness)
            }
            // Later events may decide it.
            None => false,
        };
        let (left, operations) = (self.history.events().len(), self.history.operations().count());
        self.totals.retained_operations_max = self.totals.retained_operations_max.max(operations as u64);
        self.checked.next = if is_pruned { left + EVENTS_PER_CHECK } else { 2 * left };
        Ok(())
    }

    /// An order of operations that explains the history so far; `None` if the checker found none within its limits.
    ///
    /// # Errors
    /// There is no such order.
    pub(super) fn check_history(&self) -> Result<Option<Witness>, Violation> {
        match self.checked.checker.check(&self.history) {
            Ok(witness) => Ok(Some(witness)),
            Err(Failure::Violated(violation)) => Err(Violation::new("history", violation.to_string())),
            Err(Failure::Undecided(_)) => Ok(None),
        }
    }

    /// Compares what watchers, controllers and contenders were told so far with what happened.
    pub(super) fn check_notifications(&mut self, witness: &Witness) -> Verdict {
        let truth = Truth { kv: &witness.kv, compacted: self.compacted_revision };
        for watcher in self.watch_clients.iter_mut().flat_map(|client| &mut client.watchers) {
            self.totals.watch_events += check::watch::check_notifications(watcher, truth)?;
        }
        self.totals.leases_asked += self.leases.check_attached_keys(truth.kv)?;
        self.check_caches(truth)?;
        self.check_external_watches(truth)?;
        if self.setup.contest.is_some() { self.locks.check_history(&witness.kv) } else { Ok(()) }
    }

    /// Drops the part of the history that `witness` explains, as far as nothing later can refer to it. Returns whether
    /// that was possible.
    fn prune_history(&mut self, now: Nanos, witness: Witness) -> bool {
        let horizon = self.oldest_recoverable_state(now);
        if self.checked.next_horizon.at + IN_TRANSIT_MAX <= now {
            self.checked.horizon = std::mem::replace(&mut self.checked.next_horizon, horizon);
        }
        let Horizon { index, compacted, .. } = self.checked.horizon;
        let awaited = self.watch_clients.iter().flat_map(|client| &client.watchers).filter(|watcher| !watcher.finished);
        let cached = self.controllers.iter().filter_map(Controller::oldest_revision);
        let oldest = awaited
            .filter_map(|watcher| watcher.next)
            .chain(cached)
            .chain(self.awaited_external_revisions())
            .chain(self.leases.awaited_revisions())
            .fold(compacted, Revision::min);
        let lost = self.decided_before(index).saturating_sub(PROPOSAL_LIFETIME_MAX);
        let is_over = |lease, before| self.leases.has_ended_before(lease, before);
        let watermarks = Watermarks { oldest_revision: oldest, lost_before: lost, is_lease_over: &is_over };
        if !self.checked.checker.checkpoint(&mut self.history, witness, &watermarks) {
            return false;
        }
        self.leases.prune(now.saturating_sub(LEASE_MEMORY));
        self.consensus.prune(index);
        self.audit.prune(now.saturating_sub(IN_TRANSIT_MAX));
        self.diverged_states.retain(|(at, _)| *at >= index);
        if let Some(reference) = &mut self.reference {
            reference.prune(index.min(self.space.prune(now.saturating_sub(LEASE_MEMORY))));
        }
        true
    }

    /// A time such that every proposal from before it is decided: it is committed at or before `index`, or lost. Every
    /// log begins after entry `index`.
    fn decided_before(&mut self, index: LogIndex) -> Nanos {
        while let Some((at, _)) = self.checked.last_indexes.front().filter(|(_, last)| *last <= index) {
            self.checked.proposals_decided = *at;
            self.checked.last_indexes.pop_front();
        }
        self.checked.proposals_decided
    }

    /// The oldest state that any member can come back to: one that it has stored, or one that follows from it by a log
    /// that some member has.
    fn oldest_recoverable_state(&mut self, now: Nanos) -> Horizon {
        let mut index = self.consensus.last_committed();
        for machine in self.machines.iter_mut().filter(|machine| machine.id.is_some()) {
            if let Some(process) = &machine.process {
                machine.log_start = process.replica().raft().log_start();
            }
            let durable = machine.backends.durable().unwrap_or(index);
            index = index.min(durable).min(machine.log_start);
        }
        let machines = self.machines.iter().filter(|machine| machine.id.is_some());
        let last_indexes = machines.map(|machine| Some(machine.process.as_ref()?.status().last));
        if let Some(last) =
            last_indexes.collect::<Option<Vec<LogIndex>>>().and_then(|last_indexes| last_indexes.into_iter().max())
        {
            self.checked.last_indexes.push_back((now, last));
        }
        Horizon { at: now, index, compacted: self.checked.compacted_at(index).max(Revision(1)) }
    }
}
