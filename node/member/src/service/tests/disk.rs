//! Runs the decisions of [`crate::space`] against a model of a small disk.

use std::time::Duration;

use std::ops::ControlFlow;

use quorate_core::replica::space::Room;
use quorate_core::rng::Rng;
use quorate_core::rows::{DiskUsage, Rows};

use super::*;
use crate::space::{BackupLimit, Monitor, ends_transfer, is_short};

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
        DiskUsage { free_bytes, table_bytes: self.tables, transient_bytes: self.kept, ..DiskUsage::default() }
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
            if is_short(disk.disk_usage(), cost) {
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

fn usage(free: u64) -> DiskUsage {
    Disk { capacity: (400 + free) * MIB, tables: 400 * MIB, kept: 0 }.disk_usage()
}

#[test]
fn a_shortage_ends_with_space_to_spare_or_after_a_while() {
    use Room::{Enough, Full, Short};
    let mut monitor = Monitor::default();
    for (free, room) in [(628, Enough), (627, Short), (643, Short), (644, Enough), (15, Full), (31, Full), (32, Short)]
    {
        assert_eq!(monitor.classify(usage(free), 400 * MIB).room, room, "{free} MiB");
    }
    assert_eq!(monitor.classify(usage(419), 400 * MIB).fitting_bytes, 300 * MIB);
    assert_eq!((0..99).filter(|_| monitor.classify(usage(628), 400 * MIB).room == Short).count(), 49);
    assert_eq!(monitor.classify(DiskUsage::default(), 400 * MIB).room, Enough);
}

#[test]
fn a_member_is_not_short_while_it_reclaims_enough_space() {
    for (live, is_reclaiming, checks) in [(100, true, 99), (100, false, 15), (300, true, 0)] {
        let (mut monitor, usage) = (Monitor::default(), DiskUsage { is_reclaiming, ..usage(300) });
        let with_room = (0..99).filter(|_| monitor.classify(usage, live * MIB).room == Room::Enough).count();
        assert_eq!(with_room, checks, "{live} {is_reclaiming}");
    }
}
