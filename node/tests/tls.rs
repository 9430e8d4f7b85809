//! TLS on both ports: which certificates are accepted, and etcdctl's flags.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_api::authpb::UserAddOptions;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::auth_client::AuthClient;
use quorate_api::etcdserverpb::cluster_client::ClusterClient;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_api::quorate::peer::v1::peer_client::PeerClient;
use quorate_launcher::programs;
use quorate_tls::{Connector, Files, Options, TlsVersion, Trust};
use rcgen::{DistinguishedName, date_time_ymd};
use tonic::transport::{Channel, Endpoint};

use crate::authority::{Authority, connector, flags};
use crate::calls::get;
use crate::process::{
    Node, cluster_of, free_port, http_get, joiner_of, run, start_all, until_ok, wait_at_most, wait_for,
};

fn endpoint(scheme: &str, port: u16) -> Endpoint {
    let endpoint = Endpoint::from_shared(format!("{scheme}://127.0.0.1:{port}")).unwrap();
    endpoint.connect_timeout(Duration::from_secs(5)).timeout(Duration::from_secs(10))
}

/// Puts a key through a connection made with `connector`; the error's whole chain as text.
async fn put(node: &Node, connector: Connector) -> Result<(), String> {
    let channel: Channel =
        endpoint("https", node.client_port).connect_with_connector(connector).await.map_err(|it| format!("{it:?}"))?;
    let put = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    KvClient::new(channel).put(put).await.map(drop).map_err(|status| format!("{status:?}"))
}

/// Waits until the log says that a connection to `port` was rejected for `reason`.
async fn rejected(node: &Node, port: u16, reason: &str) {
    let port = format!(":{port}\"");
    let is_it = |line: &str| ["rejected connection", reason, &port].iter().all(|part| line.contains(part));
    wait_at_most(10, reason, node, async || node.log().lines().any(is_it)).await;
}

/// Starts three members that require certificates from clients and peers.
fn start_with_mutual_tls(folder: &Path, server: &Files) -> Vec<Node> {
    let more = [flags("", server, true), flags("peer-", server, true)].concat();
    let mut nodes = cluster_of(folder, 3, "https", &more);
    start_all(&mut nodes);
    nodes
}

#[tokio::test(flavor = "multi_thread")]
async fn mutual_tls_rejects_clients_and_peers_without_a_valid_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let theirs = Authority::new(folder.path(), "theirs");
    let server = ours.sign("server", |_| {});
    let nodes = start_with_mutual_tls(folder.path(), &server);

    let client = ours.sign("client", |_| {});
    put(&nodes[0], connector(&client)).await.unwrap();
    let channel = endpoint("https", nodes[1].client_port).connect_with_connector(connector(&client)).await.unwrap();
    assert_eq!(KvClient::new(channel).range(get("k")).await.unwrap().get_ref().count, 1, "peers replicate over TLS");

    let ca_only = Files { trusted_ca: server.trusted_ca.clone(), ..Files::default() };
    let stranger = Files { trusted_ca: server.trusted_ca.clone(), ..theirs.sign("stranger", |_| {}) };
    let expired = ours.sign("expired", |params| {
        (params.not_before, params.not_after) = (date_time_ymd(2001, 1, 1), date_time_ymd(2002, 1, 1));
    });
    let serves_only = ours.sign("serves", |params| params.extended_key_usages.truncate(1));
    // What the client learns depends on who is faster; the server's log has the reason.
    for (files, reason) in [
        (&ca_only, "tls: client didn't provide a certificate"),
        (&stranger, "x509: certificate signed by unknown authority"),
        (&expired, "x509: certificate has expired or is not yet valid: valid until 2002-01-01T00:00:00Z"),
        (&serves_only, "x509: certificate specifies an incompatible key usage"),
    ] {
        put(&nodes[0], connector(files)).await.unwrap_err();
        rejected(&nodes[0], nodes[0].client_port, reason).await;
        let channel = endpoint("https", nodes[0].peer_port).connect_with_connector(connector(files)).await;
        let answer = match channel {
            Ok(channel) => PeerClient::new(channel).exchange(tokio_stream::empty()).await.map(drop),
            Err(error) => Err(tonic::Status::unknown(format!("{error:?}"))),
        };
        answer.unwrap_err();
        rejected(&nodes[0], nodes[0].peer_port, reason).await;
    }
    // The client's own check of the server.
    let misled = Files { trusted_ca: Some(theirs.folder.join("ca.pem")), ..client.clone() };
    let error = put(&nodes[0], connector(&misled)).await.unwrap_err();
    assert!(error.contains("UnknownAuthority"), "{error}");
    let careless =
        Connector::new(&client, Trust::Anyone, Options::versions(TlsVersion::Tls12, TlsVersion::Tls12)).unwrap();
    put(&nodes[0], careless).await.unwrap();

    // Plain HTTP to an https port is told so, and disturbs nobody.
    let mut plain = TcpStream::connect(("127.0.0.1", nodes[0].client_port)).unwrap();
    plain.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    plain.write_all(b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
    let mut answer = String::new();
    plain.read_to_string(&mut answer).unwrap();
    assert_eq!(answer, "HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n");
    rejected(&nodes[0], nodes[0].client_port, "the client speaks HTTP without TLS").await;
    put(&nodes[0], connector(&client)).await.unwrap();
}

#[test]
#[ignore = "needs etcdctl"]
fn the_tls_flags_of_etcdctl_work() {
    let (etcdctl, folder) = (programs::etcd("etcdctl"), tempfile::tempdir().unwrap());
    let ours = Authority::new(folder.path(), "ours");
    let nodes = start_with_mutual_tls(folder.path(), &ours.sign("server", |_| {}));
    let client = ours.sign("client", |_| {});
    let endpoints = nodes.iter().map(|node| format!("127.0.0.1:{}", node.client_port)).collect::<Vec<_>>().join(",");
    let text = |path: &Option<PathBuf>| path.as_ref().unwrap().display().to_string();
    let ca = ours.folder.join("ca.pem").display().to_string();
    let call = |args: &[&str]| {
        let output = programs::command(&etcdctl).args(["--endpoints", &endpoints]).args(args).output().unwrap();
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        (output.status.success(), text(&output.stdout), text(&output.stderr))
    };
    // On a busy machine even what works takes its time.
    let patient = ["--command-timeout", "30s"];
    let known = ["--cacert", &ca, "--cert", &text(&client.cert), "--key", &text(&client.key)];
    let (done, stdout, stderr) = call(&[&known[..], &patient, &["put", "tool", "works"]].concat());
    assert!(done && stdout == "OK\n", "{stdout}{stderr}");
    let (_, stdout, stderr) = call(&[&known[..], &patient, &["get", "tool", "--print-value-only"]].concat());
    assert_eq!(stdout, "works\n", "{stderr}");
    let careless = ["--insecure-skip-tls-verify", known[2], known[3], known[4], known[5]];
    assert!(call(&[&careless[..], &patient, &["get", "tool"]].concat()).0);
    for refused in [&known[..2], &["--insecure-transport=false"], &[]] {
        assert!(!call(&[refused, &["--command-timeout", "2s", "get", "tool"]].concat()).0, "{refused:?}");
    }
}

/// Files that are written again and again, as a tool that renews certificates does.
struct Live {
    folder: PathBuf,
}

impl Live {
    fn files(&self) -> Files {
        let path = |name| Some(self.folder.join(name));
        Files { cert: path("cert.pem"), key: path("key.pem"), trusted_ca: path("ca.pem") }
    }

    fn trust(&self, authorities: &[&Authority]) {
        let pem = authorities.iter().map(|it| std::fs::read_to_string(it.folder.join("ca.pem")).unwrap());
        std::fs::write(self.folder.join("ca.pem"), pem.collect::<String>()).unwrap();
    }

    /// The key first: for a moment the pair does not match.
    fn renew(&self, files: &Files) {
        std::fs::copy(files.key.as_ref().unwrap(), self.folder.join("key.pem")).unwrap();
        std::fs::copy(files.cert.as_ref().unwrap(), self.folder.join("cert.pem")).unwrap();
    }
}

/// Puts one key after the other until told to stop, each through one member after the other until it is acknowledged.
/// Returns how many there are, and how long the slowest took.
async fn keep_putting(
    client: usize,
    ports: Vec<u16>,
    connector: Connector,
    stop: Arc<AtomicBool>,
) -> (usize, Duration) {
    let connect = |port| endpoint("https", port).connect_with_connector_lazy(connector.clone());
    let members: Vec<_> = ports.into_iter().map(|port| KvClient::new(connect(port))).collect();
    let (mut count, mut slowest) = (0, Duration::ZERO);
    while !stop.load(Ordering::Relaxed) {
        let put = pb::PutRequest { key: format!("load/{client}/{count}").into(), ..Default::default() };
        let began = Instant::now();
        for mut member in members.iter().cycle().skip(client + count).cloned() {
            match member.put(put.clone()).await {
                Ok(_) => break,
                Err(error) => assert!(began.elapsed() < Duration::from_secs(60), "{error}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        slowest = slowest.max(began.elapsed());
        count += 1;
    }
    (count, slowest)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: runs a cluster under load"]
async fn under_load_certificates_are_renewed_and_members_restarted_and_no_request_fails_for_good() {
    let folder = tempfile::tempdir().unwrap();
    let (old, new) = (Authority::new(folder.path(), "old"), Authority::new(folder.path(), "new"));
    let live = Live { folder: folder.path().join("live") };
    std::fs::create_dir(&live.folder).unwrap();
    live.trust(&[&old]);
    live.renew(&old.sign("first", |_| {}));
    let more = [flags("", &live.files(), true), flags("peer-", &live.files(), true)].concat();
    let mut nodes = cluster_of(folder.path(), 3, "https", &more);
    start_all(&mut nodes);

    // One connection for everything, and a new one for each put.
    let following = connector(&live.files());
    let lasting = endpoint("https", nodes[0].client_port).connect_with_connector(following.clone()).await.unwrap();
    let range = || get("k");
    let old_client = connector(&Files { trusted_ca: live.files().trusted_ca, ..old.sign("old-client", |_| {}) });
    let new_client = connector(&Files { trusted_ca: live.files().trusted_ca, ..new.sign("new-client", |_| {}) });
    put(&nodes[0], old_client.clone()).await.unwrap();
    put(&nodes[0], new_client.clone()).await.unwrap_err();
    let stop = Arc::new(AtomicBool::new(false));
    let ports: Vec<u16> = nodes.iter().map(|node| node.client_port).collect();
    let load = |client| tokio::spawn(keep_putting(client, ports.clone(), following.clone(), stop.clone()));
    let clients: Vec<_> = (0..4).map(load).collect();
    for step in 0..3 {
        match step {
            0 => live.trust(&[&old, &new]),
            1 => live.renew(&new.sign("second", |_| {})),
            _ => live.trust(&[&new]),
        }
        // Until all have read the files, a connection may fail, but not for good.
        for node in &nodes {
            for client in [&following, &new_client] {
                until_ok(node, async || put(node, client.clone()).await).await;
            }
        }
        // The last step ends this connection, because it was opened with a certificate of the old CA.
        if step < 2 {
            KvClient::new(lasting.clone()).range(range()).await.unwrap();
        }
    }
    // The puts above do not prove that the last change was read, because files are checked at most every 250 ms.
    wait_for("the old CA is still trusted, or the new one is not", &nodes[0], async || {
        put(&nodes[0], old_client.clone()).await.is_err() && put(&nodes[0], following.clone()).await.is_ok()
    })
    .await;
    // A member that comes back needs the others to accept its new certificate.
    for node in &mut nodes {
        node.terminate();
        node.start_and_wait();
        put(node, following.clone()).await.unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    let mut acknowledged = 0;
    for client in clients {
        let (count, slowest) = client.await.unwrap();
        println!("{count} puts, the slowest took {slowest:?}");
        acknowledged += count;
    }
    let all =
        pb::RangeRequest { key: "load/".into(), range_end: "load0".into(), count_only: true, ..Default::default() };
    let last = endpoint("https", nodes[2].client_port).connect_with_connector(following).await.unwrap();
    let found = KvClient::new(last).range(all).await.unwrap().into_inner().count;
    assert_eq!(usize::try_from(found), Ok(acknowledged));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_joins_by_mutual_tls() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let server = ours.sign("server", |_| {});
    let more = [flags("", &server, true), flags("peer-", &server, true)].concat();
    let mut first = cluster_of(folder.path(), 1, "https", &more).remove(0);
    first.start_and_wait();
    let client = ours.sign("client", |_| {});
    put(&first, connector(&client)).await.unwrap();

    let mut second = joiner_of(folder.path(), 2, "https");
    let channel = endpoint("https", first.client_port).connect_with_connector(connector(&client)).await.unwrap();
    let add = pb::MemberAddRequest { peer_ur_ls: vec![second.peer_url()], ..Default::default() };
    let added = ClusterClient::new(channel).member_add(add).await.unwrap().into_inner();
    second.joins(&added.members, added.member.unwrap().id);
    for (flag, value) in &more {
        second.add_flags(&[format!("{flag}={}", if value.is_empty() { "true" } else { value }).as_str()]);
    }
    second.start_and_wait();
    // Now it takes both to write.
    put(&second, connector(&client)).await.unwrap();
    let channel = endpoint("https", second.client_port).connect_with_connector(connector(&client)).await.unwrap();
    let found = KvClient::new(channel).range(get("k")).await.unwrap().into_inner();
    assert_eq!((found.count, found.kvs[0].version), (1, 2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_of_version_1_is_accepted() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tls/testdata");
    let server = Files { trusted_ca: Some(data.join("version1-ca.pem")), ..ours.sign("server", |_| {}) };
    let mut node = cluster_of(folder.path(), 1, "http", &flags("", &server, true)).remove(0);
    node.flag("--listen-client-urls", &format!("https://127.0.0.1:{}", node.client_port));
    node.start_and_wait();
    let (cert, key) = (Some(data.join("version1.pem")), Some(data.join("version1.key")));
    let client = Files { cert, key, trusted_ca: Some(ours.folder.join("ca.pem")) };
    for version in [TlsVersion::Tls12, TlsVersion::Tls13] {
        put(&node, Connector::new(&client, Trust::Verified, Options::versions(version, version)).unwrap())
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_port_serves_http_and_https() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let server = ours.sign("server", |_| {});
    let mut node = cluster_of(folder.path(), 1, "http", &flags("", &server, false)).remove(0);
    let other = free_port();
    let both = format!("http://127.0.0.1:{0},https://127.0.0.1:{0},https://127.0.0.1:{other}", node.client_port);
    node.add_flags(&["--listen-client-urls", &both]);
    node.start_and_wait();
    let ca_only = Files { trusted_ca: server.trusted_ca.clone(), ..Files::default() };
    put(&node, connector(&ca_only)).await.unwrap();
    let put = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
    node.kv().await.put(put.clone()).await.unwrap();
    let channel = endpoint("https", other).connect_with_connector(connector(&ca_only)).await.unwrap();
    KvClient::new(channel).put(put.clone()).await.unwrap();
    let plain = endpoint("http", other).connect().await.unwrap();
    KvClient::new(plain).put(put).await.unwrap_err();
    node.wait_log("serving client traffic securely");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_names_a_user() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let server = ours.sign("server", |_| {});
    let more = flags("", &server, true);
    let mut node = cluster_of(folder.path(), 1, "http", &more).remove(0);
    node.flag("--listen-client-urls", &format!("https://127.0.0.1:{}", node.client_port));
    node.start_and_wait();
    let root = ours.sign("root", |_| {});
    let channel = endpoint("https", node.client_port).connect_with_connector(connector(&root)).await.unwrap();
    let mut auth = AuthClient::new(channel);
    let options = Some(UserAddOptions { no_password: true });
    auth.user_add(pb::AuthUserAddRequest { name: "root".into(), options, ..Default::default() }).await.unwrap();
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.role_add(pb::AuthRoleAddRequest { name: "root".into() }).await.unwrap();
    auth.user_grant_role(grant).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    put(&node, connector(&root)).await.unwrap();
    let error = put(&node, connector(&ours.sign("someone", |_| {}))).await.unwrap_err();
    assert!(error.contains("etcdserver: permission denied"), "{error}");
    let nameless = ours.sign("nameless", |params| params.distinguished_name = DistinguishedName::new());
    let error = put(&node, connector(&nameless)).await.unwrap_err();
    assert!(error.contains("etcdserver: user name is empty"), "{error}");

    for (probe, refusal) in [(server, "user name not found"), (nameless, "user name is empty")] {
        let channel = endpoint("https", node.client_port).connect_with_connector(connector(&probe)).await.unwrap();
        pb::maintenance_client::MaintenanceClient::new(channel.clone()).status(pb::StatusRequest {}).await.unwrap();
        // A grant is decided at apply time, so it must stay as in the released versions.
        let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
        let error = pb::lease_client::LeaseClient::new(channel).lease_grant(grant).await.unwrap_err();
        assert!(error.message().ends_with(refusal), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_http_and_metrics_can_have_separate_ports() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = cluster_of(folder.path(), 1, "http", &[]).remove(0);
    let (http, metrics) = (free_port(), free_port());
    node.flag("--listen-client-http-urls", &format!("http://127.0.0.1:{http}"));
    node.flag("--listen-metrics-urls", &format!("http://127.0.0.1:{metrics}"));
    node.start_and_wait();
    let status = |port, path| http_get(port, path)[9..12].to_owned();
    let of = |path| [node.client_port, http, metrics].map(|port| status(port, path));
    assert_eq!(of("/health"), ["404", "200", "200"]);
    assert_eq!(of("/metrics"), ["404", "200", "200"]);
    assert_eq!(of("/version"), ["404", "200", "404"]);
    assert_eq!(of("/v3/kv/range"), ["404", "501", "404"]);
    let put = pb::PutRequest { key: "k".into(), ..Default::default() };
    node.kv().await.put(put.clone()).await.unwrap();
    KvClient::new(endpoint("http", http).connect().await.unwrap()).put(put).await.unwrap_err();
}

#[test]
fn a_member_does_not_start_with_invalid_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let (one, two) = (ours.sign("one", |_| {}), ours.sign("two", |_| {}));
    let text = |path: &Option<PathBuf>| path.as_ref().unwrap().display().to_string();
    let empty = folder.path().join("empty").display().to_string();
    std::fs::write(&empty, "").unwrap();
    let (cert, key, other) = (text(&one.cert), text(&one.key), text(&two.key));
    for (given, error) in [
        (vec![], "TLS key/cert (--cert-file, --key-file) must be provided for client url https://127.0.0.1:"),
        (vec![("--cert-file", cert.clone())], "KeyFile and CertFile must both be present[key: , cert: "),
        (vec![("--cert-file", "/no/such".to_owned()), ("--key-file", key.clone())], "open /no/such: no such file"),
        (
            vec![("--cert-file", empty.clone()), ("--key-file", key)],
            "tls: failed to find any PEM data in certificate input",
        ),
        (vec![("--cert-file", cert), ("--key-file", other)], "one.pem: "),
    ] {
        let mut node = cluster_of(folder.path(), 1, "http", &given).remove(0);
        node.add_flags(&["--listen-client-urls", &format!("https://127.0.0.1:{}", node.client_port)]);
        let (code, _, stderr) = run(&node.flags(), &[]);
        assert!(code == 1 && stderr.contains(error), "{error}: {stderr}");
    }
}
