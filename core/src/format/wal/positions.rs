//! Finds entries in the segment files by their index.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::frames::{Frames, SegmentBytes, frame_bytes};
use super::{Damage, offset};
use crate::LogIndex;
use crate::entry::{Entry, Record};
use crate::format::codec;
use crate::knob::Knob;

/// A run ends after this many bytes or [`RUN_ENTRIES_MAX`] entries, because a read starts at the beginning of a run.
const RUN_BYTES_MAX: u32 = 256 << 10;
/// The maximum number of entries in a run.
const RUN_ENTRIES_MAX: u64 = 64;

/// The location of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub(super) sequence: u64,
    pub(super) header_crc: u32,
    pub(super) offset: u32,
}

/// Consecutive entries in one segment, with no replaced entries between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Run {
    first: LogIndex,
    last: LogIndex,
    start: Position,
}

impl Run {
    /// Returns the sequence number of the run's segment.
    #[must_use]
    pub fn sequence(&self) -> u64 {
        self.start.sequence
    }

    /// Returns the run's entries from `first` on, up to `last` or the end of the run. `bytes` is its segment.
    ///
    /// # Errors
    /// A record of the run is damaged.
    pub fn read(&self, bytes: &mut dyn SegmentBytes, first: LogIndex, last: LogIndex) -> Result<Vec<Entry>, Damage> {
        let Position { sequence, header_crc, offset: start } = self.start;
        let mut frames = Frames { bytes, sequence, header_crc };
        let (mut at, mut next, mut entries) = (start as usize, self.first, Vec::new());
        while next <= last.min(self.last) {
            let damage = Damage::Record { segment: sequence, offset: offset(at) };
            let (payload, _) = frames.payload(at).ok_or(damage.clone())?;
            at += frame_bytes(payload);
            if !payload.is_empty()
                && let Record::Entry(entry) = codec::decode_copying(payload).or(Err(damage))?
            {
                assert_eq!(entry.index, next, "the entries of a run are consecutive");
                entries.extend((next >= first).then_some(entry));
                next = next.next();
            }
        }
        Ok(entries)
    }
}

/// The runs that contain the current entries of a log, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Runs(VecDeque<Run>);

impl Runs {
    /// Records that `record` was written at position `at`.
    pub(super) fn note(&mut self, record: &Record, at: Position) {
        match record {
            Record::Entry(entry) => self.add(entry.index, at),
            Record::Compact { index, .. } => drop(self.0.drain(..self.0.partition_point(|run| run.last <= *index))),
            Record::Snapshot { .. } => self.0.clear(),
            Record::Identity(_) | Record::HardState(_) => {}
        }
    }

    fn add(&mut self, index: LogIndex, at: Position) {
        if let Some(run) = self.0.back_mut()
            && (run.last.next(), run.start.sequence) == (index, at.sequence)
            && at.offset - run.start.offset < Knob::LogRunBytes.or(RUN_BYTES_MAX)
            && index.0 - run.first.0 < RUN_ENTRIES_MAX
        {
            run.last = index;
            return;
        }
        self.0.truncate(self.0.partition_point(|run| run.first < index));
        if let Some(run) = self.0.back_mut() {
            run.last = LogIndex(index.0 - 1);
        }
        self.0.push_back(Run { first: index, last: index, start: at });
    }

    /// Returns the runs that contain the entries `first ..= last`.
    pub(super) fn covering(&self, first: LogIndex, last: LogIndex) -> impl Iterator<Item = Run> {
        let later = self.0.range(self.0.partition_point(|run| run.last < first)..);
        later.take_while(move |run| run.first <= last).copied()
    }
}
