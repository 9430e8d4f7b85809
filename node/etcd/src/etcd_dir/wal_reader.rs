//! Reads the files of etcd's write-ahead log. (etcd: server/storage/wal)
//!
//! ```text
//! file   = frame*, then zeros up to the length that was allocated
//! frame  = length:i64 record padding; little endian
//! length = bytes of the record in the lower 56 bits; if there is padding, the highest bit is set, and bits 56 to 58
//!          have its length
//! record = protobuf: 1 type, 2 crc, 3 data
//! crc    = CRC-32C of the data of all records so far; a record of type crc begins each file with that of the one before
//! ```

use bytes::Bytes;
use crc::{CRC_32_ISCSI, Crc, Table};
use prost::Message as _;
use quorate_core::entry::HardState;
use quorate_core::{ClusterId, LogIndex, NodeId, Term};

use super::request::{is_about_cluster, writes_v2_data};
use super::run::{Position, Run};
use crate::raftpb::RawEntry;

const CRC: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

const FRAME_BYTES: usize = 8;
/// A disk writes at least this much at once, so a write that a crash has torn leaves sectors of zeros.
const SECTOR_BYTES: usize = 512;

/// (etcd: walpb.Record)
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// Types of records.
pub(super) mod kind {
    pub(in super::super) const METADATA: i64 = 1;
    pub(in super::super) const ENTRY: i64 = 2;
    pub(in super::super) const STATE: i64 = 3;
    pub(in super::super) const CHECKSUM: i64 = 4;
    pub(in super::super) const SNAPSHOT: i64 = 5;
}

/// (etcd: etcdserverpb.Metadata)
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct Metadata {
    #[prost(uint64, tag = "1")]
    node: u64,
    #[prost(uint64, tag = "2")]
    cluster: u64,
}

/// (etcd: raftpb.HardState)
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct RawHardState {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "2")]
    vote: u64,
    #[prost(uint64, tag = "3")]
    commit: u64,
}

/// (etcd: walpb.Snapshot)
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
struct SnapshotMark {
    #[prost(uint64, tag = "1")]
    index: u64,
    #[prost(uint64, tag = "2")]
    term: u64,
}

/// The contents of etcd's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrittenLog {
    /// The cluster.
    pub cluster: ClusterId,
    /// The member whose log it is.
    pub member: NodeId,
    /// Term, vote and a lower bound of the commit index.
    pub hard_state: HardState,
    /// The index and term of the newest snapshot that etcd would start from, or zeros if there is none.
    pub snapshot: (LogIndex, Term),
    /// The index of the last entry, or of a later snapshot.
    pub last: LogIndex,
    /// The term of the applied entry, if it is in the log.
    pub applied_term: Option<Term>,
    /// The entries after the applied index, and earlier entries that concern the cluster, in ascending order.
    pub entries: Vec<RawEntry>,
    /// The file and the offset where a torn tail was left out.
    pub torn_at: Option<(String, usize)>,
}

impl WrittenLog {
    /// Returns whether an entry after the snapshot writes v2 keys, users or roles.
    #[must_use]
    pub fn writes_v2_data(&self) -> bool {
        self.entries.iter().any(|entry| entry.index > self.snapshot.0.0 && writes_v2_data(entry))
    }

    /// Whether `etcdutl snapshot restore` created this log and no leader has been elected since. The first leader has
    /// term 2.
    #[must_use]
    pub fn is_restored(&self) -> bool {
        (self.snapshot.1, self.hard_state.term) == (Term(1), Term(1))
    }
}

/// Why the log cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// A file is damaged.
    #[error("the write-ahead log is damaged: {file} at byte {offset}: {reason}")]
    Damaged {
        /// The file's name.
        file: String,
        /// The byte offset of the damage.
        offset: usize,
        /// What is wrong.
        reason: String,
    },
    /// A file or an entry is missing.
    #[error("the write-ahead log is incomplete: {0}")]
    Missing(String),
}

/// Why a record of the log is invalid.
#[derive(Debug, thiserror::Error)]
enum RecordError {
    #[error("the file's initial checksum does not match the end of the previous file")]
    BrokenChain,
    #[error("the log does not begin with a checksum record")]
    NoInitialChecksum,
    #[error("its checksum is {found:08x} instead of {expected:08x}")]
    Checksum { found: u32, expected: u32 },
    #[error("the file belongs to another member than the previous files")]
    OtherMember,
    #[error("invalid snapshot index {0}")]
    SnapshotIndex(u64),
    #[error("invalid entry index {0}")]
    EntryIndex(LogIndex),
    #[error("entry {index} follows entry {last}")]
    Gap { last: LogIndex, index: LogIndex },
    #[error("a record of unknown type {0}")]
    UnknownType(i64),
    #[error(transparent)]
    Protobuf(#[from] prost::DecodeError),
}

/// Reads the files of a log in order.
#[derive(Debug)]
pub struct LogReader {
    applied: LogIndex,
    sequence: Option<u64>,
    crc: Option<u32>,
    metadata: Option<Metadata>,
    hard_state: HardState,
    snapshots: Vec<(LogIndex, Term)>,
    last: Option<LogIndex>,
    /// The last entry that the log skips at its beginning. A snapshot must contain it.
    skipped: LogIndex,
    applied_term: Option<Term>,
    entries: Vec<RawEntry>,
    torn_at: Option<(String, usize)>,
}

/// The number of the file called `name`, if it belongs to etcd's log.
#[must_use]
pub fn sequence(name: &str) -> Option<u64> {
    let (sequence, index) = name.strip_suffix(".wal")?.split_once('-')?;
    let number = |digits: &str| u64::from_str_radix(digits, 16).ok().filter(|_| digits.len() == 16);
    number(index)?;
    number(sequence)
}

impl LogReader {
    /// Creates a reader for a database that contains the entries up to `applied`.
    #[must_use]
    pub fn new(applied: LogIndex) -> Self {
        Self {
            applied,
            sequence: None,
            crc: None,
            metadata: None,
            hard_state: HardState::default(),
            snapshots: Vec::new(),
            last: None,
            skipped: LogIndex(0),
            applied_term: None,
            entries: Vec::new(),
            torn_at: None,
        }
    }

    /// Reads the next file. Only the last one may have a torn tail, which is left out as etcd does.
    ///
    /// # Errors
    /// It is damaged, or does not follow the one before.
    pub fn file(&mut self, name: &str, bytes: &Bytes, is_last: bool) -> Result<(), LogError> {
        let sequence =
            sequence(name).ok_or_else(|| LogError::Missing(format!("{name} is not the name of a log file")))?;
        if let Some(before) = self.sequence.replace(sequence)
            && before.checked_add(1) != Some(sequence)
        {
            return Err(LogError::Missing(format!("the file before {name} is missing")));
        }
        let mut offset = 0;
        loop {
            match frame(bytes, offset) {
                Frame::End => return Ok(()),
                Frame::Record(record, end) => {
                    if let Err(error) = self.record(record) {
                        if is_last && is_torn(bytes, offset + FRAME_BYTES, end) {
                            break;
                        }
                        return Err(LogError::Damaged { file: name.to_owned(), offset, reason: error.to_string() });
                    }
                    offset = end;
                }
                Frame::CutOff if is_last && !has_later_records(bytes, offset) => break,
                Frame::Malformed(_, end) if is_last && is_torn(bytes, offset + FRAME_BYTES, end) => break,
                Frame::CutOff => {
                    let reason = "a record that is longer than the file".to_owned();
                    return Err(LogError::Damaged { file: name.to_owned(), offset, reason });
                }
                Frame::Malformed(error, _) => {
                    return Err(LogError::Damaged { file: name.to_owned(), offset, reason: error.to_string() });
                }
            }
        }
        self.torn_at = Some((name.to_owned(), offset));
        Ok(())
    }

    /// Returns the combined contents of the files.
    ///
    /// # Errors
    /// No file was read, or entries that the database does not contain are missing.
    pub fn finish(self) -> Result<WrittenLog, LogError> {
        let missing = |what: &str| LogError::Missing(what.to_owned());
        let Metadata { node, cluster } =
            self.metadata.ok_or_else(|| missing("no file contains the member and cluster IDs"))?;
        let commit = self.hard_state.commit;
        // A snapshot beyond the commit index was being received when etcd ended, and does not count yet. (etcd)
        let snapshot = self.snapshots.into_iter().filter(|(index, _)| *index <= commit).max().unwrap_or_default();
        if snapshot.0 < self.skipped {
            return Err(LogError::Missing(format!("entry {} is missing", snapshot.0.next())));
        }
        let is_snapshot = snapshot.0 == self.applied;
        let last = self.last.unwrap_or_default();
        if last < self.applied {
            return Err(LogError::Missing(format!(
                "it ends at entry {last}, and the database contains entries up to {}",
                self.applied
            )));
        }
        let base = self.applied.max(snapshot.0).0;
        let mut next = base;
        for entry in self.entries.iter().filter(|entry| entry.index > base) {
            next += 1;
            if entry.index != next {
                return Err(LogError::Missing(format!("entry {next} is missing")));
            }
        }
        Ok(WrittenLog {
            cluster: ClusterId(cluster),
            member: NodeId(node),
            hard_state: self.hard_state,
            snapshot,
            last,
            applied_term: if is_snapshot { Some(snapshot.1) } else { self.applied_term },
            entries: self.entries,
            torn_at: self.torn_at,
        })
    }

    /// Returns the entries that were read, or none unless the log is that of `member` in `cluster`. An entry is left out
    /// if the files do not show the term of its predecessor.
    pub(crate) fn into_runs(self, cluster: ClusterId, member: NodeId) -> Vec<Run> {
        if self.metadata != Some(Metadata { node: member.0, cluster: cluster.0 }) {
            return Vec::new();
        }
        let run = |entries: &[RawEntry]| match self.snapshots.iter().find(|(at, _)| at.0 + 1 == entries[0].index) {
            Some((index, term)) => Run::new(Position::new(term.0, index.0), entries.to_vec()),
            None => Run::new(Position::of(&entries[0]), entries[1..].to_vec()),
        };
        // An entry at the index of a received snapshot may be one that the snapshot has replaced.
        let is_replaced = |it: &RawEntry| self.snapshots.iter().any(|(at, term)| at.0 == it.index && term.0 != it.term);
        self.entries.chunk_by(|a, b| a.index + 1 == b.index && !is_replaced(a)).map(run).collect()
    }

    fn record(&mut self, record: Record) -> Result<(), RecordError> {
        if record.kind == kind::CHECKSUM {
            return match self.crc.replace(record.crc) {
                Some(crc) if crc != record.crc => Err(RecordError::BrokenChain),
                _ => Ok(()),
            };
        }
        let crc = self.crc.ok_or(RecordError::NoInitialChecksum)?;
        let crc = update(crc, &record.data);
        if crc != record.crc {
            return Err(RecordError::Checksum { found: crc, expected: record.crc });
        }
        self.crc = Some(crc);
        match record.kind {
            kind::METADATA => {
                let metadata = Metadata::decode(record.data)?;
                if self.metadata.replace(metadata).is_some_and(|before| before != metadata) {
                    return Err(RecordError::OtherMember);
                }
            }
            kind::ENTRY => self.entry(RawEntry::decode(record.data)?)?,
            kind::STATE => {
                let RawHardState { term, vote, commit } = RawHardState::decode(record.data)?;
                let vote = (vote != 0).then_some(NodeId(vote));
                self.hard_state = HardState { term: Term(term), vote, commit: LogIndex(commit) };
            }
            kind::SNAPSHOT => {
                let SnapshotMark { index, term } = SnapshotMark::decode(record.data)?;
                if index == u64::MAX {
                    return Err(RecordError::SnapshotIndex(index));
                }
                self.snapshots.push((LogIndex(index), Term(term)));
                self.last = self.last.max(Some(LogIndex(index)));
            }
            other => return Err(RecordError::UnknownType(other)),
        }
        Ok(())
    }

    /// Adds an entry, which replaces any entries from its index on.
    fn entry(&mut self, mut entry: RawEntry) -> Result<(), RecordError> {
        let index = LogIndex(entry.index);
        if index == LogIndex(0) || index == LogIndex(u64::MAX) {
            return Err(RecordError::EntryIndex(index));
        }
        match self.last.replace(index) {
            // `etcdutl backup` writes the record of its snapshot after the entries.
            Some(LogIndex(0)) => self.skipped = LogIndex(index.0 - 1),
            Some(last) if index > last.next() => return Err(RecordError::Gap { last, index }),
            _ => {}
        }
        while self.entries.pop_if(|last| last.index >= entry.index).is_some() {}
        if index == self.applied {
            self.applied_term = Some(Term(entry.term));
        }
        if index > self.applied || is_about_cluster(&entry) {
            entry.data = Bytes::copy_from_slice(&entry.data); // It must not keep the whole file.
            self.entries.push(entry);
        }
        Ok(())
    }
}

/// The result of reading at an offset.
enum Frame {
    /// The end of the data.
    End,
    /// A record, and where the next frame begins.
    Record(Record, usize),
    /// A record that reaches past the end of the file.
    CutOff,
    /// An undecodable record that ends at this offset.
    Malformed(prost::DecodeError, usize),
}

fn frame(bytes: &Bytes, offset: usize) -> Frame {
    let rest = &bytes[offset..];
    let Some((length, _)) = rest.split_first_chunk::<FRAME_BYTES>() else {
        return if rest.is_empty() { Frame::End } else { Frame::CutOff };
    };
    let length = u64::from_le_bytes(*length);
    if length == 0 {
        return Frame::End;
    }
    let padding = if length >> 63 == 1 { length >> 56 & 7 } else { 0 };
    let (Ok(record), Ok(padding)) = (usize::try_from(length & !(0xff << 56)), usize::try_from(padding)) else {
        return Frame::CutOff;
    };
    if record.saturating_add(padding) > rest.len() - FRAME_BYTES {
        return Frame::CutOff;
    }
    let first = offset + FRAME_BYTES;
    let end = first + record + padding;
    match Record::decode(bytes.slice(first..first + record)) {
        Ok(record) => Frame::Record(record, end),
        Err(error) => Frame::Malformed(error, end),
    }
}

/// Whether a sector between these offsets was never written. (etcd: isTornEntry)
fn is_torn(bytes: &[u8], first: usize, end: usize) -> bool {
    let sectors = (first / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES))
        .map(|sector| &bytes[(sector * SECTOR_BYTES).max(first)..((sector + 1) * SECTOR_BYTES).min(end)]);
    sectors.into_iter().any(|sector| sector.iter().all(|byte| *byte == 0))
}

/// Whether two records with chained checksums follow `offset`. If so, the frame at `offset` is damaged and is not the
/// end of the log.
///
/// This differs from etcd, which truncates its log at a damaged length and loses the later records.
fn has_later_records(bytes: &Bytes, offset: usize) -> bool {
    let begins = |at: &usize| matches!(bytes[*at..], [_, _, _, _, _, _, _, _, 8, 1..=5, 16, ..]);
    (offset.next_multiple_of(FRAME_BYTES) + FRAME_BYTES..bytes.len()).step_by(FRAME_BYTES).filter(begins).any(|at| {
        let Frame::Record(first, next) = frame(bytes, at) else { return false };
        let Frame::Record(second, _) = frame(bytes, next) else { return false };
        second.kind != kind::CHECKSUM && second.crc == update(first.crc, &second.data)
    })
}

/// Extends the checksum `crc` with `data`.
fn update(crc: u32, data: &[u8]) -> u32 {
    let mut digest = CRC.digest_with_initial((!crc).reverse_bits());
    digest.update(data);
    digest.finalize()
}

/// Writes a log as etcd does.
#[cfg(test)]
#[derive(Clone, Debug, Default)]
pub(super) struct Writer {
    pub(super) bytes: Vec<u8>,
    crc: u32,
}

#[cfg(test)]
impl Writer {
    pub(super) fn record(&mut self, kind: i64, data: &[u8]) -> &mut Self {
        self.crc = if kind == kind::CHECKSUM { self.crc } else { update(self.crc, data) };
        let record = Record { kind, crc: self.crc, data: Bytes::copy_from_slice(data) }.encode_to_vec();
        let padding = record.len().next_multiple_of(FRAME_BYTES) - record.len();
        let mark = if padding > 0 { 0x80 | padding as u64 } else { 0 };
        self.bytes.extend_from_slice(&(record.len() as u64 | mark << 56).to_le_bytes());
        self.bytes.extend_from_slice(&record);
        self.bytes.resize(self.bytes.len() + padding, 0);
        self
    }

    pub(super) fn entry(&mut self, entry: &RawEntry) -> &mut Self {
        self.record(kind::ENTRY, &entry.encode_to_vec())
    }

    /// The file that follows this one.
    pub(super) fn next_file(&self) -> Self {
        let mut next = Self { bytes: Vec::new(), crc: self.crc };
        next.record(kind::CHECKSUM, &[]);
        next
    }
}
