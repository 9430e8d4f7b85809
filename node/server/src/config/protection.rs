//! Refuses a configuration in which a setting that asks for protection has been ignored.
//!
//! The readers of the command line, the environment and the file report each setting that they skip. Skipping any other
//! setting causes only a warning.

use quorate_etcd::config_error::ConfigError;
use quorate_etcd::go;
use quorate_etcd::initial_cluster::parts;
use quorate_system::argv::closest;

use super::definition::{Flag, Kind};
use super::file;
use super::flags::Flags;
use super::table::{GROUPS, find};

/// The flags that ask for protection if they differ from their defaults.
const FLAGS: [&str; 31] = [
    "archive",
    "archive-ca-file",
    "audit-log",
    "auth-token",
    "auth-token-ttl",
    "auto-tls",
    "bcrypt-cost",
    "cert-file",
    "cipher-suites",
    "client-cert-allowed-cn",
    "client-cert-allowed-hostname",
    "client-cert-auth",
    "client-crl-file",
    "discovery-cacert",
    "discovery-cert",
    "discovery-insecure-transport",
    "discovery-key",
    "enable-grpc-gateway",
    "host-whitelist",
    "key-file",
    "peer-auto-tls",
    "peer-cert-allowed-cn",
    "peer-cert-allowed-hostname",
    "peer-cert-file",
    "peer-client-cert-auth",
    "peer-client-cert-file",
    "peer-crl-file",
    "peer-key-file",
    "peer-trusted-ca-file",
    "tls-min-version",
    "trusted-ca-file",
];

/// Parts of a name, without separators, that reveal which flag is meant: the one for clients, or the one for peers.
const TELLING_PARTS: [(&str, &str, &str); 15] = [
    ("allowedcn", "client-cert-allowed-cn", "peer-cert-allowed-cn"),
    ("allowedhost", "client-cert-allowed-hostname", "peer-cert-allowed-hostname"),
    ("auditlog", "audit-log", "audit-log"),
    ("autotls", "auto-tls", "peer-auto-tls"),
    ("certauth", "client-cert-auth", "peer-client-cert-auth"),
    ("ciphersuite", "cipher-suites", "cipher-suites"),
    ("clientauth", "client-cert-auth", "peer-client-cert-auth"),
    ("clientcafile", "trusted-ca-file", "peer-trusted-ca-file"),
    ("crlfile", "client-crl-file", "peer-crl-file"),
    ("hostallowlist", "host-whitelist", "host-whitelist"),
    ("mintls", "tls-min-version", "tls-min-version"),
    ("servercertfile", "cert-file", "peer-cert-file"),
    ("serverkeyfile", "key-file", "peer-key-file"),
    ("tlsmin", "tls-min-version", "tls-min-version"),
    ("trustedca", "trusted-ca-file", "peer-trusted-ca-file"),
];

/// A setting that was skipped, although it asks for protection.
#[derive(Debug)]
pub(super) struct Skipped {
    flag: &'static str,
    /// The value that the flag must have. `None` accepts any value.
    value: Option<String>,
    /// The setting and the reason, as the subject of a sentence.
    source: String,
}

impl Skipped {
    /// Describes the skipped setting `name`, which may be misspelt. Returns `None` unless it asks for protection.
    pub(super) fn new(name: &str, value: &str, source: String) -> Option<Self> {
        let flag = flag_meant(name).filter(|flag| FLAGS.contains(&flag.name))?;
        let is_value = match flag.kind {
            Kind::Bool => boolean(value).is_some(),
            // TLS 1.2 is the default minimum.
            _ if flag.name == "tls-min-version" => value.ends_with('3'),
            _ => !value.is_empty() && boolean(value) != Some(false),
        };
        // Scripts keep the files of etcd's clients in variables such as ETCD_CERTFILE, beside the server's own settings.
        let is_file_of_others = !name.replace('_', "-").eq_ignore_ascii_case(flag.name)
            && ["cert-file", "key-file", "ca-file"].iter().any(|ending| flag.name.ends_with(ending));
        (is_value && !is_same(flag, value, flag.default)).then(|| Self {
            flag: flag.name,
            value: (!is_file_of_others).then(|| value.to_owned()),
            source,
        })
    }
}

/// Fails if `flags` lack the value of a setting that was skipped.
pub(super) fn check(flags: &Flags) -> Result<(), ConfigError> {
    let is_met = |it: &&Skipped| match &it.value {
        Some(value) => find(it.flag).is_some_and(|flag| is_same(flag, value, flags.text(it.flag))),
        None => flags.differs_from_default(it.flag),
    };
    let Some(Skipped { flag, source, .. }) = flags.skipped.iter().find(|it| !is_met(it)) else { return Ok(()) };
    let remedy = match flags.is_file {
        true => format!("set {} once in the configuration file", file::key_of(flag)),
        false => format!("pass --{flag} once"),
    };
    Err(ConfigError::invalid(format!("{source} asks for protection, but would be ignored: remove it, and {remedy}")))
}

/// Returns the flag that `name` is, or is a misspelling of.
fn flag_meant(name: &str) -> Option<&'static Flag> {
    let name = name.to_ascii_lowercase().replace('_', "-");
    let letters = name.replace('-', "");
    let of_side = |client, peer| find(if letters.contains("peer") { peer } else { client });
    let misspelt = || {
        let names = GROUPS.iter().flat_map(|group| group.flags).map(|flag| flag.name);
        // A short name such as ETCD_CERT is only a part of a flag's name, and belongs to another program.
        closest(&name, names).filter(|meant| !meant.contains(&name) || meant.len() <= name.len() + 2).and_then(find)
    };
    // etcd 3.3 and older required client certificates with --ca-file and --peer-ca-file.
    if ["cafile", "peercafile"].contains(&letters.as_str()) {
        return of_side("trusted-ca-file", "peer-trusted-ca-file");
    }
    let telling = || TELLING_PARTS.iter().find(|(part, ..)| letters.contains(part)).and_then(|it| of_side(it.1, it.2));
    find(&name).or_else(telling).or_else(misspelt)
}

fn is_same(flag: &Flag, one: &str, other: &str) -> bool {
    if flag.kind == Kind::Bool { boolean(one) == boolean(other) } else { parts(one).eq(parts(other)) }
}

fn boolean(text: &str) -> Option<bool> {
    go::parse_bool(&file::yaml_boolean(text)).ok()
}

#[cfg(test)]
mod tests;
