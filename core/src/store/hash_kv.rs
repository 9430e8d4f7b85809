//! The HashKV hash, computed as etcd computes it. It depends only on the history and the compacted revision, not on the
//! backend, so it equals etcd's hash of the same data. (etcd: HashKV, kvHasher)

mod digest;

use alloc::vec::Vec;
use core::ops::{ControlFlow, Range};

use self::digest::Digest;
use super::View;
use super::rows::{self, Record};
use super::value_parts::ValueParts;
use crate::Revision;
use crate::error::Error;
use crate::format::codec;
use crate::format::crc32c::Crc32c;
use crate::request::KeyRange;
use crate::rows::{Rows, map_jobs};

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

/// One job hashes the records of about this many changes.
const JOB_CHANGES: usize = 1 << 15;
/// One pass over the values serves the puts of this many jobs. Each put takes 16 bytes of memory.
const PASS_JOBS: usize = 64;
/// The bounds of the jobs come from a sample of one in this many changes. The number is prime, so that the sample does not
/// follow a pattern in the keys.
const SAMPLE_STEP: usize = 257;

/// The name of etcd's key bucket, which is the first input to the hash.
const BUCKET: &[u8] = b"key";

impl View {
    /// Returns the revision at which `etcdutl snapshot restore --bump-revision` last left an empty change in the imported
    /// history. Clients never see this *bump mark*, but etcd treats it as a live key, so it is part of every later hash.
    ///
    /// # Panics
    /// If its row is damaged.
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
        let bump_mark = self.bump_mark(rows);
        let is_empty =
            bump_mark.is_none() && !self.index.iter(&everything).any(|(_, versions)| versions.at(revision).is_some());
        let live_at = if is_empty { self.floor } else { revision };
        let (parts, bounds) = self.divide_history(revision);
        let mut crc = Crc32c::default();
        crc.update(BUCKET);
        let ranges: Vec<Range<Revision>> = bounds.windows(2).map(|pair| pair[0]..pair[1]).collect();
        for pass in ranges.chunks(PASS_JOBS) {
            let pieces = map_jobs(rows, pass.len(), |rows, job| {
                self.hash_records(rows, &pass[job], live_at, bump_mark, &parts).finish(&parts)
            });
            digest::append(&mut crc, &pieces, rows, &parts);
            if rows.is_abandoned() {
                return Err(Error::Stopped);
            }
        }
        Ok(KvHash { hash: crc.finalize(), revision, compacted: self.floor })
    }

    /// Divides the values into parts, and the revisions up to `through` into ranges with similar numbers of changes. The
    /// second result has the start of each range, and the end of the last.
    fn divide_history(&self, through: Revision) -> (ValueParts, Vec<Revision>) {
        let (mut sample, mut seen) = (Vec::new(), 0);
        let parts = ValueParts::visiting(self, |rev| {
            seen += 1;
            if seen % SAMPLE_STEP == 0 && rev.main() <= through {
                sample.push(rev.main());
            }
        });
        sample.sort_unstable();
        let inner = sample.into_iter().step_by(JOB_CHANGES / SAMPLE_STEP).skip(1);
        let mut bounds: Vec<_> =
            [Revision(0)].into_iter().chain(inner).chain([through.max(Revision(0)).next()]).collect();
        bounds.dedup();
        (parts, bounds)
    }

    /// Hashes the changes of the revisions in `range` without their values. A change at or below the floor counts only if
    /// it is live at `live_at`.
    fn hash_records(
        &self,
        rows: &dyn Rows,
        range: &Range<Revision>,
        live_at: Revision,
        bump_mark: Option<Revision>,
        parts: &ValueParts,
    ) -> Digest {
        let (mut digest, mut buffer) = (Digest::default(), Vec::new());
        let mut bump_mark = bump_mark.filter(|mark| range.contains(mark));
        rows.scan(
            &rows::record(self.bank(), range.start, 0),
            &rows::record(self.bank(), range.end, 0),
            &mut |row_key, row| {
                let (main, sub) =
                    rows::parse_record(row_key).unwrap_or_else(|| panic!("row key {row_key:?} is damaged"));
                let record = Record::decode(row).unwrap_or_else(|| panic!("the record of {main}.{sub} is damaged"));
                if main <= self.floor {
                    let live = self.index.get(&record.key).and_then(|versions| versions.at(live_at));
                    if live.is_none_or(|rev| (rev.main(), rev.sub()) != (main, sub)) {
                        return while_wanted(rows);
                    }
                }
                if let Some(mark) = bump_mark.take_if(|mark| *mark < main) {
                    etcd_key(mark, 0, false, &mut buffer);
                    digest.update(&buffer);
                }
                hash_change((main, sub), &record, parts, &mut buffer, &mut digest);
                while_wanted(rows)
            },
        );
        if let Some(mark) = bump_mark {
            etcd_key(mark, 0, false, &mut buffer);
            digest.update(&buffer);
        }
        digest
    }

    /// Returns a CRC-32C of all rows in this member's backend. It may differ between members, because some rows are not
    /// replicated. (etcd: Hash)
    #[must_use]
    pub fn hash_rows(&self, rows: &dyn Rows) -> u32 {
        /// The CRC instructions run three times as fast on long inputs.
        const BUFFER_BYTES: usize = 24 << 10;
        let (mut digest, mut buffer) = (Crc32c::default(), Vec::new());
        rows::all(rows, rows::Kind::Any, |key, row| {
            buffer.extend_from_slice(key);
            if buffer.len() + row.len() < BUFFER_BYTES {
                buffer.extend_from_slice(&row);
            } else {
                digest.update(&buffer);
                digest.update(&row);
                buffer.clear();
            }
            while_wanted(rows)
        });
        digest.update(&buffer);
        digest.finalize()
    }
}

/// Continues a scan unless its caller has gone.
fn while_wanted(rows: &dyn Rows) -> ControlFlow<()> {
    if rows.is_abandoned() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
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
fn hash_change(
    (main, sub): (Revision, u32),
    record: &Record,
    parts: &ValueParts,
    buffer: &mut Vec<u8>,
    digest: &mut Digest,
) {
    etcd_key(main, sub, record.put.is_none(), buffer);
    bytes_header(1, record.key.len() as u64, buffer);
    buffer.extend_from_slice(&record.key);
    if let Some(put) = record.put {
        number_field(2, put.meta.create.0, buffer);
        number_field(3, main.0, buffer);
        number_field(4, put.meta.version, buffer);
        bytes_header(5, put.value_bytes.into(), buffer);
        digest.update(buffer);
        digest.skip_value(parts.of(&record.key), (main, sub), put.value_bytes);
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
