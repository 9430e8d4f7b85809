//! Checks the members after each step and fault of a migration, and at its end.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::Revision;
use tokio::time::{sleep, timeout};

use super::Migration;
use crate::run::client::Unanswered;
use crate::run::cluster::Cluster;
use crate::run::migration_report::{MigrationReport, cluster_version};
use crate::run::nemesis::RECOVERY_MAX;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How etcd and Quorate log a panic.
const PANICS: [&str; 4] = ["panic: ", r#""level":"panic""#, "fatal error: ", "panicked at"];

/// A member's keys and the hash of its history, at one revision.
#[derive(Debug, PartialEq)]
pub(super) struct State {
    keys: Vec<mvccpb::KeyValue>,
    hash: u32,
    compacted: i64,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} keys with hash {} since revision {}", self.keys.len(), self.hash, self.compacted)
    }
}

/// Waits until all members of a new etcd cluster report the cluster version `expected`.
pub(super) async fn wait_for_cluster_version(cluster: &mut Cluster, expected: &str) -> anyhow::Result<()> {
    let began = Instant::now();
    for number in cluster.numbers() {
        while !cluster_version(cluster.client_address(number)).await.is_ok_and(|version| version == expected) {
            cluster.check_running()?;
            ensure!(began.elapsed() < RECOVERY_MAX, "m{number} does not report the cluster version {expected}");
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

impl Migration<'_> {
    /// Waits until the next step is safe: all members serve, and each Quorate member has switched or has found its state
    /// equal to etcd's. After the switch, all etcd members must exit instead.
    pub(super) async fn settle(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            self.leases.check()?;
            let serving = self.probe_all().await;
            let reports = self.read_reports().await?;
            if self.is_switched {
                self.wait_for_etcds_to_exit().await?;
            }
            let running = self.cluster.check_running().map_err(|error| self.with_panic(error));
            // An etcd may have learned of the switch before any member has reported it here.
            if self.is_switched || !self.may_switch() {
                running.as_ref().map_err(|error| anyhow!("{error:#}"))?;
            }
            let Err(error) = running.and(serving).and_then(|()| self.are_ready(reports)) else {
                return self.check_cluster_version().await;
            };
            if began.elapsed() > RECOVERY_MAX {
                return Err(error.context(format!("the cluster has not recovered within {RECOVERY_MAX:?}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails unless all members that are meant to serve answer a write and a linearizable read.
    async fn probe_all(&self) -> anyhow::Result<()> {
        let idle_canary = self.canary.filter(|_| self.plan.canary.is_some_and(|canary| !canary.has_clients));
        let members = if self.is_switched { self.quorates() } else { self.cluster.numbers() };
        for number in members.into_iter().filter(|number| Some(*number) != idle_canary) {
            self.cluster.probe_patiently(number).await.with_context(|| format!("m{number} does not serve"))?;
        }
        Ok(())
    }

    /// Returns the report of each Quorate member, and notes the switch. Fails if a report shows a violation.
    pub(super) async fn read_reports(&mut self) -> anyhow::Result<Vec<(usize, anyhow::Result<MigrationReport>)>> {
        let mut reports = Vec::new();
        for number in self.quorates() {
            let report = self.report(number).await;
            if let Ok(report) = &report {
                report.check().with_context(|| format!("m{number}"))?;
                let version = report.cluster_version().filter(|_| !report.is_switched());
                version.map_or(Ok(()), |version| self.expect_version(number, version))?;
                if report.is_switched() && !self.is_switched {
                    self.note_switch(number)?;
                }
            }
            reports.push((number, report));
        }
        Ok(reports)
    }

    fn note_switch(&mut self, reporter: usize) -> anyhow::Result<()> {
        let left = self.etcds.len();
        ensure!(self.may_switch(), "m{reporter} has switched, although that is not allowed with {left} etcd voters");
        self.is_switched = true;
        self.leases.note_switch();
        let (kind, at) = (if left == 0 { "planned" } else { "unplanned" }, self.now().as_secs_f64());
        self.notes.push(format!("{kind} switch, noticed at {at:.1} s with {left} etcd left behind"));
        Ok(())
    }

    fn may_switch(&self) -> bool {
        self.etcds.is_empty() || (!self.plan.forbids_unplanned_switch && 2 * self.etcds.len() < self.plan.voters)
    }

    fn are_ready(&self, reports: Vec<(usize, anyhow::Result<MigrationReport>)>) -> anyhow::Result<()> {
        for (number, report) in reports {
            let report = report?;
            let is_ready = if self.is_switched { report.is_switched() } else { report.is_equal() };
            ensure!(is_ready, "m{number} is not ready for the next step: {report:?}");
        }
        Ok(())
    }

    /// Waits until the etcd members that were left behind have exited, and checks that they serve nothing until then.
    async fn wait_for_etcds_to_exit(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        for number in self.etcds.clone() {
            while self.cluster.is_running(number) {
                self.check_refuses(number).await?;
                ensure!(
                    began.elapsed() < RECOVERY_MAX,
                    "etcd on m{number} still runs {RECOVERY_MAX:?} after the switch"
                );
                sleep(POLL_INTERVAL / 4).await;
            }
            self.cluster.kill(number);
        }
        Ok(())
    }

    /// Fails if an etcd that was left behind answers a write or a linearizable read.
    pub(super) async fn check_refuses(&self, etcd: usize) -> anyhow::Result<()> {
        ensure!(!self.cluster.serves_any_call(etcd).await, "etcd on m{etcd} served a call after the switch");
        Ok(())
    }

    async fn check_cluster_version(&self) -> anyhow::Result<()> {
        for &number in self.etcds.iter().filter(|_| !self.is_switched) {
            match cluster_version(self.cluster.client_address(number)).await {
                Ok(version) => self.expect_version(number, &version)?,
                Err(_) if self.may_switch() => {} // It may have exited just now.
                Err(error) => return Err(error.context(format!("m{number}"))),
            }
        }
        Ok(())
    }

    fn expect_version(&self, number: usize, version: &str) -> anyhow::Result<()> {
        let expected = &self.plan.cluster_version;
        ensure!(version == expected, "m{number} reports the cluster version {version} instead of {expected}");
        Ok(())
    }

    /// Attaches a key to the lease that was granted before the migration. Returns the revision of that write.
    pub(super) async fn use_long_lease(&mut self) -> anyhow::Result<Revision> {
        let put = async {
            loop {
                match self.operator.put("long-lease", String::new(), Some(self.long_lease)).await {
                    Ok(revision) => return Ok(revision),
                    Err(Unanswered::Refused(error)) => {
                        bail!("the lease from before the migration is unusable: {error}")
                    }
                    Err(Unanswered::Unknown) => {}
                }
            }
        };
        timeout(RECOVERY_MAX, put).await.context("using the lease from before the migration")?
    }

    /// Checks that no member has panicked, that there is no alarm, and that all members have the same state at
    /// `revision`. Returns that state.
    pub(super) async fn check_final_state(&mut self, revision: Revision) -> anyhow::Result<State> {
        self.settle().await?;
        self.first_panic().map_or(Ok(()), |panic| Err(anyhow!(panic)))?;
        let mut first = None;
        for number in self.cluster.numbers() {
            let state = self.state(number, revision).await.with_context(|| format!("m{number}"))?;
            match &first {
                None => first = Some((number, state)),
                Some((other, expected)) => {
                    ensure!(
                        state == *expected,
                        "at revision {revision}, m{number} has {state}, but m{other} {expected}"
                    );
                }
            }
        }
        first.map(|(_, state)| state).context("the cluster has no members")
    }

    /// Returns a member's state at `revision`. Fails if the member has an alarm, or lacks the long lease.
    async fn state(&self, number: usize, Revision(revision): Revision) -> anyhow::Result<State> {
        let member = self.cluster.connection(number);
        let alarms = member.ask(pb::AlarmRequest::default(), RECOVERY_MAX).await?;
        ensure!(alarms.alarms.is_empty(), "there are alarms: {:?}", alarms.alarms);
        let request = pb::LeaseTimeToLiveRequest { id: self.long_lease.0, keys: true };
        let lease = member.ask(request, RECOVERY_MAX).await?;
        ensure!(lease.ttl > 0 && lease.keys.len() == 1, "the lease from before the migration has changed: {lease:?}");
        let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), revision, ..Default::default() };
        let range = member.ask(all, RECOVERY_MAX).await?;
        let hash = member.ask(pb::HashKvRequest { revision }, RECOVERY_MAX).await?;
        Ok(State { keys: range.kvs, hash: hash.hash, compacted: hash.compact_revision })
    }

    fn first_panic(&self) -> Option<String> {
        let (log, line) = self.cluster.search_logs(&PANICS).into_iter().next()?;
        Some(format!("{} has a panic: {line:.500}", log.display()))
    }

    fn with_panic(&self, error: anyhow::Error) -> anyhow::Error {
        match self.first_panic() {
            Some(panic) => anyhow!("{error:#}; {panic}"),
            None => error,
        }
    }
}
