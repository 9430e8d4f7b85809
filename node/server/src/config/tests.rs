use quorate_etcd::config_error::ConfigError;
use quorate_system::fd_limits::ConnectionLimit;

use super::*;
use crate::http::BrowserAccess;

fn invoke(args: &[&str], env: &[(&str, &str)]) -> Result<CommandLine, ConfigError> {
    let args: Vec<String> = args.iter().map(|&arg| arg.to_owned()).collect();
    let env = env.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    CommandLine::parse_with(&args, &env, |_, _| false, || None, &mut Vec::new())
}

fn config(args: &[&str]) -> MemberConfig {
    match invoke(args, &[]) {
        Ok(CommandLine::Serve(config)) => *config,
        other => panic!("{other:?}"),
    }
}

fn refusal(args: &[&str], env: &[(&str, &str)]) -> (u8, String) {
    let refusal = invoke(args, env).expect_err("the command line must be refused");
    (refusal.exit_code, refusal.message)
}

#[test]
fn a_detected_client_address_does_not_make_the_peer_url_a_default() {
    let has_default_peer_url = |peer_flag: &str| {
        let args =
            ["--listen-client-urls=http://0.0.0.0:8", "--advertise-client-urls=http://localhost:2379", peer_flag];
        let host: DefaultHost = || Some(Ipv4Addr::new(192, 0, 2, 7));
        let invocation =
            CommandLine::parse_with(&args.map(str::to_owned), &[].into(), |_, _| false, host, &mut Vec::new());
        let Ok(CommandLine::Serve(config)) = invocation else { panic!("refused") };
        config.has_default_peer_url
    };
    assert!(has_default_peer_url("--listen-peer-urls=http://0.0.0.0:7"));
    assert!(!has_default_peer_url("--initial-advertise-peer-urls=http://192.0.2.7:2380"));
}

#[test]
fn defaults_are_etcds() {
    let config = config(&[]);
    // What a real etcd started without flags calls itself.
    assert_eq!((config.member.unwrap().0, config.cluster.0), (0x8e9e_05c5_2164_694d, 0xcdf8_1819_4e3a_8c32));
    assert_eq!(config.data_dir, PathBuf::from("default.etcd"));
    assert_eq!(config.listen_client_urls[0].to_string(), "http://localhost:2379");
    assert_eq!(config.initial_cluster.len(), 1);
    assert_eq!(config.quota_bytes, Some(QUOTA_BYTES_DEFAULT));
    assert_eq!(config.progress_interval, Duration::from_secs(600));
    assert_eq!(config.warnings.len(), 1, "the default name is warned about");
}

#[test]
fn flags_have_gos_syntax_and_the_last_one_counts() {
    let config = config(&["--name", "a", "-name=b", "-heartbeat-interval", "50", "--election-timeout=500"]);
    assert_eq!(config.name, "b");
    assert_eq!((config.heartbeat.as_millis(), config.election_timeout.as_millis()), (50, 500));
    assert_eq!(config.initial_cluster[0].name, "b", "the name alone rewrites the default cluster");
    assert_eq!(config.data_dir, PathBuf::from("b.etcd"));
    assert_eq!(invoke(&["--version"], &[]), Ok(CommandLine::Version));
    assert_eq!(invoke(&["-h"], &[]), Ok(CommandLine::Help));
    assert!(matches!(invoke(&["--version=false"], &[]), Ok(CommandLine::Serve(_))));
}

#[test]
fn values_are_understood_as_people_spell_them() {
    let env = [
        ("ETCD_NAME", "m1\r"),
        ("ETCD_LOG_LEVEL", "WARNING"),
        ("ETCD_STRICT_RECONFIG_CHECK", "F"),
        ("ETCD_MAX_TXN_OPS", "\"0x10\""),
        ("ETCD_INITIAL_CLUSTER", "m1=http://127.0.0.1:1,, m2=http://127.0.0.1:2,"),
        ("ETCD_INITIAL_ADVERTISE_PEER_URLS", "HTTP://127.0.0.1:1/,"),
        ("ETCD_HOST_WHITELIST", "a, b,"),
    ];
    let Ok(CommandLine::Serve(config)) = invoke(&["--force", "--snapshot=1"], &env) else { panic!("refused") };
    assert_eq!((config.name.as_str(), config.log_level), ("m1", tracing::Level::WARN));
    assert_eq!((config.limits.txn_ops_max, config.strict_reconfig_check), (16, false));
    assert_eq!(config.initial_cluster.len(), 2);
    assert_eq!(config.advertise_peer_urls[0].to_string(), "http://127.0.0.1:1");
    assert_eq!(config.plain.browser_access.hosts, ["a", "b"]);
    assert_eq!(config.warnings, ["--force has no effect on this server", "--snapshot has no effect on this server"]);
}

#[test]
fn a_file_replaces_flags_and_variables() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("etcd.yml");
    std::fs::write(&path, "name: m1\nlisten-client-urls: http://127.0.0.1:1\nnope: x\nmax-snapshots: 3\n").unwrap();
    let path = path.to_str().unwrap();
    for (args, env) in [
        (vec!["--config-file", path, "--name=a", "--max-txn-ops=3"], vec![("ETCD_NAME", "b"), ("ETCD_MAX_WALS", "x")]),
        (vec!["--name=a"], vec![("ETCD_CONFIG_FILE", path)]),
    ] {
        let Ok(CommandLine::Serve(config)) = invoke(&args, &env) else { panic!("refused") };
        assert_eq!((config.name.as_str(), config.limits.txn_ops_max), ("m1", 128));
        assert_eq!(config.advertise_client_urls[0].to_string(), "http://localhost:2379");
        assert_eq!(config.config_file.as_deref(), Some(Path::new(path)));
        assert_eq!(
            config.warnings,
            [
                "config file: ignoring unknown key nope: x",
                "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."
            ]
        );
    }
    assert_eq!(refusal(&["--config-file", path, "--nope"], &[]).0, 2, "flags must exist nevertheless");
    let (code, text) = refusal(&["--config-file=/nope.yml"], &[]);
    assert_eq!((code, text.as_str()), (1, "open /nope.yml: no such file or directory"));
    std::fs::write(path, "heartbeat-interval: soon\n").unwrap();
    let (code, text) = refusal(&["--config-file", path], &[]);
    assert_eq!((code, text), (1, format!("{path}: heartbeat-interval: invalid value \"soon\": parse error")));
    std::fs::write(path, "heartbeat-interval: 0\n").unwrap();
    let (code, text) = refusal(&["--config-file", path], &[]);
    assert_eq!((code, text), (1, format!("{path}: --heartbeat-interval must be >0 (set to 0ms)")));
}

#[test]
fn this_machines_address_is_advertised_for_all() {
    let args = [
        "--name=n",
        "--listen-peer-urls=http://0.0.0.0:7",
        "--listen-client-urls=http://0.0.0.0:8",
        "--advertise-client-urls=http://localhost:2379",
    ]
    .map(str::to_owned);
    let lookups: [DefaultHost; 2] = [|| Some(Ipv4Addr::new(192, 0, 2, 7)), || None];
    for default_host in lookups {
        let invocation = CommandLine::parse_with(
            &args,
            &std::collections::BTreeMap::new(),
            |_, _| false,
            default_host,
            &mut Vec::new(),
        );
        let Ok(CommandLine::Serve(config)) = invocation else { panic!("refused") };
        let (peer, client) = match default_host() {
            Some(host) => (format!("http://{host}:7"), format!("http://{host}:8")),
            None => ("http://localhost:2380".to_owned(), "http://localhost:2379".to_owned()),
        };
        assert_eq!(
            (config.advertise_peer_urls[0].to_string(), config.advertise_client_urls[0].to_string()),
            (peer, client)
        );
        assert_eq!(config.initial_cluster[0].peer_urls, config.advertise_peer_urls);
        assert_eq!(config.default_host.is_none(), !config.warnings.is_empty(), "{:?}", config.warnings);
    }
}

#[test]
fn a_name_equals_its_address() {
    let (cluster, advertise) = ("--initial-cluster=default=http://localhost:7", "--initial-advertise-peer-urls=");
    assert_eq!(config(&[cluster, &format!("{advertise}http://127.0.0.1:7")]).initial_cluster.len(), 1);
    assert_eq!(refusal(&[cluster, &format!("{advertise}http://127.0.0.1:8")], &[]).0, 1);
    assert_eq!(refusal(&[cluster, &format!("{advertise}https://127.0.0.1:7")], &[]).0, 1);
}

#[test]
fn members_derive_the_same_cluster_id() {
    let cluster = "c=http://127.0.0.1:3,a=http://127.0.0.1:1,b=http://127.0.0.1:2";
    let of = |name: &str, port: u8| {
        let peer = format!("http://127.0.0.1:{port}");
        config(&["--name", name, "--initial-cluster", cluster, "--initial-advertise-peer-urls", &peer])
    };
    let (a, b) = (of("a", 1), of("b", 2));
    assert_eq!(a.cluster, b.cluster);
    assert_eq!(a.initial_cluster, b.initial_cluster);
    assert_ne!(a.member, b.member);
    assert!(a.initial_cluster.is_sorted_by_key(|member| member.id));
    let other = config(&["--initial-cluster-token", "x"]);
    assert_ne!(other.cluster, config(&[]).cluster);
}

#[test]
fn a_command_line_that_cannot_be_parsed_exits_2() {
    let text = |args: &[&str]| {
        let (code, text) = refusal(args, &[]);
        assert_eq!(code, 2, "{text}");
        text
    };
    assert_eq!(text(&["--nope"]), "flag provided but not defined: -nope");
    assert_eq!(text(&["--experimental-x=1"]), "flag provided but not defined: -experimental-x");
    assert_eq!(text(&["--name"]), "flag needs an argument: -name");
    assert_eq!(text(&["---name"]), "bad flag syntax: ---name");
    assert_eq!(text(&["--max-txn-ops=-1"]), "invalid value \"-1\" for flag -max-txn-ops: parse error");
    assert_eq!(text(&["--version=maybe"]), "invalid boolean value \"maybe\" for -version: parse error");
    assert_eq!(
        text(&["--initial-cluster-state", "old"]),
        "invalid value \"old\" for flag -initial-cluster-state: invalid value"
    );
    assert_eq!(
        text(&["--v2-deprecation=never"]),
        "invalid value \"never\" for flag -v2-deprecation: invalid value \"never\""
    );
    assert_eq!(
        text(&["--listen-client-urls", "localhost:1"]),
        "invalid value \"localhost:1\" for flag -listen-client-urls: \
         URL scheme must be http, https, unix, or unixs: localhost:1"
    );
}

#[test]
fn a_configuration_that_cannot_be_served_exits_1() {
    let text = |args: &[&str]| {
        let (code, text) = refusal(args, &[]);
        assert_eq!(code, 1, "{text}");
        text
    };
    assert_eq!(text(&["serve"]), "\"serve\" is not a valid flag");
    assert_eq!(
        text(&["--listen-client-urls", "http://127.0.0.1:1"]),
        "--advertise-client-urls is required when --listen-client-urls is set explicitly"
    );
    assert_eq!(
        text(&["--listen-peer-urls", "http://example.com:1"]),
        "expected IP in URL for binding (http://example.com:1)"
    );
    assert_eq!(
        text(&["--election-timeout", "400"]),
        "--election-timeout[400ms] should be at least as 5 times as --heartbeat-interval[100ms]"
    );
    assert_eq!(
        text(&["--election-timeout", "50001"]),
        "--election-timeout[50001ms] is too long, and should be set less than 50000ms"
    );
    assert_eq!(text(&["--heartbeat-interval", "0"]), "--heartbeat-interval must be >0 (set to 0ms)");
    assert_eq!(
        text(&["--name", "x", "--initial-cluster", "a=http://127.0.0.1:1"]),
        "couldn't find local name \"x\" in the initial cluster configuration, which has a"
    );
    assert_eq!(
        text(&["--initial-cluster", "default=http://127.0.0.1:1"]),
        "--initial-cluster has default=http://127.0.0.1:1 but missing from \
         --initial-advertise-peer-urls=http://localhost:2380"
    );
    assert_eq!(
        text(&["--listen-peer-urls", "https://127.0.0.1:1"]),
        "cannot listen on TLS for 127.0.0.1:1: KeyFile and CertFile are not presented"
    );
    assert!(text(&["--tls-min-version=TLS1.3", "--tls-max-version=TLS1.2"]).starts_with("min version (TLS1.3)"));
    assert_eq!(
        text(&["--tls-min-version=TLS1.1"]),
        "unexpected TLS version \"TLS1.1\" (must be one of: TLS1.2, TLS1.3)"
    );
    assert_eq!(text(&["--cipher-suites=TLS_NONE"]), "unexpected TLS cipher suite \"TLS_NONE\"");
    assert_eq!(
        text(&["--cipher-suites=TLS_AES_128_GCM_SHA256", "--tls-min-version=TLS1.3"]),
        "cipher suites cannot be configured when only TLS1.3 is enabled"
    );
    assert_eq!(
        text(&["--cipher-suites=TLS_RSA_WITH_RC4_128_SHA", "--tls-max-version=TLS1.2"]),
        "none of --cipher-suites=TLS_RSA_WITH_RC4_128_SHA is supported by this server"
    );
    assert_eq!(
        text(&["--peer-cert-allowed-cn=a,b", "--peer-cert-allowed-hostname=c"]),
        "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[\"a\" \"b\"], hostnames=[\"c\"])"
    );
    assert_eq!(
        text(&["--auto-tls", "--self-signed-cert-validity=0"]),
        "selfSignedCertValidity is invalid,it should be greater than 0"
    );
    assert!(text(&["--initial-cluster", "a"]).contains("empty URL or name"));
    assert!(text(&["--initial-cluster", "a=http://h:1,b=http://h:1"]).contains("duplicate URLs"));
}

#[test]
fn the_environment_adds_flags_and_must_not_contradict_them() {
    let named = |args: &[&str], env: &[(&str, &str)]| match invoke(args, env) {
        Ok(CommandLine::Serve(config)) => *config,
        other => panic!("{other:?}"),
    };
    let config = named(&[], &[("ETCD_NAME", "e"), ("ETCD_MAX_TXN_OPS", "7"), ("ETCD_DATA_DIR", ""), ("HOME", "/")]);
    assert_eq!((config.name.as_str(), config.limits.txn_ops_max), ("e", 7));
    assert!(config.warnings.is_empty());
    let config = named(&["--name=n"], &[("ETCD_NOPE", "1"), ("ETCD_VERSION", "3"), ("ETCD_MAX_WALS", "9")]);
    assert_eq!(
        config.warnings,
        ["unrecognized environment variable ETCD_NOPE=1", "--max-wals has no effect on this server"]
    );
    let (code, text) = refusal(&["--name=n"], &[("ETCD_NAME", "n")]);
    assert_eq!(code, 1);
    assert!(text.starts_with("conflicting environment variable ETCD_NAME is shadowed"), "{text}");
    assert_eq!(refusal(&[], &[("ETCD_MAX_TXN_OPS", "x")]).0, 1);
}

#[test]
fn certificates_without_https_are_warned_about_if_they_are_allowed() {
    let peer = ["--peer-client-cert-auth", "--peer-trusted-ca-file=ca"];
    let config = config(&["--name=n", "--cert-file=c", "--key-file=k", peer[0], peer[1], "--allow-plaintext-urls"]);
    assert_eq!(
        config.warnings,
        [
            "key and cert files are present and ignored because http://localhost:2379 is not an https URL",
            "--peer-client-cert-auth is ignored because http://localhost:2380 is not an https URL"
        ]
    );
    assert_eq!(config.client_tls.files.cert, Some("c".into()));
    assert!(config.peer_tls.client_cert_auth && !config.client_tls.client_cert_auth);
}

#[test]
fn flags_configure_http_connections_and_metrics() {
    let config = config(&[
        "--name=n",
        "--listen-client-http-urls=http://127.0.0.1:1,http://127.0.0.1:2",
        "--enable-grpc-gateway=false",
        "--cors=http://a,http://b",
        "--grpc-keepalive-interval=0s",
        "--grpc-keepalive-min-time=1s",
        "--max-concurrent-streams=7",
        "--metrics=extensive",
    ]);
    assert_eq!(config.metrics, Detail::Extensive);
    let never_gone = self::config(&["--name=n", "--grpc-keepalive-timeout=0s"]).tuning;
    assert_eq!(never_gone.ping_interval, None, "etcd pings only if it also waits for the answer");
    assert_eq!((config.listen_client_http_urls.len(), config.listen_metrics_urls.len()), (2, 0));
    let HttpOptions { has_gateway, browser_access: BrowserAccess { origins, hosts }, .. } = config.plain;
    assert_eq!(
        (has_gateway, origins, hosts),
        (false, vec!["http://a".to_owned(), "http://b".to_owned()], vec!["*".to_owned()])
    );
    let Tuning { streams_max, ping_interval, ping_timeout, client_ping_min, limit } = config.tuning;
    assert_eq!(limit, ConnectionLimit::Clients, "clients leave file descriptors for everything else");
    assert_eq!((streams_max, ping_interval, ping_timeout), (7, None, Duration::from_secs(20)));
    assert_eq!(client_ping_min, Some(Duration::from_secs(1)));
    assert!(config.warnings.is_empty(), "{:?}", config.warnings);
    let (code, text) = refusal(&["--listen-metrics-urls=https://127.0.0.1:1"], &[]);
    assert_eq!(code, 1);
    assert!(
        text.ends_with("must be provided for metrics secure url: --listen-metrics-urls=https://127.0.0.1:1"),
        "{text}"
    );
}

#[test]
fn durations_have_gos_syntax() {
    let of = |text: &str| invoke(&["--name=n", "--watch-progress-notify-interval", text], &[]);
    let interval = |text: &str| match of(text) {
        Ok(CommandLine::Serve(config)) => config.progress_interval,
        other => panic!("{other:?}"),
    };
    assert_eq!(interval("1h30m"), Duration::from_secs(5400));
    assert_eq!(interval("250ms"), Duration::from_millis(250));
    assert_eq!(interval("1.5s"), Duration::from_millis(1500));
    assert_eq!(interval(".5h1m"), Duration::from_secs(1860));
    assert_eq!(interval("1ms"), Duration::from_millis(100), "the minimum is 100ms");
    for bad in ["", "5", "5x", "-1s", "s", "1.5", "1..5s"] {
        assert_eq!(of(bad).expect_err("refused").exit_code, 2, "{bad:?}");
    }
}

#[test]
fn large_requests_are_taken_with_a_warning() {
    for (given, taken, warning) in [
        ("10485760", 10 << 20, ""),
        ("104857600", 100 << 20, "exceeded recommended request limit: --max-request-bytes=104857600"),
        ("4294967296", 256 << 20, "--max-request-bytes=4294967296 exceeds the maximum, using 268435456"),
    ] {
        let config = config(&["--name=n", "--max-request-bytes", given]);
        assert_eq!(config.limits.request_bytes_max, taken);
        assert!(config.warnings.concat().starts_with(warning), "{:?}", config.warnings);
        assert_eq!(config.warnings.len(), usize::from(!warning.is_empty()));
    }
}

#[test]
fn the_limit_of_the_index_follows_from_the_memory_limit() {
    let index_mib = |mib: u64| {
        let sizing = config(&[&format!("--memory-limit-bytes={}", mib << 20)]).sizing(Default::default());
        super::sizes(sizing, quorate_system::memory::Memory::of_process()).memory.index_bytes >> 20
    };
    assert_eq!([128, 256, 2048, 16_384].map(index_mib), [67, 150, 1315, 13_769]);
    assert!(refusal(&["--memory-limit-bytes=128"], &[]).1.contains("at least 33554432"));
}

#[test]
fn the_memory_budget_has_a_default_and_a_minimum() {
    assert_eq!(config(&["--memory-budget-bytes=0"]).budget, MemoryBudget::default());
    assert_eq!(config(&["--memory-budget-bytes=1048576"]).budget.bytes(), 1 << 20);
    assert!(refusal(&["--memory-budget-bytes=1048575"], &[]).1.contains("at least 1048576"));
}

#[test]
fn the_flags_for_a_migration_from_etcd_are_off_unless_a_flag_or_a_variable_sets_them() {
    let flags = |args: &[&str], env: &[(&str, &str)]| {
        let Ok(CommandLine::Serve(config)) = invoke(args, env) else { panic!("refused") };
        (config.migration.forbids_unplanned_switch, config.migration.learner_serves_all)
    };
    assert_eq!(flags(&[], &[]), (false, false));
    assert_eq!(flags(&["--forbid-unplanned-switch"], &[]), (true, false));
    assert_eq!(flags(&[], &[("ETCD_LEARNER_SERVES_ALL", "true")]), (false, true));
}

#[test]
fn the_audit_log_is_off_by_default_and_its_flags_are_checked() {
    assert_eq!(config(&[]).audit, None);
    assert!(refusal(&["--audit-log=stdout"], &[]).1.contains("/dev/stdout"));
    assert!(refusal(&["--audit-log-rotation-config-json={"], &[]).1.contains("--audit-log-rotation-config-json: "));
}

#[test]
fn the_console_is_off_by_default_and_needs_the_gateway() {
    assert!(!config(&[]).has_console);
    assert!(config(&["--enable-console"]).has_console);
    assert!(refusal(&["--enable-console", "--enable-grpc-gateway=false"], &[]).1.contains("needs the JSON gateway"));
}
