//! The configuration of a member: etcd's flags and environment variables, parsed and checked as etcd does.
//!
//! To add a flag, see the steps in `config/flags.rs`.

mod discovery;
mod file;
mod flags;
mod gates;
mod host;
mod legacy;
mod tls;
mod yaml;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_core::format::codec;
use quorate_core::replica::AutoCompaction;
use quorate_core::{ClusterId, NodeId};

pub use self::flags::{FLAGS_TEXT, USAGE_TEXT};
use self::host::Advertised;
pub use self::tls::Tls;
use crate::server::auth::JwtOptions;
use crate::server::datadir::{has_log, holds_log};
use crate::server::discovery::Discovery;
use crate::server::fd_limits::ConnectionLimit;
use crate::server::http::{BrowserAccess, DebugPages, HttpOptions};
use crate::server::listener::Tuning;
use crate::server::log::LogOutput;
use crate::server::metrics::Detail;
use crate::server::slow::SlowLimits;
use crate::server::spans;
use crate::server::takeover::is_etcd;
use crate::service::cluster::{cluster_id, member_id};
use crate::url::{Address, Url};
use crate::wire::Limits;

/// Whether a member without data bootstraps a new cluster or joins an existing one. (etcd: `--initial-cluster-state`)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// All members of `--initial-cluster` start without data.
    New,
    /// The other members are running.
    Existing,
}

/// The format of log lines. (etcd: `--log-format`)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum LogFormat {
    Json,
    Console,
}

/// The kind of tokens that users get for their passwords. (etcd: `--auth-token`)
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthToken {
    /// None.
    None,
    /// Simple ones: each names a session that every member knows.
    Simple,
    /// Signed ones.
    Jwt(JwtOptions),
}

/// One member of the initial cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// Its ID, derived from its URLs and the cluster's token.
    pub id: NodeId,
    /// Its name in `--initial-cluster`.
    pub name: String,
    /// Its peer URLs, sorted.
    pub peer_urls: Vec<Url>,
}

/// A complete and consistent configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This member's name.
    pub name: String,
    /// The directory with all data of this member.
    pub data_dir: PathBuf,
    /// Where the write-ahead log is, if not in the data directory. (etcd: `--wal-dir`)
    pub wal_dir: Option<PathBuf>,
    /// Whether the log is not synced. (etcd: `--unsafe-no-fsync`)
    pub is_unsafe_without_fsync: bool,
    /// Whether memory is kept from being swapped to disk. (etcd: `--memory-mlock`)
    pub locks_memory: bool,
    /// Defragment at the start if that gives back so many bytes.
    pub defragment_threshold_bytes: Option<u64>,
    /// URLs to serve clients on.
    pub listen_client_urls: Vec<Url>,
    /// Client URLs that clients are told.
    pub advertise_client_urls: Vec<Url>,
    /// URLs to serve peers on.
    pub listen_peer_urls: Vec<Url>,
    /// Peer URLs that the other members are told.
    pub advertise_peer_urls: Vec<Url>,
    /// This machine's address, if it is advertised for `0.0.0.0`.
    pub default_host: Option<Ipv4Addr>,
    /// The members of `--initial-cluster`, ascending by ID. This member is among them.
    pub initial_cluster: Vec<InitialMember>,
    /// What tells this cluster from others with equal URLs.
    pub initial_cluster_token: String,
    /// Who says which members found the cluster, if it is not the command line. Until then this member is the only one.
    pub discovery: Option<Discovery>,
    /// The ID of this member.
    pub member: NodeId,
    /// The ID of the cluster.
    pub cluster: ClusterId,
    /// Bootstrap or join.
    pub state: ClusterState,
    /// Whether a majority of the initial members is enough to begin a new cluster.
    pub begins_with_majority: bool,
    /// Whether this member goes on alone with its data. (etcd: `--force-new-cluster`)
    pub forces_new_cluster: bool,
    /// Whether changes of the membership that risk the quorum are refused.
    pub strict_reconfig_check: bool,
    /// The most learners the cluster may have.
    pub learners_max: u32,
    /// The leader's interval between heartbeats.
    pub heartbeat: Duration,
    /// Silence after which a follower campaigns.
    pub election_timeout: Duration,
    /// The state is written to disk after this many applied entries, or earlier if they are large.
    pub snapshot_count: u64,
    /// Entries kept in the log for slow followers.
    pub catchup_entries: u64,
    /// Bytes of history the store may hold; `None` is no limit.
    pub quota_bytes: Option<u64>,
    /// How much history is kept, if the leader compacts by itself.
    pub auto_compaction: Option<AutoCompaction>,
    /// How often everything on disk is read and its checksums verified.
    pub scrub_interval: Duration,
    /// How large requests may be.
    pub limits: Limits,
    /// The kind of tokens.
    pub auth_token: AuthToken,
    /// An unused session expires after this long.
    pub auth_token_ttl: Duration,
    /// The cost of hashing a password, 4 to 31.
    pub bcrypt_cost: u32,
    /// How often an idle watcher with `progress_notify` gets a response.
    pub progress_interval: Duration,
    /// URLs to serve plain HTTP on. The client URLs then serve only gRPC.
    pub listen_client_http_urls: Vec<Url>,
    /// URLs to serve metrics and health on, besides the client URLs.
    pub listen_metrics_urls: Vec<Url>,
    /// How much is measured.
    pub metrics: Detail,
    /// What is logged as slow.
    pub slow: SlowLimits,
    /// Where spans of calls are sent, if they are.
    pub spans: Option<spans::Options>,
    /// Options of plain HTTP.
    pub plain: HttpOptions,
    /// Whether other processes may listen on the same ports. (etcd: `--socket-reuse-port`)
    pub reuses_ports: bool,
    /// Limits and keepalive of clients' connections.
    pub tuning: Tuning,
    /// TLS on the client port.
    pub client_tls: Tls,
    /// TLS on the peer port, and for connections to other members.
    pub peer_tls: Tls,
    /// The least severe level that is logged: debug, info, warn or error.
    pub log_level: tracing::Level,
    /// The format of log lines.
    pub log_format: LogFormat,
    /// Where log lines go.
    pub log_outputs: Vec<LogOutput>,
    /// The file that all of this was read from, if there is one. (etcd: `--config-file`)
    pub config_file: Option<PathBuf>,
    /// Warnings to log once logging has started.
    pub warnings: Vec<String>,
}

/// What the command line asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// Serve.
    Serve(Box<Config>),
    /// Print the version.
    Version,
    /// Print the flags.
    Help,
}

/// Why a configuration is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    /// What is wrong.
    pub message: String,
    /// 2 if the command line cannot be parsed (usage is printed), 1 if the configuration is invalid.
    pub exit_code: u8,
}

impl ConfigError {
    fn invalid(message: impl Into<String>) -> Self {
        Self { message: message.into(), exit_code: 1 }
    }

    fn usage(message: impl Into<String>) -> Self {
        Self { message: message.into(), exit_code: 2 }
    }
}

/// The longest election timeout etcd accepts.
const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;
/// etcd's quota when none is given.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 * 1024 * 1024 * 1024;

impl Invocation {
    /// Reads `args` (without the program's name) and the environment.
    ///
    /// # Errors
    /// A [`ConfigError`] with etcd's text and exit code.
    pub fn parse(args: &[String], env: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        let mut flags = flags::Flags::default();
        match flags.parse_args(args)? {
            flags::Action::Help => return Ok(Self::Help),
            flags::Action::Version => return Ok(Self::Version),
            flags::Action::Serve => {}
        }
        let file = match flags.text("config-file") {
            "" => env.get("ETCD_CONFIG_FILE").map_or("", |path| path.trim()),
            path => path,
        };
        let config_file = Some(PathBuf::from(file)).filter(|path| path != Path::new(""));
        let mut warnings = match &config_file {
            Some(path) => {
                let (in_file, warnings) = file::read(path)?;
                flags = in_file;
                warnings
            }
            None => {
                legacy::check_command_line(&flags)?;
                flags.parse_env(env)?
            }
        };
        warnings.extend(flags.without_effect());
        let config = legacy::apply(&mut flags).and_then(|deprecation| {
            warnings.extend(deprecation);
            let config = Config::from_flags(&flags)?;
            legacy::check_discovery(&flags, config.is_initialized())?;
            Ok(config)
        });
        let mut config = config.map_err(|error| match &config_file {
            Some(path) => ConfigError { message: format!("{}: {}", path.display(), error.message), ..error },
            None => error,
        })?;
        config.config_file = config_file;
        if u64::from(config.bcrypt_cost) != flags.uint("bcrypt-cost") {
            warnings.push(format!("--bcrypt-cost is not in 4..31, using {BCRYPT_COST}"));
        }
        if !["", "basic", "extensive"].contains(&flags.text("metrics")) {
            warnings.push(format!("--metrics={} is neither basic nor extensive, using basic", flags.text("metrics")));
        }
        if flags.text("auto-compaction-mode").is_empty()
            && !["", "0"].contains(&flags.text("auto-compaction-retention"))
        {
            warnings
                .push("--auto-compaction-retention has no effect because --auto-compaction-mode is empty".to_owned());
        }
        warnings.extend(request_bytes_warning(flags.uint("max-request-bytes")));
        if config.is_unsafe_without_fsync {
            warnings.push("--unsafe-no-fsync: a power cut can lose acknowledged writes".to_owned());
        }
        if config.name == "default" {
            warnings.push("'initial-cluster' and 'name' are at their defaults: data is in default.etcd".to_owned());
        }
        warnings.extend(tls::warnings(&config, &flags));
        config.warnings.extend(warnings);
        Ok(Self::Serve(Box::new(config)))
    }
}

impl Config {
    fn from_flags(flags: &flags::Flags) -> Result<Self, ConfigError> {
        gates::check_dependencies(flags.text("feature-gates")).map_err(ConfigError::invalid)?;
        let name = flags.text("name").to_owned();
        let data_dir = match flags.text("data-dir") {
            "" => PathBuf::from(format!("{name}.etcd")),
            dir => PathBuf::from(dir),
        };
        let listen_client_urls = flags.urls("listen-client-urls");
        let listen_peer_urls = flags.urls("listen-peer-urls");
        let (http_urls, metrics_urls) = (flags.urls("listen-client-http-urls"), flags.urls("listen-metrics-urls"));
        for url in [&listen_client_urls, &listen_peer_urls, &http_urls, &metrics_urls].into_iter().flatten() {
            url.check_bindable().map_err(ConfigError::invalid)?;
        }
        // (etcd: a file may leave it out)
        if !flags.is_file && flags.is_set("listen-client-urls") && !flags.is_set("advertise-client-urls") {
            let text = "--advertise-client-urls is required when --listen-client-urls is set explicitly";
            return Err(ConfigError::invalid(text));
        }
        let (heartbeat_ms, election_ms) = (flags.uint("heartbeat-interval"), flags.uint("election-timeout"));
        check_timing(heartbeat_ms, election_ms)?;

        let mut advertise_peer_urls = flags.urls("initial-advertise-peer-urls");
        let mut advertise_client_urls = flags.urls("advertise-client-urls");
        let peers =
            Advertised { listen: &listen_peer_urls, urls: &mut advertise_peer_urls, default: "http://localhost:2380" };
        let clients = Advertised {
            listen: &listen_client_urls,
            urls: &mut advertise_client_urls,
            default: "http://localhost:2379",
        };
        let (default_host, warnings) = match host::advertise([peers, clients], host::default_host) {
            Ok(host) => (host, vec![]),
            Err(warning) => (None, vec![warning]),
        };
        let discovery = discovery::discovery(flags)?;
        let initial_cluster = match flags.is_set("initial-cluster") && discovery.is_none() {
            true => flags.text("initial-cluster").to_owned(),
            false => advertise_peer_urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(","),
        };
        let token = match &discovery {
            Some(Discovery::Token(registry)) => registry.token.clone(),
            _ => flags.text("initial-cluster-token").to_owned(),
        };
        let initial_cluster = initial_members(&initial_cluster, &token)?;
        let state = match flags.text("initial-cluster-state") {
            "existing" => ClusterState::Existing,
            _ => ClusterState::New,
        };
        let wal_dir = Some(PathBuf::from(flags.text("wal-dir"))).filter(|path| path != Path::new(""));
        let (member, state) = match own_member(&initial_cluster, &name, &advertise_peer_urls) {
            // A member that has a log does not need `--initial-cluster`, and may have other URLs by now. (etcd)
            Err(_) if holds_member(&data_dir, wal_dir.as_deref()) => (NodeId(0), ClusterState::Existing),
            own => (own?, state),
        };
        let cluster = cluster_id(initial_cluster.iter().map(|member| member.id));
        let quota_bytes = match flags.int("quota-backend-bytes") {
            0 => Some(QUOTA_BYTES_DEFAULT),
            bytes => u64::try_from(bytes).ok(),
        };
        let request_bytes_max = flags.uint("max-request-bytes").min(REQUEST_BYTES_MAX);
        let bcrypt_cost = match u32::try_from(flags.uint("bcrypt-cost")) {
            Ok(cost @ 4..=31) => cost,
            _ => BCRYPT_COST,
        };
        let progress_interval = match flags.duration("watch-progress-notify-interval") {
            Duration::ZERO => Duration::from_secs(600),
            interval => interval.max(Duration::from_millis(100)),
        };
        let log_level = level(flags.text("log-level"))?;
        let client_tls = Tls::of_clients(flags, &data_dir, &[&listen_client_urls, &http_urls])?;
        let peer_tls = Tls::of_peers(flags, &data_dir, &listen_peer_urls)?;
        for urls in [&listen_client_urls, &http_urls] {
            client_tls.check_client_urls(urls)?;
        }
        client_tls.check_client_urls(&metrics_urls).map_err(|_| {
            let text = "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url";
            ConfigError::invalid(format!("{text}: --listen-metrics-urls={}", flags.text("listen-metrics-urls")))
        })?;
        peer_tls.check_peer_urls(&listen_peer_urls)?;
        Ok(Self {
            name,
            data_dir,
            wal_dir,
            is_unsafe_without_fsync: flags.bool("unsafe-no-fsync"),
            locks_memory: flags.bool("memory-mlock"),
            defragment_threshold_bytes: Some(flags.uint("bootstrap-defrag-threshold-megabytes"))
                .filter(|megabytes| *megabytes > 0)
                .map(|megabytes| megabytes.saturating_mul(1 << 20)),
            listen_client_urls,
            advertise_client_urls,
            listen_peer_urls,
            advertise_peer_urls,
            default_host,
            initial_cluster,
            initial_cluster_token: token,
            discovery,
            member,
            cluster,
            state,
            begins_with_majority: flags.bool("initial-cluster-majority"),
            forces_new_cluster: flags.bool("force-new-cluster"),
            strict_reconfig_check: flags.bool("strict-reconfig-check"),
            learners_max: u32::try_from(flags.int("max-learners").max(0)).unwrap_or(u32::MAX),
            heartbeat: Duration::from_millis(heartbeat_ms),
            election_timeout: Duration::from_millis(election_ms),
            snapshot_count: match flags.uint("snapshot-count") {
                0 => SNAPSHOT_COUNT,
                count => count,
            },
            catchup_entries: flags.uint("snapshot-catchup-entries"),
            quota_bytes,
            auto_compaction: auto_compaction(
                flags.text("auto-compaction-mode"),
                flags.text("auto-compaction-retention"),
            )?,
            scrub_interval: match flags.duration("corrupt-check-time") {
                Duration::ZERO => SCRUB_INTERVAL,
                interval => interval,
            },
            limits: Limits {
                request_bytes_max,
                txn_ops_max: u32::try_from(flags.uint("max-txn-ops")).unwrap_or(u32::MAX),
            },
            auth_token: match flags.text("auth-token") {
                "" => AuthToken::None,
                "simple" => AuthToken::Simple,
                other => match other.strip_prefix("jwt,") {
                    Some(options) => AuthToken::Jwt(
                        JwtOptions::parse(options, |text| flags::parse_duration(text).ok())
                            .map_err(ConfigError::invalid)?,
                    ),
                    None => return Err(ConfigError::invalid("auth: invalid auth options")),
                },
            },
            // (etcd: 0 is the default)
            auth_token_ttl: Duration::from_secs(match flags.uint("auth-token-ttl") {
                0 => AUTH_TOKEN_TTL,
                seconds => seconds,
            }),
            bcrypt_cost,
            progress_interval,
            listen_client_http_urls: http_urls,
            listen_metrics_urls: metrics_urls,
            slow: SlowLimits {
                apply: flags.duration("warning-apply-duration"),
                request: match flags.duration("warning-unary-request-duration") {
                    Duration::ZERO => Duration::from_millis(300),
                    limit => limit,
                },
            },
            // (etcd: everything else is basic)
            metrics: if flags.text("metrics") == "extensive" { Detail::Extensive } else { Detail::Basic },
            spans: spans(flags)?,
            plain: HttpOptions {
                has_gateway: flags.bool("enable-grpc-gateway"),
                debug_pages: DebugPages {
                    has_profiles: flags.bool("enable-pprof") || log_level == tracing::Level::DEBUG,
                    has_traces: log_level == tracing::Level::DEBUG,
                },
                browser_access: BrowserAccess { origins: flags.list("cors"), hosts: flags.list("host-whitelist") },
            },
            reuses_ports: flags.bool("socket-reuse-port"),
            tuning: Tuning {
                streams_max: match flags.uint("max-concurrent-streams") {
                    0 => u32::MAX, // (grpc-go: 0 is no limit)
                    streams => u32::try_from(streams).expect("the flag has 32 bits"),
                },
                ping_interval: Some(flags.duration("grpc-keepalive-interval"))
                    .filter(|it| !it.is_zero() && !flags.duration("grpc-keepalive-timeout").is_zero()),
                ping_timeout: flags.duration("grpc-keepalive-timeout"),
                client_ping_min: Some(flags.duration("grpc-keepalive-min-time")),
                limit: ConnectionLimit::Clients,
            },
            client_tls,
            peer_tls,
            log_level,
            log_format: match flags.text("log-format") {
                "json" | "" => LogFormat::Json,
                "console" => LogFormat::Console,
                other => return Err(ConfigError::invalid(format!("unknown log format: {other:?}"))),
            },
            log_outputs: LogOutput::parse(
                &flags.list("log-outputs"),
                flags.bool("enable-log-rotation").then(|| flags.text("log-rotation-config-json")),
            )
            .map_err(ConfigError::invalid)?,
            config_file: None,
            warnings,
        })
    }

    /// Whether there is a member in the data directory already.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        holds_member(&self.data_dir, self.wal_dir.as_deref())
    }
}

fn holds_member(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    has_log(data_dir) || is_etcd(data_dir) || wal_dir.is_some_and(holds_log)
}

/// The members of a new cluster, and one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    /// All of them, ascending by ID.
    pub members: Vec<InitialMember>,
    /// The one that is configured.
    pub member: NodeId,
    /// The cluster's ID.
    pub cluster: ClusterId,
}

impl InitialCluster {
    /// What a server reads from its flags `--name`, `--initial-cluster`, `--initial-cluster-token` and
    /// `--initial-advertise-peer-urls`.
    ///
    /// # Errors
    /// A [`ConfigError`], as the server's.
    pub fn parse(name: &str, cluster: &str, token: &str, advertise: &str) -> Result<Self, ConfigError> {
        let advertised: Result<Vec<Url>, String> = flags::parts(advertise).map(flags::parse_url).collect();
        Self::new(name, cluster, token, &advertised.map_err(ConfigError::invalid)?)
    }

    /// The same with parsed URLs.
    ///
    /// # Errors
    /// As [`parse`](Self::parse).
    pub fn new(name: &str, cluster: &str, token: &str, advertised: &[Url]) -> Result<Self, ConfigError> {
        let members = initial_members(cluster, token)?;
        let member = own_member(&members, name, advertised)?;
        Ok(Self { member, cluster: cluster_id(members.iter().map(|member| member.id)), members })
    }
}

/// The largest `--max-request-bytes`: as a log entry a request takes up to two and a half times its bytes (a txn of
/// tiny reads does), and something is sent along with it.
const REQUEST_BYTES_MAX: u64 = codec::MESSAGE_BYTES_MAX as u64 / 3;

/// Requests of this size are sent to the other members fast enough not to hold up heartbeats. (etcd)
const REQUEST_BYTES_RECOMMENDED: u64 = 10 << 20;

fn request_bytes_warning(bytes: u64) -> Option<String> {
    if bytes > REQUEST_BYTES_MAX {
        return Some(format!("--max-request-bytes={bytes} is more than this server takes, using {REQUEST_BYTES_MAX}"));
    }
    (bytes > REQUEST_BYTES_RECOMMENDED).then(|| {
        format!(
            "exceeded recommended request limit: --max-request-bytes={bytes}, recommended are up to \
             {REQUEST_BYTES_RECOMMENDED}"
        )
    })
}

/// The value of `--snapshot-count` if it is 0, which selects the default in etcd.
const SNAPSHOT_COUNT: u64 = 100_000;

/// Seconds. (etcd)
const AUTH_TOKEN_TTL: u64 = 300;

/// The cost that etcd's library uses instead of an invalid one.
const BCRYPT_COST: u32 = 10;

fn check_timing(heartbeat_ms: u64, election_ms: u64) -> Result<(), ConfigError> {
    let text = if heartbeat_ms == 0 {
        format!("--heartbeat-interval must be >0 (set to {heartbeat_ms}ms)")
    } else if election_ms == 0 {
        format!("--election-timeout must be >0 (set to {election_ms}ms)")
    } else if heartbeat_ms.saturating_mul(5) > election_ms {
        format!(
            "--election-timeout[{election_ms}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat_ms}ms]"
        )
    } else if election_ms > ELECTION_TIMEOUT_MS_MAX {
        format!(
            "--election-timeout[{election_ms}ms] is too long, and should be set less than {ELECTION_TIMEOUT_MS_MAX}ms"
        )
    } else {
        return Ok(());
    };
    Err(ConfigError::invalid(text))
}

/// How often the disk is scrubbed if `--corrupt-check-time` is 0.
const SCRUB_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// (etcd: parseCompactionRetention) A plain number is hours or, in revision mode, revisions. Anything else is a
/// duration, whose nanoseconds are the number of revisions in revision mode.
fn auto_compaction(mode: &str, retention: &str) -> Result<Option<AutoCompaction>, ConfigError> {
    let retention = if retention.is_empty() { "0" } else { retention };
    let is_periodic = match mode {
        "periodic" => true,
        "revision" => false,
        // etcd 3.4 and 3.5 start with this, and never compact.
        "" if retention.parse::<u64>().is_ok() => return Ok(None),
        "" => return Err(ConfigError::invalid("undefined auto-compaction-mode")),
        other => return Err(ConfigError::invalid(format!("unknown auto-compaction-mode {other:?}"))),
    };
    let wrong = |why: String| ConfigError::invalid(format!("error parsing CompactionRetention: {why}"));
    let number = retention.parse::<u64>().ok();
    let period = match number {
        Some(hours) => Duration::from_secs(hours.saturating_mul(3600)),
        None => flags::parse_duration(retention).map_err(wrong)?,
    };
    if is_periodic {
        return Ok((!period.is_zero()).then_some(AutoCompaction::Periodic(period)));
    }
    let revisions = number.map_or_else(|| i64::try_from(period.as_nanos()), i64::try_from).unwrap_or(i64::MAX);
    Ok((revisions > 0).then(|| AutoCompaction::revisions(revisions)))
}

/// (etcd: `--enable-distributed-tracing`)
fn spans(flags: &flags::Flags) -> Result<Option<spans::Options>, ConfigError> {
    if !flags.bool("enable-distributed-tracing") {
        return Ok(None);
    }
    let rate = flags.int("distributed-tracing-sampling-rate");
    let sampling_rate = u32::try_from(rate).ok().filter(|&rate| rate <= 1_000_000).ok_or_else(|| {
        ConfigError::invalid(format!("--distributed-tracing-sampling-rate={rate} is not between 0 and 1000000"))
    })?;
    Ok(Some(spans::Options {
        address: flags.text("distributed-tracing-address").to_owned(),
        service_name: flags.text("distributed-tracing-service-name").to_owned(),
        instance_id: flags.text("distributed-tracing-instance-id").to_owned(),
        sampling_rate,
    }))
}

fn level(text: &str) -> Result<tracing::Level, ConfigError> {
    Ok(match text.to_ascii_lowercase().as_str() {
        "debug" => tracing::Level::DEBUG,
        "info" | "" => tracing::Level::INFO,
        "warn" | "warning" => tracing::Level::WARN,
        "error" | "dpanic" | "panic" | "fatal" => tracing::Level::ERROR,
        _ => return Err(ConfigError::usage(format!("unrecognized level: {text:?}"))),
    })
}

/// The members of `name=url,name=url,...`, ascending by ID.
fn initial_members(text: &str, token: &str) -> Result<Vec<InitialMember>, ConfigError> {
    let mut by_name: BTreeMap<&str, Vec<Url>> = BTreeMap::new();
    for part in flags::parts(text) {
        let Some((name, url)) = part.split_once('=').filter(|(name, url)| !name.is_empty() && !url.is_empty()) else {
            return Err(ConfigError::invalid(format!("--initial-cluster: empty URL or name given in {part:?}")));
        };
        by_name.entry(name).or_default().push(flags::parse_url(url.trim()).map_err(ConfigError::invalid)?);
    }
    let mut members: Vec<InitialMember> = Vec::new();
    for (name, mut peer_urls) in by_name {
        peer_urls.sort();
        let texts: Vec<String> = peer_urls.iter().map(Url::to_string).collect();
        let id = member_id(&texts, token, None);
        if let Some(other) = members.iter().find(|other| other.peer_urls.iter().any(|url| peer_urls.contains(url))) {
            let text = format!("duplicate URLs of {:?} and {name:?} in cluster config", other.name);
            return Err(ConfigError::invalid(text));
        }
        members.push(InitialMember { id, name: name.to_owned(), peer_urls });
    }
    members.sort_by_key(|member| member.id);
    Ok(members)
}

/// Whether these URLs lead to the same addresses: one list may have a name where the other has its address. (etcd)
pub(super) fn are_equal_once_resolved(urls: &[Url], others: &[Url]) -> bool {
    let port = |url: &Url| match url.address() {
        Address::Tcp { port, .. } => Some(*port),
        Address::Unix(_) => None,
    };
    let resolve = |url: &Url| -> Vec<SocketAddr> {
        match url.address() {
            Address::Tcp { host, port } => {
                (host.as_str(), *port).to_socket_addrs().map(Iterator::collect).unwrap_or_default()
            }
            Address::Unix(_) => vec![],
        }
    };
    let is_equal = |url: &Url, other: &Url| {
        // Names are looked up only if that can help.
        let may_be = url.is_secure() == other.is_secure() && port(url) == port(other);
        url == other || may_be && resolve(url).iter().any(|address| resolve(other).contains(address))
    };
    urls.len() == others.len() && urls.iter().all(|url| others.iter().any(|other| is_equal(url, other)))
}

/// This member's ID: its name must be in the cluster, with exactly the URLs it advertises.
fn own_member(cluster: &[InitialMember], name: &str, advertised: &[Url]) -> Result<NodeId, ConfigError> {
    let Some(own) = cluster.iter().find(|member| member.name == name) else {
        let names = cluster.iter().map(|member| member.name.as_str()).collect::<Vec<_>>().join(", ");
        let text = format!("couldn't find local name {name:?} in the initial cluster configuration, which has {names}");
        return Err(ConfigError::invalid(text));
    };
    if are_equal_once_resolved(&own.peer_urls, advertised) {
        return Ok(own.id);
    }
    let list = |urls: &[Url]| urls.iter().map(Url::to_string).collect::<Vec<_>>().join(",");
    if let Some(missing) = own.peer_urls.iter().find(|url| !advertised.contains(url)) {
        let text = format!(
            "--initial-cluster has {name}={missing} but missing from --initial-advertise-peer-urls={}",
            list(advertised)
        );
        return Err(ConfigError::invalid(text));
    }
    if let Some(missing) = advertised.iter().find(|url| !own.peer_urls.contains(url)) {
        let text = format!(
            "--initial-advertise-peer-urls has {missing} but missing from --initial-cluster={name}={}",
            list(&own.peer_urls)
        );
        return Err(ConfigError::invalid(text));
    }
    Ok(own.id)
}

#[cfg(test)]
mod tests;
