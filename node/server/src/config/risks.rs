//! The values of flags that `quoratectl doctor` reports as unsafe. The rows in `config/table.rs` refer to them.

use quorate_tls::Trust;

use super::{MemberConfig, tls};
use crate::peer::discovery::Discovery;

/// An unsafe use of a flag.
#[derive(Clone, Copy, Debug)]
pub(super) struct Risk {
    /// Returns whether a member with this configuration runs the risk.
    pub(super) applies: fn(&MemberConfig) -> bool,
    /// The consequence, phrased to follow "so".
    pub(super) harm: &'static str,
    pub(super) remedy: &'static str,
}

const REMOVE: &str = "remove the flag, and restart the member";

pub(super) const NO_FSYNC: Risk = Risk {
    applies: |config| config.is_unsafe_without_fsync,
    harm: "a power failure can lose acknowledged writes",
    remedy: REMOVE,
};

pub(super) const FORCED: Risk = Risk {
    applies: |config| config.forces_new_cluster,
    harm: "its next start fails if the cluster has other members",
    remedy: REMOVE,
};

pub(super) const MAJORITY: Risk = Risk {
    applies: |config| config.begins_with_majority,
    harm: "members that lose their disks can start an empty cluster",
    remedy: "once all members have joined, remove the flag, and restart the member",
};

pub(super) const LOOSE_RECONFIG: Risk = Risk {
    applies: |config| !config.strict_reconfig_check,
    harm: "a membership change can cause a loss of quorum",
    remedy: REMOVE,
};

pub(super) const ANY_ORIGIN: Risk = Risk {
    applies: |config| config.plain.browser_access.origins.iter().any(|origin| origin == "*"),
    harm: "every web site can call the server through a visitor's browser",
    remedy: "list only the origins of your own pages, and restart the member",
};

pub(super) const PLAINTEXT: Risk = Risk {
    applies: |config| tls::check_urls(config).is_err(),
    harm: "an http URL bypasses its TLS flags",
    remedy: "listen only on https URLs, remove the flag, and restart the member",
};

pub(super) const ANY_REGISTRY: Risk = Risk {
    applies: |config| matches!(&config.discovery, Some(Discovery::Token(registry)) if registry.trust == Trust::Anyone),
    harm: "anybody on the network can pose as the discovery service",
    remedy: "replace the flag with --discovery-cacert, and restart the member",
};
