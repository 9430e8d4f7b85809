//! `quorate dev --tls`, with and without the relay.

use std::error::Error;
use std::time::Duration;

use quorate_api::etcdserverpb::PutRequest;
use quorate_api::etcdserverpb::kv_client::KvClient;
use quorate_tls::{Connector, Files, Options, Trust};
use tonic::transport::Endpoint;

use super::parent::{Dev, request};

/// Returns the client's files that the banner names.
fn files(dev: &Dev) -> Files {
    let file = |name| {
        let words = shlex::split(dev.output().split_once(&format!("ETCDCTL_{name}="))?.1.lines().next()?)?;
        Some(words.first()?.into())
    };
    Files { cert: file("CERT"), key: file("KEY"), trusted_ca: file("CACERT") }
}

/// Writes a key over gRPC, and returns the revision.
async fn put(dev: &Dev, files: &Files) -> Result<i64, Box<dyn Error>> {
    let connector = Connector::new(files, Trust::Verified, Options::default())?;
    let endpoint =
        Endpoint::from_shared(format!("https://localhost:{}", dev.ports[0]))?.timeout(Duration::from_secs(60));
    let mut client = KvClient::new(endpoint.connect_with_connector(connector).await?);
    let reply = client.put(PutRequest { key: "key".into(), ..PutRequest::default() }).await?;
    Ok(reply.into_inner().header.unwrap().revision)
}

#[tokio::test]
async fn the_relay_sees_the_calls_inside_tls() {
    let dev = Dev::start(&["--members", "1", "--client-cert-auth", "--chaos", "--faults", "none"]);
    assert!(put(&dev, &Files { cert: None, key: None, ..files(&dev) }).await.is_err());
    dev.fault("lost-reply/start");
    assert!(put(&dev, &files(&dev)).await.is_err());
    assert_eq!(dev.fault("lost-reply/wait")["calls"], 1);
    assert_eq!(put(&dev, &files(&dev)).await.unwrap(), 3);
}

#[tokio::test]
async fn a_reopened_cluster_keeps_its_certificates() {
    let (directory, mut first_ca) = (tempfile::tempdir().unwrap(), None);
    for revision in [2, 3] {
        let dev = Dev::start(&["--members", "1", "--tls", "--data-dir", directory.path().to_str().unwrap()]);
        let ca = std::fs::read(files(&dev).trusted_ca.unwrap()).unwrap();
        assert_eq!(*first_ca.get_or_insert(ca.clone()), ca);
        assert_eq!(put(&dev, &Files { cert: None, key: None, ..files(&dev) }).await.unwrap(), revision);
        assert_eq!(request(dev.ports[0], "GET /version", "", "").0, 400);
    }
}

#[test]
fn with_client_certificates_no_plain_port_serves_values() {
    let dev = Dev::start(&["--members", "1", "--client-cert-auth", "--member-flags=--client-cert-allowed-cn=root"]);
    let call = |method: &str| request(dev.console, &format!("POST /members/m1/v3/{method}"), "", r#"{"key":"YQ=="}"#).0;
    assert_eq!(["maintenance/status", "kv/range", "watch"].map(call), [200, 403, 403]);
    if let Ok(args) = std::fs::read_to_string(format!("/proc/{}/cmdline", dev.member("m1")["pid"])) {
        assert!(!args.contains("http://"), "{args}");
    }
}
