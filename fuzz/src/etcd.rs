//! The `etcd` fuzz target. `node/tests/fuzz_corpus.rs` includes this file.

use bytes::Bytes;
use quorate_core::store::Members;
use quorate_core::{LogIndex, Term};
use quorate_etcd::etcd_dir::{DatabaseInfo, LogReader, Replay, V2Store, convert, snapshot_contents};

/// Treats `bytes` as a file of etcd's write-ahead log that follows the last applied entry, and as a snapshot file. The
/// input must be rejected, or converted to a Quorate log without gaps.
pub fn etcd(bytes: &[u8]) {
    let Some((applied, bytes)) = bytes.split_first() else { return };
    let bytes = Bytes::copy_from_slice(bytes);
    let snapshot = snapshot_contents(bytes.clone()).unwrap_or_default();
    let applied = LogIndex(u64::from(*applied));
    let mut reader = LogReader::new(applied);
    if reader.file("0000000000000000-0000000000000000.wal", &bytes, true).is_err() {
        return;
    }
    let Ok(log) = reader.finish() else { return };
    let (term, members) = (Some(Term(1)), Members::default());
    let database = DatabaseInfo { applied, term, storage_version: String::new(), members };
    let converted = convert(&database, log, (snapshot, V2Store::default()), Replay::default(), &|_, _| String::new());
    let Ok((converted, _)) = converted else { return };
    let start = converted.log.start_index.0;
    let indexes = converted.log.entries.iter().map(|entry| entry.index.0);
    assert!(indexes.eq(start + 1..=start + converted.log.entries.len() as u64), "a gap after entry {start}");
}
