//! Builds the gRPC proxy's configuration from its flags, which `proxy/flag_tables.rs` defines.

use std::path::PathBuf;
use std::time::Duration;

use quorate_etcd::pflag::Args;
use quorate_system::fd_limits::ConnectionLimit;
use quorate_tls::{
    Acceptor, CipherSuites, Connector, Files, Options as TlsOptions, TlsError, TlsVersion, Trust, self_signed,
};

use super::members::{Advertised, Registry};
use crate::config::{MemoryBudget, MemoryLimit, is_loopback};
use crate::listener::{Security, Tuning};
use crate::proxy::StartError;
use crate::proxy::connection::Dial;
use crate::proxy::discovery::Discovered;

/// The validated configuration of the gRPC proxy.
pub(super) struct Options {
    pub(super) listen_addr: String,
    pub(super) security: Security,
    pub(super) tuning: Tuning,
    pub(super) metrics_addr: Option<(String, Security)>,
    pub(super) endpoints: Vec<String>,
    pub(super) sync_interval: Option<Duration>,
    pub(super) dial: Dial,
    pub(super) namespace: String,
    pub(super) advertised: Option<Advertised>,
    pub(super) send_bytes_max: usize,
    pub(super) recv_bytes_max: usize,
    pub(super) budget_bytes: u64,
    /// The memory from which the limits for connections, streams and watchers follow.
    pub(super) memory_bytes: u64,
    pub(super) orders_serializable: bool,
    pub(super) logs_calls: bool,
    pub(super) has_profiles: bool,
    /// Warnings to log once logging has started.
    pub(super) warnings: Vec<String>,
}

impl Options {
    /// Validates `flags`. If any endpoints were `discovered`, they replace `--endpoints`.
    pub(super) fn new(flags: &Args, discovered: Vec<Discovered>) -> Result<Self, StartError> {
        let mut warnings = Vec::new();
        let acceptor = acceptor(flags, &mut warnings)?;
        if flags.bool("insecure-skip-tls-verify") {
            warnings.push("--insecure-skip-tls-verify is set: the members' certificates are not verified".to_owned());
        }
        if !flags.string("experimental-leasing-prefix").is_empty() {
            warnings.push(
                "--experimental-leasing-prefix has no effect: every linearizable read is forwarded to a member"
                    .to_owned(),
            );
        }
        let mut endpoints: Vec<String> = discovered.into_iter().map(|endpoint| endpoint.url).collect();
        if endpoints.is_empty() {
            endpoints = flags.strings("endpoints");
        }
        if endpoints.is_empty() {
            return Err(StartError::new("--endpoints is empty"));
        }
        let budget = MemoryBudget::new(flags.uint("memory-budget-bytes"));
        let memory_limit = MemoryLimit(flags.uint("memory-limit-bytes"));
        budget.check().and(memory_limit.check()).map_err(|error| StartError::new(error.to_string()))?;
        Ok(Self {
            listen_addr: flags.string("listen-addr").to_owned(),
            security: Security::new(acceptor.clone(), acceptor.is_none(), false),
            tuning: Tuning {
                streams_max: u32::try_from(flags.uint("max-concurrent-streams"))
                    .ok()
                    .filter(|&streams| streams > 0)
                    .unwrap_or(u32::MAX),
                ping_interval: interval(flags, "grpc-keepalive-interval")
                    .filter(|_| interval(flags, "grpc-keepalive-timeout").is_some()),
                ping_timeout: flags.duration("grpc-keepalive-timeout"),
                client_ping_min: interval(flags, "grpc-keepalive-min-time"),
                limit: ConnectionLimit::Clients,
            },
            metrics_addr: metrics_addr(flags.string("metrics-addr"), acceptor)?,
            dial: dial(flags, &endpoints)?,
            endpoints,
            sync_interval: interval(flags, "endpoints-auto-sync-interval"),
            namespace: flags.string("namespace").to_owned(),
            advertised: advertised(flags)?,
            send_bytes_max: bytes(flags, "max-send-bytes", 2 << 20),
            recv_bytes_max: bytes(flags, "max-recv-bytes", i32::MAX as usize),
            budget_bytes: budget.bytes(),
            memory_bytes: memory_limit.bytes(),
            orders_serializable: flags.bool("experimental-serializable-ordering"),
            logs_calls: flags.bool("experimental-enable-grpc-logging"),
            has_profiles: flags.bool("enable-pprof"),
            warnings,
        })
    }
}

/// Returns the value of a duration flag, or `None` if it is 0.
fn interval(flags: &Args, name: &str) -> Option<Duration> {
    Some(flags.duration(name)).filter(|interval| !interval.is_zero())
}

/// Returns the value of a size flag. If it is 0 or negative, returns `default`, the limit of etcd's client library.
fn bytes(flags: &Args, name: &str, default: usize) -> usize {
    usize::try_from(flags.int(name)).ok().filter(|&bytes| bytes > 0).unwrap_or(default)
}

fn files(flags: &Args, [cert, key, ca]: [&str; 3]) -> Files {
    let path = |name| Some(flags.string(name)).filter(|path| !path.is_empty()).map(PathBuf::from);
    Files { cert: path(cert), key: path(key), trusted_ca: path(ca) }
}

fn acceptor(flags: &Args, warnings: &mut Vec<String>) -> Result<Option<Acceptor>, StartError> {
    if flags.bool("auto-tls") && flags.uint("self-signed-cert-validity") == 0 {
        return Err(StartError::new("selfSignedCertValidity is invalid,it should be greater than 0"));
    }
    let version = |name: &str, default| match flags.string(name) {
        "" => Ok(default),
        text => TlsVersion::parse(text).ok_or_else(|| {
            let text = format!("{name} is invalid: unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)");
            StartError::new(text)
        }),
    };
    let (min, max) = (version("tls-min-version", TlsVersion::Tls12)?, version("tls-max-version", TlsVersion::Tls13)?);
    if min > max {
        let (min, max) = (flags.string("tls-min-version"), flags.string("tls-max-version"));
        return Err(StartError::new(format!("min version ({min}) is greater than max version ({max})")));
    }
    let suites = flags.strings("listen-cipher-suites");
    if min == TlsVersion::Tls13 && !suites.is_empty() {
        return Err(StartError::new("cipher suites cannot be configured when only TLS1.3 is enabled"));
    }
    let (cipher_suites, missing) = CipherSuites::parse(&suites).map_err(StartError::new)?;
    if !missing.is_empty() {
        warnings.push(format!("ignoring unsupported cipher suites: {}", missing.join(", ")));
    }
    let crl = Some(flags.string("client-crl-file")).filter(|path| !path.is_empty()).map(PathBuf::from);
    if crl.is_some() && flags.string("trusted-ca-file").is_empty() {
        return Err(StartError::new(
            "--client-crl-file needs --trusted-ca-file, because clients are otherwise not verified",
        ));
    }
    let options = TlsOptions { cipher_suites, crl, ..TlsOptions::versions(min, max) };
    let refuse = |error: TlsError| StartError::new(format!("failed to create TLS listener: {error}"));
    let mut files = files(flags, ["cert-file", "key-file", "trusted-ca-file"]);
    if files == Files::default() {
        if !flags.bool("auto-tls") {
            if min == TlsVersion::Tls13 && !is_loopback(listen_host(flags)) {
                return Err(StartError::new("--tls-min-version needs --cert-file and --key-file, or --auto-tls"));
            }
            return Ok(None);
        }
        files = self_signed_files(flags)?;
    }
    Acceptor::new(&files, false, options).map(Some).map_err(refuse)
}

/// Returns the files of the self-signed certificate for `--auto-tls`, and generates them if necessary.
fn self_signed_files(flags: &Args) -> Result<Files, StartError> {
    let years = flags.uint("self-signed-cert-validity");
    let directory = PathBuf::from(flags.string("data-dir")).join("fixtures/proxy");
    self_signed(&directory, &[listen_host(flags).to_owned()], years).map_err(|error| StartError::new(error.to_string()))
}

fn listen_host(flags: &Args) -> &str {
    let address = flags.string("listen-addr");
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Parses `--metrics-addr` into a listen address and its TLS settings. Returns `None` if the flag is empty.
fn metrics_addr(url: &str, acceptor: Option<Acceptor>) -> Result<Option<(String, Security)>, StartError> {
    let refuse = |why: &str| StartError::new(format!("--metrics-addr={url}: {why}"));
    match url.trim_end_matches('/').split_once("://") {
        None if url.is_empty() => Ok(None),
        Some(("http", address)) => Ok(Some((address.to_owned(), Security::new(None, true, false)))),
        Some(("https", address)) => match acceptor {
            Some(acceptor) => Ok(Some((address.to_owned(), Security::new(Some(acceptor), false, false)))),
            None => Err(refuse("an https URL requires --cert-file and --key-file")),
        },
        _ => Err(refuse("must be an http or https URL")),
    }
}

fn dial(flags: &Args, endpoints: &[String]) -> Result<Dial, StartError> {
    let files = files(flags, ["cert", "key", "cacert"]);
    let skips_verify = flags.bool("insecure-skip-tls-verify");
    let refuse = |error: TlsError| StartError::new(error.to_string());
    // The connector refuses a common name too, but not in etcd's exact words.
    if let Some(name) = files.common_name().map_err(refuse)? {
        let cert = flags.string("cert");
        return Err(StartError::new(format!("cert has non empty Common Name ({name}): {cert}")));
    }
    let is_secure = files != Files::default() || skips_verify;
    if let Some(endpoint) = endpoints.iter().find(|endpoint| is_secure && endpoint.starts_with("http://")) {
        let text = format!(
            "the TLS flags for members have no effect on {endpoint}: use https:// in --endpoints, or remove them"
        );
        return Err(StartError::new(text));
    }
    let connector = if is_secure || endpoints.iter().any(|endpoint| endpoint.starts_with("https://")) {
        let trust = if skips_verify { Trust::Anyone } else { Trust::Verified };
        Connector::for_proxy(&files, trust).map_err(refuse)?
    } else {
        Connector::plain()
    };
    Ok(Dial {
        connector,
        is_secure,
        ping_interval: interval(flags, "dial-keepalive-time"),
        ping_timeout: interval(flags, "dial-keepalive-timeout").unwrap_or(Duration::from_secs(20)),
        pings_idle: flags.bool("permit-without-stream"),
    })
}

fn advertised(flags: &Args) -> Result<Option<Advertised>, StartError> {
    let (url, prefix, ttl) =
        (flags.string("advertise-client-url"), flags.string("resolver-prefix"), flags.int("resolver-ttl"));
    if !prefix.is_empty() && ttl < 1 {
        return Err(StartError::new(format!("invalid resolver-ttl {ttl}")));
    }
    if prefix.is_empty() && ttl > 0 {
        return Err(StartError::new(format!("invalid resolver-prefix {prefix:?}")));
    }
    if !prefix.is_empty() && url.is_empty() {
        return Err(StartError::new(format!("invalid advertise-client-url {url:?}")));
    }
    let registry = (!prefix.is_empty()).then(|| Registry { prefix: prefix.to_owned(), ttl });
    Ok((!url.is_empty()).then(|| Advertised { url: url.to_owned(), registry }))
}
