//! The transport between members. It carries opaque frames, and drops them instead of blocking, because consensus
//! tolerates message loss.
//!
//! Each member opens two streams to every other member: one for snapshots and forwarded proposals, and one for all other
//! messages. Each has its own connection, so bulk data delays no urgent message in a queue, in HTTP/2's flow control or
//! in a socket buffer. Raft limits the entries in flight on the urgent stream.
//!
//! Frames normally flow from the dialling side. A stream is *duplex* if both sides have agreed that frames may also flow
//! back, so two members work together if either can dial the other. On any other stream, such as one with a
//! less trusted peer, the accepting side sends only a hello. Frames are queued only while a stream is open, so a new stream never
//! starts with stale frames.
//!
//! [`quorate_member::peer::link`] decides when to dial, which stream a frame takes, and when a stream is dead.
//!
//! While a cluster migrates from etcd, `etcd.rs` connects this member to the members that still run etcd.

mod accept;
mod data_loss;
mod dial;
mod directory;
pub mod discovery;
pub(crate) mod etcd;
pub mod exclusion;
mod failure;
pub mod join;
pub(crate) mod names;
mod opening;
mod outgoing;
mod probe;
mod round_trips;
mod silence;
mod trust;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::NodeId;
use quorate_core::format::codec;
use quorate_member::peer::CLUSTER_MISMATCH;
use quorate_member::peer::seat::{Objection, ProcessId};
use tokio::sync::mpsc;
use tonic::metadata::{MetadataMap, MetadataValue};

pub use accept::router;
pub use directory::{Directory, Network};
pub(crate) use failure::Failure;
pub use quorate_member::peer::{HelloError, Identity};
pub(crate) use trust::Trust;

use crate::inline;

/// The maximum number of bytes queued for one stream. Further frames are dropped, but an empty queue accepts any batch.
fn queue_bytes_max() -> usize {
    /// Holds the entries, proposals and snapshot chunks that can be in flight to a healthy peer.
    const BYTES_MIN: usize = 16 << 20;
    quorate_system::memory::Memory::of_process().scale(64_usize << 20).max(BYTES_MIN)
}

/// The size limit of a stream message. One frame may contain a request of the maximum size, and be packed with others.
const MESSAGE_BYTES_MAX: usize = codec::MESSAGE_BYTES_MAX + (256 << 20);

/// How long a peer whose connection is alive may take to send its hello, or to answer a request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

/// The reason given to a removed member when its stream is refused. (etcd's text)
const REMOVED: &str = "the member has been permanently removed from the cluster";

/// The header with which a request offers a duplex stream, and a response agrees to it.
const DUPLEX: &str = "quorate-duplex";

/// The value of [`DUPLEX`]. Releases up to 0.2.0 send "1". They need more frequent keep-alives, so they would keep closing the
/// stream.
const DUPLEX_VERSION: &str = "2";

fn mark_duplex(headers: &mut MetadataMap) {
    headers.insert(DUPLEX, MetadataValue::from_static(DUPLEX_VERSION));
}

/// Returns whether the sender of `headers` offers or agrees to a duplex stream.
fn is_duplex(headers: &MetadataMap) -> Result<bool, Refusal> {
    match headers.get(DUPLEX) {
        Some(version) if version == "1" => Err(Refusal::Outdated),
        version => Ok(version.is_some()),
    }
}

/// The header with the sender's election timeout, in milliseconds. Its sender also understands [`SPARE`].
const ELECTION_TIMEOUT: &str = "quorate-election-timeout";

fn announced_timeout(headers: &MetadataMap) -> Option<Duration> {
    headers.get(ELECTION_TIMEOUT)?.to_str().ok()?.parse().ok().map(Duration::from_millis)
}

/// The frame with which a member keeps a stream alive that it does not use for other frames. No message is this short.
const SPARE: &[u8; KEEP_ALIVE_BYTES] = &[0];

/// The size with which a keep-alive counts in a queue, so that keep-alives cannot pile up.
const KEEP_ALIVE_BYTES: usize = 1;

/// The header of a [`Refusal::Misplaced`] that has the number of the refusing process, or no digits if it has none.
const PROCESS: &str = "quorate-process";

/// The header with which a refusal reports an [`Objection::Duplicate`].
const DUPLICATE: &str = "quorate-duplicate";

/// Returns the process that has sent `status`, if that is a [`Refusal::Misplaced`].
fn objector(status: &tonic::Status) -> Option<ProcessId> {
    Some(ProcessId(status.metadata().get(PROCESS)?.to_str().ok()?.parse().ok()))
}

/// A process that keeps being refused tries again within this time, even if it also dials a URL that does not respond.
const OBJECTION_PAUSE_MAX: Duration = Duration::from_secs(6);

/// Why this member refuses a stream.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error("{REMOVED}")]
    Removed,
    #[error("a member runs Quorate 0.2.0 or earlier, but all members must run 0.5.0 or later")]
    Outdated,
    #[error("a process is refused as member {:x}, because {why}", .member.0)]
    Misplaced { member: NodeId, why: Objection, by: ProcessId },
}

impl From<Refusal> for tonic::Status {
    fn from(refusal: Refusal) -> Self {
        let mut status = Self::failed_precondition(refusal.to_string());
        if let Refusal::Misplaced { by, .. } = refusal {
            status.metadata_mut().insert(PROCESS, by.0.map_or(MetadataValue::from_static("none"), MetadataValue::from));
        }
        if let Refusal::Misplaced { why: Objection::Duplicate, .. } = refusal {
            status.metadata_mut().insert(DUPLICATE, MetadataValue::from_static("true"));
        }
        status
    }
}

/// Waits at most [`ANSWER_TIMEOUT`] for `answer`. Pings cannot replace this limit, because a proxy in between, or a
/// member that is partly stuck, still answers them.
async fn in_time<T>(answer: impl Future<Output = Result<T, tonic::Status>>) -> Result<T, tonic::Status> {
    let timed_out = |_| tonic::Status::deadline_exceeded("timed out: the peer is connected, but does not answer");
    tokio::time::timeout(ANSWER_TIMEOUT, answer).await.map_err(timed_out)?
}

/// The sending end of a stream to a peer. It has a queue only while the stream is open.
#[derive(Debug, Default)]
struct Lane {
    queue: Mutex<Option<Queue>>,
}

/// The queue of one stream. The sending task subtracts the bytes that it has taken.
#[derive(Debug)]
struct Queue {
    batches: mpsc::UnboundedSender<Vec<Bytes>>,
    waiting_bytes: Arc<AtomicUsize>,
}

impl Lane {
    /// Queues a batch. Returns false if the stream is closed or its queue is full.
    fn send(&self, batch: Vec<Bytes>, bytes: usize) -> bool {
        let queue = self.queue.lock().expect("no holder panics");
        let Some(queue) = &*queue else { return false };
        let waiting = queue.waiting_bytes.load(Ordering::Relaxed);
        if waiting > KEEP_ALIVE_BYTES && waiting + bytes > queue_bytes_max() {
            return false;
        }
        if bytes > inline::MESSAGE_BYTES_MAX {
            inline::leave_to_runtime();
        }
        queue.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        queue.batches.send(batch).is_ok()
    }

    /// Queues [`SPARE`] or an empty batch, unless another batch is waiting.
    fn keep_alive(&self, is_spare: bool) {
        let queue = self.queue.lock().expect("no holder panics");
        if let Some(queue) = queue.as_ref().filter(|queue| queue.waiting_bytes.load(Ordering::Relaxed) == 0) {
            queue.waiting_bytes.fetch_add(KEEP_ALIVE_BYTES, Ordering::Relaxed);
            let _ = queue.batches.send(Vec::from_iter(is_spare.then_some(Bytes::from_static(SPARE)))); // The stream may have ended.
        }
    }

    /// Returns whether a stream is reading the queue.
    fn is_open(&self) -> bool {
        self.queue.lock().expect("no holder panics").as_ref().is_some_and(|queue| !queue.batches.is_closed())
    }

    /// Opens a queue for a new stream.
    fn open(&self) -> (mpsc::UnboundedReceiver<Vec<Bytes>>, Arc<AtomicUsize>) {
        let (batches, receiver) = mpsc::unbounded_channel();
        let waiting_bytes = Arc::default();
        *self.queue.lock().expect("no holder panics") =
            Some(Queue { batches, waiting_bytes: Arc::clone(&waiting_bytes) });
        (receiver, waiting_bytes)
    }

    fn close(&self) {
        *self.queue.lock().expect("no holder panics") = None;
    }
}
