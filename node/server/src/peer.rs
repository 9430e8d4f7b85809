//! Streams between members: opaque frames, dropped rather than waited for, since consensus tolerates loss.
//!
//! Each member dials every other one twice: one stream for what is urgent, one for snapshots. Frames flow from the
//! dialling side. The other side answers with a hello and nothing more: when its answer ends, the stream is dead.
//! Frames are queued only while there is a stream, so a new stream never begins with old frames.

mod accept;
mod dial;
mod directory;
pub mod discovery;
pub mod exclusion;
pub mod join;
mod probe;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use quorate_api::quorate::peer::v1 as pb;
use quorate_core::format::codec;
use quorate_core::{ClusterId, Incarnation, NodeId};
use tokio::sync::mpsc;

pub use accept::router;
pub use directory::{Directory, Network};

/// The peer protocols this build speaks.
const PROTOCOL: (u32, u32) = (1, 1);

/// Bytes that may wait for one stream; frames beyond that are dropped. One batch always fits.
const QUEUE_BYTES_MAX: usize = 64 << 20;

/// Bytes of one message on a stream: a frame may hold a request of the largest size, and others are packed with it.
const MESSAGE_BYTES_MAX: usize = codec::MESSAGE_BYTES_MAX + (256 << 20);

/// What a removed member is told. (etcd's words)
const REMOVED: &str = "the member has been permanently removed from the cluster";
/// The beginning of the reason for refusing a member of another cluster. (etcd's text)
const CLUSTER_MISMATCH: &str = "cluster ID mismatch";

/// Who this member is to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its ID.
    pub member: NodeId,
    /// The incarnation of its disk.
    pub incarnation: Incarnation,
}

/// Why a stream between two members is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The first message was no hello.
    #[error("the peer's first message was not a hello")]
    Missing,
    /// Another cluster's member.
    #[error("{CLUSTER_MISMATCH}: the peer belongs to cluster {theirs:x}, but this member belongs to cluster {ours:x}")]
    Cluster {
        /// The peer's cluster.
        theirs: u64,
        /// This member's.
        ours: u64,
    },
    /// The URL leads to another member.
    #[error("the peer expects member {wanted:x}, but this is member {ours:x}")]
    Member {
        /// The member that the peer looks for.
        wanted: u64,
        /// This member.
        ours: u64,
    },
    /// No protocol in common.
    #[error("no common peer protocol: the peer supports {min} to {max}, this member {} to {}", PROTOCOL.0, PROTOCOL.1)]
    Protocol {
        /// The peer's lowest.
        min: u32,
        /// The peer's highest.
        max: u32,
    },
}

/// Why this member refuses an incoming stream.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error("{REMOVED}")]
    Removed,
}

impl Identity {
    /// The first message to member `to`. This one is reached at `urls`.
    fn hello(self, to: NodeId, urls: &[String]) -> pb::Message {
        let hello = pb::Hello {
            cluster_id: self.cluster.0,
            member_id: self.member.0,
            incarnation: self.incarnation.0,
            protocol_min: PROTOCOL.0,
            protocol_max: PROTOCOL.1,
            to: to.0,
            peer_urls: urls.to_vec(),
        };
        pb::Message { message: Some(pb::message::Message::Hello(hello)) }
    }

    /// Checks a stream's first message, and gives its sender and the URLs where that is reached.
    fn check(self, first: Option<pb::Message>) -> Result<(NodeId, Vec<String>), HelloError> {
        let Some(pb::Message { message: Some(pb::message::Message::Hello(hello)) }) = first else {
            return Err(HelloError::Missing);
        };
        if hello.cluster_id != self.cluster.0 {
            return Err(HelloError::Cluster { theirs: hello.cluster_id, ours: self.cluster.0 });
        }
        if hello.to != self.member.0 {
            return Err(HelloError::Member { wanted: hello.to, ours: self.member.0 });
        }
        if hello.protocol_max < PROTOCOL.0 || hello.protocol_min > PROTOCOL.1 {
            return Err(HelloError::Protocol { min: hello.protocol_min, max: hello.protocol_max });
        }
        Ok((NodeId(hello.member_id), hello.peer_urls))
    }
}

/// One of the two streams to a peer: with a queue while it is open, without one while it is not.
#[derive(Debug, Default)]
struct Lane {
    queue: Mutex<Option<Queue>>,
}

/// The queue of one stream. The task that sends its frames counts the bytes down.
#[derive(Debug)]
struct Queue {
    batches: mpsc::UnboundedSender<Vec<Bytes>>,
    waiting_bytes: Arc<AtomicUsize>,
}

impl Lane {
    /// Queues a batch; false if there is no stream, or too much waits for it.
    fn send(&self, batch: Vec<Bytes>, bytes: usize) -> bool {
        let queue = self.queue.lock().expect("no holder panics");
        let Some(queue) = &*queue else { return false };
        let waiting = queue.waiting_bytes.load(Ordering::Relaxed);
        if waiting > 0 && waiting + bytes > QUEUE_BYTES_MAX {
            return false;
        }
        queue.waiting_bytes.fetch_add(bytes, Ordering::Relaxed);
        queue.batches.send(batch).is_ok()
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

#[cfg(test)]
mod tests;
