//! Why an endpoint cannot be used, in words for people.

use std::convert::Infallible;
use std::fmt;
use std::time::Duration;

use quorate_tls::{Connector, Files, TlsVersion, Trust};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::client::Config;
use crate::connection::{Channel, Pings};
use crate::{terminal, web};

/// The error of a connection that was not established within the dial timeout, in Go's words.
const TIMED_OUT: &str = "i/o timeout";

/// Why an endpoint cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    /// In a word for programs: `unreachable`, `certificate`, `tls` or `access`.
    pub kind: &'static str,
    /// What follows the endpoint in a sentence.
    pub problem: String,
    /// What to do about it.
    pub advice: String,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.problem, self.advice)
    }
}

impl Cause {
    fn new(kind: &'static str, problem: impl Into<String>, advice: impl Into<String>) -> Self {
        Self { kind, problem: problem.into(), advice: advice.into() }
    }

    /// What `error` of a connection or a call means.
    pub fn of(error: &str) -> Self {
        let advice = "check the address, and the server's log";
        let unknown = || Self::new("unreachable", format!("does not answer: {}", innermost(error)), advice);
        Self::known(error).unwrap_or_else(unknown)
    }

    /// The same, for errors that are known.
    pub fn known(error: &str) -> Option<Self> {
        let after = |text: &str| error.split_once(text).map(|(_, rest)| rest.trim_end_matches('"').to_owned());
        let certificate = |problem: String, advice: &str| Some(Self::new("certificate", problem, advice));
        if let Some(end) = after("has expired or is not yet valid: valid until ") {
            return certificate(format!("has a certificate that expired at {end}"), "renew it");
        }
        if let Some(begin) = after("has expired or is not yet valid: valid from ") {
            return certificate(format!("has a certificate that is valid only from {begin} on"), "compare the clocks");
        }
        if let Some(names) = after("x509: certificate is valid for ") {
            let advice = "use an address that the certificate names, or make one for this address";
            return certificate(format!("has a certificate for {names}"), advice);
        }
        let known = KNOWN.iter().find(|(texts, ..)| texts.iter().any(|text| error.contains(text)));
        if let Some((_, kind, problem, advice)) = known {
            return Some(Self::new(kind, *problem, *advice));
        }
        let why = after("failed to verify certificate: ")?;
        certificate(format!("has a certificate that is refused: {why}"), "renew it")
    }
}

/// Texts in errors, and what each means: kind, problem, advice. The first that is found counts.
const KNOWN: &[(&[&str], &str, &str, &str)] = &[
    (
        &["signed by unknown authority"],
        "certificate",
        "has a certificate from an authority that is not trusted here",
        "give the authority's certificate with --cacert",
    ),
    (
        &["CertificateRequired", "certificate required", "didn't provide a certificate"],
        "access",
        "demands a certificate of its clients",
        "give one with --cert and --key",
    ),
    (
        &["CertificateExpired", "expired certificate"],
        "access",
        "refuses the certificate of --cert, which has expired",
        "renew it",
    ),
    (
        &["BadCertificate", "bad certificate", "UnknownCA", "unknown certificate authority"],
        "access",
        "does not accept this client's certificate, or that it has none",
        "give one from an authority that the server trusts with --cert and --key",
    ),
    (
        &["does not look like a TLS handshake"],
        "tls",
        "serves without TLS",
        "use http://, and no flags for certificates",
    ),
    (&["user name is empty"], "access", "has authentication enabled", "say who you are with --user NAME"),
    (&["invalid user ID or password"], "access", "refuses the user or the password", "check --user and --password"),
    (&["etcdserver: permission denied"], "access", "does not allow this to the user", "ask as --user root"),
    (&["invalid auth token"], "access", "refuses the token", "get another one for --auth-jwt-token"),
    (&["onnection refused"], "unreachable", "refuses connections", "start the server, or correct the address"),
    (
        &["failed to lookup", "no such host"],
        "unreachable",
        "has a host name that nobody knows",
        "correct the name, or tell it to the name servers",
    ),
    (&["missing port in address"], "unreachable", "is an address without a port", "add it: usually it is 2379"),
    (
        &["404 Not Found"],
        "unreachable",
        "is a port that serves no clients of etcd",
        "use the port of --listen-client-urls, usually 2379",
    ),
    (
        &["i/o timeout", "timed out", "deadline", "Timeout expired"],
        "unreachable",
        "does not answer",
        "check the address, and the network to it",
    ),
];

/// The part of an error that says most, without what only programmers know.
fn innermost(error: &str) -> &str {
    let error = error.rsplit_once("desc = ").map_or(error, |(_, text)| text).trim_matches('"');
    let error = ["transport: Error while dialing: ", "error reading server preface: "]
        .into_iter()
        .fold(error, |error, prefix| error.strip_prefix(prefix).unwrap_or(error));
    error.split_once(" (os error ").map_or(error, |(text, _)| text)
}

/// Connects to `endpoint` once.
///
/// # Errors
/// Why that is not possible. A refused connection is known at once.
pub async fn probe(config: &Config, endpoint: &str) -> Result<(), Cause> {
    /// The alert in which a server says what it has against a certificate may get lost as it closes the connection.
    const TRIES: usize = 3;
    let is_secure = config.target(endpoint).is_ok_and(|(url, _)| url.scheme_str() == Some("https"));
    let mut error = String::new();
    for _ in 0..TRIES {
        match connect(config, endpoint).await {
            Ok(()) => return Ok(()),
            Err(new) => error = new,
        }
        if !is_secure || !is_cut(&error) {
            break;
        }
    }
    match is_secure {
        true if is_cut(&error) => Err(Cause::new(
            "access",
            "closes connections at once, as for a certificate that it refuses",
            "check --cert and --key; its log says why",
        )),
        // What a server with TLS does with a connection without differs, and says little.
        false if is_cut(&error) && speaks_tls(config, endpoint).await => {
            Err(Cause::new("tls", "demands TLS", "use https://, and --cacert with the file of its authority"))
        }
        _ if error == TIMED_OUT && is_alive(config, endpoint).await => Err(Cause::new(
            "unreachable",
            "is starting, and has not caught up with a leader yet",
            "start a majority of the members; its log and /health say what it waits for",
        )),
        _ => Err(Cause::of(&error)),
    }
}

/// Whether the connection was there and then broke, for no reason that the server told.
fn is_cut(error: &str) -> bool {
    error.contains("server preface") && !error.contains("alert")
}

async fn connect(config: &Config, endpoint: &str) -> Result<(), String> {
    let (url, connector) = config.target(endpoint)?;
    let pings = Pings { interval: config.keepalive_time, timeout: config.keepalive_timeout };
    let opened = timeout(config.dial_timeout, Channel::open(connector, url, pings)).await;
    opened.map_err(|_| TIMED_OUT.to_owned())?.map(drop)
}

/// Whether the server at `endpoint` answers `/livez`. A starting member does, although it withholds the handshake of gRPC.
async fn is_alive(config: &Config, endpoint: &str) -> bool {
    let limit = config.dial_timeout.min(Duration::from_millis(500));
    timeout(limit, web::fetch(config, endpoint, "/livez")).await.is_ok_and(|page| page.is_ok())
}

/// Whether the server at `endpoint`, which is one without TLS, answers as one with TLS does.
async fn speaks_tls(config: &Config, endpoint: &str) -> bool {
    let Ok(connector) = Connector::new(&Files::default(), Trust::Anyone, TlsVersion::Tls12, TlsVersion::Tls13) else {
        return false;
    };
    let endpoint = match endpoint.trim().strip_prefix("unix:") {
        Some(path) => format!("unixs:{path}"),
        None => endpoint.trim().trim_start_matches("http://").to_owned(),
    };
    let secure = Config { connector, is_secure: true, ..config.clone() };
    match connect(&secure, &endpoint).await {
        Ok(()) => true,
        // It may want a certificate.
        Err(error) => error.contains("alert") || error.contains("remote error: tls"),
    }
}

/// The endpoints of `config` that cannot be used, and why.
pub async fn probe_all(config: &Config) -> Vec<(String, Cause)> {
    let mut probes = JoinSet::new();
    for endpoint in config.endpoints.clone() {
        let config = config.clone();
        probes.spawn(async move { probe(&config, &endpoint).await.err().map(|cause| (endpoint, cause)) });
    }
    let mut found: Vec<_> = probes.join_all().await.into_iter().flatten().collect();
    found.sort_by(|(a, _), (b, _)| a.cmp(b));
    found
}

/// Why none of the endpoints of `config` can be used; `None` if one can.
pub async fn why_none(config: &Config) -> Option<String> {
    let causes = probe_all(config).await;
    let causes = Some(causes).filter(|causes| causes.len() == config.endpoints.len())?;
    let texts: Vec<String> = causes.iter().map(|(endpoint, cause)| format!("{endpoint} {cause}")).collect();
    Some(texts.join("; "))
}

/// For a command that waits for its endpoints as long as it takes: tells why none can be used, if that is so after a moment.
/// Never ends.
pub async fn tell_why_waiting(config: &Config, tell: impl Fn(&str)) -> Infallible {
    const MOMENT: Duration = Duration::from_secs(1);
    if terminal::is_enabled() {
        tokio::time::sleep(MOMENT).await;
        if let Some(why) = why_none(config).await {
            tell(&format!("Waiting: {why}."));
        }
    }
    std::future::pending().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_connections_have_causes() {
        let dialing =
            |why: &str| Cause::of(&format!("connection error: desc = \"transport: Error while dialing: {why}\""));
        let x509 = |why: &str| dialing(&format!("tls: failed to verify certificate: x509: {why}"));
        let of = |cause: Cause| (cause.kind, cause.problem);
        for (cause, kind, problem) in [
            (dialing("Connection refused (os error 111)"), "unreachable", "refuses connections"),
            (dialing("i/o timeout"), "unreachable", "does not answer"),
            (
                x509("certificate has expired or is not yet valid: valid until 2021-01-01T00:00:00Z"),
                "certificate",
                "has a certificate that expired at 2021-01-01T00:00:00Z",
            ),
            (
                x509("certificate is valid for a.example, not 127.0.0.1"),
                "certificate",
                "has a certificate for a.example, not 127.0.0.1",
            ),
            (dialing("No route to host (os error 113)"), "unreachable", "does not answer: No route to host"),
            (Cause::of("etcdserver: user name is empty"), "access", "has authentication enabled"),
        ] {
            assert_eq!(of(cause), (kind, problem.to_owned()));
        }
    }
}
