//! Recovers the state of a write-ahead log by replaying its records in order, or reports how the log is damaged.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::frames::{Frames, SegmentBytes, frame_bytes};
use super::positions::Position;
use super::replayed::Replayed;
use super::segment::header_crc;
use super::{Checkpoint, HEADER_BYTES, INDEX_END, Layout, MAGIC, VERSION, offset, u32_at, u64_at};
use crate::LogIndex;
use crate::entry::{Configuration, Entry, Identity, Payload, Record, Recovered};
use crate::format::codec;

/// The size limit of a checkpoint. Without it, a damaged length could load a whole segment into memory.
const CHECKPOINT_BYTES_MAX: usize = 1 << 20;

/// The reason why a write-ahead log cannot be used, with the segment and byte offset where they are known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// The file is not a segment, or its header or checkpoint is damaged.
    #[error("write-ahead log file {segment:016x}.wal: damaged header")]
    Header {
        /// The segment's sequence number.
        segment: u64,
    },
    /// A newer build wrote the segment. It is not damaged, but this build must not modify it.
    #[error("write-ahead log file {segment:016x}.wal: format version {version} is newer than this program's {VERSION}")]
    Newer {
        /// The segment's sequence number.
        segment: u64,
        /// The format version in the segment's header.
        version: u32,
    },
    /// A record that had been synced is damaged or missing.
    #[error("write-ahead log file {segment:016x}.wal: damaged record at byte offset {offset}")]
    Record {
        /// The segment's sequence number.
        segment: u64,
        /// The byte offset of the bad frame.
        offset: u32,
    },
    /// A record has a valid checksum, but it cannot be decoded or is invalid after the preceding records.
    #[error("write-ahead log file {segment:016x}.wal: impossible record at byte offset {offset}: {reason}")]
    Impossible {
        /// The segment's sequence number.
        segment: u64,
        /// The byte offset of the record's frame.
        offset: u32,
        /// The reason why the record is invalid.
        reason: String,
    },
    /// A segment's sequence number, `previous_end` or checkpoint does not match the preceding segment.
    #[error("write-ahead log file {segment:016x}.wal: does not continue the segment before it")]
    Discontinuous {
        /// The segment's sequence number.
        segment: u64,
    },
    /// Entries that are still needed were in segments that no longer exist.
    #[error("write-ahead log: entries {first} to {last} are missing")]
    Missing {
        /// The index of the first missing entry.
        first: LogIndex,
        /// The index of the last missing entry.
        last: LogIndex,
    },
    /// The log has no segments.
    #[error("write-ahead log: no segment found")]
    Empty,
    /// The log is intact, but the cluster has excluded this incarnation because its applied state diverged or was
    /// damaged.
    #[error("this member's state diverged from the majority's, or its stored data is corrupt")]
    Excluded,
}

/// The result of reading an undamaged write-ahead log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogContents {
    /// The Raft state that results from replaying all records.
    pub recovered: Recovered,
    /// The checkpoint to write at the start of the next segment.
    pub checkpoint: Checkpoint,
    /// The existing segments and the highest entry index in each.
    pub layout: Layout,
    /// The sequence number of the newest segment.
    pub sequence: u64,
    /// The offset at which the valid part of the newest segment ends. Any bytes after it were never synced.
    pub end: u32,
    /// The offset up to which the frames prove that the newest segment was synced. `proven <= end`. The bytes in
    /// between may exist only in the page cache, so they must be rewritten and synced before anything relies on them.
    pub proven: u32,
}

impl LogContents {
    /// Returns whether the newest segment, `bytes`, still has intact frames from `proven` to `end`.
    pub fn is_tail_intact(&self, bytes: &mut dyn SegmentBytes) -> bool {
        Header::read(self.sequence, bytes).is_ok_and(|header| {
            let mut frames = Frames { bytes, sequence: self.sequence, header_crc: header.crc };
            let next = |at: &usize| Some(at + frame_bytes(frames.payload(*at)?.0));
            core::iter::successors(Some(self.proven as usize), next).any(|at| at == self.end as usize)
        })
    }
}

/// A reader for a write-ahead log. Pass each segment to [`Recovery::segment`], oldest first, and then call
/// [`Recovery::finish`].
#[derive(Debug, Default)]
pub struct Recovery {
    state: Option<State>,
    /// The memory limit for entries, if the result may be abridged.
    bytes_max: Option<u64>,
}

#[derive(Debug)]
struct State {
    checkpoint: Checkpoint,
    /// The index of the first entry that the segments contain, or of the next entry if there is none.
    first: LogIndex,
    entries: Replayed,
    layout: Layout,
    sequence: u64,
    end: u32,
    proven: u32,
}

impl Recovery {
    /// Creates a reader that has not read any segment.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a reader whose result is *abridged*: [`Recovered::entries`] omits the oldest entries beyond `bytes_max`.
    /// It still has all configurations, the last entry, and all entries from the commit index on.
    #[must_use]
    pub fn abridged(bytes_max: u64) -> Self {
        Self { state: None, bytes_max: Some(bytes_max) }
    }

    /// Replays segment `sequence` from the file contents `bytes`. `newest` must be true for the last segment of the
    /// log.
    ///
    /// # Errors
    /// Returns an error if the log is damaged or a newer build wrote it. Do not read further segments after an error.
    pub fn segment(&mut self, sequence: u64, mut bytes: &[u8], newest: bool) -> Result<(), Damage> {
        self.stream(sequence, &mut bytes, newest)
    }

    /// Replays a segment as [`Recovery::segment`] does, but reads it in pieces.
    pub fn stream(&mut self, sequence: u64, bytes: &mut dyn SegmentBytes, newest: bool) -> Result<(), Damage> {
        let header = Header::read(sequence, bytes)?;
        let state = match &mut self.state {
            None => self.state.insert(State {
                first: header.checkpoint.last_index.next(),
                checkpoint: header.checkpoint,
                entries: Replayed::default(),
                layout: Layout::default(),
                sequence,
                end: 0,
                proven: 0,
            }),
            Some(state) => {
                if state.end < header.previous_end {
                    return Err(Damage::Record { segment: state.sequence, offset: state.end });
                }
                if (state.sequence.checked_add(1), state.end, &state.checkpoint)
                    != (Some(sequence), header.previous_end, &header.checkpoint)
                {
                    return Err(Damage::Discontinuous { segment: sequence });
                }
                state
            }
        };
        state.sequence = sequence;
        state.layout.begin(sequence);

        let mut frames = Frames { bytes, sequence, header_crc: header.crc };
        let mut at = header.end;
        state.proven = offset(at);
        while let Some((payload, synced)) = frames.payload(at) {
            state.proven = state.proven.max(synced);
            if !payload.is_empty() {
                let impossible = |reason| Damage::Impossible { segment: sequence, offset: offset(at), reason };
                let record = codec::decode_copying(payload).map_err(|error| impossible(error.to_string()))?;
                let position = Position { sequence, header_crc: header.crc, offset: offset(at) };
                state.apply(record, position).map_err(|reason| impossible(reason.to_string()))?;
                state.entries.abridge(state.checkpoint.hard_state.commit, self.bytes_max.unwrap_or(u64::MAX));
            }
            at += frame_bytes(payload);
        }
        state.end = offset(at);
        reach!(TornTail if newest && frames.end_of_data(at) > at);
        // This scans every offset after the end, so it is done only for the newest segment. For an older segment, the
        // `previous_end` in the next header shows how much was synced.
        if newest && frames.prove_synced(at) {
            reach!(LogDamaged);
            return Err(Damage::Record { segment: sequence, offset: state.end });
        }
        Ok(())
    }

    /// Returns the contents of the log. Call this after the last segment has been read.
    ///
    /// # Errors
    /// Returns an error if there were no segments, or if entries that are still needed are missing.
    pub fn finish(self) -> Result<LogContents, Damage> {
        let State { checkpoint, first, entries, layout, sequence, end, proven } = self.state.ok_or(Damage::Empty)?;
        if first > checkpoint.start_index.next() {
            return Err(Damage::Missing { first: checkpoint.start_index.next(), last: LogIndex(first.0 - 1) });
        }
        assert_eq!(first, checkpoint.start_index.next());
        let entries = entries.into_entries();
        assert_eq!(entries.last().map_or(checkpoint.start_index, |entry| entry.index), checkpoint.last_index);
        let recovered = recovered(&checkpoint, entries);
        Ok(LogContents { recovered, checkpoint, layout, sequence, end, proven })
    }
}

/// The identity and the cluster configurations that can still be read from a damaged log. Every intact record is used,
/// both before and after the damage. If a segment is unreadable, the checkpoint of the next segment stands in for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SalvagedLog {
    /// The member's identity, from the last intact record or checkpoint that has one.
    pub identity: Identity,
    /// The highest commit index found.
    commit: LogIndex,
    /// The configurations by index. The first may be the configuration at the start of the log.
    configs: BTreeMap<LogIndex, Configuration>,
    /// Entries up to this index, including configurations, may have been in unreadable, truncated or missing segments.
    unreadable: LogIndex,
}

/// Builds a [`SalvagedLog`] from segments that are read in pieces.
#[derive(Debug, Default)]
pub struct Salvage {
    found: Option<SalvagedLog>,
    /// The sequence number and the file size of the previous segment, if its header was readable.
    previous: Option<(u64, usize)>,
}

impl Salvage {
    /// Reads the next segment.
    pub fn stream(&mut self, sequence: u64, bytes: &mut dyn SegmentBytes) {
        let Ok(header) = Header::read(sequence, bytes) else {
            self.previous = None;
            return;
        };
        // The previous segment is unreadable, missing or truncated.
        let is_cut = self.previous.replace((sequence, bytes.size())).is_none_or(|(before, size)| {
            before.checked_add(1) != Some(sequence) || size < header.previous_end as usize
        });
        let salvaged = self.found.get_or_insert_with(|| SalvagedLog::new(&header.checkpoint));
        if is_cut {
            // An unreadable segment may have replaced the entries that were not committed before it.
            salvaged.configs.retain(|at, _| *at <= salvaged.commit);
            salvaged.unreadable = salvaged.unreadable.max(header.checkpoint.last_index);
        }
        salvaged.begin(&header.checkpoint);
        let mut frames = Frames { bytes, sequence, header_crc: header.crc };
        let mut at = header.end;
        let end = frames.end_of_data(at);
        while at < end {
            let payload = frames.payload(at).map(|(payload, _)| payload);
            if let Some(Ok(record)) = payload.filter(|it| !it.is_empty()).map(codec::decode_copying) {
                salvaged.note(record);
            }
            at += payload.map_or(8, frame_bytes);
        }
    }

    /// Returns the result, or `None` if no segment had a readable header.
    #[must_use]
    pub fn finish(self) -> Option<SalvagedLog> {
        let found = self.found?;
        Some(if self.previous.is_some() { found } else { SalvagedLog { unreadable: INDEX_END, ..found } })
    }
}

impl SalvagedLog {
    /// Salvages a log from its segments, given oldest first as sequence numbers and file contents. Returns `None` if no
    /// segment has a readable header.
    #[must_use]
    pub fn of(segments: impl IntoIterator<Item = (u64, Vec<u8>)>) -> Option<Self> {
        let mut salvage = Salvage::default();
        for (sequence, bytes) in segments {
            salvage.stream(sequence, &mut &bytes[..]);
        }
        salvage.finish()
    }

    /// Returns the configurations that may be active, which are the last one known to be committed and all later ones.
    /// Returns `None` if some of them may be missing.
    #[must_use]
    pub fn active_configs(&self) -> Option<impl Iterator<Item = &Configuration>> {
        let (since, _) = self.configs.range(..=self.commit).next_back()?;
        (*since >= self.unreadable).then(|| self.configs.range(since..).map(|(_, config)| config))
    }

    /// Returns the readable configurations that may be active, even if others are missing.
    pub fn readable_configs(&self) -> impl Iterator<Item = &Configuration> {
        let since = self.configs.range(..=self.commit).next_back().map_or(LogIndex(0), |(index, _)| *index);
        self.configs.range(since..).map(|(_, config)| config)
    }

    fn new(checkpoint: &Checkpoint) -> Self {
        let (commit, unreadable) = (LogIndex(0), LogIndex(0));
        Self { identity: checkpoint.identity.clone(), commit, configs: BTreeMap::new(), unreadable }
    }

    /// Applies the checkpoint at the start of a segment.
    fn begin(&mut self, checkpoint: &Checkpoint) {
        self.identity = checkpoint.identity.clone();
        self.commit = self.commit.max(checkpoint.hard_state.commit);
        self.configs.retain(|at, _| *at <= checkpoint.last_index);
        self.start(checkpoint.start_index, checkpoint.config.clone());
    }

    fn start(&mut self, index: LogIndex, config: Configuration) {
        self.configs.retain(|at, _| *at > index);
        self.configs.insert(index, config);
        self.commit = self.commit.max(index);
    }

    fn note(&mut self, record: Record) {
        match record {
            Record::Identity(identity) => self.identity = identity,
            Record::HardState(hard_state) => self.commit = self.commit.max(hard_state.commit),
            Record::Entry(Entry { index, payload, .. }) => {
                self.configs.retain(|at, _| *at < index);
                if let Payload::Config(config) = payload {
                    self.configs.insert(index, config);
                }
            }
            Record::Compact { index, config, .. } => self.start(index, config),
            Record::Snapshot { index, config, .. } => {
                self.configs.clear();
                self.start(index, config);
            }
        }
    }
}

fn recovered(checkpoint: &Checkpoint, entries: Vec<Entry>) -> Recovered {
    Recovered {
        identity: checkpoint.identity.clone(),
        hard_state: checkpoint.hard_state,
        start_index: checkpoint.start_index,
        start_term: checkpoint.start_term,
        config: checkpoint.config.clone(),
        entries,
        generation: checkpoint.generation,
    }
}

impl State {
    fn apply(&mut self, record: Record, position: Position) -> Result<(), &'static str> {
        self.checkpoint.apply(&record)?;
        self.layout.note(&record);
        self.layout.note_position(&record, position);
        match record {
            Record::Entry(entry) => {
                if entry.index < self.first {
                    self.first = entry.index;
                }
                self.entries.push(entry);
            }
            Record::Compact { index, .. } => {
                if index >= self.first {
                    self.entries.compact(index);
                    self.first = index.next();
                }
            }
            Record::Snapshot { index, .. } => {
                self.entries = Replayed::default();
                self.first = index.next();
            }
            Record::Identity(_) | Record::HardState(_) => {}
        }
        Ok(())
    }
}

struct Header {
    crc: u32,
    previous_end: u32,
    checkpoint: Checkpoint,
    /// The offset of the first frame.
    end: usize,
}

impl Header {
    fn read(sequence: u64, file: &mut dyn SegmentBytes) -> Result<Self, Damage> {
        let damaged = Damage::Header { segment: sequence };
        let has_valid_size = u32::try_from(file.size()).is_ok();
        let Some(bytes) = file.piece(0, HEADER_BYTES).filter(|bytes| has_valid_size && bytes[..8] == MAGIC) else {
            return Err(damaged);
        };
        let version = u32_at(bytes, 8);
        if version > VERSION {
            return Err(Damage::Newer { segment: sequence, version });
        }
        let crc = u32_at(bytes, 12);
        let end = HEADER_BYTES + (u32_at(bytes, 28) as usize).min(CHECKPOINT_BYTES_MAX);
        let Some(bytes) = file.piece(0, end.next_multiple_of(8)).filter(|bytes| header_crc(&bytes[..end]) == crc)
        else {
            return Err(damaged);
        };
        if version != VERSION || u64_at(bytes, 16) != sequence {
            return Err(damaged);
        }
        let checkpoint: Checkpoint = codec::decode_copying(&bytes[HEADER_BYTES..end]).map_err(|_| damaged.clone())?;
        if checkpoint.start_index > checkpoint.last_index || checkpoint.last_index == INDEX_END {
            return Err(damaged);
        }
        Ok(Self { crc, previous_end: u32_at(bytes, 24), checkpoint, end: end.next_multiple_of(8) })
    }
}
