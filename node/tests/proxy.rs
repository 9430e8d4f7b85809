//! The proxies in front of real members: `gateway` and `grpc-proxy`.

mod distance;
mod guarantees;
mod limits;
mod namespace;
mod remedies;

use std::path::Path;
use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::etcdserverpb::lease_client::LeaseClient;
use quorate_api::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_api::mvccpb::event::EventType;
use quorate_api::quorate::usage::v1::UsageRequest;
use quorate_api::quorate::usage::v1::usage_client::UsageClient;
use quorate_launcher::{Process, programs};
use quorate_tls::{CipherSuites, Connector, Files, Options, TlsVersion, Trust};
use rcgen::SerialNumber;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Streaming};

use crate::authority::Authority;
use crate::calls::{get, put};
use crate::process::{self, Node, cluster, free_port, http_get, metric_in, run, started};

/// A running proxy.
pub(crate) struct Proxy {
    process: Process,
    pub(crate) port: u16,
}

impl Proxy {
    /// Starts `command` in front of `nodes`, and waits until it says `ready`.
    pub(crate) fn start(folder: &Path, command: &str, ready: &str, nodes: &[Node], flags: &[&str]) -> Self {
        let endpoints: Vec<String> = nodes.iter().map(|node| format!("127.0.0.1:{}", node.client_port)).collect();
        Self::start_at(folder, command, ready, &endpoints, flags)
    }

    fn start_at(folder: &Path, command: &str, ready: &str, endpoints: &[String], flags: &[&str]) -> Self {
        let port = free_port();
        let log = folder.join(format!("{command}-{port}.log"));
        let address = format!("127.0.0.1:{port}");
        let mut program = programs::command(env!("CARGO_BIN_EXE_quorate"));
        program.args([command, "start", "--listen-addr", &address, "--endpoints", &endpoints.join(",")]).args(flags);
        let mut process = Process::new(command, log).without_stdout();
        process.start(&mut program).unwrap();
        let probe = |it: &Process| if it.log().contains(ready) { Ok(()) } else { Err("it is not ready") };
        if let Err(error) = process.block_until_ready(Duration::from_secs(60), probe) {
            panic!("{error}\n{}", process.log());
        }
        Self { process, port }
    }

    pub(crate) fn grpc(folder: &Path, nodes: &[Node], flags: &[&str]) -> Self {
        Self::start(folder, "grpc-proxy", "started gRPC proxy", nodes, flags)
    }

    fn text(&self) -> String {
        self.process.log()
    }

    pub(crate) fn memory_peak(&self) -> u64 {
        quorate_launcher::memory(self.process.pid().unwrap()).unwrap().peak_bytes
    }

    pub(crate) async fn channel(&self) -> Channel {
        Endpoint::from_shared(format!("http://127.0.0.1:{}", self.port)).unwrap().connect().await.unwrap()
    }

    /// A number from the proxy's own metrics.
    pub(crate) fn metric(&self, name: &str) -> u64 {
        metric_in(&http_get(self.port, "/proxy/metrics"), name)
    }
}

fn serializable(key: &str) -> pb::RangeRequest {
    pb::RangeRequest { serializable: true, ..get(key) }
}

/// The value of the only key in a reply.
fn value(reply: tonic::Response<pb::RangeResponse>) -> String {
    let kvs = reply.into_inner().kvs;
    assert!(kvs.len() < 2);
    kvs.first().map_or(String::new(), |kv| String::from_utf8(kv.value.to_vec()).unwrap())
}

/// A watch stream.
struct Watch {
    requests: mpsc::Sender<pb::WatchRequest>,
    replies: Streaming<pb::WatchResponse>,
}

impl Watch {
    async fn open(channel: Channel, create: pb::WatchCreateRequest) -> Self {
        let (requests, stream) = mpsc::channel(8);
        requests.send(request(RequestUnion::CreateRequest(create))).await.unwrap();
        let replies = WatchClient::new(channel).watch(ReceiverStream::new(stream)).await.unwrap().into_inner();
        let mut watch = Self { requests, replies };
        let created = watch.next().await;
        assert!(created.created && !created.canceled, "{created:?}");
        watch
    }

    async fn send(&self, union: RequestUnion) {
        self.requests.send(request(union)).await.unwrap();
    }

    async fn next(&mut self) -> pb::WatchResponse {
        let next = tokio::time::timeout(Duration::from_secs(30), self.replies.message());
        next.await.expect("a reply").unwrap().expect("the stream goes on")
    }

    /// The next `count` events: revisions, types and values.
    async fn events(&mut self, count: usize) -> Vec<(i64, EventType, String)> {
        let mut events = Vec::new();
        while events.len() < count {
            for event in self.next().await.events {
                let (kind, kv) = (event.r#type(), event.kv.unwrap());
                events.push((kv.mod_revision, kind, String::from_utf8(kv.value.to_vec()).unwrap()));
            }
        }
        events
    }
}

fn request(union: RequestUnion) -> pb::WatchRequest {
    pb::WatchRequest { request_union: Some(union) }
}

fn watch(key: &str, start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.to_owned().into(), start_revision, ..Default::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gateway_finds_members_that_answer() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(&folder, 1, &[]);
    // The first one is not there.
    nodes.insert(0, process::joiner(folder.path(), 9));
    let gateway =
        Proxy::start(folder.path(), "gateway", "ready to proxy client requests", &nodes, &["--retry-delay=1h"]);
    for n in 0..3 {
        KvClient::new(gateway.channel().await).put(put("k", &n.to_string())).await.unwrap();
    }
    let is_logged = async || gateway.text().contains("deactivated endpoint");
    process::wait_for("the gateway does not log the failure", &nodes[1], is_logged).await;
    assert_eq!(gateway.text().matches("deactivated endpoint").count(), 1, "{}", gateway.text());
    // Nobody is left, and the first client after the member is back finds it.
    nodes[1].kill();
    let connected = Endpoint::from_shared(format!("http://127.0.0.1:{}", gateway.port)).unwrap().connect().await;
    if let Ok(channel) = connected {
        KvClient::new(channel).range(get("k")).await.unwrap_err();
    }
    nodes[1].start_and_wait();
    assert_eq!(value(KvClient::new(gateway.channel().await).range(get("k")).await.unwrap()), "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gateway_skips_a_hung_server_that_it_cannot_probe() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    // Two gRPC proxies stand in for members that require a client certificate.
    let files = Authority::new(folder.path(), "ours").sign("both", |_| {});
    let flags = [("--cert-file", &files.cert), ("--key-file", &files.key), ("--trusted-ca-file", &files.trusted_ca)];
    let flags = flags.map(|(flag, path)| format!("{flag}={}", path.as_ref().unwrap().display()));
    let servers = [(); 2].map(|()| Proxy::grpc(folder.path(), &nodes, &flags.each_ref().map(String::as_str)));
    let mut endpoints = [8, 9].map(|number| process::joiner(folder.path(), number));
    endpoints.iter_mut().zip(&servers).for_each(|(node, server)| node.client_port = server.port);
    let gateway = Proxy::start(folder.path(), "gateway", "ready to proxy client requests", &endpoints, &[]);
    servers[0].process.pause().unwrap();
    for _ in 0..3 {
        let connector = Connector::new(&files, Trust::Verified, Options::default()).unwrap();
        let endpoint = Endpoint::from_shared(format!("https://127.0.0.1:{}", gateway.port)).unwrap();
        let connected = tokio::time::timeout(Duration::from_secs(30), endpoint.connect_with_connector(connector)).await;
        KvClient::new(connected.unwrap().unwrap()).put(put("k", "v")).await.unwrap();
    }
}

#[test]
fn bad_flags_end_a_proxy_with_their_names_and_values() {
    let cases: &[(&[&str], &str)] = &[
        (&["gateway", "start", "--nope"], "unknown flag: --nope"),
        (&["gateway", "start", "--retry-delay", "x"], r#"invalid argument "x" for "--retry-delay" flag"#),
        (&["gateway", "start", "--endpoints", "here"], r#"error parsing endpoint "here""#),
        (&["gateway", "start", "--listen-addr", "here"], "failed to validate listen address: --listen-addr=here"),
        (&["gateway", "start", "--endpoints=127.0.0.1:23790"], "should not resolve to the gateway listen addr"),
        (&["grpc-proxy", "start", "--resolver-prefix=p"], "invalid resolver-ttl 0"),
        (&["grpc-proxy", "start", "--resolver-ttl=5"], r#"invalid resolver-prefix """#),
        (
            &["grpc-proxy", "start", "--tls-min-version=TLS9"],
            r#"tls-min-version is invalid: unexpected TLS version "TLS9""#,
        ),
        (
            &["grpc-proxy", "start", "--auto-tls", "--self-signed-cert-validity=0"],
            "selfSignedCertValidity is invalid,it should be greater than 0",
        ),
        (&["grpc-proxy", "start", "--auto-tls", "--listen-cipher-suites=X"], "unexpected TLS cipher suite \"X\""),
        (&["grpc-proxy", "start", "--cert=no", "--key=no"], "open no: no such file or directory"),
        (&["grpc-proxy", "start", "--endpoints=ftp://a:1"], "has an unsupported scheme"),
        (&["grpc-proxy", "start", "--client-crl-file=crl"], "--client-crl-file needs --trusted-ca-file"),
        (&["grpc-proxy", "start", "--cacert=ca", "--endpoints=http://127.0.0.1:1"], "use https:// in --endpoints"),
        (&["grpc-proxy", "start", "--metrics-addr=here"], "--metrics-addr=here: must be an http or https URL"),
    ];
    for (args, text) in cases {
        let (code, _, stderr) = run(args, &[]);
        assert_eq!(code, 1, "{args:?}");
        assert!(stderr.contains(text), "{args:?}: {stderr}");
    }
    let (code, stdout, _) = run(&["grpc-proxy"], &[]);
    assert!(code == 0 && stdout.contains("etcd grpc-proxy [command]"), "{stdout}");
}

#[tokio::test(flavor = "multi_thread")]
async fn serializable_reads_come_from_the_cache_until_a_write() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let proxy = Proxy::grpc(folder.path(), &nodes, &[]);
    let (mut kv, mut direct) = (KvClient::new(proxy.channel().await), nodes[0].kv().await);
    kv.put(put("k", "1")).await.unwrap();
    assert_eq!(value(kv.range(get("k")).await.unwrap()), "1");
    direct.put(put("k", "2")).await.unwrap();
    assert_eq!(value(kv.range(serializable("k")).await.unwrap()), "1");
    assert_eq!(proxy.metric("etcd_grpc_proxy_cache_hits_total"), 1);
    assert_eq!(value(kv.range(get("k")).await.unwrap()), "2");
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestPut(put("k", "3"))) }],
        ..Default::default()
    };
    kv.txn(txn).await.unwrap();
    assert_eq!(value(kv.range(serializable("k")).await.unwrap()), "3");
    // Errors are the member's.
    let status = kv.range(pb::RangeRequest { revision: 99, ..get("k") }).await.unwrap_err();
    let future = "etcdserver: mvcc: required revision is a future revision";
    assert_eq!((status.code(), status.message()), (Code::OutOfRange, future));
    let status =
        MaintenanceClient::new(proxy.channel().await).move_leader(pb::MoveLeaderRequest { target_id: 7 }).await;
    assert_eq!(status.unwrap_err().message(), "etcdserver: bad leader transferee");
    let large = pb::PutRequest { value: vec![7; 2 << 20].into(), ..put("k", "") };
    assert_eq!(kv.put(large).await.unwrap_err().code(), Code::ResourceExhausted);
    for page in ["/health", "/proxy/health"] {
        assert!(http_get(proxy.port, page).ends_with(r#"{"health":"true","reason":""}"#), "{page}");
    }
    assert!(http_get(proxy.port, "/metrics").contains("etcd_server_has_leader 1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_is_a_whole_key_space_to_clients() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let proxy = Proxy::grpc(folder.path(), &nodes, &["--namespace", "n/"]);
    let (mut kv, mut direct) = (KvClient::new(proxy.channel().await), nodes[0].kv().await);
    direct.put(put("outside", "0")).await.unwrap();
    let mut watcher =
        Watch::open(proxy.channel().await, pb::WatchCreateRequest { range_end: "\0".into(), ..watch("", 0) }).await;
    let mut lease = LeaseClient::new(proxy.channel().await);
    let id = lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await.unwrap().into_inner().id;
    kv.put(pb::PutRequest { lease: id, ..put("k", "1") }).await.unwrap();
    assert_eq!(value(direct.range(get("n/k")).await.unwrap()), "1");
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let found = kv.range(all.clone()).await.unwrap().into_inner().kvs;
    assert_eq!(found.iter().map(|kv| &kv.key[..]).collect::<Vec<_>>(), [b"k"]);
    let mut chunks = kv.range_stream(all).await.unwrap().into_inner();
    assert_eq!(chunks.message().await.unwrap().unwrap().range_response.unwrap().kvs[0].key, "k");
    assert_eq!(watcher.next().await.events[0].kv.as_ref().unwrap().key, "k");
    let ask = pb::LeaseTimeToLiveRequest { id, keys: true };
    assert_eq!(lease.lease_time_to_live(ask).await.unwrap().into_inner().keys, ["k"]);
    let usage = UsageClient::new(proxy.channel().await).usage(UsageRequest { limit: 9, ..Default::default() }).await;
    assert_eq!(Vec::from_iter(usage.unwrap().into_inner().largest_keys.into_iter().map(|key| key.name)), ["k"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_of_the_same_keys_share_a_watch_and_each_gets_every_event_once() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let proxy = Proxy::grpc(folder.path(), &nodes, &[]);
    let mut kv = nodes[0].kv().await;
    // Revisions 2 to 11.
    for n in 2..12 {
        kv.put(put("k", &n.to_string())).await.unwrap();
    }
    let mut watchers = Vec::new();
    for start in [0, 0, 5, 2, 12, 9, 15, 0] {
        watchers
            .push((if start == 0 { 12 } else { start }, Watch::open(proxy.channel().await, watch("k", start)).await));
    }
    let filters = vec![pb::watch_create_request::FilterType::Noput as i32];
    let mut deletes = Watch::open(proxy.channel().await, pb::WatchCreateRequest { filters, ..watch("k", 0) }).await;
    for n in 12..20 {
        kv.put(put("k", &n.to_string())).await.unwrap();
    }
    kv.delete_range(pb::DeleteRangeRequest { key: "k".into(), ..Default::default() }).await.unwrap();
    for (start, watcher) in &mut watchers {
        let mut expected: Vec<_> = (*start..20).map(|n| (n, EventType::Put, n.to_string())).collect();
        expected.push((20, EventType::Delete, String::new()));
        assert_eq!(watcher.events(expected.len()).await, expected, "from {start}");
    }
    assert_eq!(deletes.events(1).await, [(20, EventType::Delete, String::new())]);
    // Those that needed older events have joined the others by now.
    assert_eq!(proxy.metric("etcd_grpc_proxy_watchers_coalescing_total"), 8);

    let (_, one) = &mut watchers[0];
    one.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let progress = one.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision, progress.events.len()), (-1, 20, 0));
    one.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })).await;
    let canceled = one.next().await;
    assert!(canceled.canceled && canceled.watch_id == 0);
    // A stream may have several watchers, and a client may name them.
    one.send(RequestUnion::CreateRequest(pb::WatchCreateRequest { watch_id: 7, prev_kv: true, ..watch("k", 20) }))
        .await;
    assert_eq!(one.next().await.watch_id, 7);
    let deleted = one.next().await;
    assert_eq!(deleted.events[0].prev_kv.as_ref().unwrap().value, "19");
    one.send(RequestUnion::CreateRequest(pb::WatchCreateRequest { watch_id: 7, ..watch("k", 0) })).await;
    let refused = one.next().await;
    assert!(refused.created && refused.canceled && refused.cancel_reason.contains("duplicate watch ID"), "{refused:?}");

    kv.compact(pb::CompactionRequest { revision: 15, physical: false }).await.unwrap();
    one.send(RequestUnion::CreateRequest(watch("k", 3))).await;
    let created = one.next().await;
    let compacted = one.next().await;
    assert!(created.created && compacted.canceled && compacted.compact_revision == 15, "{compacted:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs a cluster under load"]
async fn clients_do_not_notice_that_a_member_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let mut nodes = started(folder.path(), 3, &[]);
    let proxy = Proxy::grpc(folder.path(), &nodes, &[]);
    let mut kv = KvClient::new(proxy.channel().await);
    let mut watchers = Vec::new();
    for _ in 0..4 {
        watchers.push(Watch::open(proxy.channel().await, watch("k", 0)).await);
    }
    let mut lease = LeaseClient::new(proxy.channel().await);
    let id = lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 0 }).await.unwrap().into_inner().id;
    let mut written = Vec::new();
    for n in 0..60 {
        if n % 20 == 10 {
            nodes[n / 20].kill();
        }
        if n % 20 == 19 {
            nodes[n / 20].start();
            nodes[n / 20].wait_ready(2);
        }
        // A write may fail with its connection; a client repeats it.
        while kv.put(put("k", &n.to_string())).await.is_err() {}
        assert_eq!(value(kv.range(get("k")).await.unwrap()), n.to_string());
        let alive = lease.lease_keep_alive(tokio_stream::once(pb::LeaseKeepAliveRequest { id })).await.unwrap();
        assert_eq!(alive.into_inner().message().await.unwrap().unwrap().ttl, 600);
        written.push(n.to_string());
    }
    let history = kv.range(get("k")).await.unwrap().into_inner().kvs[0].version;
    for watcher in &mut watchers {
        let events = watcher.events(usize::try_from(history).unwrap()).await;
        assert!(events.is_sorted_by(|(a, ..), (b, ..)| a < b), "{events:?}");
        let mut values: Vec<String> = events.into_iter().map(|(.., value)| value).collect();
        values.dedup(); // Writes that were repeated.
        assert_eq!(values, written);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_is_still_starting_gets_no_calls() {
    let directory = tempfile::tempdir().unwrap();
    let mut nodes = started(directory.path(), 1, &[]);
    // This member listens, but keeps waiting for the other member of its own cluster.
    let other_directory = tempfile::tempdir().unwrap();
    let mut starting = cluster(other_directory.path(), 2).remove(0);
    starting.start();
    starting.wait_listening().await;
    nodes.insert(0, starting);
    let proxy = Proxy::grpc(directory.path(), &nodes, &[]);
    let mut kv = KvClient::new(proxy.channel().await);
    for n in 0..20 {
        kv.put(put("k", &n.to_string())).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn proxies_name_themselves_or_those_that_are_registered_as_members() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let urls = async |proxy: &Proxy| {
        let list = ClusterClient::new(proxy.channel().await).member_list(pb::MemberListRequest::default()).await;
        let mut urls: Vec<String> =
            list.unwrap().into_inner().members.into_iter().flat_map(|it| it.client_ur_ls).collect();
        urls.sort();
        urls
    };
    let plain = Proxy::grpc(folder.path(), &nodes, &["--advertise-client-url", ""]);
    assert_eq!(urls(&plain).await, [format!("http://127.0.0.1:{}", nodes[0].client_port)]);
    let registered = ["--resolver-prefix=proxies", "--resolver-ttl=60", "--advertise-client-url"];
    let [a, b] = ["a:1", "b:1"].map(|url| Proxy::grpc(folder.path(), &nodes, &[&registered[..], &[url]].concat()));
    for proxy in [&a, &b] {
        while !proxy.text().contains("registered session with lease") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    assert_eq!(urls(&a).await, ["a:1", "b:1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn users_get_what_members_grant_them() {
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let proxy = Proxy::grpc(folder.path(), &nodes, &[]);
    let channel = proxy.channel().await;
    let (mut auth, mut kv) = (AuthClient::new(channel.clone()), KvClient::new(channel.clone()));
    kv.put(put("secret", "1")).await.unwrap();
    for name in ["root", "guest"] {
        let user = pb::AuthUserAddRequest { name: name.into(), password: "pw".into(), ..Default::default() };
        auth.user_add(user).await.unwrap();
    }
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    let mut tokens = Vec::new();
    for name in ["root", "guest"] {
        let login = pb::AuthenticateRequest { name: name.into(), password: "pw".into() };
        tokens.push(auth.authenticate(login).await.unwrap().into_inner().token);
    }
    let with = |token: &str, message| {
        let mut request = Request::new(message);
        request.metadata_mut().insert("token", token.parse().unwrap());
        request
    };
    assert_eq!(value(kv.range(with(&tokens[0], serializable("secret"))).await.unwrap()), "1");
    // What root has read is not in the cache for others.
    assert_eq!(kv.range(with(&tokens[1], serializable("secret"))).await.unwrap_err().code(), Code::PermissionDenied);
    assert_eq!(kv.range(serializable("secret")).await.unwrap_err().message(), "etcdserver: user name is empty");
    // Nor is a watch shared with those who may not watch.
    let mut replies = Vec::new();
    for token in &tokens {
        let (requests, stream) = mpsc::channel(1);
        requests.send(request(RequestUnion::CreateRequest(watch("secret", 0)))).await.unwrap();
        let mut open = Request::new(ReceiverStream::new(stream));
        open.metadata_mut().insert("token", token.parse().unwrap());
        let mut stream = WatchClient::new(channel.clone()).watch(open).await.unwrap().into_inner();
        replies.push(stream.message().await.unwrap().unwrap());
        std::mem::forget((requests, stream)); // They stay open until the proxy ends.
    }
    assert!(replies[0].created && !replies[0].canceled);
    let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    assert_eq!((replies[1].canceled, replies[1].cancel_reason.as_str()), (true, reason));
    assert!(http_get(proxy.port, "/proxy/health").contains(r#""health":"true""#));
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_reach_a_proxy_by_tls_as_its_flags_say() {
    const SUITES: [&str; 2] = ["TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"];
    let folder = tempfile::tempdir().unwrap();
    let nodes = started(folder.path(), 1, &[]);
    let put = async |proxy: &Proxy, files: &Files, trust: Trust, suite: &str| {
        let (cipher_suites, _) = CipherSuites::parse(&[suite.to_owned()]).unwrap();
        let options = Options { cipher_suites, ..Options::versions(TlsVersion::Tls12, TlsVersion::Tls12) };
        let connector = Connector::new(files, trust, options).unwrap();
        let endpoint = Endpoint::from_shared(format!("https://127.0.0.1:{}", proxy.port)).unwrap();
        let channel = endpoint.connect_with_connector(connector).await.map_err(|error| format!("{error:?}"))?;
        KvClient::new(channel).put(put("k", "v")).await.map(drop).map_err(|status| status.to_string())
    };

    let data_dir = folder.path().join("proxy").display().to_string();
    let generated = Proxy::grpc(
        folder.path(),
        &nodes,
        &["--auto-tls", "--data-dir", &data_dir, "--listen-cipher-suites", SUITES[0]],
    );
    let cert = folder.path().join("proxy/fixtures/proxy/cert.pem");
    let trusting = Files { trusted_ca: Some(cert), ..Files::default() };
    put(&generated, &trusting, Trust::Verified, SUITES[0]).await.unwrap();
    put(&generated, &trusting, Trust::Verified, SUITES[1]).await.unwrap_err();

    let ours = Authority::new(folder.path(), "ours");
    let list = folder.path().join("revoked");
    std::fs::write(&list, ours.revoke(&[300]).der().as_ref()).unwrap();
    let server = ours.sign("server", |_| {});
    let text = |path: &Path| path.display().to_string();
    let given = [("--cert-file", &server.cert), ("--key-file", &server.key), ("--trusted-ca-file", &server.trusted_ca)];
    let given = given.map(|(flag, path)| format!("{flag}={}", text(path.as_ref().unwrap())));
    let revoked = format!("--client-crl-file={}", text(&list));
    let proxy = Proxy::grpc(folder.path(), &nodes, &[&given[0], &given[1], &given[2], &revoked]);
    let client = |serial: u64| {
        ours.sign(&format!("client-{serial}"), |params| params.serial_number = Some(SerialNumber::from(serial)))
    };
    put(&proxy, &client(200), Trust::Verified, SUITES[1]).await.unwrap();
    put(&proxy, &client(300), Trust::Verified, SUITES[1]).await.unwrap_err();
    let nameless = Files { trusted_ca: server.trusted_ca.clone(), ..Files::default() };
    put(&proxy, &nameless, Trust::Verified, SUITES[1]).await.unwrap_err();
}
