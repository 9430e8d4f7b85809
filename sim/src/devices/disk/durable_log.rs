//! The part of a member's log that survives any power cut. It is read from the synced bytes on the disk, so it does not
//! depend on what the member reports.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use quorate_core::entry::{Configuration, Record};
use quorate_core::format::codec;
use quorate_core::{Generation, LogIndex, NodeId, Term};

/// The header of a segment ends with the length of the checkpoint, which precedes the frames.
const HEADER_BYTES: usize = 32;

/// Before each record: its length, and three checksums or offsets. (`quorate_core::format::wal`)
pub(super) const FRAME_BYTES: usize = 16;

#[derive(Clone, Debug, Default)]
struct Entries {
    /// The log starts after this index: what came before is in the applied state.
    start: LogIndex,
    /// The configuration there, unless that is 0.
    start_config: Configuration,
    /// The terms of the entries after it.
    terms: VecDeque<Term>,
    /// The stored commit index.
    commit: LogIndex,
    /// The term and the vote of the last record that has them.
    ballot: Option<(Term, Option<NodeId>)>,
    /// The applied state that the last snapshot has brought.
    generation: Option<Generation>,
}

/// The entries of one log. Clones show the same log, also after another one has replaced it on the disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct DurableLog(Rc<RefCell<Entries>>);

impl DurableLog {
    /// Returns an independent log with the same entries.
    pub(super) fn copy(&self) -> Self {
        Self(Rc::new(RefCell::new(self.0.borrow().clone())))
    }

    /// It starts after this index.
    #[must_use]
    pub(crate) fn start(&self) -> LogIndex {
        self.0.borrow().start
    }

    /// The configuration at a start other than 0.
    #[must_use]
    pub(crate) fn start_config(&self) -> Configuration {
        self.0.borrow().start_config.clone()
    }

    /// The last index.
    #[must_use]
    pub(crate) fn last(&self) -> LogIndex {
        self.0.borrow().last()
    }

    /// The stored term and vote, unless they are still those with which the log was created.
    pub(crate) fn ballot(&self) -> Option<(Term, Option<NodeId>)> {
        self.0.borrow().ballot
    }

    /// The applied state that it continues; `None` if that is the first one of its incarnation.
    #[must_use]
    pub(crate) fn generation(&self) -> Option<Generation> {
        self.0.borrow().generation
    }

    /// Whether the entry at `index` is there, or in the applied state. `term`: its term, if that is known.
    #[must_use]
    pub(crate) fn holds(&self, index: LogIndex, term: Option<Term>) -> bool {
        let entries = self.0.borrow();
        let Some(place) = index.0.checked_sub(entries.start.0 + 1) else { return true };
        let held = usize::try_from(place).ok().and_then(|place| entries.terms.get(place));
        held.is_some_and(|held| term.is_none_or(|term| term == *held))
    }

    /// Reads the durable bytes of a segment, of which those before `read` are known. Returns where its complete frames end.
    pub(super) fn add_segment(&self, segment: &[u8], read: usize) -> usize {
        let Some(len) = segment.get(..HEADER_BYTES).and_then(<[u8]>::last_chunk) else { return read };
        let from = read.max(HEADER_BYTES + (u32::from_le_bytes(*len) as usize).next_multiple_of(8));
        from + self.add_frames(segment.get(from..).unwrap_or_default())
    }

    /// These frames of the log were synced. What follows an incomplete one was never part of it. Returns where the
    /// complete ones end.
    fn add_frames(&self, bytes: &[u8]) -> usize {
        let (entries, mut end) = (&mut *self.0.borrow_mut(), 0);
        while let Some((header, rest)) = bytes.get(end..).and_then(|frame| frame.split_at_checked(FRAME_BYTES)) {
            let len = u32::from_le_bytes(header[..4].try_into().expect("four bytes")) as usize;
            if header == [0; FRAME_BYTES] || rest.len() < len.next_multiple_of(8) {
                break;
            }
            if len > 0 {
                let Ok(record) = codec::decode(Bytes::copy_from_slice(&rest[..len])) else { break };
                entries.add(&record);
            }
            end += FRAME_BYTES + len.next_multiple_of(8);
        }
        end
    }

    /// The log has entries up to `last`, all of this term.
    #[cfg(test)]
    pub(crate) fn of(term: Term, last: LogIndex) -> Self {
        let terms = (0..last.0).map(|_| term).collect();
        Self(Rc::new(RefCell::new(Entries { terms, ..Entries::default() })))
    }
}

impl Entries {
    fn last(&self) -> LogIndex {
        LogIndex(self.start.0 + self.terms.len() as u64)
    }

    fn add(&mut self, record: &Record) {
        match record {
            Record::Entry(entry) if entry.index <= self.start => {}
            Record::Entry(entry) => {
                let before = usize::try_from(entry.index.0 - self.start.0 - 1).expect("a log in memory");
                assert!(before <= self.terms.len(), "entry {} is synced after {}", entry.index, self.last());
                // A power cut may leave any beginning of the log, and with it the old entry as a committed one.
                let is_replaced = self.terms.get(before).is_some_and(|term| *term != entry.term);
                assert!(!is_replaced || entry.index > self.commit, "entry {} is stored as committed", entry.index);
                self.terms.truncate(before);
                self.terms.push_back(entry.term);
            }
            Record::Compact { index, config, .. } if *index > self.start => {
                let gone = usize::try_from(index.0 - self.start.0).expect("a log in memory").min(self.terms.len());
                self.terms.drain(..gone);
                (self.start, self.start_config) = (*index, config.clone());
            }
            Record::Snapshot { index, config, generation, .. } => {
                self.start_config = config.clone();
                (self.start, self.terms, self.generation) = (*index, VecDeque::new(), Some(*generation));
            }
            Record::HardState(state) => {
                self.commit = state.commit;
                self.ballot = Some((state.term, state.vote));
            }
            Record::Compact { .. } | Record::Identity(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::entry::{Entry, HardState, Identity, Payload, RecoveryState};
    use quorate_core::{ClusterId, Incarnation, NodeId};
    use quorate_member::wal::{Options, Wal};

    use super::*;
    use crate::devices::disk::SimDisk;

    fn entry(index: u64, term: u64) -> Record {
        Record::Entry(Entry { term: Term(term), index: LogIndex(index), payload: Payload::Empty })
    }

    #[test]
    fn a_frame_without_its_padding_is_not_part_of_the_log() {
        let payload = codec::encode(&entry(1, 1));
        let mut frame = [&(payload.len() as u128).to_le_bytes()[..], &payload[..]].concat();
        let log = DurableLog::default();
        assert_eq!((log.add_frames(&frame), log.last()), (0, LogIndex(0)));
        frame.resize(frame.len().next_multiple_of(8), 0);
        assert_eq!((log.add_frames(&frame), log.last()), (frame.len(), LogIndex(1)));
    }

    #[test]
    fn only_synced_entries_count_and_each_with_its_term() {
        let disk = SimDisk::new();
        let identity = Identity {
            cluster: ClusterId(1),
            member: NodeId(1),
            incarnation: Incarnation(1),
            recovery_state: RecoveryState::Normal,
        };
        let (options, config) = (Options { segment_bytes: 8 << 10 }, Configuration::default());
        let mut wal = Wal::create(disk.clone(), options, &identity, &HardState::default(), &config).unwrap();
        wal.append(&[entry(1, 1), entry(2, 1), entry(3, 1)]).unwrap();
        let log = disk.durable_log();
        assert_eq!(log.last(), LogIndex(0));
        wal.sync().unwrap();
        assert_eq!(log.last(), LogIndex(3));
        // Entries of the next term replace two of them.
        wal.append(&[entry(2, 2)]).unwrap();
        assert!(log.holds(LogIndex(2), Some(Term(1))) && !log.holds(LogIndex(2), Some(Term(2))));
        wal.sync().unwrap();
        assert!(!log.holds(LogIndex(2), Some(Term(1))) && log.holds(LogIndex(2), Some(Term(2))));
        assert!(log.holds(LogIndex(2), None) && !log.holds(LogIndex(3), None));
        wal.append(&[Record::Compact { index: LogIndex(1), term: Term(1), config }]).unwrap();
        wal.sync().unwrap();
        assert!(log.holds(LogIndex(1), Some(Term(7))) && log.last() == LogIndex(2));
        // A start writes the last batch again, whose first entry would not fit any more.
        wal.append(&[entry(3, 2), entry(4, 2)]).unwrap();
        wal.sync().unwrap();
        wal.append(&[entry(5, 2), entry(3, 3)]).unwrap();
        wal.sync().unwrap();
        Wal::open(disk, options).unwrap();
        assert!(log.holds(LogIndex(3), Some(Term(3))) && log.last() == LogIndex(3));
    }
}
