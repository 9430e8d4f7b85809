//! The power fails while a member discards its log. Whichever files remain, the member must not start as a new member.

use crate::devices::disk::SimDisk;
use quorate_core::entry::{Configuration, Entry, HardState, Payload, Record, RecoveryState};
use quorate_core::format::wal::Damage;
use quorate_core::rng::Rng;
use quorate_core::{ClusterId, Incarnation, LogIndex, NodeId, Term};
use quorate_member::boot::{BootError, BootOptions, BootResult, OpenedLog, discard_log, open_log};
use quorate_member::disk::Disk as _;
use quorate_member::wal::{Options, Wal};

/// Segments with few records.
const OPTIONS: Options = Options { segment_bytes: 1_000 };

/// The only initial member of a cluster. If its disk is empty, it gets this incarnation.
fn only_member(incarnation: u64) -> BootOptions {
    BootOptions {
        cluster: ClusterId(1),
        member: NodeId(1),
        voters: vec![NodeId(1)],
        incarnation: Incarnation(incarnation),
        joins: false,
        active_configs: None,
    }
}

fn start(disk: &SimDisk, incarnation: u64) -> Result<OpenedLog<SimDisk>, BootError> {
    open_log(|| Ok(disk.clone()), OPTIONS, &only_member(incarnation))
}

/// The log of that member after the cluster has grown to three members, with `entries` more entries.
fn log_of_grown_cluster(entries: u64) -> SimDisk {
    let disk = SimDisk::new();
    let mut wal: Wal<SimDisk> = start(&disk, 1).unwrap().wal;
    let config =
        Configuration { voters: (1..=3).map(|id| (NodeId(id), Incarnation(id))).collect(), ..Configuration::default() };
    for index in (1..=1 + entries).map(LogIndex) {
        let payload =
            if index.0 == 1 { Payload::Config(config.clone()) } else { Payload::Command(vec![7; 100].into()) };
        let commit = LogIndex(index.0 - 1);
        let hard_state = HardState { term: Term(1), vote: None, commit };
        wal.append(&[Record::HardState(hard_state), Record::Entry(Entry { term: Term(1), index, payload })]).unwrap();
        wal.sync().unwrap();
    }
    disk
}

fn segments(disk: &SimDisk) -> usize {
    disk.clone().list().unwrap().iter().filter(|name| name.ends_with(".wal")).count()
}

/// Starts the member after an interrupted attempt to discard its log. It must have the old log, or be recovering.
/// Returns whether the log was discarded.
fn check(disk: &SimDisk, entries: u64, text: &str) -> bool {
    let booted = start(disk, 3).unwrap_or_else(|error| panic!("{text}: {error}"));
    let is_old = booted.recovered.identity.incarnation == Incarnation(1);
    if is_old {
        assert_eq!((booted.result, booted.recovered.entries.len() as u64), (BootResult::Opened, entries + 1), "{text}");
    } else {
        assert_eq!(booted.recovered.identity.recovery_state, RecoveryState::Recovering, "{text}");
        assert_eq!(booted.recovered.entries, [], "{text}");
    }
    let again = start(disk, 4).unwrap();
    assert_eq!((again.result, again.recovered), (BootResult::Opened, booted.recovered), "{text}: the result changed");
    !is_old
}

#[test]
fn a_power_cut_while_a_log_is_discarded_leaves_the_old_log_or_a_recovering_member() {
    for entries in [0, 30] {
        let (mut kept, mut discarded) = (0, 0);
        for changes in 0..30 {
            for seed in 0..20 {
                let (disk, rng) = (log_of_grown_cluster(entries), &mut Rng::new(seed));
                assert_eq!(segments(&disk) > 2, entries > 0);
                disk.set_crash_point(changes);
                let _ = discard_log(disk.clone(), OPTIONS, &only_member(2), Damage::Excluded);
                disk.power_cut(rng);
                // And again, while the member starts.
                disk.set_crash_point(rng.below(10) as u32);
                let _ = start(&disk, 2);
                disk.heal();
                disk.power_cut(rng);
                let text = format!("{entries} entries, after {changes} changes, seed {seed}");
                *(if check(&disk, entries, &text) { &mut discarded } else { &mut kept }) += 1;
            }
        }
        assert!(kept > 20 && discarded > 50, "{kept} {discarded}");
    }
}
