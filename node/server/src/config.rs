//! The configuration of a member, parsed from etcd's flags, environment variables and configuration file.
//!
//! `config/table.rs` defines the flags.

mod addresses;
mod archive;
mod bootstrap;
mod command_line;
mod definition;
mod discovery;
mod file;
mod flags;
mod from_flags;
mod gates;
mod help;
mod host;
mod legacy;
mod listing;
mod memory_budget;
mod memory_limit;
mod protection;
mod risks;
mod spelling;
mod strength;
pub mod table;
mod tls;
mod yaml;

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_core::replica::AutoCompaction;
use quorate_core::{ClusterId, NodeId};
use quorate_etcd::initial_cluster::InitialMember;
use quorate_member::peer::applicant::Joined;
pub use quorate_member::peer::flags::ClusterState;
use quorate_member::url::Url;
use quorate_member::wire::Limits;

pub(crate) use self::addresses::is_loopback;
pub use self::command_line::CommandLine;
pub(crate) use self::definition::Kind;
pub(crate) use self::help::{FLAGS_TEXT, USAGE_TEXT};
pub(crate) use self::memory_budget::MemoryBudget;
pub(crate) use self::memory_limit::{MemoryLimit, sizes};
pub use self::tls::Tls;
use crate::auth::JwtOptions;
use crate::flag_list::FlagList;
use crate::http::HttpOptions;
use crate::listener::Tuning;
pub(crate) use crate::migration::MigrationFlags;
use crate::peer::discovery::Discovery;
use crate::telemetry::activity::audit;
use crate::telemetry::logging::{LogFormat, LogOutput};
use crate::telemetry::metrics::Detail;
use crate::telemetry::slow::SlowLimits;
use crate::telemetry::spans;

/// Returns whether a data directory, or the optional `--wal-dir` that belongs to it, already contains a member's data.
type HoldsMember = fn(&Path, Option<&Path>) -> bool;

/// Returns the IPv4 address of this machine's default route, if there is one.
type DefaultHost = fn() -> Option<Ipv4Addr>;

/// The type of token that users receive when they log in. (etcd: `--auth-token`)
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AuthToken {
    /// No tokens are issued.
    None,
    /// Simple tokens. Each identifies a session that is replicated to all members.
    Simple,
    /// Signed JSON Web Tokens.
    Jwt(JwtOptions),
}

/// The validated configuration of a member. [`CommandLine::parse`] creates it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberConfig {
    /// This member's name.
    pub(crate) name: String,
    /// The data directory.
    pub(crate) data_dir: PathBuf,
    /// The directory of the write-ahead log, if it is outside the data directory. (etcd: `--wal-dir`)
    pub(crate) wal_dir: Option<PathBuf>,
    /// Whether syncing the write-ahead log is disabled. (etcd: `--unsafe-no-fsync`)
    pub(crate) is_unsafe_without_fsync: bool,
    /// Whether memory is locked to prevent swapping. (etcd: `--memory-mlock`)
    pub(crate) locks_memory: bool,
    /// The member defragments at startup if that would free at least this many bytes.
    pub(crate) defragment_threshold_bytes: Option<u64>,
    /// The URLs on which to listen for clients.
    pub(crate) listen_client_urls: Vec<Url>,
    /// The client URLs that are published in the member list.
    pub(crate) advertise_client_urls: Vec<Url>,
    /// The URLs on which to listen for other members.
    pub(crate) listen_peer_urls: Vec<Url>,
    /// The URLs that other members use to connect to this member.
    pub(crate) advertise_peer_urls: Vec<Url>,
    /// Whether `--initial-advertise-peer-urls` has its default, in which `default_host` may have replaced the host.
    pub(crate) has_default_peer_url: bool,
    /// This machine's address, if it was detected in order to advertise a `0.0.0.0` listener.
    pub(crate) default_host: Option<Ipv4Addr>,
    /// The members of `--initial-cluster`, sorted by ID. They include this member if the cluster is new.
    pub(crate) initial_cluster: Vec<InitialMember>,
    /// The token that distinguishes this cluster from others with the same URLs.
    pub(crate) initial_cluster_token: String,
    /// How to discover the initial members. Until discovery completes, `initial_cluster` contains only this member.
    pub discovery: Option<Discovery>,
    /// The ID of this member, or `None` if `--initial-cluster` does not list it with its peer URLs.
    pub(crate) member: Option<NodeId>,
    /// The ID of the cluster.
    pub(crate) cluster: ClusterId,
    /// Whether a member without data bootstraps a cluster or joins one.
    pub(crate) state: ClusterState,
    /// Whether a majority of the initial members is enough to bootstrap a new cluster.
    pub(crate) begins_with_majority: bool,
    /// Whether a new cluster serves no data until it is restored.
    pub(crate) awaits_restore: bool,
    /// Whether the start has found the history of a lost cluster in the archive. No flag sets this.
    pub(crate) has_found_history: bool,
    /// Whether the start has found that the cluster exists, although `state` calls it new. No flag sets this.
    pub(crate) rejoins: bool,
    /// The running cluster that has a record of this member, although `state` calls the cluster new. No flag sets this.
    pub(crate) running: Option<Joined>,
    /// The rank of this member as a leader.
    pub(crate) leader_priority: u64,
    /// Whether this member restarts as a one-member cluster with its data. (etcd: `--force-new-cluster`)
    pub(crate) forces_new_cluster: bool,
    /// The amount that a forced start adds to the revision, unless the member chooses it.
    pub(crate) forced_bump: Option<u64>,
    /// Whether membership changes that could cause a loss of quorum are rejected.
    pub(crate) strict_reconfig_check: bool,
    /// The maximum number of learners in the cluster.
    pub(crate) learners_max: u32,
    /// The leader's interval between heartbeats.
    pub(crate) heartbeat: Duration,
    /// How long a follower waits without hearing from the leader before it starts an election.
    pub(crate) election_timeout: Duration,
    /// The state is written to disk after this many applied entries, or earlier if they are large.
    pub(crate) snapshot_count: u64,
    /// The number of old entries kept in the log for slow followers.
    pub(crate) catchup_entries: u64,
    /// The size limit of the stored history, or `None` for no limit.
    pub(crate) quota_bytes: Option<u64>,
    /// How much history automatic compaction keeps, or `None` if it is disabled.
    pub(crate) auto_compaction: Option<AutoCompaction>,
    /// How often the checksums of the data on disk are verified.
    pub scrub_interval: Duration,
    /// The size limits of requests.
    pub(crate) limits: Limits,
    /// The type of authentication token.
    pub(crate) auth_token: AuthToken,
    /// An unused session expires after this long.
    pub(crate) auth_token_ttl: Duration,
    /// The bcrypt cost for hashing passwords, from 4 to 31.
    pub(crate) bcrypt_cost: u32,
    /// How often an idle watcher with `progress_notify` gets a response.
    pub(crate) progress_interval: Duration,
    /// Separate URLs for HTTP requests. If there are any, the client URLs serve only gRPC.
    pub(crate) listen_client_http_urls: Vec<Url>,
    /// Additional URLs that serve metrics and health checks.
    pub(crate) listen_metrics_urls: Vec<Url>,
    /// The level of detail of the metrics.
    pub(crate) metrics: Detail,
    /// The thresholds above which an operation is logged as slow.
    pub(crate) slow: SlowLimits,
    /// The options for distributed tracing, or `None` if it is disabled.
    pub(crate) spans: Option<spans::Options>,
    /// The options for HTTP requests other than gRPC.
    pub(crate) plain: HttpOptions,
    /// Whether other processes may listen on the same ports. (etcd: `--socket-reuse-port`)
    pub(crate) reuses_ports: bool,
    /// The limits and keepalive settings of client connections.
    pub(crate) tuning: Tuning,
    /// TLS on the client port.
    pub(crate) client_tls: Tls,
    /// TLS on the peer port, and for connections to other members.
    pub(crate) peer_tls: Tls,
    /// The memory for replies and watch events. (`--memory-budget-bytes`)
    pub(crate) budget: MemoryBudget,
    /// The memory from which other limits follow. (`--memory-limit-bytes`)
    pub(crate) memory_limit: MemoryLimit,
    /// Whether the web console is served. (`--enable-console`)
    pub(crate) has_console: bool,
    /// Whether etcd's v2 API is served. (`--enable-v2`)
    pub(crate) has_v2: bool,
    /// The audit log, if it is enabled. (`--audit-log`)
    pub(crate) audit: Option<audit::Options>,
    /// The continuous backup, if it is enabled. (`--archive`)
    pub(crate) archive: Option<crate::archive::Options>,
    /// The flags for a migration from a running etcd.
    pub(crate) migration: MigrationFlags,
    /// The source address of connections to peers. (`--feature-gates=SetMemberLocalAddr=true`)
    pub(crate) peer_source: Option<IpAddr>,
    /// The least severe level that is logged: debug, info, warn or error.
    pub(crate) log_level: tracing::Level,
    /// The format of log lines. If the user has not chosen one, it depends on their destination.
    pub(crate) log_format: Option<LogFormat>,
    /// The destinations of log lines.
    pub(crate) log_outputs: Vec<LogOutput>,
    /// The file that this configuration was read from, if any. (etcd: `--config-file`)
    pub config_file: Option<PathBuf>,
    /// The flags as `quoratectl config show` lists them.
    pub(crate) flags: FlagList,
    /// Warnings to log once logging has started.
    pub warnings: Vec<String>,
}

/// The default storage quota, which is the same as etcd's.
pub(crate) const QUOTA_BYTES_DEFAULT: u64 = 2 * 1024 * 1024 * 1024;

#[cfg(test)]
mod tests;
