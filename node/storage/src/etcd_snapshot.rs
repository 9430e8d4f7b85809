//! Converts a snapshot that an etcd leader has sent to the chunks of a Quorate snapshot.
//!
//! The caller first writes etcd's database to a file, because its pages arrive in no useful order. The conversion holds
//! the index of the keys in memory, as the store does, but only one chunk of values.

use std::path::Path;

use quorate_core::replica::{SnapshotChunk, SnapshotId};
use quorate_core::store::import;
use quorate_core::{Blob, ClusterId, LogIndex, Term};
use quorate_etcd::etcd_dir::{ReceivedError, Unsupported, incarnation, received_members};
use quorate_etcd::peer::{Message, Snapshot, SnapshotMetadata};
use quorate_etcd::snapshot::{EtcdFile, SnapshotError};

use crate::snapshot_file::{DiskFile, FileError};

/// A chunk is complete once its rows take this many bytes.
const CHUNK_BYTES: usize = 1 << 20;

/// The memory that a row takes in a chunk, in addition to its key and value.
const ROW_BYTES: usize = size_of::<(Blob, Blob)>();

/// The reason why [`convert`] has failed. `E` is the error of its callback.
#[derive(Debug, thiserror::Error)]
pub enum ConvertError<E> {
    /// The cluster uses a feature that Quorate does not support, so another snapshot would be refused, too.
    #[error(transparent)]
    Unsupported(Unsupported),
    /// The snapshot is damaged or truncated, or its file cannot be read. Another transfer may succeed.
    #[error("cannot import the snapshot from etcd: {0}")]
    Unreadable(String),
    /// The callback has failed.
    #[error("{0}")]
    Stopped(E),
}

impl<E> From<SnapshotError> for ConvertError<E> {
    fn from(error: SnapshotError) -> Self {
        Self::Unreadable(error.to_string())
    }
}

impl<E> From<FileError> for ConvertError<E> {
    fn from(error: FileError) -> Self {
        Self::Unreadable(error.to_string())
    }
}

impl<E> From<ReceivedError> for ConvertError<E> {
    fn from(error: ReceivedError) -> Self {
        match error {
            ReceivedError::Unsupported(unsupported) => Self::Unsupported(unsupported),
            ReceivedError::Damaged(reason) => Self::Unreadable(reason),
        }
    }
}

/// Converts the database at `path`, which followed `message`, and passes the chunks to `send` in order. The last chunk
/// is sent only if the whole database was read without an error. This function blocks on the disk.
///
/// # Errors
/// See [`ConvertError`].
pub fn convert<E>(
    path: &Path,
    message: &Message,
    cluster: ClusterId,
    snapshot: SnapshotId,
    mut send: impl FnMut(SnapshotChunk) -> Result<(), E>,
) -> Result<(), ConvertError<E>> {
    let Some(Snapshot { data, metadata: Some(metadata) }) = &message.snapshot else {
        return Err(ConvertError::Unreadable("its message has no metadata".to_owned()));
    };
    let (index, index_term) = (LogIndex(metadata.index), Term(metadata.term));
    let database = EtcdFile::open(DiskFile::open(path)?)?;
    let info = database.info()?;
    let members = received_members(&info, data, &metadata.configuration.clone().unwrap_or_default())?;
    check_position(message, metadata, info.applied).map_err(|error| ConvertError::Unreadable(error.to_string()))?;

    let (term, config) = (Term(message.term), members.configuration_in_etcd(cluster, incarnation));
    let mut sequence = 0;
    let mut send_rows = |rows, last| {
        let chunk = SnapshotChunk { snapshot, term, sequence, index, index_term, config: config.clone(), rows, last };
        sequence += 1;
        send(chunk)
    };
    let (mut rows, mut bytes, mut stopped) = (Vec::new(), 0, None);
    let plan = database.import_member(index, index_term)?;
    let imported = import(&database, &plan, Some(&members), &quorate_core::v2::State::default(), &mut |key, value| {
        if bytes >= CHUNK_BYTES {
            bytes = 0;
            send_rows(std::mem::take(&mut rows), false).map_err(|error| {
                stopped = Some(error);
                SnapshotError::Write("the receiver has stopped".to_owned())
            })?;
        }
        bytes += ROW_BYTES + key.len() + value.len();
        rows.push((Blob::copy(key), Blob::copy(value)));
        Ok(())
    });
    imported.map_err(|error| stopped.map_or_else(|| error.into(), ConvertError::Stopped))?;
    send_rows(rows, true).map_err(ConvertError::Stopped)
}

/// Why a snapshot cannot be at the position in the log that its message names.
#[derive(Debug, thiserror::Error)]
enum PositionError {
    #[error("a leader of term {leader_term} describes it as entry {index} of term {term}")]
    Impossible { leader_term: u64, index: u64, term: u64 },
    #[error("its database contains entries up to {applied}, but its message names entry {index}")]
    Mismatch { applied: LogIndex, index: u64 },
}

/// Checks that the message names a possible entry, and that the database contains the log up to exactly that entry.
fn check_position(message: &Message, metadata: &SnapshotMetadata, applied: LogIndex) -> Result<(), PositionError> {
    let SnapshotMetadata { index, term, .. } = *metadata;
    if index == 0 || term == 0 || term > message.term {
        return Err(PositionError::Impossible { leader_term: message.term, index, term });
    }
    if applied.0 != index {
        return Err(PositionError::Mismatch { applied, index });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
