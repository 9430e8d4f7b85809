//! Server processes of one cluster on loopback ports. Their data is deleted with them.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use quorate_api::etcdserverpb as pb;
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, waitid};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint};

use crate::api::{Answer, Reply, Request};
use crate::differential::identities::Identities;
use crate::ports::free_port;

/// The servers' limit on requests. It is small, so that requests which exceed it are cheap.
pub(crate) const REQUEST_BYTES_MAX: usize = 64 << 10;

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
    /// Where the data goes.
    pub(crate) dir: PathBuf,
    pub(crate) members: usize,
}

/// Running members of one implementation. Dropping it kills them and deletes their data.
#[derive(Debug)]
pub(crate) struct Cluster {
    processes: Vec<Child>,
    /// A connection to each member.
    pub(crate) channels: Vec<Channel>,
    pub(crate) identities: Identities,
    dir: TempDir,
}

impl Cluster {
    /// Starts the members and waits until each of them serves.
    pub(crate) async fn start(setup: &Setup, implementation: Implementation) -> anyhow::Result<Cluster> {
        let mut cluster = Cluster::new(setup)?;
        cluster.launch(setup, implementation, &[])?;
        for member in 0..setup.members {
            cluster.wait_until_serving(member).await?;
        }
        cluster.learn_member_ids().await?;
        Ok(cluster)
    }

    /// Chooses the directory and the ports of a cluster, without starting it.
    pub(crate) fn new(setup: &Setup) -> anyhow::Result<Cluster> {
        fs::create_dir_all(&setup.dir)?;
        let dir = tempfile::Builder::new().prefix("differential.").tempdir_in(&setup.dir)?;
        let host = || free_port().map(|port| format!("127.0.0.1:{port}"));
        let hosts = (0..setup.members).map(|_| Ok((host()?, host()?))).collect::<anyhow::Result<_>>()?;
        Ok(Cluster { processes: Vec::new(), channels: Vec::new(), identities: Identities::new(hosts), dir })
    }

    /// Starts the members on whatever their data directories hold. `more_flags` override the usual flags.
    pub(crate) fn launch(
        &mut self,
        setup: &Setup,
        implementation: Implementation,
        more_flags: &[String],
    ) -> anyhow::Result<()> {
        self.channels.clear();
        for member in 0..setup.members {
            let process = self.spawn(setup, implementation, member, more_flags)?;
            self.processes.push(process);
            let endpoint = Endpoint::from_shared(format!("http://{}", self.identities.hosts[member].0))?;
            self.channels.push(endpoint.connect_timeout(Duration::from_secs(1)).connect_lazy());
        }
        Ok(())
    }

    /// Sends `signal` to all members and waits until they have exited. Their data stays.
    pub(crate) fn stop(&mut self, signal: Signal) -> anyhow::Result<()> {
        for process in &mut self.processes {
            if process.try_wait()?.is_none() {
                kill_process(Pid::from_child(process), signal)?;
            }
        }
        for mut process in self.processes.drain(..) {
            process.wait()?;
        }
        Ok(())
    }

    /// Calls `work` while `member` is stopped by SIGSTOP, so that its files are as a crash would leave them.
    pub(crate) fn while_paused<T>(&self, member: usize, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let pid = Pid::from_child(&self.processes[member]);
        kill_process(pid, Signal::STOP)?;
        waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT)?;
        let done = work();
        kill_process(pid, Signal::CONT)?;
        done
    }

    /// The data directory of `member`.
    pub(crate) fn data_dir(&self, member: usize) -> PathBuf {
        self.dir.path().join(format!("m{member}"))
    }

    /// Sends a request of a script to `member`, and returns the normalised answer.
    pub(crate) async fn call(&mut self, member: usize, user: Option<&str>, request: &Request) -> Answer {
        let mut localised = request.clone();
        self.identities.localise(&mut localised);
        let mut answer = localised.send(&self.channels[member], self.identities.token(user)).await;
        self.identities.normalise(member, request, &mut answer);
        answer
    }

    fn spawn(
        &self,
        setup: &Setup,
        implementation: Implementation,
        member: usize,
        more_flags: &[String],
    ) -> anyhow::Result<Child> {
        let hosts = &self.identities.hosts;
        let peers: Vec<String> = hosts.iter().enumerate().map(|(i, (_, peer))| format!("m{i}=http://{peer}")).collect();
        let (client, peer) = &hosts[member];
        let mut flags = vec![
            ("name", format!("m{member}")),
            ("data-dir", self.data_dir(member).display().to_string()),
            ("listen-client-urls", format!("http://{client}")),
            ("advertise-client-urls", format!("http://{client}")),
            ("listen-peer-urls", format!("http://{peer}")),
            ("initial-advertise-peer-urls", format!("http://{peer}")),
            ("initial-cluster", peers.join(",")),
            ("initial-cluster-token", self.dir.path().display().to_string()),
            ("initial-cluster-state", "new".to_owned()),
            // Long enough that a busy machine holds no elections; it also decides the smallest TTL.
            ("heartbeat-interval", "200".to_owned()),
            ("election-timeout", "2000".to_owned()),
            ("bcrypt-cost", "4".to_owned()),
            ("max-request-bytes", REQUEST_BYTES_MAX.to_string()),
            ("log-level", "warn".to_owned()),
        ];
        let binary = match implementation {
            Implementation::Etcd => &setup.etcd,
            Implementation::Quorate => &setup.quorate,
        };
        if implementation == Implementation::Etcd {
            flags.push(("unsafe-no-fsync", "true".to_owned()));
        }
        let mut command = Command::new(binary);
        command
            .args(flags.iter().map(|(name, value)| format!("--{name}={value}")))
            .args(more_flags)
            .stdin(Stdio::null());
        // The flags alone configure the server.
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ETCD_")) {
            command.env_remove(name);
        }
        let log = File::create(self.dir.path().join(format!("m{member}.log")))?;
        command.stdout(log.try_clone()?).stderr(log);
        command.spawn().with_context(|| format!("starting {}", binary.display()))
    }

    /// Waits until a linearizable read succeeds at `member`.
    async fn wait_until_serving(&mut self, member: usize) -> anyhow::Result<()> {
        const ATTEMPTS: usize = 1000;
        for attempt in 1.. {
            let read = Request::Range(pb::RangeRequest { key: "ready".into(), ..Default::default() });
            let answer = tokio::time::timeout(Duration::from_secs(5), read.send(&self.channels[member], None)).await;
            if let Ok(Ok(_)) = answer {
                return Ok(());
            }
            if let Some(status) = self.processes[member].try_wait()? {
                bail!("m{member} ended with {status}:\n{}", self.log(member));
            }
            if attempt == ATTEMPTS {
                bail!("m{member} does not serve: {answer:?}\n{}", self.log(member));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        unreachable!("the loop returns")
    }

    /// Waits until every member knows all others, and records their IDs.
    async fn learn_member_ids(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let mut ready = 0;
            for member in 0..self.channels.len() {
                let list = Request::MemberList(pb::MemberListRequest { linearizable: true });
                let Ok(Reply::MemberList(list)) = list.send(&self.channels[member], None).await else { continue };
                let header = list.header.unwrap_or_default();
                self.identities.cluster = header.cluster_id;
                let number = |name: &str| name.strip_prefix('m').and_then(|number| number.parse::<usize>().ok());
                let mut members: Vec<(usize, u64)> =
                    list.members.iter().filter_map(|member| Some((number(&member.name)?, member.id))).collect();
                members.sort_unstable();
                // etcd also raises its storage version some time after it has begun to serve.
                let status = Request::Status(pb::StatusRequest {}).send(&self.channels[member], None).await;
                let is_upgraded = matches!(&status, Ok(Reply::Status(status)) if status.storage_version == "3.7.0");
                if is_upgraded && members.len() == self.channels.len() && members[member].1 == header.member_id {
                    self.identities.members = members.into_iter().map(|(_, id)| id).collect();
                    ready += 1;
                }
            }
            if ready == self.channels.len() {
                return Ok(());
            }
            if began.elapsed() > Duration::from_secs(60) {
                bail!("the members do not know each other");
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// The last lines of a member's log.
    pub(crate) fn log(&self, member: usize) -> String {
        let path = self.dir.path().join(format!("m{member}.log"));
        let text = fs::read(&path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }

    /// Whether all members are still running.
    pub(crate) fn is_running(&mut self) -> bool {
        self.processes.iter_mut().all(|process| matches!(process.try_wait(), Ok(None)))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// The fastest place for data: a file system in memory, if there is one.
pub(crate) fn fast_dir() -> PathBuf {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() }
}
