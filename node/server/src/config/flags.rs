//! etcd's command line: Go's flag syntax, every flag that etcd 3.7 knows, and what this server does with each.
//! The flags that only older versions know are in `config/legacy.rs`.
//!
//! # How to add a flag
//! 1. Add a line to [`FLAGS`], in alphabetical order, with its kind and etcd's default: `served` if the server does
//!    what it says, or `ignored` if it tunes a mechanism that is built differently here. The environment variable
//!    `ETCD_...` and the key of the configuration file work from then on; only a key in a section, such as
//!    `peer-transport-security`, needs a line in `SECTIONS` in `config/file.rs`. An `ignored` flag needs nothing more.
//! 2. Describe a `served` flag in [`FLAGS_TEXT`], which `--help` prints.
//! 3. Add a field to [`Config`](super::Config), and fill it in `Config::from_flags`: `flags.uint("my-flag")` reads the
//!    value, which has been checked by its kind. Refuse what makes no sense with [`ConfigError`], in etcd's words if
//!    etcd refuses it too.
//! 4. Use the field in `launch`, which starts the member. What requests need goes on from there into
//!    [`Settings`](quorate_member::service::Settings).
//! 5. Test it in `config/tests.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_etcd::config_error::ConfigError;
use quorate_etcd::go;
use quorate_etcd::initial_cluster::{parse_url, parts};
use quorate_member::url::Url;

use super::{gates, legacy};

/// The form of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Text,
    Bool,
    Int,
    Uint,
    /// It also has to fit into 32 bits.
    Uint32,
    Duration,
    Urls,
    OneOf(&'static [&'static str]),
    /// `NAME=true,NAME=false,...`
    Gates,
    /// Anything or nothing: etcd has forgotten what the flag was for.
    Any,
}

/// What this server does with a flag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Support {
    /// The same as etcd.
    Served,
    /// Nothing but a warning: the flag tunes a mechanism that is built differently here.
    Ignored,
}

#[derive(Clone, Copy)]
struct Flag {
    name: &'static str,
    kind: Kind,
    default: &'static str,
    support: Support,
}

const fn served(name: &'static str, kind: Kind, default: &'static str) -> Flag {
    Flag { name, kind, default, support: Support::Served }
}

const fn ignored(name: &'static str, kind: Kind, default: &'static str) -> Flag {
    Flag { name, kind, default, support: Support::Ignored }
}

/// A flag that etcd itself ignores.
const fn forgotten(name: &'static str) -> Flag {
    ignored(name, Kind::Any, "")
}

#[rustfmt::skip]
const FLAGS: &[Flag] = &[
    served("advertise-client-urls", Kind::Urls, "http://localhost:2379"),
    served("auth-token", Kind::Text, "simple"),
    served("auth-token-ttl", Kind::Uint, "300"),
    served("auto-compaction-mode", Kind::Text, "periodic"),
    served("auto-compaction-retention", Kind::Text, "0"),
    served("auto-tls", Kind::Bool, "false"),
    ignored("backend-batch-interval", Kind::Duration, "0s"),
    ignored("backend-batch-limit", Kind::Int, "0"),
    ignored("backend-bbolt-freelist-type", Kind::Text, ""),
    served("bcrypt-cost", Kind::Uint, "10"),
    served("bootstrap-defrag-threshold-megabytes", Kind::Uint, "0"),
    served("cert-file", Kind::Text, ""),
    served("cipher-suites", Kind::Text, ""),
    served("client-cert-allowed-cn", Kind::Text, ""),
    served("client-cert-allowed-hostname", Kind::Text, ""),
    served("client-cert-auth", Kind::Bool, "false"),
    served("client-cert-file", Kind::Text, ""),
    served("client-crl-file", Kind::Text, ""),
    served("client-key-file", Kind::Text, ""),
    forgotten("cluster-active-size"),
    forgotten("cluster-remove-delay"),
    forgotten("cluster-sync-interval"),
    ignored("compact-hash-check-time", Kind::Duration, "1m0s"),
    ignored("compaction-batch-limit", Kind::Int, "0"),
    ignored("compaction-sleep-interval", Kind::Duration, "0s"),
    forgotten("config"),
    served("config-file", Kind::Text, ""),
    served("corrupt-check-time", Kind::Duration, "0s"),
    served("cors", Kind::Text, "*"),
    served("data-dir", Kind::Text, ""),
    served("discovery-cacert", Kind::Text, ""),
    served("discovery-cert", Kind::Text, ""),
    served("discovery-dial-timeout", Kind::Duration, "2s"),
    served("discovery-endpoints", Kind::Text, ""),
    ignored("discovery-fallback", Kind::OneOf(&["exit", "proxy"]), "exit"),
    served("discovery-insecure-skip-tls-verify", Kind::Bool, "false"),
    served("discovery-insecure-transport", Kind::Bool, "true"),
    served("discovery-keepalive-time", Kind::Duration, "2s"),
    served("discovery-keepalive-timeout", Kind::Duration, "6s"),
    served("discovery-key", Kind::Text, ""),
    served("discovery-password", Kind::Text, ""),
    served("discovery-request-timeout", Kind::Duration, "5s"),
    served("discovery-srv", Kind::Text, ""),
    served("discovery-srv-name", Kind::Text, ""),
    served("discovery-token", Kind::Text, ""),
    served("discovery-user", Kind::Text, ""),
    served("distributed-tracing-address", Kind::Text, "localhost:4317"),
    served("distributed-tracing-instance-id", Kind::Text, ""),
    served("distributed-tracing-sampling-rate", Kind::Int, "0"),
    served("distributed-tracing-service-name", Kind::Text, "etcd"),
    ignored("downgrade-check-time", Kind::Duration, "5s"),
    served("election-timeout", Kind::Uint, "1000"),
    served("enable-distributed-tracing", Kind::Bool, "false"),
    served("enable-grpc-gateway", Kind::Bool, "true"),
    served("enable-log-rotation", Kind::Bool, "false"),
    served("enable-pprof", Kind::Bool, "false"),
    served("feature-gates", Kind::Gates, ""),
    forgotten("force"),
    served("force-new-cluster", Kind::Bool, "false"),
    served("grpc-keepalive-interval", Kind::Duration, "2h0m0s"),
    served("grpc-keepalive-min-time", Kind::Duration, "5s"),
    served("grpc-keepalive-timeout", Kind::Duration, "20s"),
    served("heartbeat-interval", Kind::Uint, "100"),
    served("host-whitelist", Kind::Text, "*"),
    served("initial-advertise-peer-urls", Kind::Urls, "http://localhost:2380"),
    served("initial-cluster", Kind::Text, "default=http://localhost:2380"),
    served("initial-cluster-majority", Kind::Bool, "false"),
    served("initial-cluster-state", Kind::OneOf(&["new", "existing"]), "new"),
    served("initial-cluster-token", Kind::Text, "etcd-cluster"),
    ignored("initial-election-tick-advance", Kind::Bool, "true"),
    served("key-file", Kind::Text, ""),
    served("listen-client-http-urls", Kind::Urls, ""),
    served("listen-client-urls", Kind::Urls, "http://localhost:2379"),
    served("listen-metrics-urls", Kind::Urls, ""),
    served("listen-peer-urls", Kind::Urls, "http://localhost:2380"),
    served("log-format", Kind::Text, "json"),
    served("log-level", Kind::Text, "info"),
    served("log-outputs", Kind::Text, "default"),
    served("log-rotation-config-json", Kind::Text, "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}"),
    served("logger", Kind::Text, "zap"),
    served("max-concurrent-streams", Kind::Uint32, "4294967295"),
    served("max-learners", Kind::Int, "1"),
    served("max-request-bytes", Kind::Uint, "1572864"),
    forgotten("max-result-buffer"),
    forgotten("max-retry-attempts"),
    ignored("max-snapshots", Kind::Uint, "5"),
    served("max-txn-ops", Kind::Uint, "128"),
    ignored("max-wals", Kind::Uint, "5"),
    served("memory-mlock", Kind::Bool, "false"),
    served("metrics", Kind::Text, "basic"),
    served("name", Kind::Text, "default"),
    served("peer-auto-tls", Kind::Bool, "false"),
    served("peer-cert-allowed-cn", Kind::Text, ""),
    served("peer-cert-allowed-hostname", Kind::Text, ""),
    served("peer-cert-file", Kind::Text, ""),
    served("peer-client-cert-auth", Kind::Bool, "false"),
    served("peer-client-cert-file", Kind::Text, ""),
    served("peer-client-key-file", Kind::Text, ""),
    served("peer-crl-file", Kind::Text, ""),
    forgotten("peer-election-timeout"),
    forgotten("peer-heartbeat-interval"),
    served("peer-key-file", Kind::Text, ""),
    served("peer-skip-client-san-verification", Kind::Bool, "false"),
    served("peer-trusted-ca-file", Kind::Text, ""),
    ignored("pre-vote", Kind::Bool, "true"),
    served("quota-backend-bytes", Kind::Int, "0"),
    ignored("raft-read-timeout", Kind::Duration, "5s"),
    ignored("raft-write-timeout", Kind::Duration, "5s"),
    forgotten("retry-interval"),
    served("self-signed-cert-validity", Kind::Uint, "1"),
    forgotten("snapshot"),
    served("snapshot-catchup-entries", Kind::Uint, "5000"),
    served("snapshot-count", Kind::Uint, "100000"),
    served("socket-reuse-address", Kind::Bool, "false"),
    served("socket-reuse-port", Kind::Bool, "false"),
    served("strict-reconfig-check", Kind::Bool, "true"),
    forgotten("test.coverprofile"),
    forgotten("test.outputdir"),
    served("tls-max-version", Kind::Text, ""),
    served("tls-min-version", Kind::Text, "TLS1.2"),
    served("trusted-ca-file", Kind::Text, ""),
    served("unsafe-no-fsync", Kind::Bool, "false"),
    forgotten("v"),
    ignored("v2-deprecation", Kind::OneOf(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), "write-only"),
    served("version", Kind::Bool, "false"),
    forgotten("vv"),
    served("wal-dir", Kind::Text, ""),
    served("warning-apply-duration", Kind::Duration, "100ms"),
    served("warning-unary-request-duration", Kind::Duration, "300ms"),
    served("watch-progress-notify-interval", Kind::Duration, "0s"),
];

/// The usage line, for stderr.
pub const USAGE_TEXT: &str = "Usage:

  quorate [flags]
    Start a Quorate member, which serves etcd's clients.

  quorate --version
    Show the version.

  quorate -h | --help
    Show the help information about quorate.
";

/// The flags that are served, for stdout.
pub const FLAGS_TEXT: &str = "Member:
  --name 'default'
    Human-readable name of this member.
  --data-dir '${name}.etcd'
    Directory that holds all data of this member.
  --wal-dir ''
    Directory for the write-ahead log alone, such as one on a disk of its own.
  --snapshot-count '100000'
    Applied entries after which the state is written to disk, if their volume has not caused it before.
  --snapshot-catchup-entries '5000'
    Entries kept in the log for slow followers.
  --heartbeat-interval '100'
    Milliseconds between a leader's heartbeats.
  --election-timeout '1000'
    Milliseconds of silence after which a follower campaigns; at least 5 heartbeat intervals.
  --listen-peer-urls 'http://localhost:2380'
    Comma-separated URLs to serve peers on.
  --listen-client-urls 'http://localhost:2379'
    Comma-separated URLs to serve clients on.
  --listen-client-http-urls ''
    Comma-separated URLs to serve plain HTTP on; the client URLs serve gRPC alone then.
  --listen-metrics-urls ''
    Comma-separated URLs to serve metrics and health on, beside the client URLs.
  --socket-reuse-address 'false', --socket-reuse-port 'false'
    Listen on addresses that closed connections still use (always done), or that other processes listen on, too.
  --max-concurrent-streams '4294967295'
    Calls that may be open on one connection.
  --grpc-keepalive-min-time '5s'
    Clients that ping more often are cut off.
  --grpc-keepalive-interval '2h0m0s', --grpc-keepalive-timeout '20s'
    When to ping a silent client, and when to give it up.
  --quota-backend-bytes '0'
    Bytes of history the store may hold (0 is 2 GiB, negative is no limit).
  --auto-compaction-mode 'periodic'
    What --auto-compaction-retention counts: 'periodic' or 'revision'.
  --auto-compaction-retention '0'
    History that is kept: hours or a duration such as 30m, or revisions. 0 keeps all.
  --corrupt-check-time '0s'
    How often everything on disk is read and checked (0s is 24h). Members' states are compared all the time.
  --feature-gates ''
    Accepted for etcd's sake: NAME=true|false,...
  --memory-mlock 'false'
    Keep memory from being swapped to disk.
  --bootstrap-defrag-threshold-megabytes '0'
    Defragment at the start if that gives back so much (0 is never).
  --max-txn-ops '128'
    Operations a list of a txn may hold.
  --max-request-bytes '1572864'
    Bytes a client request may have.
  --watch-progress-notify-interval '0s'
    How often idle watchers that ask for it are told the progress (0s is 10m).

Clustering:
  --initial-advertise-peer-urls 'http://localhost:2380'
    Comma-separated peer URLs of this member that the others are told. The default becomes this machine's address if
    --listen-peer-urls begins with 0.0.0.0; so does that of --advertise-client-urls.
  --initial-cluster 'default=http://localhost:2380'
    The founding members: name=URL,name=URL,...
  --initial-cluster-state 'new'
    'new' to found the cluster, 'existing' to join it.
  --initial-cluster-majority 'false'
    Begin a new cluster as soon as a majority of its members has started. Read about the risk in docs/operations/cluster.md.
  --force-new-cluster 'false'
    Go on alone with the data of this member, as a cluster of one. Unsafe while other members run.
  --initial-cluster-token 'etcd-cluster'
    Tells clusters with equal URLs apart.
  --discovery-srv '', --discovery-srv-name ''
    Domain whose SRV records name the founding members, and what the names of its services end with.
  --discovery-token '', --discovery-endpoints ''
    Token under which the founding members find each other, and the cluster that keeps it.
  --discovery-cert, --discovery-key, --discovery-cacert ''
    PEM files to reach that cluster with. More about it: --discovery-user, --discovery-password,
    --discovery-insecure-transport 'true', --discovery-insecure-skip-tls-verify 'false', --discovery-dial-timeout '2s',
    --discovery-request-timeout '5s', --discovery-keepalive-time '2s', --discovery-keepalive-timeout '6s'.
  --strict-reconfig-check 'true'
    Refuse changes of the membership that risk the quorum.
  --max-learners '1'
    Learners the cluster may have.
  --advertise-client-urls 'http://localhost:2379'
    Comma-separated client URLs of this member that clients are told.

Security:
  --cert-file, --key-file ''
    PEM files with the certificate and key to serve clients with.
  --trusted-ca-file ''
    PEM file with the authorities that clients' certificates must come from.
  --cors '*', --host-whitelist '*'
    Origins that may use plain HTTP, and names that this server may be called by there.
  --enable-grpc-gateway 'true'
    Serve the API as JSON under /v3.
  --client-cert-auth 'false'
    Clients must show a certificate.
  --peer-cert-file, --peer-key-file ''
    PEM files with the certificate and key to serve and reach peers with.
  --peer-trusted-ca-file ''
    PEM file with the authorities that peers' certificates must come from.
  --peer-client-cert-auth 'false'
    Peers must show a certificate.
  --peer-client-cert-file, --peer-client-key-file ''
    PEM files with another certificate and key to reach peers with.
  --client-cert-allowed-hostname, --peer-cert-allowed-hostname ''
    Comma-separated host names and addresses, one of which a client's or peer's certificate must be for.
  --client-cert-allowed-cn, --peer-cert-allowed-cn ''
    Comma-separated common names, one of which a client's or peer's certificate must have.
  --client-crl-file, --peer-crl-file ''
    Files with revoked certificates of clients and peers.
  --peer-skip-client-san-verification 'false'
    Accept a peer's certificate from any address.
  --auto-tls, --peer-auto-tls 'false'
    Serve clients or peers with a generated certificate.
  --self-signed-cert-validity '1'
    Years for which generated certificates are valid.
  --cipher-suites ''
    Comma-separated cipher suites for TLS 1.2, by Go's names.
  --tls-min-version, --tls-max-version 'TLS1.2', ''
    Versions of TLS to speak: TLS1.2 or TLS1.3.

Logging:
  --log-level 'info'
    debug, info, warn or error.
  --log-format 'json'
    json or console.
  --warning-apply-duration '100ms'
    Batches of writes and reads that take longer are logged.
  --warning-unary-request-duration '300ms'
    Calls that take longer are logged.
  --log-outputs 'default'
    Comma-separated: stderr, stdout and files, or systemd/journal alone.
  --enable-log-rotation 'false'
    Replace the log file when it is full. Old ones have the time in their names.
  --log-rotation-config-json '{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}'
    MiB of a full file, days and number of old ones to keep (0 is all), whether they have local time and are compressed.

Profiling:
  --enable-pprof 'false'
    Serve profiles for 'go tool pprof' under /debug/pprof/ on the client URLs. Log level debug does so, too.

Tracing:
  --enable-distributed-tracing 'false'
    Send spans of calls to an OpenTelemetry collector.
  --distributed-tracing-address 'localhost:4317'
    Where it takes OTLP over gRPC.
  --distributed-tracing-service-name, --distributed-tracing-instance-id 'etcd', ''
    What the spans say where they come from.
  --distributed-tracing-sampling-rate '0'
    How many of a million calls have a span, if their client does not say. 0: only those whose client wants one.

Unsafe:
  --unsafe-no-fsync 'false'
    Do not sync the log: a power cut can lose acknowledged writes.

Configuration:
  --config-file ''
    YAML or JSON file with the flags' values; all other flags and variables are ignored then.

Every flag can be given by an environment variable too: ETCD_NAME for --name, and so on.
The flags of etcd 3.4 to 3.6, such as --experimental-*, are accepted and mapped to their successors.
";

/// What the command line asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Serve,
    Version,
    Help,
}

/// The flag `name`, of this or an older version of etcd.
fn find(name: &str) -> Option<Flag> {
    let current = FLAGS.iter().find(|flag| flag.name == name).copied();
    current.or_else(|| legacy::kind(name).map(|(name, kind)| served(name, kind, "")))
}

/// The name and the kind of the flag `name`.
pub(super) fn kind(name: &str) -> Option<(&'static str, Kind)> {
    find(name).map(|flag| (flag.name, flag.kind))
}

/// Whether the flag `name` is accepted but has no effect.
pub(super) fn is_ignored(name: &str) -> bool {
    find(name).is_some_and(|flag| flag.support == Support::Ignored)
}

/// The flags' values.
#[derive(Debug, Default)]
pub(super) struct Flags {
    /// The values that were given, by name. The last one counts.
    given: BTreeMap<&'static str, String>,
    /// The parts of those that were given as lists: they may contain commas.
    lists: BTreeMap<&'static str, Vec<String>>,
    /// Whether they come from a configuration file.
    pub(super) is_file: bool,
}

impl Flags {
    /// Reads the command line. (Go: flag.FlagSet.Parse)
    pub(super) fn parse_args(&mut self, args: &[String]) -> Result<Action, ConfigError> {
        let mut rest = args.iter();
        while let Some(arg) = rest.next() {
            let Some(body) = arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')).filter(|_| arg.len() > 1) else {
                return Err(ConfigError::invalid(format!("{arg:?} is not a valid flag")));
            };
            if arg == "--" {
                return match rest.next() {
                    Some(arg) => Err(ConfigError::invalid(format!("{arg:?} is not a valid flag"))),
                    None => self.action(),
                };
            }
            if body.starts_with(['-', '=']) || body.is_empty() {
                return Err(ConfigError::usage(format!("bad flag syntax: {arg}")));
            }
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (body, None),
            };
            let Some(flag) = find(name) else {
                return match name {
                    "h" | "help" => Ok(Action::Help),
                    _ => Err(ConfigError::usage(format!("flag provided but not defined: -{name}"))),
                };
            };
            let value = match (value, flag.kind) {
                (Some(value), _) => value,
                (None, Kind::Bool | Kind::Any) => "true".to_owned(),
                (None, _) => match rest.next() {
                    Some(value) => value.clone(),
                    None => return Err(ConfigError::usage(format!("flag needs an argument: -{name}"))),
                },
            };
            self.set(flag.name, &value).map_err(|why| match flag.kind {
                Kind::Bool => ConfigError::usage(format!("invalid boolean value {value:?} for -{name}: {why}")),
                _ => ConfigError::usage(format!("invalid value {value:?} for flag -{name}: {why}")),
            })?;
        }
        self.action()
    }

    /// Sets a flag, whose name must be in the table.
    ///
    /// # Errors
    /// Why it cannot have this value.
    pub(super) fn set(&mut self, name: &'static str, value: &str) -> Result<(), String> {
        let flag = find(name).expect("the flag is in the table");
        // Files that were written on Windows leave a carriage return at the end. Spaces can be part of a password.
        let value = if name == "discovery-password" { value.trim_end_matches(['\r', '\n']) } else { value.trim() };
        flag.check(value)?;
        self.given.insert(flag.name, value.to_owned());
        self.lists.remove(name);
        Ok(())
    }

    /// Sets a flag whose value is a list.
    ///
    /// # Errors
    /// Why it cannot have this value.
    pub(super) fn set_list(&mut self, name: &'static str, parts: Vec<String>) -> Result<(), String> {
        self.set(name, &parts.join(","))?;
        self.lists.insert(name, parts);
        Ok(())
    }

    /// Gives the flag `to` the value of the flag `from`, which was given and is of the same kind.
    pub(super) fn copy_unless_set(&mut self, from: &str, to: &'static str) {
        if !self.is_set(to) {
            self.given.insert(to, self.text(from).to_owned());
            self.lists.extend(self.lists.get(from).cloned().map(|parts| (to, parts)));
        }
    }

    fn action(&self) -> Result<Action, ConfigError> {
        Ok(if self.bool("version") { Action::Version } else { Action::Serve })
    }

    /// Takes flags that the command line does not have from the environment; returns warnings. (etcd: SetFlagsFromEnv)
    pub(super) fn parse_env(&mut self, env: &BTreeMap<String, String>) -> Result<Vec<String>, ConfigError> {
        const KNOWN: [&str; 3] = ["ETCD_UNSUPPORTED_ARCH", "ETCD_VERIFY", "ETCD_VERSION"];
        let mut warnings = Vec::new();
        for (variable, value) in env.range("ETCD_".to_owned()..).take_while(|(name, _)| name.starts_with("ETCD_")) {
            let name = variable["ETCD_".len()..].to_lowercase().replace('_', "-");
            let Some(flag) = find(&name).filter(|_| name != "version") else {
                if !KNOWN.contains(&variable.as_str()) {
                    warnings.push(format!("unrecognized environment variable {variable}={value}"));
                }
                continue;
            };
            let value = unquoted(value.trim());
            if value.is_empty() {
                continue;
            }
            if self.given.contains_key(flag.name) {
                return Err(ConfigError::invalid(format!(
                    "conflicting environment variable {variable} is shadowed by corresponding command-line flag --{} \
                     (either unset environment variable or disable flag)",
                    flag.name
                )));
            }
            if let Err(why) = self.set(flag.name, value) {
                return Err(ConfigError::invalid(format!("invalid value {value:?} for {variable}: {why}")));
            }
        }
        Ok(warnings)
    }

    /// Warnings about flags that have no effect.
    pub(super) fn without_effect(&self) -> Vec<String> {
        /// What etcd says of them.
        const DEPRECATED: [(&str, &str); 2] = [
            ("max-snapshots", "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8."),
            (
                "v2-deprecation",
                "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring \
                 user input.",
            ),
        ];
        let mut warnings = Vec::new();
        for flag in FLAGS.iter().filter(|flag| flag.support == Support::Ignored) {
            if let Some((_, text)) = DEPRECATED.iter().find(|(name, _)| self.is_set(flag.name) && *name == flag.name) {
                warnings.push((*text).to_owned());
            } else if self.given.get(flag.name).is_some_and(|value| value != flag.default) {
                warnings.push(format!("--{} has no effect on this server", flag.name));
            }
        }
        for gate in self.list("feature-gates") {
            warnings.push(format!("feature gate {gate} has no effect on this server"));
        }
        warnings
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    pub(super) fn text(&self, name: &str) -> &str {
        match self.given.get(name) {
            Some(value) => value,
            None => find(name).expect("the flag is in the table").default,
        }
    }

    pub(super) fn bool(&self, name: &str) -> bool {
        parse_bool(self.text(name)).expect("values are checked when they are given")
    }

    pub(super) fn uint(&self, name: &str) -> u64 {
        go::parse_uint(self.text(name), 0).expect("values are checked when they are given")
    }

    pub(super) fn int(&self, name: &str) -> i64 {
        go::parse_int(self.text(name), 0).expect("values are checked when they are given")
    }

    pub(super) fn duration(&self, name: &str) -> Duration {
        parse_duration(self.text(name)).expect("values are checked when they are given")
    }

    /// The parts between commas.
    pub(super) fn list(&self, name: &str) -> Vec<String> {
        match self.lists.get(name) {
            Some(parts) => parts.clone(),
            None => parts(self.text(name)).map(str::to_owned).collect(),
        }
    }

    /// Sorted, as etcd keeps lists of URLs.
    pub(super) fn urls(&self, name: &str) -> Vec<Url> {
        if self.text(name).is_empty() {
            return Vec::new();
        }
        parse_urls(self.text(name)).expect("values are checked when they are given")
    }
}

impl Flag {
    fn check(&self, value: &str) -> Result<(), String> {
        match self.kind {
            Kind::Text | Kind::Any => Ok(()),
            Kind::Bool => parse_bool(value).map(drop),
            Kind::Int => go::parse_int(value, 0).map(drop).map_err(number_error),
            Kind::Uint => go::parse_uint(value, 0).map(drop).map_err(number_error),
            Kind::Uint32 if go::parse_uint(value, 0)? > u64::from(u32::MAX) => Err(number_error("out of range".into())),
            Kind::Uint32 => Ok(()),
            Kind::Duration => parse_duration(value).map(drop),
            Kind::Urls if self.default.is_empty() && value.is_empty() => Ok(()),
            Kind::Urls => parse_urls(value).map(drop),
            Kind::OneOf(values) if values.contains(&value) => Ok(()),
            Kind::OneOf(_) if self.name == "v2-deprecation" => Err(format!("invalid value {value:?}")),
            Kind::OneOf(_) => Err("invalid value".to_owned()),
            Kind::Gates => gates::check(value),
        }
    }
}

/// What Go's flags make of an error of its numbers.
fn number_error(why: String) -> String {
    if why.ends_with("out of range") { "value out of range".to_owned() } else { "parse error".to_owned() }
}

/// Without the quotation marks that `docker run --env-file` does not remove.
fn unquoted(value: &str) -> &str {
    let inner = |mark: char| value.strip_prefix(mark)?.strip_suffix(mark);
    inner('"').or_else(|| inner('\'')).unwrap_or(value)
}

fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("parse error".to_owned()),
    }
}

fn parse_urls(text: &str) -> Result<Vec<Url>, String> {
    let mut urls = parts(text).map(parse_url).collect::<Result<Vec<Url>, _>>()?;
    if urls.is_empty() {
        return Err(format!("URL scheme must be http, https, unix, or unixs: {text}"));
    }
    urls.sort();
    urls.dedup();
    Ok(urls)
}

/// A duration in Go's format. Negative ones are refused: they mean nothing for any flag.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    if text.starts_with('-') { Err(format!("negative duration {text:?}")) } else { go::parse_duration(text) }
}
