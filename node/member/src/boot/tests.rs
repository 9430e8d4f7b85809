//! When a member may give up its log or its state. `node/storage/tests/boot.rs` tests damaged logs on real files.

use quorate_core::entry::{Configuration, Entry, Payload, RecoveryState};
use quorate_core::{ClusterId, Incarnation, Term};

use super::restorable::{can_discard, can_restore};
use super::*;
use crate::wal::tests::CrashDisk;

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

fn voters(ids: std::ops::RangeInclusive<u64>) -> Configuration {
    let voters = ids.map(|id| (NodeId(id), Incarnation(6))).collect();
    Configuration { voters, ..Configuration::default() }
}

/// Returns the contents of the new log of a cluster with this many voters.
fn new_log(voters: u64) -> Recovered {
    open_log(|| Ok(CrashDisk::default()), OPTIONS, &options(voters, 1)).unwrap().recovered
}

#[test]
fn a_learner_is_restored_by_one_other_voter_and_a_voter_by_two() {
    let of = |member: u64, voters: &[u64]| {
        let voters: Vec<NodeId> = voters.iter().copied().map(NodeId).collect();
        can_restore(voters.iter(), NodeId(member))
    };
    assert!(of(9, &[1]) && of(1, &[1, 2, 3]));
    assert!(!of(1, &[1, 2]) && !of(1, &[1]) && !of(9, &[]));
}

#[test]
fn a_member_counts_as_removed_once_that_entry_is_committed() {
    let mut recovered = new_log(2);
    let voters = |ids: &[u64]| ids.iter().map(|id| (NodeId(*id), Incarnation(1))).collect();
    let joint = Configuration { voters: voters(&[2]), outgoing: voters(&[1, 2]), ..Configuration::default() };
    let last = Configuration { voters: voters(&[2]), ..Configuration::default() };
    for (index, config) in [(1, joint), (2, last)] {
        let payload = Payload::Config(config);
        recovered.entries.push(Entry { term: Term(1), index: LogIndex(index), payload });
    }
    assert!(!is_removed(&recovered, LogIndex(1)), "the other one may need its vote");
    assert!(is_removed(&recovered, LogIndex(2)));
    recovered.entries.pop();
    assert!(!is_removed(&recovered, LogIndex(1)));
}

#[test]
fn the_log_of_a_cluster_of_one_is_kept_however_many_founded_it() {
    let boot = options(3, 1);
    let mut recovered = new_log(3);
    assert!(can_discard(&boot, &recovered));
    let voters = |ids: std::ops::RangeInclusive<u64>| ids.map(|id| (NodeId(id), Incarnation(1))).collect();
    for (index, (of, restorable)) in
        [(1..=2, false), (1..=1, false), (1..=5, true), (2..=2, true)].into_iter().enumerate()
    {
        let config = Configuration { voters: voters(of.clone()), ..Configuration::default() };
        let (index, payload) = (LogIndex(index as u64 + 1), Payload::Config(config));
        recovered.entries.push(Entry { term: Term(1), index, payload });
        recovered.hard_state.commit = index;
        assert_eq!(can_discard(&boot, &recovered), restorable, "{of:?}");
    }
    recovered.hard_state.commit = LogIndex(2);
    assert!(!can_discard(&boot, &recovered), "a configuration of one voter may be active");
    recovered.hard_state.commit = LogIndex(4);
    assert!(can_discard(&boot, &recovered));
    let asked = |voters: &[u64]| {
        let voters = voters.iter().copied().map(NodeId).collect();
        BootOptions { active_configs: Some(vec![voters]), ..boot.clone() }
    };
    assert!(can_discard(&asked(&[1, 2, 3]), &recovered));
    assert!(!can_discard(&asked(&[1, 2]), &recovered), "the member that was asked knows of two voters");
    assert!(!can_discard(&BootOptions { joins: true, ..boot.clone() }, &recovered), "somebody has to be asked");
}

#[test]
fn a_third_voter_counts_once_its_configuration_is_committed() {
    let boot = options(2, 1);
    let mut recovered = new_log(2);
    let voters = |ids: std::ops::RangeInclusive<u64>| ids.map(|id| (NodeId(id), Incarnation(1))).collect();
    let joint = Configuration { voters: voters(1..=3), outgoing: voters(1..=2), ..Configuration::default() };
    let last = Configuration { voters: voters(1..=3), ..Configuration::default() };
    for (index, config) in [(1, joint), (2, last)] {
        let payload = Payload::Config(config);
        recovered.entries.push(Entry { term: Term(1), index: LogIndex(index), payload });
    }
    for (commit, restorable) in [(0, false), (1, false), (2, true)] {
        recovered.hard_state.commit = LogIndex(commit);
        assert_eq!(can_discard(&boot, &recovered), restorable, "committed up to {commit}");
    }
}

#[test]
fn a_sound_log_without_its_state_is_kept_while_others_rely_on_it_and_can_restore_the_state() {
    let plan_of = |size: u64, recovery_state: RecoveryState, applied: u64| {
        let mut recovered = new_log(size);
        (recovered.identity.recovery_state, recovered.start_index) = (recovery_state, LogIndex(10));
        recovered.config = voters(1..=size);
        recovered.entries = vec![Entry { term: Term(1), index: LogIndex(11), payload: Payload::Empty }];
        plan(&options(size, 1), &recovered, LogIndex(applied))
    };
    let missing = |first, last| Damage::Missing { first: LogIndex(first), last: LogIndex(last) };
    for applied in [10, 11] {
        assert_eq!(plan_of(1, RecoveryState::Normal, applied), Ok(RecoveryPlan::Continue));
    }
    assert_eq!(plan_of(3, RecoveryState::Normal, 0), Ok(RecoveryPlan::KeepLog(missing(1, 10))));
    assert_eq!(
        plan_of(3, RecoveryState::Recovering, 0),
        Ok(RecoveryPlan::StartOver(missing(1, 10))),
        "nobody relies on it"
    );
    assert_eq!(
        plan_of(3, RecoveryState::Normal, 15),
        Ok(RecoveryPlan::StartOver(missing(12, 15))),
        "the log is not sound"
    );
    assert_eq!(plan_of(2, RecoveryState::Normal, 0), Err(missing(1, 10)), "nobody can restore it");
}

#[test]
fn entries_missing_between_log_and_state_are_noticed() {
    let mut recovered = new_log(1);
    recovered.start_index = LogIndex(10);
    recovered.entries = vec![Entry { term: Term(1), index: LogIndex(11), payload: Payload::Empty }];
    let plan = |applied| plan(&options(1, 1), &recovered, LogIndex(applied));
    assert_eq!(plan(10), Ok(RecoveryPlan::Continue));
    assert_eq!(plan(11), Ok(RecoveryPlan::Continue));
    let missing = |first, last| Err(Damage::Missing { first: LogIndex(first), last: LogIndex(last) });
    assert_eq!(plan(7), missing(8, 10));
    assert_eq!(plan(15), missing(12, 15));
}
