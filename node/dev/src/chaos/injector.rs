//! Runs each fault as a task, and starts the random faults of a schedule.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::{join, select_all};
use quorate_system::task;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::faults::{FaultError, Injection};
use super::hits::Counter;
use super::picker::Outcome;
use super::relay::{Held, Relay, Stall};
use super::request::{Intent, Request};
use super::schedule::{Fault, Plan, Step};
use super::timeline::Timeline;
use super::traffic::AIM_TIMEOUT;
use super::{lock, poll};
use crate::cluster::{Action, Cluster};

/// How long the schedule waits for a fault to begin, and for it to end after its duration. A fault that needs longer,
/// for example because it waits for a watcher or a lease, continues beside the following faults.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long the schedule waits for a fault to begin that is sure to have a target, such as the holder of a lock.
const SLOW_WAIT_MAX: Duration = Duration::from_secs(6);
/// The clients have recovered from a fault once they have received this many replies.
const RECOVERY_REPLIES: u64 = 8;
/// How long the next fault waits for those replies.
const RECOVERY_WAIT_MAX: Duration = Duration::from_secs(2);
/// The number of faults in a row that can give way without a pause. Otherwise an idle schedule would spin.
const SKIPS_MAX: usize = 2;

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
    /// The number of turns in which `lease-expiry` aims at the work under a lock.
    pub(super) calm: AtomicUsize,
    /// The writes and watches that faults hold so that another client can overtake them.
    races: Mutex<Vec<(Fault, Weak<Request>)>>,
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
    /// Whether the fault has found its target. It then counts for `--overlap` even before its first event.
    pub(super) has_target: bool,
    /// The lease whose renewals the fault stalls.
    pub(super) lease: Option<i64>,
    /// Whether the fault waits for a long lease to expire. The schedule continues without it.
    pub(super) is_in_background: bool,
    pub(super) outcome: Outcome,
    attention: Attention,
    pub(super) is_stopping: bool,
    pub(super) result: Option<Result<(), Arc<FaultError>>>,
}

/// How far the schedule has waited for a fault.
#[derive(Clone, Copy, Default)]
enum Attention {
    #[default]
    None,
    /// It has waited for the fault to begin.
    Offered,
    /// It has waited since the fault began.
    Given,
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
            calm: AtomicUsize::new(0),
            races: Mutex::default(),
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
        // Even a sleep of no time would let the first call pass.
        if !plan.after.is_zero() {
            sleep(plan.after).await;
        }
        let seed = lock(&self.timeline).seed();
        let steps = || plan.steps(seed, self.cluster.members().len());
        let faults = join(
            self.hit_calls(steps().take_while(|step| step.fault.hits_calls()), plan.is_brief),
            self.follow(steps().skip_while(|step| step.fault.hits_calls()), plan.overlap),
        );
        if timeout(plan.period.unwrap_or(Duration::MAX), faults).await.is_err() {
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

    /// Records that `fault` holds `call`, until the result is dropped.
    pub(super) fn begin_race(&self, fault: Fault, call: &Request) -> Arc<Request> {
        let call = Arc::new(call.clone());
        let mut races = lock(&self.races);
        races.retain(|(_, other)| other.strong_count() > 0);
        races.push((fault, Arc::downgrade(&call)));
        call
    }

    /// Returns whether a fault holds a call, and `is_selected` accepts both.
    pub(super) fn has_race(&self, is_selected: impl Fn(Fault, &Request) -> bool) -> bool {
        lock(&self.races).iter().any(|(fault, call)| call.upgrade().is_some_and(|call| is_selected(*fault, &call)))
    }

    /// Returns whether `fault`, which has waited for its target, can begin without exceeding `--overlap`.
    pub(super) fn has_room_for(&self, fault: &Handle) -> bool {
        let others = self.select(|it| !std::ptr::eq(it, fault) && self.takes_room(it));
        self.plan.as_ref().is_none_or(|plan| others.len() < plan.overlap)
    }

    /// Returns whether `fault` counts for `--overlap` now.
    fn takes_room(&self, fault: &Handle) -> bool {
        let Progress { has_target, span, is_in_background, .. } = *fault.progress.borrow();
        if is_in_background {
            return self.is_overlap_strict() && fault.is_active();
        }
        fault.is_scheduled() && (!fault.step.fault.awaits_target() || has_target || span.is_some())
    }

    pub(super) fn is_overlap_strict(&self) -> bool {
        self.plan.as_ref().is_some_and(|plan| plan.is_overlap_strict)
    }

    /// Lets busy clients do some work before `step`. Otherwise they would only retry, and each fault would hide the
    /// effects of the previous one. For example, a compaction makes a client replace the cache that has just become wrong.
    pub(super) async fn until_clients_progress(&self, step: &Step) {
        let is_paced = self.plan.as_ref().is_some_and(|plan| plan.overlap == 1 && plan.only.is_none());
        if is_paced && !step.is_urgent && self.relay.traffic().has(Request::is_prompt) {
            let goal = self.relay.traffic().replies + RECOVERY_REPLIES;
            let progress = async {
                poll(|| self.relay.traffic().replies >= goal).await;
                poll(|| !self.has_race(|_, _| true)).await;
            };
            let _ = timeout(RECOVERY_WAIT_MAX.min(step.limit), progress).await;
        }
    }

    /// Returns whether a fault is waiting for a long lease to expire.
    pub(super) fn awaits_long_lease(&self) -> bool {
        !self.select(|fault| fault.is_active() && fault.progress.borrow().is_in_background).is_empty()
    }

    /// Starts a fault, which hits `call` if there is one. It runs in its own task, so that it is never left half done.
    pub(super) fn start(self: &Arc<Self>, step: Step, is_random: bool, call: Option<Held>) -> Arc<Handle> {
        let handle = Arc::new(Handle { step, is_random, hits: Counter::default(), progress: watch::Sender::default() });
        self.faults.send_modify(|faults| faults.push(Arc::clone(&handle)));
        let (injector, fault) = (Arc::clone(self), Arc::clone(&handle));
        task::spawn(async move {
            let permits = u32::from(is_random && !step.fault.needs_relay());
            let result = match fault.unless_stopped(injector.member_faults.acquire_many(permits)).await {
                Ok(_permit) => Injection::new(&injector, &fault).run(call).await,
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

    /// Runs `steps` in turn, with up to `overlap` at the same time.
    async fn follow(self: &Arc<Self>, steps: impl Iterator<Item = Step>, overlap: usize) {
        let began = Instant::now();
        let mut steps = steps.peekable();
        // The first call is held for the first fault that has a target. It is released before any wait.
        let mut first_call = match steps.peek() {
            Some(step) if step.turn.at.is_zero() => timeout(AIM_TIMEOUT, self.relay.catch(|_| true)).await.ok(),
            _ => None,
        };
        let mut turns = Vec::new();
        let mut gap = Duration::ZERO;
        let mut skips = 0;
        let mut needs_recovery = false;
        let mut has_given_way = false;
        for mut step in steps {
            if turns.len() == overlap {
                turns = select_all(turns).await.2;
            }
            if !gap.is_zero() || !step.turn.at.is_zero() {
                first_call = None;
                sleep_until((Instant::now() + gap).max(began + step.turn.at)).await;
            }
            if needs_recovery && !step.fault.awaits_target() && self.select(|fault| self.needs_turn(fault)).is_empty() {
                self.until_clients_progress(&step).await;
                needs_recovery = false;
            }
            // A fault whose target has appeared late takes its turn now, because the next fault could mask its effect.
            while overlap == 1
                && !has_given_way
                && let Some(late) = self.select(|fault| self.needs_turn(fault)).into_iter().next()
            {
                first_call = None;
                Arc::clone(self).take_turn(late).await;
                self.until_clients_progress(&step).await;
                sleep(step.gap).await;
            }
            let has_room = || self.select(|fault| self.takes_room(fault)).len() < overlap;
            if self.is_overlap_strict() && !has_room() {
                first_call = None;
                poll(has_room).await;
            }
            if *self.random.borrow() != Random::Running {
                first_call = None;
                let _ = self.random.subscribe().wait_for(|random| *random == Random::Running).await;
            }
            if first_call.is_none() {
                step.turn.at = began.elapsed();
            }
            let fault = self.start_or_reuse(step, overlap, first_call.take_if(|_| !step.fault.awaits_target()));
            has_given_way = step.gives_way;
            if let Some(fault) = fault.filter(|_| !step.gives_way && self.expects_target(step.fault)) {
                first_call = None;
                turns.push(task::spawn(Arc::clone(self).take_turn(fault)));
                needs_recovery = true;
                skips = 0;
            } else {
                skips = (skips + 1) % (SKIPS_MAX + 1);
            }
            gap = if skips == 0 { step.gap } else { Duration::ZERO };
        }
        drop(first_call);
        // After the last of `--steps`, `--faults-for` must still be able to end it.
        std::future::pending().await
    }

    /// Starts `step`, unless faults of its kind would pile up. It then returns one that is still waiting for its target.
    fn start_or_reuse(self: &Arc<Self>, step: Step, overlap: usize, call: Option<Held>) -> Option<Arc<Handle>> {
        let mut same = self.select(|it| it.step.fault == step.fault && it.is_scheduled());
        match same.len() < overlap {
            true => Some(self.start(step, true, call)),
            false => same.pop().filter(|it| it.progress.borrow().span.is_none()),
        }
    }

    /// Returns whether the traffic suggests that `fault` can begin soon. Otherwise the schedule does not wait for it.
    fn expects_target(&self, fault: Fault) -> bool {
        match fault {
            Fault::LeaseExpiry => {
                !self.are_leases_too_long()
                    && self.relay.traffic().has(|it| matches!(it.intent, Intent::Renew(_) | Intent::Claim(..)))
            }
            Fault::Compaction => {
                self.relay.count(Stall::Watching) > 0 || self.relay.traffic().has(Request::is_pinned_list)
            }
            _ => true,
        }
    }

    fn needs_turn(&self, fault: &Handle) -> bool {
        fault.is_scheduled() && {
            let progress = fault.progress.borrow();
            match progress.attention {
                Attention::None => progress.span.is_some() || self.expects_target(fault.step.fault),
                Attention::Offered => progress.span.is_some(),
                Attention::Given => false,
            }
        }
    }

    /// Waits for `fault` until the schedule may continue.
    async fn take_turn(self: Arc<Self>, fault: Arc<Handle>) {
        // If a long lease is stalled already, the others are probably long too.
        let aims_at_lock =
            fault.step.fault == Fault::LeaseExpiry && !self.awaits_long_lease() && self.expects_locked_work();
        self.calm.fetch_add(aims_at_lock.into(), Relaxed);
        let wait = match fault.step.fault {
            Fault::LeaseExpiry if !aims_at_lock => WAIT_MAX,
            Fault::Compaction => RECOVERY_WAIT_MAX + WAIT_MAX,
            _ => SLOW_WAIT_MAX,
        };
        fault.until_turn_ends(wait).await;
        self.calm.fetch_sub(aims_at_lock.into(), Relaxed);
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

    /// Returns whether this fault is active, and takes turns with the others of the schedule.
    fn is_scheduled(&self) -> bool {
        self.is_random && !self.step.fault.hits_calls() && self.is_active() && !self.progress.borrow().is_in_background
    }

    /// Waits until the schedule may continue. The fault has the time `wait` to begin.
    async fn until_turn_ends(&self, wait: Duration) {
        self.progress.send_modify(|progress| progress.attention = Attention::Offered);
        if timeout(wait, self.until(|progress| progress.span.is_some())).await.is_ok() {
            self.progress.send_modify(|progress| progress.attention = Attention::Given);
            let Step { fault, duration, limit, .. } = self.step;
            let is_prolonged =
                matches!(fault, Fault::Hang | Fault::Partition | Fault::ClientPause | Fault::LeaseExpiry);
            let duration = if is_prolonged { duration.max(limit) } else { duration };
            let _ = timeout(duration + WAIT_MAX, self.until(|progress| progress.is_in_background)).await;
        }
    }
}
