//! Recovers the state of a write-ahead log by replaying its records in order, or reports how the log is damaged.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::segment::{Frame, header_crc};
use super::{
    Checkpoint, FRAME_BYTES, HEADER_BYTES, INDEX_END, Layout, MAGIC, VERSION, offset, payload_crc, u32_at, u64_at,
};
use crate::LogIndex;
use crate::entry::{Configuration, Entry, Identity, Payload, Record, Recovered};
use crate::format::codec;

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

/// A reader for a write-ahead log. Pass each segment to [`Recovery::segment`], oldest first, and then call
/// [`Recovery::finish`].
#[derive(Debug, Default)]
pub struct Recovery {
    state: Option<State>,
}

#[derive(Debug)]
struct State {
    checkpoint: Checkpoint,
    /// The index of `entries[0]`, or of the next entry if there is none.
    /// `first + entries.len() == checkpoint.last_index + 1`
    first: LogIndex,
    entries: Vec<Entry>,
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

    /// Replays segment `sequence` from the file contents `bytes`. `newest` must be true for the last segment of the
    /// log.
    ///
    /// # Errors
    /// Returns an error if the log is damaged or a newer build wrote it. Do not read further segments after an error.
    pub fn segment(&mut self, sequence: u64, bytes: &[u8], newest: bool) -> Result<(), Damage> {
        let header = Header::read(sequence, bytes)?;
        let state = match &mut self.state {
            None => self.state.insert(State {
                first: header.checkpoint.last_index.next(),
                checkpoint: header.checkpoint,
                entries: Vec::new(),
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

        let frames = Frames { bytes, sequence, header_crc: header.crc };
        let mut at = header.end;
        state.proven = offset(at);
        while let Some((payload, synced)) = frames.payload(at) {
            state.proven = state.proven.max(synced);
            if !payload.is_empty() {
                let impossible = |reason| Damage::Impossible { segment: sequence, offset: offset(at), reason };
                let record = codec::decode_copying(payload).map_err(|error| impossible(error.to_string()))?;
                state.apply(record).map_err(|reason| impossible(reason.to_string()))?;
            }
            at += FRAME_BYTES + payload.len().next_multiple_of(8);
        }
        state.end = offset(at);
        reach!(TornTail if newest && end_of_data(&bytes[at..]) > 0);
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
        assert_eq!(first.0 + entries.len() as u64, checkpoint.last_index.next().0);
        let recovered = recovered(&checkpoint, entries);
        Ok(LogContents { recovered, checkpoint, layout, sequence, end, proven })
    }
}

const ZEROS: [u8; 4096] = [0; 4096];

/// Returns an offset after which `bytes` contains only zeros. Segments are preallocated, so they usually end in zeros.
fn end_of_data(bytes: &[u8]) -> usize {
    let last = bytes.chunks(ZEROS.len()).rposition(|chunk| chunk != &ZEROS[..chunk.len()]);
    last.map_or(0, |chunk| ((chunk + 1) * ZEROS.len()).min(bytes.len()))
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

impl SalvagedLog {
    /// Salvages a log from its segments, given oldest first as sequence numbers and file contents. Returns `None` if no
    /// segment has a readable header.
    #[must_use]
    pub fn of(segments: impl IntoIterator<Item = (u64, Vec<u8>)>) -> Option<Self> {
        let (mut found, mut is_cut) = (None, true);
        // The sequence number and the file size of the last segment with a readable header.
        let mut previous: Option<(u64, usize)> = None;
        for (sequence, bytes) in segments {
            let Ok(header) = Header::read(sequence, &bytes) else {
                is_cut = true;
                continue;
            };
            // A segment is missing, or the previous one was truncated.
            is_cut |= previous.replace((sequence, bytes.len())).is_some_and(|(before, size)| {
                before.checked_add(1) != Some(sequence) || size < header.previous_end as usize
            });
            let salvaged = found.get_or_insert_with(|| Self::new(&header.checkpoint));
            if core::mem::take(&mut is_cut) {
                // An unreadable segment may have replaced the entries that were not committed before it.
                salvaged.configs.retain(|at, _| *at <= salvaged.commit);
                salvaged.unreadable = salvaged.unreadable.max(header.checkpoint.last_index);
            }
            salvaged.begin(&header.checkpoint);
            let frames = Frames { bytes: &bytes, sequence, header_crc: header.crc };
            let mut at = header.end;
            let end = end_of_data(&bytes);
            while at < end {
                let payload = frames.payload(at).map(|(payload, _)| payload);
                if let Some(Ok(record)) = payload.filter(|it| !it.is_empty()).map(codec::decode_copying) {
                    salvaged.note(record);
                }
                at += payload.map_or(8, |payload| FRAME_BYTES + payload.len().next_multiple_of(8));
            }
        }
        if is_cut && let Some(salvaged) = &mut found {
            salvaged.unreadable = INDEX_END;
        }
        found
    }

    /// Returns the configurations that may be active, which are the last one known to be committed and all later ones.
    /// Returns `None` if some of them may be missing.
    #[must_use]
    pub fn active_configs(&self) -> Option<impl Iterator<Item = &Configuration>> {
        let (since, _) = self.configs.range(..=self.commit).next_back()?;
        (*since >= self.unreadable).then(|| self.configs.range(since..).map(|(_, config)| config))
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
    fn apply(&mut self, record: Record) -> Result<(), &'static str> {
        self.checkpoint.apply(&record)?;
        self.layout.note(&record);
        match record {
            Record::Entry(entry) => {
                if entry.index < self.first {
                    self.first = entry.index;
                }
                reach!(EntriesReplacedInLog if entry.index.0 < self.first.0 + self.entries.len() as u64);
                self.entries.truncate(position(self.first, entry.index));
                self.entries.push(entry);
            }
            Record::Compact { index, .. } => {
                if index >= self.first {
                    self.entries.drain(..position(self.first, index.next()));
                    self.first = index.next();
                }
            }
            Record::Snapshot { index, .. } => {
                self.entries.clear();
                self.first = index.next();
            }
            Record::Identity(_) | Record::HardState(_) => {}
        }
        Ok(())
    }
}

fn position(first: LogIndex, index: LogIndex) -> usize {
    usize::try_from(index.0 - first.0).expect("entries are in memory")
}

struct Header {
    crc: u32,
    previous_end: u32,
    checkpoint: Checkpoint,
    /// The offset of the first frame.
    end: usize,
}

impl Header {
    fn read(sequence: u64, bytes: &[u8]) -> Result<Self, Damage> {
        let damaged = Damage::Header { segment: sequence };
        if bytes.len() < HEADER_BYTES || u32::try_from(bytes.len()).is_err() || bytes[..8] != MAGIC {
            return Err(damaged);
        }
        let version = u32_at(bytes, 8);
        if version > VERSION {
            return Err(Damage::Newer { segment: sequence, version });
        }
        let crc = u32_at(bytes, 12);
        let end = HEADER_BYTES.checked_add(u32_at(bytes, 28) as usize);
        let end = end.filter(|end| end.next_multiple_of(8) <= bytes.len());
        let Some(end) = end.filter(|end| header_crc(&bytes[..*end]) == crc) else {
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

struct Frames<'a> {
    bytes: &'a [u8],
    sequence: u64,
    header_crc: u32,
}

impl<'a> Frames<'a> {
    /// Returns the payload and the `synced` field of the frame at offset `at`, or `None` if the frame is not intact.
    fn payload(&self, at: usize) -> Option<(&'a [u8], u32)> {
        let frame = self.header(at, 0)?;
        let len = frame.len as usize;
        let payload = self.bytes.get(at + FRAME_BYTES..)?.get(..len.next_multiple_of(8))?.get(..len)?;
        (payload_crc(payload) == frame.payload_crc).then_some((payload, frame.synced))
    }

    /// Returns whether a later frame proves that the frame at offset `bad` had been synced.
    fn prove_synced(&self, bad: usize) -> bool {
        (bad..end_of_data(self.bytes)).step_by(8).skip(1).any(|at| self.header(at, offset(bad) + 1).is_some())
    }

    /// Returns the frame header at offset `at` if it is intact and its `synced` field is in `synced_min..=at`.
    fn header(&self, at: usize, synced_min: u32) -> Option<Frame> {
        let header = self.bytes.get(at..)?.get(..FRAME_BYTES)?;
        let (frame, crc) = Frame::read(header);
        let at = offset(at);
        // Check the range before the checksum, because `prove_synced` tries millions of offsets.
        let plausible = (synced_min..=at).contains(&frame.synced);
        (plausible && frame.crc(self.sequence, self.header_crc, at) == crc).then_some(frame)
    }
}
