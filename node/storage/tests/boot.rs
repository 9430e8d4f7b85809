//! How a member starts when the files of its log are damaged.

use std::assert_matches;
use std::path::Path;

use quorate_core::entry::{Configuration, Entry, HardState, Identity, Payload, Record, RecoveryState};
use quorate_core::{ClusterId, Generation, Incarnation, LogIndex, NodeId, Term};
use quorate_member::boot::{BootError, BootOptions, BootResult, OpenedLog, open_log};
use quorate_member::disk::Disk as _;
use quorate_member::wal::{self, Wal};
use quorate_storage::file_disk::FileDisk;

fn options(voters: u64, incarnation: u64) -> BootOptions {
    BootOptions {
        cluster: ClusterId(1),
        member: NodeId(1),
        voters: (1..=voters).map(NodeId).collect(),
        incarnation: Incarnation(incarnation),
        joins: false,
        active_configs: None,
    }
}

const OPTIONS: wal::Options = wal::Options { segment_bytes: 64 << 10 };

fn start(folder: &Path, voters: u64, incarnation: u64) -> Result<OpenedLog<FileDisk>, BootError> {
    open_log(|| FileDisk::new(folder), OPTIONS, &options(voters, incarnation))
}

fn names(folder: &Path) -> Vec<String> {
    let mut names = FileDisk::new(folder).unwrap().list().unwrap();
    names.sort();
    names
}

/// Synced entries, each committed by the next one, behind what the log holds.
fn write(wal: &mut Wal<FileDisk>, payloads: impl IntoIterator<Item = Payload>) {
    for payload in payloads {
        let commit = wal.last_index();
        wal.append(&[
            Record::HardState(HardState { commit, ..HardState::default() }),
            Record::Entry(Entry { term: Term(1), index: commit.next(), payload }),
        ])
        .unwrap();
        wal.sync().unwrap();
    }
}

fn command() -> Payload {
    Payload::Command("a command of some length".into())
}

fn voters(ids: std::ops::RangeInclusive<u64>) -> Configuration {
    let voters = ids.map(|id| (NodeId(id), Incarnation(6))).collect();
    Configuration { voters, ..Configuration::default() }
}

/// Flips a bit of the first `text` in a segment.
fn damage(folder: &Path, segment: &str, text: &[u8]) {
    let file = folder.join(segment);
    let mut bytes = std::fs::read(&file).unwrap();
    let at = bytes.windows(text.len()).position(|window| window == text).unwrap();
    bytes[at] ^= 1;
    std::fs::write(file, bytes).unwrap();
}

const FIRST: &str = "0000000000000001.wal";
/// The first bytes of a segment.
const MAGIC: &[u8] = b"QuorWAL";

/// A log with synced entries, the first of whose commands is then damaged.
fn damaged_log(folder: &Path, voters: u64) {
    damaged_log_of(folder, voters, Payload::Empty);
}

/// With `first` before all that, committed.
fn damaged_log_of(folder: &Path, voters: u64, first: Payload) {
    write(&mut start(folder, voters, 6).unwrap().wal, [first, command(), command()]);
    damage(folder, FIRST, b"a command");
}

/// What `told` makes of the log: whose it is then, and since when; `None` if it is refused, and left alone.
fn discarded(folder: &Path, told: &BootOptions) -> Option<Identity> {
    let before = names(folder);
    let booted = open_log(|| FileDisk::new(folder), OPTIONS, told);
    if booted.is_err() {
        assert_matches!(booted, Err(BootError::Damage(_)));
        assert_eq!(names(folder), before);
    }
    booted.ok().map(|booted| booted.recovered.identity)
}

#[test]
fn a_damaged_log_that_nobody_can_restore_stays_as_it_is() {
    for voters in [1, 2] {
        let folder = tempfile::tempdir().unwrap();
        damaged_log(folder.path(), voters);
        let before = names(folder.path());
        let error = start(folder.path(), voters, 7).unwrap_err().to_string();
        assert!(error.contains("file 0000000000000001.wal: damaged record at byte offset"), "{error}");
        assert_eq!(names(folder.path()), before);
    }
}

#[test]
fn a_damaged_log_that_others_can_restore_is_put_aside() {
    let folder = tempfile::tempdir().unwrap();
    damaged_log(folder.path(), 3);
    let booted = start(folder.path(), 3, 8).unwrap();
    assert_matches!(booted.result, BootResult::Discarded { aside: 1, .. });
    assert_eq!(booted.recovered.identity.recovery_state, RecoveryState::Recovering);
    assert_eq!(booted.recovered.identity.incarnation, Incarnation(8));
    assert_ne!(booted.recovered.generation, Generation::first(Incarnation(6)), "the old state is not its own");
    assert!(names(folder.path()).contains(&"0000000000000001.wal.damaged-1".to_owned()));
    let expected = booted.recovered.clone();
    drop(booted);
    assert_eq!(start(folder.path(), 3, 9).unwrap().recovered, expected, "the new incarnation lasts");
}

/// It has moved: its command line makes it another member, of another cluster.
#[test]
fn a_damaged_log_says_whose_it_is_whatever_the_command_line_says() {
    for (size, is_restorable) in [(1, false), (2, false), (3, true)] {
        let folder = tempfile::tempdir().unwrap();
        damaged_log(folder.path(), size);
        let moved = BootOptions { cluster: ClusterId(7), member: NodeId(9), ..options(size, 8) };
        let moved = BootOptions { voters: vec![NodeId(9), NodeId(2), NodeId(3)], ..moved };
        let recovery_state = RecoveryState::Recovering;
        let own = Identity { cluster: ClusterId(1), member: NodeId(1), incarnation: Incarnation(8), recovery_state };
        assert_eq!(discarded(folder.path(), &moved), is_restorable.then_some(own), "{size} voters");
    }
}

#[test]
fn a_log_with_unreadable_configurations_is_discarded_only_if_another_member_says_it_can_be_restored() {
    let asked = |voters: &[&[u64]]| {
        let sets = voters.iter().map(|ids| ids.iter().copied().map(NodeId).collect()).collect();
        BootOptions { cluster: ClusterId(7), member: NodeId(9), active_configs: Some(sets), ..options(3, 8) }
    };
    for segments in [1, 3] {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        // Three initial members, of whom one is left; and a bit of what said so has rotted.
        let mut wal = start(folder, 3, 6).unwrap().wal;
        write(&mut wal, [Payload::Config(voters(1..=1)), command()]);
        for _ in 1..segments {
            drop(wal);
            wal = start(folder, 3, 7).unwrap().wal;
            write(&mut wal, [command()]);
        }
        damage(folder, FIRST, MAGIC);
        assert_eq!(discarded(folder, &options(3, 8)), None);
        assert_eq!(discarded(folder, &asked(&[])), None);
        assert_eq!(discarded(folder, &asked(&[&[1, 2, 3, 4], &[1, 9]])), None);
        let member = if segments == 1 { NodeId(9) } else { NodeId(1) };
        let discarded = discarded(folder, &asked(&[&[1, 2, 3, 9]])).map(|identity| identity.member);
        assert_eq!(discarded, Some(member), "any header says whose it is");
    }
}

#[test]
fn a_configuration_behind_the_damage_counts() {
    for (last, is_restorable) in [(voters(1..=1), false), (voters(1..=3), true)] {
        let folder = tempfile::tempdir().unwrap();
        let mut wal = start(folder.path(), 3, 6).unwrap().wal;
        write(&mut wal, [command(), Payload::Config(last), Payload::Empty]);
        damage(folder.path(), FIRST, b"a command");
        assert_eq!(discarded(folder.path(), &options(3, 8)).is_some(), is_restorable);
    }
}

#[test]
fn an_unreadable_segment_does_not_matter_if_a_later_one_was_compacted() {
    for (size, is_restorable) in [(1, false), (3, true)] {
        let folder = tempfile::tempdir().unwrap();
        let mut wal = start(folder.path(), 5, 6).unwrap().wal;
        write(&mut wal, [command(), command()]);
        drop(wal);
        let mut wal = start(folder.path(), 5, 7).unwrap().wal;
        write(&mut wal, [command()]);
        let config = voters(1..=size);
        wal.append(&[Record::Compact { index: LogIndex(3), term: Term(1), config }]).unwrap();
        write(&mut wal, [command()]);
        damage(folder.path(), FIRST, MAGIC);
        assert_eq!(discarded(folder.path(), &options(5, 8)).is_some(), is_restorable, "{size}");
    }
}

/// An added voter is a learner inside until it has caught up.
#[test]
fn a_joined_member_discards_its_log_only_if_the_active_voters_can_restore_it() {
    let folder = tempfile::tempdir().unwrap();
    damaged_log(folder.path(), 3);
    let joined = |active_configs| BootOptions { joins: true, active_configs, ..options(0, 8) };
    let sets = |voters: &[&[u64]]| Some(voters.iter().map(|it| it.iter().copied().map(NodeId).collect()).collect());
    assert_eq!(discarded(folder.path(), &joined(None)), None);
    assert_eq!(discarded(folder.path(), &joined(sets(&[&[1, 2]]))), None);
    assert!(discarded(folder.path(), &joined(sets(&[&[1, 2, 3]]))).is_some());
    let folder = tempfile::tempdir().unwrap();
    damaged_log(folder.path(), 2);
    assert_eq!(discarded(folder.path(), &joined(sets(&[&[1, 2, 3]]))), None, "its log knows better");
}

#[test]
fn the_configuration_in_a_damaged_log_counts_and_not_the_command_line() {
    for (initial, grown) in [(3, 1), (1, 3)] {
        let folder = tempfile::tempdir().unwrap();
        let voters = (1..=grown).map(|id| (NodeId(id), Incarnation(6))).collect();
        let config = Configuration { voters, ..Configuration::default() };
        damaged_log_of(folder.path(), initial, Payload::Config(config));
        let booted = start(folder.path(), initial, 7);
        assert_eq!(booted.is_ok(), grown == 3, "{initial} initial members, then {grown}: {booted:?}");
    }
}
