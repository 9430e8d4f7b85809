//! The memory that a run needs does not grow with its duration, as long as its history is compacted.

use crate::Scheduler::Queue;
use crate::devices::time::SECOND;
use crate::plan::swarm::Setup;

#[test]
#[ignore = "slow: simulates a long run"]
fn a_long_run_keeps_no_more_operations_than_a_short_one() {
    let setups = [3, 10].map(|seed| (seed, Setup::draw(seed, Some(900 * SECOND))));
    assert!(setups.iter().any(|(_, setup)| setup.control_plane.is_some()), "no seed has a control plane");
    for (seed, setup) in setups {
        let report = Queue.run(setup, false);
        assert_eq!(report.violation, None, "seed {seed}");
        let totals = report.totals;
        assert!(totals.operations > 80_000, "seed {seed} did something: {totals}");
        assert!(
            0 < totals.retained_operations_max && totals.retained_operations_max < 2_000,
            "seed {seed} keeps {}",
            totals.retained_operations_max
        );
    }
}

/// In seed 15, nothing commits during the faults. In seed 18, some member is nearly always down or has its whole log.
#[test]
#[ignore = "slow: simulates long runs"]
fn a_run_that_seldom_commits_forgets_its_lost_writes() {
    for (seed, retained_max) in [(15, 12_000), (18, 6_000)] {
        let report = Queue.run(Setup::draw(seed, Some(900 * SECOND)), false);
        assert_eq!(report.violation, None, "seed {seed}");
        let totals = report.totals;
        assert!(totals.unknown > 2 * retained_max, "seed {seed} has few unknown outcomes: {totals}");
        assert!(totals.retained_operations_max < retained_max, "seed {seed} keeps {}", totals.retained_operations_max);
    }
}
