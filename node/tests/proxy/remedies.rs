//! The remedies that the refusals of a proxy name work.

use super::Proxy;
use crate::authority::{Authority, flags};
use crate::process::{free_port, http_get, run, started};

#[test]
fn a_proxy_starts_with_the_flags_that_its_refusal_names() {
    let folder = tempfile::tempdir().unwrap();
    let ours = Authority::new(folder.path(), "ours");
    let (list, ca) = (folder.path().join("revoked"), ours.folder.join("ca.pem"));
    std::fs::write(&list, ours.revoke(&[300]).pem().unwrap()).unwrap();
    let pair = flags("", &ours.sign("proxy", |_| {}), false).into_iter().map(|(flag, path)| format!("{flag}={path}"));
    let (pair, list, ca) = (Vec::from_iter(pair).join(" "), list.display(), ca.display());
    let (plain, secure) = ("http://127.0.0.1:1", "https://127.0.0.1:1");
    for (line, remedy, more, endpoint) in [
        (
            format!("{pair} --client-crl-file={list}"),
            "needs --trusted-ca-file",
            format!("--trusted-ca-file={ca}"),
            plain,
        ),
        ("--tls-min-version=TLS1.3".to_owned(), "needs --cert-file and --key-file", pair.clone(), plain),
        ("--metrics-addr=https://127.0.0.1:0".to_owned(), "requires --cert-file and --key-file", pair.clone(), plain),
        (format!("--cacert={ca}"), "use https:// in --endpoints", String::new(), secure),
    ] {
        // Only an address that other machines reach needs TLS. The refusal comes before it is bound.
        let refused = format!("grpc-proxy start --listen-addr=0.0.0.0:0 --endpoints={plain} {line}");
        let (code, _, error) = run(&Vec::from_iter(refused.split(' ')), &[]);
        assert!(code == 1 && error.contains(remedy), "{line}: {error}");
        let followed = Vec::from_iter(line.split(' ').chain(more.split_whitespace()));
        Proxy::start_at(folder.path(), "grpc-proxy", "started gRPC proxy", &[endpoint.to_owned()], &followed);
    }
}

#[test]
fn the_metrics_that_a_namespace_hides_are_on_the_metrics_address() {
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port());
    let nodes = started(folder.path(), 1, &[]);
    let proxy =
        Proxy::grpc(folder.path(), &nodes, &["--namespace=app/", &format!("--metrics-addr=http://127.0.0.1:{port}")]);
    assert!(http_get(proxy.port, "/metrics").contains("only on --metrics-addr"));
    assert!(http_get(port, "/metrics").contains("etcd_server_has_leader 1"));
}
