//! Starts members and gRPC proxies of Quorate and of etcd with the same flags, for tests that expect the same behaviour
//! from both.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_launcher::{ClusterState, Member, Process, Signal, programs};
use quorate_tls::{Connector, Files, Options, Stream, Trust};
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

use crate::process::free_port;

/// The value of the key `k` on every server.
pub(crate) const VALUE: &str = "the value of k";

/// Returns the path of Quorate's server.
pub(crate) fn quorate() -> PathBuf {
    env!("CARGO_BIN_EXE_quorate").into()
}

/// Defines the tests `NAME::quorate` and `NAME::etcd`, which pass a server program to the async function `NAME`.
///
/// etcd must be version 3.7, because older versions have other HTTP servers.
macro_rules! test_both_servers {
    ($name:ident) => {
        mod $name {
            #[tokio::test(flavor = "multi_thread")]
            async fn quorate() {
                super::$name(&crate::listening::quorate()).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            #[ignore = "needs etcd 3.7"]
            async fn etcd() {
                super::$name(&quorate_launcher::programs::etcd_release("3.7", "etcd")).await;
            }
        }
    };
}
pub(crate) use test_both_servers;

/// A process that serves clients. Dropping it kills it.
pub(crate) struct Listening {
    /// The command, for the messages of failed assertions.
    pub(crate) name: String,
    pub(crate) port: u16,
    url: String,
    process: Process,
    _directory: tempfile::TempDir,
}

impl Listening {
    /// Starts a cluster of one member whose client URL has this `scheme`.
    pub(crate) async fn member(program: &Path, scheme: &str, flags: &[&str]) -> Self {
        let port = free_port();
        let (url, peer) = (format!("{scheme}://127.0.0.1:{port}"), format!("http://127.0.0.1:{}", free_port()));
        // The data directory is relative to the temporary directory in which the process runs.
        let member = Member::new("m", "m.etcd".into(), url.clone(), peer);
        let mut own = member.flags(&quorate_launcher::initial_cluster([&member]), ClusterState::New);
        own.extend([("--bcrypt-cost", "4".to_owned()), ("--auto-tls", (scheme == "https").to_string())]);
        let own = quorate_launcher::arguments(own);
        Self::start(program, own.iter().map(String::as_str).chain(flags.iter().copied()), url, port).await
    }

    /// Starts a member, and a gRPC proxy in front of it.
    pub(crate) async fn member_and_proxy(program: &Path, flags: &[&str]) -> [Self; 2] {
        let (member, port) = (Self::member(program, "http", flags).await, free_port());
        let own = format!(
            "grpc-proxy start --listen-addr=127.0.0.1:{port} --advertise-client-url=127.0.0.1:{port} --endpoints={}",
            member.url
        );
        let words = own.split(' ').chain(flags.iter().copied());
        [member, Self::start(program, words, format!("http://127.0.0.1:{port}"), port).await]
    }

    async fn start(program: &Path, words: impl Iterator<Item = &str>, url: String, port: u16) -> Self {
        let (directory, mut command) = (tempfile::tempdir().unwrap(), programs::command(program));
        command.args(words).current_dir(&directory);
        let name = format!("{command:?}");
        let mut process = Process::new(&name, directory.path().join("log")).without_stdout();
        process.start(&mut command).unwrap();
        let put = pb::PutRequest { key: "k".into(), value: VALUE.into(), ..Default::default() };
        let probe = || async { KvClient::new(channel(&url)).put(put.clone()).await };
        let ready = process.wait_until_ready(Duration::from_secs(60), probe).await;
        ready.unwrap_or_else(|error| panic!("{error}\n{}", process.log()));
        Self { name, port, url, process, _directory: directory }
    }

    pub(crate) fn channel(&self) -> Channel {
        channel(&self.url)
    }

    /// Opens a connection, with TLS if the server uses it.
    pub(crate) async fn connect(&self) -> Stream {
        connector().oneshot(self.url.parse::<axum::http::Uri>().unwrap()).await.unwrap().into_inner()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal).unwrap();
    }

    /// Sends SIGTERM, and fails unless the process exits within `timeout`.
    pub(crate) fn terminate_within(&mut self, timeout: Duration) {
        self.signal(Signal::TERM);
        self.process.wait_timeout(timeout).unwrap();
    }
}

fn channel(url: &str) -> Channel {
    Endpoint::from_shared(url.to_owned()).unwrap().connect_with_connector_lazy(connector())
}

fn connector() -> Connector {
    Connector::new(&Files::default(), Trust::Anyone, Options::default()).unwrap()
}
