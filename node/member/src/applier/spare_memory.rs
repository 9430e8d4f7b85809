//! Fits batches, replies, watch events and write buffers in the memory that the index leaves.
//!
//! A batch copies the parts of the index that it changes, because readers keep the published state until the turn ends. The
//! memory is *tight* if a copy of the whole index would not fit. A turn then applies a single batch of limited size. Before a
//! large delete, the applier also takes the index away from readers, so that the delete changes it in place.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_core::entry::Entry;
use quorate_core::store::{ReplyLimits, batches};
use quorate_core::watch::RevisionLimits;

use super::{Applier, Input, Published, Snap, command_bytes, io, publish};
use crate::backend::{Backend as _, Backends};

/// Even beside a full index, a batch may take the index's limit divided by this number.
const SPARE_PART_MIN: u64 = 16;
/// While a small put is applied, its event, rows and copied leaf take about this multiple of its encoded size.
const MEMORY_PER_COMMAND_BYTE: u64 = 32;

impl<B: Backends> Applier<B> {
    /// Sets the limit of [`View::index_bytes`](quorate_core::store::View::index_bytes). A turn may then leave inputs for the
    /// next one, and publish an unloaded state as in [`Applier::unload_above`].
    pub fn limit_index(&mut self, bytes: u64) {
        self.index_limit_bytes = bytes;
        self.measure_spare_memory();
    }

    /// Updates `spare_bytes`, and the limits that follow from it.
    pub(super) fn measure_spare_memory(&mut self) {
        let limit_bytes = self.index_limit_bytes;
        let index_bytes = self.published.view.index_bytes();
        // A compaction frees scattered blocks, which other work cannot use until whole pages are free.
        self.peak_index_bytes = if self.compacting { self.peak_index_bytes.max(index_bytes) } else { index_bytes };
        let spare_bytes = limit_bytes.saturating_sub(self.peak_index_bytes).max(limit_bytes / SPARE_PART_MIN);
        self.spare_bytes = (spare_bytes < self.peak_index_bytes).then_some(spare_bytes);
        self.backend.set_spare_memory(self.spare_bytes);
    }

    /// Returns the limits for the events of one revision.
    pub(super) fn hub_limits(&self) -> RevisionLimits {
        RevisionLimits {
            pass_bytes: self.cap(self.revision_limits.pass_bytes),
            response_bytes: self.cap(self.revision_limits.response_bytes),
            ..self.revision_limits
        }
    }

    /// Returns the limits for the replies of the next batch.
    pub(super) fn batch_reply_limits(&self) -> ReplyLimits {
        let limits = (self.reply_limits)();
        ReplyLimits { batch: self.cap(limits.batch), ..limits }
    }

    fn cap(&self, bytes: u64) -> u64 {
        self.spare_bytes.map_or(bytes, |spare_bytes| bytes.min(spare_bytes))
    }

    /// Returns the batch that begins with `entries`. It takes further entries from `inputs`, or returns some to it.
    pub(super) fn form_batch(&self, mut entries: Vec<Entry>, inputs: &mut VecDeque<Input>) -> Vec<Entry> {
        while let Some(Input::Apply(more)) = inputs.front_mut() {
            if entries.len() + more.len() > self.config.slices.batch_entries {
                break;
            }
            entries.append(more);
            inputs.pop_front();
        }
        let count = batches(&entries).next().map_or(0, <[Entry]>::len);
        if count < entries.len() {
            inputs.push_front(Input::Apply(entries.split_off(count)));
        }
        let Some(spare_bytes) = self.spare_bytes else { return entries };
        let mut needed_bytes = 0;
        let fitting = entries.iter().take_while(|entry| {
            needed_bytes += command_bytes(entry) * MEMORY_PER_COMMAND_BYTE;
            needed_bytes <= spare_bytes
        });
        let count = fitting.count().max(1);
        if count < entries.len() {
            inputs.push_front(Input::Apply(entries.split_off(count)));
        }
        entries
    }

    /// Returns whether readers must release the index before `batch` is applied.
    pub(super) fn must_withdraw_index(&self, batch: &[Entry]) -> bool {
        let view = &self.published.view;
        let loads_index = view.restore().is_staging() && batch.first().is_some_and(Entry::commits_restore);
        (loads_index && self.must_unload())
            || self.spare_bytes.is_some_and(|bytes| !view.is_unloaded() && view.deletes_copy_more_than(batch, bytes))
    }

    /// Publishes the current state without its index. The next batch publishes the index again.
    pub(super) fn withdraw_index(&mut self, effects: &mut io::Effects<Snap<B>>) {
        self.watch_queue.release_states();
        let state = publish(&self.store, self.backend.snapshot(), &self.sessions);
        self.published = Arc::new(Published { view: state.view.without_index(), ..state });
        effects.published = Some(Arc::clone(&self.published));
    }
}
