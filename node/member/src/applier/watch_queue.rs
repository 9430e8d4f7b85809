//! The inputs that wait for the watch hub, in the order in which the applier has seen them.
//!
//! The applier runs the hub itself as long as that needs no disk. Otherwise it *lends* the hub with this queue to another
//! thread, and fills a new queue until the hub returns. No write therefore waits for a watcher's read.

use std::collections::VecDeque;
use std::mem::take;
use std::sync::Arc;

use quorate_core::request::KeyValue;
use quorate_core::rows::Rows;
use quorate_core::store::Event;
use quorate_core::watch::{self, Changes, Output, Unserved, WatchHub};
use quorate_core::{Instant, reach};

use super::Published;

/// The estimated memory of the parts of the index that only a queued batch's state keeps alive.
const STATE_BYTES: u64 = 8 << 10;

/// The inputs that the hub has not seen yet.
#[derive(Debug)]
pub(super) struct WatchQueue<S> {
    steps: VecDeque<Step<S>>,
    /// The result of the hub's history read. It comes last, because it may be from a later state than the batches.
    history: Option<(watch::Input, Unserved)>,
    /// The memory of the batches in `steps`.
    bytes: u64,
    /// Whether the hub skips all batches up to the newest state. Its watchers then catch up from the history.
    skips_batches: bool,
}

quorate_core::at_rest! {
    WatchQueue<S: Rows> {
        temporary: steps, history, bytes, skips_batches;
    }
}

#[derive(Debug)]
enum Step<S> {
    /// A client's request, or its report of consumed responses.
    Client(watch::Input),
    /// A batch, with the state directly after it.
    Batch(Changes, Arc<Published<S>>),
    /// A snapshot or a restore has replaced the state.
    Replaced(Arc<Published<S>>),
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
        Self { steps: VecDeque::new(), history: None, bytes: 0, skips_batches: false }
    }
}

impl<S: Rows> WatchQueue<S> {
    pub(super) fn push_client(&mut self, input: watch::Input) {
        self.steps.push_back(Step::Client(input));
    }

    pub(super) fn push_history(&mut self, result: watch::Input, unserved: Unserved) {
        self.history = Some((result, unserved));
    }

    /// Adds a batch. If the batches then exceed `bytes_max`, they are all [skipped](Self::skip_batches).
    pub(super) fn push_batch(&mut self, changes: Changes, state: &Arc<Published<S>>, bytes_max: u64) {
        if self.skips_batches {
            return;
        }
        self.bytes += STATE_BYTES + changes.bytes();
        self.steps.push_back(Step::Batch(changes, Arc::clone(state)));
        if self.bytes > bytes_max {
            reach!(WatchQueueOverflows);
            self.skip_batches();
        }
    }

    pub(super) fn push_replaced(&mut self, state: &Arc<Published<S>>) {
        if !self.skips_batches {
            self.steps.push_back(Step::Replaced(Arc::clone(state)));
        }
    }

    /// Releases the queued batches with their states, and ignores further ones until the queue has run.
    pub(super) fn skip_batches(&mut self) {
        let before = self.steps.len();
        self.steps.retain(|step| matches!(step, Step::Client(_)));
        self.skips_batches |= self.steps.len() < before;
        self.bytes = 0;
    }

    /// Passes the inputs to `hub`, and then runs its catch-up pass and its timers. `newest` is the published state. Returns
    /// `false` if it has stopped before a step that needs the disk.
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
            hub.step_without_pass(now, newest.as_replacement(), newest, out);
        }
        while let Some(step) = self.steps.pop_front_if(|step| may_read || !step.needs_disk(hub)) {
            match step {
                Step::Client(input) => hub.step_without_pass(now, input, newest, out),
                Step::Batch(changes, state) => hub.publish(now, changes, &state.view, &state.rows, out),
                Step::Replaced(state) => hub.step_without_pass(now, state.as_replacement(), &*state, out),
            }
        }
        if !self.steps.is_empty() || !may_read && self.history.is_some() && hub.needs_previous() {
            return false;
        }
        self.bytes = 0;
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
    fn needs_disk(&self, hub: &WatchHub) -> bool {
        matches!(self, Self::Batch(changes, state) if hub.publishing_needs_disk(changes, &state.view, &state.rows))
    }
}

impl<S> Published<S> {
    /// Returns the input that moves a hub to this state without its events.
    fn as_replacement(&self) -> watch::Input {
        watch::Input::Restored { revision: self.view.revision(), compacted: self.view.compacted() }
    }
}
