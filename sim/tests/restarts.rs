//! Tests starts and graceful stops, in the runs that have the most of them. Every `quorate-sim` campaign uses the same
//! oracles.

use quorate_sim::run::run;
use quorate_sim::schedule;
use quorate_sim::swarm::Setup;
use quorate_sim::time::SECOND;

/// Runs of 10 s with three members and without changes of the membership.
fn static_clusters() -> impl Iterator<Item = Setup> {
    (0..).map(|seed| Setup::draw_with(seed, Some(10 * SECOND))).filter(|it| it.members == 3 && it.churn.is_none())
}

fn run_with(setup: Setup, lines: &str) {
    let setup = setup.with(schedule::parse(lines).expect("an accepted schedule")).expect("it fits");
    let seed = setup.seed;
    if let Some((violation, at)) = run(setup, false).violation {
        panic!("seed {seed} with {lines:?} broke a promise after {at} ns: {violation}");
    }
}

#[test]
#[ignore = "slow: simulates several runs"]
fn a_member_that_starts_alone_after_a_power_cut_serves_no_older_state() {
    let lines = "3000000us power member=0 down=100000us\n\
                 3000000us power member=1 down=5000000us\n\
                 3000000us power member=2 down=5000000us";
    static_clusters().take(2).for_each(|setup| run_with(setup, lines));
}

#[test]
#[ignore = "slow: simulates several runs"]
fn members_that_stop_gracefully_hand_over_and_finish_their_calls() {
    let level = quorate_core::entry::FEATURE_LEVEL.0;
    let stop =
        |member: u64| format!("{}us upgrade member={member} level={level} down=100000us\n", (member + 2) * 1_500_000);
    static_clusters().take(3).for_each(|setup| run_with(setup, &(0..3).map(stop).collect::<String>()));
}
