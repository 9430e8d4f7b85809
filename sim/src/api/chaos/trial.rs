//! Runs the body of a test once, with one seed and one list of faults.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::time::Duration;

use madsim::runtime::Runtime;
use madsim::time::TimeHandle;
use quorate_member::applier::Slices;

use super::faults::{self, Planned, TICK};
use super::ledger::{Hits, SharedLedger};
use super::watchdog::{self, Progress};
use super::{Chaos, Run, log};
use crate::api::cluster::gateway::connect_main_node;
use crate::api::cluster::{CALLS_MAX, Cluster, nanos};
use crate::devices::time::{MICRO, Nanos, SECOND};
use crate::explain::view::LogLine;
use crate::modes::report::{Recording, Report};
use crate::modes::run::report;
use crate::oracles::panics::catch_panic;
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
    pub(super) hits: Vec<Hits>,
    /// The application's log, if a timeline was requested.
    pub(super) log: Vec<LogLine>,
    /// The run's thread could not continue, so the report contains only the violation.
    pub(super) is_abandoned: bool,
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
        let (progress, ledger) = (Arc::<Progress>::default(), SharedLedger::default());
        let captured = (self.clone(), progress.clone(), ledger.clone());
        let result = watchdog::guard(self.seed, &progress, self.settings.stall_timeout, move || {
            let (trial, progress, ledger) = captured;
            let simulate = || trial.simulate(timeline, &progress, &ledger);
            if timeline { log::record(&ledger, simulate) } else { (simulate(), Vec::new()) }
        });
        let is_abandoned = result.is_err();
        let (mut report, log) = result.unwrap_or_else(|violation| (abandoned(self.seed, violation), Vec::new()));
        report.violation.iter_mut().for_each(|(_, at)| *at = progress.reached.load(Ordering::Relaxed) + TICK);
        let hits = ledger.lock().hits.clone();
        Outcome { report, started: progress.started.get().copied(), hits, log, is_abandoned }
    }

    fn simulate(&self, timeline: bool, progress: &Arc<Progress>, ledger: &SharedLedger) -> Report {
        let recording = Recording { timeline, states: timeline, ..Recording::default() };
        let world = Rc::new(RefCell::new(World::new(Arc::new(self.setup()), recording)));
        let runtime = Runtime::with_seed_and_config(self.seed ^ (self.variation << 48), madsim::Config::default());
        let mut verdict = None;
        let unwound = catch_panic(|| {
            runtime.block_on(async {
                connect_main_node();
                let run = Run {
                    trial: self.clone(),
                    cluster: Rc::new(Cluster::drive(self.settings.scheduler, &world).0),
                    world: Rc::downgrade(&world),
                    first_panic: FirstPanic::default(),
                    progress: progress.clone(),
                    ledger: ledger.clone(),
                    processes: RefCell::default(),
                    last_error: Rc::default(),
                };
                verdict = Some(self.watch_over(run).await);
                madsim::task::spawn(watchdog::stop_busy_runtime());
            });
            Ok(())
        });
        progress.is_over.store(true, Ordering::Relaxed);
        let verdict = verdict.unwrap_or(unwound).and_then(|()| catch_panic(|| world.borrow_mut().check_whole_run()));
        // Dropping the runtime would run the destructors of the killed copies. Counting its tasks frees the finished ones.
        runtime.handle().metrics().num_tasks();
        std::mem::forget(runtime);
        report(Rc::into_inner(world).expect("tasks have only weak references").into_inner(), verdict)
    }

    /// Runs the body until it returns, something fails, or time is up.
    async fn watch_over(&self, run: Run) -> Verdict {
        let (cluster, first_panic, progress) = (run.cluster.clone(), run.first_panic.clone(), run.progress.clone());
        let (ledger, last_error) = (run.ledger.clone(), run.last_error.clone());
        let body = madsim::task::spawn_local(first_panic.clone().catch(async move {
            run.until_healthy().await;
            run.trial.body.clone()(run).await;
        }));
        let limit = nanos(self.settings.duration + self.settings.recovery) + BODY_TIME_MAX;
        while !body.is_finished() {
            progress.reached.store(now(), Ordering::Relaxed);
            if now() >= self.passes_at {
                return Ok(());
            }
            madsim::time::sleep(Duration::from_nanos(TICK)).await;
            let idle = watchdog::until_idle().await;
            if let Some(violation) = cluster.violation().or_else(|| first_panic.0.get().cloned()) {
                return Err(violation);
            }
            idle?;
            if now() > limit {
                let text = format!("the test has not returned after {} s of simulated time", limit / SECOND);
                return Err(Oracle::TimeLimit.violation(text));
            }
        }
        if progress.started.get().is_none() {
            return Err(Oracle::Usage.violation("the test had no faults, because it did not await Run::copies"));
        }
        if self.settings.require_faults { check_tested(&ledger, last_error.take()) } else { Ok(()) }
    }
}

/// Checks that the application has connected, and has felt a fault.
fn check_tested(ledger: &SharedLedger, last_error: Option<String>) -> Verdict {
    let ledger = ledger.lock();
    let reason = if !ledger.has_connected {
        "no copy connected to the cluster. Create the client from node.channel()."
    } else if ledger.hits.iter().all(|hits| hits.felt == 0) {
        "the application felt no fault. Let the copies work in a loop, or allow more time or more kinds of faults."
    } else {
        return Ok(());
    };
    let error = last_error.map_or(String::new(), |error| format!(" The last error of a copy was: {error}"));
    Err(Oracle::Usage.violation(format!("nothing was tested, because {reason}{error}")))
}

/// Returns the report of a run whose thread could not continue.
fn abandoned(seed: u64, violation: Violation) -> Report {
    Report { seed, violation: Some((violation, 0)), ..Report::default() }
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
