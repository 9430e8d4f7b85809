//! Builds a [`MemberConfig`] from the values of the flags, and checks that they are consistent.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_core::format::codec;
use quorate_core::replica::AutoCompaction;
use quorate_etcd::config_error::ConfigError;
use quorate_member::service::cluster::cluster_id;
use quorate_member::url::Address;
use quorate_member::wire::Limits;
use quorate_system::fd_limits::ConnectionLimit;

use super::addresses::{Advertising, Listening};
use super::bootstrap::Bootstrap;
use super::{
    AuthToken, DefaultHost, MemberConfig, MemoryBudget, MemoryLimit, MigrationFlags, QUOTA_BYTES_DEFAULT, archive,
    flags, gates,
};
use crate::auth::JwtOptions;
use crate::flag_list::FlagList;
use crate::http::{BrowserAccess, DebugPages, HttpOptions};
use crate::listener::Tuning;
use crate::telemetry::activity::audit;
use crate::telemetry::logging::{LogFormat, LogOutput, Rotation};
use crate::telemetry::metrics::Detail;
use crate::telemetry::slow::SlowLimits;
use crate::telemetry::spans;

/// The longest election timeout etcd accepts.
const ELECTION_TIMEOUT_MS_MAX: u64 = 50_000;

impl MemberConfig {
    /// Checks the flags in a fixed order, and returns the first error.
    pub(super) fn from_flags(
        flags: &flags::Flags,
        has_data: bool,
        default_host: DefaultHost,
    ) -> Result<Self, ConfigError> {
        gates::check_dependencies(flags.text("feature-gates"))
            .map_err(|error| ConfigError::invalid(error.to_string()))?;
        let name = flags.text("name").to_owned();
        let (data_dir, wal_dir) = directories(flags);
        let listening = Listening::from_flags(flags)?;
        let (heartbeat_ms, election_ms) = (flags.uint("heartbeat-interval"), flags.uint("election-timeout"));
        check_timing(heartbeat_ms, election_ms)?;
        let mut warnings = Vec::new();
        let advertising = Advertising::from_flags(flags, &listening, default_host, &mut warnings);
        let bootstrap = Bootstrap::from_flags(flags, &name, &advertising.peer_urls, has_data)?;
        let log_level = level(flags.text("log-level"))?;
        let (client_tls, peer_tls) = listening.tls(flags, &data_dir)?;
        let archive = archive::options(flags, &mut warnings)?;
        Ok(Self {
            name,
            data_dir,
            wal_dir,
            is_unsafe_without_fsync: flags.bool("unsafe-no-fsync"),
            locks_memory: flags.bool("memory-mlock"),
            defragment_threshold_bytes: Some(flags.uint("bootstrap-defrag-threshold-megabytes"))
                .filter(|megabytes| *megabytes > 0)
                .map(|megabytes| megabytes.saturating_mul(1 << 20)),
            listen_client_urls: listening.client_urls,
            listen_client_http_urls: listening.http_urls,
            listen_metrics_urls: listening.metrics_urls,
            listen_peer_urls: listening.peer_urls,
            advertise_client_urls: advertising.client_urls,
            advertise_peer_urls: advertising.peer_urls,
            has_default_peer_url: !flags.differs_from_default("initial-advertise-peer-urls"),
            default_host: advertising.default_host,
            cluster: cluster_id(bootstrap.members.iter().map(|member| member.id)),
            initial_cluster: bootstrap.members,
            initial_cluster_token: bootstrap.token,
            discovery: bootstrap.discovery,
            member: bootstrap.member,
            state: bootstrap.state,
            awaits_restore: flags.bool("await-restore"),
            has_found_history: false,
            rejoins: false,
            running: None,
            leader_priority: flags.uint("leader-priority"),
            begins_with_majority: flags.bool("initial-cluster-majority"),
            forces_new_cluster: flags.bool("force-new-cluster"),
            forced_bump: Some("force-new-cluster-bump-revision")
                .filter(|name| flags.is_set(name))
                .map(|name| flags.uint(name)),
            strict_reconfig_check: flags.bool("strict-reconfig-check"),
            learners_max: u32::try_from(flags.int("max-learners").max(0)).unwrap_or(u32::MAX),
            heartbeat: Duration::from_millis(heartbeat_ms),
            election_timeout: Duration::from_millis(election_ms),
            snapshot_count: zero_as(flags.uint("snapshot-count"), SNAPSHOT_COUNT),
            catchup_entries: flags.uint("snapshot-catchup-entries"),
            quota_bytes: quota_bytes(flags.int("quota-backend-bytes")),
            auto_compaction: auto_compaction(
                flags.text("auto-compaction-mode"),
                flags.text("auto-compaction-retention"),
            )?,
            scrub_interval: zero_as(flags.duration("corrupt-check-time"), SCRUB_INTERVAL),
            limits: limits(flags),
            auth_token: auth_token(flags, &mut warnings)?,
            auth_token_ttl: Duration::from_secs(zero_as(flags.uint("auth-token-ttl"), AUTH_TOKEN_TTL)),
            bcrypt_cost: bcrypt_cost(flags.uint("bcrypt-cost"))?,
            progress_interval: progress_interval(flags.duration("watch-progress-notify-interval")),
            slow: slow_limits(flags),
            // As in etcd, any other value means `basic`.
            metrics: if flags.text("metrics") == "extensive" { Detail::Extensive } else { Detail::Basic },
            spans: spans(flags)?,
            plain: http_options(flags, log_level),
            reuses_ports: flags.bool("socket-reuse-port"),
            tuning: tuning(flags),
            client_tls,
            peer_tls,
            budget: MemoryBudget::from_flags(flags),
            memory_limit: MemoryLimit::from_flags(flags),
            has_console: flags.bool("enable-console"),
            has_v2: flags.bool("enable-v2"),
            audit: audit_options(flags)?,
            archive,
            migration: MigrationFlags {
                forbids_unplanned_switch: flags.bool("forbid-unplanned-switch"),
                learner_serves_all: flags.bool("learner-serves-all"),
            },
            peer_source: peer_source(flags),
            log_level,
            log_format: log_format(flags)?,
            log_outputs: log_outputs(flags)?,
            config_file: None,
            flags: FlagList::default(),
            warnings,
        })
    }
}

/// Returns the data directory, and the directory of the write-ahead log if it is outside.
pub(super) fn directories(flags: &flags::Flags) -> (PathBuf, Option<PathBuf>) {
    let data_dir = match flags.text("data-dir") {
        "" => PathBuf::from(format!("{}.etcd", flags.text("name"))),
        dir => PathBuf::from(dir),
    };
    (data_dir, Some(PathBuf::from(flags.text("wal-dir"))).filter(|path| path != Path::new("")))
}

/// The upper limit of `--max-request-bytes`. A request can grow 2.5 times when it is encoded as a log entry (the worst
/// case is a transaction of tiny reads), and the message that carries the entry needs some room too.
pub(super) const REQUEST_BYTES_MAX: u64 = codec::MESSAGE_BYTES_MAX as u64 / 3;

/// The value of `--snapshot-count` if it is 0, which selects the default in etcd. With a count as low as 10,000, all
/// members of a busy cluster would flush their state at the same moment, which delays clients.
const SNAPSHOT_COUNT: u64 = 100_000;

/// The value of `--auth-token-ttl` if it is 0, in seconds.
const AUTH_TOKEN_TTL: u64 = 300;

/// The bcrypt cost that replaces an invalid one, as in etcd.
pub(super) const BCRYPT_COST: u32 = 10;

/// Returns `default` if `value` is 0, as etcd does for many flags.
fn zero_as<T: Default + PartialEq>(value: T, default: T) -> T {
    if value == T::default() { default } else { value }
}

/// Returns the storage quota. A negative number of `bytes` turns it off.
fn quota_bytes(bytes: i64) -> Option<u64> {
    u64::try_from(bytes).ok().map(|bytes| zero_as(bytes, QUOTA_BYTES_DEFAULT))
}

fn limits(flags: &flags::Flags) -> Limits {
    Limits {
        request_bytes_max: flags.uint("max-request-bytes").min(REQUEST_BYTES_MAX),
        txn_ops_max: u32::try_from(flags.uint("max-txn-ops")).unwrap_or(u32::MAX),
    }
}

fn auth_token(flags: &flags::Flags, warnings: &mut Vec<String>) -> Result<AuthToken, ConfigError> {
    let (token, ttl) = (parse_auth_token(flags.text("auth-token"))?, flags.uint("auth-token-ttl"));
    if let AuthToken::Jwt(options) = &token {
        if ![0, AUTH_TOKEN_TTL].contains(&ttl) && ttl < options.ttl.as_secs() {
            let text = format!("--auth-token-ttl does not limit a JWT: set ttl={ttl}s in --auth-token");
            return Err(ConfigError::invalid(text));
        }
        warnings
            .extend(options.unknown.iter().map(|name| format!("ignoring the unknown option {name:?} of --auth-token")));
    }
    Ok(token)
}

fn parse_auth_token(text: &str) -> Result<AuthToken, ConfigError> {
    match text {
        "" => Ok(AuthToken::None),
        "simple" => Ok(AuthToken::Simple),
        other => {
            let options =
                other.strip_prefix("jwt,").ok_or_else(|| ConfigError::invalid("auth: invalid auth options"))?;
            let options = JwtOptions::parse(options, |text| flags::parse_duration(text).ok());
            options.map(AuthToken::Jwt).map_err(ConfigError::invalid)
        }
    }
}

/// Returns how long a token lasts with these values of `--auth-token` and `--auth-token-ttl`, or `None` if `token` is invalid.
pub(super) fn token_lifetime(token: &str, ttl: u64) -> Option<Duration> {
    Some(match parse_auth_token(token).ok()? {
        AuthToken::None => Duration::ZERO,
        AuthToken::Simple => Duration::from_secs(zero_as(ttl, AUTH_TOKEN_TTL)),
        AuthToken::Jwt(options) => options.ttl,
    })
}

fn bcrypt_cost(cost: u64) -> Result<u32, ConfigError> {
    match u32::try_from(cost) {
        Ok(..4) => Ok(BCRYPT_COST),
        Ok(cost @ ..=31) => Ok(cost),
        _ => Err(ConfigError::invalid("--bcrypt-cost can be at most 31")),
    }
}

fn progress_interval(interval: Duration) -> Duration {
    zero_as(interval, Duration::from_secs(600)).max(Duration::from_millis(100))
}

fn slow_limits(flags: &flags::Flags) -> SlowLimits {
    SlowLimits {
        apply: flags.duration("warning-apply-duration"),
        request: zero_as(flags.duration("warning-unary-request-duration"), Duration::from_millis(300)),
    }
}

fn http_options(flags: &flags::Flags, log_level: tracing::Level) -> HttpOptions {
    HttpOptions {
        has_gateway: flags.bool("enable-grpc-gateway"),
        debug_pages: DebugPages {
            has_profiles: flags.bool("enable-pprof") || log_level == tracing::Level::DEBUG,
            has_traces: log_level == tracing::Level::DEBUG,
        },
        browser_access: BrowserAccess { origins: flags.list("cors"), hosts: flags.list("host-whitelist") },
    }
}

fn tuning(flags: &flags::Flags) -> Tuning {
    Tuning {
        streams_max: match flags.uint("max-concurrent-streams") {
            0 => u32::MAX, // As in grpc-go, 0 means no limit.
            streams => u32::try_from(streams).expect("the flag has 32 bits"),
        },
        ping_interval: Some(flags.duration("grpc-keepalive-interval"))
            .filter(|it| !it.is_zero() && !flags.duration("grpc-keepalive-timeout").is_zero()),
        ping_timeout: flags.duration("grpc-keepalive-timeout"),
        client_ping_min: Some(flags.duration("grpc-keepalive-min-time")),
        limit: ConnectionLimit::Clients,
    }
}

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

/// Parses the automatic compaction flags. (etcd: parseCompactionRetention)
///
/// A plain number counts hours in periodic mode, and revisions in revision mode. Any other value is a duration. In
/// revision mode, its number of nanoseconds is used as the number of revisions.
fn auto_compaction(mode: &str, retention: &str) -> Result<Option<AutoCompaction>, ConfigError> {
    let retention = if retention.is_empty() { "0" } else { retention };
    let is_periodic = match mode {
        "periodic" => true,
        "revision" => false,
        // etcd 3.4 and 3.5 accept an empty mode, and then never compact.
        "" if retention.parse::<u64>().is_ok() => return Ok(None),
        "" => return Err(ConfigError::invalid("undefined auto-compaction-mode")),
        other => return Err(ConfigError::invalid(format!("unknown auto-compaction-mode {other:?}"))),
    };
    let wrong = |why: flags::ValueError| ConfigError::invalid(format!("error parsing CompactionRetention: {why}"));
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

/// Returns the tracing options, or `None` without `--enable-distributed-tracing`.
fn spans(flags: &flags::Flags) -> Result<Option<spans::Options>, ConfigError> {
    if !flags.bool("enable-distributed-tracing") {
        return Ok(None);
    }
    if flags.text("distributed-tracing-address").contains('@') {
        return Err(ConfigError::invalid("--distributed-tracing-address takes no credentials: pass only HOST:PORT"));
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

/// Returns the first advertised peer address that other machines can reach, if the gate is on. (etcd: InferLocalAddr)
fn peer_source(flags: &flags::Flags) -> Option<IpAddr> {
    if !gates::is_on(flags.text("feature-gates"), gates::LOCAL_ADDRESS) {
        return None;
    }
    flags.urls("initial-advertise-peer-urls").iter().find_map(|url| match url.address() {
        Address::Tcp { host, .. } => host.parse().ok().filter(|ip: &IpAddr| !ip.is_loopback() && !ip.is_unspecified()),
        Address::Unix(_) => None,
    })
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

fn log_format(flags: &flags::Flags) -> Result<Option<LogFormat>, ConfigError> {
    match flags.text("log-format") {
        text if text.is_empty() || !flags.is_set("log-format") => Ok(None),
        "json" => Ok(Some(LogFormat::Json)),
        "console" => Ok(Some(LogFormat::Console)),
        other => Err(ConfigError::invalid(format!("unknown log format: {other:?}"))),
    }
}

fn log_outputs(flags: &flags::Flags) -> Result<Vec<LogOutput>, ConfigError> {
    let rotation = flags.bool("enable-log-rotation").then(|| flags.text("log-rotation-config-json"));
    LogOutput::parse(&flags.list("log-outputs"), rotation).map_err(ConfigError::invalid)
}

fn audit_options(flags: &flags::Flags) -> Result<Option<audit::Options>, ConfigError> {
    let rotation = Rotation::parse(flags.text("audit-log-rotation-config-json"))
        .map_err(|error| ConfigError::invalid(format!("--audit-log-rotation-config-json: {error}")))?;
    match flags.text("audit-log") {
        "" if flags.differs_from_default("audit-log-rotation-config-json") => {
            Err(ConfigError::invalid("--audit-log-rotation-config-json needs --audit-log, or nothing is audited"))
        }
        "" => Ok(None),
        "-" | "stdout" | "stderr" => Err(ConfigError::invalid("--audit-log takes a path, such as /dev/stdout")),
        path => Ok(Some(audit::Options { path: path.into(), rotation })),
    }
}
