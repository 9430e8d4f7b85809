//! The memory that a run needs does not grow with its duration.

use quorate_sim::run::run;
use quorate_sim::swarm::Setup;
use quorate_sim::time::SECOND;

#[test]
#[ignore = "slow: simulates a long run"]
fn a_long_run_keeps_no_more_operations_than_a_short_one() {
    // The second one has a control plane.
    for seed in [3, 5] {
        let report = run(Setup::draw_with(seed, Some(900 * SECOND)), false);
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
