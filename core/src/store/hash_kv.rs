//! The HashKV hash, computed as etcd computes it. It depends only on the history and the compacted revision, not on the
//! backend, so it equals etcd's hash of the same data. (etcd: HashKV, kvHasher)

use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::revisions::Rev;
use super::rows::{self, Record};
use super::values::Values;
use super::{View, index::Versions};
use crate::Revision;
use crate::error::Error;
use crate::format::codec;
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

const CRC: crc::Crc<u32, crc::Table<16>> = crc::Crc::<u32, crc::Table<16>>::new(&crc::CRC_32_ISCSI);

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
        let values = Values::stored(rows);
        let mut digest = CRC.digest();
        digest.update(BUCKET);
        let (mut key_bytes, mut value_bytes) = (Vec::new(), Vec::new());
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
                etcd_key(mark, 0, false, &mut key_bytes);
                digest.update(&key_bytes);
            }
            etcd_key(main, sub, record.put.is_none(), &mut key_bytes);
            etcd_value(&values, main, sub, &record, &mut value_bytes);
            digest.update(&key_bytes);
            digest.update(&value_bytes);
            ControlFlow::Continue(())
        });
        if let Some(mark) = bump_mark {
            etcd_key(mark, 0, false, &mut key_bytes);
            digest.update(&key_bytes);
        }
        Ok(KvHash { hash: digest.finalize(), revision, compacted: self.floor })
    }

    /// Returns a CRC-32C of all rows in this member's backend. It may differ between members, because some rows are not
    /// replicated. (etcd: Hash)
    #[must_use]
    pub fn hash_rows(&self, rows: &dyn Rows) -> u32 {
        let mut digest = CRC.digest();
        rows::all(rows, rows::Kind::Any, |key, row| {
            digest.update(key);
            digest.update(&row);
            ControlFlow::Continue(())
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

/// Encodes the value that etcd stores for a change: an `mvccpb.KeyValue`. A tombstone contains only the key.
fn etcd_value(values: &Values<'_>, main: Revision, sub: u32, record: &Record, out: &mut Vec<u8>) {
    out.clear();
    bytes_field(1, &record.key, out);
    let Some(put) = record.put else { return };
    number_field(2, put.meta.create.0, out);
    number_field(3, main.0, out);
    number_field(4, put.meta.version, out);
    bytes_field(5, &values.value(&record.key, main, sub), out);
    number_field(6, put.meta.lease.map_or(0, |lease| lease.0), out);
}

/// Appends a protobuf bytes field, unless it is empty.
fn bytes_field(number: u8, bytes: &[u8], out: &mut Vec<u8>) {
    if !bytes.is_empty() {
        out.push(number << 3 | 2);
        rows::leb128(bytes.len() as u64, out);
        out.extend_from_slice(bytes);
    }
}

/// Appends a protobuf int64 field, unless it is 0.
fn number_field(number: u8, value: i64, out: &mut Vec<u8>) {
    if value != 0 {
        out.push(number << 3);
        rows::leb128(value.cast_unsigned(), out);
    }
}
