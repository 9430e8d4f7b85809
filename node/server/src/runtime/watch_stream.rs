//! A client's connection to the watch hub.

use std::sync::atomic::Ordering;

use quorate_core::{StreamId, watch};
use quorate_member::applier;
use tokio::sync::mpsc;

use super::Member;

/// Bytes delivered to a client are reported to the watch hub in batches of at least this size, because each report
/// wakes the applier. A full stream resumes when half of [`watch::Config::stream_bytes_max`] remains, so that limit
/// must be at least twice this size.
pub(crate) const TAKEN_BYTES_MIN: u64 = 256 << 10;

/// A client's watch stream. Dropping it closes the stream.
pub struct WatchStream {
    member: Member,
    /// The stream's ID in the watch hub.
    pub id: StreamId,
    responses: mpsc::UnboundedReceiver<watch::Response>,
    /// Bytes delivered to the client that have not been reported to the hub yet.
    taken: u64,
}

impl Member {
    /// Opens a watch stream.
    #[must_use]
    pub fn watch(&self) -> WatchStream {
        let id = StreamId(self.shared.next_stream.fetch_add(1, Ordering::Relaxed));
        let (sender, responses) = mpsc::unbounded_channel();
        self.shared.read_side.streams.lock().expect("no holder panics").insert(id, sender);
        self.shared.applier.send(applier::Input::Watch(watch::Input::Open(id)));
        WatchStream { member: self.clone(), id, responses, taken: 0 }
    }
}

impl WatchStream {
    /// Sends an input for this stream to the watch hub.
    pub fn send(&self, input: watch::Input) {
        self.member.shared.applier.send(applier::Input::Watch(input));
    }

    /// Waits for the next response. Returns `None` once the member stops.
    pub async fn next(&mut self) -> Option<watch::Response> {
        self.responses.recv().await
    }

    /// Returns the next response if one is ready.
    pub fn try_next(&mut self) -> Option<watch::Response> {
        self.responses.try_recv().ok()
    }

    /// Returns the number of responses waiting for [`WatchStream::next`].
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.responses.len()
    }

    /// Reports that `bytes` of responses were delivered to the client.
    pub fn taken(&mut self, bytes: u64) {
        self.taken += bytes;
        if self.taken >= TAKEN_BYTES_MIN {
            let bytes = std::mem::take(&mut self.taken);
            self.send(watch::Input::Taken(self.id, bytes));
        }
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.member.shared.read_side.streams.lock().expect("no holder panics").remove(&self.id);
        self.send(watch::Input::Close(self.id));
    }
}
