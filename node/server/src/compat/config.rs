//! The released form of [`MemberConfig`], which is split into [`Config`] and [`Extras`]. Add no settings here.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::replica::AutoCompaction;
use quorate_core::{ClusterId, NodeId};
use quorate_etcd::config_error::ConfigError;
use quorate_etcd::initial_cluster::{InitialCluster, InitialMember};
use quorate_member::url::Url;
use quorate_member::wire::Limits;

use crate::config::{AuthToken, ClusterState, CommandLine, MemberConfig, MemoryBudget, MigrationFlags, Tls};
use crate::http::HttpOptions;
use crate::launch::{Launching, launch_member};
use crate::listener::Tuning;
use crate::peer::discovery::Discovery;
use crate::telemetry::logging::{LogFormat, LogOutput};
use crate::telemetry::metrics::Detail;
use crate::telemetry::slow::SlowLimits;
use crate::telemetry::spans;

/// Defines [`Config`] and its conversions, given the fields that it shares with [`MemberConfig`].
macro_rules! config {
    ($($(#[$doc:meta])* pub $field:ident: $type:ty,)*) => {
        /// The validated configuration of a member. It lacks the newer flags, so prefer [`MemberConfig`].
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Config {
            $($(#[$doc])* pub $field: $type,)*
            /// The ID of this member, or 0 if only the member's data determines it.
            pub member: NodeId,
            /// The format of log lines.
            pub log_format: LogFormat,
        }

        fn split(config: MemberConfig) -> (Config, Extras) {
            let MemberConfig { member, log_format, budget, has_console, has_v2, migration, .. } = config;
            let extras = Extras { budget, has_console, has_v2, has_log_format: log_format.is_some(), migration };
            let (member, log_format) = (member.unwrap_or(NodeId(0)), log_format.unwrap_or(LogFormat::Json));
            (Config { $($field: config.$field,)* member, log_format }, extras)
        }

        fn join(config: Config, extras: Extras) -> MemberConfig {
            MemberConfig {
                $($field: config.$field,)*
                member: Some(config.member).filter(|member| *member != NodeId(0)),
                log_format: extras.has_log_format.then_some(config.log_format),
                budget: extras.budget,
                memory_limit: Default::default(),
                has_console: extras.has_console,
                has_v2: extras.has_v2,
                migration: extras.migration,
                // Newer settings have their defaults.
                peer_source: None,
                rejoins: false,
                leader_priority: 0,
                audit: None,
                archive: None,
            }
        }
    };
}

config! {
    /// This member's name.
    pub name: String,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The directory of the write-ahead log, if it is outside the data directory. (etcd: `--wal-dir`)
    pub wal_dir: Option<PathBuf>,
    /// Whether syncing the write-ahead log is disabled. (etcd: `--unsafe-no-fsync`)
    pub is_unsafe_without_fsync: bool,
    /// Whether memory is locked to prevent swapping. (etcd: `--memory-mlock`)
    pub locks_memory: bool,
    /// The member defragments at startup if that would free at least this many bytes.
    pub defragment_threshold_bytes: Option<u64>,
    /// The URLs on which to listen for clients.
    pub listen_client_urls: Vec<Url>,
    /// The client URLs that are published in the member list.
    pub advertise_client_urls: Vec<Url>,
    /// The URLs on which to listen for other members.
    pub listen_peer_urls: Vec<Url>,
    /// The URLs that other members use to connect to this member.
    pub advertise_peer_urls: Vec<Url>,
    /// This machine's address, if it was detected in order to advertise a `0.0.0.0` listener.
    pub default_host: Option<Ipv4Addr>,
    /// The members of `--initial-cluster`, sorted by ID. They include this member.
    pub initial_cluster: Vec<InitialMember>,
    /// The token that distinguishes this cluster from others with the same URLs.
    pub initial_cluster_token: String,
    /// How to discover the initial members. Until discovery completes, `initial_cluster` contains only this member.
    pub discovery: Option<Discovery>,
    /// The ID of the cluster.
    pub cluster: ClusterId,
    /// Whether a member without data bootstraps a cluster or joins one.
    pub state: ClusterState,
    /// Whether a majority of the initial members is enough to bootstrap a new cluster.
    pub begins_with_majority: bool,
    /// Whether this member restarts as a one-member cluster with its data. (etcd: `--force-new-cluster`)
    pub forces_new_cluster: bool,
    /// Whether membership changes that could cause a loss of quorum are rejected.
    pub strict_reconfig_check: bool,
    /// The maximum number of learners in the cluster.
    pub learners_max: u32,
    /// The leader's interval between heartbeats.
    pub heartbeat: Duration,
    /// How long a follower waits without hearing from the leader before it starts an election.
    pub election_timeout: Duration,
    /// The state is written to disk after this many applied entries, or earlier if they are large.
    pub snapshot_count: u64,
    /// The number of old entries kept in the log for slow followers.
    pub catchup_entries: u64,
    /// The size limit of the stored history, or `None` for no limit.
    pub quota_bytes: Option<u64>,
    /// How much history automatic compaction keeps, or `None` if it is disabled.
    pub auto_compaction: Option<AutoCompaction>,
    /// How often the checksums of the data on disk are verified.
    pub scrub_interval: Duration,
    /// The size limits of requests.
    pub limits: Limits,
    /// The type of authentication token.
    pub auth_token: AuthToken,
    /// An unused session expires after this long.
    pub auth_token_ttl: Duration,
    /// The bcrypt cost for hashing passwords, from 4 to 31.
    pub bcrypt_cost: u32,
    /// How often an idle watcher with `progress_notify` gets a response.
    pub progress_interval: Duration,
    /// Separate URLs for HTTP requests. If there are any, the client URLs serve only gRPC.
    pub listen_client_http_urls: Vec<Url>,
    /// Additional URLs that serve metrics and health checks.
    pub listen_metrics_urls: Vec<Url>,
    /// The level of detail of the metrics.
    pub metrics: Detail,
    /// The thresholds above which an operation is logged as slow.
    pub slow: SlowLimits,
    /// The options for distributed tracing, or `None` if it is disabled.
    pub spans: Option<spans::Options>,
    /// The options for HTTP requests other than gRPC.
    pub plain: HttpOptions,
    /// Whether other processes may listen on the same ports. (etcd: `--socket-reuse-port`)
    pub reuses_ports: bool,
    /// The limits and keepalive settings of client connections.
    pub tuning: Tuning,
    /// TLS on the client port.
    pub client_tls: Tls,
    /// TLS on the peer port, and for connections to other members.
    pub peer_tls: Tls,
    /// The least severe level that is logged: debug, info, warn or error.
    pub log_level: tracing::Level,
    /// The destinations of log lines.
    pub log_outputs: Vec<LogOutput>,
    /// The file that this configuration was read from, if any. (etcd: `--config-file`)
    pub config_file: Option<PathBuf>,
    /// Warnings to log once logging has started.
    pub warnings: Vec<String>,
}

impl Config {
    /// Returns whether the data directory already contains a member.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        join(self.clone(), Extras::default()).is_initialized()
    }
}

/// The settings of a member in addition to its [`Config`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Extras {
    /// The memory for replies and watch events. (`--memory-budget-bytes`)
    pub budget: MemoryBudget,
    /// Whether the web console is served. (`--enable-console`)
    pub has_console: bool,
    /// Whether etcd's v2 API is served. (`--enable-v2`)
    pub has_v2: bool,
    /// Whether the user has chosen the format of the log. (`--log-format`)
    pub has_log_format: bool,
    /// The flags for a migration from a running etcd.
    pub migration: MigrationFlags,
}

/// The action that the command line requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Invocation {
    /// Start a member with this configuration.
    Serve(Box<Config>),
    /// Print the version.
    Version,
    /// Print the help text.
    Help,
}

impl Invocation {
    /// Reads `args` and the environment as [`CommandLine::parse`] does, but keeps only the settings in [`Config`].
    ///
    /// # Errors
    /// A [`ConfigError`] with etcd's text and exit code.
    pub fn parse(args: &[String], env: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        Self::parse_with_extras(args, env).map(|(invocation, _)| invocation)
    }

    /// Reads the configuration as [`Invocation::parse`] does, and also returns its [`Extras`].
    ///
    /// # Errors
    /// A [`ConfigError`] with etcd's text and exit code.
    pub fn parse_with_extras(args: &[String], env: &BTreeMap<String, String>) -> Result<(Self, Extras), ConfigError> {
        Ok(match CommandLine::parse(args, env)? {
            CommandLine::Serve(config) => {
                let (config, extras) = split(*config);
                (Self::Serve(Box::new(config)), extras)
            }
            CommandLine::Version => (Self::Version, Extras::default()),
            CommandLine::Help => (Self::Help, Extras::default()),
        })
    }
}

impl Discovery {
    /// Waits until discovery has found all initial members, and returns `config` with these members filled in.
    ///
    /// # Errors
    /// Returns etcd's error message if this member is not an initial member, or if discovery is not set up.
    pub async fn find(&self, config: &Config) -> Result<Config, String> {
        let found = self.initial_cluster(&join(config.clone(), Extras::default())).await;
        let InitialCluster { members, member, cluster } = found.map_err(|error| error.to_string())?;
        Ok(Config { initial_cluster: members, member, cluster, ..config.clone() })
    }
}

/// Starts a member as [`launch_member`] does. The settings that [`Config`] lacks have their defaults.
///
/// # Errors
/// See [`LaunchError`](crate::launch::LaunchError).
pub fn launch(config: &Config, is_excluded: bool) -> Launching<'_> {
    launch_with_extras(config, Extras::default(), is_excluded)
}

/// Starts a member as [`launch`] does, with these additional settings instead of their defaults.
///
/// # Errors
/// See [`LaunchError`](crate::launch::LaunchError).
pub fn launch_with_extras(config: &Config, extras: Extras, is_excluded: bool) -> Launching<'_> {
    let config = join(config.clone(), extras);
    Box::pin(async move { launch_member(&config, is_excluded).await })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `line` for a member that has data.
    fn parse(line: &str) -> MemberConfig {
        let args: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        match CommandLine::parse_with(&args, &BTreeMap::new(), |_, _| true, || None, &mut Vec::new()) {
            Ok(CommandLine::Serve(config)) => *config,
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn the_released_types_keep_their_settings_and_imply_the_defaults_of_all_others() {
        for line in [
            "",
            "--log-format=json --enable-v2 --learner-serves-all",
            "--log-format=console --enable-console --memory-budget-bytes=2000000",
            "--initial-cluster=other=http://127.0.0.1:1",
        ] {
            let (config, extras) = split(parse(line));
            assert_eq!(join(config, extras), parse(line), "{line}");
        }
    }

    #[test]
    fn absent_settings_have_their_released_values() {
        let (config, extras) = split(parse("--initial-cluster=other=http://127.0.0.1:1"));
        assert_eq!((config.member, config.log_format, extras), (NodeId(0), LogFormat::Json, Extras::default()));
    }
}
