//! A Quorate member in the test's process. It listens on unix sockets in its own directory, so tests cannot run out of
//! ports.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use quorate_launcher::Member;
use quorate_server::config::{CommandLine, MemberConfig};
use quorate_server::launch::{Running, launch_member};

use super::command::run;

pub(crate) struct Server {
    /// What `--endpoints` takes.
    pub(crate) endpoint: String,
    config: MemberConfig,
    running: Option<Running>,
}

impl Server {
    /// Starts a cluster of one with its files in `folder`, and waits until it serves.
    pub(crate) async fn start(folder: &Path) -> Server {
        Self::start_with(folder, "unix", &[]).await
    }

    /// Starts a cluster of one with more flags. With the scheme `unixs`, clients need TLS.
    pub(crate) async fn start_with(folder: &Path, scheme: &str, flags: &[String]) -> Server {
        let url = |scheme: &str, name: &str| format!("{scheme}://{}/{name}.sock", folder.display());
        let member = Member::new("default", folder.join("data"), url(scheme, "client"), url("unix", "peer"));
        let args = [&member.arguments_alone()[..], &["--bcrypt-cost=4".to_owned()], flags].concat();
        let CommandLine::Serve(config) = CommandLine::parse(&args, &BTreeMap::new()).unwrap() else { unreachable!() };
        let mut server = Server { endpoint: member.client_url, config: *config, running: None };
        server.resume().await;
        server
    }

    pub(crate) async fn resume(&mut self) {
        let running = launch_member(&self.config, false).await.unwrap();
        tokio::time::timeout(Duration::from_secs(30), running.ready()).await.expect("it elects itself");
        self.running = Some(running);
    }

    pub(crate) async fn stop(&mut self) {
        self.running.take().expect("it runs").stop(Duration::ZERO).await;
    }
}

/// Otherwise the member of a finished test would lose its directory, and exit the whole test program.
#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_member_releases_its_directory() {
    let folder = tempfile::tempdir().unwrap();
    let mut server = Server::start(folder.path()).await;
    assert_eq!(run(&server.endpoint, &["put", "k", "v"]).1, "OK\n");
    server.running = None;
    let relaunch = async {
        // The runtime closes the listeners a moment after the drop.
        for socket in ["client.sock", "peer.sock"] {
            while tokio::net::UnixStream::connect(folder.path().join(socket)).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        server.resume().await;
    };
    tokio::time::timeout(Duration::from_secs(60), relaunch).await.expect("the directory is free");
    assert_eq!(run(&server.endpoint, &["get", "k"]).1, "k\nv\n");
}
