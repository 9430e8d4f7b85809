//! Healing ends every fault that a schedule file can contain, so no single fault is reported as a violation.

use crate::Scheduler::{Madsim, Queue};
use crate::devices::time::{MILLI, SECOND};
use crate::plan::swarm::{Choices, Setup};

fn expect_no_violation(mut setup: Setup, lines: &str) {
    setup.schedule = lines.lines().map(|line| line.parse().expect("a valid fault")).collect();
    setup.check().expect("it fits");
    let seed = setup.seed;
    if let Some((violation, at)) = Queue.run(setup, false).violation {
        panic!("seed {seed} with {lines:?} broke a promise after {at} ns: {violation}");
    }
}

fn seed(seed: u64) -> Setup {
    Setup::draw(seed, Some(10 * SECOND))
}

/// Runs a seed as a search does, with its own schedule.
fn expect_seed_to_pass(seed: u64) {
    let violation = Madsim.run(Setup::generate(seed, Choices::default()), false).violation;
    assert!(violation.is_none(), "{violation:?}");
}

#[test]
#[ignore = "slow: simulates a long run"]
fn a_disk_or_applier_that_is_slow_for_longer_than_the_run_goes_on_when_it_is_healed() {
    let day = "span=86400000000us";
    for fault in ["disk-stall member=0", "slow-apply member=0 factor=10000", "slow-disk member=0 factor=10000"] {
        expect_no_violation(seed(1), &format!("5000000us {fault} {day}"));
        expect_no_violation(seed(1), &format!("5000000us {fault} {day}\n6000000us pause member=0 {day}"));
    }
    expect_no_violation(seed(1), "9000000us disk-stall member=0 span=600000000us");
}

#[test]
#[ignore = "slow: simulates a long run"]
fn bit_rot_of_a_state_is_skipped_unless_others_can_rebuild_it() {
    expect_no_violation(seed(3), "3000000us state-bit-rot member=0"); // It has one member only.
    let find = |test: &dyn Fn(&Setup) -> bool| (0..).map(seed).find(|setup| test(setup)).expect("one in many");
    let lines = "3000000us state-bit-rot member=0\n3000500us state-bit-rot member=1\n4000000us state-bit-rot member=1";
    expect_no_violation(find(&|setup| setup.members == 2 && setup.churn.is_none()), lines);
    expect_no_violation(find(&|setup| setup.churn.is_some() && !setup.policies.has_operator()), lines);
}

#[test]
#[ignore = "slow: simulates a long run"]
fn divergence_is_skipped_in_clusters_with_an_operator() {
    let audited = (0..).map(seed).filter(|setup| setup.policies.has_operator() && setup.churn.is_none());
    for setup in audited.filter(|setup| setup.members == 3).take(3) {
        expect_no_violation(
            setup,
            "3000000us state-bit-rot member=0\n4000000us divergence member=1\n6000000us divergence member=2",
        );
    }
}

/// In this seed, a member reports bit rot, installs a snapshot, and then applies a tampered put that has no effect.
#[test]
fn a_member_that_has_reported_bit_rot_may_be_excluded_after_a_snapshot() {
    expect_seed_to_pass(2_027_060_246);
}

/// In this seed, the audit finds a timeline that has only one base and the mark of its cluster.
#[test]
#[ignore = "slow: simulates a long run"]
fn the_archive_audit_accepts_a_timeline_of_one_base() {
    expect_seed_to_pass(2_027_068_423);
}

/// In this seed, the removals of two voters are committed long before the configuration drops them.
#[test]
#[ignore = "slow: simulates a long run"]
fn a_wipe_does_not_count_on_voters_that_are_about_to_leave() {
    expect_seed_to_pass(2_027_080_520);
}

/// In this seed, one side of a fork has its first base at the index where the other side ends.
#[test]
#[ignore = "slow: simulates a long run"]
fn a_fork_without_common_entries_is_found() {
    expect_seed_to_pass(2_027_094_100);
}

/// In this seed, the only voter that has declared its key is removed, and two others declare before an archiver's next turn.
#[test]
fn the_key_of_a_removed_voter_binds_nobody_before_the_others_have_declared() {
    expect_seed_to_pass(2_027_105_504);
}

/// In this seed, the diverged leader of four voters would send its state to two learners just before their promotion.
#[test]
#[ignore = "slow: simulates a long run"]
fn learners_count_towards_a_diverged_majority() {
    expect_seed_to_pass(2_027_107_473);
}

/// The state has hundreds of chunks, and each takes several turns of a slow applier.
#[test]
#[ignore = "slow: simulates a long run"]
fn a_snapshot_may_take_longer_than_all_other_recovery() {
    let is_plain = |setup: &Setup| {
        let has_others = setup.churn.is_some() || setup.contest.is_some() || setup.control_plane.is_some();
        setup.members == 3 && setup.late_start.is_none() && !setup.policies.has_operator() && !has_others
    };
    let mut setup = (0..).map(seed).find(is_plain).expect("one in many");
    (setup.latencies.apply, setup.knobs.apply_inputs_max, setup.knobs.history_bytes_max) = (20 * MILLI, 1_000, 1 << 20);
    (setup.knobs.slices.chunk_bytes, setup.knobs.slices.batch_entries, setup.mix.compactions) = (1, 2_048, 0);
    (setup.knobs.catchup_entries, setup.knobs.flush_batches, setup.knobs.election) = (1, 1, SECOND);
    (setup.knobs.heartbeat, setup.mix.puts) = (100 * MILLI, 100);
    expect_no_violation(setup, "9900000us wipe member=2 down=1000us");
}
