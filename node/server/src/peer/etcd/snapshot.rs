//! Receives a snapshot from an etcd leader: spools its database to a file, converts it, and passes it to the adapter.
//!
//! The response is sent only once the snapshot is installed, because the leader keeps its log while it waits.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::body::Body;
use bytes::Bytes;
use futures_util::FutureExt as _;
use quorate_core::replica::{ChunkAck, SnapshotChunk, SnapshotId};
use quorate_core::{BootId, NodeId};
use quorate_etcd::adapter::io::Input;
use quorate_etcd::peer::{Message, frames};
use quorate_storage::etcd_snapshot::{ConvertError, convert};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};
use tracing::{info, warn};

use super::Transport;
use super::client::within;
use super::error::{LinkError, TransferEnded, TransferError};
use super::link::next_bytes;

/// The spool file, relative to the data directory.
const SPOOL: &str = "member/etcd-snapshot.part";
/// The number of pieces of the body that may wait to be written to the spool file.
const PIECES_MAX: usize = 16;
/// The time after which a chunk without an acknowledgement is repeated.
const REPEAT_INTERVAL: Duration = Duration::from_millis(250);
/// The time after which converting or storing a chunk is given up. The first one needs two passes over the database, and the
/// last one is acknowledged only once the whole state is loaded.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(600);
/// The time after which a write to the spool file is given up.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// The bounds of the time for which transfers are refused after a failed one. etcd would send its database again at once.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The state that all transfers share.
pub(super) struct Snapshots {
    spool: PathBuf,
    /// Allows one transfer at a time.
    turn: Arc<Semaphore>,
    /// The number of transfers that have begun.
    begun: AtomicU64,
    /// If the last transfer has failed: its end, and the pause after it.
    failure: Mutex<Option<(Instant, Duration)>>,
    /// The latest acknowledgement: the snapshot, the chunk, and whether the snapshot is installed.
    acknowledged: watch::Sender<Option<(SnapshotId, ChunkAck, bool)>>,
}

impl Snapshots {
    /// Also removes the spool file that a crash may have left in `data_dir`.
    pub(super) fn new(data_dir: &Path) -> Self {
        let spool = data_dir.join(SPOOL);
        let _ = fs::remove_file(&spool); // There usually is none.
        Self {
            spool,
            turn: Arc::new(Semaphore::new(1)),
            begun: AtomicU64::new(0),
            failure: Mutex::default(),
            acknowledged: watch::Sender::new(None),
        }
    }

    fn is_pausing(&self) -> bool {
        self.failure.lock().expect("no holder panics").is_some_and(|(ended, pause)| ended.elapsed() < pause)
    }

    fn transfer_ended(&self, has_failed: bool) {
        let mut failure = self.failure.lock().expect("no holder panics");
        let pause = failure.map_or(PAUSE_MIN, |(_, pause)| (2 * pause).min(PAUSE_MAX));
        *failure = has_failed.then(|| (Instant::now(), pause));
    }

    /// Handles [`quorate_etcd::adapter::io::Output::SnapshotAck`].
    pub(super) fn acknowledge(&self, snapshot: SnapshotId, sequence: ChunkAck, is_installed: bool) {
        self.acknowledged.send_replace(Some((snapshot, sequence, is_installed)));
    }
}

/// The spool file of one transfer. Dropping it removes the file, and allows the next transfer.
struct Spool {
    path: PathBuf,
    _turn: OwnedSemaphorePermit,
}

impl Spool {
    /// Writes `pieces` to the file. It is not synced, because a restart discards it.
    fn write(&self, mut pieces: mpsc::Receiver<Bytes>) -> io::Result<()> {
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&self.path)?;
        std::iter::from_fn(|| pieces.blocking_recv()).try_for_each(|piece| file.write_all(&piece))
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path); // The next transfer or start tries again.
    }
}

impl Transport {
    /// Receives and installs the snapshot in `body`.
    pub(super) async fn receive_snapshot(&self, from: NodeId, body: Body) -> Result<(), TransferError> {
        // The spool file would take the space for which a member that has stepped aside is waiting.
        if self.snapshots.is_pausing() || self.server.member.space_status().state.is_aside() {
            return Err(TransferError::Pausing);
        }
        let (peer, began) = (format!("{:x}", from.0), Instant::now());
        info!(peer, "receiving a snapshot from etcd");
        let result = async {
            self.check_following()?;
            let turn = Arc::clone(&self.snapshots.turn).try_acquire_owned();
            let turn = turn.map_err(|_| TransferError::Busy)?;
            let (message, spool) =
                self.spool(from, body, Spool { path: self.snapshots.spool.clone(), _turn: turn }).await?;
            self.install(message, spool).await
        };
        let result = result.await;
        self.snapshots.transfer_ended(result.is_err());
        match &result {
            Ok(()) => info!(peer, took = format!("{:.1?}", began.elapsed()), "installed the snapshot from etcd"),
            Err(reason) => warn!(peer, reason = reason.to_string(), "did not install the snapshot from etcd"),
        }
        result
    }

    /// Reads the message at the start of `body`, and writes the rest to `spool`.
    async fn spool(&self, from: NodeId, mut body: Body, spool: Spool) -> Result<(Message, Spool), TransferError> {
        let mut decoder = frames::Decoder::default();
        let (message, first) = loop {
            decoder.push(&next_bytes(&mut body).await?.ok_or(TransferError::Truncated)?);
            if let Some(head) = decoder.snapshot_head().map_err(LinkError::Malformed)? {
                break head;
            }
        };
        if (message.from, message.to) != (from.0, self.directory.identity().member.0) {
            return Err(TransferError::WrongMembers { from: message.from, to: message.to });
        }
        let received = self.server.metrics.peer_received_bytes.with_label_values(&[format!("{:x}", from.0)]);
        let (pieces, to_write) = mpsc::channel(PIECES_MAX);
        let writing = tokio::task::spawn_blocking(move || spool.write(to_write).map(|()| spool));
        let mut next = Some(first);
        while let Some(piece) = next {
            received.inc_by(piece.len() as u64);
            next = match within(WRITE_TIMEOUT, pieces.send(piece).map(Ok)).await? {
                Ok(()) => next_bytes(&mut body).await?,
                Err(_) => None, // Writing has failed.
            };
        }
        drop(pieces);
        let written = within(WRITE_TIMEOUT, writing.map(Ok)).await??;
        Ok((message, written.map_err(|error| TransferError::Write { path: self.snapshots.spool.clone(), error })?))
    }

    /// Converts the database in `spool` on a blocking thread, and passes its chunks to the adapter.
    async fn install(&self, message: Message, spool: Spool) -> Result<(), TransferError> {
        let number = self.snapshots.begun.fetch_add(1, Ordering::Relaxed);
        let snapshot = SnapshotId { member: NodeId(message.from), boot_id: BootId(0), number };
        let cluster = self.directory.identity().cluster;
        let (converted, mut chunks) = mpsc::channel(1);
        let converting = tokio::task::spawn_blocking(move || {
            let spool = spool; // Move all of it, so that the file exists until the conversion ends.
            convert(&spool.path, &message, cluster, snapshot, |chunk| {
                converted.blocking_send(chunk).map_err(|_| TransferEnded)
            })
        });
        while let Some(chunk) = within(CHUNK_TIMEOUT, chunks.recv().map(Ok)).await? {
            if self.deliver(chunk).await? {
                return Ok(());
            }
        }
        let Ok(Err(error)) = converting.await else { return Err(TransferError::Incomplete) };
        if let ConvertError::Unsupported(reason) = &error {
            self.server.member.receive_from_etcd([Input::Unsupported(reason.to_string())]);
        }
        Err(TransferError::Convert(error))
    }

    /// Repeats `chunk` until it is stored or, if it is the last one, until the snapshot is installed. Returns whether the
    /// member now has the snapshot's state, which it may also have reached through the log.
    async fn deliver(&self, chunk: SnapshotChunk) -> Result<bool, TransferError> {
        let (mut acknowledged, began) = (self.snapshots.acknowledged.subscribe(), Instant::now());
        let outcome = |acknowledged: &Option<(SnapshotId, ChunkAck, bool)>| match *acknowledged {
            Some((snapshot, ..)) if snapshot != chunk.snapshot => None,
            Some((_, _, true)) => Some(Ok(true)),
            Some((_, ChunkAck::StartOver, _)) => Some(Err(TransferError::Abandoned)),
            Some((_, ChunkAck::Stored(sequence), _)) if sequence == chunk.sequence && !chunk.last => Some(Ok(false)),
            _ => None,
        };
        while began.elapsed() < CHUNK_TIMEOUT {
            self.check_following()?;
            if self.server.member.status().raft.term > chunk.term {
                return Err(TransferError::TermEnded);
            }
            self.server.member.receive_from_etcd([Input::Snapshot(chunk.clone())]);
            let _ = tokio::time::timeout(REPEAT_INTERVAL, acknowledged.wait_for(|it| outcome(it).is_some())).await;
            if let Some(outcome) = outcome(&acknowledged.borrow()) {
                return outcome;
            }
        }
        Err(TransferError::NotStored { sequence: chunk.sequence, timeout: CHUNK_TIMEOUT })
    }

    /// Fails if the adapter ignores snapshots.
    fn check_following(&self) -> Result<(), TransferError> {
        let status = self.server.migration.status();
        match status.is_switched || status.halted.is_some() {
            true => Err(LinkError::NotFollowing.into()),
            false => Ok(()),
        }
    }
}
