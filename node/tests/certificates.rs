//! Tests which certificates the flags allow, and that Quorate accepts the same certificates as etcd.

use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_core::rng::Rng;
use quorate_launcher::{Process, programs};
use quorate_tls::{Connector, Files, Options, TlsVersion, Trust};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, NameConstraints, SanType, SerialNumber, date_time_ymd,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tower_service::Service as _;

use crate::authority::{Authority, connector, flags};
use crate::process::{Node, cluster_of, eventually, free_port, start_all, wait_for};
use crate::proxy::Proxy;

/// Whether a server on this port completes a handshake with `connector`. In TLS 1.2 it verifies the client before that.
async fn is_accepted(port: u16, mut connector: Connector) -> Result<(), String> {
    let url = format!("https://127.0.0.1:{port}").parse().unwrap();
    connector.call(url).await.map(drop).map_err(|error| error.to_string())
}

fn tls12(files: &Files) -> Connector {
    let options = Options::versions(TlsVersion::Tls12, TlsVersion::Tls12);
    Connector::new(files, Trust::Anyone, options).unwrap()
}

/// A single member whose clients must have a certificate.
fn serving(folder: &Path, server: &Files, more: &[(&'static str, String)]) -> Node {
    let mut node = cluster_of(folder, 1, "http", &[flags("", server, true), more.to_vec()].concat()).remove(0);
    node.flag("--listen-client-urls", &format!("https://127.0.0.1:{}", node.client_port));
    node.start_and_wait();
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn names_and_revoked_certificates_are_checked() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let list = folder.path().join("revoked");
    std::fs::write(&list, ours.revoke(&[300]).der().as_ref()).unwrap();
    let more = [
        ("--client-crl-file", list.display().to_string()),
        ("--client-cert-allowed-hostname", "a.test,b.test".to_owned()),
    ];
    let node = serving(folder.path(), &ours.sign("server", |_| {}), &more);
    let client = |serial: u64, host: &str| {
        tls12(&ours.sign(&format!("client-{serial}"), |params| {
            params.serial_number = Some(SerialNumber::from(serial));
            params.subject_alt_names = vec![SanType::DnsName(host.try_into().unwrap())];
        }))
    };
    let (first, second) = (client(200, "a.test"), client(201, "b.test"));
    is_accepted(node.client_port, first.clone()).await.unwrap();
    is_accepted(node.client_port, second.clone()).await.unwrap();
    let error = is_accepted(node.client_port, client(202, "c.test")).await.unwrap_err();
    assert_eq!(error, "remote error: tls: bad certificate");
    let error = is_accepted(node.client_port, client(300, "a.test")).await.unwrap_err();
    assert_eq!(error, "remote error: tls: revoked certificate");
    // Another one is revoked, and the first is trusted again.
    std::fs::write(&list, ours.revoke(&[201]).pem().unwrap()).unwrap();
    let is_refused = async || is_accepted(node.client_port, second.clone()).await.is_err();
    wait_for("the client is still accepted", &node, is_refused).await;
    is_accepted(node.client_port, first).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_ends_the_open_connections_of_that_certificate() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let list = folder.path().join("revoked");
    std::fs::write(&list, ours.revoke(&[300]).pem().unwrap()).unwrap();
    let numbered = |serial: u64| ours.sign(&serial.to_string(), |it| it.serial_number = Some(serial.into()));
    let node = serving(folder.path(), &numbered(100), &[("--client-crl-file", list.display().to_string())]);
    let open = async |serial, crl| {
        let options = Options { crl, ..Options::versions(TlsVersion::Tls12, TlsVersion::Tls13) };
        let mut connector = Connector::new(&numbered(serial), Trust::Verified, options).unwrap().for_http1();
        let url = format!("https://127.0.0.1:{}", node.client_port).parse().unwrap();
        let stream = connector.call(url).await.unwrap().into_inner();
        (connector, stream)
    };
    // The last client checks the server's certificate against the list, as a member checks its peers.
    let mut clients = [open(200, None).await, open(201, None).await, open(202, Some(list.clone())).await];
    for (_, stream) in &mut clients {
        assert!(is_answered(stream).await);
    }
    for (serial, client) in [(201, 1), (100, 2)] {
        std::fs::write(&list, ours.revoke(&[serial]).pem().unwrap()).unwrap();
        wait_for("the client is still answered", &node, async || !is_answered(&mut clients[client].1).await).await;
        assert!(is_answered(&mut clients[0].1).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_a_ca_ends_the_open_connections_of_its_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let [kept, leaked] = ["kept", "leaked"].map(|name| Authority::new(folder.path(), name));
    let bundle = folder.path().join("bundle");
    trust(&bundle, &[&kept, &leaked]);
    let own = Files { trusted_ca: Some(bundle.clone()), ..kept.sign("server", |_| {}) };
    let more = [flags("", &own, true), flags("peer-", &own, true)].concat();
    let mut nodes = cluster_of(folder.path(), 1, "https", &more);
    nodes[0].start_and_wait();
    let proxy_flags = flags("", &own, true).into_iter().take(3).map(|(flag, path)| format!("{flag}={path}"));
    let proxy_flags = Vec::from_iter(proxy_flags);
    let proxy = Proxy::grpc(folder.path(), &nodes, &Vec::from_iter(proxy_flags.iter().map(String::as_str)));

    let (app, former) = (kept.sign("app", |_| {}), leaked.sign("former", |_| {}));
    let former = Files { trusted_ca: app.trusted_ca.clone(), ..former };
    let mut streams = Vec::new();
    for port in [nodes[0].client_port, nodes[0].peer_port, proxy.port] {
        let mut pair = [open(port, connector(&app)).await, open(port, connector(&former)).await];
        assert!(is_answered(&mut pair[1]).await);
        streams.push(pair);
    }
    trust(&bundle, &[&kept]);
    for [app, former] in &mut streams {
        wait_for("the connection ends", &nodes[0], async || !is_answered(former).await).await;
        assert!(is_answered(app).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ca_file_that_excludes_the_member_itself_ends_no_connection_to_a_peer() {
    let folder = tempfile::tempdir().unwrap();
    let [ours, wrong] = ["ours", "wrong"].map(|name| Authority::new(folder.path(), name));
    let bundle = folder.path().join("bundle");
    trust(&bundle, &[&ours]);
    let (other, own) = (ours.sign("other", |_| {}), ours.sign("own", |_| {}));
    let own = Files { trusted_ca: Some(bundle.clone()), ..own };
    let more = [flags("", &own, true), flags("peer-", &own, true)].concat();
    let mut node = cluster_of(folder.path(), 1, "https", &more).remove(0);
    node.start_and_wait();
    let mut incoming = open(node.peer_port, connector(&other)).await;
    let of_peer = Connector::new(&own, Trust::Verified, Options { is_for_peers: true, ..Options::default() }).unwrap();
    let mut outgoing = open(node.peer_port, of_peer.clone()).await;
    // A proxy has no quorum to lose.
    let nameless = ours.sign("proxy", |it| it.distinguished_name = rcgen::DistinguishedName::new());
    let of_proxy =
        Connector::for_proxy(&Files { trusted_ca: Some(bundle.clone()), ..nameless }, Trust::Verified).unwrap();
    let mut upstream = open(node.peer_port, of_proxy.clone()).await;
    assert!(is_answered(&mut upstream).await);

    trust(&bundle, &[&wrong]);
    wait_for("the file is reloaded", &node, async || is_accepted(node.peer_port, tls12(&other)).await.is_err()).await;
    wait_for("the peer has reloaded it", &node, async || {
        of_peer.certificates().await.iter().any(|it| it.cert.subject.contains("wrong"))
    })
    .await;
    wait_for("the proxy's connection ends", &node, async || !is_answered(&mut upstream).await).await;
    assert!(is_answered(&mut incoming).await && is_answered(&mut outgoing).await);
}

/// Replaces the file at `bundle` with one that has the certificates of `authorities`.
fn trust(bundle: &Path, authorities: &[&Authority]) {
    let certificates = authorities.iter().map(|it| std::fs::read_to_string(it.folder.join("ca.pem")).unwrap());
    std::fs::write(bundle, String::from_iter(certificates)).unwrap();
}

/// Opens a connection for HTTP/1.1.
async fn open(port: u16, connector: Connector) -> quorate_tls::Stream {
    let url = format!("https://127.0.0.1:{port}").parse().unwrap();
    connector.for_http1().call(url).await.unwrap().into_inner()
}

/// Returns whether a request on this open connection gets its response.
async fn is_answered(stream: &mut quorate_tls::Stream) -> bool {
    let exchange = async {
        stream.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n").await?;
        stream.flush().await?;
        // A member's reply ends with a brace, and a proxy's with "not found".
        let mut reply = Vec::new();
        while !reply.ends_with(b"}") && !reply.ends_with(b"not found\n") {
            reply.push(stream.read_u8().await?);
        }
        std::io::Result::Ok(())
    };
    tokio::time::timeout(Duration::from_secs(30), exchange).await.unwrap().is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_says_which_common_names_clients_may_have() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let server = ours.sign("server", |_| {});
    let mut node = cluster_of(folder.path(), 1, "http", &[]).remove(0);
    let text = |path: &Option<PathBuf>| path.as_ref().unwrap().display().to_string();
    let file = folder.path().join("etcd.yml");
    let config = format!(
        "name: m1\ndata-dir: {}\nlisten-peer-urls: {peer}\ninitial-advertise-peer-urls: {peer}\n\
         initial-cluster: m1={peer}\nlisten-client-urls: {client}\nadvertise-client-urls: {client}\n\
         client-transport-security:\n  cert-file: {}\n  key-file: {}\n  trusted-ca-file: {}\n  \
         allowed-cn: [operator, 'Doe, Jane']\n  skip-client-san-verification: true\n",
        node.data_dir().display(),
        text(&server.cert),
        text(&server.key),
        text(&server.trusted_ca),
        peer = node.peer_url(),
        client = format_args!("https://127.0.0.1:{}", node.client_port),
    );
    std::fs::write(&file, config).unwrap();
    node.replace_flags(vec![format!("--config-file={}", file.display())]);
    node.start_and_wait();
    for (name, is_allowed) in [("operator", true), ("Doe, Jane", true), ("Doe", false), ("guest", false)] {
        let accepted = is_accepted(node.client_port, tls12(&ours.sign(name, |_| {}))).await;
        assert_eq!(accepted.is_ok(), is_allowed, "{name}: {accepted:?}");
    }
    assert!(!node.log().contains("config file: "), "{}", node.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn members_serve_with_certificates_that_they_generate() {
    let folder = tempfile::tempdir().unwrap();
    let more = ["--auto-tls", "--peer-auto-tls"].map(|flag| (flag, String::new()));
    let mut nodes = cluster_of(folder.path(), 2, "https", &more);
    start_all(&mut nodes);
    let fixtures = nodes[0].data_dir().join("fixtures");
    let generated = std::fs::read(fixtures.join("client/cert.pem")).unwrap();
    let trusted = Files { trusted_ca: Some(fixtures.join("client/cert.pem")), ..Files::default() };
    is_accepted(nodes[0].client_port, connector(&trusted)).await.unwrap();
    nodes[0].terminate();
    nodes[0].start_and_wait();
    assert_eq!(std::fs::read(fixtures.join("client/cert.pem")).unwrap(), generated);
    assert!(fixtures.join("peer/key.pem").exists());
}

/// A chain as somebody may have made it, in files for a client; what must be trusted for it, as PEM.
fn any_chain(rng: &mut Rng, case: usize, folder: &Path) -> (Files, String, String) {
    let mut told = Vec::new();
    let mut pick = |rng: &mut Rng, what: &str, of: u64| {
        // Mostly the ordinary choice, or next to nothing would be accepted.
        let choice = if rng.below(4) == 0 { rng.below(of) } else { 0 };
        if choice > 0 {
            told.push(format!("{what} {choice}"));
        }
        choice
    };
    let mut issuer: Option<Issuer<'static, KeyPair>> = None;
    let (mut chain, mut trusted) = (Vec::new(), String::new());
    let authorities = 1 + rng.below(3);
    for level in 0..=authorities {
        let is_leaf = level == authorities;
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, format!("{case}-{level}"));
        params.is_ca = match (is_leaf, pick(rng, "authority", 5)) {
            (true, 1) | (false, 0) => IsCa::Ca(BasicConstraints::Unconstrained),
            (true, 0) | (false, 1) => IsCa::NoCa,
            (_, 2) => IsCa::ExplicitNoCa,
            (_, paths) => IsCa::Ca(BasicConstraints::Constrained(u8::try_from(paths - 3).unwrap())),
        };
        params.key_usages = match pick(rng, "key usage", 3) {
            0 => vec![],
            1 => vec![KeyUsagePurpose::DigitalSignature],
            _ => vec![KeyUsagePurpose::KeyCertSign],
        };
        params.extended_key_usages = match pick(rng, "purpose", 5) {
            0 => vec![],
            1 => vec![ExtendedKeyUsagePurpose::ServerAuth],
            2 => vec![ExtendedKeyUsagePurpose::ClientAuth],
            3 => vec![ExtendedKeyUsagePurpose::Any],
            _ => vec![ExtendedKeyUsagePurpose::CodeSigning],
        };
        match pick(rng, "time", 3) {
            0 => {}
            1 => params.not_after = date_time_ymd(2001, 1, 1),
            _ => params.not_before = date_time_ymd(2200, 1, 1),
        }
        let name = |name: &str| SanType::DnsName(name.try_into().unwrap());
        params.subject_alt_names = match pick(rng, "names", 6) {
            0 => vec![name("a.test")],
            1 => vec![],
            2 => vec![name("*.a.test"), name("b.test")],
            3 => vec![SanType::IpAddress([10, 0, 0, 1].into())],
            4 => vec![SanType::URI("spiffe://a.test/x".try_into().unwrap())],
            _ => vec![SanType::Rfc822Name("x@a.test".try_into().unwrap())],
        };
        let subtrees = match pick(rng, "constraint", 7) {
            1 => vec![GeneralSubtree::DnsName("a.test".to_owned())],
            2 => vec![GeneralSubtree::DnsName("x.a.test".to_owned())],
            3 => vec![GeneralSubtree::DnsName(".a.test".to_owned())],
            4 => vec![GeneralSubtree::IpAddress("10.0.0.0/8".parse().unwrap())],
            5 => vec![GeneralSubtree::Rfc822Name("a.test".to_owned())],
            6 => vec![GeneralSubtree::DnsName(String::new())],
            _ => vec![],
        };
        if !subtrees.is_empty() && matches!(params.is_ca, IsCa::Ca(_)) {
            let excludes = pick(rng, "excluded", 2) == 1;
            let (excluded_subtrees, permitted_subtrees) =
                if excludes { (subtrees, vec![]) } else { (vec![], subtrees) };
            params.name_constraints = Some(NameConstraints { permitted_subtrees, excluded_subtrees });
        }
        if pick(rng, "extension", 3) > 0 {
            let mut extension = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
            extension.set_criticality(pick(rng, "critical", 2) == 1);
            params.custom_extensions.push(extension);
        }
        let key = KeyPair::generate().unwrap();
        let certificate = match &issuer {
            Some(issuer) => params.signed_by(&key, issuer).unwrap(),
            None => params.self_signed(&key).unwrap(),
        };
        // Any certificate may be trusted, the client's own as well.
        if (level == 0) != (pick(rng, "trusted", 2) == 1) {
            trusted += &certificate.pem();
        }
        chain.insert(0, certificate.pem());
        if is_leaf {
            std::fs::write(folder.join(format!("{case}.key")), key.serialize_pem()).unwrap();
        }
        issuer = Some(Issuer::new(params, key));
    }
    std::fs::write(folder.join(format!("{case}.pem")), chain.concat()).unwrap();
    let path = |extension| Some(folder.join(format!("{case}.{extension}")));
    (Files { cert: path("pem"), key: path("key"), trusted_ca: None }, trusted, told.join(", "))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd"]
async fn certificates_are_judged_as_by_etcd() {
    let etcd = programs::etcd("etcd");
    let cases = std::env::var("CASES").map_or(400, |text| text.parse().unwrap());
    let seed = std::env::var("SEED").map_or(1, |text| text.parse().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let mut rng = Rng::new(seed);
    let chains: Vec<_> = (0..cases).map(|case| any_chain(&mut rng, case, folder.path())).collect();
    let trusted = folder.path().join("trusted.pem");
    std::fs::write(&trusted, chains.iter().map(|(_, trusted, _)| trusted.as_str()).collect::<String>()).unwrap();
    let server = Files { trusted_ca: Some(trusted), ..ours.sign("server", |_| {}) };
    let node = serving(folder.path(), &server, &[]);

    let port = free_port();
    let (client, peer) = (format!("https://127.0.0.1:{port}"), format!("http://127.0.0.1:{}", free_port()));
    let words = flags("", &server, true).into_iter().map(|(flag, value)| match value.as_str() {
        "" => flag.to_owned(),
        value => format!("{flag}={value}"),
    });
    let mut command = programs::command(etcd);
    command
        .args(words)
        .args(["--listen-client-urls", &client, "--advertise-client-urls", &client, "--listen-peer-urls", &peer])
        .args(["--initial-advertise-peer-urls", &peer, "--initial-cluster", &format!("default={peer}")])
        .arg("--data-dir")
        .arg(folder.path().join("etcd"));
    let mut process = Process::new("etcd", folder.path().join("etcd.log"));
    process.start(&mut command).unwrap();
    eventually("etcd listens", || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
    let mut accepted = 0;
    let mut different = Vec::new();
    for (case, (files, _, told)) in chains.iter().enumerate() {
        let theirs = is_accepted(port, tls12(files)).await;
        let ours = is_accepted(node.client_port, tls12(files)).await;
        accepted += usize::from(theirs.is_ok());
        // Older builds of etcd tell the client nothing more exact.
        let is_vague = ours.is_err() && theirs.as_ref().is_err_and(|alert| alert.ends_with("bad certificate"));
        if theirs != ours && !is_vague {
            different.push(format!("{case} ({told}): etcd {theirs:?}, quorate {ours:?}"));
        }
    }
    assert!(different.is_empty(), "seed {seed}:\n{}", different.join("\n"));
    assert!(cases / 10 < accepted && accepted < cases, "{accepted} of {cases} accepted");
}
