//! The names and the encoding of the objects in an archive. Both are stored data, which every later version must read.
//!
//! ```text
//! heads/TIMELINE
//! TIMELINE/clusters/CLUSTER
//! TIMELINE/log/POINT-POINT-WRITER
//! TIMELINE/log/POINT-POINT-WRITER-gap
//! TIMELINE/log/POINT-POINT-WRITER-step
//! TIMELINE/base/POINT-WRITER-NUMBER
//! TIMELINE/base/POINT-WRITER-NUMBER-last
//! ```
//!
//! A `POINT` is `INDEX.REVISION.TIME.HASH`, with the time in Unix milliseconds. `WRITER` is random for each term of a
//! leader. Only heads are ever replaced. A segment continues any object that ends at its first index and hash, so the
//! names alone give the restorable ranges. A base exists once all its parts do. Other names are ignored, and never
//! deleted.
//!
//! Each object is one zstd frame. It contains the line `quorate archive`, the version byte 1, the body, and a
//! little-endian CRC-32C of the object's name and the preceding bytes. Readers refuse unknown versions. Bodies use the
//! encoding in `core/src/format/codec.rs`:
//!
//! | Object | Body |
//! |---|---|
//! | Segment | A list of batches. Each has its last point and its encoded entries. |
//! | Part of a base | A list of rows, in key order. |
//! | Head | A point, and the boot ID of the cluster's latest proposer. |
//! | Claim, or marker of a gap or of a step of the clock | An empty list. |
//!
//! An encrypted object has the version byte 2. Its body is an age file, which holds the zstd frame of the ordinary
//! object. A member cannot decrypt it, and checks its uploads by the outer checksum. Heads are never encrypted.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::entry::Entry;
use quorate_core::format::codec;
use quorate_core::format::crc32c::Crc32c;
use quorate_core::{Blob, BootId, LogIndex, Revision};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const MAGIC: &[u8] = b"quorate archive\n";
const VERSION: u8 = 1;
/// The version of an object whose body is another object, compressed and encrypted.
const ENCRYPTED: u8 = 2;
/// Clocks that differ by no more than this count as one clock.
pub(super) const CLOCK_TOLERANCE: Duration = Duration::from_secs(1);
/// The directory with one [`Head`] for each timeline.
pub(super) const HEADS: &str = "heads";

/// The random name of a timeline, or of one leader's period of writing to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id(pub(super) u64);

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for Id {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        u64::from_str_radix(text, 16).map(Self)
    }
}

/// Milliseconds since 1970, on a member's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WallTime(pub u64);

impl WallTime {
    /// Returns the time since `earlier`, or zero if that is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    pub(super) fn distance(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }

    pub(super) fn plus(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span.as_millis().try_into().unwrap_or(u64::MAX)))
    }

    /// Returns `None` for a time before 1970.
    pub(super) fn minus(self, span: Duration) -> Option<Self> {
        self.0.checked_sub(span.as_millis().try_into().ok()?).map(Self)
    }
}

impl fmt::Display for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(self.0) * 1_000_000).ok();
        f.pad(&time.and_then(|time| time.format(&Rfc3339).ok()).unwrap_or_else(|| format!("{} ms", self.0)))
    }
}

/// The state after one entry of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// The entry's index.
    pub index: LogIndex,
    /// The store's revision.
    pub revision: Revision,
    /// A time at which the writer had this state.
    pub time: WallTime,
    /// The state hash.
    pub hash: u64,
}

/// Identifies a state and the history before it, whichever member describes it.
pub(super) type Link = (LogIndex, u64);
type StoredPoint = (LogIndex, Revision, u64, u64);

impl Point {
    pub(super) fn link(self) -> Link {
        (self.index, self.hash)
    }

    fn to_stored(self) -> StoredPoint {
        (self.index, self.revision, self.time.0, self.hash)
    }

    fn from_stored((index, revision, time, hash): StoredPoint) -> Self {
        Self { index, revision, time: WallTime(time), hash }
    }

    fn to_text(self) -> String {
        format!("{:020}.{}.{}.{:016x}", self.index, self.revision, self.time.0, self.hash)
    }

    fn parse(text: &str) -> Option<Self> {
        let [index, revision, time, hash] = text.split('.').collect::<Vec<_>>()[..] else { return None };
        let (index, revision) = (LogIndex(index.parse().ok()?), Revision(revision.parse().ok()?));
        Some(Self::from_stored((index, revision, time.parse().ok()?, u64::from_str_radix(hash, 16).ok()?)))
    }
}

/// The name of a segment, a mark or a part of a base. Names sort by the state that they lead to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub(super) timeline: Id,
    pub(super) end: Point,
    pub(super) writer: Id,
    pub(super) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// The entries that follow the state `start`.
    Segment { start: Point },
    /// An empty object, which shows that the entries after `start` were never uploaded, or never had a base.
    Gap { start: Point },
    /// An empty object, which shows that the clock went back during one state. That state may have lasted until the date
    /// of `start` on the old clock, and since the date of the name's end on the new one.
    Step { start: Point },
    /// Some of the store's rows. A base is complete once all parts up to the last one exist.
    Part { number: usize, is_last: bool },
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self { timeline, writer, .. }, end) = (self, self.end.to_text());
        match self.kind {
            Kind::Segment { start } => write!(f, "{timeline}/log/{}-{end}-{writer}", start.to_text()),
            Kind::Gap { start } => write!(f, "{timeline}/log/{}-{end}-{writer}-gap", start.to_text()),
            Kind::Step { start } => write!(f, "{timeline}/log/{}-{end}-{writer}-step", start.to_text()),
            Kind::Part { number, is_last: false } => write!(f, "{timeline}/base/{end}-{writer}-{number:06}"),
            Kind::Part { number, is_last: true } => write!(f, "{timeline}/base/{end}-{writer}-{number:06}-last"),
        }
    }
}

impl Name {
    /// Returns `None` unless an archiver could have written this name.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (timeline, end, writer, kind) = match text.split(['/', '-']).collect::<Vec<_>>()[..] {
            [timeline, "log", start, end, writer] => {
                (timeline, end, writer, Kind::Segment { start: Point::parse(start)? })
            }
            [timeline, "log", start, end, writer, "gap"] => {
                (timeline, end, writer, Kind::Gap { start: Point::parse(start)? })
            }
            [timeline, "log", start, end, writer, "step"] => {
                (timeline, end, writer, Kind::Step { start: Point::parse(start)? })
            }
            [timeline, "base", end, writer, number, ref last @ ..] => {
                (timeline, end, writer, Kind::Part { number: number.parse().ok()?, is_last: !last.is_empty() })
            }
            _ => return None,
        };
        let name =
            Self { timeline: timeline.parse().ok()?, end: Point::parse(end)?, writer: writer.parse().ok()?, kind };
        (name.to_string() == text).then_some(name)
    }

    pub(super) fn is_part(&self) -> bool {
        matches!(self.kind, Kind::Part { .. })
    }

    pub(super) fn is_segment(&self) -> bool {
        matches!(self.kind, Kind::Segment { .. })
    }

    pub(super) fn is_step(&self) -> bool {
        matches!(self.kind, Kind::Step { .. })
    }

    pub(super) fn is_gap(&self) -> bool {
        matches!(self.kind, Kind::Gap { .. })
    }

    /// Whether this segment has all batches of the shorter segment `other`.
    pub(super) fn covers(&self, other: &Self) -> bool {
        let [own, theirs] = [self, other].map(|name| (name.start().index, name.end.index));
        self.is_segment() && self.writer == other.writer && own != theirs && own.0 <= theirs.0 && theirs.1 <= own.1
    }

    /// The state before the object's changes.
    pub(super) fn start(&self) -> Point {
        match self.kind {
            Kind::Segment { start } | Kind::Gap { start } | Kind::Step { start } => start,
            Kind::Part { .. } => self.end,
        }
    }
}

/// Tells a new leader whose timeline this is, and from where to list it. It is usually out of date.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub(super) timeline: Id,
    pub(super) end: Point,
    /// A process whose proposal the cluster has applied. No other cluster knows it, even with the same cluster ID.
    pub(super) witness: Option<BootId>,
}

impl Head {
    pub(super) fn name(timeline: Id) -> String {
        format!("{HEADS}/{timeline}")
    }

    /// Returns the timeline whose head has this name.
    pub(super) fn timeline_of(name: &str) -> Option<Id> {
        name.strip_prefix(HEADS)?.strip_prefix('/')?.parse().ok()
    }

    pub(super) fn encode(self) -> Bytes {
        seal(&Self::name(self.timeline), |bytes| codec::encode_into(&(self.end.to_stored(), self.witness), bytes))
    }

    pub(super) fn decode(timeline: Id, object: &Bytes) -> Result<Self, Damage> {
        let (end, witness) = codec::decode(unseal(&Self::name(timeline), object)?)?;
        Ok(Self { timeline, end: Point::from_stored(end), witness })
    }
}

/// A batch of encoded entries, with the state after it.
pub(super) type Batch = (Point, Blob);

/// Returns the empty batch that follows a batch with this `end` if its writer has applied it as a follower. A follower
/// may lag, so that date is only an upper bound. Earlier releases replay the mark without effect.
pub(super) fn follower_mark(end: Point) -> Batch {
    (end, codec::encode(&Vec::<Entry>::new()))
}

pub(super) fn encode_segment(name: &str, batches: &[Batch]) -> Bytes {
    let batches = Vec::from_iter(batches.iter().map(|(end, entries)| (end.to_stored(), entries)));
    seal(name, |bytes| codec::encode_into(&batches, bytes))
}

pub(super) fn decode_segment(name: &str, object: &Bytes) -> Result<Vec<Batch>, Damage> {
    let batches: Vec<(StoredPoint, Blob)> = codec::decode(unseal(name, object)?)?;
    Ok(batches.into_iter().map(|(end, entries)| (Point::from_stored(end), entries)).collect())
}

/// Returns the state before a segment, and the state after each of its batches. Returns `None` for any other object, and
/// for a damaged one.
#[must_use]
pub fn dated_states(name: &str, object: &Bytes) -> Option<Vec<Point>> {
    let start = Name::parse(name).filter(Name::is_segment)?.start();
    Some([start].into_iter().chain(decode_segment(name, object).ok()?.into_iter().map(|(end, _)| end)).collect())
}

pub(super) fn encode_part(name: &str, rows: &[(Blob, Blob)]) -> Bytes {
    seal(name, |bytes| codec::encode_into(&rows, bytes))
}

pub(super) fn decode_part(name: &str, object: &Bytes) -> Result<Vec<(Blob, Blob)>, Damage> {
    Ok(codec::decode(unseal(name, object)?)?)
}

/// Why an object cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Damage {
    #[error("it is missing")]
    Missing,
    #[error("{0}")]
    Unreadable(String),
    #[error("it is encrypted: pass its private key with --archive-identity-file")]
    Encrypted,
    #[error("its checksum is wrong")]
    Checksum,
    #[error("it has format {0}, which needs a newer version of Quorate")]
    Version(u8),
    #[error(transparent)]
    Encoding(#[from] codec::CodecError),
    #[error("it does not lead to the state that was recorded with it")]
    Mismatch,
}

fn seal(name: &str, write_body: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    seal_as(VERSION, name, write_body)
}

/// Puts the format version before a body, and a checksum after it.
fn seal_as(version: u8, name: &str, write_body: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut bytes = [MAGIC, &[version]].concat();
    write_body(&mut bytes);
    bytes.extend(checksum(name, &bytes));
    bytes.into()
}

/// Returns the version and the body of an intact object.
fn open(name: &str, object: &Bytes) -> Option<(u8, Bytes)> {
    let (bytes, _) = object.split_last_chunk().filter(|(bytes, sum)| **sum == checksum(name, bytes))?;
    bytes.strip_prefix(MAGIC)?.split_first().map(|(version, body)| (*version, object.slice_ref(body)))
}

pub(super) fn is_intact(name: &str, object: &Bytes) -> bool {
    open(name, object).is_some()
}

/// Checks an object, and returns its body.
pub(super) fn unseal(name: &str, object: &Bytes) -> Result<Bytes, Damage> {
    match open(name, object).ok_or(Damage::Checksum)? {
        (VERSION, body) => Ok(body),
        (ENCRYPTED, _) => Err(Damage::Encrypted),
        (version, _) => Err(Damage::Version(version)),
    }
}

/// Whether the object `name` may hold keys and values. The others stay unencrypted, because members read them.
#[must_use]
pub fn holds_data(name: &str) -> bool {
    Head::timeline_of(name).is_none()
}

/// Returns the object to store in place of an encrypted one. Its checksum can be verified without the key.
#[must_use]
pub fn wrap_ciphertext(name: &str, ciphertext: &[u8]) -> Bytes {
    seal_as(ENCRYPTED, name, |bytes| bytes.extend(ciphertext))
}

/// Reverses [`wrap_ciphertext`]. Returns `None` if the object is damaged or not encrypted.
#[must_use]
pub fn ciphertext_of(name: &str, object: &Bytes) -> Option<Bytes> {
    object.get(MAGIC.len()).filter(|version| **version == ENCRYPTED)?;
    open(name, object).map(|(_, body)| body)
}

/// The checksum covers the name, because readers trust the positions in it.
fn checksum(name: &str, bytes: &[u8]) -> [u8; 4] {
    let mut crc = Crc32c::default();
    crc.update(name.as_bytes());
    crc.update(bytes);
    crc.finalize().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_of_a_later_format_asks_for_a_newer_version() {
        let mut bytes = [MAGIC, &[200]].concat();
        bytes.extend(checksum("name", &bytes));
        let error = unseal("name", &bytes.into()).unwrap_err();
        assert_eq!(error.to_string(), "it has format 200, which needs a newer version of Quorate");
    }
}
