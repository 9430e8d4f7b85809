//! Runs each fault as a task, and starts the random faults of a schedule.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::select_all;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use super::faults::{FaultError, Injection};
use super::hits::Counter;
use super::lock;
use super::relay::Relay;
use super::schedule::{Fault, Plan, Step};
use super::timeline::Timeline;
use crate::dev::cluster::{Action, Cluster};
use crate::task;

/// How long the schedule waits for a fault to begin, and for it to end after its duration. A fault that needs longer,
/// for example because it waits for a write or a lease, continues beside the following faults.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// Injects faults into one cluster, and records them.
pub(in crate::dev) struct Injector {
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
    pub(super) is_stopping: bool,
    pub(super) result: Option<Result<(), Arc<FaultError>>>,
}

impl Injector {
    pub(in crate::dev) fn new(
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

    pub(in crate::dev) fn has_had_clients(&self) -> bool {
        self.relay.has_had_clients()
    }

    /// Runs the random faults. Their times count from the first connection, because the command may have to compile its
    /// tests first.
    pub(in crate::dev) async fn run(self: &Arc<Self>) {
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
    pub(in crate::dev) fn stop_all(&self) {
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
        let (seed, mut turns) = (lock(&self.timeline).seed(), Vec::new());
        for step in plan.steps(seed, self.cluster.members().len()) {
            if turns.len() == plan.overlap {
                turns = select_all(turns).await.2;
            }
            sleep(step.gap).await;
            let _ = self.random.subscribe().wait_for(|random| *random == Random::Running).await;
            if self.select(|other| other.step.fault == step.fault && other.blocks_its_kind()).len() < plan.overlap {
                turns.push(task::spawn(self.start(step, true).until_turn_ends()));
            }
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

    /// Returns whether the schedule skips further faults of this kind, so that waiting faults do not pile up. A lease that
    /// no client renews must not protect the other leases.
    fn blocks_its_kind(&self) -> bool {
        let has_idle_lease =
            self.step.fault == Fault::LeaseExpiry && self.progress.borrow().span.is_some() && !self.is_felt();
        self.is_random && self.is_active() && !has_idle_lease
    }

    /// Waits until the schedule may continue.
    async fn until_turn_ends(self: Arc<Self>) {
        if timeout(WAIT_MAX, self.until(|progress| progress.span.is_some())).await.is_ok() {
            let _ = timeout(self.step.duration + WAIT_MAX, self.until(|_| false)).await;
        }
    }
}
