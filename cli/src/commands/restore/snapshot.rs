//! A verified snapshot file, and the chunks in which a restore sends it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex};

use quorate_core::request::KeyValue;
use quorate_core::restore::{Chunk, Size};
use quorate_core::store::Backup;
use quorate_core::{Blob, Incarnation, LogIndex, Revision, Term};
use quorate_etcd::snapshot::{EtcdFile, SnapshotError};
use quorate_storage::snapshot_file::{DiskFile, FileError};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;

use crate::failure::{Failure, Result};
use crate::progress::Progress;

/// The number of chunks that are read before they are needed.
const CHUNKS_AHEAD: usize = 4;

/// The backup of a restore.
pub(super) struct Snapshot {
    contents: Arc<Mutex<(EtcdFile<DiskFile>, Backup)>>,
    pub(super) size: Size,
    pub(super) keys: u64,
    pub(super) revision: Revision,
    /// The highest revision that the source knows. An archive may have later revisions than the restored one.
    pub(super) newest: Revision,
    /// The time of a state from an archive.
    pub(super) time: Option<String>,
    pub(super) has_auth: bool,
    pub(super) has_v2_auth: bool,
    /// The incarnations of the voters that the file names.
    pub(super) incarnations: BTreeSet<Incarnation>,
    /// See [`Backup::largest`].
    pub(super) largest: Option<(Blob, usize)>,
    /// The number of keys whose lease does not exist.
    pub(super) detached: usize,
    /// The task of a former workspace, which exits the process after a signal.
    pub(super) exit_on_signal: Option<AbortHandle>,
}

impl Snapshot {
    /// Verifies the checksum and the history of the file at `path`. Errors call it `label`.
    pub(super) fn open(path: &Path, label: &str) -> Result<Self> {
        let _progress = Progress::endless(format!("verifying {label}"));
        let file = DiskFile::open_checked(path).map_err(|error| match error {
            FileError::Checksum { .. } => Failure::error(format!("{label} is damaged: its checksum does not match")),
            FileError::Unchecked => Failure::error(format!(
                "{label} does not end with a checksum, so it is truncated, compressed or not a snapshot. To restore the \
                 file member/snap/db of a stopped etcd, use \"snapshot restore\""
            )),
            error => Failure::error(error),
        })?;
        Self::read(file).map_err(|error| Failure::error(format!("{label} cannot be restored: {error}")))
    }

    fn read(file: DiskFile) -> std::result::Result<Self, SnapshotError> {
        let file = EtcdFile::open(file)?;
        let import = file.import(LogIndex(1), Term(1))?;
        let v2 = file.v2()?;
        let backup = Backup::new(&file, &import, &v2)?;
        Ok(Self {
            size: backup.size(),
            keys: backup.keys(),
            revision: backup.revision(),
            newest: backup.revision(),
            time: None,
            has_auth: import.auth.enabled,
            has_v2_auth: v2.auth().is_enabled(),
            incarnations: file.incarnations()?,
            largest: backup.largest(),
            detached: backup.detached(),
            exit_on_signal: None,
            contents: Arc::new(Mutex::new((file, backup))),
        })
    }

    /// Reads chunks of about `bytes` on another thread, until the receiver is dropped. Their keys are in ascending order.
    pub(super) fn chunks(&self, bytes: usize) -> mpsc::Receiver<Result<Chunk>> {
        let (contents, (sender, receiver)) = (Arc::clone(&self.contents), mpsc::channel(CHUNKS_AHEAD));
        tokio::task::spawn_blocking(move || {
            let (file, backup) = &*contents.lock().expect("a panic ends the process");
            // An error means that the receiver is gone.
            let _ = backup.chunks(file, bytes).try_for_each(|chunk| sender.blocking_send(chunk.map_err(unreadable)));
        });
        receiver
    }

    /// Returns the key that was written last.
    pub(super) fn last_written(&self) -> Result<Option<KeyValue>> {
        let (file, backup) = &*self.contents.lock().expect("a panic ends the process");
        backup.last_written(file).map_err(unreadable)
    }

    /// Call this once the command handles signals itself.
    pub(super) fn leave_signals_to_the_command(&self) {
        self.exit_on_signal.iter().for_each(AbortHandle::abort);
    }
}

fn unreadable(error: SnapshotError) -> Failure {
    Failure::error(format!("cannot read the backup: {error}"))
}
