//! The memory that a run needs does not grow with its duration, as long as its history is compacted and its members
//! recover.

use quorate_sim::Scheduler::Queue;
use quorate_sim::swarm::Setup;
use quorate_sim::time::SECOND;

#[test]
#[ignore = "slow: simulates a long run"]
fn a_long_run_keeps_no_more_operations_than_a_short_one() {
    let setups = [3, 10].map(|seed| (seed, Setup::draw_with(seed, Some(900 * SECOND))));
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
