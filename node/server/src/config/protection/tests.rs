use crate::config::table::{GROUPS, find};
use crate::config::{CommandLine, MemberConfig};

const HTTPS: &str = "--listen-client-urls=https://0.0.0.0:1 --advertise-client-urls=https://a:1";
const PLAIN: &str = "--listen-client-urls=http://0.0.0.0:1 --advertise-client-urls=http://a:1";
const PEERS: &str = "--listen-peer-urls=https://0.0.0.0:2 --peer-auto-tls";
const KEYS: &str = "--cert-file=c --key-file=k";

/// Parses words that are flags or `NAME=value` variables, beside a configuration file if `file` is not empty. The
/// directory `used` holds a member.
fn parse(line: &str, file: &str) -> Result<MemberConfig, String> {
    let (variables, mut args): (Vec<_>, Vec<_>) =
        line.split_whitespace().map(str::to_owned).partition(|word| word.starts_with(char::is_uppercase));
    let env = variables.iter().filter_map(|it| it.split_once('=')).map(|(name, value)| (name.into(), value.into()));
    let path = tempfile::NamedTempFile::new().unwrap();
    if !file.is_empty() {
        std::fs::write(&path, file).unwrap();
        args.insert(0, format!("--config-file={}", path.path().display()));
    }
    match CommandLine::parse_with(
        &args,
        &env.collect(),
        |directory, _| directory.ends_with("used"),
        || None,
        &mut Vec::new(),
    ) {
        Ok(CommandLine::Serve(config)) => Ok(*config),
        other => Err(other.unwrap_err().message),
    }
}

#[track_caller]
fn refuses(line: &str, file: &str, remedy: &str) {
    let text = parse(line, file).map(drop).expect_err(&format!("{line} {file}"));
    assert!(text.contains(remedy), "{line} {file}: {text}");
}

/// Returns a line of a configuration file that sets the flag `name`.
fn key(name: &str, value: &str) -> String {
    let nest = |inner, key| format!("{key}: {{{inner}}}");
    let mut path = super::file::key_of(name).rsplit('.');
    let innermost = format!("{}: '{value}'", path.next().unwrap());
    path.fold(innermost, nest) + "\n"
}

#[test]
fn the_conditions_in_the_table_name_flags() {
    let protections = GROUPS.iter().flat_map(|group| group.flags).map(|flag| flag.protection);
    for name in protections.flat_map(|it| it.alternatives.iter().chain(it.prerequisites)) {
        assert!(find(name).is_some(), "{name}");
    }
}

#[test]
fn only_the_stronger_of_two_values_cannot_be_overridden() {
    const JWT: &str = "jwt,sign-method=HS256,priv-key=k,ttl=";
    const SUITE: &str = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    let (archive, tls) = ("archive: /mnt/a\n", "peer-transport-security: {auto-tls: true}\n");
    let suites = format!("{SUITE},TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384");
    for (name, strong, weak, rest) in [
        ("await-restore", "true", "false", ""),
        ("forbid-unplanned-switch", "true", "false", ""),
        ("initial-cluster-state", "existing", "new", ""),
        ("initial-cluster-majority", "false", "true", ""),
        ("strict-reconfig-check", "true", "false", ""),
        ("unsafe-no-fsync", "false", "true", ""),
        ("force-new-cluster", "false", "true", ""),
        ("enable-v2", "false", "true", ""),
        ("bcrypt-cost", "12", "4", ""),
        ("auth-token-ttl", "60", "3600", ""),
        ("auth-token", &format!("{JWT}1m"), "simple", ""),
        ("auth-token", "simple", &format!("{JWT}10m"), ""),
        ("cors", "http://a", "*", ""),
        ("host-whitelist", "a", "a,b", ""),
        ("host-whitelist", "a", "", ""),
        (
            "listen-client-http-urls",
            "https://0.0.0.0:1",
            "http://0.0.0.0:1",
            "allow-plaintext-urls: true\nclient-transport-security: {auto-tls: true}\n",
        ),
        ("archive-retention", "30d", "7d", archive),
        ("archive-retention", "0", "30d", archive),
        ("archive-interval", "1s", "1m", archive),
        ("tls-min-version", "TLS1.3", "TLS1.2", tls),
        ("cipher-suites", SUITE, &suites, tls),
    ] {
        let weak_file = format!("{rest}{}", key(name, weak));
        refuses(&format!("--{name}={strong}"), &weak_file, &format!("remove it, and set {name} once"));
        let strong_file = format!("{rest}{}", key(name, strong));
        for line in [String::new(), format!("--{name}={strong}"), format!("--{name}={weak}")] {
            parse(&line, &strong_file).unwrap_or_else(|error| panic!("{line} {strong_file}: {error}"));
        }
    }
}

#[test]
fn a_setting_is_ignored_if_that_weakens_nothing() {
    let ca = "client-transport-security: {cert-file: c, key-file: k, trusted-ca-file: ca}";
    let peers =
        "listen-peer-urls: https://0.0.0.0:2\npeer-transport-security: {cert-file: c, key-file: k, trusted-ca-file: ca";
    for (line, file) in [
        ("", format!("{peers}, peer-client-cert-auth: true}}")),
        ("", format!("{peers}, ca-file: other}}\npeer-auto-tls: true")),
        ("--client-cert-auth --auto-tls --cert-file=other", ca.to_owned()),
        ("--audit-log=./Cargo.toml", "audit-log: Cargo.toml".to_owned()),
        ("ETCD_AUTH_TOKEN=jwt,priv-key=k,sign-method=RS256,ttl=10m ETCD_DATA_DIR=new", "name: a".to_owned()),
        ("ETCD_INITIAL_CLUSTER=a=http://a:1 ETCD_PEER_AUTO_TLS=true ETCD_ARCHIVE_RETENTION=30d", "name: a".to_owned()),
        // A template lists the defaults.
        ("ETCD_UNSAFE_NO_FSYNC=false", "enable-v2: false\nenable-v2: true\nunsafe-no-fsync: true".to_owned()),
    ] {
        parse(line, &file).unwrap_or_else(|error| panic!("{line} {file}: {error}"));
    }
}

#[test]
fn the_settings_for_the_first_start_matter_only_without_data() {
    for (line, remedy) in [
        ("ETCD_AWAIT_RESTORE=true", "set await-restore"),
        ("ETCD_INITIAL_CLUSTER_STATE=existing", "set initial-cluster-state"),
        ("ETCD_INITIAL_CLUSTER=a=http://a:1,b=http://b:1", "set initial-cluster"),
        ("--discovery-srv=a.example", "set discovery-srv"),
        ("--data-dir=used", "set data-dir"),
    ] {
        refuses(line, "name: a", remedy);
        parse(line, "data-dir: used").unwrap();
    }
}

#[test]
fn a_certificate_makes_the_default_client_url_secure() {
    for (line, file, listen, advertise) in [
        (
            format!("{KEYS} --client-cert-auth --trusted-ca-file=ca"),
            "",
            "https://localhost:2379",
            "https://localhost:2379",
        ),
        (
            String::new(),
            "client-transport-security: {auto-tls: true}",
            "https://localhost:2379",
            "https://localhost:2379",
        ),
        (format!("{KEYS} --advertise-client-urls=https://a:1"), "", "https://localhost:2379", "https://a:1"),
        (format!("{KEYS} --advertise-client-urls=http://a:1"), "", "http://localhost:2379", "http://a:1"),
        (format!("{KEYS} --allow-plaintext-urls"), "", "http://localhost:2379", "http://localhost:2379"),
        (
            format!("{KEYS} --listen-metrics-urls=https://0.0.0.0:1"),
            "",
            "http://localhost:2379",
            "http://localhost:2379",
        ),
    ] {
        let config = parse(&line, file).unwrap();
        let urls = [&config.listen_client_urls, &config.advertise_client_urls].map(|urls| urls[0].to_string());
        assert_eq!(urls, [listen, advertise], "{line} {file}");
    }
}

#[test]
fn a_skipped_flag_or_variable_stops_the_start() {
    for (line, file, remedy) in [
        ("ETCD_CLIENT_CERT_AUHT=true", "", "--client-cert-auth"),
        ("ETCD_CLIENT_CERT_AUTHENTICATION=1", "", "--client-cert-auth"),
        (&format!("{PEERS} ETCD_PEER_CERT_AUTH=true"), "", "--peer-client-cert-auth"),
        (&format!("{PEERS} ETCD_PEER_CA_FILE=ca"), "", "--peer-trusted-ca-file"),
        ("ETCD_CLIENT_CA_FILE=ca", "", "--trusted-ca-file"),
        ("ETCD_SERVER_CERT_FILE=c", "", "--cert-file"),
        ("--auto-tls ETCD_MIN_TLS_VERSION=TLS1.3", "", "--tls-min-version"),
        ("ETCD_CRL_FILE=crl", "", "--client-crl-file"),
        ("ETCD_AUDIT_LOG_PATH=log", "", "--audit-log"),
        ("QUORATE_CLIENT_CERT_AUTH=true", "", "--client-cert-auth"),
        ("--name --client-cert-auth", "", "--client-cert-auth"),
        ("--client-crl-file=a --client-crl-file=b", "", "--client-crl-file"),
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
        ("client-transport-security: {auto-tls: true, tls-min-version: TLS1.3}", "set tls-min-version"),
        ("client-transport-security: {clientCertAuth: true}", "client-transport-security.client-cert-auth"),
        ("client-transport-security: {allowed-cn: [a]}\nclient-transport-security: {}", "security.allowed-cn"),
        ("peer-transport-security: {auto-tls: true, auto-tls: false}", "peer-transport-security.auto-tls"),
        ("Audit-Log: log\naudit-log: ''", "set audit-log"),
        ("name: a\n---\naudit-log: log", "set audit-log"),
    ] {
        refuses("", &format!("listen-peer-urls: http://0.0.0.0:2\n{file}"), remedy);
    }
    parse("", "client-cert-auth: false\ncert-file:\nname: a\nname: b\naudit-log: log\naudit-log: log").unwrap();
}

/// Each row has a refused command line, the remedy in its refusal, and the command line that follows that remedy.
#[test]
fn a_flag_that_cannot_take_effect_stops_the_start_until_the_remedy_is_followed() {
    const JWT: &str = "--auth-token=jwt,sign-method=HS256,priv-key=k";
    const DISCOVERY: &str = "--discovery-token=t --discovery-endpoints";
    const PEER_FILES: &str =
        "--listen-peer-urls=https://0.0.0.0:2 --peer-cert-file=c --peer-key-file=k --peer-trusted-ca-file=ca";
    const ALLOW: &str = "--allow-plaintext-urls";
    let adding = |line: &str, remedy, more: &str| (line.to_owned(), remedy, format!("{line} {more}"));
    let replacing = |line: &str, remedy, old: &str, new: &str| (line.to_owned(), remedy, line.replace(old, new));
    let (secure, ca) = (format!("{HTTPS} {KEYS}"), "--trusted-ca-file=ca");
    let (with_files, to_https) = ("listen on https URLs with --cert-file and --key-file", "listen on https URLs, or");
    for (line, remedy, followed) in [
        adding(&format!("{secure} --client-cert-auth"), "needs --trusted-ca-file", ca),
        adding(&format!("{secure} --client-cert-allowed-hostname=a"), "needs --trusted-ca-file", ca),
        adding(&format!("{secure} --client-crl-file=crl"), "needs --trusted-ca-file", ca),
        replacing(&format!("{HTTPS} --auto-tls {ca}"), "use --cert-file and --key-file instead", "--auto-tls", KEYS),
        replacing(&format!("{HTTPS} --auto-tls {ca}"), "remove it", ca, ""),
        replacing(
            &format!("{PEERS} --peer-cert-allowed-cn=a"),
            "remove --peer-cert-allowed-cn",
            "--peer-cert-allowed-cn=a",
            "",
        ),
        replacing(&format!("{PEERS} --peer-cert-allowed-cn=a"), "--peer-trusted-ca-file instead", PEERS, PEER_FILES),
        adding(&format!("{PLAIN} {KEYS}"), ALLOW, ALLOW),
        replacing(&format!("{PLAIN} {KEYS}"), to_https, "http:", "https:"),
        replacing(&format!("{PLAIN} {KEYS} {ca}").replace("0.0.0.0", "127.0.0.1"), to_https, "http:", "https:"),
        replacing("--listen-peer-urls=http://0.0.0.0:2 --peer-auto-tls", to_https, "http:", "https:"),
        adding(ca, with_files, &secure),
        adding(&format!("{PLAIN} --tls-min-version=TLS1.3"), with_files, &secure),
        adding(&format!("{KEYS} {ca} --listen-metrics-urls=https://127.0.0.1:2"), ALLOW, ALLOW),
        replacing(&format!("{secure} {ca} --listen-client-http-urls=http://0.0.0.0:2"), to_https, "http:", "https:"),
        replacing(&format!("{JWT},tll=1m"), "unknown option \"tll\": rename it to ttl", "tll", "ttl"),
        replacing(&format!("{JWT} --auth-token-ttl=10"), "set ttl=10s in --auth-token", "key=k", "key=k,ttl=10s"),
        replacing("--bcrypt-cost=32", "at most 31", "32", "31"),
        adding("--audit-log-rotation-config-json={}", "needs --audit-log", "--audit-log=log"),
        replacing("--audit-log=stdout", "such as /dev/stdout", "stdout", "/dev/stdout"),
        replacing("--archive=/mnt/archive --archive-recipients=", "remove the setting", "--archive-recipients=", ""),
        replacing("--archive=/mnt/archive --archive-interval=1ms", "for example 4s", "1ms", "4s"),
        replacing("ETCD_ARCHIVE=backups", "file:///DIRECTORY", "backups", "file:///backups"),
        replacing(
            "--enable-console --enable-grpc-gateway=false",
            "remove --enable-grpc-gateway=false",
            "--enable-grpc-gateway=false",
            "",
        ),
        replacing(
            "ETCD_AUDIT_LOG_PATH=log",
            "remove it, and pass --audit-log once",
            "ETCD_AUDIT_LOG_PATH",
            "--audit-log",
        ),
        replacing(&format!("{DISCOVERY}=http://a:1 --discovery-cacert=ca"), "use an https URL", "http:", "https:"),
        replacing(
            &format!("{DISCOVERY}=https://root:pw@a:1"),
            "--discovery-user",
            "root:pw@a:1",
            "a:1 --discovery-user=root:pw",
        ),
    ] {
        refuses(&line, "", remedy);
        parse(&followed, "").unwrap_or_else(|error| panic!("{followed}: {error}"));
    }
    refuses("--archive-recipients=age1x", "", "needs --archive");
}

#[test]
fn a_flag_without_effect_is_allowed_if_the_member_is_safe_without_it() {
    for line in [
        "--peer-cert-file=c --peer-key-file=k --peer-client-cert-auth --peer-trusted-ca-file=ca",
        "--listen-peer-urls=http://127.0.0.1:2 --peer-auto-tls --peer-client-cert-auth",
        "--listen-client-urls=http://127.0.0.1:1 --advertise-client-urls=http://127.0.0.1:1 --auto-tls",
        "--tls-min-version=TLS1.3",
    ] {
        parse(line, "").unwrap_or_else(|error| panic!("{line}: {error}"));
    }
    let config = parse("--auth-token=jwt,sign-method=HS256,priv-key=k,tll=1h", "").unwrap();
    assert_eq!(config.warnings[0], "ignoring the unknown option \"tll\" of --auth-token");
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

#[test]
fn a_shortened_name_or_another_empty_directory_does_not_hide_a_protection() {
    for (line, file) in [
        ("", "allowed-cn: [app]"),
        ("ETCD_TRUSTED_CA=ca.pem", ""),
        ("ETCD_CLIENT_AUTH=true", ""),
        ("ETCD_AUDIT_LOG_FILE=audit.log", ""),
        ("ETCD_DATA_DIR=used", "data-dir: empty"),
    ] {
        let keys = if file.is_empty() { KEYS } else { "" };
        let tls = if file.is_empty() { "" } else { "\nclient-transport-security: {cert-file: c, key-file: k}" };
        refuses(&format!("{line} {keys}"), &format!("{file}{tls}"), "would be ignored");
    }
}
