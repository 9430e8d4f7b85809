//! Checks the history during the run, and finds the part of it that no later event depends on. That part is dropped, so
//! the memory of a run does not grow with its length.

use std::collections::VecDeque;

use quorate_core::{LogIndex, Revision};
use quorate_jepsen::history::History;
use quorate_jepsen::witness::{Checker, Failure, Watermarks, Witness};

use super::consensus::Consensus;
use super::evidence::Clue;
use super::history::ClientHistory;
use super::{Oracle, Violation, missed_write};
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;

/// The history is checked whenever it has grown by this many events. That happens once or twice per simulated
/// minute.
const EVENTS_PER_CHECK: usize = 1 << 14;

/// An answer or a message arrives within this time after it was sent, or never.
pub(crate) const IN_TRANSIT_MAX: Nanos = 30 * SECOND;

/// How far the run has been checked.
#[derive(Debug)]
pub(crate) struct CheckedPrefix {
    checker: Checker,
    /// The next check is due when the history has this many events.
    next: usize,
    /// Each compacted revision, with the first index whose state has it, in ascending order.
    compactions: VecDeque<(LogIndex, Revision)>,
    horizon: Horizon,
    next_horizon: Horizon,
}

impl Default for CheckedPrefix {
    fn default() -> Self {
        let beginning = Horizon { at: 0, index: LogIndex(0), compacted: Revision(1) };
        Self {
            checker: Checker::default(),
            next: EVENTS_PER_CHECK,
            compactions: VecDeque::new(),
            horizon: beginning,
            next_horizon: beginning,
        }
    }
}

/// The oldest state that a member can return to, or that a message in transit can show.
#[derive(Clone, Copy, Debug)]
struct Horizon {
    /// When this was computed.
    at: Nanos,
    index: LogIndex,
    /// No client can read earlier revisions.
    compacted: Revision,
}

impl CheckedPrefix {
    /// A member has shown the state after entry `index`, which has this compacted revision.
    pub(crate) fn observe_state(&mut self, index: LogIndex, compacted: Revision) {
        if self.compactions.back().is_none_or(|(last, before)| *last < index && *before < compacted) {
            self.compactions.push_back((index, compacted));
        }
    }

    /// Returns the compacted revision of the state after entry `index`, or a lower bound.
    fn compacted_at(&mut self, index: LogIndex) -> Revision {
        let known = self.compactions.partition_point(|(since, _)| *since <= index);
        self.compactions.drain(..known.saturating_sub(1));
        self.compactions.front().filter(|(since, _)| *since <= index).map_or(Revision(1), |(_, compacted)| *compacted)
    }

    /// Whether the history has grown enough for the next check.
    pub(crate) fn is_due(&self, history: &History) -> bool {
        history.events().len() >= self.next
    }

    /// Schedules the next check of a history that has `events` events now.
    pub(crate) fn schedule_next(&mut self, events: usize, is_pruned: bool) {
        self.next = if is_pruned { events + EVENTS_PER_CHECK } else { 2 * events };
    }

    /// Truncates `history` as far as `witness` explains it and `watermarks` allow. Returns whether that was possible.
    pub(crate) fn checkpoint(&mut self, history: &mut History, witness: Witness, watermarks: &Watermarks<'_>) -> bool {
        self.checker.checkpoint(history, witness, watermarks)
    }

    /// Returns the index and the compacted revision of the oldest state that can still be seen. That state lags behind
    /// the oldest recoverable state by the time that messages may be in transit.
    pub(crate) fn advance_horizon(&mut self, env: &mut Env, consensus: &Consensus, now: Nanos) -> (LogIndex, Revision) {
        let horizon = self.oldest_recoverable_state(env, consensus, now);
        if self.next_horizon.at + IN_TRANSIT_MAX <= now {
            self.horizon = std::mem::replace(&mut self.next_horizon, horizon);
        }
        (self.horizon.index, self.horizon.compacted)
    }

    /// Returns an order of operations that explains the history so far, or `None` if the checker reached its limits.
    ///
    /// # Errors
    /// No such order exists. The error includes the time of the last answer that shows this, if it names one.
    pub(crate) fn check_history(&self, history: &ClientHistory) -> Result<Option<Witness>, (Violation, Option<Nanos>)> {
        match self.checker.check(&history.recorded) {
            Ok(witness) => Ok(Some(witness)),
            Err(Failure::Violated(violation)) => {
                let operations =
                    Vec::from_iter(violation.operations.iter().filter_map(|id| history.recorded.find(*id)));
                let at = operations.iter().filter_map(|operation| Some(operation.completed?.time)).max();
                let missed = missed_write::find(&history.recorded, &violation);
                let text = missed.and_then(missed_write::describe).unwrap_or_else(|| violation.to_string());
                let involved = missed.map_or(operations, Vec::from);
                Err((Oracle::History.violation(text).involving(involved.into_iter().map(Clue::from)), at))
            }
            Err(Failure::Undecided(_)) => Ok(None),
        }
    }

    /// Returns the oldest state that any member can return to, from its stored state or by replaying some member's log.
    fn oldest_recoverable_state(&mut self, env: &mut Env, consensus: &Consensus, now: Nanos) -> Horizon {
        let mut index = consensus.last_committed();
        for machine in env.machines.iter_mut().filter(|machine| machine.id.is_some()) {
            if let Some(process) = &machine.process {
                machine.log_start = process.replica().raft().log_start();
            }
            let durable = machine.backends.durable().unwrap_or(index);
            index = index.min(durable).min(machine.log_start);
        }
        Horizon { at: now, index, compacted: self.compacted_at(index).max(Revision(1)) }
    }
}
