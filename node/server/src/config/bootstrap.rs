//! Reads the flags that tell a member without data which cluster it belongs to.

use quorate_core::NodeId;
use quorate_etcd::config_error::ConfigError;
use quorate_etcd::initial_cluster::{InitialMember, existing_members, initial_members};
use quorate_member::url::Url;

use super::flags::Flags;
use super::{ClusterState, discovery};
use crate::peer::discovery::Discovery;
use crate::peer::names;

/// The initial cluster, and this member's place in it.
pub(super) struct Bootstrap {
    pub(super) discovery: Option<Discovery>,
    pub(super) token: String,
    pub(super) members: Vec<InitialMember>,
    /// The ID of this member, or `None` if `members` does not list it with its peer URLs.
    pub(super) member: Option<NodeId>,
    pub(super) state: ClusterState,
}

impl Bootstrap {
    /// Reads the initial cluster, and finds the member that has this `name` and advertises `peer_urls`.
    pub(super) fn from_flags(
        flags: &Flags,
        name: &str,
        peer_urls: &[Url],
        has_data: bool,
    ) -> Result<Self, ConfigError> {
        let discovery = discovery::discovery(flags)?;
        let initial_cluster = match flags.is_set("initial-cluster") && discovery.is_none() {
            true => flags.text("initial-cluster").to_owned(),
            false => peer_urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(","),
        };
        let token = match &discovery {
            Some(Discovery::Token(registry)) => registry.token.clone(),
            _ => flags.text("initial-cluster-token").to_owned(),
        };
        let state = match flags.text("initial-cluster-state") {
            "existing" => ClusterState::Existing,
            _ => ClusterState::New,
        };
        let is_established = state.is_established(has_data);
        let members = match is_established && !name.is_empty() {
            true => existing_members(&initial_cluster, &token)?,
            false => initial_members(&initial_cluster, &token)?,
        };
        let timeout = if is_established { names::RESTART_TIMEOUT } else { names::NEW_MEMBER_TIMEOUT };
        let own = names::own_member_blocking(&members, name, peer_urls, timeout);
        let (member, state) = state.with_entry(has_data, own)?;
        Ok(Self { discovery, token, members, member, state })
    }
}
