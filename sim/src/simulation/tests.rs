//! Tests of faults and oracles that need a whole simulation.

use std::sync::Arc;

use quorate_core::Incarnation;

use super::World;
use super::embedding::embedded_setup;
use crate::devices::time::{MILLI, SECOND};
use crate::env::machine::CrashKind;
use crate::env::recorder::Recording;
use crate::nemesis::faults::{apply_fault, heal_all};
use crate::nemesis::state_damage::{lose_state, may_lose_state};
use crate::oracles::divergence::check_answer_allowed;
use crate::oracles::lost_state::is_excluded_by_cluster;
use crate::oracles::panics::on_own_thread;
use crate::oracles::quorum_budget::may_lose_disk;
use crate::oracles::{Class, Violation};
use crate::plan::schedule::Fault;
use crate::plan::swarm::{Choices, Setup};

/// Three healthy members whose logs are compacted.
fn world() -> World {
    let mut setup = (0..)
        .map(|seed| Setup::draw(seed, Some(20 * SECOND)))
        .find(|it| it.members == 3 && it.churn.is_none() && !it.policies.has_operator() && it.network.bandwidth == 0)
        .expect("one of many");
    (setup.schedule, setup.degraded_links) = (Vec::new(), Vec::new());
    (setup.knobs.catchup_entries, setup.knobs.flush_batches) = (1, 1);
    let mut world = World::new(Arc::new(setup), Recording::default());
    world.advance(10 * SECOND).expect("no fault");
    world
}

#[test]
#[ignore = "slow: simulates several runs"]
fn states_are_lost_only_while_another_member_can_restore_them() {
    let mut world = world();
    let now = world.now();
    assert!((0..3).all(|member| may_lose_state(&world.env, &world.oracles, member).is_some()));
    lose_state(&mut world.env, &world.oracles, now, 0, MILLI);
    lose_state(&mut world.env, &world.oracles, now, 1, MILLI);
    assert_eq!(may_lose_state(&world.env, &world.oracles, 2), None, "nobody else has one");
    assert!(
        !may_lose_disk(&world.env, &world.oracles.membership, 2)
            && !may_lose_disk(&world.env, &world.oracles.membership, 0),
        "they are about to be excluded"
    );
    world.advance(now + SECOND / 2).expect("they start");
    assert!(world.env.is_state_lost(0) && world.env.is_state_lost(1) && !world.env.is_state_lost(2));
    assert_eq!(world.oracles.unfinished_exclusion(&world.env), Some("m1 has lost its state".into()));
    assert_eq!(check_answer_allowed(&world.env, now, 0, true).unwrap_err().oracle, "exclusion");
    assert_eq!(check_answer_allowed(&world.env, now, 2, true), Ok(()));
    world.advance(now + 30 * SECOND).expect("they are rebuilt");
    assert!((0..3).all(|member| !world.env.is_state_lost(member)));
    // A member may crash while it discards its log. Then it starts once more without a state.
    assert!(world.env.totals.stateless_starts >= 2);
    assert_eq!(world.env.totals.stateless_excluded, world.env.totals.stateless_starts);
}

#[test]
fn an_incarnation_that_a_quorum_needs_is_not_excluded() {
    let mut world = world();
    let now = world.now();
    let identity = world.env.machines[0].process.as_ref().expect("it runs").replica().raft().identity().clone();
    // No peer learns that the member has no state.
    apply_fault(&mut world.env, &mut world.oracles, now, Fault::Partition { side: 1, span: 10 * SECOND });
    lose_state(&mut world.env, &world.oracles, now, 0, MILLI);
    world.advance(now + 10 * MILLI).expect("it starts");
    assert!(world.env.is_state_lost(0));
    assert!(!is_excluded_by_cluster(&world.env, identity.member, identity.incarnation));
    assert_eq!(world.host().exclude_incarnation(now + 10 * MILLI, 0).unwrap_err().oracle, "exclusion");
    let other = Incarnation(identity.incarnation.0 ^ 1);
    assert!(is_excluded_by_cluster(&world.env, identity.member, other), "no configuration names it");
}

/// A learner may join after all faults have ended. The liveness check does not wait for a machine that is still slow.
#[test]
fn machines_without_a_member_are_healed_too() {
    let setup =
        (0..).map(|seed| Setup::draw(seed, None)).find(|setup| setup.machines() > setup.members).expect("one of many");
    let mut world = World::new(Arc::new(setup), Recording::default());
    let last = world.env.machines.len() - 1;
    assert_eq!(world.env.machines[last].id, None);
    world.env.machines[last].sync_slowdown *= 50;
    heal_all(&mut world.env, 0);
    assert_eq!(world.env.machines[last].sync_slowdown, 1);
}

/// A member may store its admission and die before it reports it. It must not then count both as a learner that may
/// be promoted without a log and as a member that has its log.
#[test]
fn the_disk_of_a_member_that_starts_admitted_is_not_new() {
    let mut setup = (0..).map(|seed| Setup::draw(seed, None)).find(|setup| setup.machines() == 1).expect("one of many");
    setup.schedule = Vec::new();
    let mut world = World::new(Arc::new(setup), Recording::default());
    world.advance(5 * SECOND).expect("no fault");
    world.env.machines[0].has_new_disk = true;
    world.env.kill(world.now(), 0, MILLI, CrashKind::Process);
    world.advance(6 * SECOND).expect("it starts");
    assert!(world.env.machines[0].is_normal && !world.env.machines[0].has_new_disk);
}

#[test]
fn a_frame_that_cannot_be_decoded_is_a_violation() {
    let mut world = World::new(Arc::new(Setup::draw(1, None)), Recording::default());
    assert_eq!(world.host().perform_actions(0, 0), Ok(()));
    world.actions.get_or_insert_default().malformed = 1;
    assert_eq!(world.host().perform_actions(0, 0).unwrap_err().oracle, "codec");
}

#[test]
#[ignore = "slow: simulates several runs"]
fn v2_clients_write_read_and_watch_while_nodes_expire() {
    let setups = (0..).map(|seed| Setup::draw(seed, Some(10 * SECOND))).filter(|it| it.v2_pause.is_some());
    let mut checked = std::collections::BTreeSet::new();
    for setup in setups.take(3) {
        let seed = setup.seed;
        let mut world = World::new(Arc::new(setup), Recording::default());
        let verdict = world.run();
        assert_eq!(world.conclude(verdict), None, "seed {seed}");
        checked.extend(world.oracles.v2().checked.keys().copied());
    }
    for kind in ["writes", "rejected writes", "quorum reads", "local reads", "watch events", "expiries"] {
        assert!(checked.contains(kind), "no {kind} in {checked:?}");
    }
}

#[test]
#[ignore = "slow: simulates a long run"]
fn a_step_of_the_final_phase_that_never_ends_is_a_violation() {
    let mut world = world();
    let violation = (11..3_600).find_map(|second| {
        // The final phase waits for all calls, and these never end.
        let processes = world.env.machines.iter_mut().filter_map(|machine| machine.process.as_mut());
        processes.for_each(|process| process.v2.calls = 1);
        world.advance(second * SECOND).err()
    });
    assert!(violation.expect("the run ends").to_string().contains("its final phase has been at Draining"));
}

/// Runs `seed` with deadlines that a correct cluster cannot meet. Returns its violation, and whether it has reached its end.
fn run_impatiently(seed: u64) -> (Violation, bool) {
    on_own_thread(move || {
        let mut world = World::planned(Setup::generate(seed, Choices::default()), Recording::default());
        world.env.stall_timeout = seed % 4 * 100 * MILLI;
        let verdict = world.run();
        (world.conclude(verdict).expect("a deadline is missed").0, world.final_phase.is_over())
    })
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_run_continues_after_a_missed_deadline_and_a_correct_cluster_has_no_contradiction() {
    for seed in (0..120).step_by(4).chain([1, 5, 9]) {
        let (violation, is_over) = run_impatiently(seed);
        assert!(violation.class() == Class::Suspicion && is_over, "seed {seed}: {violation}");
    }
}

#[test]
fn a_cluster_that_never_recovers_is_a_contradiction() {
    let mut setup = embedded_setup(0, 1, 1, Vec::new()).expect("a valid size");
    setup.duration = 2 * SECOND;
    let mut world = World::planned(setup, Recording::default());
    world.env.machines[0].applier_stalled_until = 10_000 * SECOND;
    let verdict = world.run();
    let (violation, _) = world.conclude(verdict).expect("the member applies nothing");
    assert_eq!(violation.class(), Class::Contradiction, "{violation}");
    assert!(violation.text.starts_with("the cluster has not recovered 300 s after a deadline: "), "{violation}");
}
