//! Reads a log back: applies its records in order, or says how it is damaged.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use super::segment::{Frame, header_crc};
use super::{CRC, Checkpoint, FRAME_BYTES, HEADER_BYTES, INDEX_END, Layout, MAGIC, VERSION, offset, u32_at, u64_at};
use crate::LogIndex;
use crate::entry::{Configuration, Entry, Identity, Payload, Record, Recovered};
use crate::format::codec;

/// Why a log cannot be used. Each variant names the segment and, where there is one, the byte offset in it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// Not a segment at all, or its first bytes are damaged.
    #[error("write-ahead log file {segment:016x}.wal: damaged header")]
    Header {
        /// The segment's number.
        segment: u64,
    },
    /// Written by a newer build. Nothing is damaged, but this build must not change it.
    #[error("write-ahead log file {segment:016x}.wal: format version {version} is newer than this program's {VERSION}")]
    Newer {
        /// The segment's number.
        segment: u64,
        /// Its version.
        version: u32,
    },
    /// A record that had been synced is lost.
    #[error("write-ahead log file {segment:016x}.wal: damaged record at byte offset {offset}")]
    Record {
        /// The segment's number.
        segment: u64,
        /// Where the bad frame begins.
        offset: u32,
    },
    /// A record is intact, but cannot follow the ones before it.
    #[error("write-ahead log file {segment:016x}.wal: impossible record at byte offset {offset}: {reason}")]
    Impossible {
        /// The segment's number.
        segment: u64,
        /// Where its frame begins.
        offset: u32,
        /// What is wrong with it.
        reason: String,
    },
    /// A segment does not continue the one before it.
    #[error("write-ahead log file {segment:016x}.wal: does not continue the segment before it")]
    Discontinuous {
        /// The segment's number.
        segment: u64,
    },
    /// Entries that are still needed were in segments that are gone.
    #[error("write-ahead log: entries {first} to {last} are missing")]
    Missing {
        /// The first entry that should be there.
        first: LogIndex,
        /// The last one that is not.
        last: LogIndex,
    },
    /// There is no segment at all.
    #[error("write-ahead log: no segment found")]
    Empty,
    /// The log is intact, but the cluster has excluded this incarnation: its applied state was wrong or damaged.
    #[error("this member's state was not that of the majority, or its disk has rotted")]
    Excluded,
}

/// What a log contains.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogContents {
    /// Its records, applied in order.
    pub recovered: Recovered,
    /// What the next segment's checkpoint must say.
    pub checkpoint: Checkpoint,
    /// Which segments there are.
    pub layout: Layout,
    /// The newest segment...
    pub sequence: u64,
    /// ...and the offset where its valid part ends. What follows, if anything, was never synced.
    pub end: u32,
    /// `proven <= end`: its frames prove that everything up to here was synced. The rest may have been read from the
    /// page cache only, so it must be written and synced again before anything relies on it.
    pub proven: u32,
}

/// Reads segments, oldest first.
#[derive(Debug, Default)]
pub struct Recovery {
    state: Option<State>,
}

#[derive(Debug)]
struct State {
    checkpoint: Checkpoint,
    /// Index of `entries[0]`, or where it would be. `first + entries.len() == checkpoint.last_index + 1`
    first: LogIndex,
    entries: Vec<Entry>,
    layout: Layout,
    sequence: u64,
    end: u32,
    proven: u32,
}

impl Recovery {
    /// Before any segment.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Reads segment `sequence`, whose file contains `bytes`. `newest`: no other segment follows.
    ///
    /// # Errors
    /// The log is damaged or newer than this build; nothing more can be read from it.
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
        // Only for the newest segment: it looks at every offset after the end. The next segment's header covers the
        // others.
        if newest && frames.prove_synced(at) {
            reach!(LogDamaged);
            return Err(Damage::Record { segment: sequence, offset: state.end });
        }
        Ok(())
    }

    /// The whole log, once every segment was read.
    ///
    /// # Errors
    /// Parts of it are missing.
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

/// Behind this offset there is nothing but zeros: the space of a segment is allocated in advance.
fn end_of_data(bytes: &[u8]) -> usize {
    let last = bytes.chunks(ZEROS.len()).rposition(|chunk| chunk != &ZEROS[..chunk.len()]);
    last.map_or(0, |chunk| ((chunk + 1) * ZEROS.len()).min(bytes.len()))
}

/// What can still be read of a damaged log: whose it is, and who is in the cluster. Every intact record counts, before
/// and after the damage. The headers of the next segments replace segments that cannot be read at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SalvagedLog {
    /// Whose log it is, by the last intact record.
    pub identity: Identity,
    /// The highest commit index found.
    commit: LogIndex,
    /// Configurations by index; the first may be the one at the log's start.
    configs: BTreeMap<LogIndex, Configuration>,
    /// Entries up to here, configurations among them, may have been in segments that cannot be read.
    unreadable: LogIndex,
}

impl SalvagedLog {
    /// Reads segments, oldest first: their numbers and what their files contain. `None` if no header can be read.
    #[must_use]
    pub fn of(segments: impl IntoIterator<Item = (u64, Vec<u8>)>) -> Option<Self> {
        let (mut found, mut is_cut) = (None, true);
        for (sequence, bytes) in segments {
            let Ok(header) = Header::read(sequence, &bytes) else {
                is_cut = true;
                continue;
            };
            let salvaged = found.get_or_insert_with(|| Self::new(&header.checkpoint));
            salvaged.begin(&header.checkpoint);
            if core::mem::take(&mut is_cut) {
                salvaged.unreadable = salvaged.unreadable.max(header.checkpoint.last_index);
            }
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

    /// The configurations that may be active: the last one that is known to be committed, and those after it. `None` if
    /// some of them may be missing.
    #[must_use]
    pub fn active_configs(&self) -> Option<impl Iterator<Item = &Configuration>> {
        let (since, _) = self.configs.range(..=self.commit).next_back()?;
        (*since >= self.unreadable).then(|| self.configs.range(since..).map(|(_, config)| config))
    }

    fn new(checkpoint: &Checkpoint) -> Self {
        let (commit, unreadable) = (LogIndex(0), LogIndex(0));
        Self { identity: checkpoint.identity.clone(), commit, configs: BTreeMap::new(), unreadable }
    }

    /// A segment begins with this checkpoint.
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
    /// Where the first frame begins.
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
    /// The payload of the frame at offset `at` and its `synced`, if it is intact.
    fn payload(&self, at: usize) -> Option<(&'a [u8], u32)> {
        let frame = self.header(at, 0)?;
        let len = frame.len as usize;
        let payload = self.bytes.get(at + FRAME_BYTES..)?.get(..len.next_multiple_of(8))?.get(..len)?;
        (CRC.checksum(payload) == frame.payload_crc).then_some((payload, frame.synced))
    }

    /// Whether a frame after `bad` says that `bad` had been synced.
    fn prove_synced(&self, bad: usize) -> bool {
        (bad..end_of_data(self.bytes)).step_by(8).skip(1).any(|at| self.header(at, offset(bad) + 1).is_some())
    }

    /// The frame header at offset `at`, if it is intact and its `synced` is in `synced_min..=at`.
    fn header(&self, at: usize, synced_min: u32) -> Option<Frame> {
        let header = self.bytes.get(at..)?.get(..FRAME_BYTES)?;
        let (frame, crc) = Frame::read(header);
        let at = offset(at);
        // The cheap test comes first, since `prove_synced` tries millions of offsets.
        let plausible = (synced_min..=at).contains(&frame.synced);
        (plausible && frame.crc(self.sequence, self.header_crc, at) == crc).then_some(frame)
    }
}
