//! The configuration of a member: etcd's flags and environment variables, parsed and checked as etcd does.
//!
//! To add a flag, see the steps in `config/flags.rs`.

mod discovery;
mod file;
mod flags;
mod from_flags;
mod gates;
mod host;
mod invocation;
mod legacy;
mod tls;
mod yaml;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_core::replica::AutoCompaction;
use quorate_core::{ClusterId, NodeId};
use quorate_etcd::initial_cluster::InitialMember;
use quorate_member::url::Url;
use quorate_member::wire::Limits;

pub use self::flags::{FLAGS_TEXT, USAGE_TEXT};
pub use self::invocation::Invocation;
pub use self::tls::Tls;
use crate::auth::JwtOptions;
use crate::http::HttpOptions;
use crate::listener::Tuning;
use crate::peer::discovery::Discovery;
use crate::telemetry::logging::{LogFormat, LogOutput};
use crate::telemetry::metrics::Detail;
use crate::telemetry::slow::SlowLimits;
use crate::telemetry::spans;

/// Returns whether a data directory, or the optional `--wal-dir` that belongs to it, already contains a member's data.
type HoldsMember = fn(&Path, Option<&Path>) -> bool;

/// Whether a member without data bootstraps a new cluster or joins an existing one. (etcd: `--initial-cluster-state`)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterState {
    /// All members of `--initial-cluster` start without data.
    New,
    /// The other members are running.
    Existing,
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

/// etcd's quota when none is given.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 * 1024 * 1024 * 1024;

#[cfg(test)]
mod tests;
