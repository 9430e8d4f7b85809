//! Runs the decisions of [`crate::space`] against a model of a small disk.

use std::time::Duration;

use std::ops::ControlFlow;

use quorate_core::replica::space::Room;
use quorate_core::rows::{DiskUsage, Rows};

use super::*;
use crate::space::{BackupLimit, Monitor, ends_transfer, margin_bytes, warning_bytes};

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
        DiskUsage {
            free_bytes,
            margin_bytes: margin_bytes(self.capacity),
            table_bytes: self.tables,
            transient_bytes: self.kept,
            ..DiskUsage::default()
        }
    }

    fn kept_bytes(&self) -> u64 {
        self.kept
    }
}

#[test]
fn a_backup_is_canceled_only_if_it_keeps_much_or_nears_the_margin() {
    let view = TestMember::new().store.view();
    for (tables, kept, continues) in
        [(100, 256, true), (100, 258, false), (3700, 100, true), (3700, 110, false), (3980, 16, true)]
    {
        let disk = Disk { capacity: 4000 * MIB, tables: tables * MIB, kept: kept * MIB };
        assert_eq!(BackupLimit::new(&disk, &view).check(&disk, &view, Duration::MAX).is_ok(), continues, "{disk:?}");
    }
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
    Disk { capacity: (4000 + free) * MIB, tables: 4000 * MIB, kept: 0 }.disk_usage()
}

#[test]
fn a_shortage_ends_with_space_to_spare_or_after_a_while() {
    use Room::{Enough, Full, Short};
    let mut monitor = Monitor::default();
    for (free, room) in [(128, Enough), (127, Short), (143, Short), (144, Enough), (63, Full), (79, Full), (80, Short)]
    {
        assert_eq!(monitor.classify(usage(free), 400 * MIB).room, room, "{free} MiB");
    }
    assert_eq!(monitor.classify(usage(0), 400 * MIB).replaceable_bytes, None);
    assert_eq!(monitor.classify(usage(44), 400 * MIB).replaceable_bytes, Some(usage(44).table_bytes));
    assert_eq!((0..99).filter(|_| monitor.classify(usage(128), 400 * MIB).room == Short).count(), 49);
    assert_eq!(monitor.classify(DiskUsage::default(), 400 * MIB).room, Enough);
}

#[test]
fn a_small_disk_has_a_small_margin_that_is_checked_often() {
    let (mut monitor, usage) =
        (Monitor::default(), Disk { capacity: 150 * MIB, tables: 125 * MIB, kept: 0 }.disk_usage());
    assert_eq!(monitor.classify(usage, 125 * MIB).room, Room::Enough);
    assert!(monitor.interval() < Duration::from_millis(10) && usage.free_bytes < Some(warning_bytes(usage)));
}

#[test]
fn a_member_that_cannot_flush_is_short_whatever_the_free_space() {
    let disk = Monitor::default().classify(DiskUsage { is_blocked: true, ..usage(9000) }, MIB);
    assert!(disk.room == Room::Short && disk.needed_bytes > disk.free_bytes);
}
