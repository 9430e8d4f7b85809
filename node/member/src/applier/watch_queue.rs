//! The inputs that wait for the watch hub, in the order in which the applier has seen them.
//!
//! The applier runs the hub itself as long as that needs no disk. Otherwise it *lends* the hub with the front of this queue to
//! another thread, and keeps queueing until the hub returns. No write therefore waits for a watcher's read.
//!
//! A queued batch holds only its events. Its previous values are read from the newest state, unless a compaction follows it.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::Arc;

use quorate_core::request::KeyValue;
use quorate_core::rows::Rows;
use quorate_core::store::Event;
use quorate_core::watch::{self, Changes, Output, Unserved, WatchHub};
use quorate_core::{Instant, reach};

use super::Published;

/// The queue keeps the states from before at most this many compactions.
pub const KEPT_STATES_MAX: usize = 4;
/// The hub is lent with at most this many steps, because its responses leave only when it returns.
const LENT_STEPS_MAX: usize = 32;

/// The inputs that the hub has not seen yet.
#[derive(Debug)]
pub(super) struct WatchQueue<S> {
    steps: VecDeque<Step<S>>,
    /// The result of the hub's history read. It comes last, because it may be from a later state than the batches.
    history: Option<(watch::Input, Unserved)>,
    /// The memory of the batches in `steps`.
    bytes: u64,
    /// Whether this is only the front of a queue, so that the hub does not reach the newest state.
    is_partial: bool,
    /// Whether the hub skips all batches up to the newest state. Its watchers then catch up from the history.
    skips_batches: bool,
}

quorate_core::at_rest! {
    WatchQueue<S: Rows> {
        temporary: steps, history, bytes, is_partial, skips_batches;
    }
}

#[derive(Debug)]
enum Step<S> {
    /// A client's request, or its report of consumed responses.
    Client(watch::Input),
    Batch {
        changes: Changes,
        /// The memory that counts towards the queue's limit.
        bytes: u64,
        /// The state from before the next compaction, if there has been one.
        kept: Option<Arc<Published<S>>>,
    },
}

/// Whether the current thread may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disk {
    Allowed,
    Forbidden,
}

impl<S: Rows> watch::Previous for Published<S> {
    fn previous(&self, event: &Event) -> Option<KeyValue> {
        self.view.previous(&self.rows, event)
    }
}

impl<S> Default for WatchQueue<S> {
    fn default() -> Self {
        Self { steps: VecDeque::new(), history: None, bytes: 0, is_partial: false, skips_batches: false }
    }
}

impl<S: Rows> WatchQueue<S> {
    pub(super) fn push_client(&mut self, input: watch::Input) {
        self.steps.push_back(Step::Client(input));
    }

    pub(super) fn push_history(&mut self, result: watch::Input, unserved: Unserved) {
        self.history = Some((result, unserved));
    }

    /// Adds a batch. If the batches then exceed `bytes_max`, they are all [skipped](Self::skip_batches). Without a limit, the
    /// batch is not measured, so the hub must take it at once.
    pub(super) fn push_batch(&mut self, changes: Changes, bytes_max: Option<u64>) {
        if self.skips_batches {
            return;
        }
        let bytes = bytes_max.map_or(0, |_| changes.bytes());
        self.bytes += bytes;
        self.steps.push_back(Step::Batch { changes, bytes, kept: None });
        if bytes_max.is_some_and(|bytes_max| self.bytes > bytes_max) {
            reach!(WatchQueueOverflows);
            self.skip_batches();
        }
    }

    /// Keeps `state` for the queued batches, because a compaction is about to discard their previous values.
    pub(super) fn keep_state(&mut self, state: &Arc<Published<S>>) {
        let (mut count, mut latest) = (0, None);
        for step in &mut self.steps {
            if let Step::Batch { kept, .. } = step {
                let applied = Some(kept.get_or_insert_with(|| Arc::clone(state)).applied);
                count += usize::from(applied != latest);
                latest = applied;
            }
        }
        if count > KEPT_STATES_MAX {
            self.skip_batches();
        }
    }

    /// Releases the states that [`WatchQueue::keep_state`] has kept, and their batches.
    pub(super) fn release_states(&mut self) {
        if self.steps.iter().any(|step| matches!(step, Step::Batch { kept: Some(_), .. })) {
            self.skip_batches();
        }
    }

    /// Drops the queued batches, and ignores further ones until the queue has run.
    pub(super) fn skip_batches(&mut self) {
        self.steps.retain(|step| matches!(step, Step::Client(_)));
        (self.bytes, self.skips_batches) = (0, true);
    }

    /// Removes the part of the queue with which the hub is lent.
    pub(super) fn take_front(&mut self) -> Self {
        if self.steps.len() <= LENT_STEPS_MAX {
            return take(self);
        }
        let steps = VecDeque::from_iter(self.steps.drain(..LENT_STEPS_MAX));
        let bytes = steps.iter().map(Step::bytes).sum();
        self.bytes -= bytes;
        Self { steps, bytes, is_partial: true, ..Self::default() }
    }

    /// Passes the inputs to `hub`, and then runs its catch-up pass and its timers. `newest` is the published state. Returns
    /// `false` if work remains.
    pub(super) fn run(
        &mut self,
        hub: &mut WatchHub,
        now: Instant,
        newest: &Published<S>,
        disk: Disk,
        out: &mut Vec<Output>,
    ) -> bool {
        let may_read = disk == Disk::Allowed;
        if take(&mut self.skips_batches) {
            let (revision, compacted) = (newest.view.revision(), newest.view.compacted());
            hub.step_without_pass(now, watch::Input::Restored { revision, compacted }, newest, out);
        }
        while let Some(step) = self.steps.pop_front_if(|step| may_read || !step.needs_disk(hub, newest)) {
            self.bytes -= step.bytes();
            match step {
                Step::Client(input) => hub.step_without_pass(now, input, newest, out),
                Step::Batch { changes, kept, .. } => {
                    let Published { view, rows, .. } = kept.as_deref().unwrap_or(newest);
                    hub.publish(now, changes, view, rows, out);
                }
            }
        }
        if self.is_partial || !self.steps.is_empty() || !may_read && self.history.is_some() && hub.needs_previous() {
            return false;
        }
        if let Some((result, unserved)) = self.history.take() {
            hub.leave_out(unserved, out);
            hub.step_without_pass(now, result, newest, out);
        }
        if !may_read && hub.pass_needs_disk() {
            return false;
        }
        hub.step(now, watch::Input::Wake, newest, out);
        true
    }
}

impl<S: Rows> Step<S> {
    fn needs_disk(&self, hub: &WatchHub, newest: &Published<S>) -> bool {
        let Self::Batch { changes, kept, .. } = self else { return false };
        let Published { view, rows, .. } = kept.as_deref().unwrap_or(newest);
        hub.publishing_needs_disk(changes, view, rows)
    }

    fn bytes(&self) -> u64 {
        if let Self::Batch { bytes, .. } = self { *bytes } else { 0 }
    }
}
