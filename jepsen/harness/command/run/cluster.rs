//! The cluster under test: its members and proxies, and the operations that faults perform on them.

mod lost_disk;
mod migration;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_launcher::{Port, Server, Signal};
use quorate_member::status::Reason;

use crate::api::Method;
use crate::run::Via;
use crate::run::auth::{self, Session};
use crate::run::certificates::Certificates;
use crate::run::client::Routes;
use crate::run::connection::{Connection, Route};
use crate::run::disk::Disk;
use crate::run::gateway::Gateway;
use crate::run::network::{Kind, Network};
use crate::run::proxy::Proxy;
use crate::run::upgrade::Versions;

/// The timeout of a single call to a member.
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
/// How long the servers of a new cluster may take to start serving.
const START_MAX: Duration = Duration::from_secs(60);
/// How long a member may take to exit after SIGTERM.
const EXIT_MAX: Duration = Duration::from_secs(30);
/// How long a membership change is retried. etcd refuses changes for 5 s after a peer has connected.
const CHANGE_MAX: Duration = Duration::from_secs(60);
/// The number of gRPC proxies. With two, each one sees writes that did not pass through it.
const PROXIES: usize = 2;

/// How the cluster is set up. Clocks, disks and certificates slow it down, so they are used only if a fault needs them.
#[derive(Clone, Debug)]
pub(crate) struct Tools {
    pub(crate) network: Kind,
    pub(crate) via: Via,
    /// Whether authentication is enabled.
    pub(crate) auth: bool,
    /// The path of libfaketime, if clocks are to be skewed.
    pub(crate) faketime: Option<PathBuf>,
    /// Whether the data is on disks that can fail.
    pub(crate) disks: bool,
    /// Whether members use TLS between each other.
    pub(crate) certificates: bool,
    /// The servers between which members are upgraded and rolled back.
    pub(crate) versions: Option<Versions>,
    /// More flags for every server.
    pub(crate) server_flags: Vec<String>,
}

/// The members of one cluster. Dropping it kills them.
#[derive(Debug)]
pub(crate) struct Cluster {
    servers: quorate_launcher::Cluster,
    members: BTreeMap<usize, Member>,
    pub(crate) network: Network,
    tools: Tools,
    /// The disk of each member, if disks can fail.
    disks: BTreeMap<usize, Disk>,
    certificates: Option<Certificates>,
    /// The routes that clients choose from.
    pub(crate) routes: Routes,
    proxies: Vec<Proxy>,
    /// The session for the cluster's own calls, once authentication is enabled.
    root: Option<Arc<Session>>,
}

/// The facts about a member that its [`Server`] does not have.
#[derive(Debug)]
struct Member {
    program: PathBuf,
    route: Route,
    /// The time until which the running process may exit because of an earlier fault.
    may_exit_until: Option<Instant>,
}

impl Cluster {
    /// Starts `count` members with their data and logs in `dir`, and waits until they serve. Members and proxies
    /// take their programs from `programs` in turn.
    pub(crate) async fn start(programs: &[PathBuf], count: usize, dir: &Path, tools: Tools) -> anyhow::Result<Cluster> {
        let mut servers = quorate_launcher::Cluster::new(dir, 0)?;
        servers.flags.push("--log-level=info".to_owned());
        // Every client logs in again after a restart, and the default cost would take most of the CPU time.
        servers.flags.extend(tools.auth.then(|| "--bcrypt-cost=4".to_owned()));
        servers.flags.extend_from_slice(&tools.server_flags);
        let mut cluster = Cluster {
            servers,
            members: BTreeMap::new(),
            network: Network::new(tools.network)?,
            certificates: tools.certificates.then(|| Certificates::new(dir)).transpose()?,
            tools,
            disks: BTreeMap::new(),
            routes: Routes::default(),
            proxies: Vec::new(),
            root: None,
        };
        for program in programs.iter().cycle().take(count) {
            cluster.prepare(program.clone()).await?;
        }
        (0..count).try_for_each(|number| cluster.spawn(number))?;
        for number in 0..count {
            cluster.wait_until_serving(number, START_MAX).await?;
        }
        if cluster.tools.auth {
            auth::enable(&cluster.connection(0)).await?;
            cluster.root = Some(Session::new(auth::ROOT));
            // After a linearizable read, a member knows that authentication is enabled.
            for number in 0..count {
                cluster.wait_until_serving(number, START_MAX).await?;
            }
        }
        if cluster.tools.via == Via::GrpcProxy {
            for (number, program) in programs.iter().cycle().take(PROXIES).enumerate() {
                let proxy = Proxy::new(number, program, dir)?;
                cluster
                    .routes
                    .lock()
                    .expect("no holder panics")
                    .push((proxy.process.name().to_owned(), proxy.route.clone()));
                cluster.proxies.push(proxy);
            }
            cluster.restart_proxies()?;
            cluster.wait_for_proxies(START_MAX).await?;
        }
        Ok(cluster)
    }

    /// Allocates the addresses, disk and certificate of a new member, and returns its number.
    async fn prepare(&mut self, program: PathBuf) -> anyhow::Result<usize> {
        let addresses = self.network.add(self.servers.next_number()).await?;
        let number = self.servers.add(&addresses.client, &addresses.peer);
        let route = Route::grpc(&addresses.client)?;
        let for_clients = match self.tools.via {
            Via::Members => Some(route.clone()),
            Via::JsonGateway => Some(Route::Json(Arc::new(Gateway::new(&addresses.client)))),
            Via::GrpcProxy => None,
        };
        self.routes.lock().expect("no holder panics").extend(for_clients.map(|route| (format!("m{number}"), route)));
        let root = self.disk_root(number);
        if self.tools.disks {
            self.disks.insert(number, Disk::mount(&root)?);
        }
        let server = &mut self.servers[number];
        // The data directory is below the root of the disk, because the server may create or replace it.
        server.member.data_dir = root.join("data");
        server.member.advertised_peer_url = format!("http://{}", addresses.advertised);
        if let Some(certificates) = &mut self.certificates {
            server.require_tls(Port::Peer, &certificates.issue(&server.member)?.identity);
        }
        self.members.insert(number, Member { program, route, may_exit_until: None });
        Ok(number)
    }

    fn disk_root(&self, number: usize) -> PathBuf {
        self.servers.dir().join(format!("m{number}"))
    }

    /// Returns a member's data directory.
    pub(crate) fn data_dir(&self, number: usize) -> &Path {
        &self.servers[number].member.data_dir
    }

    fn member(&mut self, number: usize) -> &mut Member {
        self.members.get_mut(&number).expect("a member of this cluster")
    }

    /// Returns the numbers of all members.
    pub(crate) fn numbers(&self) -> Vec<usize> {
        self.servers.numbers()
    }

    /// Returns a direct gRPC connection to a member, as root if authentication is enabled.
    pub(crate) fn connection(&self, number: usize) -> Connection {
        Connection { route: self.members[&number].route.clone(), session: self.root.clone() }
    }

    /// Returns the program that a member runs.
    pub(crate) fn program(&self, number: usize) -> PathBuf {
        self.members[&number].program.clone()
    }

    /// Returns the old and the new server, if the run tests an upgrade.
    pub(crate) fn versions(&self) -> Option<Versions> {
        self.tools.versions.clone()
    }

    /// Starts a member that is down.
    pub(crate) fn spawn(&mut self, number: usize) -> anyhow::Result<()> {
        let mut command = self.network.command(number, &self.members[&number].program);
        if let Some(library) = &self.tools.faketime {
            // The monotonic clock is not skewed, because a real one never jumps.
            command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", self.clock_file(number));
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("FAKETIME_CACHE_DURATION", "1");
            self.set_clock(number, "+0")?;
        }
        // Ctrl-C must not reach the member. Otherwise its exit would be reported as a failure.
        let pid = self.servers.start(number, command.process_group(0))?;
        self.member(number).may_exit_until = None;
        self.network.started(number, pid);
        Ok(())
    }

    /// Returns a member's disk, if disks can fail.
    pub(crate) fn disk(&self, number: usize) -> anyhow::Result<&Disk> {
        self.disks.get(&number).context("the cluster was started without disks that fail")
    }

    /// Restarts a member if it has exited by itself, which is a valid reaction to some faults.
    pub(crate) fn restart_if_ended(&mut self, number: usize) -> anyhow::Result<()> {
        if self.servers[number].process.check_running().is_err() {
            self.kill(number);
            self.spawn(number)?;
        }
        Ok(())
    }

    /// Makes [`Cluster::check_running`] restart a member, instead of failing, if it exits with code 1 within `time`.
    pub(crate) fn allow_exit(&mut self, number: usize, time: Duration) {
        self.member(number).may_exit_until = Some(Instant::now() + time);
    }

    /// Gives a member a new certificate, and waits until the member presents it.
    pub(crate) async fn renew_certificate(&mut self, number: usize, limit: Duration) -> anyhow::Result<()> {
        let certificates = self.certificates.as_mut().context("the cluster was started without TLS")?;
        let (member, began) = (&self.servers[number].member, Instant::now());
        let certificate = certificates.issue(member)?;
        while let Err(error) = tokio::task::block_in_place(|| certificate.verify(member.peer_address())) {
            anyhow::ensure!(began.elapsed() < limit, "m{number} does not use its new certificate: {error:#}");
            tokio::time::sleep(CALL_TIMEOUT).await;
        }
        Ok(())
    }

    fn clock_file(&self, number: usize) -> PathBuf {
        self.servers.dir().join(format!("m{number}.clock"))
    }

    /// Changes a member's wall clock within a second. `change` has the syntax of faketime(1), such as `+30` or `+0 x1.5`.
    pub(crate) fn set_clock(&self, number: usize, change: &str) -> anyhow::Result<()> {
        Ok(fs::write(self.clock_file(number), format!("{change}\n"))?)
    }

    /// Kills a member with SIGKILL, unless it has exited, and cleans up after its process.
    pub(crate) fn kill(&mut self, number: usize) {
        let process = &mut self.servers[number].process;
        let pid = process.pid();
        process.kill();
        self.clean_up(pid);
    }

    /// Sends SIGTERM to a member, unless it is down, and waits until it has exited.
    pub(crate) async fn terminate(&mut self, number: usize) -> anyhow::Result<()> {
        let process = &mut self.servers[number].process;
        let pid = process.pid();
        if pid.is_some() {
            process.shut_down(EXIT_MAX).await?;
        }
        self.clean_up(pid);
        Ok(())
    }

    /// Removes the shared memory that libfaketime leaves behind when a process exits.
    fn clean_up(&self, pid: Option<u32>) {
        let (Some(pid), Some(_)) = (pid, &self.tools.faketime) else { return };
        for name in ["faketime_shm", "sem.faketime_sem"] {
            let _ = fs::remove_file(format!("/dev/shm/{name}_{pid}"));
        }
    }

    /// Sends a signal to a member, unless it is down.
    pub(crate) fn signal(&self, number: usize, signal: Signal) {
        let _ = self.servers[number].process.signal(signal);
    }

    /// Fails if a member or a proxy has exited by itself, unless [`Cluster::allow_exit`] permits that.
    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        for number in self.numbers() {
            let Some(until) = self.members[&number].may_exit_until else { continue };
            match self.servers[number].process.check_running() {
                // A panic or a signal ends the member in another way.
                Err(quorate_launcher::Error::Exited { status, .. }) if status.code() == Some(1) => {
                    self.restart_if_ended(number)?;
                }
                _ if Instant::now() >= until => self.member(number).may_exit_until = None,
                _ => {}
            }
        }
        self.proxies.iter_mut().try_for_each(|proxy| proxy.process.check_running())?;
        Ok(self.servers.check_running()?)
    }

    /// Adds the last log lines of each member that has exited to `error`, which may only mention a broken connection.
    pub(crate) fn explain(&mut self, mut error: anyhow::Error) -> anyhow::Error {
        // A process closes its connections shortly before its exit can be seen.
        std::thread::sleep(Duration::from_millis(200));
        for Server { process, .. } in self.servers.servers_mut() {
            if let Err(quorate_launcher::Error::Exited { name, status, .. }) = process.check_running() {
                let last = process.log_tail();
                error = anyhow::anyhow!("{error:#}\n{name} has exited with {status}. Its log ends with:\n{last}");
            }
        }
        error
    }

    /// Fails unless a member answers a write and a linearizable read.
    pub(crate) async fn probe(&self, number: usize) -> anyhow::Result<()> {
        probe(&self.connection(number)).await
    }

    /// Fails unless a member acknowledges a write. The timeout is short, so that a failover is measured precisely.
    pub(crate) async fn probe_write(&self, number: usize) -> anyhow::Result<()> {
        write(&self.connection(number), Duration::from_millis(300)).await
    }

    /// Waits until a member answers [`Cluster::probe`].
    pub(crate) async fn wait_until_serving(&mut self, number: usize, limit: Duration) -> anyhow::Result<()> {
        self.wait_for(&format!("m{number}"), self.connection(number), limit).await
    }

    /// Waits until every proxy answers a write and a linearizable read.
    pub(crate) async fn wait_for_proxies(&mut self, limit: Duration) -> anyhow::Result<()> {
        for number in 0..self.proxies.len() {
            let Proxy { process, route, .. } = &self.proxies[number];
            let (name, route) = (process.name().to_owned(), route.clone());
            self.wait_for(&name, Connection { route, session: self.root.clone() }, limit).await?;
        }
        Ok(())
    }

    /// Waits until `server` answers a probe. Fails as soon as any process exits, because the server may need that process.
    async fn wait_for(&mut self, name: &str, server: Connection, limit: Duration) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let Err(error) = probe(&server).await else { return Ok(()) };
            self.check_running()?;
            if began.elapsed() > limit {
                bail!("{name} is still not serving after {} s: {error:#}", limit.as_secs());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Kills a random proxy and starts it again. Returns its name.
    pub(crate) fn restart_proxy(&mut self, rng: &mut Rng) -> anyhow::Result<&str> {
        let (endpoints, number) = (self.endpoints(), rng.below(self.proxies.len() as u64) as usize);
        self.proxies[number].restart(&endpoints)?;
        Ok(self.proxies[number].process.name())
    }

    /// Starts all proxies with the present members. A proxy has no token, so it cannot always list the members itself.
    fn restart_proxies(&mut self) -> anyhow::Result<()> {
        let endpoints = self.endpoints();
        self.proxies.iter_mut().try_for_each(|proxy| proxy.restart(&endpoints))
    }

    fn endpoints(&self) -> String {
        self.servers.endpoints().join(",")
    }

    /// Returns the leader, according to the members that answer.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let (mut ids, mut leader) = (BTreeMap::new(), (0, 0));
        for number in self.numbers() {
            let Ok(status) = self.connection(number).ask(pb::StatusRequest {}, CALL_TIMEOUT).await else { continue };
            ids.insert(status.header.as_ref().map_or(0, |header| header.member_id), number);
            leader = leader.max((status.raft_term, status.leader));
        }
        ids.get(&leader.1).copied()
    }

    /// Returns a member's ID in the cluster.
    pub(crate) async fn id(&self, number: usize) -> anyhow::Result<u64> {
        let status = self.connection(number).ask(pb::StatusRequest {}, 10 * CALL_TIMEOUT).await?;
        Ok(status.header.unwrap_or_default().member_id)
    }

    /// Adds a member that runs `program` on an empty disk, and starts it. Returns its number.
    pub(crate) async fn add(&mut self, program: PathBuf) -> anyhow::Result<usize> {
        let number = self.prepare(program).await?;
        self.join(number, false).await?;
        Ok(number)
    }

    /// Adds a prepared member to the cluster, and starts it.
    async fn join(&mut self, number: usize, is_learner: bool) -> anyhow::Result<()> {
        let old = self.others(number);
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![self.servers[number].member.advertised_peer_url.clone()],
            is_learner,
        };
        self.change(&old, &request).await?;
        self.set_joining(number);
        // The new member may fetch the member list from any of the old members.
        for other in old {
            self.wait_until_serving(other, Duration::from_secs(60)).await?;
        }
        self.spawn(number)?;
        self.restart_proxies()
    }

    /// Returns the numbers of all members except one.
    pub(crate) fn others(&self, number: usize) -> Vec<usize> {
        self.numbers().into_iter().filter(|other| *other != number).collect()
    }

    /// Keeps clients from choosing a member.
    fn remove_route(&self, number: usize) {
        self.routes.lock().expect("no holder panics").retain(|(name, _)| *name != format!("m{number}"));
    }

    /// Removes the member with this number and [ID](Cluster::id), and its data.
    pub(crate) async fn remove(&mut self, number: usize, id: u64) -> anyhow::Result<()> {
        self.remove_route(number);
        self.change(&self.others(number), &pb::MemberRemoveRequest { id }).await?;
        self.kill(number);
        self.servers.remove(number);
        self.members.remove(&number);
        self.disks.remove(&number);
        fs::remove_dir_all(self.disk_root(number))?;
        Ok(())
    }

    /// Sends a membership change to each member in turn, until one of them accepts it.
    async fn change<Q: Method>(&self, members: &[usize], request: &Q) -> anyhow::Result<()> {
        let (began, mut errors) = (Instant::now(), BTreeMap::new());
        for number in members.iter().cycle().take_while(|_| began.elapsed() < CHANGE_MAX) {
            let asked = self.connection(*number).ask(request.clone(), 10 * CALL_TIMEOUT).await;
            let Err(error) = asked else { return Ok(()) };
            // An earlier request, whose answer was lost, has taken effect.
            let reason = error.downcast_ref::<tonic::Status>().map(|status| Reason::of(status.message()));
            let is_done = matches!(reason, Some(Reason::Error(Error::PeerUrlExists | Error::MemberNotFound)));
            if is_done && !errors.is_empty() {
                return Ok(());
            }
            errors.insert(number, format!("m{number}: {error:#}"));
            tokio::time::sleep(CALL_TIMEOUT / 4).await;
        }
        bail!("no member accepted {}: {}", Q::PATH, Vec::from_iter(errors.into_values()).join("; "))
    }
}

/// Deletes a key that does not exist. This write goes through the log but creates no revision, so the checker need not see it.
async fn write(server: &Connection, timeout: Duration) -> anyhow::Result<()> {
    let delete = pb::DeleteRangeRequest { key: "ready".into(), ..Default::default() };
    server.ask(delete, timeout).await.map(drop)
}

/// Fails unless `server` answers a write and a linearizable read.
pub(crate) async fn probe(server: &Connection) -> anyhow::Result<()> {
    write(server, CALL_TIMEOUT).await?;
    read(server, CALL_TIMEOUT).await
}

/// Makes a linearizable read.
async fn read(server: &Connection, timeout: Duration) -> anyhow::Result<()> {
    let read = pb::RangeRequest { key: "ready".into(), ..Default::default() };
    server.ask(read, timeout).await.map(drop)
}

/// Returns the path of libfaketime, if it is installed and can change the clock of `binary`. A statically linked program
/// does not load the library, and Go reads the clock without the C library.
pub(crate) fn faketime(binary: &Path) -> Option<PathBuf> {
    let directories =
        ["x86_64-linux-gnu/", "aarch64-linux-gnu/", ""].map(|directory| format!("/usr/lib/{directory}faketime"));
    let library =
        directories.iter().map(|directory| Path::new(directory).join("libfaketimeMT.so.1")).find(|it| it.exists())?;
    let program = fs::read(binary).ok()?;
    let has = |mark: &[u8]| program.windows(mark.len()).any(|bytes| bytes == mark);
    (has(b"ld-linux") && !has(b".go.buildinfo")).then_some(library)
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for number in self.numbers() {
            self.kill(number);
        }
    }
}
