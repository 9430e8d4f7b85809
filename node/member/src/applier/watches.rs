//! Passes events and requests to the watch hub, and turns its outputs into effects.

use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quorate_core::request::KeyValue;
use quorate_core::rows::Rows;
use quorate_core::store::io::Batch;
use quorate_core::store::{Event, RevisionEvents};
use quorate_core::{Instant, watch};

use super::read::{HistoryRead, Read};
use super::{Applier, Input, Published, Snap, io};
use crate::backend::Backends;

struct PreviousIn<'a, S>(&'a Published<S>);

impl<S: Rows> watch::Previous for PreviousIn<'_, S> {
    fn previous(&self, event: &Event) -> Option<KeyValue> {
        self.0.view.previous(&self.0.rows, event)
    }
}

impl<B: Backends> Applier<B> {
    /// Limits the memory that a large revision takes while it is applied and sent to watchers.
    pub fn limit_revisions(&mut self, limits: watch::RevisionLimits) {
        self.delete_bytes_max = limits.small_bytes;
        self.revision_limits = limits;
        self.hub.limit_revisions(limits);
    }

    /// Returns the counter in which the caller keeps the number of open v2 watches, because the hub does not serve those.
    #[must_use]
    pub fn v2_watches(&self) -> Arc<AtomicUsize> {
        Arc::clone(&self.v2_watches)
    }

    pub(super) fn has_watchers(&self) -> bool {
        self.hub.counts().watchers > 0 || self.v2_watches.load(Ordering::Relaxed) > 0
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
        let (revision, compacted) = (batch.applied.revision, batch.applied.compacted);
        if batch.applied.is_restored || batch.is_bumped {
            return self.watch(now, watch::Input::Restored { revision, compacted }, effects);
        }
        self.hub.publish_large(now, batch, view, rows, &mut self.hub_outputs);
        self.watch(now, watch::Input::Published { revision, compacted, events: take(&mut batch.events) }, effects);
    }

    /// Passes `input` to the hub. If it can share a catch-up pass with the `next` input, its outputs wait for that input.
    pub(super) fn watch_before(
        &mut self,
        now: Instant,
        input: watch::Input,
        next: Option<&Input>,
        effects: &mut io::Effects<Snap<B>>,
    ) {
        if input.shares_pass() && matches!(next, Some(Input::Watch(next)) if next.shares_pass()) {
            self.hub.step_without_pass(now, input, &PreviousIn(&self.published), &mut self.hub_outputs);
        } else {
            self.watch(now, input, effects);
        }
    }

    pub(super) fn watch(&mut self, now: Instant, input: watch::Input, effects: &mut io::Effects<Snap<B>>) {
        self.hub.step(now, input, &PreviousIn(&self.published), &mut self.hub_outputs);
        for output in self.hub_outputs.drain(..) {
            match output {
                watch::Output::Send(stream, response) => effects.watch.push((stream, response)),
                watch::Output::ReadHistory { job, from, through, bytes_max, previous } => {
                    let published = Arc::clone(&self.published);
                    let keys = Box::new(self.hub.history_keys());
                    let read = Read::Events { job, from, through, bytes_max, previous, keys, published };
                    effects.history.push(HistoryRead(read));
                }
            }
        }
    }
}
