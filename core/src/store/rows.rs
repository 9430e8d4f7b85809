//! The layout of a store's rows. All rows share one key space, and the first byte of a key identifies the kind of row.
//!
//! | key | value |
//! |---|---|
//! | `01` | [`Totals`]: the applied index, the revision and other global values |
//! | `02` | [`CompactionCursor`]: this member's progress in physical compaction |
//! | `03` lease ID | a [`LeaseRow`] |
//! | `04` member ID | a `request::Member` |
//! | `05` member ID, boot ID | a [`super::dedup::Window`]: which proposals of that boot were applied |
//! | `06` member ID | [`super::dedup::Retired`] |
//! | `07` name | a [`super::User`] |
//! | `08` name | a [`super::auth::RoleRow`] |
//! | `09` | a [`super::auth::AuthRow`]: whether authentication is enabled |
//! | `0a` alarm kind, member ID; if excluded, incarnation | `true` if a quota has raised this active alarm, or nothing |
//! | `0b` | the target version of the downgrade in progress |
//! | `0c` `01` member ID | the same ID: the member was removed, and its ID is never reused |
//! | `0c` `02` | the revision of the [bump mark](super::View::bump_mark) |
//! | `0c` `03` | the [settings of the continuous backup](crate::archive::State) |
//! | `0c` `04` | the [rules of the prefix quotas](crate::quota::Rules) |
//! | `0c` `05` | the [state of the restores](crate::restore::State) |
//! | `0c` `06` | the [settings that override flags](crate::overrides::Overrides) |
//! | `0d`, `0e` | the data of the [v2 API](crate::v2) |
//! | `10` main sub | a [`Record`]: a put or delete of one key, without the value |
//! | `20` key main sub | the value of a put, if its key fits in a row key |
//! | `21` main sub | the value of a put whose key is longer |
//! | `40` bank `01` sequence | the parts of a staged chunk other than its keys |
//! | `40` bank `10`, `20` or `21` ... | the records and values in a later [`Bank`] |
//!
//! Numbers in row keys are big-endian, so records are sorted by revision. Values are sorted by key, the order in which a
//! range reads them. A client's key is escaped within a row key, so that the order is preserved and no key is a prefix
//! of another: `00` becomes `00 ff`, and `00 00` ends the key.

use alloc::vec::Vec;

use bincode::{Decode, Encode};
use bytes::{Buf, Bytes};

use super::index::Meta;
use crate::blob::Source;
use crate::request::{Alarm, AlarmKind};
use crate::rows::{ROW_KEY_BYTES_MAX, RowWrite, Rows};
use crate::{Blob, BootId, FeatureLevel, Incarnation, LeaseId, LogIndex, NodeId, Revision, Term, Ttl};

const TOTALS: u8 = 0x01;
const COMPACTION_CURSOR: u8 = 0x02;
const LEASE: u8 = 0x03;
const MEMBER: u8 = 0x04;
const WINDOW: u8 = 0x05;
const RETIRED: u8 = 0x06;
const USER: u8 = 0x07;
const ROLE: u8 = 0x08;
const AUTH: u8 = 0x09;
const ALARM: u8 = 0x0a;
const DOWNGRADE: u8 = 0x0b;
const CLUSTER: u8 = 0x0c;
const RECORD: u8 = 0x10;
const VALUE: u8 = 0x20;
const LONG_VALUE: u8 = 0x21;
const BANK: u8 = 0x40;
/// The tag of a staged chunk's items, after a bank's prefix.
const ITEMS: u8 = 0x01;
/// The second byte of a removed member's row key, after [`CLUSTER`].
const REMOVED: u8 = 0x01;
/// The second byte of the bump mark's row key, after [`CLUSTER`].
const BUMP_MARK: u8 = 0x02;
/// The second byte of the row key of the archive's settings, after [`CLUSTER`].
const ARCHIVE: u8 = 0x03;
/// The second byte of the row key of the prefix quotas, after [`CLUSTER`].
const QUOTAS: u8 = 0x04;
/// The second byte of the row key of the restores' state, after [`CLUSTER`].
const RESTORE: u8 = 0x05;
/// The second byte of the row key of the settings that override flags, after [`CLUSTER`].
const OVERRIDES: u8 = 0x06;

/// A separate set of records and values. Each online restore fills a new bank, while clients still use the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bank(pub(super) u32);

impl Bank {
    /// The bank of a store that was never restored online. Its row keys have no prefix.
    pub(super) const FIRST: Self = Self(0);
    const PREFIX_BYTES: usize = 5;

    /// Appends the bank's prefix and `tag` to `row`.
    #[inline]
    fn tag_into(self, tag: u8, row: &mut Vec<u8>) {
        if self != Self::FIRST {
            row.push(BANK);
            row.extend_from_slice(&self.0.to_be_bytes());
        }
        row.push(tag);
    }

    fn tag(self, tag: u8) -> Blob {
        let mut row = Vec::new();
        self.tag_into(tag, &mut row);
        row.into()
    }

    /// Returns a row key that lies between the rows of the previous bank and those of this one, which is not the first.
    pub(super) fn start(self) -> Blob {
        self.tag(0)
    }
}

/// Returns the range of the row keys in [`Bank::FIRST`].
pub(super) fn first_bank() -> (Blob, Blob) {
    (Bank::FIRST.tag(RECORD), Bank::FIRST.tag(LONG_VALUE + 1))
}

/// The global values of the state after the last applied batch.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub(super) struct Totals {
    /// The index of the last applied entry.
    pub(super) index: LogIndex,
    /// The term of the last applied entry.
    pub(super) term: Term,
    /// The store's revision.
    pub(super) revision: Revision,
    /// The compacted revision, or -1 before the first compaction.
    pub(super) floor: Revision,
    /// The number of live keys.
    pub(super) keys: u64,
    /// The running state hash.
    pub(super) hash: u64,
    pub(super) feature_level: FeatureLevel,
    /// The byte counts for the quota. See [`super::quota`].
    pub(super) logical_size: super::quota::LogicalSize,
}

/// This member's progress in physical compaction. It is not part of the replicated state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub(super) struct CompactionCursor {
    /// The floor with which the records of revision `main` were visited. Every record before (`main`, `sub`) has been
    /// visited with a floor at or above its own revision.
    pub(super) floor: Revision,
    pub(super) main: Revision,
    pub(super) sub: u32,
}

/// A lease without its ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub(super) struct LeaseRow {
    pub(super) ttl: Ttl,
    pub(super) remaining: Option<Ttl>,
}

/// A put or delete of one key, without the value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: Blob,
    /// The put, or `None` for a tombstone.
    pub(super) put: Option<Put>,
    /// In the first record of a revision, the cumulative logical bytes that a compaction at this revision frees (see
    /// [`super::quota`]). 0 in the other records.
    pub(super) removable: u64,
}

/// The metadata of a put, with the size and digest of its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Put {
    pub(super) meta: Meta,
    pub(super) value_bytes: u32,
    /// XXH3 of the value.
    pub(super) digest: u64,
}

/// The high four bits of a record's first byte are the format version, and the low four bits are flags.
const FORMAT: u8 = 0x10;
const FLAG_PUT: u8 = 0x01;
const FLAG_LEASE: u8 = 0x02;

impl Record {
    /// Encodes the record as:
    ///
    /// 1. One byte with the format and flags.
    /// 2. `removable` as LEB128.
    /// 3. For a put: the create revision, version and value size as LEB128, then the digest and the lease ID (if any)
    ///    as 8 little-endian bytes each.
    /// 4. The key.
    pub(super) fn encode(&self) -> Blob {
        let mut out = Vec::with_capacity(40 + self.key.len());
        self.encode_into(&mut out);
        Blob::from(out)
    }

    /// Appends the [encoded](Record::encode) record to `out`.
    pub(super) fn encode_into(&self, out: &mut Vec<u8>) {
        let lease = self.put.and_then(|put| put.meta.lease);
        out.push(FORMAT | if self.put.is_some() { FLAG_PUT } else { 0 } | if lease.is_some() { FLAG_LEASE } else { 0 });
        leb128(self.removable, out);
        if let Some(put) = &self.put {
            leb128(put.meta.create.0.cast_unsigned(), out);
            leb128(put.meta.version.cast_unsigned(), out);
            leb128(u64::from(put.value_bytes), out);
            out.extend_from_slice(&put.digest.to_le_bytes());
        }
        if let Some(lease) = lease {
            out.extend_from_slice(&lease.0.to_le_bytes());
        }
        out.extend_from_slice(&self.key);
    }

    /// Decodes a record, or returns `None` if `row` is malformed. The record's key shares memory with `row`.
    pub(super) fn decode(mut row: Blob) -> Option<Self> {
        let mut rest = &row[..];
        let first = rest.try_get_u8().ok()?;
        let removable = take_leb128(&mut rest)?;
        if first & !(FLAG_PUT | FLAG_LEASE) != FORMAT || first & (FLAG_PUT | FLAG_LEASE) == FLAG_LEASE {
            return None;
        }
        let mut put = None;
        if first & FLAG_PUT != 0 {
            let create = Revision(take_leb128(&mut rest)?.cast_signed());
            let version = take_leb128(&mut rest)?.cast_signed();
            let value_bytes = u32::try_from(take_leb128(&mut rest)?).ok()?;
            let digest = rest.try_get_u64_le().ok()?;
            let mut lease = None;
            if first & FLAG_LEASE != 0 {
                lease = Some(LeaseId(rest.try_get_i64_le().ok()?)).filter(|lease| lease.0 != 0);
                lease?;
            }
            put = Some(Put { meta: Meta { create, version, lease }, value_bytes, digest });
        }
        let start = row.len() - rest.len();
        row.0.advance(start);
        (!row.is_empty()).then_some(Self { key: row, put, removable })
    }
}

#[inline]
pub(super) fn leb128(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }
    out.push(number.to_le_bytes()[0]);
}

#[inline]
pub(super) fn take_leb128(from: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = from.try_get_u8().ok()?;
        let bits = u64::from(byte & 0x7f);
        if bits << shift >> shift != bits {
            return None;
        }
        number |= bits << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

pub(super) fn totals() -> Blob {
    Blob(Bytes::from_static(&[TOTALS]))
}

pub(super) fn compaction_cursor() -> Blob {
    Blob(Bytes::from_static(&[COMPACTION_CURSOR]))
}

pub(super) fn lease(id: LeaseId) -> Blob {
    tagged(LEASE, &id.0.to_be_bytes())
}

pub(super) fn member(id: NodeId) -> Blob {
    tagged(MEMBER, &id.0.to_be_bytes())
}

pub(super) fn removed(id: NodeId) -> Blob {
    let mut rest = [REMOVED; 9];
    rest[1..].copy_from_slice(&id.0.to_be_bytes());
    tagged(CLUSTER, &rest)
}

pub(super) fn window(id: NodeId, boot: BootId) -> Blob {
    let mut rest = [0; 16];
    rest[..8].copy_from_slice(&id.0.to_be_bytes());
    rest[8..].copy_from_slice(&boot.0.to_be_bytes());
    tagged(WINDOW, &rest)
}

pub(super) fn retired(id: NodeId) -> Blob {
    tagged(RETIRED, &id.0.to_be_bytes())
}

pub(super) fn user(name: &str) -> Blob {
    tagged(USER, name.as_bytes())
}

pub(super) fn role(name: &str) -> Blob {
    tagged(ROLE, name.as_bytes())
}

pub(super) fn auth() -> Blob {
    Blob(Bytes::from_static(&[AUTH]))
}

/// Returns an alarm's row key. NOSPACE and CORRUPT use etcd's numbers.
pub(super) fn alarm(alarm: Alarm) -> Blob {
    let (kind, incarnation) = match alarm.kind {
        AlarmKind::NoSpace => (1, None),
        AlarmKind::Corrupt => (2, None),
        AlarmKind::Excluded(incarnation) => (3, Some(incarnation)),
    };
    let mut rest = Vec::with_capacity(17);
    rest.push(kind);
    rest.extend_from_slice(&alarm.member.0.to_be_bytes());
    rest.extend(incarnation.iter().flat_map(|incarnation| incarnation.0.to_be_bytes()));
    tagged(ALARM, &rest)
}

pub(super) fn downgrade() -> Blob {
    Blob(Bytes::from_static(&[DOWNGRADE]))
}

pub(super) fn archive() -> Blob {
    Blob(Bytes::from_static(&[CLUSTER, ARCHIVE]))
}

pub(super) fn quotas() -> Blob {
    Blob(Bytes::from_static(&[CLUSTER, QUOTAS]))
}

pub(super) fn restore() -> Blob {
    Blob(Bytes::from_static(&[CLUSTER, RESTORE]))
}

pub(super) fn overrides() -> Blob {
    Blob(Bytes::from_static(&[CLUSTER, OVERRIDES]))
}

pub(super) fn items(bank: Bank, sequence: u64) -> Blob {
    [&bank.tag(ITEMS)[..], &sequence.to_be_bytes()].concat().into()
}

pub(super) fn bump_mark() -> Blob {
    Blob(Bytes::from_static(&[CLUSTER, BUMP_MARK]))
}

pub(super) fn record(bank: Bank, main: Revision, sub: u32) -> Blob {
    let mut key = Vec::with_capacity(Bank::PREFIX_BYTES + 13);
    record_into(bank, main, sub, &mut key);
    Blob::from(key)
}

/// Appends the row key of the record at (`main`, `sub`) to `out`.
pub(super) fn record_into(bank: Bank, main: Revision, sub: u32, out: &mut Vec<u8>) {
    bank.tag_into(RECORD, out);
    revision(main, sub, out);
}

/// Returns the row key for the value of the put of `key` at (`main`, `sub`).
pub(super) fn value(bank: Bank, key: &[u8], main: Revision, sub: u32) -> Blob {
    let mut row = Vec::with_capacity(Bank::PREFIX_BYTES + 1 + key.len() + 2 + 12);
    value_into(bank, key, main, sub, &mut row);
    Blob::from(row)
}

/// Writes the row key of a put's value into `row`, replacing its contents. Returns whether the row is sorted by `key`,
/// which is not the case for long keys.
pub(super) fn value_into(bank: Bank, key: &[u8], main: Revision, sub: u32, row: &mut Vec<u8>) -> bool {
    row.clear();
    bank.tag_into(VALUE, row);
    let fits = escape(key, row);
    if !fits {
        row.clear();
        bank.tag_into(LONG_VALUE, row);
    }
    revision(main, sub, row);
    fits
}

/// Returns the main and sub revision in the row key of a value.
pub(super) fn parse_value(row: &[u8]) -> Option<(Revision, u32)> {
    parse_place(row.last_chunk::<12>()?)
}

/// Returns ascending row keys that enclose all values. They divide the values at the short, ascending `keys`, and where the
/// values of long keys begin.
pub(super) fn value_bounds(bank: Bank, keys: &[Vec<u8>]) -> Vec<Blob> {
    let inner = keys.iter().map(|key| value(bank, key, Revision(0), 0));
    let long = [LONG_VALUE, LONG_VALUE + 1].map(|tag| bank.tag(tag));
    [bank.tag(VALUE)].into_iter().chain(inner).chain(long).collect()
}

/// Whether the rows of the values of `key` are sorted by key, which is not the case for long keys.
pub(super) fn is_sorted_by_key(bank: Bank, key: &[u8]) -> bool {
    key.len() < ROW_KEY_BYTES_MAX / 4 || value_into(bank, key, Revision(0), 0, &mut Vec::new())
}

/// Appends the escaped `key` to `row`. Stops and returns `false` if the result is too long for a row key.
fn escape(key: &[u8], row: &mut Vec<u8>) -> bool {
    for part in key.split_inclusive(|byte| *byte == 0) {
        row.extend_from_slice(part);
        if part.ends_with(&[0]) {
            row.push(0xff);
        }
        if row.len() > ROW_KEY_BYTES_MAX - 2 - 12 {
            return false;
        }
    }
    row.extend_from_slice(&[0, 0]);
    true
}

fn revision(main: Revision, sub: u32, row: &mut Vec<u8>) {
    row.extend_from_slice(&main.0.to_be_bytes());
    row.extend_from_slice(&sub.to_be_bytes());
}

fn tagged(tag: u8, rest: &[u8]) -> Blob {
    let mut key = Vec::with_capacity(1 + rest.len());
    key.push(tag);
    key.extend_from_slice(rest);
    Blob::from(key)
}

/// The kind of rows that [`all`] visits.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Leases,
    Members,
    Windows,
    Retired,
    Users,
    Roles,
    Alarms,
    Removed,
    Any,
}

/// Calls `visit` for every row of a kind, with the row key (without its first byte) and the value.
pub(super) fn all(rows: &dyn Rows, kind: Kind, mut visit: impl FnMut(&[u8], Blob) -> core::ops::ControlFlow<()>) {
    let (from, to) = match kind {
        Kind::Leases => (LEASE, LEASE + 1),
        Kind::Members => (MEMBER, MEMBER + 1),
        Kind::Windows => (WINDOW, WINDOW + 1),
        Kind::Retired => (RETIRED, RETIRED + 1),
        Kind::Users => (USER, USER + 1),
        Kind::Roles => (ROLE, ROLE + 1),
        Kind::Alarms => (ALARM, ALARM + 1),
        Kind::Removed => {
            return rows.scan(&[CLUSTER, REMOVED], &[CLUSTER, REMOVED + 1], &mut |key, value| visit(&key[1..], value));
        }
        Kind::Any => (0, 0xff),
    };
    rows.scan(&[from], &[to], &mut |key, value| visit(&key[1..], value));
}

/// Splits the records into consecutive row key ranges. They have roughly equal sizes if the backend can divide its rows,
/// and otherwise cover equally many revisions up to `newest`.
pub(super) fn record_ranges(rows: &dyn Rows, bank: Bank, newest: Revision) -> Vec<(Blob, Blob)> {
    const PARTS: i64 = 16;
    /// A part with fewer revisions is not worth a job of its own.
    const PART_MIN: i64 = 1000;
    let (from, to) = (bank.tag(RECORD), bank.tag(RECORD + 1));
    let mut bounds = rows.divide(&from, &to);
    if bounds.is_empty() && newest.0 >= PARTS * PART_MIN {
        bounds = (1..PARTS).map(|part| record(bank, Revision(newest.0 / PARTS * part), 0)).collect();
    }
    bounds.insert(0, from);
    bounds.push(to);
    bounds.windows(2).map(|range| (range[0].clone(), range[1].clone())).collect()
}

/// Calls `visit` for every record from (`main`, `sub`) onwards.
pub(super) fn records_from(
    rows: &dyn Rows,
    bank: Bank,
    (main, sub): (Revision, u32),
    visit: &mut dyn FnMut(&[u8], Blob) -> core::ops::ControlFlow<()>,
) {
    rows.scan(&record(bank, main, sub), &bank.tag(RECORD + 1), visit);
}

/// Parses the revision from a record's row key.
pub(super) fn parse_record(key: &[u8]) -> Option<(Revision, u32)> {
    let ([RECORD, place @ ..] | [BANK, _, _, _, _, RECORD, place @ ..]) = key else { return None };
    parse_place(place)
}

fn parse_place(key: &[u8]) -> Option<(Revision, u32)> {
    let (main, sub) = key.split_first_chunk::<8>()?;
    Some((Revision(i64::from_be_bytes(*main)), u32::from_be_bytes(sub.try_into().ok()?)))
}

/// Parses the member ID and boot ID from a deduplication window's row key, given without its first byte.
pub(super) fn parse_window(key: &[u8]) -> Option<(NodeId, BootId)> {
    let (id, boot) = key.split_first_chunk::<8>()?;
    Some((NodeId(u64::from_be_bytes(*id)), BootId(parse_id(boot)?)))
}

/// Parses an alarm's row key, given without its first byte.
pub(super) fn parse_alarm(key: &[u8]) -> Option<Alarm> {
    let (kind, rest) = key.split_first()?;
    let (member, incarnation) = rest.split_first_chunk()?;
    let kind = match (kind, incarnation) {
        (1, []) => AlarmKind::NoSpace,
        (2, []) => AlarmKind::Corrupt,
        (3, incarnation) => AlarmKind::Excluded(Incarnation(parse_id(incarnation)?)),
        _ => return None,
    };
    Some(Alarm { kind, member: NodeId(u64::from_be_bytes(*member)) })
}

/// Parses the ID from a removed member's row key, given without its first byte.
pub(super) fn parse_removed(key: &[u8]) -> Option<u64> {
    parse_id(key.strip_prefix(&[REMOVED])?)
}

/// Parses the ID from the row key of a lease, a member or a list of retired boots, given without its first byte.
pub(super) fn parse_id(key: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(key.try_into().ok()?))
}

pub(super) fn write(key: Blob, value: Blob) -> RowWrite {
    RowWrite { key, value: Some(value) }
}

pub(super) fn remove(key: Blob) -> RowWrite {
    RowWrite { key, value: None }
}

#[cfg(test)]
mod tests {
    use alloc::format;
    use alloc::string::String;
    use alloc::vec;

    use proptest::prelude::*;

    use super::super::User;
    use super::super::auth::{AuthRow, RoleRow};
    use super::super::quota::LogicalSize;
    use super::*;
    use crate::auth::{Allows, AuthRevision, Permission};
    use crate::format::codec;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn any_record() -> impl Strategy<Value = Record> {
        let lease = proptest::option::of(any::<i64>().prop_filter("no lease", |id| *id != 0).prop_map(LeaseId));
        let meta = (1..=i64::MAX, 1..=i64::MAX, lease);
        let meta = meta.prop_map(|(create, version, lease)| Meta { create: Revision(create), version, lease });
        let put = (meta, any::<u32>(), any::<u64>());
        let put = put.prop_map(|(meta, value_bytes, digest)| Put { meta, value_bytes, digest });
        let key = proptest::collection::vec(any::<u8>(), 1..20).prop_map(Blob::from);
        (key, proptest::option::of(put), any::<u64>()).prop_map(|(key, put, removable)| Record { key, put, removable })
    }

    proptest! {
        #[test]
        fn records_are_read_as_they_were_written_and_never_in_part(record in any_record()) {
            let row = record.encode();
            prop_assert_eq!(Record::decode(row.clone()), Some(record.clone()));
            for len in 0..row.len() - record.key.len() {
                prop_assert_eq!(Record::decode(Blob(row.0.slice(..len))), None);
            }
        }

        #[test]
        fn any_bytes_are_a_record_or_refused(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
            if let Some(record) = Record::decode(Blob::from(bytes)) {
                prop_assert_eq!(Record::decode(record.encode()), Some(record));
            }
        }

        /// Includes keys that are prefixes of each other, and keys that contain the escape bytes.
        #[test]
        fn value_rows_stand_in_the_order_of_key_then_revision(
            a in proptest::collection::vec(prop_oneof![Just(0_u8), Just(1), Just(0xfe), Just(0xff)], 1..5),
            b in proptest::collection::vec(prop_oneof![Just(0_u8), Just(1), Just(0xfe), Just(0xff)], 1..5),
            revisions in (2_i64..300, 2_i64..300, 0_u32..3, 0_u32..3),
        ) {
            let (main_a, main_b, sub_a, sub_b) = revisions;
            let rows = value(Bank::FIRST, &a, Revision(main_a), sub_a).cmp(&value(Bank::FIRST, &b, Revision(main_b), sub_b));
            prop_assert_eq!(rows, (&a, main_a, sub_a).cmp(&(&b, main_b, sub_b)));
        }
    }

    #[test]
    fn rows_keep_their_bytes() {
        let keys = [
            (totals(), "01"),
            (compaction_cursor(), "02"),
            (lease(LeaseId(7)), "03 0000000000000007"),
            (lease(LeaseId(-7)), "03 fffffffffffffff9"),
            (member(NodeId(1)), "04 0000000000000001"),
            (window(NodeId(1), BootId(2)), "05 0000000000000001 0000000000000002"),
            (retired(NodeId(1)), "06 0000000000000001"),
            (user("u"), "07 75"),
            (role("r"), "08 72"),
            (auth(), "09"),
            (alarm(Alarm { kind: AlarmKind::NoSpace, member: NodeId(1) }), "0a 01 0000000000000001"),
            (alarm(Alarm { kind: AlarmKind::Corrupt, member: NodeId(0) }), "0a 02 0000000000000000"),
            (
                alarm(Alarm { kind: AlarmKind::Excluded(Incarnation(9)), member: NodeId(1) }),
                "0a 03 0000000000000001 0000000000000009",
            ),
            (downgrade(), "0b"),
            (archive(), "0c 03"),
            (quotas(), "0c 04"),
            (record(Bank::FIRST, Revision(258), 3), "10 0000000000000102 00000003"),
            (record(Bank(7), Revision(258), 3), "40 00000007 10 0000000000000102 00000003"),
            (value(Bank(7), b"a", Revision(258), 3), "40 00000007 20 61 0000 0000000000000102 00000003"),
            (value(Bank(7), &vec![b'x'; 65_516], Revision(258), 3), "40 00000007 21 0000000000000102 00000003"),
            (items(Bank(7), 9), "40 00000007 01 0000000000000009"),
            (restore(), "0c 05"),
            (overrides(), "0c 06"),
            (value(Bank::FIRST, b"a\0b", Revision(258), 3), "20 61 00ff 62 0000 0000000000000102 00000003"),
            (value(Bank::FIRST, &vec![b'x'; 65_521], Revision(258), 3), "21 0000000000000102 00000003"),
        ];
        for (key, bytes) in keys {
            assert_eq!(hex(&key), bytes.replace(' ', ""));
        }
        let meta = Meta { create: Revision(300), version: 2, lease: None };
        let put = Put { meta, value_bytes: 5, digest: 0x0102_0304_0506_0708 };
        let leased = Put { meta: Meta { lease: Some(LeaseId(9)), ..meta }, ..put };
        let of = |put, removable| Record { key: "k".into(), put, removable };
        let records = [
            (of(None, 300), "10 ac02 6b"),
            (of(Some(put), 0), "11 00 ac02 02 05 0807060504030201 6b"),
            (of(Some(leased), 1), "13 01 ac02 02 05 0807060504030201 0900000000000000 6b"),
        ];
        for (record, bytes) in records {
            assert_eq!(hex(&record.encode()), bytes.replace(' ', ""), "{record:?}");
        }
        let mut logical_size = LogicalSize::default();
        logical_size.put(1, 2);
        logical_size.supersede(1, 2);
        logical_size.tombstone(1);
        let totals = Totals {
            index: LogIndex(300),
            term: Term(2),
            revision: Revision(5),
            floor: Revision(-1),
            keys: 3,
            hash: u64::MAX,
            feature_level: FeatureLevel(1),
            logical_size,
        };
        let encoded = codec::encode(&totals);
        assert_eq!(hex(&encoded), "01 fb2c01 02 0a 01 03 fdffffffffffffffff 01 84 43 41 00".replace(' ', ""));
        assert_eq!(codec::decode_copying::<Totals>(&encoded).unwrap(), totals);
        let user = User { password: Some("h".into()), no_password: false, roles: ["r".into(), "root".into()].into() };
        assert_eq!(hex(&codec::encode(&user)), "01 01 0168 00 02 0172 04726f6f74".replace(' ', ""));
        let role: RoleRow = vec![Permission { allows: Allows::Write, key: "a".into(), range_end: Blob::EMPTY }];
        assert_eq!(hex(&codec::encode(&role)), "01 01 01 0161 00".replace(' ', ""));
        let auth = AuthRow { enabled: true, revision: AuthRevision(300) };
        assert_eq!(hex(&codec::encode(&auth)), "01 01 fb2c01".replace(' ', ""));
        let lease = LeaseRow { ttl: Ttl(60), remaining: Some(Ttl(30)) };
        assert_eq!(hex(&codec::encode(&lease)), "01 78 01 3c".replace(' ', ""));
        assert_eq!(
            hex(&codec::encode(&CompactionCursor { floor: Revision(6), main: Revision(5), sub: 1 })),
            "01 0c 0a 01".replace(' ', "")
        );
    }

    #[test]
    fn keys_of_any_length_have_a_row_that_a_backend_can_store() {
        for len in [1, 32_000, 32_761, 65_520, 65_521, 65_535, 65_536, 1 << 20] {
            for byte in [0, b'x'] {
                let row = value(Bank::FIRST, &vec![byte; len], Revision(i64::MAX), u32::MAX);
                assert!(row.len() <= ROW_KEY_BYTES_MAX, "{len} bytes of {byte}: {} bytes", row.len());
            }
        }
        assert_eq!(value(Bank::FIRST, &[b'x'; 65_520], Revision(2), 0).len(), ROW_KEY_BYTES_MAX);
        assert_eq!(value(Bank::FIRST, &[0; 32_760], Revision(2), 0).len(), ROW_KEY_BYTES_MAX);
    }
}
