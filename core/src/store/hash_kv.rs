//! The HashKV hash, computed as etcd computes it. It depends only on the history and the compacted revision, not on the
//! backend, so it equals etcd's hash of the same data. (etcd: HashKV, kvHasher)

mod digest;

use alloc::vec::Vec;
use core::ops::ControlFlow;

use self::digest::{Digest, while_wanted};
use super::revisions::Rev;
use super::rows::{self, Record};
use super::{View, index::Versions};
use crate::Revision;
use crate::error::Error;
use crate::format::codec;
use crate::format::crc32c::Crc32c;
use crate::request::KeyRange;
use crate::rows::Rows;

/// The result of [`View::hash_kv`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    /// The CRC-32C of the history.
    pub hash: u32,
    /// The last revision that the hash covers.
    pub revision: Revision,
    /// The compacted revision, or -1 before the first compaction. Changes up to this revision are hashed only if they
    /// are still live.
    pub compacted: Revision,
}

/// One pass over the values serves this many puts, each of which takes 16 bytes of memory.
const PASS_PUTS: usize = 1 << 21;
/// One job of a pass reads the values of this many keys.
const JOB_KEYS: usize = 1 << 13;

/// The name of etcd's key bucket, which is the first input to the hash.
const BUCKET: &[u8] = b"key";

impl View {
    /// Returns the revision at which `etcdutl snapshot restore --bump-revision` last left an empty change in the imported
    /// history. Clients never see this *bump mark*, but etcd treats it as a live key, so it is part of every later hash.
    ///
    /// # Panics
    /// If its row is damaged.
    #[doc(hidden)]
    #[must_use]
    pub fn bump_mark(&self, rows: &dyn Rows) -> Option<Revision> {
        rows.get(&rows::bump_mark()).map(|row| codec::decode_copying(&row).expect("the import has encoded it"))
    }

    /// Hashes the history up to `revision`, or up to the current revision if it is `None`. Reads every change,
    /// including its value. (etcd: HashKV)
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::FutureRevision`] if `revision` is outside the retained history.
    ///
    /// # Panics
    /// If a row is missing, which means that the backend is corrupt.
    pub fn hash_kv(&self, rows: &dyn Rows, revision: Option<Revision>) -> Result<KvHash, Error> {
        let revision = revision.unwrap_or(self.revision);
        if revision < self.floor {
            return Err(Error::Compacted { oldest: self.floor });
        }
        if revision > self.revision {
            return Err(Error::FutureRevision);
        }
        // A change at or below the floor is hashed only if it is live at `revision`. If no key exists at `revision`,
        // the changes that are live at the floor are hashed instead.
        let everything = KeyRange::From(crate::Blob::EMPTY);
        let mut bump_mark = self.bump_mark(rows);
        let is_empty =
            bump_mark.is_none() && !self.index.iter(&everything).any(|(_, versions)| versions.at(revision).is_some());
        let live_at = if is_empty { self.floor } else { revision };
        let is_kept = |versions: Versions<'_>, main, sub| {
            versions.at(live_at).is_some_and(|rev: Rev| (rev.main(), rev.sub()) == (main, sub))
        };
        let bounds = rows::value_bounds(self.index.all().step_by(JOB_KEYS).skip(1).map(|(key, _)| key.to_blob()));
        let mut digest = Digest::default();
        digest.update(BUCKET);
        let mut buffer = Vec::new();
        let range = [rows::record(Revision(0), 0), rows::record(Revision(revision.0.max(0)).next(), 0)];
        rows.scan(&range[0], &range[1], &mut |row_key, row| {
            let (main, sub) =
                rows::parse_record(&row_key[1..]).unwrap_or_else(|| panic!("row key {row_key:?} is damaged"));
            let record = Record::decode(row).unwrap_or_else(|| panic!("the record of {main}.{sub} is damaged"));
            if main <= self.floor {
                let versions = self.index.get(&record.key);
                if !versions.is_some_and(|versions| is_kept(versions, main, sub)) {
                    return ControlFlow::Continue(());
                }
            }
            if let Some(mark) = bump_mark.take_if(|mark| *mark < main) {
                etcd_key(mark, 0, false, &mut buffer);
                digest.update(&buffer);
            }
            hash_change(main, sub, &record, &mut buffer, &mut digest);
            let is_stopped = digest.holes() == PASS_PUTS && digest.fill(rows, &bounds).is_err();
            if is_stopped { ControlFlow::Break(()) } else { while_wanted(rows) }
        });
        if let Some(mark) = bump_mark {
            etcd_key(mark, 0, false, &mut buffer);
            digest.update(&buffer);
        }
        Ok(KvHash { hash: digest.fill(rows, &bounds)?, revision, compacted: self.floor })
    }

    /// Returns a CRC-32C of all rows in this member's backend. It may differ between members, because some rows are not
    /// replicated. (etcd: Hash)
    #[must_use]
    pub fn hash_rows(&self, rows: &dyn Rows) -> u32 {
        let mut digest = Crc32c::default();
        rows::all(rows, rows::Kind::Any, |key, row| {
            digest.update(key);
            digest.update(&row);
            while_wanted(rows)
        });
        digest.finalize()
    }
}

/// Encodes the key under which etcd stores a change: the revision, followed by `t` for a tombstone.
fn etcd_key(main: Revision, sub: u32, is_tombstone: bool, out: &mut Vec<u8>) {
    out.clear();
    out.extend_from_slice(&main.0.to_be_bytes());
    out.push(b'_');
    out.extend_from_slice(&u64::from(sub).to_be_bytes());
    if is_tombstone {
        out.push(b't');
    }
}

/// Hashes the key and the `mvccpb.KeyValue` that etcd stores for a change. A tombstone's message contains only the key.
fn hash_change(main: Revision, sub: u32, record: &Record, buffer: &mut Vec<u8>, digest: &mut Digest) {
    etcd_key(main, sub, record.put.is_none(), buffer);
    bytes_header(1, record.key.len() as u64, buffer);
    buffer.extend_from_slice(&record.key);
    if let Some(put) = record.put {
        number_field(2, put.meta.create.0, buffer);
        number_field(3, main.0, buffer);
        number_field(4, put.meta.version, buffer);
        bytes_header(5, put.value_bytes.into(), buffer);
        digest.update(buffer);
        digest.skip_value(main, sub, put.value_bytes);
        buffer.clear();
        number_field(6, put.meta.lease.map_or(0, |lease| lease.0), buffer);
    }
    digest.update(buffer);
}

/// Appends the tag and the length of a protobuf bytes field, unless the field is empty.
fn bytes_header(number: u8, len: u64, out: &mut Vec<u8>) {
    if len != 0 {
        out.push(number << 3 | 2);
        rows::leb128(len, out);
    }
}

/// Appends a protobuf int64 field, unless it is 0.
fn number_field(number: u8, value: i64, out: &mut Vec<u8>) {
    if value != 0 {
        out.push(number << 3);
        rows::leb128(value.cast_unsigned(), out);
    }
}
