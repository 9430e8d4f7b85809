//! Members in processes of their own, on loopback ports, and quoratectl on them. The members are this test program again.

use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use quorate_server::config::Invocation;
use quorate_server::launch::launch;

/// Separates the flags in the variable that a member's process gets.
const SEPARATOR: &str = "\n";

/// Not a test: what a member's process does, until it is killed.
#[test]
fn member() {
    let Ok(flags) = std::env::var("QUORATE_TEST_MEMBER") else { return };
    let flags: Vec<String> = flags.split(SEPARATOR).map(str::to_owned).collect();
    let Ok(Invocation::Serve(config)) = Invocation::parse(&flags, &[].into()) else { panic!("{flags:?}") };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let Ok(mut running) = launch(&config, false).await else { panic!("it does not start") };
        panic!("{}", running.failed().await);
    });
}

/// The members of one cluster. They are killed in the end.
pub(crate) struct Cluster {
    /// Their processes.
    pub(crate) members: Vec<Child>,
    /// `host:port` of each.
    pub(crate) endpoints: Vec<String>,
    _folder: tempfile::TempDir,
}

impl Cluster {
    /// Starts a cluster and waits until every member serves.
    pub(crate) fn start(size: usize) -> Self {
        let folder = tempfile::tempdir().unwrap();
        // All are open at once, so that no port is given out twice.
        let ports: Vec<TcpListener> = (0..2 * size).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let addresses: Vec<String> = ports.iter().map(|port| port.local_addr().unwrap().to_string()).collect();
        drop(ports);
        let (endpoints, peers) = addresses.split_at(size);
        let list: Vec<String> = peers.iter().enumerate().map(|(n, peer)| format!("m{n}=http://{peer}")).collect();
        let members = (0..size).map(|n| {
            let flags = [
                format!("--name=m{n}"),
                format!("--data-dir={}", folder.path().join(format!("m{n}")).display()),
                format!("--listen-client-urls=http://{}", endpoints[n]),
                format!("--advertise-client-urls=http://{}", endpoints[n]),
                format!("--listen-peer-urls=http://{}", peers[n]),
                format!("--initial-advertise-peer-urls=http://{}", peers[n]),
                format!("--initial-cluster={}", list.join(",")),
            ];
            Command::new(std::env::current_exe().unwrap())
                .args(["cluster::member", "--exact", "--nocapture"])
                .env("QUORATE_TEST_MEMBER", flags.join(SEPARATOR))
                .stdout(Stdio::null())
                .spawn()
                .unwrap()
        });
        let cluster = Self { members: members.collect(), endpoints: endpoints.to_vec(), _folder: folder };
        let deadline = Instant::now() + Duration::from_secs(60);
        for endpoint in endpoints {
            while !ctl(endpoint, &["--command-timeout=1s", "get", "x"]).status.success() {
                assert!(Instant::now() < deadline, "{endpoint} does not serve");
            }
        }
        cluster
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}

/// quoratectl on these endpoints.
pub(crate) fn command(program: &Path, endpoints: &str, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ETCDCTL_")) {
        command.env_remove(name);
    }
    command.arg("--endpoints").arg(endpoints).args(args).stdin(Stdio::null());
    command
}

/// Runs quoratectl on these endpoints.
pub(crate) fn ctl(endpoints: &str, args: &[&str]) -> Output {
    command(quoratectl(), endpoints, args).output().unwrap()
}

/// The program.
pub(crate) fn quoratectl() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_quoratectl"))
}
