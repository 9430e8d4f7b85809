//! The servers: processes on loopback ports that are killed, stopped and started again.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use quorate_api::etcdserverpb as pb;
use quorate_core::rng::Rng;
use rustix::process::{Pid, Signal, kill_process};

use crate::run::auth::{self, Session};
use crate::run::certificates::Authority;
use crate::run::client::Routes;
use crate::run::connection::{Connection, Route};
use crate::run::disk::Disk;
use crate::run::gateway::Gateway;
use crate::run::network::{Addresses, Kind, Network};
use crate::run::proxy::Proxy;
use crate::run::{Via, process};

/// How long a single question to a member may take.
const ASK: Duration = Duration::from_millis(500);
/// How long the servers of a new cluster may take until they serve.
const START_MAX: Duration = Duration::from_secs(60);
/// The number of gRPC proxies. With two, each one sees writes that did not pass through it.
const PROXIES: usize = 2;

/// What some faults need. It costs speed, so there is only what they ask for.
#[derive(Clone, Debug)]
pub(crate) struct Tools {
    pub(crate) network: Kind,
    pub(crate) via: Via,
    /// Whether authentication is enabled.
    pub(crate) auth: bool,
    /// libfaketime, to make clocks wrong.
    pub(crate) faketime: Option<PathBuf>,
    /// Disks that can fail.
    pub(crate) disks: bool,
    /// TLS between members.
    pub(crate) certificates: bool,
    /// More flags for every server.
    pub(crate) server_flags: Vec<String>,
}

/// The members of one cluster. Dropping it kills them.
#[derive(Debug)]
pub(crate) struct Cluster {
    dir: PathBuf,
    members: BTreeMap<usize, Member>,
    /// The next member's number: none is used again.
    next: usize,
    pub(crate) network: Network,
    tools: Tools,
    /// The disk of each member, if it is to fail.
    disks: BTreeMap<usize, Disk>,
    authority: Option<Authority>,
    /// What clients use.
    pub(crate) routes: Routes,
    proxies: Vec<Proxy>,
    /// The session for the cluster's own calls, once authentication is enabled.
    root: Option<Arc<Session>>,
}

#[derive(Debug)]
struct Member {
    child: Option<Child>,
    program: PathBuf,
    addresses: Addresses,
    route: Route,
    /// The flags that differ between the first members and later ones.
    initial: [String; 2],
}

impl Cluster {
    /// Starts `count` members with their data and logs in `dir`, and waits until they serve. Members and proxies
    /// take their programs from `programs` in turn.
    pub(crate) async fn start(programs: &[PathBuf], count: usize, dir: &Path, tools: Tools) -> anyhow::Result<Cluster> {
        fs::create_dir_all(dir).with_context(|| dir.display().to_string())?;
        let mut cluster = Cluster {
            dir: dir.to_owned(),
            members: BTreeMap::new(),
            next: 0,
            network: Network::new(tools.network)?,
            authority: tools.certificates.then(|| Authority::new(dir)).transpose()?,
            tools,
            disks: BTreeMap::new(),
            routes: Routes::default(),
            proxies: Vec::new(),
            root: None,
        };
        for program in programs.iter().cycle().take(count) {
            cluster.prepare(program.clone()).await?;
        }
        let initial = cluster.peers(0..count);
        for number in 0..count {
            cluster.member(number).initial = [initial.clone(), "new".to_owned()];
            cluster.spawn(number)?;
        }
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
                cluster.routes.lock().expect("no holder panics").push((proxy.name.clone(), proxy.route.clone()));
                cluster.proxies.push(proxy);
            }
            cluster.restart_proxies()?;
            cluster.wait_for_proxies(START_MAX).await?;
        }
        Ok(cluster)
    }

    /// Gives a new member all it needs to start; its number.
    async fn prepare(&mut self, program: PathBuf) -> anyhow::Result<usize> {
        let number = self.next;
        self.next += 1;
        let addresses = self.network.add(number).await?;
        let route = Route::grpc(&addresses.client)?;
        let for_clients = match self.tools.via {
            Via::Members => Some(route.clone()),
            Via::JsonGateway => Some(Route::Json(Arc::new(Gateway::new(&addresses.client)))),
            Via::GrpcProxy => None,
        };
        self.routes.lock().expect("no holder panics").extend(for_clients.map(|route| (format!("m{number}"), route)));
        if self.tools.disks {
            self.disks.insert(number, Disk::mount(&self.dir.join(format!("m{number}")))?);
        }
        if let Some(authority) = &mut self.authority {
            authority.issue(number, &addresses.peer)?;
        }
        let member = Member { child: None, program, addresses, route, initial: Default::default() };
        self.members.insert(number, member);
        Ok(number)
    }

    fn peer_url(&self, address: &str) -> String {
        format!("{}://{address}", if self.authority.is_some() { "https" } else { "http" })
    }

    /// A member's data directory. It is not the root of its disk: the server may want to create it, or to replace it.
    pub(crate) fn data_dir(&self, number: usize) -> PathBuf {
        self.dir.join(format!("m{number}/data"))
    }

    fn peers(&self, members: impl IntoIterator<Item = usize>) -> String {
        let peer = |number: usize| format!("m{number}={}", self.peer_url(&self.members[&number].addresses.advertised));
        members.into_iter().map(peer).collect::<Vec<_>>().join(",")
    }

    fn member(&mut self, number: usize) -> &mut Member {
        self.members.get_mut(&number).expect("a member of this cluster")
    }

    /// The numbers of all members.
    pub(crate) fn numbers(&self) -> Vec<usize> {
        self.members.keys().copied().collect()
    }

    /// Returns a direct gRPC connection to a member, as root if authentication is enabled.
    pub(crate) fn connection(&self, number: usize) -> Connection {
        Connection { route: self.members[&number].route.clone(), session: self.root.clone() }
    }

    /// Returns the program that a member runs.
    pub(crate) fn program(&self, number: usize) -> PathBuf {
        self.members[&number].program.clone()
    }

    /// Starts a member that is down.
    pub(crate) fn spawn(&mut self, number: usize) -> anyhow::Result<()> {
        let log = File::options().create(true).append(true).open(self.dir.join(format!("m{number}.log")))?;
        let token = self.dir.display().to_string();
        let member = &self.members[&number];
        let [initial_cluster, initial_state] = member.initial.clone();
        let flags = [
            ("name", format!("m{number}")),
            ("data-dir", self.data_dir(number).display().to_string()),
            ("listen-client-urls", format!("http://{}", member.addresses.client)),
            ("advertise-client-urls", format!("http://{}", member.addresses.client)),
            ("listen-peer-urls", self.peer_url(&member.addresses.peer)),
            ("initial-advertise-peer-urls", self.peer_url(&member.addresses.advertised)),
            ("initial-cluster", initial_cluster),
            ("initial-cluster-token", token),
            ("initial-cluster-state", initial_state),
            ("log-level", "info".to_owned()),
        ];
        let mut command = self.network.command(number, &member.program);
        command.args(flags.map(|(name, value)| format!("--{name}={value}")));
        command.args(self.authority.iter().flat_map(|authority| authority.flags(number)));
        // Every client logs in again after a restart, and the default cost would take most of the CPU time.
        command.args(self.tools.auth.then_some("--bcrypt-cost=4")).args(&self.tools.server_flags);
        if let Some(library) = &self.tools.faketime {
            // The monotonic clock stays right: the kernel's never jumps.
            command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", self.clock_file(number));
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").env("FAKETIME_CACHE_DURATION", "1");
            self.set_clock(number, "+0")?;
        }
        let child = process::spawn(command, log)?;
        let process = child.id();
        self.member(number).child = Some(child);
        self.network.started(number, process);
        Ok(())
    }

    /// A member's disk, if disks can fail.
    pub(crate) fn disk(&self, number: usize) -> anyhow::Result<&Disk> {
        self.disks.get(&number).context("the cluster was started without disks that fail")
    }

    /// Starts a member again if it has ended by itself: some faults are a reason to.
    pub(crate) fn restart_if_ended(&mut self, number: usize) -> anyhow::Result<()> {
        let Some(child) = &mut self.member(number).child else { return Ok(()) };
        if child.try_wait()?.is_some() {
            self.kill(number);
            self.spawn(number)?;
        }
        Ok(())
    }

    /// Gives a member a new certificate, and waits until it uses that.
    pub(crate) async fn renew_certificate(&mut self, number: usize, limit: Duration) -> anyhow::Result<()> {
        let authority = self.authority.as_mut().context("the cluster was started without TLS")?;
        let (address, began) = (&self.members[&number].addresses.peer, Instant::now());
        let name = authority.issue(number, address)?;
        while let Err(error) = tokio::task::block_in_place(|| authority.verify(address, &name)) {
            anyhow::ensure!(began.elapsed() < limit, "m{number} does not use its new certificate: {error:#}");
            tokio::time::sleep(ASK).await;
        }
        Ok(())
    }

    fn clock_file(&self, number: usize) -> PathBuf {
        self.dir.join(format!("m{number}.clock"))
    }

    /// Changes a member's wall clock within a second: `change` is what faketime(1) takes, such as `+30` or `+0 x1.5`.
    pub(crate) fn set_clock(&self, number: usize, change: &str) -> anyhow::Result<()> {
        Ok(fs::write(self.clock_file(number), format!("{change}\n"))?)
    }

    /// Kills a member with SIGKILL, unless it has ended, and cleans up after its process.
    pub(crate) fn kill(&mut self, number: usize) {
        if let Some(mut child) = self.member(number).child.take() {
            let _ = child.kill();
            let _ = child.wait();
            if self.tools.faketime.is_some() {
                // libfaketime leaves its shared memory behind.
                for name in ["faketime_shm", "sem.faketime_sem"] {
                    let _ = fs::remove_file(format!("/dev/shm/{name}_{}", child.id()));
                }
            }
        }
    }

    /// Asks a member to end, and waits for it.
    pub(crate) async fn terminate(&mut self, number: usize) -> anyhow::Result<()> {
        self.signal(number, Signal::TERM);
        let began = Instant::now();
        while let Some(child) = &mut self.member(number).child {
            if child.try_wait()?.is_some() {
                self.kill(number);
            } else if began.elapsed() > Duration::from_secs(30) {
                bail!("m{number} does not end 30 s after SIGTERM");
            } else {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        Ok(())
    }

    /// Stops a member's process, so that time passes without it, or lets it continue.
    pub(crate) fn signal(&mut self, number: usize, signal: Signal) {
        if let Some(child) = &self.member(number).child {
            let _ = kill_process(Pid::from_child(child), signal); // It may have ended.
        }
    }

    /// Fails if a member or a proxy has exited by itself.
    pub(crate) fn check_running(&mut self) -> anyhow::Result<()> {
        self.proxies.iter_mut().try_for_each(Proxy::check_running)?;
        for (number, member) in &mut self.members {
            if let Some(child) = &mut member.child
                && let Some(status) = child.try_wait()?
            {
                bail!(
                    "m{number} ended by itself with {status}: see {}",
                    self.dir.join(format!("m{number}.log")).display()
                );
            }
        }
        Ok(())
    }

    /// Fails unless a member answers a write and a linearizable read.
    pub(crate) async fn probe(&self, number: usize) -> anyhow::Result<()> {
        probe(&self.connection(number)).await
    }

    /// Waits until a member answers [`Cluster::probe`].
    pub(crate) async fn wait_until_serving(&mut self, number: usize, limit: Duration) -> anyhow::Result<()> {
        self.wait_for(&format!("m{number}"), self.connection(number), limit).await
    }

    /// Waits until every proxy answers a write and a linearizable read.
    pub(crate) async fn wait_for_proxies(&mut self, limit: Duration) -> anyhow::Result<()> {
        for number in 0..self.proxies.len() {
            let Proxy { name, route, .. } = &self.proxies[number];
            self.wait_for(&name.clone(), Connection { route: route.clone(), session: self.root.clone() }, limit)
                .await?;
        }
        Ok(())
    }

    async fn wait_for(&mut self, name: &str, server: Connection, limit: Duration) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let Err(error) = probe(&server).await else { return Ok(()) };
            self.check_running()?;
            if began.elapsed() > limit {
                bail!("{name} does not serve {} s after it could: {error:#}", limit.as_secs());
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Kills a random proxy and starts it again. Returns its name.
    pub(crate) fn restart_proxy(&mut self, rng: &mut Rng) -> anyhow::Result<&str> {
        let (endpoints, number) = (self.endpoints(), rng.below(self.proxies.len() as u64) as usize);
        self.proxies[number].restart(&endpoints)?;
        Ok(&self.proxies[number].name)
    }

    /// Starts all proxies with the present members. A proxy has no token, so it cannot always list the members itself.
    fn restart_proxies(&mut self) -> anyhow::Result<()> {
        let endpoints = self.endpoints();
        self.proxies.iter_mut().try_for_each(|proxy| proxy.restart(&endpoints))
    }

    fn endpoints(&self) -> String {
        self.members.values().map(|member| member.addresses.client.as_str()).collect::<Vec<_>>().join(",")
    }

    /// The leader, according to the members that answer.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let (mut ids, mut leader) = (BTreeMap::new(), (0, 0));
        for number in self.numbers() {
            let Ok(status) = self.status(number, ASK).await else { continue };
            ids.insert(status.header.as_ref().map_or(0, |header| header.member_id), number);
            leader = leader.max((status.raft_term, status.leader));
        }
        ids.get(&leader.1).copied()
    }

    /// A member's ID, as the cluster knows it.
    pub(crate) async fn id(&self, number: usize) -> anyhow::Result<u64> {
        Ok(self.status(number, 10 * ASK).await?.header.unwrap_or_default().member_id)
    }

    async fn status(&self, number: usize, timeout: Duration) -> anyhow::Result<pb::StatusResponse> {
        self.connection(number).ask("/etcdserverpb.Maintenance/Status", pb::StatusRequest {}, timeout).await
    }

    /// Adds a member that runs `program` on an empty disk, and starts it. Returns its number.
    pub(crate) async fn add(&mut self, program: PathBuf) -> anyhow::Result<usize> {
        let old = self.numbers();
        let number = self.prepare(program).await?;
        let request = pb::MemberAddRequest {
            peer_ur_ls: vec![self.peer_url(&self.members[&number].addresses.advertised)],
            is_learner: false,
        };
        self.change(&old, "/etcdserverpb.Cluster/MemberAdd", &request).await?;
        self.member(number).initial = [self.peers(self.numbers()), "existing".to_owned()];
        // It asks any of them who the members are.
        for other in old {
            self.wait_until_serving(other, Duration::from_secs(60)).await?;
        }
        self.spawn(number)?;
        self.restart_proxies()?;
        Ok(number)
    }

    /// Removes the member with this number and [ID](Cluster::id), and its data.
    pub(crate) async fn remove(&mut self, number: usize, id: u64) -> anyhow::Result<()> {
        let request = pb::MemberRemoveRequest { id };
        self.routes.lock().expect("no holder panics").retain(|(name, _)| *name != format!("m{number}"));
        let others: Vec<usize> = self.numbers().into_iter().filter(|other| *other != number).collect();
        self.change(&others, "/etcdserverpb.Cluster/MemberRemove", &request).await?;
        self.kill(number);
        self.members.remove(&number);
        self.disks.remove(&number);
        fs::remove_dir_all(self.dir.join(format!("m{number}")))?;
        Ok(())
    }

    /// Asks one member after the other to change the membership, until one does.
    async fn change<Q: prost::Message + Clone>(
        &self,
        members: &[usize],
        path: &'static str,
        request: &Q,
    ) -> anyhow::Result<()> {
        let mut last = None;
        for number in members.iter().cycle().take(10 * members.len()) {
            let asked = self.connection(*number).ask::<()>(path, request.clone(), 10 * ASK).await;
            let Err(error) = asked else { return Ok(()) };
            // An earlier request, whose answer was lost, has taken effect.
            let done = ["etcdserver: Peer URLs already exists", "etcdserver: member not found"];
            if last.is_some() && error.downcast_ref::<tonic::Status>().is_some_and(|it| done.contains(&it.message())) {
                return Ok(());
            }
            last = Some(error);
            tokio::time::sleep(ASK).await;
        }
        Err(last.map_or_else(|| anyhow::anyhow!("there is no member to ask"), |error| error.context(path)))
    }
}

/// Fails unless `server` answers a write and a linearizable read. The write deletes a key that does not exist, so it goes
/// through the log and makes no revision.
async fn probe(server: &Connection) -> anyhow::Result<()> {
    let write = pb::DeleteRangeRequest { key: "ready".into(), ..Default::default() };
    server.ask::<()>("/etcdserverpb.KV/DeleteRange", write, ASK).await?;
    let read = pb::RangeRequest { key: "ready".into(), ..Default::default() };
    server.ask("/etcdserverpb.KV/Range", read, ASK).await
}

/// libfaketime, if it is installed and can change the clock of `binary`: one that is linked statically does not load it,
/// and Go reads the clock without the C library.
pub(crate) fn faketime(binary: &Path) -> Option<PathBuf> {
    let folders = ["x86_64-linux-gnu/", "aarch64-linux-gnu/", ""].map(|folder| format!("/usr/lib/{folder}faketime"));
    let library = folders.iter().map(|folder| Path::new(folder).join("libfaketimeMT.so.1")).find(|it| it.exists())?;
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
