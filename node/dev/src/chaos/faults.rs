//! Carries out one fault. Other faults may run at the same time.

mod calls;
mod clients;
mod lease;

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::admin::Admin;
use super::injector::{Handle, Injector};
use super::relay::{Applied, Effect, Held, OpenCall, Relay};
use super::request::{Intent, Request};
use super::schedule::{Fault, Step};
use super::traffic::AIM_TIMEOUT;
use super::{POLL_INTERVAL, lock, poll};
use crate::client;
use crate::cluster::{Action, ActionError, Cluster};
use crate::process::member_name;

/// How long the cluster has to become healthy after a fault, or to remove a lease after its TTL.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a watch must have stayed on its member before a partition aims at it.
const WATCH_AGE_MIN: Duration = Duration::from_millis(300);

/// Why a fault was skipped or cut short.
#[derive(Debug, thiserror::Error)]
pub(super) enum FaultError {
    #[error("the fault was stopped before it took effect")]
    Stopped,
    #[error("no client is connected")]
    NoConnection,
    #[error("no process of the command is connected and running")]
    NoProcess,
    #[error("no client is watching")]
    NoWatcher,
    #[error("there is no lease with a TTL of at most {0:?}")]
    NoLease(Duration),
    #[error("the renewals of all leases are stalled already")]
    NoOtherLease,
    #[error("there is no lease {0:016x}")]
    UnknownLease(i64),
    #[error("the lease has not expired")]
    LeaseAlive,
    #[error("no other member can become the leader")]
    NoSuccessor,
    #[error("{0} is not healthy after {RECOVERY_TIMEOUT:?}")]
    Unhealthy(String),
    #[error(transparent)]
    Action(#[from] ActionError),
    #[error(transparent)]
    Call(#[from] io::Error),
}

/// One running fault.
pub(super) struct Injection<'a> {
    injector: &'a Injector,
    cluster: &'a Cluster,
    relay: &'a Relay,
    handle: &'a Handle,
    step: Step,
}

impl<'a> Injection<'a> {
    pub(super) fn new(injector: &'a Injector, handle: &'a Handle) -> Self {
        Self { injector, cluster: &injector.cluster, relay: &injector.relay, handle, step: handle.step }
    }

    /// Carries the fault out. It hits `call`, if there is one.
    pub(super) async fn run(&self, call: Option<Held>) -> Result<(), FaultError> {
        match self.step.fault {
            Fault::LostReply => self.lose_reply(call).await,
            Fault::LateWrite | Fault::LateRequest | Fault::LateReply => self.delay_call(call).await,
            Fault::LateEvent => self.delay_events(call).await,
            Fault::FailedCall => self.fail_call(call).await,
            Fault::Hang => self.hang(call).await,
            Fault::LeaderChange => self.change_leader(call).await,
            Fault::Latency => self.ahead_of(call, self.add_latency()).await,
            Fault::ClientPause => self.ahead_of(call, self.pause_client()).await,
            Fault::Partition => self.ahead_of(call, self.partition()).await,
            Fault::QuorumLoss => self.ahead_of(call, self.disturb(Action::Partition, Action::Heal)).await,
            Fault::Kill | Fault::Outage => self.ahead_of(call, self.disturb(Action::Kill, Action::Restart)).await,
            Fault::Pause => self.ahead_of(call, self.disturb(Action::Pause, Action::Resume)).await,
            Fault::LeaseExpiry => self.ahead_of(call, self.expire_lease()).await,
            Fault::Compaction => self.ahead_of(call, self.compact()).await,
        }
    }

    /// Runs `fault`, and holds `call` until the fault is in place.
    async fn ahead_of<T>(&self, call: Option<Held>, fault: impl Future<Output = T>) -> T {
        let release = async {
            let _ = timeout(AIM_TIMEOUT, self.handle.until(|progress| progress.started.is_some())).await;
            drop(call);
            std::future::pending().await
        };
        tokio::select! {
            result = fault => result,
            never = release => never,
        }
    }

    /// Cuts a member off. A random partition is repeated if it began before the first watch or serializable read.
    /// Both partitions together last no longer than `--longest-fault`.
    async fn partition(&self) -> Result<(), FaultError> {
        let has_target = || {
            let traffic = self.relay.traffic();
            traffic.has_within(Duration::MAX, |it| match &it.intent {
                Intent::Watch(key) => !traffic.is_lock(key),
                intent => *intent == Intent::SerializableRead,
            })
        };
        let was_early = self.handle.is_random && !has_target();
        let began = Instant::now();
        self.disturb(Action::Partition, Action::Heal).await?;
        let longest = self.injector.plan.as_ref().and_then(|plan| plan.longest).unwrap_or(Duration::MAX);
        let left = longest.saturating_sub(began.elapsed());
        if was_early && has_target() && !left.is_zero() && !self.handle.progress.borrow().is_stopping {
            let mut step = self.step;
            step.duration = step.duration.min(left);
            step.limit = step.limit.min(left);
            Self { step, ..*self }.disturb(Action::Partition, Action::Heal).await?;
        }
        Ok(())
    }

    /// Applies `action` to one member or to all, and later undoes it.
    async fn disturb(&self, action: Action, undo: Action) -> Result<(), FaultError> {
        let (members, was_leader) = self.handle.unless_stopped(self.choose_members()).await??;
        let effect = if action == Action::Partition { Effect::CutOff } else { Effect::Down };
        let mut effects: Vec<_> = members.iter().map(|index| (*index, self.apply(effect(*index)))).collect();
        lock(&self.injector.holds).extend(members.iter().map(|index| (*index, action)));
        let applied = self.cluster.act_on_all(action, &members).await;
        if let Ok(report) = &applied {
            self.record(&format!("{report}{}", if was_leader { " It was the leader." } else { "" }));
            let election = async {
                if was_leader {
                    let _election = self.apply(Effect::Election);
                    let _ = self.cluster.leader().await;
                }
                std::future::pending().await
            };
            // The user can bring a member back by hand. Its clients then no longer feel this fault.
            let undone = async {
                while !effects.is_empty() {
                    sleep(POLL_INTERVAL).await;
                    effects.retain(|(index, _)| !self.cluster.is_responsive(*index));
                }
            };
            // A watch on a member without a leader is silent. Its client needs time to notice, or to show that it never will.
            let (began, mut watches) = (Instant::now(), self.watches());
            watches.retain(|watch| members.contains(&watch.member));
            let lasted = async {
                self.last().await;
                self.outlast(&watches, began, "A client is still watching on that member.").await;
            };
            tokio::select! {
                () = lasted => {}
                () = undone => {}
                () = election => {}
            }
        }
        let released = self.release(members, action);
        if !released.is_empty() {
            self.record(&self.cluster.act_on_all(undo, &released).await?);
        }
        // A restart must not end the pause of another fault.
        for index in released {
            if action == Action::Kill && lock(&self.injector.holds).contains(&(index, Action::Pause)) {
                self.cluster.members()[index].set_paused(true).map_err(ActionError::Io)?;
            }
        }
        drop(effects);
        applied?;
        until_healthy(self.cluster).await
    }

    /// Returns the members to disturb, and whether that is only the leader.
    async fn choose_members(&self) -> Result<(Vec<usize>, bool), FaultError> {
        let members = self.cluster.members();
        if self.step.fault.is_outage() {
            // A member that the user has killed or removed stays stopped.
            let holds = lock(&self.injector.holds);
            let all: Vec<usize> = (0..members.len())
                .filter(|it| members[*it].is_running() || holds.contains(&(*it, Action::Kill)))
                .collect();
            return if all.is_empty() { Err(ActionError::Stopped(member_name(0)).into()) } else { Ok((all, false)) };
        }
        let has_watched = self.relay.traffic().has_within(Duration::MAX, |it| matches!(it.intent, Intent::Watch(_)));
        let follows_watch = self.handle.is_random && self.step.fault == Fault::Partition && has_watched;
        let deadline = Instant::now() + 2 * AIM_TIMEOUT;
        let (index, is_leader) = loop {
            // Other faults make the watchers reconnect, so a watch may be missing or about to move.
            let has_watch = follows_watch && timeout(AIM_TIMEOUT, poll(|| !self.watches().is_empty())).await.is_ok();
            let watches = self.watches();
            if has_watch {
                sleep(WATCH_AGE_MIN).await;
            }
            let (index, is_leader) = match self.aim_at_member() {
                None => (self.cluster.leader().await?, true),
                Some(index) => {
                    (index, self.cluster.is_responsive(index) && client::is_leader(members[index].address()).await)
                }
            };
            let has_stayed = self.watches().iter().any(|watch| watch.member == index && watches.contains(watch));
            if !has_watch || has_stayed || Instant::now() >= deadline {
                break (index, is_leader);
            }
        };
        match members[index].is_running() {
            true => Ok((vec![index], is_leader)),
            false => Err(ActionError::Stopped(member_name(index)).into()),
        }
    }

    /// Returns the step's member, unless the fault is random and clients would feel it only on other members.
    fn aim_at_member(&self) -> Option<usize> {
        let mut exposed: Vec<usize> = self.watches().iter().map(|watch| watch.member).collect();
        if self.step.fault == Fault::Partition {
            exposed.extend(self.relay.traffic().members(|it| it.intent == Intent::SerializableRead));
        }
        if exposed.is_empty() && self.step.member.is_some() {
            exposed = self.relay.traffic().members(|_| true);
            exposed.extend(self.relay.open_calls(|_| true).iter().map(|call| call.member));
        }
        exposed.sort_unstable();
        exposed.dedup();
        let is_settled = !self.handle.is_random || self.step.member.is_some_and(|it| exposed.contains(&it));
        self.step.choose(&exposed).copied().filter(|_| !is_settled).or(self.step.member)
    }

    /// Returns the open watches if this fault is a partition, which aims at them. Waiting for a lock does not count.
    fn watches(&self) -> Vec<OpenCall> {
        let (is_partition, traffic) = (self.step.fault == Fault::Partition, self.relay.traffic());
        self.relay.open_calls(|it| is_partition && matches!(&it.intent, Intent::Watch(key) if !traffic.is_lock(key)))
    }

    /// Gives up this fault's hold on `members`, and returns those on which `action` must now be undone.
    fn release(&self, mut members: Vec<usize>, action: Action) -> Vec<usize> {
        let mut holds = lock(&self.injector.holds);
        members.retain(|index| {
            let own = holds.iter().position(|hold| *hold == (*index, action)).expect("this fault has added it");
            holds.swap_remove(own);
            let member = &self.cluster.members()[*index];
            let is_in_effect = match action {
                Action::Kill => !member.is_running(),
                Action::Pause => member.status().is_paused,
                _ => self.cluster.is_partitioned(*index),
            };
            is_in_effect && !holds.contains(&(*index, action))
        });
        members
    }

    async fn change_leader(&self, call: Option<Held>) -> Result<(), FaultError> {
        let (leader, admin) = self.handle.unless_stopped(self.leader()).await??;
        let others: Vec<usize> =
            (0..self.cluster.members().len()).filter(|it| *it != leader && self.cluster.is_responsive(*it)).collect();
        let successor = member_name(*self.step.choose(&others).ok_or(FaultError::NoSuccessor)?);
        // A handover takes milliseconds, so it would rarely meet a call by chance.
        let call = self.aim(call, Request::is_prompt).await?;
        let _election = self.apply(Effect::Election);
        let during = call.map(|it| format!(" during {}", it.request.introduce())).unwrap_or_default();
        admin.move_leader(&successor).await?;
        self.record(&format!("Moved the leadership from {} to {successor}{during}.", member_name(leader)));
        Ok(())
    }

    /// Returns `call`, or else holds the next selected request, if this fault is random and such a request comes soon.
    async fn aim(
        &self,
        call: Option<Held>,
        is_selected: impl Fn(&Request) -> bool + Send + 'static,
    ) -> Result<Option<Held>, FaultError> {
        if call.is_some() || !self.handle.is_random || !self.relay.traffic().has(&is_selected) {
            return Ok(call);
        }
        Ok(self.handle.unless_stopped(timeout(AIM_TIMEOUT, self.relay.catch(is_selected))).await?.ok())
    }

    /// Waits for `target` until the fault is stopped. If it never comes, the summary gives `reason`.
    async fn await_target<T>(&self, reason: &str, target: impl Future<Output = T>) -> Result<T, FaultError> {
        self.explain(reason);
        self.handle.unless_stopped(target).await
    }

    /// Records why this fault has had no effect so far.
    fn explain(&self, reason: &str) {
        lock(&self.injector.timeline).explain(self.step.fault, reason);
    }

    /// Prolongs a random fault until the clients have given up `calls`. Records `text` if its limit comes first.
    async fn outlast(&self, calls: &[OpenCall], began: Instant, text: &str) {
        let open = || self.relay.open_calls(|_| true).into_iter().find(|call| calls.contains(call));
        let given_up = poll(|| open().is_none());
        let left = self.step.limit.saturating_sub(began.elapsed());
        if !left.is_zero()
            && matches!(self.handle.unless_stopped(timeout(left, given_up)).await, Ok(Err(_)))
            && let Some(call) = open()
        {
            self.record(&format!("{text} It is {}.", call.request.introduce()));
        }
    }

    /// Waits for the fault's duration, or until the fault is stopped.
    async fn last(&self) {
        let _ = self.handle.unless_stopped(sleep(self.step.duration)).await;
    }

    fn apply(&self, effect: Effect) -> Applied<'a> {
        self.relay.apply(effect, &self.handle.hits)
    }

    /// Adds an event to the timeline. The first event also reports that the fault is in place.
    fn record(&self, text: &str) {
        let mut timeline = lock(&self.injector.timeline);
        self.handle.progress.send_modify(|progress| {
            let span = *progress.span.get_or_insert_with(|| timeline.begin(self.step, &self.handle.hits));
            timeline.add(span, text);
            progress.started.get_or_insert_with(|| text.to_owned());
        });
    }

    /// Returns the index of the leader, and a client of it.
    async fn leader(&self) -> Result<(usize, Admin<'a>), FaultError> {
        let index = self.cluster.leader().await?;
        Ok((index, Admin::connect(self.cluster, index).await?))
    }

    /// Returns a client of a member that no fault affects.
    async fn admin(&self) -> Result<Admin<'a>, FaultError> {
        match (0..self.cluster.members().len()).find(|index| self.cluster.is_responsive(*index)) {
            Some(index) => Ok(Admin::connect(self.cluster, index).await?),
            None => Ok(self.leader().await?.1),
        }
    }
}

/// Waits until the cluster is as healthy as the remaining faults allow.
pub(super) async fn until_healthy(cluster: &Cluster) -> Result<(), FaultError> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    while let Some(index) = find_unhealthy(cluster).await {
        if Instant::now() >= deadline {
            return Err(FaultError::Unhealthy(member_name(index)));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns a member that fails a linearizable read, although no fault keeps it from serving one.
async fn find_unhealthy(cluster: &Cluster) -> Option<usize> {
    let size = cluster.members().len();
    for index in 0..size {
        let has_quorum = (0..size).filter(|it| cluster.is_responsive(*it)).count() > size / 2;
        if has_quorum && cluster.is_responsive(index) && !client::is_ready(cluster.members()[index].address()).await {
            return Some(index);
        }
    }
    None
}
