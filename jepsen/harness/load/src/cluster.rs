//! Server processes of one cluster on loopback ports.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use quorate_api::etcdserverpb::{RangeRequest, StatusRequest};
use quorate_cli::client::{Client, Config};
use quorate_cli::failure::Failure;
use quorate_cli::progress::Progress;
use tokio::time::{Instant, sleep};

use crate::Setup;

/// The processor time that a member uses in a second when it has nothing to do, at most.
const IDLE: Duration = Duration::from_millis(50);
/// How long it may take until all are idle.
const SETTLE_MAX: Duration = Duration::from_secs(60);

/// One member's process; `None` while it is down.
#[derive(Debug)]
struct Member {
    child: Option<Child>,
    args: Vec<String>,
    /// `host:port` for clients.
    endpoint: String,
    data: PathBuf,
    log: PathBuf,
}

/// The members of one cluster. Dropping it kills them.
#[derive(Debug)]
pub(crate) struct Cluster {
    binary: PathBuf,
    members: Vec<Member>,
}

impl Cluster {
    /// Starts `count` members of `binary` with their data under `dir`, and waits until they serve.
    pub(crate) async fn start(setup: &Setup, binary: &Path, count: usize, dir: &Path) -> Result<Cluster, Failure> {
        Self::start_with(setup, binary, count, dir, &[]).await
    }

    /// The same with more flags, each with its name and value, of which the last one counts.
    pub(crate) async fn start_with(
        setup: &Setup,
        binary: &Path,
        count: usize,
        dir: &Path,
        more: &[(&str, &str)],
    ) -> Result<Cluster, Failure> {
        Self::new(setup, binary, count, dir, more)?.started().await
    }

    /// Starts `count` servers that [do nothing](crate::do_nothing).
    pub(crate) async fn start_doing_nothing(setup: &Setup, count: usize, dir: &Path) -> Result<Cluster, Failure> {
        let binary = std::env::current_exe().map_err(|e| Failure::error(e.to_string()))?;
        let mut cluster = Self::new(setup, &binary, count, dir, &[])?;
        for member in &mut cluster.members {
            member.args = vec!["do-nothing".to_owned(), member.endpoint.clone()];
        }
        cluster.started().await
    }

    /// All members are down.
    fn new(setup: &Setup, binary: &Path, count: usize, dir: &Path, more: &[(&str, &str)]) -> Result<Cluster, Failure> {
        fs::create_dir_all(dir).map_err(|e| Failure::error(format!("{}: {e}", dir.display())))?;
        let port = |i: usize| usize::from(setup.port) + i;
        let peer = |i: usize| format!("http://127.0.0.1:{}", port(2 * i + 1));
        let initial: Vec<String> = (0..count).map(|i| format!("m{i}={}", peer(i))).collect();
        let members = (0..count).map(|i| {
            let endpoint = format!("127.0.0.1:{}", port(2 * i));
            let data = dir.join(format!("m{i}"));
            let flags = [
                ("name", format!("m{i}")),
                ("data-dir", data.display().to_string()),
                ("listen-client-urls", format!("http://{endpoint}")),
                ("advertise-client-urls", format!("http://{endpoint}")),
                ("listen-peer-urls", peer(i)),
                ("initial-advertise-peer-urls", peer(i)),
                ("initial-cluster", initial.join(",")),
                ("initial-cluster-token", dir.display().to_string()),
                ("initial-cluster-state", "new".to_owned()),
                ("heartbeat-interval", (setup.election_ms / 10).to_string()),
                ("election-timeout", setup.election_ms.to_string()),
                ("quota-backend-bytes", (4i64 << 30).to_string()),
                ("log-level", "warn".to_owned()),
            ];
            let more = more.iter().map(|(name, value)| (*name, (*value).to_owned()));
            let args = flags.into_iter().chain(more).map(|(name, value)| format!("--{name}={value}")).collect();
            Member { child: None, args, endpoint, data, log: dir.join(format!("m{i}.log")) }
        });
        Ok(Cluster { binary: binary.to_owned(), members: members.collect() })
    }

    async fn started(mut self) -> Result<Cluster, Failure> {
        for member in 0..self.members.len() {
            self.restart(member)?;
        }
        for member in 0..self.members.len() {
            self.wait_until_serving(member, Duration::from_secs(30)).await?;
        }
        Ok(self)
    }

    /// Starts a member that is down.
    pub(crate) fn restart(&mut self, member: usize) -> Result<(), Failure> {
        let m = &mut self.members[member];
        let failed = |e: std::io::Error| Failure::error(format!("{}: {e}", self.binary.display()));
        let log = File::options().create(true).append(true).open(&m.log).map_err(failed)?;
        let mut command = Command::new(&self.binary);
        command.args(&m.args).stdin(Stdio::null()).stdout(log.try_clone().map_err(failed)?).stderr(log);
        // The flags alone configure the server.
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ETCD_")) {
            command.env_remove(name);
        }
        m.child = Some(command.spawn().map_err(failed)?);
        Ok(())
    }

    /// Kills a member's process with SIGKILL.
    pub(crate) fn kill(&mut self, member: usize) {
        if let Some(mut child) = self.members[member].child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Deletes the data of a member that is down.
    pub(crate) fn wipe(&self, member: usize) -> Result<(), Failure> {
        let data = &self.members[member].data;
        fs::remove_dir_all(data).map_err(|e| Failure::error(format!("{}: {e}", data.display())))
    }

    /// Waits until a linearizable read succeeds at `member`. Returns how long that took.
    pub(crate) async fn wait_until_serving(&mut self, member: usize, limit: Duration) -> Result<Duration, Failure> {
        let start = Instant::now();
        let client = self.client(&[member], Duration::from_millis(500))?;
        while start.elapsed() < limit {
            let read = RangeRequest { key: "health".into(), ..Default::default() };
            if client.range(read).await.is_ok() {
                return Ok(start.elapsed());
            }
            let m = &mut self.members[member];
            if let Some(status) = m.child.as_mut().and_then(|child| child.try_wait().ok().flatten()) {
                return Err(Failure::error(format!("m{member} ended with {status}: see {}", m.log.display())));
            }
            sleep(Duration::from_millis(20)).await;
        }
        let log = self.members[member].log.display();
        Err(Failure::error(format!("m{member} does not serve after {limit:?}: see {log}")))
    }

    /// Waits until the servers and the disk are done with what was written.
    pub(crate) async fn settle(&self) {
        let _progress = Progress::endless("waiting until the servers are idle");
        let _ = tokio::task::spawn_blocking(rustix::fs::sync).await;
        let (begun, idle) = (Instant::now(), IDLE.as_micros() as u64 * self.members.len() as u64);
        while begun.elapsed() < SETTLE_MAX {
            let before = self.cpu_micros();
            sleep(Duration::from_secs(1)).await;
            if self.cpu_micros() - before < idle {
                return;
            }
        }
    }

    /// The leader, according to the members that are up.
    pub(crate) async fn leader(&self) -> Option<usize> {
        let mut ids = Vec::new();
        let mut leader = 0;
        for member in 0..self.members.len() {
            let client = self.client(&[member], Duration::from_millis(500)).ok()?;
            let status = client.status(StatusRequest {}).await.unwrap_or_default();
            ids.push(status.header.map_or(0, |h| h.member_id));
            leader = if status.leader != 0 { status.leader } else { leader };
        }
        ids.iter().position(|id| *id == leader && leader != 0)
    }

    /// A client of some of the members whose calls last at most `limit`.
    pub(crate) fn client(&self, members: &[usize], limit: Duration) -> Result<Client, Failure> {
        let config = Config {
            endpoints: members.iter().map(|&m| self.members[m].endpoint.clone()).collect(),
            dial_timeout: limit.min(Duration::from_secs(1)),
            command_timeout: Some(limit),
            keepalive_time: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(5),
            max_request_bytes: 2 << 20,
            max_recv_bytes: i32::MAX as usize,
            connector: quorate_tls::Connector::plain(),
            is_secure: false,
            user: None,
            token: None,
        };
        Client::new(config).map(Client::silent).map_err(Failure::error)
    }

    /// `host:port` of every member.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.members.iter().map(|m| m.endpoint.clone()).collect()
    }

    /// Microseconds of CPU that the processes have used so far.
    pub(crate) fn cpu_micros(&self) -> u64 {
        self.pids().map(cpu_micros).sum()
    }

    /// Resident memory of all processes, in bytes.
    pub(crate) fn rss_bytes(&self) -> u64 {
        self.pids().filter_map(rss_bytes).sum()
    }

    /// Resident memory of the process that has most, in bytes.
    pub(crate) fn rss_bytes_max(&self) -> u64 {
        self.pids().filter_map(rss_bytes).max().unwrap_or(0)
    }

    fn pids(&self) -> impl Iterator<Item = u32> {
        self.members.iter().filter_map(|m| m.child.as_ref().map(Child::id))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in 0..self.members.len() {
            self.kill(member);
        }
    }
}

/// Resident memory of a process.
fn rss_bytes(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().trim_end_matches("kB").trim().parse::<u64>().ok().map(|kib| kib * 1024)
}

/// Microseconds of CPU that a process has used so far; 0 if it is gone.
pub(crate) fn cpu_micros(pid: u32) -> u64 {
    // Linux counts in ticks of 10 ms whatever its own clock does.
    cpu_ticks(pid).unwrap_or(0) * 10_000
}

/// User and system time of a process. Its name, in parentheses, may itself contain spaces.
fn cpu_ticks(pid: u32) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let fields: Vec<&str> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    Some(fields.get(11)?.parse::<u64>().ok()? + fields.get(12)?.parse::<u64>().ok()?)
}
