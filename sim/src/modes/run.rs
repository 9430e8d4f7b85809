//! Runs a simulation on its own thread.

use quorate_core::reach;
use rustix::time::{ClockId, clock_gettime};

use crate::modes::report::{Recording, Report};
use crate::modes::{archive, disasters};
use crate::oracles::figures::Figures;
use crate::oracles::panics::{catch_panic, on_own_thread};
use crate::oracles::{Class, Verdict};
use crate::plan::scheduler::Scheduler;
use crate::plan::swarm::Setup;
use crate::simulation::World;

/// The highest seed at which a search may start. It leaves room for the seeds that follow.
pub(crate) const FROM_MAX: u64 = u64::MAX / 2;

impl Scheduler {
    /// Runs `setup`. If `log` is true, the report includes one line per event.
    #[must_use]
    pub(crate) fn run(self, setup: Setup, log: bool) -> Report {
        self.run_recorded(setup, Recording { log, ..Recording::default() })
    }

    /// Runs `setup` and records what is requested.
    #[must_use]
    pub(crate) fn run_recorded(self, setup: Setup, recording: Recording) -> Report {
        assert!(self == Self::Queue || !setup.is_migration(), "a migration runs only on the queue");
        on_own_thread(move || simulate(self, World::planned(setup, recording)))
    }
}

fn simulate(scheduler: Scheduler, mut world: World) -> Report {
    let (verdict, mut world) = match scheduler {
        #[cfg(madsim)]
        Scheduler::Madsim => crate::simulation::nodes::run(world),
        Scheduler::Queue => (catch_panic(|| world.run()), world),
    };
    let verdict = catch_panic(|| {
        verdict?;
        disasters::follow_run(&mut world.env, &world.oracles)?;
        archive::follow_run(&mut world)
    });
    report(world, verdict)
}

/// Returns the report of a simulation that has ended with `verdict`. Call it on the thread of that simulation.
pub(crate) fn report(mut world: World, verdict: Verdict) -> Report {
    let mut violation = world.conclude(verdict);
    let is_contradicted = violation.as_ref().is_some_and(|(it, _)| it.class() == Class::Contradiction);
    // A search may tolerate a suspicion, so that must not hide a missed expectation.
    let miss = world.figures().and_then(Figures::first_miss).filter(|_| !is_contradicted);
    let further_suspicion = miss.and_then(|miss| violation.replace(miss));
    Report {
        seed: world.env.setup.seed,
        setup: world.env.recorder.timeline.is_some().then(|| Setup::clone(&world.env.setup)),
        situations: world.env.situations.reached(&world.env.totals),
        marks: reach::reached_by_thread(),
        first_hits: std::mem::take(&mut world.first_hits),
        migration: world.migration.as_ref().map(|migration| migration.counts()),
        failover: world.failover_counts(),
        lasting_faults: Vec::new(),
        hash: world.env.trace.hash(),
        events: world.env.trace.events(),
        missed_faults: world.missed_faults(),
        figures: world.figures().map(Figures::measurements).unwrap_or_default(),
        totals: world.env.totals,
        client_actions: world.env.recorder.client_actions.take(),
        leader_faults: std::mem::take(&mut world.env.recorder.leader_faults),
        timeline: world.env.recorder.timeline.take(),
        violation,
        further_suspicion,
        log: world.env.trace.into_log(),
    }
}

/// CPU time that this process has used, in seconds.
#[must_use]
pub(crate) fn cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
