//! A cluster of etcd or Quorate for the comparison, with a connection to each member.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail};
use quorate_api::etcdserverpb as pb;
use quorate_launcher::{Process, Server, Signal, free_address};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use crate::api::{self, Answer, Request, TIMEOUT};
use crate::differential::certificates;
use crate::differential::identities::Identities;

/// The servers' limit on the size of a request. It is small, so that oversized requests are cheap to send.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 << 10;
/// How long a new member may take to serve its first read.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Which server to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Implementation {
    Etcd,
    Quorate,
}

/// How a cluster is set up.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    pub(crate) etcd: PathBuf,
    pub(crate) quorate: PathBuf,
    /// The parent of the temporary data directories.
    pub(crate) dir: PathBuf,
    pub(crate) members: usize,
}

impl Setup {
    /// Returns etcd's minor version, such as 5 for 3.5.21.
    pub(crate) fn etcd_minor(&self) -> anyhow::Result<u32> {
        Ok(crate::version::of(&self.etcd)?.0)
    }
}

/// The settings that only some probes need.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Options {
    /// Flags that override the usual ones.
    pub(crate) flags: &'static [&'static str],
    /// Whether peers connect through relays, so that their links can be cut.
    pub(crate) has_relays: bool,
    /// Whether the only member also accepts the callers in [`certificates`].
    pub(crate) has_certificates: bool,
}

/// Running members of one implementation. Dropping it kills them and deletes their data.
#[derive(Debug)]
pub(crate) struct Cluster {
    servers: quorate_launcher::Cluster,
    /// A connection to each member.
    pub(crate) channels: Vec<Channel>,
    /// The connection of each caller with a certificate.
    certified: BTreeMap<&'static str, Channel>,
    pub(crate) identities: Identities,
    /// This field is last, so that the processes are killed before their data is deleted.
    dir: TempDir,
}

impl Cluster {
    /// Starts the members and waits until each of them serves.
    pub(crate) async fn start(
        setup: &Setup,
        implementation: Implementation,
        options: Options,
    ) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::new(setup)?;
        if options.has_relays {
            cluster.restart_relays(setup.members)?;
            cluster.identities = identities(&cluster.servers);
        }
        let mut flags = Vec::from_iter(options.flags.iter().map(ToString::to_string));
        if implementation == Implementation::Etcd && setup.etcd_minor()? <= 5 {
            flags.iter_mut().for_each(|flag| *flag = flag.replace("--watch-progress", "--experimental-watch-progress"));
            // Until its backend commits, etcd 3.5 can check a login against a user that has just been deleted.
            flags.push("--backend-batch-limit=1".to_owned());
        }
        if options.has_certificates {
            let (tls_flags, channels) = certificates::issue(cluster.dir.path(), &cluster.servers[0].member.client_url)?;
            flags.extend(tls_flags);
            cluster.certified = channels;
        }
        cluster.launch(setup, implementation, &flags)?;
        for member in 0..setup.members {
            cluster.wait_until_serving(member).await?;
        }
        cluster.learn_member_ids().await?;
        cluster.count_terms_from_now(setup.members).await?;
        Ok(cluster)
    }

    /// Chooses the directory and the ports of a cluster, without starting it.
    pub(crate) fn new(setup: &Setup) -> anyhow::Result<Cluster> {
        fs::create_dir_all(&setup.dir)?;
        let dir = tempfile::Builder::new().prefix("differential.").tempdir_in(&setup.dir)?;
        let mut servers = quorate_launcher::Cluster::new(dir.path(), setup.members)?;
        servers.flags = quorate_launcher::arguments([
            // The timeout is long enough that a busy machine causes no elections. It also determines the minimum TTL.
            ("--heartbeat-interval", "200".to_owned()),
            ("--election-timeout", "2000".to_owned()),
            ("--bcrypt-cost", "4".to_owned()),
            ("--max-request-bytes", REQUEST_BYTES_MAX.to_string()),
            ("--log-level", "warn".to_owned()),
        ]);
        let identities = identities(&servers);
        Ok(Cluster { servers, channels: Vec::new(), certified: BTreeMap::new(), identities, dir })
    }

    /// Starts the members on their current data directories. `more_flags` override the usual flags.
    pub(crate) fn launch(
        &mut self,
        setup: &Setup,
        implementation: Implementation,
        more_flags: &[String],
    ) -> anyhow::Result<()> {
        self.channels.clear();
        for member in 0..setup.members {
            self.launch_member(member, setup, implementation, more_flags)?;
            let endpoint = Endpoint::from_shared(self.servers[member].member.client_url.clone())?;
            self.channels.push(endpoint.connect_timeout(Duration::from_secs(1)).connect_lazy());
        }
        Ok(())
    }

    /// Starts one member on its current data directory. `more_flags` override the usual flags.
    pub(crate) fn launch_member(
        &mut self,
        member: usize,
        setup: &Setup,
        implementation: Implementation,
        more_flags: &[String],
    ) -> anyhow::Result<()> {
        let (binary, fsync_flag) = match implementation {
            Implementation::Etcd => (&setup.etcd, Some("--unsafe-no-fsync=true")),
            Implementation::Quorate => (&setup.quorate, None),
        };
        let server = &mut self.servers[member];
        server.flags = fsync_flag.map(str::to_owned).into_iter().chain(more_flags.iter().cloned()).collect();
        // Empty the log, because the previous start may have run the other implementation.
        File::create(self.servers.log_path(member))?;
        self.servers.start(member, &mut Command::new(binary))?;
        Ok(())
    }

    /// Closes all peer connections. Afterwards, only the first `count` members can be dialled.
    pub(crate) fn restart_relays(&mut self, count: usize) -> anyhow::Result<()> {
        self.servers.servers_mut().for_each(Server::stop_relay);
        Ok(self.servers.servers_mut().take(count).try_for_each(|server| server.start_relay(|_| Duration::ZERO))?)
    }

    /// Waits until no watcher of `member` is catching up.
    pub(crate) async fn wait_for_watchers(&self, member: usize) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let address = self.client_address(member).to_owned();
            let metrics =
                tokio::task::spawn_blocking(move || quorate_launcher::http_get(&address, "/metrics", TIMEOUT));
            // The lines that frame HTTP chunks can be in the middle of a metric.
            let metrics: String = metrics.await??.split("\r\n").filter(|chunk| chunk.contains('\n')).collect();
            if metrics.lines().any(|line| line == "etcd_debugging_mvcc_slow_watcher_total 0") {
                return Ok(());
            }
            anyhow::ensure!(began.elapsed() < TIMEOUT, "a watcher did not catch up");
            tokio::time::sleep(Duration::from_millis(30)).await;
        }
    }

    /// Returns the process of `member`.
    pub(crate) fn process(&mut self, member: usize) -> &mut Process {
        &mut self.servers[member].process
    }

    /// Sends `signal` to all members and waits until they have exited. Their data is kept.
    pub(crate) fn stop(&mut self, signal: Signal) -> anyhow::Result<()> {
        Ok(self.servers.stop(signal)?)
    }

    /// Calls `work` while `member` is stopped by SIGSTOP, so that its files are as a crash would leave them.
    pub(crate) fn while_paused<T>(
        &self,
        member: usize,
        work: impl FnOnce() -> std::io::Result<T>,
    ) -> anyhow::Result<T> {
        let process = &self.servers[member].process;
        process.pause()?;
        let done = work();
        process.signal(Signal::CONT)?;
        Ok(done?)
    }

    /// Returns the host and port at which `member` serves clients.
    pub(crate) fn client_address(&self, member: usize) -> &str {
        self.servers[member].member.client_address()
    }

    /// Returns the data directory of `member`.
    pub(crate) fn data_dir(&self, member: usize) -> PathBuf {
        self.servers[member].member.data_dir.clone()
    }

    /// Sends a request of a script to `member`, and returns the normalised answer.
    pub(crate) async fn call(&mut self, member: usize, user: Option<&str>, request: &Request) -> Answer {
        if matches!(request, Request::MemberAdd(_)) && !self.identities.members.is_empty() {
            // The same URL would get the ID of a removed member, if it is added again within a second.
            let address = || free_address().expect("there are free ports");
            self.identities.expect_member(self.channels.len(), (address(), address()));
        }
        let earlier = if grants_lease(request) { Some(self.leases(member).await) } else { None };
        let mut localised = request.clone();
        self.identities.localise(&mut localised);
        let (channel, token) = self.connection(member, user);
        let mut answer = localised.send(channel, token).await;
        if let Some(earlier) = earlier {
            for lease in self.leases(member).await.into_iter().filter(|lease| !earlier.contains(lease)) {
                self.identities.add_lease(lease);
            }
        }
        self.identities.normalise(member, request, &mut answer);
        answer
    }

    /// Returns the connection and the token with which `user` calls `member`.
    pub(crate) fn connection(&self, member: usize, user: Option<&str>) -> (&Channel, Option<&str>) {
        match user.and_then(|user| self.certified.get(user)) {
            Some(channel) => (channel, None),
            None => (&self.channels[member], self.identities.token(user)),
        }
    }

    /// Waits until the first `count` members serve, and counts the terms in their replies from the current one.
    pub(crate) async fn count_terms_from_now(&mut self, count: usize) -> anyhow::Result<()> {
        for member in 0..count {
            self.wait_until_serving(member).await?;
        }
        let status = api::call(&self.channels[0], pb::StatusRequest {}, None).await;
        let term = status.map_err(|refusal| anyhow!("the first member has no status: {refusal:?}"))?.raft_term;
        self.identities.first_terms.extend((0..count).map(|member| (member, term)));
        Ok(())
    }

    async fn leases(&self, member: usize) -> Vec<i64> {
        let list = api::call(&self.channels[member], pb::LeaseLeasesRequest {}, None).await.unwrap_or_default();
        list.leases.iter().map(|lease| lease.id).collect()
    }

    /// Waits until a linearizable read succeeds at `member`.
    pub(crate) async fn wait_until_serving(&mut self, member: usize) -> anyhow::Result<()> {
        let channel = &self.channels[member];
        let probe = || async {
            let read = Request::Range(pb::RangeRequest { key: "ready".into(), ..Default::default() });
            let answer = tokio::time::timeout(Duration::from_secs(5), read.send(channel, None)).await?;
            answer.map_err(|refusal| anyhow!("{refusal:?}"))
        };
        let ready = self.servers[member].process.wait_until_ready(START_TIMEOUT, probe).await;
        // The log file is deleted with the cluster, so the error includes its last lines.
        ready.map(drop).map_err(|error| anyhow!("{error}\n{}", self.log(member)))
    }

    /// Waits until every member knows all others, and records their IDs.
    async fn learn_member_ids(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let mut ready = 0;
            for member in 0..self.channels.len() {
                let list = pb::MemberListRequest { linearizable: true };
                let Ok(list) = api::call(&self.channels[member], list, None).await else { continue };
                let header = list.header.unwrap_or_default();
                self.identities.cluster = header.cluster_id;
                let number = |name: &str| name.strip_prefix('m').and_then(|number| number.parse::<usize>().ok());
                let mut members: Vec<(usize, u64)> =
                    list.members.iter().filter_map(|member| Some((number(&member.name)?, member.id))).collect();
                members.sort_unstable();
                // etcd also raises its storage version some time after it has begun to serve.
                let status = api::call(&self.channels[member], pb::StatusRequest {}, None).await;
                let is_upgraded = status.as_ref().is_ok_and(has_own_storage_version);
                if is_upgraded && members.len() == self.channels.len() && members[member].1 == header.member_id {
                    self.identities.members = members.into_iter().map(|(_, id)| id).collect();
                    ready += 1;
                }
            }
            if ready == self.channels.len() {
                return Ok(());
            }
            if began.elapsed() > Duration::from_secs(60) {
                bail!("the members did not agree on the member list within 60 s");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Returns the last lines of a member's log.
    pub(crate) fn log(&self, member: usize) -> String {
        self.servers[member].process.log_tail()
    }

    /// Returns whether all members are still running.
    pub(crate) fn is_running(&mut self) -> bool {
        self.servers.is_running()
    }
}

/// Returns the identities of members whose IDs are not known yet.
fn identities(servers: &quorate_launcher::Cluster) -> Identities {
    let hosts = |Server { member, .. }: &Server| {
        (member.client_address().to_owned(), member.advertised_peer_address().to_owned())
    };
    Identities::new(servers.servers().map(hosts).collect())
}

/// Whether a server has raised its storage version to its own. etcd 3.5 has no such version.
fn has_own_storage_version(status: &pb::StatusResponse) -> bool {
    let minor = status.version.split('.').nth(1);
    minor == Some("5") || status.storage_version.split('.').nth(1) == minor
}

/// Returns whether the server grants a lease for the key that this request writes.
fn grants_lease(request: &Request) -> bool {
    match request {
        Request::Lock(lock) => lock.lease == 0,
        Request::Campaign(campaign) => campaign.lease == 0,
        Request::Proclaim(proclaim) => proclaim.leader.as_ref().is_some_and(|leader| leader.lease == 0),
        _ => false,
    }
}

/// Returns the fastest directory for data, which is an in-memory file system if there is one.
pub(crate) fn fast_dir() -> PathBuf {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() }
}
