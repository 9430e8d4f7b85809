//! The flags of the proxy, and what they mean.

use std::path::PathBuf;
use std::time::Duration;

use quorate_etcd::pflag::{Args, Flag};
use quorate_system::fd_limits::ConnectionLimit;
use quorate_tls::{
    Acceptor, CipherSuites, Connector, Files, Options as TlsOptions, TlsError, TlsVersion, Trust, self_signed,
};

use super::members::{Advertised, Registry};
use super::upstream::Dial;
use crate::listener::{Security, Tuning};
use crate::proxy::StartError;
use crate::proxy::discovery::Discovered;

pub(super) const FLAGS: &[Flag] = &[
    Flag::string(
        "advertise-client-url",
        "127.0.0.1:23790",
        "where clients reach this proxy; empty: list the cluster's members",
    ),
    Flag::bool("auto-tls", "serve clients with a certificate made at the start"),
    Flag::string("cacert", "", "authorities that members must have their certificates from"),
    Flag::string("cert", "", "certificate shown to members"),
    Flag::string("cert-file", "", "certificate shown to clients"),
    Flag::string("client-crl-file", "", "list of revoked client certificates"),
    Flag::string("data-dir", "default.proxy", "directory for certificates made at the start"),
    Flag::bool("debug", "log more"),
    Flag::duration("dial-keepalive-time", "0s", "how often to ping members; 0 is never"),
    Flag::duration("dial-keepalive-timeout", "20s", "when to give up on a ping to a member"),
    Flag::string("discovery-srv", "", "domain whose SRV records name the endpoints"),
    Flag::string("discovery-srv-name", "", "suffix of the service's name in the SRV records"),
    Flag::bool("enable-pprof", "serve profiles at /debug/pprof/"),
    Flag::strings("endpoints", "127.0.0.1:2379", "members to connect to"),
    Flag::duration("endpoints-auto-sync-interval", "0s", "how often to ask the cluster for its members; 0 is never"),
    Flag::bool("experimental-enable-grpc-logging", "log every call"),
    Flag::string("experimental-leasing-prefix", "", "has no effect: linearizable reads always ask the cluster"),
    Flag::bool(
        "experimental-serializable-ordering",
        "never answer a serializable read with an older state than before",
    ),
    Flag::duration("grpc-keepalive-interval", "2h0m0s", "how often to ping silent clients; 0 is never"),
    Flag::duration("grpc-keepalive-min-time", "5s", "shortest time between two pings of a client"),
    Flag::duration("grpc-keepalive-timeout", "20s", "when to give up on a ping to a client"),
    Flag::bool("insecure-discovery", "take endpoints from SRV records without a TLS connection to each"),
    Flag::bool("insecure-skip-tls-verify", "do not verify members' certificates; for tests only"),
    Flag::string("key", "", "key of the certificate shown to members"),
    Flag::string("key-file", "", "key of the certificate shown to clients"),
    Flag::string("listen-addr", "127.0.0.1:23790", "address to listen on"),
    Flag::strings("listen-cipher-suites", "", "cipher suites for clients"),
    Flag::uint32("max-concurrent-streams", "4294967295", "most calls of a client at the same time"),
    Flag::int("max-recv-bytes", "2147483647", "largest message accepted from a member"),
    Flag::int("max-send-bytes", "1572864", "largest request sent to a member"),
    Flag::string("metrics-addr", "", "URL to serve metrics and health on, too"),
    Flag::string("namespace", "", "prefix of all keys that clients do not see"),
    Flag::bool("permit-without-stream", "ping members even while there are no calls"),
    Flag::string("resolver-prefix", "", "prefix of the keys under which proxies register; needs --resolver-ttl"),
    Flag::int("resolver-ttl", "0", "seconds until a stopped proxy is no longer registered"),
    Flag::uint("self-signed-cert-validity", "1", "years that a certificate made at the start is valid"),
    Flag::string("tls-max-version", "", "newest version of TLS for clients: TLS1.2 or TLS1.3"),
    Flag::string("tls-min-version", "TLS1.2", "oldest version of TLS for clients: TLS1.2 or TLS1.3"),
    Flag::string("trusted-ca-file", "", "authorities that clients must have their certificates from"),
];

/// A complete and consistent configuration.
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
    pub(super) orders_serializable: bool,
    pub(super) logs_calls: bool,
    pub(super) has_profiles: bool,
    /// To log once logging has started.
    pub(super) warnings: Vec<String>,
}

impl Options {
    /// With the endpoints that were `discovered`, if there are any.
    pub(super) fn new(flags: &Args, discovered: Vec<Discovered>) -> Result<Self, StartError> {
        let mut warnings = Vec::new();
        let acceptor = acceptor(flags, &mut warnings)?;
        if flags.bool("insecure-skip-tls-verify") {
            warnings.push("--insecure-skip-tls-verify: certificates of members are not verified".to_owned());
        }
        if !flags.string("experimental-leasing-prefix").is_empty() {
            warnings.push("--experimental-leasing-prefix has no effect: linearizable reads ask the cluster".to_owned());
        }
        let mut endpoints: Vec<String> = discovered.into_iter().map(|endpoint| endpoint.url).collect();
        if endpoints.is_empty() {
            endpoints = flags.strings("endpoints");
        }
        if endpoints.is_empty() {
            return Err(StartError::new("--endpoints is empty"));
        }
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
            orders_serializable: flags.bool("experimental-serializable-ordering"),
            logs_calls: flags.bool("experimental-enable-grpc-logging"),
            has_profiles: flags.bool("enable-pprof"),
            warnings,
        })
    }
}

/// `None` if the flag is 0.
fn interval(flags: &Args, name: &str) -> Option<Duration> {
    Some(flags.duration(name)).filter(|interval| !interval.is_zero())
}

/// A limit, or that of etcd's client library if the flag is 0 or less.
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
        warnings.push(format!("cipher suites that this server does not have are ignored: {}", missing.join(", ")));
    }
    let crl = Some(flags.string("client-crl-file")).filter(|path| !path.is_empty()).map(PathBuf::from);
    let options = TlsOptions { cipher_suites, crl, ..TlsOptions::versions(min, max) };
    let refuse = |error: TlsError| StartError::new(format!("failed to create TLS listener: {error}"));
    let mut files = files(flags, ["cert-file", "key-file", "trusted-ca-file"]);
    if files == Files::default() {
        if !flags.bool("auto-tls") {
            return Ok(None);
        }
        files = self_signed_files(flags)?;
    }
    Acceptor::with_options(&files, false, options).map(Some).map_err(refuse)
}

/// A certificate of the proxy's own making. (etcd: `--auto-tls`)
fn self_signed_files(flags: &Args) -> Result<Files, StartError> {
    let years = flags.uint("self-signed-cert-validity");
    let folder = PathBuf::from(flags.string("data-dir")).join("fixtures/proxy");
    let address = flags.string("listen-addr");
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']).to_owned();
    self_signed(&folder, &[host], years).map_err(|error| StartError::new(error.to_string()))
}

/// The address of a URL, and whether connections there have TLS.
fn metrics_addr(url: &str, acceptor: Option<Acceptor>) -> Result<Option<(String, Security)>, StartError> {
    let refuse = |why: &str| StartError::new(format!("--metrics-addr={url}: {why}"));
    match url.trim_end_matches('/').split_once("://") {
        None if url.is_empty() => Ok(None),
        Some(("http", address)) => Ok(Some((address.to_owned(), Security::new(None, true, false)))),
        Some(("https", address)) => match acceptor {
            Some(acceptor) => Ok(Some((address.to_owned(), Security::new(Some(acceptor), false, false)))),
            None => Err(refuse("needs --cert-file and --key-file")),
        },
        _ => Err(refuse("is no http or https URL")),
    }
}

fn dial(flags: &Args, endpoints: &[String]) -> Result<Dial, StartError> {
    let files = files(flags, ["cert", "key", "cacert"]);
    let skips_verify = flags.bool("insecure-skip-tls-verify");
    let refuse = |error: TlsError| StartError::new(error.to_string());
    // Members would take every client for the user that such a certificate names.
    if let Some(name) = files.common_name().map_err(refuse)? {
        let cert = flags.string("cert");
        return Err(StartError::new(format!("cert has non empty Common Name ({name}): {cert}")));
    }
    let is_secure = files != Files::default() || skips_verify;
    let connector = if is_secure || endpoints.iter().any(|endpoint| endpoint.starts_with("https://")) {
        let trust = if skips_verify { Trust::Anyone } else { Trust::Verified };
        Connector::new(&files, trust, TlsVersion::Tls12, TlsVersion::Tls13).map_err(refuse)?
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
