//! A cluster that begins as etcd, and the calls that the tests make on members of either kind.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::mvccpb::Event;
use quorate_etcd::peer::Version;
use quorate_launcher::programs;
use quorate_member::service::Method;
use serde_json::Value;
use tempfile::TempDir;
use tokio_stream::StreamExt as _;
use tonic::{Status, Streaming};

use crate::auth::{unary, with};
use crate::authority::{self, Authority};
use crate::calls::{create_watch, get, put};
use crate::etcd::{etcdctl, tool};
use crate::process::{Node, TIMEOUT, form_cluster, http_get, joiner, metric_in, try_http_get, until_ok, wait_for};

/// The timing for a cluster with one voter, which cannot lose its leader however busy the machine is.
pub(super) const SHORT_TIMEOUTS: [&str; 2] = ["--heartbeat-interval=20", "--election-timeout=200"];

/// An etcd binary.
#[derive(Clone)]
pub(super) struct Program {
    pub(super) path: PathBuf,
    pub(super) version: Version,
}

impl Program {
    /// Returns the etcd in `QUORATE_ETCD`.
    pub(super) fn configured() -> Self {
        let program = Self::at(programs::etcd("etcd"));
        assert!(program.version.is_followed(), "this test needs etcd 3.5 to 3.7 in QUORATE_ETCD");
        program
    }

    /// Returns the etcd of one minor version, such as `3.4`.
    pub(super) fn release(version: &str) -> Self {
        Self::at(programs::etcd_release(version, "etcd"))
    }

    fn at(path: PathBuf) -> Self {
        let output = String::from_utf8(programs::command(&path).arg("--version").output().unwrap().stdout).unwrap();
        let version = output.lines().find_map(|line| Version::parse(line.strip_prefix("etcd Version: ")?));
        Self { path, version: version.unwrap_or_else(|| panic!("no version in {output:?}")) }
    }

    /// Returns the version of a cluster whose members all run this program.
    pub(super) fn cluster_version(&self) -> String {
        Version { patch: 0, ..self.version }.to_string()
    }

    /// Returns this version's spelling of a flag that was experimental before 3.7. `setting` is `name=value`.
    pub(super) fn once_experimental(&self, setting: &str) -> String {
        format!("--{}{setting}", if self.version.minor < 7 { "experimental-" } else { "" })
    }
}

/// Members that start as etcd. All of them, and later learners, have the same flags.
pub(super) struct Cluster {
    pub(super) nodes: Vec<Node>,
    flags: Vec<String>,
    has_peer_tls: bool,
    /// Declared last, so that the processes are killed before it is removed.
    folder: TempDir,
}

impl Cluster {
    /// Starts `size` etcd members, and waits until they have agreed on their version. The leader is the last node.
    pub(super) async fn start(etcd: &Program, size: usize, flags: &[&str]) -> Self {
        Self::new(flags).launch(etcd, size).await
    }

    /// Starts a cluster like [`Cluster::start`], whose members require certificates from their peers.
    pub(super) async fn start_with_peer_tls(etcd: &Program, size: usize, flags: &[&str]) -> Self {
        let mut cluster = Self { has_peer_tls: true, ..Self::new(flags) };
        let files = Authority::new(cluster.folder.path(), "ca").sign("peer", |_| {});
        let words = authority::flags("peer", &files, true).into_iter().flat_map(|(flag, value)| [flag.into(), value]);
        cluster.flags.extend(words.filter(|word| !word.is_empty()));
        cluster.launch(etcd, size).await
    }

    fn new(flags: &[&str]) -> Self {
        // With the strict check, etcd refuses to change its members during its first five seconds.
        let flags = ["--bcrypt-cost=4", "--strict-reconfig-check=false"].iter().chain(flags);
        let flags = flags.map(|&flag| flag.to_owned()).collect();
        Self { nodes: Vec::new(), flags, has_peer_tls: false, folder: tempfile::tempdir().unwrap() }
    }

    async fn launch(mut self, etcd: &Program, size: usize) -> Self {
        self.nodes = form_cluster((1..=size).map(|n| self.node(n)).collect(), &[]);
        for node in &mut self.nodes {
            node.replace_flags([node.flags(), self.flags.clone()].concat());
            node.start_etcd(&etcd.path);
        }
        for node in &self.nodes {
            let is_decided = async || {
                get_json(node.client_port, "/version").is_some_and(|it| it["etcdcluster"] == etcd.cluster_version())
            };
            wait_for("etcd has no cluster version", node, is_decided).await;
        }
        let leader = status(&self.nodes[0]).await.leader;
        for n in 0..size {
            if id(&self.nodes[n]).await == leader {
                self.nodes.swap(n, size - 1);
            }
        }
        self
    }

    fn node(&self, n: usize) -> Node {
        let node = joiner(self.folder.path(), n);
        if self.has_peer_tls { node.with_peer_tls() } else { node }
    }

    /// Adds a learner. Returns its node, which is not started yet, and its ID.
    pub(super) async fn add_learner(&self) -> (Node, u64) {
        let mut node = self.node(self.nodes.len() + 1);
        let add = pb::MemberAddRequest { peer_ur_ls: vec![node.peer_url()], is_learner: true };
        let added = retry(&self.nodes[0], "", add).await;
        let id = added.member.unwrap().id;
        node.joins(&added.members, id);
        node.replace_flags([node.flags(), self.flags.clone()].concat());
        // A joining member asks any peer for the members, so all of them must have applied the change.
        for peer in &self.nodes {
            retry(peer, "", get("any")).await;
        }
        (node, id)
    }

    /// Adds a learner, and starts Quorate on it with `more` flags. Returns once it serves.
    pub(super) async fn add_canary(&self, more: &[&str]) -> (Node, u64) {
        let (mut canary, id) = self.add_learner().await;
        canary.add_flags(more);
        canary.start_and_wait();
        (canary, id)
    }
}

/// Stops the etcd on `node`, starts Quorate with the same flags and directory, and waits until it serves.
pub(super) fn replace(node: &mut Node) {
    node.stop_etcd();
    node.start_and_wait();
}

/// Makes one call. `token` may be empty.
pub(super) async fn call<M: Method>(node: &Node, token: &str, message: M) -> Result<M::Reply, Status> {
    let channel = node.try_channel().await.ok_or_else(|| Status::unavailable("the member does not listen"))?;
    let reply = tokio::time::timeout(TIMEOUT, unary(channel, token, message)).await;
    reply.unwrap_or_else(|_| panic!("{} does not answer {}:\n{}", node.name, M::PATH, node.log()))
}

/// Repeats a call until it succeeds, because a busy machine can cause an election at any time.
pub(super) async fn retry<M: Method + Clone>(node: &Node, token: &str, message: M) -> M::Reply {
    let describe = |status| format!("{} on {}: {status}", M::PATH, node.name);
    until_ok(node, async || call(node, token, message.clone()).await.map_err(describe)).await
}

/// Returns a serializable range of all keys, which even a learner serves.
pub(super) fn local_keys() -> pb::RangeRequest {
    pb::RangeRequest { range_end: vec![0].into(), serializable: true, ..get("\0") }
}

/// Puts a key, and returns the new revision.
pub(super) async fn write(node: &Node, token: &str, key: &str) -> i64 {
    retry(node, token, put(key, "value")).await.header.unwrap().revision
}

pub(super) async fn status(node: &Node) -> pb::StatusResponse {
    retry(node, "", pb::StatusRequest {}).await
}

pub(super) async fn id(node: &Node) -> u64 {
    status(node).await.header.unwrap().member_id
}

pub(super) async fn members(node: &Node, token: &str) -> Vec<pb::Member> {
    retry(node, token, pb::MemberListRequest { linearizable: true }).await.members
}

/// Returns the hash of the member's history up to `revision`, once the member has reached it.
pub(super) async fn hash(node: &Node, token: &str, revision: i64) -> (u32, i64) {
    let reply = retry(node, token, pb::HashKvRequest { revision }).await;
    (reply.hash, reply.compact_revision)
}

/// Renews a lease, and returns its TTL.
pub(super) async fn keep_alive(node: &Node, token: &str, id: i64) -> i64 {
    let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]).chain(tokio_stream::pending());
    let replies = LeaseClient::new(node.channel().await).lease_keep_alive(with(token, requests)).await;
    replies.unwrap().into_inner().message().await.unwrap().unwrap().ttl
}

pub(super) fn add_user(name: &str) -> pb::AuthUserAddRequest {
    pb::AuthUserAddRequest { name: name.into(), password: "secret".into(), ..Default::default() }
}

pub(super) fn grant_role(user: &str, role: &str) -> pb::AuthUserGrantRoleRequest {
    pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() }
}

/// Enables authentication, with root as the only user.
pub(super) async fn enable_authentication(node: &Node) {
    retry(node, "", add_user("root")).await;
    retry(node, "", grant_role("root", "root")).await;
    retry(node, "", pb::AuthEnableRequest {}).await;
}

/// Makes one attempt to get a token.
pub(super) async fn authenticate(node: &Node, name: &str, password: &str) -> Result<String, Status> {
    let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
    Ok(AuthClient::new(node.channel().await).authenticate(request).await?.into_inner().token)
}

/// Returns a new token for a user that [`add_user`] has created.
pub(super) async fn log_in(node: &Node, name: &str) -> String {
    until_ok(node, async || authenticate(node, name, "secret").await).await
}

/// One watch stream on all keys. It is never reopened.
pub(super) struct Watch(Streaming<pb::WatchResponse>);

impl Watch {
    /// Watches from the first write on.
    pub(super) async fn open(node: &Node, token: &str) -> Self {
        let pb::RangeRequest { key, range_end, .. } = local_keys();
        let create = pb::WatchCreateRequest { key, range_end, start_revision: 2, prev_kv: true, ..Default::default() };
        let requests = with(token, tokio_stream::iter([create_watch(create)]).chain(tokio_stream::pending()));
        let mut stream = WatchClient::new(node.channel().await).watch(requests).await.unwrap().into_inner();
        let created = stream.message().await.unwrap().unwrap();
        assert!(created.created && !created.canceled, "{created:?}");
        Self(stream)
    }

    /// Returns the next events, up to those of `revision`.
    pub(super) async fn events_until(&mut self, revision: i64) -> Vec<Event> {
        let mut events: Vec<Event> = Vec::new();
        while events.last().is_none_or(|event| event.kv.as_ref().unwrap().mod_revision < revision) {
            let response = tokio::time::timeout(TIMEOUT, self.0.message()).await.expect("the watch is silent");
            let response = response.unwrap().expect("the watch has ended");
            assert!(!response.canceled, "{response:?}");
            events.extend(response.events);
        }
        events
    }
}

/// Returns the JSON page at `path`, or `None` if the server does not provide it yet.
pub(super) fn get_json(port: u16, path: &str) -> Option<Value> {
    serde_json::from_str(try_http_get(port, path).ok()?.split_once("\r\n\r\n")?.1).ok()
}

/// Returns the page `/migration` of a Quorate member, or null if the member does not answer.
pub(super) fn migration(node: &Node) -> Value {
    get_json(node.client_port, "/migration").unwrap_or_default()
}

/// Waits until the page `/migration` satisfies `holds`, and returns it.
pub(super) async fn wait_migration(what: &str, node: &Node, holds: impl Fn(&Value) -> bool) -> Value {
    until_ok(node, async || Some(migration(node)).filter(&holds).ok_or(what)).await
}

/// Waits until the member reports that its history equals etcd's at `revision` or later.
pub(super) async fn wait_equal(node: &Node, revision: i64) -> Value {
    let is_equal = |page: &Value| {
        page["comparison"]["result"] == "equal" && page["comparison"]["revision"].as_i64() >= Some(revision)
    };
    wait_migration("the state is not confirmed as equal", node, is_equal).await
}

pub(super) async fn wait_switched(node: &Node) {
    wait_migration("the member has not switched", node, |page| page["phase"] == "switched").await;
}

/// Returns the value of the metric `quorate_migration_<name>`.
pub(super) fn metric(node: &Node, name: &str) -> i64 {
    any_metric(node, &format!("quorate_migration_{name}")) as i64
}

/// Returns the value of a metric without labels.
pub(super) fn any_metric(node: &Node, name: &str) -> f64 {
    let page = http_get(node.client_port, "/metrics");
    // etcd sends the page in chunks, whose sizes may stand in the middle of a line.
    let page: String = page.split("\r\n").filter(|part| usize::from_str_radix(part, 16).is_err()).collect();
    metric_in(&page, name)
}

/// Saves a backup of `node` with etcd's own tool.
pub(super) fn backup(node: &Node) -> PathBuf {
    let path = node.data_dir().with_extension("backup");
    assert!(etcdctl(node.client_port, &format!("snapshot save {}", path.display())).0);
    path
}

/// Replaces the directory of a stopped member with `backup`, using etcdutl with `more` flags. The IDs stay the same.
pub(super) fn restore(node: &Node, backup: &Path, more: &[&str]) {
    std::fs::remove_dir_all(node.data_dir()).unwrap();
    let names =
        ["--name", "--data-dir", "--initial-cluster", "--initial-cluster-token", "--initial-advertise-peer-urls"];
    let (flags, mut words) = (node.flags(), vec!["snapshot", "restore", backup.to_str().unwrap()]);
    words.extend(flags.windows(2).filter(|pair| names.contains(&&*pair[0])).flatten().map(String::as_str));
    assert!(tool("etcdutl", &[&words, more].concat()).0);
}

/// Repeats a command of quoratectl on `node` until its JSON output or its error contains `text`, and returns the output.
pub(super) async fn wait_quoratectl(node: &Node, words: &[&str], text: &str) -> String {
    let program = Path::new(env!("CARGO_BIN_EXE_quorate")).with_file_name("quoratectl");
    let (endpoint, until) = (format!("--endpoints=127.0.0.1:{}", node.client_port), Instant::now() + TIMEOUT);
    loop {
        let output = programs::command(&program).args([&endpoint, "--write-out=json"]).args(words).output();
        let output = output.expect("this test needs `cargo build --bin quoratectl`");
        let json = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        if json.contains(text) {
            return json.into_owned();
        }
        assert!(Instant::now() < until, "{words:?} does not print {text}: {output:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
