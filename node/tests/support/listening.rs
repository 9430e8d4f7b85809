//! Members and gRPC proxies of Quorate and of real etcd, started with the same flags, for tests that expect the same of both.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_tls::{Connector, Files, Stream, TlsVersion, Trust};
use rustix::process::{Pid, Signal, kill_process};
use tonic::transport::{Channel, Endpoint};
use tower::ServiceExt as _;

use crate::process::{free_port, real_etcd};

/// The value of the key `k` on every server.
pub(crate) const VALUE: &str = "the value of k";

/// Returns the path of Quorate's server.
pub(crate) fn quorate() -> PathBuf {
    env!("CARGO_BIN_EXE_quorate").into()
}

/// Returns Quorate's server and, if there is one, etcd 3.7. Older versions of etcd have other HTTP servers.
pub(crate) fn programs() -> Vec<PathBuf> {
    [quorate()].into_iter().chain(ETCD.clone()).collect()
}

/// The etcd in `QUORATE_ETCD` if it is version 3.7. Otherwise `ci/etcd.sh` builds that version, if `QUORATE_CI` is set.
static ETCD: LazyLock<Option<PathBuf>> = LazyLock::new(|| {
    let is_current = |etcd: &PathBuf| {
        Command::new(etcd)
            .arg("--version")
            .output()
            .is_ok_and(|output| output.stdout.starts_with(b"etcd Version: 3.7."))
    };
    let build = |_| {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../ci/etcd.sh");
        let built = Command::new(script).args(["3.7", "etcd"]).output().unwrap();
        assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
        Path::new(String::from_utf8(built.stdout).unwrap().trim()).join("etcd")
    };
    real_etcd("etcd").filter(is_current).or_else(|| std::env::var_os("QUORATE_CI").map(build))
});

/// A process that serves clients. Dropping it kills it.
pub(crate) struct Listening {
    /// The command, for the messages of failed assertions.
    pub(crate) name: String,
    pub(crate) port: u16,
    url: String,
    process: Child,
    directory: tempfile::TempDir,
}

impl Listening {
    /// Starts a cluster of one member whose client URL has this `scheme`.
    pub(crate) async fn member(program: &Path, scheme: &str, flags: &[&str]) -> Self {
        let port = free_port();
        let (url, peer) = (format!("{scheme}://127.0.0.1:{port}"), format!("http://127.0.0.1:{}", free_port()));
        let own = format!(
            "--name=m --listen-client-urls={url} --advertise-client-urls={url} --listen-peer-urls={peer} \
             --initial-advertise-peer-urls={peer} --initial-cluster=m={peer} --bcrypt-cost=4 --auto-tls={}",
            scheme == "https"
        );
        Self::start(program, own.split(' ').chain(flags.iter().copied()), url, port).await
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
        let (directory, mut command) = (tempfile::tempdir().unwrap(), Command::new(program));
        let log = File::create(directory.path().join("log")).unwrap();
        let process = command.args(words).current_dir(&directory).stdout(Stdio::null()).stderr(log).spawn().unwrap();
        let server = Self { name: format!("{command:?}"), port, url, process, directory };
        let until = Instant::now() + Duration::from_secs(60);
        let put = pb::PutRequest { key: "k".into(), value: VALUE.into(), ..Default::default() };
        while KvClient::new(server.channel()).put(put.clone()).await.is_err() {
            let log = || std::fs::read_to_string(server.directory.path().join("log")).unwrap();
            assert!(Instant::now() < until, "{} does not serve:\n{}", server.name, log());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        server
    }

    pub(crate) fn channel(&self) -> Channel {
        Endpoint::from_shared(self.url.clone()).unwrap().connect_with_connector_lazy(connector())
    }

    /// Opens a connection, with TLS if the server uses it.
    pub(crate) async fn connect(&self) -> Stream {
        connector().oneshot(self.url.parse::<axum::http::Uri>().unwrap()).await.unwrap().into_inner()
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }
}

fn connector() -> Connector {
    Connector::new(&Files::default(), Trust::Anyone, TlsVersion::Tls12, TlsVersion::Tls13).unwrap()
}

impl Drop for Listening {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait());
    }
}
