//! Computes the statistics of a snapshot file. (etcdutl: snapshot status)

use std::collections::HashSet;

use prost::Message as _;
use quorate_api::mvccpb;
use quorate_core::Revision;
use quorate_core::format::crc32c::Crc32c;

use super::{SnapshotError, names, parse_revision_key};
use crate::bolt::{Reader, Source};

/// The statistics of a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileStatus {
    /// CRC-32C of every bucket's name, and every key and value in it.
    pub hash: u32,
    /// The revision of the last change, or of a later compaction: `--bump-revision` leaves one.
    pub revision: i64,
    /// Keys that exist at that revision.
    pub keys: u64,
    /// The number of used bytes. etcd's own database file is longer.
    pub bytes: u64,
    /// The storage version it names; empty if it names none, as before etcd 3.6.
    pub version: String,
}

/// Reads the whole file, which must not include a trailing checksum.
///
/// # Errors
/// The file is damaged or is not a snapshot.
pub fn status<S: Source>(source: S) -> Result<FileStatus, SnapshotError> {
    let mut keys = HashSet::<Box<[u8]>>::new();
    let status = read(source, |key, deleted| _ = if deleted { keys.remove(key) } else { keys.insert(key.into()) })?;
    Ok(FileStatus { keys: keys.len() as u64, ..status })
}

/// Reads the whole file as [`status`] does, but needs no memory for its keys. Returns [`FileStatus::revision`].
///
/// # Errors
/// The file is damaged or is not a snapshot.
pub fn checked_revision<S: Source>(source: S) -> Result<i64, SnapshotError> {
    Ok(read(source, |_, _| {})?.revision)
}

/// Returns the statistics without the number of keys. Calls `visit` with the key of each change, and whether it was deleted.
fn read<S: Source>(source: S, mut visit: impl FnMut(&[u8], bool)) -> Result<FileStatus, SnapshotError> {
    let reader = Reader::open(source)?;
    let mut floor = Revision(0);
    let mut digest = Crc32c::default();
    let (mut revision, mut version) = (0, String::new());
    for (name, bucket) in reader.buckets()? {
        digest.update(&name);
        let mut cursor = reader.walk(&bucket);
        while let Some((key, value)) = cursor.next()? {
            digest.update(&key);
            digest.update(&value);
            if *name == *names::META && *key == *names::STORAGE_VERSION {
                version = String::from_utf8_lossy(&value).into_owned();
            }
            if *name == *names::META && [names::SCHEDULED_COMPACTION, names::FINISHED_COMPACTION].contains(&&key[..]) {
                let malformed = || super::import::malformed(names::META, &key, "not a revision");
                floor = floor.max(parse_revision_key(&value).ok_or_else(malformed)?.0);
            }
            if *name != *names::KEY {
                continue;
            }
            let malformed = |reason: &str| super::import::malformed(names::KEY, &key, reason);
            let (main, _, deleted) = parse_revision_key(&key).ok_or_else(|| malformed("not a revision"))?;
            revision = main.0;
            let kv = mvccpb::KeyValue::decode(value).map_err(|error| malformed(&error.to_string()))?;
            visit(&kv.key, deleted);
        }
    }
    let (revision, bytes) = (revision.max(floor.0), reader.bytes_used());
    Ok(FileStatus { hash: digest.finalize(), revision, keys: 0, bytes, version })
}
