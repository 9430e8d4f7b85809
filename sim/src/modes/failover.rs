//! Selects the seeds of the main run in which the clients of `actors/failover_clients.rs` must keep working while a
//! minority of the members has the lasting faults of `final_phase/outage.rs`.

use crate::plan::swarm::{Choices, Setup};

/// Each seed of the kind `failover` selects from this many seeds of the main run, of which about one in ten matches.
const CANDIDATES: u64 = 256;

/// Returns the seed of the main run that `seed` selects.
pub(super) fn main_seed(seed: u64) -> u64 {
    let matches = |candidate: &u64| {
        let setup = Setup::generate(*candidate, Choices::default());
        setup.has_outage() && setup.requires_failover
    };
    (0..).map(|n| seed.wrapping_mul(CANDIDATES).wrapping_add(n)).find(matches).expect("the search does not end")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::failover_clients::{Counts, Flaw};
    use crate::modes::report::{Recording, Report};
    use crate::oracles::Oracle;
    use crate::oracles::panics::{catch_panic, on_own_thread};
    use crate::simulation::World;

    fn run(seed: u64, flaw: Option<Flaw>) -> Report {
        on_own_thread(move || {
            let mut world = World::planned(Setup::generate(main_seed(seed), Choices::default()), Recording::default());
            world.failover_clients().flaw = flaw;
            let verdict = catch_panic(|| world.run());
            crate::modes::run::report(world, verdict)
        })
    }

    #[test]
    fn one_seed_passes() {
        assert_eq!(run(0, None).violation, None);
    }

    #[test]
    #[ignore = "slow: simulates several runs"]
    fn clients_keep_working_while_a_minority_stays_broken() {
        let mut total = Counts::default();
        for seed in 0..16 {
            let report = run(seed, None);
            assert_eq!(report.violation, None, "seed {seed}");
            total += report.failover;
        }
        assert!(total.abandoned > 0 && total.unknown_writes > 0, "{total:?}");
        assert_eq!(run(0, None).failover, run(0, None).failover);
    }

    #[test]
    #[ignore = "slow: simulates several runs"]
    fn the_oracles_detect_flawed_clients() {
        for (flaw, oracle) in [(Flaw::TrustsConnections, Oracle::Watch), (Flaw::RepeatsWrites, Oracle::History)] {
            let is_detected = |seed| run(seed, Some(flaw)).violation.is_some_and(|(it, _)| it.oracle == oracle.name());
            assert!((0..100).any(is_detected), "{flaw:?}");
        }
    }
}
