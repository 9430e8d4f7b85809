//! A seed determines a whole run: inputs, outputs, disk operations, messages and responses, and their times.

use crate::Scheduler;
use crate::devices::time::SECOND;
use crate::plan::swarm::Setup;

fn setup(seed: u64) -> Setup {
    Setup::draw(seed, Some(15 * SECOND))
}

#[test]
#[ignore = "slow: simulates several runs"]
fn every_seed_run_twice_leaves_the_same_trace() {
    for (seed, scheduler) in (0..8).zip([Scheduler::Madsim, Scheduler::Queue].into_iter().cycle()) {
        let run = |setup, log| scheduler.run(setup, log);
        let (one, two) = (run(setup(seed), false), run(setup(seed), true));
        let first_difference = || {
            let again = run(setup(seed), true);
            let (two, again) = (two.log.clone().unwrap_or_default(), again.log.unwrap_or_default());
            two.iter().zip(&again).find(|(two, again)| two != again).map(|(two, again)| format!("{two}\n{again}"))
        };
        assert_eq!(
            (one.hash, one.events, one.totals),
            (two.hash, two.events, two.totals),
            "{seed}: {:?}",
            first_difference()
        );
        assert!(one.events > 1_000, "seed {seed} did something: {} events", one.events);
    }
}

#[test]
#[ignore = "slow: simulates several runs"]
fn different_seeds_leave_different_traces() {
    assert_ne!(Scheduler::Queue.run(setup(1), false).hash, Scheduler::Queue.run(setup(2), false).hash);
}
