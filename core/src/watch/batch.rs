//! Decides where the responses of a watcher that is behind end, and which revision their headers have.
//!
//! As in etcd, such a watcher gets *batches* of 1,000 revisions, whose header has the store's revision. A client that
//! resumes from the header relies on a shorter batch being the last one. A batch is therefore gathered over several passes.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{Delivered, Output, WatchHub, WatcherId, response_bytes};
use crate::Revision;
use crate::knob::Knob;

/// The maximum number of revisions in a batch. (etcd: watchBatchMaxRevs)
const BATCH_REVISIONS_MAX: usize = 1_000;
/// A batch of several revisions has at most the size of this many passes. In the server, that is 4 MiB, which is the
/// largest message that gRPC clients accept by default.
const BATCH_PASSES_MAX: u64 = 4;
/// A synced watcher that falls behind gets this many more revisions as if it were synced, so that a burst does not change
/// its responses. etcd queues 128 responses before it sends batches.
pub(super) const UNBATCHED_REVISIONS: usize = 1_000;

/// The batches that wait for the events of later passes.
#[derive(Clone, Debug, Default)]
pub(super) struct Unfinished {
    /// The events of each batch, and the store's revision when the batch began. The batch waits for no later revision.
    batches: BTreeMap<WatcherId, (Vec<Delivered>, Revision)>,
    bytes: u64,
}

crate::at_rest! {
    Unfinished {
        temporary: batches, bytes;
    }
}

impl Unfinished {
    fn insert(&mut self, id: WatcherId, events: Vec<Delivered>, end: Revision) {
        if !events.is_empty() {
            self.bytes += response_bytes(&events);
            self.batches.insert(id, (events, end));
        }
    }

    pub(super) fn remove(&mut self, id: WatcherId) -> Option<(Vec<Delivered>, Revision)> {
        self.batches.remove(&id).inspect(|(events, _)| self.bytes -= response_bytes(events))
    }
}

impl WatchHub {
    /// Adds the events that a pass up to `through` has `found` to a watcher's batch, and sends the finished batches. If the
    /// stream has no room, returns the revision at which the watcher must resume.
    pub(super) fn send_batches(
        &mut self,
        id: WatcherId,
        mut found: Vec<Delivered>,
        through: Revision,
        out: &mut Vec<Output>,
    ) -> Option<Revision> {
        let (mut events, end) = self.unfinished.remove(id).unwrap_or((Vec::new(), self.revision));
        events.append(&mut found);
        if events.is_empty() {
            self.pass_turn(id);
        }
        let bytes_max = self.config.history_bytes_max.saturating_mul(BATCH_PASSES_MAX);
        let unfinished_bytes_max = bytes_max.saturating_mul(2).min(self.limits.small_bytes);
        while !events.is_empty() {
            let (count, revisions) = first_batch(&events, bytes_max);
            let is_batched = self.watchers[&id].unbatched == 0;
            let can_grow = is_batched && count == events.len() && through < end;
            // The stream's other watchers wait while this one has the turn.
            let can_wait = !self.streams[&id.0].has_turn(id.1);
            if can_grow && can_wait && self.unfinished.bytes + response_bytes(&events) <= unfinished_bytes_max {
                break;
            }
            if !self.reserve(id, &events[..count]) {
                reach!(WatcherFallsBehindAgain);
                let next = self.watchers[&id].next;
                let dropped = events.split_off(events.partition_point(|event| event.revision() < next));
                events.shrink_to_fit();
                self.unfinished.insert(id, events, end);
                return Some(dropped.first().map_or(through, Delivered::revision));
            }
            let watcher = self.watchers.get_mut(&id).expect("served watchers exist");
            watcher.unbatched = watcher.unbatched.saturating_sub(revisions);
            let header = if is_batched { self.revision } else { events[count - 1].revision() };
            self.deliver(id, header, events.drain(..count).collect(), out);
        }
        self.unfinished.insert(id, events, end);
        None
    }

    /// Sends the unfinished batch of a watcher that is about to be canceled, if its stream has room.
    pub(super) fn send_unfinished(&mut self, id: WatcherId, out: &mut Vec<Output>) {
        if let Some((events, _)) = self.unfinished.remove(id)
            && self.reserve(id, &events)
        {
            self.deliver(id, self.revision, events, out);
        }
    }
}

/// Returns the numbers of events and of revisions in the first batch of `events`. It has at least one revision.
fn first_batch(events: &[Delivered], bytes_max: u64) -> (usize, usize) {
    let (mut count, mut revisions, mut bytes) = (0, 0, 0);
    for revision in events.chunk_by(Delivered::has_revision_of).take(Knob::WatchBatchRevisions.or(BATCH_REVISIONS_MAX))
    {
        bytes += response_bytes(revision);
        if count > 0 && bytes > bytes_max {
            break;
        }
        (count, revisions) = (count + revision.len(), revisions + 1);
    }
    (count, revisions)
}
