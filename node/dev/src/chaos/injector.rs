//! Runs each fault as a task, and starts the random faults of a schedule.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::select_all;
use quorate_system::task;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::faults::{FaultError, Injection};
use super::hits::Counter;
use super::relay::{Relay, Stall};
use super::request::{Intent, Request};
use super::schedule::{Fault, Plan, Step};
use super::timeline::Timeline;
use super::{lock, poll};
use crate::cluster::{Action, Cluster};

/// How long the schedule waits for a fault to begin, and for it to end after its duration. A fault that needs longer,
/// for example because it waits for a write or a lease, continues beside the following faults.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long the schedule waits for `lease-expiry` to begin. Other faults would keep a lock's holder from working.
const LEASE_WAIT_MAX: Duration = Duration::from_secs(6);

/// Injects faults into one cluster, and records them.
pub(crate) struct Injector {
    pub(super) cluster: Arc<Cluster>,
    pub(super) relay: Arc<Relay>,
    pub(super) timeline: Arc<Mutex<Timeline>>,
    /// The settings of `--chaos`. Without them, clients bypass the relay.
    pub(super) plan: Option<Plan>,
    /// The actions that faults have applied to members. An action is undone when the last fault releases it.
    pub(super) holds: Mutex<Vec<(usize, Action)>>,
    pub(super) random: watch::Sender<Random>,
    /// All faults so far.
    pub(super) faults: watch::Sender<Vec<Arc<Handle>>>,
    /// Limits the random faults of members. Otherwise a slow recovery and the next fault could cost the quorum.
    member_faults: Semaphore,
}

/// The state of the random faults.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Random {
    Running,
    /// The test has stopped them, and may start them again.
    Stopped,
    /// The time of `--faults-for` is over.
    Finished,
}

/// One fault, which may have ended.
pub(super) struct Handle {
    pub(super) step: Step,
    pub(super) is_random: bool,
    pub(super) hits: Counter,
    pub(super) progress: watch::Sender<Progress>,
}

#[derive(Clone, Default)]
pub(super) struct Progress {
    /// The report that the fault is in place.
    pub(super) started: Option<String>,
    /// The fault's position in the timeline, once it has an event.
    pub(super) span: Option<usize>,
    /// The lease whose renewals the fault stalls.
    pub(super) lease: Option<i64>,
    /// Whether the schedule has waited for the fault since it began.
    has_had_turn: bool,
    pub(super) is_stopping: bool,
    pub(super) result: Option<Result<(), Arc<FaultError>>>,
}

impl Injector {
    pub(crate) fn new(
        cluster: &Arc<Cluster>,
        relay: Arc<Relay>,
        timeline: Arc<Mutex<Timeline>>,
        plan: Option<Plan>,
    ) -> Arc<Self> {
        Arc::new(Self {
            cluster: Arc::clone(cluster),
            relay,
            timeline,
            member_faults: Semaphore::new(plan.as_ref().map_or(1, |plan| plan.overlap)),
            plan,
            holds: Mutex::default(),
            random: watch::Sender::new(Random::Running),
            faults: watch::Sender::default(),
        })
    }

    pub(crate) fn has_had_clients(&self) -> bool {
        self.relay.has_had_clients()
    }

    /// Runs the random faults. Their times count from the first connection, because the command may have to compile its
    /// tests first.
    pub(crate) async fn run(self: &Arc<Self>) {
        let Some(plan) = &self.plan else { return };
        self.relay.until_first_client().await;
        sleep(plan.after).await;
        if timeout(plan.period.unwrap_or(Duration::MAX), self.follow(plan)).await.is_err() {
            self.random.send_replace(Random::Finished);
            lock(&self.timeline).announce("Stopping the random faults, because --faults-for is over.");
            self.stop(|fault| fault.is_random);
        }
    }

    /// Makes all current faults end, without waiting for them.
    pub(crate) fn stop_all(&self) {
        self.stop(|_| true);
    }

    /// Makes the selected faults end, and returns them.
    pub(super) fn stop(&self, is_selected: impl Fn(&Handle) -> bool) -> Vec<Arc<Handle>> {
        let faults = self.select(|fault| fault.is_active() && is_selected(fault));
        faults.iter().for_each(|fault| fault.progress.send_modify(|progress| progress.is_stopping = true));
        faults
    }

    pub(super) fn select(&self, is_selected: impl Fn(&Handle) -> bool) -> Vec<Arc<Handle>> {
        self.faults.borrow().iter().filter(|fault| is_selected(fault)).cloned().collect()
    }

    /// Starts a fault. It runs in its own task, so that it is never left half done.
    pub(super) fn start(self: &Arc<Self>, step: Step, is_random: bool) -> Arc<Handle> {
        let handle = Arc::new(Handle { step, is_random, hits: Counter::default(), progress: watch::Sender::default() });
        self.faults.send_modify(|faults| faults.push(Arc::clone(&handle)));
        let (injector, fault) = (Arc::clone(self), Arc::clone(&handle));
        task::spawn(async move {
            let permits = u32::from(is_random && !step.fault.needs_relay());
            let result = match fault.unless_stopped(injector.member_faults.acquire_many(permits)).await {
                Ok(_permit) => Injection::new(&injector, &fault).run().await,
                Err(error) => Err(error),
            };
            let (span, mut timeline) = (fault.progress.borrow().span, lock(&injector.timeline));
            match (span, &result) {
                (Some(span), _) => timeline.end(span, result.as_ref().err().map(ToString::to_string)),
                (None, Ok(()) | Err(FaultError::Stopped)) => {}
                (None, Err(error)) => timeline.skip(step.fault, &error.to_string()),
            }
            fault.progress.send_modify(|progress| progress.result = Some(result.map_err(Arc::new)));
            injector.faults.send_modify(|_| ());
        });
        handle
    }

    async fn follow(self: &Arc<Self>, plan: &Plan) {
        let (seed, began, mut turns) = (lock(&self.timeline).seed(), Instant::now(), Vec::new());
        for mut step in plan.steps(seed, self.cluster.members().len()) {
            if turns.len() == plan.overlap {
                turns = select_all(turns).await.2;
            }
            sleep_until((Instant::now() + step.gap).max(began + step.turn.at)).await;
            // A fault that has found its target late takes its turn now, because the next fault could mask its effect.
            for late in self.select(|fault| plan.overlap == 1 && fault.needs_turn()) {
                late.until_turn_ends().await;
                sleep(step.gap).await;
            }
            let _ = self.random.subscribe().wait_for(|random| *random == Random::Running).await;
            // Faults that wait for a target must not pile up.
            if self.select(|it| it.step.fault == step.fault && it.is_random && it.is_active()).len() < plan.overlap {
                step.turn.at = began.elapsed();
                let fault = self.start(step, true);
                // An application that is still starting has not shown its targets yet.
                let has_started = || self.expects_target(step.fault) || self.expects_target(Fault::LateWrite);
                let _ = timeout_at(began + WAIT_MAX, poll(has_started)).await;
                if self.expects_target(step.fault) {
                    turns.push(task::spawn(fault.until_turn_ends()));
                }
            }
        }
        // After the last of `--steps`, `--faults-for` must still be able to end it.
        std::future::pending().await
    }

    /// Returns whether the traffic suggests that `fault` can begin soon. Otherwise the schedule does not wait for it.
    fn expects_target(&self, fault: Fault) -> bool {
        let traffic = self.relay.traffic();
        match fault {
            Fault::LostReply | Fault::LateWrite => traffic.has(Request::is_write),
            Fault::LeaseExpiry => traffic.has(|it| matches!(it.intent, Intent::Renew(_) | Intent::Claim(..))),
            Fault::Compaction => self.relay.count(Stall::Watching) > 0,
            _ => true,
        }
    }
}

impl Handle {
    pub(super) fn is_active(&self) -> bool {
        self.progress.borrow().result.is_none()
    }

    pub(super) fn is_felt(&self) -> bool {
        lock(&self.hits).is_felt()
    }

    /// Waits until `holds` is true or the fault has ended.
    pub(super) async fn until(&self, holds: fn(&Progress) -> bool) -> Progress {
        let mut progress = self.progress.subscribe();
        progress.wait_for(|it| it.result.is_some() || holds(it)).await.expect("the handle has the sender").clone()
    }

    /// Runs `future`, but drops it if the fault is stopped first.
    pub(super) async fn unless_stopped<T>(&self, future: impl Future<Output = T>) -> Result<T, FaultError> {
        tokio::select! {
            biased;
            value = future => Ok(value),
            _ = self.until(|progress| progress.is_stopping) => Err(FaultError::Stopped),
        }
    }

    fn needs_turn(&self) -> bool {
        let progress = self.progress.borrow();
        self.is_random && progress.span.is_some() && progress.result.is_none() && !progress.has_had_turn
    }

    /// Waits until the schedule may continue.
    async fn until_turn_ends(self: Arc<Self>) {
        let wait = if self.step.fault == Fault::LeaseExpiry { LEASE_WAIT_MAX } else { WAIT_MAX };
        if timeout(wait, self.until(|progress| progress.span.is_some())).await.is_ok() {
            self.progress.send_modify(|progress| progress.has_had_turn = true);
            let Step { fault, duration, limit, .. } = self.step;
            let is_prolonged =
                matches!(fault, Fault::Hang | Fault::Partition | Fault::ClientPause | Fault::LeaseExpiry);
            let duration = if is_prolonged { duration.max(limit) } else { duration };
            let _ = timeout(duration + WAIT_MAX, self.until(|_| false)).await;
        }
    }
}
