//! Carries out a schedule, one fault at a time. A cluster of three or more members therefore keeps its quorum.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::admin::{Admin, Lease};
use super::relay::{LostReply, Relay, Stall};
use super::schedule::{Fault, Step};
use super::timeline::Timeline;
use crate::dev::client;
use crate::dev::cluster::{Action, ActionError, Cluster};
use crate::dev::process::member_name;

/// How long `lost-reply` waits for a write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the cluster has to become healthy after a fault, or to remove a lease after its TTL.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest TTL, in seconds, that `lease-expiry` waits for. It is the default of a session in etcd's Go client.
const TTL_MAX: i64 = 60;
/// The number of leases among which `lease-expiry` chooses.
const LEASES_MAX: usize = 32;

/// Why a fault was skipped or cut short.
#[derive(Debug, thiserror::Error)]
enum FaultError {
    #[error("no client has written within {WRITE_TIMEOUT:?}")]
    NoWrite,
    #[error("no client is connected")]
    NoConnection,
    #[error("no client is watching")]
    NoWatcher,
    #[error("there is no lease with a TTL of at most {TTL_MAX}s")]
    NoLease,
    #[error("the lease has not expired")]
    LeaseAlive,
    #[error("{0} is not healthy after {RECOVERY_TIMEOUT:?}")]
    Unhealthy(String),
    #[error(transparent)]
    Action(#[from] ActionError),
    #[error(transparent)]
    Call(#[from] io::Error),
}

/// Injects faults into one cluster, and records them.
pub(in crate::dev) struct Injector<'a> {
    cluster: &'a Cluster,
    relay: &'a Relay,
    timeline: &'a mut Timeline,
}

impl<'a> Injector<'a> {
    pub(in crate::dev) fn new(cluster: &'a Cluster, relay: &'a Relay, timeline: &'a mut Timeline) -> Self {
        Self { cluster, relay, timeline }
    }

    /// Runs `steps`. They begin when the first client connects, because the command may have to compile its tests first.
    pub(in crate::dev) async fn run(mut self, steps: impl Iterator<Item = Step>) {
        self.relay.until_first_client().await;
        for step in steps {
            sleep(step.gap).await;
            let result = match step.fault {
                Fault::LostReply => self.lose_reply(step).await,
                Fault::Hang => self.hang(step).await,
                Fault::Partition => self.disturb_member(step, Action::Partition, Action::Heal).await,
                Fault::LeaderChange => self.change_leader(step).await,
                Fault::LeaseExpiry => self.expire_lease(step).await,
                Fault::Compaction => self.compact(step).await,
                Fault::Kill => self.disturb_member(step, Action::Kill, Action::Restart).await,
                Fault::Pause => self.disturb_member(step, Action::Pause, Action::Resume).await,
            };
            match result {
                Ok(()) => self.timeline.end(),
                Err(error) => self.timeline.abandon(step.fault, &error.to_string()),
            }
        }
    }

    async fn lose_reply(&mut self, step: Step) -> Result<(), FaultError> {
        let lost = timeout(WRITE_TIMEOUT, self.relay.lose_reply(step.duration)).await;
        let Ok(Ok(LostReply { rpc, member })) = lost else { return Err(FaultError::NoWrite) };
        self.timeline.begin(step.fault, &format!("Dropped {}'s reply to a committed {rpc:?}.", member_name(member)));
        sleep(step.duration).await;
        self.timeline.add("Closed that connection.");
        Ok(())
    }

    async fn hang(&mut self, step: Step) -> Result<(), FaultError> {
        let stall = Stall::UpTo(self.relay.newest_connection().ok_or(FaultError::NoConnection)?);
        let _stalled = self.relay.stall(stall);
        self.timeline.begin(step.fault, &format!("Stalled {}.", self.connections(stall)));
        sleep(step.duration).await;
        self.timeline.add("Delivered the delayed data.");
        Ok(())
    }

    async fn disturb_member(&mut self, step: Step, action: Action, undo: Action) -> Result<(), FaultError> {
        let leader = self.cluster.leader().await?;
        let index = step.member.unwrap_or(leader);
        let (name, role) = (member_name(index), if index == leader { " It was the leader." } else { "" });
        if !self.cluster.members()[index].is_running() {
            return Err(ActionError::Stopped(name).into());
        }
        self.timeline.begin(step.fault, &(self.cluster.act(action, &name).await? + role));
        sleep(step.duration).await;
        self.timeline.add(&self.cluster.act(undo, &name).await?);
        self.until_healthy().await
    }

    async fn change_leader(&mut self, step: Step) -> Result<(), FaultError> {
        let (leader, admin) = self.leader().await?;
        let others: Vec<usize> = (0..self.cluster.members().len()).filter(|index| *index != leader).collect();
        let successor = member_name(*step.choose(&others).expect("a single member's schedule has no leader change"));
        admin.move_leader(&successor).await?;
        self.timeline.begin(step.fault, &format!("Moved the leadership from {} to {successor}.", member_name(leader)));
        Ok(())
    }

    /// Keeps the renewals of one lease from arriving, until the leader expires it. Other connections are not affected, so
    /// another client can take over a lock while its holder still runs.
    async fn expire_lease(&mut self, step: Step) -> Result<(), FaultError> {
        let (_, admin) = self.leader().await?;
        let leases = short_leases(&admin).await?;
        let &Lease { id, granted_ttl, mut remaining_ttl, .. } = step.choose(&leases).ok_or(FaultError::NoLease)?;
        let _stalled = self.relay.stall(Stall::Renewing(id));
        self.timeline.begin(step.fault, &format!("Stalled the renewals of lease {id:016x} (TTL {granted_ttl}s)."));
        let deadline = Instant::now() + Duration::from_secs(granted_ttl.unsigned_abs()) + RECOVERY_TIMEOUT;
        while let Some(lease) = admin.lease(id).await? {
            if Instant::now() >= deadline {
                return Err(FaultError::LeaseAlive);
            }
            remaining_ttl = lease.remaining_ttl;
            sleep(POLL_INTERVAL).await;
        }
        self.timeline.add(if remaining_ttl <= 1 { "The lease has expired." } else { "The lease is gone." });
        sleep(step.duration).await;
        self.timeline.add(&format!("Delivered the delayed data of {}.", self.connections(Stall::Renewing(id))));
        Ok(())
    }

    /// Lets the watchers fall behind, compacts the revisions that they have missed, and makes them reconnect.
    async fn compact(&mut self, step: Step) -> Result<(), FaultError> {
        let (_, admin) = self.leader().await?;
        if self.relay.count(Stall::Watching) == 0 {
            return Err(FaultError::NoWatcher);
        }
        let _watchers = self.relay.stall(Stall::Watching);
        self.timeline.begin(step.fault, &format!("Stalled {} with a watch.", self.connections(Stall::Watching)));
        let seen = admin.revision().await?;
        sleep(step.duration).await;
        // Stalling the other clients as well keeps them from reading the key that advances the revision.
        let _all = self.relay.stall(Stall::All);
        let mut revision = admin.revision().await?;
        // A watcher resumes at `seen + 1` at most, which fails only if a later revision is compacted.
        if revision <= seen + 1 {
            revision = admin.advance_revision().await?;
        }
        admin.compact(revision).await?;
        self.until_healthy().await?;
        self.relay.close(Stall::Watching);
        self.timeline.add(&format!("Compacted at revision {revision}, and closed the watchers' connections."));
        Ok(())
    }

    /// Waits until every running member has served a linearizable read, and has therefore applied all earlier writes.
    async fn until_healthy(&self) -> Result<(), FaultError> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        for member in self.cluster.members() {
            while member.is_running() && !client::is_ready(member.port()).await {
                if Instant::now() >= deadline {
                    return Err(FaultError::Unhealthy(member.name().to_owned()));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns the index of the leader, and a client of it.
    async fn leader(&self) -> Result<(usize, Admin), FaultError> {
        let index = self.cluster.leader().await?;
        Ok((index, Admin::connect(self.cluster.members()[index].port()).await?))
    }

    /// Returns the number of connections that `stall` selects, with its noun.
    fn connections(&self, stall: Stall) -> String {
        match self.relay.count(stall) {
            1 => "1 connection".to_owned(),
            count => format!("{count} connections"),
        }
    }
}

/// Returns a sample of the leases that can expire soon. If some of them have keys, the others are left out.
async fn short_leases(admin: &Admin) -> io::Result<Vec<Lease>> {
    let (ids, mut leases) = (admin.lease_ids().await?, Vec::new());
    for id in ids.iter().step_by(ids.len() / LEASES_MAX + 1) {
        leases.extend(admin.lease(*id).await?.filter(|lease| lease.granted_ttl <= TTL_MAX));
    }
    if leases.iter().any(|lease| lease.has_keys) {
        leases.retain(|lease| lease.has_keys);
    }
    Ok(leases)
}
