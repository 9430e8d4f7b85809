//! The cluster under load: starts its members, connects clients to them, and measures their resource usage.

use std::ffi::OsStr;
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate_api::etcdserverpb::{RangeRequest, StatusRequest};
use quorate_cli::client::{Client, Config};
use quorate_cli::failure::Failure;
use quorate_cli::progress::Progress;
use quorate_launcher::{Identity, Port, Server, Signal, sockets};
use quorate_tls::{Connector, Files, Options, Trust};
use tokio::time::{Instant, sleep};

use crate::Setup;

/// A member counts as idle if it uses less than this CPU time per second.
const IDLE: Duration = Duration::from_millis(50);
/// How long [`Cluster::settle`] waits at most.
const SETTLE_MAX: Duration = Duration::from_secs(60);

/// The members of one cluster. Dropping it kills them.
#[derive(Debug)]
pub(crate) struct Cluster {
    binary: PathBuf,
    servers: quorate_launcher::Cluster,
    /// How clients connect, if the members use TLS.
    tls: Option<Connector>,
    /// The host of each member. Empty if the members need no special environment.
    hosts: Vec<Host>,
}

/// The environment of one member.
#[derive(Debug, Default)]
pub(crate) struct Host {
    /// The directory of the member's cgroup.
    pub(crate) cgroup: Option<PathBuf>,
    /// The member's own `/etc/hosts`. The member then advertises a name such as `m0.test`, and listens for peers on all
    /// addresses, so the caller must be in a private network namespace.
    pub(crate) names: Option<PathBuf>,
}

impl Host {
    fn command(&self, binary: &Path) -> Command {
        let mut words: Vec<&OsStr> = Vec::new();
        if let Some(cgroup) = &self.cgroup {
            // The server reads its memory limit at startup, so it must already be in the cgroup.
            words.extend(["sh", "-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#].map(OsStr::new));
            words.push(cgroup.as_ref());
        }
        if let Some(names) = &self.names {
            words.extend(
                ["unshare", "--mount", "sh", "-c", r#"mount --bind "$0" /etc/hosts && exec "$@""#].map(OsStr::new),
            );
            words.push(names.as_ref());
        }
        words.push(binary.as_ref());
        let mut command = Command::new(words[0]);
        command.args(&words[1..]);
        command
    }
}

/// Returns whether `process` has the other end of an accepted connection.
fn has_dialled(process: u32, stream: &TcpStream) -> bool {
    let (Ok(from), Ok(to)) = (stream.peer_addr(), stream.local_addr()) else { return false };
    sockets::inode(from.port(), to.port()).is_some_and(|inode| sockets::owns(process, inode))
}

impl Cluster {
    /// Starts `count` members of `binary` with their data under `dir`, and waits until they serve. `more` flags override the
    /// usual ones, and their names have no dashes.
    pub(crate) async fn start(
        setup: &Setup,
        binary: &Path,
        count: usize,
        dir: &Path,
        more: &[(&str, &str)],
    ) -> Result<Cluster, Failure> {
        Self::new(setup, binary, count, dir, more)?.started().await
    }

    /// Starts the members with mutual TLS on both ports. Members and clients share `identity`.
    pub(crate) async fn start_with_tls(mut self, identity: &Identity) -> Result<Cluster, Failure> {
        for server in self.servers.servers_mut() {
            server.require_tls(Port::Client, identity);
            server.require_tls(Port::Peer, identity);
        }
        let Identity { file, ca_file } = identity.clone();
        let files = Files { cert: Some(file.clone()), key: Some(file), trusted_ca: Some(ca_file) };
        let connector = Connector::new(&files, Trust::Verified, Options::default());
        self.tls = Some(connector.map_err(Failure::error)?);
        self.started().await
    }

    /// Starts one member on each of `hosts`.
    pub(crate) async fn start_on_hosts(mut self, hosts: Vec<Host>) -> Result<Cluster, Failure> {
        let named = self.servers.servers_mut().zip(&hosts).filter(|(_, host)| host.names.is_some());
        for (Server { member, .. }, _) in named {
            member.advertised_peer_url = member.peer_url.replace("127.0.0.1", &format!("{}.test", member.name));
            member.peer_url = member.peer_url.replace("127.0.0.1", "0.0.0.0");
        }
        Cluster { hosts, ..self }.started().await
    }

    /// Starts members that are `round_trip` apart.
    pub(crate) async fn start_in_zones(mut self, round_trip: Duration) -> Result<Cluster, Failure> {
        for server in self.servers.servers_mut() {
            server.start_relay(move |_| round_trip / 2).map_err(Failure::error)?;
        }
        self.started().await
    }

    /// Starts the members like [`Cluster::start_in_zones`], but with member 0 at `far_round_trip` from all others. The
    /// `favourites` get a `--leader-priority`.
    pub(crate) async fn start_with_far_member(
        mut self,
        [round_trip, far_round_trip]: [Duration; 2],
        favourites: &[usize],
    ) -> Result<Cluster, Failure> {
        favourites.iter().for_each(|member| self.servers[*member].flags.push("--leader-priority=1".to_owned()));
        let far_process = Arc::new(AtomicU32::new(0));
        for member in self.servers.numbers() {
            let far_process = Arc::clone(&far_process);
            let delay_of = move |stream: &TcpStream| {
                let is_far = member == 0 || has_dialled(far_process.load(Ordering::SeqCst), stream);
                if is_far { far_round_trip / 2 } else { round_trip / 2 }
            };
            self.servers[member].start_relay(delay_of).map_err(Failure::error)?;
        }
        self.restart(0)?;
        far_process.store(self.pids().next().unwrap_or(0), Ordering::SeqCst);
        self.started().await
    }

    /// Starts `count` servers that [do nothing](crate::do_nothing).
    pub(crate) async fn start_doing_nothing(setup: &Setup, count: usize, dir: &Path) -> Result<Cluster, Failure> {
        let binary = std::env::current_exe().map_err(Failure::error)?;
        let mut cluster = Self::new(setup, &binary, count, dir, &[])?;
        for Server { member, process, .. } in cluster.servers.servers_mut() {
            let arguments = ["do-nothing", member.client_address()];
            process.start(Command::new(&binary).args(arguments)).map_err(Failure::error)?;
        }
        cluster.started().await
    }

    /// Prepares the members of [`Cluster::start`] without starting them.
    pub(crate) fn new(
        setup: &Setup,
        binary: &Path,
        count: usize,
        dir: &Path,
        more: &[(&str, &str)],
    ) -> Result<Cluster, Failure> {
        let mut servers = quorate_launcher::Cluster::new(dir, 0).map_err(Failure::error)?;
        let address = |offset| match u16::try_from(usize::from(setup.port) + offset) {
            Ok(port) => Ok(format!("127.0.0.1:{port}")),
            Err(_) => Err(Failure::error(format!("--port is too high for {count} members"))),
        };
        for member in 0..count {
            servers.add(&address(2 * member)?, &address(2 * member + 1)?);
        }
        servers.flags = quorate_launcher::arguments([
            ("--heartbeat-interval", (setup.election_ms / 10).to_string()),
            ("--election-timeout", setup.election_ms.to_string()),
            ("--quota-backend-bytes", (4i64 << 30).to_string()),
            ("--log-level", "warn".to_owned()),
        ]);
        servers.flags.extend(more.iter().map(|(name, value)| format!("--{name}={value}")));
        Ok(Cluster { binary: binary.to_owned(), servers, tls: None, hosts: Vec::new() })
    }

    /// Starts the members that have not been started, and waits until all members serve.
    async fn started(mut self) -> Result<Cluster, Failure> {
        for member in self.servers.numbers() {
            if self.servers[member].process.pid().is_none() {
                self.restart(member)?;
            }
        }
        for member in self.servers.numbers() {
            self.wait_until_serving(member, Duration::from_secs(30)).await?;
        }
        Ok(self)
    }

    /// Starts a member that is down.
    pub(crate) fn restart(&mut self, member: usize) -> Result<(), Failure> {
        let mut command = self.hosts.get(member).unwrap_or(&Host::default()).command(&self.binary);
        self.servers.start(member, &mut command).map(drop).map_err(Failure::error)
    }

    /// Fails if a member has exited by itself.
    pub(crate) fn check_running(&mut self) -> Result<(), Failure> {
        self.servers.check_running().map_err(Failure::error)
    }

    /// Kills a member's process with SIGKILL.
    pub(crate) fn kill(&mut self, member: usize) {
        self.servers[member].process.kill();
    }

    /// Sends a signal to a member's process.
    pub(crate) fn signal(&self, member: usize, signal: Signal) -> Result<(), Failure> {
        self.servers[member].process.signal(signal).map_err(Failure::error)
    }

    /// Sends SIGTERM to a member, and waits until it has exited. Fails if it crashes instead.
    pub(crate) async fn stop(&mut self, member: usize, limit: Duration) -> Result<(), Failure> {
        let status = self.servers[member].process.shut_down(limit).await.map_err(Failure::error)?;
        if status.signal().is_some_and(|signal| signal != Signal::TERM.as_raw()) {
            return Err(Failure::error(format!("m{member} crashed after SIGTERM ({status})")));
        }
        Ok(())
    }

    /// Waits until a linearizable read succeeds at `member`. Returns how long that took.
    pub(crate) async fn wait_until_serving(&mut self, member: usize, limit: Duration) -> Result<Duration, Failure> {
        let client = self.client(&[member], Duration::from_millis(500))?;
        let read = || client.range(RangeRequest { key: "health".into(), ..Default::default() });
        self.servers[member].process.wait_until_ready(limit, read).await.map_err(Failure::error)
    }

    /// Flushes the page cache and waits until the servers are idle.
    pub(crate) async fn settle(&self) {
        let _progress = Progress::endless("waiting until the servers are idle");
        let _ = tokio::task::spawn_blocking(rustix::fs::sync).await;
        let (begun, idle) = (Instant::now(), IDLE.as_micros() as u64 * self.servers.numbers().len() as u64);
        while begun.elapsed() < SETTLE_MAX {
            let before = self.cpu_micros();
            sleep(Duration::from_secs(1)).await;
            if self.cpu_micros() - before < idle {
                return;
            }
        }
    }

    /// Returns the leader, according to the members that are up.
    pub(crate) async fn leader(&self) -> Result<usize, Failure> {
        let mut ids = Vec::new();
        let mut leader = 0;
        for member in self.servers.numbers() {
            let client = self.client(&[member], Duration::from_millis(500))?;
            let status = client.status(StatusRequest {}).await.unwrap_or_default();
            ids.push(status.header.map_or(0, |h| h.member_id));
            leader = if status.leader != 0 { status.leader } else { leader };
        }
        let position = ids.iter().position(|id| *id == leader && leader != 0);
        position.ok_or_else(|| Failure::error("the cluster has no leader"))
    }

    /// Returns a client of these members whose calls time out after `limit`.
    pub(crate) fn client(&self, members: &[usize], limit: Duration) -> Result<Client, Failure> {
        let config = Config {
            endpoints: members.iter().map(|&m| self.servers[m].member.client_address().to_owned()).collect(),
            dial_timeout: limit.min(Duration::from_secs(1)),
            command_timeout: Some(limit),
            keepalive_time: Duration::from_secs(10),
            keepalive_timeout: Duration::from_secs(5),
            max_request_bytes: 2 << 20,
            max_recv_bytes: i32::MAX as usize,
            connector: self.tls.clone().unwrap_or_else(Connector::plain),
            is_secure: self.tls.is_some(),
            user: None,
            token: None,
        };
        Client::create(config).map(Client::silent).map_err(Failure::error)
    }

    /// Returns each member's `host:port` for clients.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.servers.endpoints()
    }

    /// Returns the process IDs of the members that are up.
    pub(crate) fn pids(&self) -> impl Iterator<Item = u32> {
        self.servers.pids()
    }

    /// Returns the CPU time that the members have used so far, in microseconds.
    pub(crate) fn cpu_micros(&self) -> u64 {
        self.servers.pids().map(cpu_micros).sum()
    }

    /// Returns the resident memory of the largest member.
    pub(crate) fn rss_bytes_max(&self) -> u64 {
        self.pids().filter_map(quorate_launcher::memory).map(|memory| memory.resident_bytes).max().unwrap_or(0)
    }

    /// Returns the highest resident memory that a running member has had since it started.
    pub(crate) fn peak_bytes_max(&self) -> u64 {
        self.servers.pids().filter_map(quorate_launcher::memory).map(|memory| memory.peak_bytes).max().unwrap_or(0)
    }
}

/// A data directory that is deleted on drop, unless its path has been taken out.
pub(crate) struct Data(pub(crate) Option<PathBuf>);

impl Drop for Data {
    fn drop(&mut self) {
        let Some(dir) = &self.0 else { return };
        let _ = std::fs::remove_dir_all(dir);
        // Also remove the parent directory if it is empty.
        let _ = dir.parent().map(std::fs::remove_dir);
    }
}

/// Returns the CPU time that a process has used so far in microseconds, or 0 if the process no longer exists.
pub(crate) fn cpu_micros(pid: u32) -> u64 {
    quorate_launcher::cpu_time(pid).map_or(0, |time| time.as_micros() as u64)
}
