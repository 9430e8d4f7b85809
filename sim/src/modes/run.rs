//! Runs a simulation on its own thread.
//!
//! With `--cfg madsim`, the thread has its own madsim runtime, which also makes the standard library's clocks and
//! random numbers deterministic. A simulation must not depend on that, because `cargo install --git` builds the program
//! without the flag by default. A test below runs seeds outside the runtime, and `ci/install.sh` compares
//! the trace hashes of the two builds.

use std::sync::Arc;

use quorate_core::reach::Mark;

use crate::devices::time::Nanos;
pub use crate::env::situations::Situation;
use crate::migration::Counts;
use crate::modes::report::{Recording, Report};
use crate::modes::{archive, disasters};
use crate::oracles::Verdict;
use crate::oracles::panics::{catch_panic, on_own_thread};
use crate::plan::swarm::Setup;
use crate::simulation::World;

/// The highest seed at which a search may start. It leaves room for the seeds that follow.
pub const FROM_MAX: u64 = u64::MAX / 2;

/// Runs `setup`. If `log` is true, the report includes one line per event.
///
/// # Panics
/// Panics if a thread cannot be started.
#[must_use]
pub fn run(setup: Setup, log: bool) -> Report {
    run_recorded(setup, Recording { log, ..Recording::default() })
}

/// Runs `setup` and records what is requested.
///
/// # Panics
/// Panics if a thread cannot be started.
#[must_use]
pub fn run_recorded(setup: Setup, recording: Recording) -> Report {
    run_counted(setup, recording).0
}

/// Runs `setup`, and also returns its marks, the counts of a migration, and the situations that it has reached.
pub(crate) fn run_counted(setup: Setup, recording: Recording) -> (Report, FirstHits, Counts, Vec<Situation>) {
    on_own_thread(move || simulate_in_runtime(Arc::new(setup), recording))
}

/// The coverage marks that a run has reached, each with the simulated time of its first hit.
pub type FirstHits = Vec<(Mark, Nanos)>;

/// Runs `setup`, and also returns its marks. There are none in a build without the `marks` feature.
///
/// # Panics
/// Panics if a thread cannot be started.
#[must_use]
pub fn run_with_marks(setup: Setup) -> (Report, FirstHits) {
    let (report, first_hits, _) = run_with_situations(setup);
    (report, first_hits)
}

/// Runs `setup`, and also returns its marks and the situations that it has reached.
///
/// # Panics
/// Panics if a thread cannot be started.
#[must_use]
#[doc(hidden)]
pub fn run_with_situations(setup: Setup) -> (Report, FirstHits, Vec<Situation>) {
    let (report, first_hits, _, situations) = run_counted(setup, Recording::default());
    (report, first_hits, situations)
}

#[cfg(madsim)]
fn simulate_in_runtime(setup: Arc<Setup>, recording: Recording) -> (Report, FirstHits, Counts, Vec<Situation>) {
    let runtime = madsim::runtime::Runtime::with_seed_and_config(setup.seed, madsim::Config::default());
    runtime.block_on(async { simulate(setup, recording) })
}

#[cfg(not(madsim))]
use simulate as simulate_in_runtime;

fn simulate(setup: Arc<Setup>, recording: Recording) -> (Report, FirstHits, Counts, Vec<Situation>) {
    let mut world = World::new(setup, recording);
    let verdict = catch_panic(|| {
        world.run()?;
        disasters::follow_run(&mut world.env, &world.oracles, world.migration.is_some())?;
        archive::follow_run(&mut world)
    });
    let first_hits = std::mem::take(&mut world.first_hits);
    let counts = world.migration.as_ref().map(|migration| migration.counts(&world.env)).unwrap_or_default();
    let situations = world.env.situations.reached(&world.env.totals);
    (report(world, verdict), first_hits, counts, situations)
}

/// Returns the report of a simulation that has ended with `verdict`.
pub(crate) fn report(mut world: World, verdict: Verdict) -> Report {
    let (seed, now) = (world.env.setup.seed, world.now());
    Report {
        seed,
        hash: world.env.trace.hash(),
        events: world.env.trace.events(),
        totals: world.env.totals,
        client_actions: world.env.recorder.client_actions.take(),
        leader_faults: std::mem::take(&mut world.env.recorder.leader_faults),
        timeline: world.env.recorder.timeline.take(),
        violation: verdict.err().map(|violation| (violation, now)),
        log: world.env.trace.into_log(),
    }
}

/// CPU time that this process has used, in seconds.
#[must_use]
pub fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The fields after the name, which may contain anything: state is field 3, user and system time are 14 and 15, in
    // 1/100 s.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |field: usize| fields.get(field - 3).and_then(|text| text.parse::<f64>().ok()).unwrap_or_default();
    (ticks(14) + ticks(15)) / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::time::SECOND;

    /// madsim's runtime would hide a dependency on the real clock, on real random numbers or on a `HashMap`'s order.
    #[test]
    #[ignore = "slow: simulates several runs"]
    fn a_seed_gives_the_same_run_outside_the_madsim_runtime() {
        for seed in 0..4 {
            let setup = Setup::draw_with(seed, Some(15 * SECOND));
            let (outside, ..) = simulate(Arc::new(setup.clone()), Recording::default());
            let inside = run(setup, false);
            assert_eq!((outside.hash, outside.events), (inside.hash, inside.events), "seed {seed}");
        }
    }
}
