//! Passes events and requests to the watch hub, and turns its outputs into effects.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_core::store::RevisionEvents;
use quorate_core::store::io::Batch;
use quorate_core::watch::{self, Changes, WatchHub};
use quorate_core::{Instant, reach};

use super::read::{HistoryRead, Read};
use super::watch_queue::Disk;
use super::{Applier, Input, Published, Snap, io};
use crate::backend::Backends;

impl<B: Backends> Applier<B> {
    /// Limits the memory that a large revision takes while it is applied and sent to watchers.
    pub fn limit_revisions(&mut self, limits: watch::RevisionLimits) {
        self.delete_bytes_max = limits.small_bytes;
        self.revision_limits = limits;
    }

    /// Makes the watch hub reserve memory in `room` before it sends events. Call it before the first turn.
    #[must_use]
    pub fn limiting_watches(mut self, room: Arc<dyn watch::Room>) -> Self {
        self.hub.as_mut().expect("no turn has lent the hub").limit_by(room);
        self
    }

    /// Returns the watch hub, for invariant checks. It is `None` while a [`HistoryRead`] has borrowed it.
    #[must_use]
    pub fn hub(&self) -> Option<&WatchHub> {
        self.hub.as_deref()
    }

    /// How many watchers there are.
    #[must_use]
    pub fn watchers(&self) -> watch::Counts {
        self.hub().map(WatchHub::counts).or(self.lent_counts).unwrap_or_default()
    }

    pub(super) fn watch_deadline(&self) -> Instant {
        self.hub().map_or(Instant::FAR, WatchHub::deadline)
    }

    /// Returns the counter in which the caller keeps the number of open v2 watches, because the hub does not serve those.
    #[must_use]
    pub fn v2_watches(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.v2_watches)
    }

    pub(super) fn has_watchers(&self) -> bool {
        self.watchers().watchers > 0 || self.v2_watches.load(Ordering::Relaxed) > 0
    }

    /// Lets the queued batches keep the published state, before a compaction is published.
    pub(super) fn keep_state_for_watchers(&mut self) {
        self.watch_queue.keep_state(&self.published);
        if self.published.view.is_unloaded() {
            self.watch_queue.release_states();
        }
    }

    /// Moves the events of `batch`, which has just been published, to the hub.
    pub(super) fn publish_events(&mut self, now: Instant, batch: &mut Batch, effects: &mut io::Effects<Snap<B>>) {
        let Published { view, rows, .. } = &*self.published;
        if let Some(reported) = &mut effects.changes {
            reported.extend(batch.events.iter().map(|listed| match batch.tombstones {
                Some(_) => RevisionEvents { events: view.events_of(rows, listed.revision, &|_| true), ..*listed },
                None => listed.clone(),
            }));
        }
        if batch.applied.is_restored || batch.is_bumped {
            self.watch_queue.skip_batches();
        } else {
            // A hub that is not lent takes the batch at once.
            let bytes_max = self.hub.is_none().then_some(self.config.watch.ring_bytes_max);
            self.watch_queue.push_batch(Changes::take(batch), bytes_max);
        }
        self.serve_watchers(now, effects);
    }

    /// Passes `input` to the hub. If it can share a catch-up pass with the `next` input, it waits for that input.
    pub(super) fn watch_before(
        &mut self,
        now: Instant,
        input: watch::Input,
        next: Option<&Input>,
        effects: &mut io::Effects<Snap<B>>,
    ) {
        let shares_pass = input.shares_pass() && matches!(next, Some(Input::Watch(next)) if next.shares_pass());
        self.watch_queue.push_client(input);
        if !shares_pass {
            self.serve_watchers(now, effects);
        }
    }

    /// Runs the hub on its queue, unless it is lent. Lends it at the first step that needs the disk.
    pub(super) fn serve_watchers(&mut self, now: Instant, effects: &mut io::Effects<Snap<B>>) {
        let Some(mut hub) = self.hub.take() else { return };
        hub.limit_revisions(self.hub_limits());
        let is_done = self.watch_queue.run(&mut hub, now, &self.published, Disk::Forbidden, &mut self.hub_outputs);
        self.pass_on_outputs(&hub, effects);
        if is_done {
            self.hub = Some(hub);
            return;
        }
        reach!(WatchHubLent);
        self.lent_counts = Some(hub.counts());
        let (queue, published) = (Box::new(self.watch_queue.take_front()), Arc::clone(&self.published));
        effects.history.push(HistoryRead(Read::Hub { hub, queue, now, published }));
    }

    /// Handles [`Input::HubReturned`].
    pub(super) fn take_back_hub(
        &mut self,
        now: Instant,
        hub: Box<WatchHub>,
        outputs: Vec<watch::Output>,
        effects: &mut io::Effects<Snap<B>>,
    ) {
        self.hub_outputs.extend(outputs);
        self.pass_on_outputs(&hub, effects);
        (self.hub, self.lent_counts) = (Some(hub), None);
        self.serve_watchers(now, effects);
    }

    fn pass_on_outputs(&mut self, hub: &WatchHub, effects: &mut io::Effects<Snap<B>>) {
        for output in self.hub_outputs.drain(..) {
            match output {
                watch::Output::Send(stream, response) => effects.watch.push((stream, response)),
                watch::Output::ReadHistory { job, from, through, bytes_max, previous } => {
                    let published = Arc::clone(&self.published);
                    let keys = Box::new(hub.history_keys());
                    let read = Read::Events { job, from, through, bytes_max, previous, keys, published };
                    effects.history.push(HistoryRead(read));
                }
            }
        }
    }
}
