//! The settings that are not fields of [`Config`](super::Config), because a new field would break programs that
//! construct one.

use std::net::IpAddr;

use quorate_etcd::config_error::ConfigError;
use quorate_member::url::Address;

use super::flags::Flags;
use super::{MemoryBudget, gates};
use crate::migration::MigrationFlags;

/// The settings of a member in addition to its [`Config`](super::Config).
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
    /// The source address of connections to peers. (`--feature-gates=SetMemberLocalAddr=true`)
    pub(crate) peer_source: Option<IpAddr>,
}

impl Extras {
    pub(super) fn from_flags(flags: &Flags) -> Result<Self, ConfigError> {
        let has_console = flags.bool("enable-console");
        if has_console && !flags.bool("enable-grpc-gateway") {
            return Err(ConfigError::invalid(
                "--enable-console needs the JSON gateway: remove --enable-grpc-gateway=false".to_owned(),
            ));
        }
        let has_log_format = flags.is_set("log-format") && !flags.text("log-format").is_empty();
        let migration = MigrationFlags {
            forbids_unplanned_switch: flags.bool("forbid-unplanned-switch"),
            learner_serves_all: flags.bool("learner-serves-all"),
        };
        let (budget, has_v2) = (MemoryBudget::from_flags(flags)?, flags.bool("enable-v2"));
        Ok(Self { budget, has_console, has_v2, has_log_format, migration, peer_source: peer_source(flags) })
    }
}

/// Returns the first advertised peer address that other machines can reach, if the gate is on. (etcd: InferLocalAddr)
fn peer_source(flags: &Flags) -> Option<IpAddr> {
    if !gates::is_on(flags.text("feature-gates"), gates::LOCAL_ADDRESS) {
        return None;
    }
    flags.urls("initial-advertise-peer-urls").iter().find_map(|url| match url.address() {
        Address::Tcp { host, .. } => host.parse().ok().filter(|ip: &IpAddr| !ip.is_loopback() && !ip.is_unspecified()),
        Address::Unix(_) => None,
    })
}
