//! `quorate-jepsen run --from ETCD`: migrates a running etcd cluster to Quorate, with a fault at every step.
//!
//! The *switch* is the first entry that a Quorate leader commits. It is unplanned if an etcd voter has not been stopped
//! for its replacement yet. Every such etcd is then *left behind*.
//!
//! This file has the steps. `plan.rs` chooses them, `faults.rs` disturbs them, and `checks.rs` and `leases.rs` check the
//! promises that the clients' history does not cover.

mod checks;
mod faults;
mod leases;
mod plan;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use quorate_core::{LeaseId, Ttl};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::leases::Leases;
pub(crate) use self::plan::Plan;
use self::plan::{Canary, Ending};
use crate::run::client::Client;
use crate::run::cluster::Cluster;
use crate::run::conclude;
use crate::run::migration_report::MigrationReport;
use crate::run::nemesis::{self, Episode, RECOVERY_MAX};

/// The number of clients that run [`Migration::hold_leases`].
pub(crate) const LEASE_HOLDERS: u64 = 6;

/// A migration in progress.
#[derive(Debug)]
pub(crate) struct Migration<'a> {
    plan: &'a Plan,
    cluster: &'a mut Cluster,
    /// Supplies the random choices, and makes the calls that must be recorded in the history.
    operator: &'a mut Client,
    episodes: &'a mut Vec<Episode>,
    /// Further facts for the report.
    notes: &'a mut Vec<String>,
    /// The voters whose directories belong to etcd. After the switch they are down.
    etcds: BTreeSet<usize>,
    /// The number of the canary, while it is a member.
    canary: Option<usize>,
    /// Whether a member has reported the switch.
    is_switched: bool,
    leases: Leases,
    /// A lease that etcd granted before the first step, and that outlives the run.
    long_lease: LeaseId,
    /// The number of snapshots that etcd members had sent at the end of the last episode.
    snapshots: usize,
}

impl<'a> Migration<'a> {
    /// Prepares the migration of a new etcd cluster.
    pub(crate) async fn begin(
        plan: &'a Plan,
        cluster: &'a mut Cluster,
        operator: &'a mut Client,
        episodes: &'a mut Vec<Episode>,
        notes: &'a mut Vec<String>,
    ) -> anyhow::Result<Self> {
        checks::wait_for_cluster_version(cluster, &plan.cluster_version).await?;
        let grant = async {
            loop {
                if let Ok(lease) = operator.grant(Ttl(3600)).await {
                    return lease;
                }
            }
        };
        let long_lease = timeout(RECOVERY_MAX, grant).await.context("granting a lease")?;
        let (etcds, leases) = (cluster.numbers().into_iter().collect(), Leases::default());
        Ok(Self {
            plan,
            cluster,
            operator,
            episodes,
            notes,
            etcds,
            canary: None,
            is_switched: false,
            leases,
            long_lease,
            snapshots: 0,
        })
    }

    /// Returns a task in which `client` holds leases, and checks that none ends early.
    pub(crate) fn hold_leases(&self, client: Client) -> impl Future<Output = ()> + use<> {
        self.leases.clone().hold(client)
    }

    /// Performs all steps during which the clients run.
    pub(crate) async fn run(&mut self) -> anyhow::Result<()> {
        if let Some(canary) = self.plan.canary {
            self.add_canary(canary).await.context("adding the canary")?;
            if !canary.stays {
                self.remove_canary().await?;
            }
        }
        let count = if let Ending::Back(replaced) = self.plan.ending { replaced } else { self.plan.voters };
        for _ in 0..count {
            if self.plan.ending == Ending::LeftBehind && self.etcds.len() == 1 && !self.is_switched {
                self.leave_behind().await.context("leaving the last etcd behind")?;
            }
            self.replace().await.context("replacing a voter")?;
        }
        self.remove_canary().await?;
        if let Ending::Back(_) = self.plan.ending {
            for number in self.quorates() {
                self.go_back(number).await.with_context(|| format!("returning m{number} to etcd"))?;
            }
        }
        sleep(self.plan.pause).await;
        self.settle().await
    }

    /// Makes the final checks after the writers have stopped, and goes back through a snapshot if that is planned.
    pub(crate) async fn finish(mut self, watchers: &mut JoinSet<()>) -> anyhow::Result<()> {
        self.notes.extend(self.leases.notes());
        conclude(self.cluster, self.operator, watchers).await?;
        let revision = self.use_long_lease().await?;
        let state = self.check_final_state(revision).await?;
        if self.plan.ending != Ending::Restore {
            return Ok(());
        }
        // The history ends here, because a lease that expires after the snapshot is taken expires again in etcd.
        self.restore().await.context("going back through a snapshot")?;
        let restored = self.check_final_state(revision).await.context("after the restore")?;
        anyhow::ensure!(restored == state, "etcd has restored {restored}, but Quorate had {state}");
        Ok(())
    }

    async fn add_canary(&mut self, canary: Canary) -> anyhow::Result<()> {
        let from = self.next_step().await?;
        let flags = Vec::from_iter(canary.has_clients.then(|| "--learner-serves-all".to_owned()));
        let number = self.cluster.add_learner(&self.plan.quorate, flags, canary.has_clients).await?;
        self.canary = Some(number);
        self.end_step_with_fault("add-canary", format!("m{number} added as a Quorate learner"), from, number).await
    }

    /// Removes the canary, if there is one.
    async fn remove_canary(&mut self) -> anyhow::Result<()> {
        let Some(number) = self.canary else { return Ok(()) };
        let from = self.next_step().await?;
        let id = self.report(number).await?.member()?;
        self.cluster.remove(number, id).await.context("removing the canary")?;
        self.canary = None;
        self.end_step("remove-canary", format!("m{number} removed"), from).await
    }

    /// Stops etcd on one voter, and starts Quorate on the same directory.
    async fn replace(&mut self) -> anyhow::Result<()> {
        let from = self.next_step().await?;
        let (leader, etcds) = (self.cluster.leader().await, Vec::from_iter(self.etcds.iter().copied()));
        let any = self.choose(&etcds);
        let number = leader.filter(|leader| etcds.contains(leader) && self.operator.rng.chance(1, 4)).unwrap_or(any);
        let role = if leader == Some(number) { "leader" } else { "follower" };
        let (name, stop) = if self.is_switched {
            ("replace-exited".to_owned(), "had exited".to_owned())
        } else if self.plan.has_faults && self.operator.rng.chance(1, 3) {
            self.cluster.kill(number);
            (format!("replace-{role}"), format!("({role}) killed"))
        } else {
            self.cluster.terminate(number).await?;
            (format!("replace-{role}"), format!("({role}) terminated"))
        };
        self.etcds.remove(&number);
        self.cluster.set_program(number, &self.plan.quorate, self.plan.voter_flags());
        self.cluster.spawn(number)?;
        let text = format!("etcd on m{number} {stop}, Quorate started");
        self.end_step_with_fault(&name, text, from, number).await
    }

    /// Returns a Quorate voter to etcd before the switch.
    async fn go_back(&mut self, number: usize) -> anyhow::Result<()> {
        let from = self.next_step().await?;
        let id = self.report(number).await?.member()?;
        let stops_first = self.operator.rng.chance(1, 2);
        if stops_first {
            self.cluster.terminate(number).await?;
        }
        self.cluster.rejoin(number, id, &self.plan.etcd).await?;
        self.etcds.insert(number);
        let stopped = if stops_first { "terminated, " } else { "" };
        self.end_step("go-back", format!("m{number} {stopped}removed and added, etcd started empty"), from).await?;
        // The fault comes only now, because etcd cannot always restart if its first start is interrupted.
        self.inject_fault(None).await
    }

    /// Returns the whole cluster to etcd after the switch.
    async fn restore(&mut self) -> anyhow::Result<()> {
        let (from, source) = (self.now(), self.choose(&self.quorates()));
        let backup = self.cluster.dir().join("backup.db");
        std::fs::write(&backup, nemesis::snapshot(self.cluster, source).await?)?;
        self.cluster.restore(&backup, &self.plan.etcdutl(), &self.plan.etcd).await?;
        (self.etcds, self.is_switched) = (self.cluster.numbers().into_iter().collect(), false);
        checks::wait_for_cluster_version(self.cluster, &self.plan.cluster_version).await?;
        self.end_step("restore", format!("etcd restored on all members from a snapshot of m{source}"), from).await
    }

    /// Lets the clients work for a while, and returns the time at which the next step begins.
    async fn next_step(&mut self) -> anyhow::Result<Duration> {
        sleep(self.plan.pause).await;
        self.settle().await?;
        Ok(self.now())
    }

    /// Ends a step that has started Quorate on member `started`. The step's fault comes either while that member starts,
    /// or once it serves.
    async fn end_step_with_fault(
        &mut self,
        name: &str,
        text: String,
        from: Duration,
        started: usize,
    ) -> anyhow::Result<()> {
        if !self.plan.has_faults || self.operator.rng.chance(2, 3) {
            self.end_step(name, text, from).await?;
            return self.inject_fault(None).await;
        }
        let episode = self.episode(name, text + ", with a fault during its start", from);
        sleep(Duration::from_millis(self.operator.rng.below(400))).await;
        // Before the last step, only the new member is hit. If another one restarted now, it could lose the entries that
        // the remaining etcd needs to win an election, and the cluster would have to wait for an operator.
        self.inject_fault((!self.etcds.is_empty()).then_some(started)).await?;
        self.record(Episode { recovery: self.now() - episode.to, ..episode });
        Ok(())
    }

    /// Waits until the cluster has recovered from a step, and records the step.
    async fn end_step(&mut self, name: &str, text: String, from: Duration) -> anyhow::Result<()> {
        let episode = self.episode(name, text, from);
        self.recover(episode).await
    }

    /// Returns a step that ends now.
    fn episode(&self, name: &str, text: String, from: Duration) -> Episode {
        let (name, to) = (name.to_owned(), self.now());
        Episode { name, is_fault: false, text, from, to, recovery: Duration::ZERO, failover: None }
    }

    /// Waits until the cluster has recovered from `episode`, and records it.
    async fn recover(&mut self, mut episode: Episode) -> anyhow::Result<()> {
        let ended = Instant::now();
        self.settle().await.with_context(|| format!("after {}", episode.text))?;
        episode.recovery = ended.elapsed();
        let snapshots = self.cluster.search_logs(&[r#""sent database snapshot""#]).len();
        if std::mem::replace(&mut self.snapshots, snapshots) < snapshots {
            episode.text += ", etcd sent a snapshot";
        }
        self.record(episode);
        Ok(())
    }

    fn record(&mut self, episode: Episode) {
        eprintln!("{episode}");
        self.episodes.insert(self.episodes.partition_point(|other| other.from <= episode.from), episode);
    }

    /// Returns the time on the history's clock.
    fn now(&self) -> Duration {
        Duration::from_nanos(self.operator.recorder.now())
    }

    /// Returns the members that run Quorate, including the canary.
    fn quorates(&self) -> Vec<usize> {
        self.cluster.numbers().into_iter().filter(|number| !self.etcds.contains(number)).collect()
    }

    fn choose<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.operator.rng.below(choices.len() as u64) as usize]
    }

    async fn report(&self, number: usize) -> anyhow::Result<MigrationReport> {
        MigrationReport::of(self.cluster.client_address(number)).await.with_context(|| format!("m{number}"))
    }
}
