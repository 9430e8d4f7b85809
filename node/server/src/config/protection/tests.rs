use super::*;
use crate::config::{CommandLine, MemberConfig};

const HTTPS: &str = "--listen-client-urls=https://0.0.0.0:1 --advertise-client-urls=https://a:1";
const KEYS: &str = "--cert-file=c --key-file=k";

/// Parses words that are flags or `NAME=value` variables, beside a configuration file if `file` is not empty.
fn parse(line: &str, file: &str) -> Result<MemberConfig, String> {
    let (variables, mut args): (Vec<_>, Vec<_>) =
        line.split_whitespace().map(str::to_owned).partition(|word| word.starts_with(char::is_uppercase));
    let env = variables.iter().filter_map(|it| it.split_once('=')).map(|(name, value)| (name.into(), value.into()));
    let path = tempfile::NamedTempFile::new().unwrap();
    if !file.is_empty() {
        std::fs::write(&path, file).unwrap();
        args.insert(0, format!("--config-file={}", path.path().display()));
    }
    match CommandLine::parse_with(&args, &env.collect(), |_, _| false, || None, &mut Vec::new()) {
        Ok(CommandLine::Serve(config)) => Ok(*config),
        other => Err(other.unwrap_err().message),
    }
}

#[track_caller]
fn refuses(line: &str, file: &str, remedy: &str) {
    let text = parse(line, file).map(drop).expect_err(&format!("{line} {file}"));
    assert!(text.contains(remedy), "{line} {file}: {text}");
}

#[test]
fn the_tables_name_flags() {
    let telling = TELLING_PARTS.iter().flat_map(|(_, client, peer)| [client, peer]);
    FLAGS.iter().chain(telling).for_each(|name| assert!(find(name).is_some() && FLAGS.contains(name), "{name}"));
}

#[test]
fn a_skipped_flag_or_variable_stops_the_start() {
    for (line, file, remedy) in [
        ("ETCD_CLIENT_CERT_AUHT=true", "", "--client-cert-auth"),
        ("ETCD_CLIENT_CERT_AUTHENTICATION=1", "", "--client-cert-auth"),
        ("ETCD_PEER_CERT_AUTH=true", "", "--peer-client-cert-auth"),
        ("ETCD_PEER_CA_FILE=ca", "", "--peer-trusted-ca-file"),
        ("ETCD_CLIENT_CA_FILE=ca", "", "--trusted-ca-file"),
        ("ETCD_SERVER_CERT_FILE=c", "", "--cert-file"),
        ("ETCD_MIN_TLS_VERSION=TLS1.3", "", "--tls-min-version"),
        ("ETCD_CRL_FILE=crl", "", "--client-crl-file"),
        ("ETCD_AUDIT_LOG_PATH=log", "", "--audit-log"),
        ("QUORATE_CLIENT_CERT_AUTH=true", "", "--client-cert-auth"),
        ("--name --client-cert-auth", "", "--client-cert-auth"),
        ("--peer-crl-file=a --peer-crl-file=b", "", "--peer-crl-file"),
        ("--client-cert-auth", "name: a", "client-transport-security.client-cert-auth"),
        ("ETCD_AUDIT_LOG=log", "name: a", "set audit-log"),
        ("--enable-grpc-gateway=false", "name: a", "set enable-grpc-gateway"),
    ] {
        refuses(line, file, remedy);
    }
    for (line, file) in [
        ("ETCD_CLIENT_CERT_AUHT=false ETCD_CERT=c ETCD_ARCH=amd64 ETCD_NMAE=a ETCD_ARCHIVE_URL=a", ""),
        ("--client-cert-auth=false --audit-log=log --name=b ETCD_MAX_TXN_OPS=1", "audit-log: log"),
    ] {
        parse(line, file).unwrap();
    }
}

#[test]
fn the_variables_of_other_programs_do_not_stop_the_start() {
    for variables in [
        "ETCD_SERVICE_HOST=10.0.0.1 ETCD_PORT=tcp://10.0.0.1:2379 ETCD_PORT_2379_TCP_ADDR=10.0.0.1 ETCD_CLIENT_PORT=2379",
        "ETCD_TLS_SERVICE_PORT=2379 ETCD_ADMIN_TLS_SERVICE_PORT=2379 QUORATE_SERVICE_HOST=10.0.0.1",
        "ETCD_CERTFILE=client.crt ETCD_KEYFILE=client.key ETCD_CAFILE=server-ca ETCD_SERVER_CERT_FILE=c",
    ] {
        parse(&format!("{HTTPS} {KEYS} --trusted-ca-file=ca {variables}"), "").unwrap();
    }
    parse("ETCD_TLS_MIN_VERSION=TLS1.2", "name: a").unwrap();
}

#[test]
fn a_skipped_key_stops_the_start() {
    for (file, remedy) in [
        ("client-cert-auth: yes", "client-transport-security.client-cert-auth"),
        ("peer-transport-securty: {client-cert-auth: true}", "peer-transport-security.client-cert-auth"),
        ("peer-transport-security: {crl-file: crl}", "set peer-crl-file"),
        ("client-transport-security: {tls-min-version: TLS1.3}", "set tls-min-version"),
        ("client-transport-security: {clientCertAuth: true}", "client-transport-security.client-cert-auth"),
        ("client-transport-security: {allowed-cn: [a]}\nclient-transport-security: {}", "security.allowed-cn"),
        ("peer-transport-security: {auto-tls: true, auto-tls: false}", "peer-transport-security.auto-tls"),
        ("Audit-Log: log\naudit-log: ''", "set audit-log"),
        ("name: a\n---\naudit-log: log", "set audit-log"),
    ] {
        refuses("", file, remedy);
    }
    parse("", "client-cert-auth: false\ncert-file:\nname: a\nname: b\naudit-log: log\naudit-log: log").unwrap();
}

#[test]
fn a_flag_that_cannot_take_effect_stops_the_start() {
    let peer = "--listen-peer-urls=https://127.0.0.1:2 --peer-auto-tls";
    let jwt = "--auth-token=jwt,sign-method=HS256,priv-key=k";
    let discovery = "--discovery-token=t --discovery-endpoints";
    for (line, remedy) in [
        (format!("{HTTPS} {KEYS} --client-cert-auth"), "needs --trusted-ca-file"),
        (format!("{HTTPS} {KEYS} --client-cert-allowed-hostname=a"), "needs --trusted-ca-file"),
        (format!("{HTTPS} {KEYS} --client-crl-file=crl"), "needs --trusted-ca-file"),
        (format!("{HTTPS} --auto-tls --trusted-ca-file=ca"), "--cert-file"),
        (format!("{peer} --peer-cert-allowed-cn=a"), "remove --peer-cert-allowed-cn"),
        (format!("{peer} --peer-trusted-ca-file=ca"), "--peer-cert-file"),
        (KEYS.to_owned(), "--allow-plaintext-urls"),
        ("--peer-auto-tls".to_owned(), "--allow-plaintext-urls"),
        ("--tls-min-version=TLS1.3".to_owned(), "--allow-plaintext-urls"),
        (format!("{KEYS} --trusted-ca-file=ca --listen-metrics-urls=https://127.0.0.1:2"), "--allow-plaintext-urls"),
        (format!("{HTTPS} {KEYS} --trusted-ca-file=ca --listen-client-http-urls=http://0.0.0.0:2"), "0.0.0.0:2"),
        (format!("{jwt},tll=1m"), "unknown option \"tll\""),
        (format!("{jwt} --auth-token-ttl=10"), "ttl=10s"),
        ("--bcrypt-cost=32".to_owned(), "at most 31"),
        ("--audit-log-rotation-config-json={}".to_owned(), "needs --audit-log"),
        ("--archive=/mnt/archive --archive-recipients=".to_owned(), "pass a key"),
        ("--archive-recipients=age1x".to_owned(), "needs --archive"),
        (format!("{discovery}=http://a:1 --discovery-cacert=ca"), "https"),
        (format!("{discovery}=https://root:hunter2@a:1"), "--discovery-user"),
    ] {
        refuses(&line, "", remedy);
    }
}

#[test]
fn plain_urls_for_metrics_and_for_this_machine_are_allowed() {
    for more in [
        "--listen-metrics-urls=http://0.0.0.0:2",
        "--listen-client-http-urls=http://localhost:2,http://127.0.0.1:3,http://[::1]:2,unix://socket",
        "--listen-client-http-urls=http://0.0.0.0:2 --allow-plaintext-urls",
    ] {
        parse(&format!("{HTTPS} {KEYS} --client-cert-auth --trusted-ca-file=ca {more}"), "").unwrap();
    }
}

#[test]
fn the_variable_of_an_install_script_does_not_start_an_archive() {
    for package in ["etcd-v3.5.9-linux-amd64", "/tmp/download.tar.gz", "https://a.example/etcd.zip", "/tmp/etcd-v3.6.0"]
    {
        let config = parse(&format!("--name=a ETCD_ARCHIVE={package}"), "").unwrap();
        assert!(config.archive.is_none() && config.warnings[0].contains("ETCD_ARCHIVE"), "{package}");
    }
    for place in ["/mnt/etcd-archive", "s3://bucket/etcd.zip", "file:///tmp/etcd.tgz"] {
        assert!(parse(&format!("ETCD_ARCHIVE={place}"), "").unwrap().archive.is_some(), "{place}");
    }
    refuses("ETCD_ARCHIVE=backups", "", "file://");
    let used = tempfile::Builder::new().suffix(".tgz").tempdir().unwrap();
    refuses(&format!("ETCD_ARCHIVE={}", used.path().display()), "", "file://");
}
