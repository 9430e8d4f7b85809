//! `rows`: a member stores the rows that its state needs, and no others. A leftover row would waste space forever, and
//! its data might reappear after a restart.
//!
//! The expected number of rows of each kind follows from the log. Client reads check the contents of the rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use quorate_core::request::KeyRange;
use quorate_core::rows::Rows;
use quorate_core::{Blob, LogIndex, Revision, v2};
use quorate_jepsen::model::Change;

use super::{Oracle, Reference, Verdict};
use crate::devices::name::Name;

/// How many rows there are of a kind. The kinds are the first bytes of their keys (`core/src/store/rows.rs`); a revision
/// distinguishes the rows of changes and of values.
type Counts = BTreeMap<(u8, Revision), usize>;

/// The parts of a restore's chunks other than keys. Only a stage has such rows.
const ITEMS: u8 = 0x01;
const LEASE: u8 = 0x03;
const USER: u8 = 0x07;
const ROLE: u8 = 0x08;
const ALARM: u8 = 0x0a;
/// The rows of the v2 API have two kinds, and are counted together under the first.
const V2: u8 = 0x0d;
const RECORD: u8 = 0x10;
const VALUE: u8 = 0x20;
/// What the quota counts for a change beyond its key and value. (`core/src/store/quota.rs`)
const RECORD_BYTES: usize = 64;
/// What the quota counts for a lease. (`core/src/store/lease.rs`)
const LEASE_BYTES: u64 = 64;
/// The first byte of the rows that restores have written. The number of their bank and their own kind follow.
const BANK: u8 = 0x40;

impl Reference {
    /// Checks the rows of a member that has applied all entries up to `at` and has no pending removals.
    ///
    /// # Errors
    /// They are not those of the state after `at`. Nothing is compared unless that is the last committed entry.
    pub(crate) fn check_rows(&self, member: usize, at: LogIndex, logical_bytes: u64, rows: &dyn Rows) -> Verdict {
        if at != self.last_committed() {
            return Ok(());
        }
        let expected = self.logical_bytes();
        if logical_bytes != expected {
            let text = format!(
                "{member} counts {logical_bytes} logical bytes after {at}, the state has {expected}",
                member = Name(member)
            );
            return Err(Oracle::Rows.violation(text));
        }
        let (found, expected) = (count(rows, self.restores.staged_bank()), self.expected_rows());
        let kinds = found.keys().chain(expected.keys());
        let differs = kinds.copied().find(|kind| found.get(kind) != expected.get(kind));
        let Some(kind @ (tag, revision)) = differs else { return Ok(()) };
        let number = |counts: &Counts| counts.get(&kind).copied().unwrap_or_default();
        let text = format!(
            "{member} stores {} rows of kind {tag:02x} at revision {revision} after {at}, compacted at {}; the state has {}",
            number(&found),
            self.model.compacted(),
            number(&expected),
            member = Name(member)
        );
        Err(Oracle::Rows.violation(text))
    }

    /// What the quota counts: all leases, the v2 nodes, all keys and values that can still be read, and the deletes after
    /// the compacted revision.
    fn logical_bytes(&self) -> u64 {
        let cost = |key: &Blob, value: usize| (key.len() + value + RECORD_BYTES) as u64;
        let (kv, compacted) = (self.model.kv(), self.model.compacted().max(Revision(1)));
        let mut bytes = self.model.leases().len() as u64 * LEASE_BYTES + self.v2.bytes();
        kv.visit(&KeyRange::From(Blob::copy(&[0])), compacted, |kv| bytes += cost(&kv.key, kv.value.len()));
        for change in (compacted.0 + 1..=kv.revision().0).flat_map(|revision| kv.changes(Revision(revision))) {
            bytes += cost(change.key(), if let Change::Put { kv, .. } = change { kv.value.len() } else { 0 });
        }
        bytes
    }

    fn expected_rows(&self) -> Counts {
        let mut counts = Counts::new();
        let mut add = |tag, revision, number| {
            if number > 0 {
                *counts.entry((tag, revision)).or_default() += number;
            }
        };
        let none = Revision(0);
        add(LEASE, none, self.model.leases().len());
        add(USER, none, self.monitor.users.len());
        add(ROLE, none, self.monitor.roles.len());
        add(ALARM, none, self.alarms.len());
        add(V2, none, self.v2.rows());
        let (kv, compacted) = (self.model.kv(), self.model.compacted().max(Revision(1)));
        // What a read of the compacted revision sees, and the deletes that this one has made.
        kv.visit(&KeyRange::From(Blob::copy(&[0])), compacted, |kv| {
            add(RECORD, kv.mod_revision, 1);
            add(VALUE, kv.mod_revision, 1);
        });
        let is_last_delete =
            |change: &&Change| matches!(change, Change::Delete { .. }) && kv.get(change.key(), compacted).is_none();
        let deleted: BTreeSet<&Blob> = kv.changes(compacted).iter().filter(is_last_delete).map(Change::key).collect();
        add(RECORD, compacted, deleted.len());
        for revision in compacted.0 + 1..=kv.revision().0 {
            let changes = kv.changes(Revision(revision));
            add(RECORD, Revision(revision), changes.len());
            add(VALUE, Revision(revision), changes.iter().filter(|it| matches!(it, Change::Put { .. })).count());
        }
        counts
    }
}

/// Counts the rows, except for those in the bank of the `stage`.
fn count(rows: &dyn Rows, stage: Option<u32>) -> Counts {
    let stage = stage.map(|number| [&[BANK], &number.to_be_bytes()[..]].concat());
    let stage = stage.as_deref();
    let mut counts = Counts::new();
    rows.scan(&[LEASE], &[BANK + 1], &mut |key, _| {
        let (bank, key) = key.split_at(if key[0] == BANK { 5 } else { 0 });
        if Some(bank) == stage {
            return ControlFlow::Continue(());
        }
        // The key of a value ends with its revision.
        let revision = match key[0] {
            RECORD => &key[1..9],
            VALUE.. => &key[key.len() - 12..key.len() - 4],
            _ => &[0; 8],
        };
        let revision = Revision(i64::from_be_bytes(revision.try_into().expect("eight bytes")));
        if matches!(key[0], ITEMS | LEASE | USER | ROLE | ALARM | RECORD | VALUE..) {
            *counts.entry((key[0].min(VALUE), revision)).or_default() += 1;
        } else if v2::is_row(key) {
            *counts.entry((V2, revision)).or_default() += 1;
        }
        ControlFlow::Continue(())
    });
    counts
}

#[cfg(test)]
mod tests {
    use quorate_core::auth::Author;
    use quorate_core::command::{Command, Origin};
    use quorate_core::entry::{Entry, Payload};
    use quorate_core::format::codec;
    use quorate_core::operation::Proposal;
    use quorate_core::request::PutRequest;
    use quorate_core::rows::{MemRows, RowWrite};
    use quorate_core::{BootId, NodeId, Term};

    use super::*;

    /// The key "a" is put at revisions 2 and 3, and then 3 is compacted.
    fn log() -> Reference {
        let put = |value: &'static str| Command::Put(PutRequest::new("a", value));
        let mut reference = Reference::new(None, false);
        for (index, command) in (1..).zip([put("1"), put("22"), Command::Compact { revision: Revision(3) }]) {
            let origin = Origin { member: NodeId(1), boot_id: BootId(1), sequence: index };
            let payload = Payload::Command(codec::encode(&Proposal::new(origin.into(), command, Author::Nobody)));
            reference.check_commit(0, &[Entry { term: Term(1), index: LogIndex(index), payload }]).unwrap();
        }
        reference
    }

    /// The rows of a change of "a" at this revision.
    fn rows_of(revision: u8) -> [RowWrite; 2] {
        let at = [0, 0, 0, 0, 0, 0, 0, revision, 0, 0, 0, 0];
        let row = |key: Vec<u8>| RowWrite { key: Blob::from(key), value: Some("x".into()) };
        [row([&[RECORD], &at[..]].concat()), row([&[VALUE, b'a', 0, 0], &at[..]].concat())]
    }

    #[test]
    fn a_row_that_compaction_has_left_is_a_violation() {
        let (reference, mut rows) = (log(), MemRows::default());
        let check = |rows: &MemRows, bytes| reference.check_rows(0, LogIndex(3), bytes, rows);
        assert!(check(&rows, 67).is_err(), "the last value is missing");
        rows.write(&rows_of(3));
        assert_eq!(check(&rows, 67), Ok(()));
        assert!(check(&rows, 133).is_err(), "the quota counts the first value");
        rows.write(&rows_of(2)[1..]);
        assert_eq!(check(&rows, 67).unwrap_err().oracle, "rows");
        reference.check_rows(0, LogIndex(2), 0, &rows).unwrap();
    }
}
