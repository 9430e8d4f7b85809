//! Delivers revisions whose events may not fit in memory, such as the delete of a large prefix.
//!
//! Such a revision is read from the rows twice. The first pass only measures the response of each watcher. The second
//! pass loads the events of as many watchers as fit in memory together. The other watchers fall behind, and a later
//! history read serves them in the same way. A revision is never split, so a watcher whose own response does not fit is
//! canceled.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use alloc::{format, vec};

use super::index::Index;
use super::ring::{SharedEvents, event_bytes};
use super::watcher::{Watcher, WatcherState};
use super::{Input, Output, Previous, Response, WatchHub, WatchedKeys, WatcherId};
use crate::error::Error;
use crate::request::KeyValue;
use crate::rows::Rows;
use crate::store::io::Batch;
use crate::store::{Event, RevisionEvents, View};
use crate::{Instant, Revision};

/// Limits on the events of one revision that are in memory, measured as in [`Response::bytes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevisionLimits {
    /// A revision is *large* if its events and their previous values exceed this size.
    pub small_bytes: u64,
    /// The total size of the responses that are built at once from a large revision. One response is always built.
    pub pass_bytes: u64,
    /// A watcher is canceled if it needs several events of a large revision, and they exceed this size.
    pub response_bytes: u64,
}

impl RevisionLimits {
    /// No revision is large.
    pub const NONE: Self = Self { small_bytes: u64::MAX, pass_bytes: u64::MAX, response_bytes: u64::MAX };

    /// Returns the limits for a process with this many bytes of memory.
    #[must_use]
    pub fn for_memory(bytes: u64) -> Self {
        const SMALL_BYTES_MAX: u64 = 8 << 20;
        Self { small_bytes: (bytes / 64).min(SMALL_BYTES_MAX), pass_bytes: bytes / 8, response_bytes: bytes / 8 }
    }

    /// Also allows every response that fits in a memory budget of this many bytes.
    #[must_use]
    pub fn with_budget(self, bytes: u64) -> Self {
        Self { response_bytes: self.response_bytes.max(bytes), ..self }
    }
}

/// The changes of an applied batch, for [`WatchHub::publish`].
#[derive(Clone, Debug)]
pub struct Changes {
    pub(super) events: Vec<RevisionEvents>,
    /// The revisions with deletes that `events` does not list, in ascending order.
    incomplete: Vec<Revision>,
    /// The store's revision after the batch.
    revision: Revision,
    /// The compacted revision after the batch.
    compacted: Revision,
}

impl Changes {
    /// Removes the events from `batch`.
    pub fn take(batch: &mut Batch) -> Self {
        let events = core::mem::take(&mut batch.events);
        let is_incomplete = |revision: &Revision| batch.tombstones.as_ref().is_some_and(|it| it.count(*revision) > 0);
        let incomplete = events.iter().map(|listed| listed.revision).filter(is_incomplete).collect();
        Self { events, incomplete, revision: batch.applied.revision, compacted: batch.applied.compacted }
    }

    /// Estimates the memory of these changes in bytes.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        size_of::<Self>() as u64
            + self.events.iter().flat_map(|revision| &revision.events).map(event_bytes).sum::<u64>()
    }

    pub(super) fn is_large(
        &self,
        RevisionEvents { revision, events }: &RevisionEvents,
        limits: RevisionLimits,
    ) -> bool {
        self.incomplete.binary_search(revision).is_ok()
            || events.iter().map(|event| event_bytes(event) + event.previous_cost()).sum::<u64>() > limits.small_bytes
    }
}

/// The watchers that need events of a large revision, but do not get them from this pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unserved {
    revision: Revision,
    /// Watchers whose response is too large, with its size.
    oversized: Vec<(WatcherId, u64)>,
    postponed: Vec<WatcherId>,
}

impl Response {
    /// Whether the response cancels a watcher because its events exceed [`RevisionLimits::response_bytes`].
    #[must_use]
    pub fn cancels_for_size(&self) -> bool {
        self.compact_revision.is_some() && !self.cancel_reason.is_empty()
    }
}

/// A published state.
#[derive(Clone, Copy)]
struct State<'a> {
    view: &'a View,
    rows: &'a dyn Rows,
}

impl Previous for State<'_> {
    fn previous(&self, event: &Event) -> Option<KeyValue> {
        self.view.previous(self.rows, event)
    }
}

impl State<'_> {
    /// Loads the events of `revision` for as many watchers in `index` as `limits` allow.
    fn load(
        self,
        revision: Revision,
        (index, watchers): (&Index, &BTreeMap<WatcherId, Watcher>),
        limits: RevisionLimits,
    ) -> (RevisionEvents, Unserved) {
        let (mut served, mut total) = (Index::new(0), 0);
        let mut unserved = Unserved { revision, ..Unserved::default() };
        for (id, (events, bytes)) in self.measure(revision, index, watchers) {
            if events > 1 && bytes > limits.response_bytes {
                unserved.oversized.push((id, bytes));
            } else if total > 0 && total + bytes > limits.pass_bytes {
                reach!(WatcherPostponed);
                unserved.postponed.push(id);
            } else {
                total += bytes;
                served.insert(&watchers[&id].range, id);
            }
        }
        let is_wanted = |event: &Event| {
            let mut is_wanted = false;
            served.matches(&event.kv.key, &mut |id| is_wanted = is_wanted || watchers[&id].wants(event, revision));
            is_wanted
        };
        let events = if total > 0 { self.view.events_of(self.rows, revision, &is_wanted) } else { Vec::new() };
        (RevisionEvents { revision, events }, unserved)
    }

    /// Returns the number and the size of the events in `revision` for each watcher in `index` that needs any.
    fn measure(
        self,
        revision: Revision,
        index: &Index,
        watchers: &BTreeMap<WatcherId, Watcher>,
    ) -> BTreeMap<WatcherId, (u64, u64)> {
        let mut sizes = BTreeMap::<_, (u64, u64)>::new();
        if index.len() == 0 {
            return sizes;
        }
        self.view.outline(self.rows, revision, &mut |event, value_bytes| {
            let mut previous_bytes = None;
            index.matches(&event.kv.key, &mut |id| {
                let watcher = &watchers[&id];
                if watcher.wants(&event, revision) {
                    let (events, bytes) = sizes.entry(id).or_default();
                    *events += 1;
                    *bytes += event_bytes(&event) + u64::from(value_bytes);
                    if watcher.prev_kv && revision > self.view.compacted() {
                        *bytes += *previous_bytes
                            .get_or_insert_with(|| self.view.with_previous(event.clone()).previous_cost());
                    }
                }
            });
        });
        sizes
    }
}

impl WatchedKeys {
    /// Carries out an [`Output::ReadHistory`] within the hub's [`RevisionLimits`]. Returns the events, the last revision
    /// that was covered, and the watchers to pass to [`WatchHub::leave_out`] before the hub gets the events.
    ///
    /// # Errors
    /// See [`View::history`].
    pub fn read(
        &self,
        view: &View,
        rows: &dyn Rows,
        (from, through): (Revision, Revision),
        bytes_max: u64,
        previous: bool,
    ) -> Result<(Vec<RevisionEvents>, Revision, Unserved), Error> {
        let limits = (bytes_max, self.limits.small_bytes);
        let (events, last) = view.history_within(rows, (from, through), limits, previous, &|key| self.contains(key))?;
        if last >= from {
            return Ok((events, last, Unserved::default()));
        }
        let (events, unserved) = State { view, rows }.load(from, (&self.index, &self.watchers), self.limits);
        Ok((vec![events], from, unserved))
    }
}

impl WatchHub {
    /// Limits the memory for one revision. The driver must then use [`WatchHub::publish`] and [`WatchedKeys::read`].
    pub fn limit_revisions(&mut self, limits: RevisionLimits) {
        self.limits = limits;
    }

    /// Handles a batch as [`Input::Published`] does, but within the hub's [`RevisionLimits`], and without a catch-up pass.
    /// `view` and `rows` must be a state that includes the batch, and no later compaction.
    pub fn publish(&mut self, now: Instant, mut changes: Changes, view: &View, rows: &dyn Rows, out: &mut Vec<Output>) {
        let (state, mut small) = (State { view, rows }, Vec::with_capacity(changes.events.len()));
        self.now = now;
        for events in core::mem::take(&mut changes.events) {
            if !changes.is_large(&events, self.limits) {
                small.push(events);
                continue;
            }
            self.published(events.revision, core::mem::take(&mut small), &state, out);
            let (events, unserved) = state.load(self.revision, (&self.index, &self.watchers), self.limits);
            self.set_aside(unserved, WatcherState::Synced, out);
            self.deliver_published(&mut vec![Arc::new(SharedEvents::from(events))], &state, out);
            // The ring must have every event of its revisions.
            self.ring.reset(self.revision);
        }
        let rest = Input::Published { revision: changes.revision, compacted: changes.compacted, events: small };
        self.step_without_pass(now, rest, &state, out);
    }

    /// Takes watchers out of the history read in progress, because its result lacks their events.
    pub fn leave_out(&mut self, unserved: Unserved, out: &mut Vec<Output>) {
        self.set_aside(unserved, WatcherState::Reading, out);
    }

    /// Cancels or postpones the `unserved` watchers that are still in `state`.
    fn set_aside(&mut self, unserved: Unserved, state: WatcherState, out: &mut Vec<Output>) {
        let Unserved { revision, mut oversized, mut postponed } = unserved;
        let is_waiting = |id: &WatcherId| self.watchers.get(id).is_some_and(|watcher| watcher.state == state);
        oversized.retain(|(id, _)| is_waiting(id));
        postponed.retain(is_waiting);
        for id in postponed {
            self.set_state(id, WatcherState::Ready, revision);
        }
        for (id, bytes) in oversized {
            self.send_unfinished(id, out);
            self.end_watcher(id);
            let limit = self.limits.response_bytes;
            let response = Response {
                canceled: true,
                // This field makes a client list the keys again. Without it, etcd's Go client reports no error.
                compact_revision: Some(revision.next()),
                cancel_reason: format!(
                    "the events of revision {revision} need {bytes} bytes, and this member's memory allows {limit}: \
                     list the keys again, and watch from a later revision"
                ),
                ..Response::to(id.1, self.revision)
            };
            self.send(id.0, response, out);
        }
    }
}
