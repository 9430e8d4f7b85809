//! The file format of the write-ahead log. This module encodes and decodes bytes, and the caller does the file I/O.
//!
//! The log is a chain of segment files numbered without gaps. Integers are little endian, CRCs are CRC-32C.
//!
//! ```text
//! segment    = header checkpoint padding frame*     (then zeros, or what a recycled file contained)
//! header     = magic[8] version:u32 crc:u32 sequence:u64 previous_end:u32 checkpoint_len:u32
//! checkpoint = codec bytes of a Checkpoint; crc covers version and all from sequence to the end of the checkpoint
//! frame      = len:u32 synced:u32 payload_crc:u32 frame_crc:u32 payload[len] padding
//! payload    = codec bytes of an entry::Record; a frame with len 0 is a mark and says nothing but its `synced`
//! frame_crc  covers sequence:u64 crc:u32 (of the header) offset:u32 len:u32 synced:u32 payload_crc:u32
//! ```
//!
//! Padding (zeros) makes checkpoints and payloads end at a multiple of 8. Since `frame_crc` covers the segment and the
//! frame's offset in it, a block that was written to the wrong place, or belonged to a file recycled as this segment,
//! is not a valid frame.
//!
//! # A torn tail or a damaged log?
//!
//! After a power cut any subset of the unsynced pages survives, so good frames may follow a bad one. Reading must then
//! stop at the bad frame and drop the rest. But if the bad frame had been synced, the log is damaged: other members or
//! clients rely on that frame. `synced` tells the two cases apart. It is the offset up to which the segment was known
//! to be on stable storage *when the frame was written*. So for the first bad frame, at offset B:
//!
//! - A good frame header anywhere after B with `synced > B` proves that B had been synced: the log is damaged.
//! - A next segment whose `previous_end > B` proves it too, since a segment is only begun when the one before is synced
//!   up to `previous_end`. The bytes after `previous_end` are not part of the log. A good frame exactly at
//!   `previous_end` indicates damage, because a tail is only ever cut at the start of a bad frame.
//! - Otherwise it is a torn tail: the log ends at B.
//!
//! **Guaranteed:** a log without damage is never reported as damaged, and a synced record is never lost from it. Damage
//! to a synced record is detected if anything was written after that sync and reached the disk: a later frame, or the
//! *mark* a member writes when it is idle and when it stops. The remaining case is damage to the last synced batch,
//! combined with a kill or a power cut before a mark was stored. In any log format, this looks like a torn tail.
//!
//! A tail is cut by beginning the next segment with that `previous_end`, so good frames after the cut are never read
//! again. A segment is written under another name, synced, and only then renamed, so a bad header always indicates
//! damage.

mod frames;
mod positions;
mod recovery;
mod replayed;
mod segment;

pub use frames::SegmentBytes;
pub use positions::{Position, Run};
pub use recovery::Salvage;
pub use recovery::{Damage, LogContents, Recovery, SalvagedLog};
pub use segment::{Layout, Segment};

use alloc::format;
use alloc::string::String;

use bincode::{Decode, Encode};

use crate::entry::{Configuration, HardState, Identity, Record};
use crate::{Generation, LogIndex, Term};

/// The format version in a segment's header. A build that changes the format must increase it and still read the
/// previous version.
pub const VERSION: u32 = 1;

/// Returns the file name of segment `sequence`.
#[must_use]
pub fn file_name(sequence: u64) -> String {
    format!("{sequence:016x}.wal")
}

/// Returns the sequence number of the segment file `name`, or `None` if `name` is not the name of a segment file.
#[must_use]
pub fn sequence(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(".wal")?;
    let sequence = u64::from_str_radix(digits, 16).ok()?;
    (file_name(sequence) == name).then_some(sequence)
}

const MAGIC: [u8; 8] = *b"QuorWAL\n";
/// An index that no log may reach, so that the successor of every valid index exists.
const INDEX_END: LogIndex = LogIndex(u64::MAX);
const HEADER_BYTES: usize = 32;
const FRAME_BYTES: usize = 16;

const CRC: crc::Crc<u32, crc::Table<16>> = crc::Crc::<u32, crc::Table<16>>::new(&crc::CRC_32_ISCSI);

/// Returns the CRC-32C of a frame's payload.
fn payload_crc(payload: &[u8]) -> u32 {
    let mut crc = super::crc32c::Crc32c::default();
    crc.update(payload);
    crc.finalize()
}

/// The state of the log at the start of a segment, without the entries. Because each segment starts with a checkpoint,
/// older segments are needed only for their entries.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Checkpoint {
    /// The most recently written identity.
    pub identity: Identity,
    /// The most recently written hard state.
    pub hard_state: HardState,
    /// The compaction point, which is the index just before the first entry.
    pub start_index: LogIndex,
    /// The term of the entry at `start_index`.
    pub start_term: Term,
    /// The configuration at `start_index`.
    pub config: Configuration,
    /// The directory that holds the applied state.
    pub generation: Generation,
    /// The index of the last entry, or `start_index` if there are no entries. `start_index <= last_index`
    pub last_index: LogIndex,
}

impl Checkpoint {
    /// Creates the checkpoint of an empty log. The first generation of the applied state is derived from the
    /// incarnation.
    #[must_use]
    pub fn new(identity: Identity, hard_state: HardState, config: Configuration) -> Self {
        Self {
            generation: Generation::first(identity.incarnation),
            identity,
            hard_state,
            start_index: LogIndex(0),
            start_term: Term(0),
            config,
            last_index: LogIndex(0),
        }
    }

    /// Updates the checkpoint with the effect of `record`.
    ///
    /// # Errors
    /// Returns the reason if `record` is invalid in the current state, for example an entry that would leave a gap. A
    /// correct member never writes such a record.
    pub fn apply(&mut self, record: &Record) -> Result<(), &'static str> {
        match record {
            Record::Identity(identity) => {
                if (identity.cluster, identity.member) != (self.identity.cluster, self.identity.member) {
                    return Err("the identity of another member");
                }
                self.identity = identity.clone();
            }
            Record::HardState(hard_state) => self.hard_state = *hard_state,
            Record::Entry(entry) => {
                if entry.index <= self.start_index {
                    return Err("an entry before the log's start");
                }
                if entry.index > self.last_index.next() || entry.index == INDEX_END {
                    return Err("an entry after a gap");
                }
                self.last_index = entry.index;
            }
            Record::Compact { index, term, config } => {
                if !(self.start_index..=self.last_index).contains(index) {
                    return Err("a compaction outside the log");
                }
                (self.start_index, self.start_term, self.config) = (*index, *term, config.clone());
            }
            Record::Snapshot { index, term, config, generation } => {
                if *index == INDEX_END {
                    return Err("a snapshot after the last index");
                }
                (self.start_index, self.start_term, self.config) = (*index, *term, config.clone());
                (self.last_index, self.generation) = (*index, *generation);
            }
        }
        Ok(())
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn offset(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("segments are shorter than 4 GiB")
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// The hardware implementation treats unaligned ends, short blocks and long blocks separately.
    #[test]
    fn payload_checksums_equal_those_of_the_table_at_any_length_and_alignment() {
        assert_eq!(payload_crc(b"123456789"), 0xe306_9283);
        let bytes: Vec<u8> = (0..=250).cycle().take(60_000).collect();
        for length in (0..800).chain([24_575, 24_576, 24_577, 59_000]) {
            for payload in (0..8).map(|start| &bytes[start..][..length]) {
                assert_eq!(payload_crc(payload), CRC.checksum(payload), "{length} bytes");
            }
        }
    }
}
