//! Runs the decisions of [`crate::space`] against a model of a small disk.

use std::time::Duration;

use std::ops::ControlFlow;

use quorate_core::rng::Rng;
use quorate_core::rows::{DiskUsage, Rows};

use super::*;
use crate::service::disk::Monitor;
use crate::space::{BackupLimit, ends_transfer};

const MIB: u64 = 1 << 20;

/// A disk with live tables, and with replaced tables that one reader keeps. The decisions read no rows.
#[derive(Debug)]
struct Disk {
    capacity: u64,
    tables: u64,
    kept: u64,
}

impl Rows for Disk {
    fn get(&self, _: &[u8]) -> Option<Blob> {
        None
    }

    fn scan(&self, _: &[u8], _: &[u8], _: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {}

    fn disk_usage(&self) -> DiskUsage {
        let free_bytes = Some(self.capacity - self.tables - self.kept);
        DiskUsage { free_bytes, table_bytes: self.tables, transient_bytes: self.kept, unflushed_bytes: 0 }
    }

    fn kept_bytes(&self) -> u64 {
        self.kept
    }
}

#[test]
fn a_merge_always_fits_and_a_stalled_backup_stays_bounded() {
    let member = TestMember::new();
    let (view, mut refusals, mut cancellations) = (member.store.view(), 0, 0);
    for seed in 0..100 {
        let mut rng = Rng::new(seed);
        let mut disk = Disk { capacity: (200 + rng.below(4000)) * MIB, tables: 0, kept: 0 };
        for _ in 0..500 {
            let cost = 1 + rng.below(8 * MIB);
            if member.with_state(|state| ServerState { rows: &disk, ..*state }.is_beyond_quota(cost)) {
                assert!(3 * disk.tables + 140 * MIB > disk.capacity, "seed {seed}: a false alarm with {disk:?}");
                (disk.tables, refusals) = (rng.below(disk.tables), refusals + 1);
            } else if rng.chance(1, 8) {
                disk.kept += rng.below(disk.tables + 1);
            } else {
                disk.tables += cost;
            }
            if BackupLimit::new(&disk, &view).check(&&disk, &view, Duration::MAX).is_err() {
                (disk.kept, cancellations) = (0, cancellations + 1);
            }
            assert!(2 * disk.tables + disk.kept < disk.capacity, "seed {seed}: no room to merge with {disk:?}");
            assert!(disk.kept <= 257 * MIB, "seed {seed}: {disk:?}");
        }
    }
    assert!(refusals > 0 && cancellations > 0);
}

/// Regression: a merge that removed many deleted rows canceled a backup that had just begun.
#[test]
fn a_prompt_backup_may_keep_the_tables_with_which_it_began_if_they_fit() {
    let view = TestMember::new().store.view();
    let limit = BackupLimit::new(&Disk { capacity: 10_000 * MIB, tables: 600 * MIB, kept: 0 }, &view);
    let merged = Disk { capacity: 10_000 * MIB, tables: 10 * MIB, kept: 600 * MIB };
    let continues = |disk: &Disk, seconds| limit.check(disk, &view, Duration::from_secs(seconds)).is_ok();
    assert!(continues(&merged, 29));
    assert!(!continues(&merged, 30));
    assert!(!continues(&Disk { kept: 900 * MIB, ..merged }, 1));
    assert!(!continues(&Disk { capacity: 650 * MIB, ..merged }, 1));
}

#[test]
fn a_transfer_that_makes_progress_may_keep_more_if_it_fits() {
    let view = TestMember::new().store.view();
    let disk = Disk { capacity: 10_000 * MIB, tables: 100 * MIB, kept: 1000 * MIB };
    assert!(ends_transfer(&disk, &view, MIB));
    assert!(!ends_transfer(&disk, &view, 50 * MIB));
    assert!(ends_transfer(&Disk { capacity: 1200 * MIB, ..disk }, &view, 50 * MIB));
}

#[test]
fn the_writes_of_other_members_raise_the_alarm_while_it_can_help() {
    for (free, is_raised) in [(1000 * MIB, false), (150 * MIB, true), (0, false)] {
        let (mut member, mut monitor) = (TestMember::new(), Monitor::default());
        let disk = Disk { capacity: 100 * MIB + free, tables: 100 * MIB, kept: 0 };
        let mut poll =
            |member: &TestMember| member.with_state(|state| monitor.poll(&ServerState { rows: &disk, ..*state }));
        assert_eq!((poll(&member), poll(&member)), (None, None), "the store has not grown");
        let (key, value) = ("k".into(), "v".into());
        member.apply(Command::Put(PutRequest {
            key,
            value,
            lease: None,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }));
        let raise = Command::RaiseAlarm(Alarm { kind: AlarmKind::NoSpace, member: OWN });
        let request = quorate_core::replica::io::Request::CommandBy(Author::Member, raise.into());
        assert_eq!(poll(&member), is_raised.then_some(request));
        assert_eq!(monitor.is_short(), is_raised);
    }
}
