//! Runs the body of a test once, with one seed and one list of faults.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use madsim::runtime::Runtime;
use madsim::time::TimeHandle;
use quorate_member::applier::Slices;

use super::faults::{self, Planned, TICK};
use super::{Chaos, Run};
use crate::api::cluster::gateway::connect_main_node;
use crate::api::cluster::{CALLS_MAX, Cluster, nanos};
use crate::devices::time::{MICRO, Nanos, SECOND};
use crate::modes::report::{Recording, Report};
use crate::modes::run::report;
use crate::oracles::panics::{catch_panic, on_own_thread};
use crate::oracles::{Oracle, Verdict, Violation};
use crate::plan::swarm::{Knobs, Setup};
use crate::simulation::World;
use crate::simulation::embedding::embedded_setup;

/// The simulated time that a body may take before and after its copies run, in total.
const BODY_TIME_MAX: Nanos = 120 * SECOND;

pub(super) type Body = Arc<dyn Fn(Run) -> Pin<Box<dyn Future<Output = ()>>> + Send + Sync>;

/// All inputs of one run.
#[derive(Clone)]
pub(super) struct Trial {
    pub(super) settings: Chaos,
    pub(super) seed: u64,
    /// Selects other random numbers for madsim, which change the application's timing. A seed's own run has 0.
    pub(super) variation: u64,
    pub(super) faults: Vec<Planned>,
    /// The run counts as passed once it reaches this time.
    pub(super) passes_at: Nanos,
    body: Body,
}

pub(super) struct Outcome {
    pub(super) report: Report,
    /// The time at which the copies were started.
    pub(super) started: Option<Nanos>,
    /// Whether all copies finished before the first fault.
    pub(super) has_missed_faults: bool,
}

/// Returns the simulated time.
pub(super) fn now() -> Nanos {
    nanos(TimeHandle::current().elapsed())
}

impl Trial {
    pub(super) fn new(settings: &Chaos, seed: u64, body: &Body) -> Self {
        let faults = faults::draw(settings, seed);
        Self { settings: settings.clone(), seed, variation: 0, faults, passes_at: Nanos::MAX, body: body.clone() }
    }

    /// Returns the setup of the cluster. It has none of the tiny limits of the simulator's own runs, because an
    /// application should see only errors that a real cluster returns.
    pub(super) fn setup(&self) -> Setup {
        let mut setup =
            embedded_setup(self.seed, self.settings.members, CALLS_MAX, Vec::new()).expect("it was checked");
        setup.knobs = Knobs {
            append_bytes_max: 1 << 20,
            inflight_messages_max: 256,
            inflight_bytes_max: 4 << 20,
            catchup_entries: 5_000,
            segment_bytes: 1 << 20,
            stream_bytes_max: 1 << 20,
            fragment_bytes: 2 << 20,
            ring_bytes_max: 1 << 20,
            history_bytes_max: 1 << 20,
            apply_inputs_max: 1_000,
            apply_lag_max: 5_000,
            held_max: 10_000,
            slices: Slices::default(),
            ..setup.knobs
        };
        (setup.latencies.apply, setup.latencies.restore, setup.latencies.client) = (100 * MICRO, 0, 100 * MICRO);
        (setup.late_start, setup.has_former_data) = (None, false);
        setup.policies.session_ttl = Duration::from_secs(300);
        setup
    }

    /// Runs the body on its own thread and in its own runtime. If `timeline` is set, the report has one.
    pub(super) fn run(&self, timeline: bool) -> Outcome {
        let trial = self.clone();
        on_own_thread(move || {
            let recording = Recording { timeline, ..Recording::default() };
            let world = Rc::new(RefCell::new(World::new(Arc::new(trial.setup()), recording)));
            let (started, missed, mut reached) = (Rc::default(), Rc::default(), 0);
            let runtime =
                Runtime::with_seed_and_config(trial.seed ^ (trial.variation << 48), madsim::Config::default());
            let verdict = catch_panic(|| {
                runtime.block_on(async {
                    connect_main_node();
                    let cluster = Rc::new(Cluster::drive(&world).0);
                    let (world, started) = (Rc::downgrade(&world), Rc::clone(&started));
                    let run = Run {
                        trial: trial.clone(),
                        cluster,
                        world,
                        first_panic: FirstPanic::default(),
                        started,
                        has_missed_faults: Rc::clone(&missed),
                    };
                    trial.watch_over(run, &mut reached).await
                })?;
                world.borrow_mut().check_whole_run()
            });
            // The application's destructors may expect a runtime, and must not replace the verdict.
            let _ = catch_panic(|| {
                drop(runtime);
                Ok(())
            });
            let world = Rc::into_inner(world).expect("tasks have only weak references").into_inner();
            let mut report = report(world, verdict);
            report.violation.iter_mut().for_each(|(_, at)| *at = reached + TICK);
            Outcome { report, started: started.get(), has_missed_faults: missed.get() }
        })
    }

    /// Runs the body until it returns, something fails, or time is up. Keeps the current time in `reached`.
    async fn watch_over(&self, run: Run, reached: &mut Nanos) -> Verdict {
        let (cluster, first_panic, started) = (run.cluster.clone(), run.first_panic.clone(), run.started.clone());
        let body = madsim::task::spawn_local(first_panic.clone().catch(async move {
            run.until_healthy().await;
            run.trial.body.clone()(run).await;
        }));
        let limit = nanos(self.settings.duration + self.settings.recovery) + BODY_TIME_MAX;
        while !body.is_finished() && *reached < self.passes_at {
            *reached = now();
            madsim::time::sleep(Duration::from_nanos(TICK)).await;
            if let Some(violation) = cluster.violation().or_else(|| first_panic.0.get().cloned()) {
                return Err(violation);
            }
            if *reached > limit {
                let text = format!("the test has not returned after {} s of simulated time", limit / SECOND);
                return Err(Oracle::TimeLimit.violation(text));
            }
        }
        if body.is_finished() && started.get().is_none() {
            return Err(Oracle::Usage.violation("the test had no faults, because it did not await Run::copies"));
        }
        Ok(())
    }
}

/// The first panic of the body or of a copy's main task. madsim would print a line for each one that reaches it.
#[derive(Clone, Default)]
pub(super) struct FirstPanic(Arc<OnceLock<Violation>>);

impl FirstPanic {
    /// Runs `future` until it returns or panics.
    pub(super) async fn catch(self, future: impl Future<Output = ()>) {
        let mut future = pin!(future);
        poll_fn(|context| {
            let mut poll = Poll::Ready(());
            let verdict = catch_panic(|| {
                poll = future.as_mut().poll(context);
                Ok(())
            });
            if let Err(violation) = verdict {
                self.0.get_or_init(|| violation);
            }
            poll
        })
        .await;
    }
}
