//! Carries out one fault. Other faults may run at the same time.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::admin::{Admin, Lease};
use super::hits::{Counter, counted};
use super::injector::{Handle, Injector};
use super::lock;
use super::relay::{Applied, Effect, LEASES_MAX, Relay, Stall};
use super::schedule::{Fault, Step};
use crate::dev::client;
use crate::dev::cluster::{Action, ActionError, Cluster};
use crate::dev::process::member_name;

/// How long the cluster has to become healthy after a fault, or to remove a lease after its TTL.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest TTL, in seconds, that `lease-expiry` chooses. It is the default of a session in etcd's Go client.
const TTL_MAX: i64 = 60;
/// The time after a lease's TTL that the leader has to expire it.
const EXPIRY_MARGIN: Duration = Duration::from_secs(3);

/// Why a fault was skipped or cut short.
#[derive(Debug, thiserror::Error)]
pub(super) enum FaultError {
    #[error("the fault was stopped before it took effect")]
    Stopped,
    #[error("no client is connected")]
    NoConnection,
    #[error("no client is watching")]
    NoWatcher,
    #[error("there is no lease with a TTL of at most {TTL_MAX}s")]
    NoLease,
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

    pub(super) async fn run(&self) -> Result<(), FaultError> {
        match self.step.fault {
            Fault::LostReply => self.lose_reply().await,
            Fault::Hang => self.hang().await,
            Fault::Partition | Fault::QuorumLoss => self.disturb(Action::Partition, Action::Heal).await,
            Fault::LeaderChange => self.change_leader().await,
            Fault::LeaseExpiry => self.expire_lease().await,
            Fault::Compaction => self.compact().await,
            Fault::Kill | Fault::Outage => self.disturb(Action::Kill, Action::Restart).await,
            Fault::Pause => self.disturb(Action::Pause, Action::Resume).await,
        }
    }

    async fn lose_reply(&self) -> Result<(), FaultError> {
        let trap = self.relay.lose_reply(&self.handle.hits);
        self.handle
            .progress
            .send_modify(|it| it.started = Some("The reply to the next write will be lost.".to_owned()));
        let lost = self.handle.unless_stopped(trap).await?.map_err(io::Error::other)?;
        self.record(&format!("Dropped {}'s reply to a committed {:?}.", member_name(lost.member), lost.rpc));
        self.last().await;
        self.record("Closed that connection.");
        Ok(())
    }

    async fn hang(&self) -> Result<(), FaultError> {
        let stall = Stall::UpTo(self.relay.newest_connection().ok_or(FaultError::NoConnection)?);
        let _stalled = self.apply(Effect::Stall(stall));
        self.record(&format!("Stalled {}.", self.connections(stall)));
        self.last().await;
        self.record("Delivered the delayed data.");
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
            tokio::select! {
                () = self.last() => {}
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
        let (index, is_leader) = match self.step.member {
            None => (self.cluster.leader().await?, true),
            Some(index) => (index, self.cluster.is_responsive(index) && client::is_leader(members[index].port()).await),
        };
        match members[index].is_running() {
            true => Ok((vec![index], is_leader)),
            false => Err(ActionError::Stopped(member_name(index)).into()),
        }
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

    async fn change_leader(&self) -> Result<(), FaultError> {
        let (leader, admin) = self.handle.unless_stopped(self.leader()).await??;
        let others: Vec<usize> =
            (0..self.cluster.members().len()).filter(|it| *it != leader && self.cluster.is_responsive(*it)).collect();
        let successor = member_name(*self.step.choose(&others).ok_or(FaultError::NoSuccessor)?);
        let _election = self.apply(Effect::Election);
        admin.move_leader(&successor).await?;
        self.record(&format!("Moved the leadership from {} to {successor}.", member_name(leader)));
        Ok(())
    }

    /// Keeps the renewals of one lease from arriving, until the lease is gone. Other connections are not affected, so
    /// another client can take over a lock while its holder still runs.
    async fn expire_lease(&self) -> Result<(), FaultError> {
        let lease = self.handle.unless_stopped(self.choose_lease()).await??;
        let stall = Stall::Renewing(lease.id);
        let _stalled = self.apply(Effect::Stall(stall));
        self.record(&format!("Stalled the renewals of lease {:016x} (TTL {}s).", lease.id, lease.granted_ttl));
        self.record(self.handle.unless_stopped(self.until_gone(lease)).await??);
        self.last().await;
        self.record(&format!("Delivered the delayed data of {}.", self.connections(stall)));
        Ok(())
    }

    /// Chooses a lease that can expire soon. It prefers leases that clients renew, and among those, leases with keys.
    async fn choose_lease(&self) -> Result<Lease, FaultError> {
        let (_, admin) = self.leader().await?;
        if let Some(id) = self.step.lease {
            return admin.lease(id).await?.ok_or(FaultError::UnknownLease(id));
        }
        let (all, mut error) = (admin.lease_ids().await?, FaultError::NoLease);
        let renewed: Vec<i64> = self.relay.renewed_leases().into_iter().filter(|id| all.contains(id)).collect();
        for ids in [renewed, all] {
            let mut leases = Vec::new();
            for &id in ids.iter().step_by(ids.len() / (LEASES_MAX + 1) + 1) {
                match self.relay.has(Stall::Renewing(id)) {
                    true => error = FaultError::NoOtherLease,
                    false => leases.extend(admin.lease(id).await?.filter(|lease| lease.granted_ttl <= TTL_MAX)),
                }
            }
            if leases.iter().any(|lease| lease.has_keys) {
                leases.retain(|lease| lease.has_keys);
            }
            if let Some(lease) = self.step.choose(&leases) {
                return Ok(*lease);
            }
        }
        Err(error)
    }

    /// Waits until `lease` is gone, and returns the event for the timeline.
    ///
    /// Each election extends all leases, so the other faults could keep this one alive forever. It is therefore revoked
    /// once no renewal has arrived for its whole TTL. A client cannot tell that from an expiry.
    async fn until_gone(&self, mut lease: Lease) -> Result<&'static str, FaultError> {
        let (began, due) = (Instant::now(), Duration::from_secs(lease.granted_ttl.unsigned_abs()) + EXPIRY_MARGIN);
        while began.elapsed() < due + RECOVERY_TIMEOUT {
            // Another fault can make any of these calls fail.
            if let Ok((_, admin)) = self.leader().await {
                while let Ok(current) = admin.lease(lease.id).await {
                    match current {
                        None if lease.remaining_ttl <= 1 => return Ok("The lease has expired."),
                        None => return Ok("The lease is gone."),
                        Some(current) if began.elapsed() < due => lease = current,
                        Some(_) if self.handle.is_random && !self.handle.is_felt() => {
                            return Err(FaultError::LeaseAlive);
                        }
                        Some(_) => match admin.revoke(lease.id).await {
                            Ok(()) => return Ok("Revoked the lease, because it has outlived its TTL."),
                            Err(_) => break,
                        },
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(FaultError::LeaseAlive)
    }

    /// Lets the watchers fall behind, compacts the revisions that they have missed, and makes them reconnect.
    async fn compact(&self) -> Result<(), FaultError> {
        let (_, admin) = self.handle.unless_stopped(self.leader()).await??;
        if self.relay.count(Stall::Watching) == 0 {
            return Err(FaultError::NoWatcher);
        }
        let _watchers = self.apply(Effect::Stall(Stall::Watching));
        let seen = admin.revision().await?;
        self.record(&format!("Stalled {} with a watch.", self.connections(Stall::Watching)));
        self.last().await;
        let (_, admin) = self.leader().await?;
        // Stalling the other clients as well keeps them from reading the key that advances the revision.
        let _all = self.relay.apply(Effect::Stall(Stall::All), &Counter::default());
        let mut revision = admin.revision().await?;
        // A watcher resumes at `seen + 1` at most, which fails only if a later revision is compacted.
        if revision <= seen + 1 {
            revision = admin.advance_revision().await?;
        }
        admin.compact(revision).await?;
        // After a probe, a member has applied the compaction. One attempt is enough, because all clients are waiting.
        find_unhealthy(self.cluster).await;
        self.relay.close(Stall::Watching, &self.handle.hits);
        self.record(&format!("Compacted at revision {revision}, and closed the watchers' connections."));
        Ok(())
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
            let span = *progress.span.get_or_insert_with(|| timeline.begin(self.step.fault, &self.handle.hits));
            timeline.add(span, text);
            progress.started.get_or_insert_with(|| text.to_owned());
        });
    }

    /// Returns the index of the leader, and a client of it.
    async fn leader(&self) -> Result<(usize, Admin), FaultError> {
        let index = self.cluster.leader().await?;
        Ok((index, Admin::connect(self.cluster.members()[index].port()).await?))
    }

    /// Returns the number of connections that `stall` selects, with its noun.
    fn connections(&self, stall: Stall) -> String {
        counted(self.relay.count(stall), "connection")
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
        if has_quorum && cluster.is_responsive(index) && !client::is_ready(cluster.members()[index].port()).await {
            return Some(index);
        }
    }
    None
}
