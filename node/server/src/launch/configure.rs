//! Completes the configuration with facts that the flags do not contain: whether the member has data, this machine's
//! address, and the result of discovery.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_etcd::config_error::ConfigError;
use quorate_etcd::initial_cluster::{InitialCluster, initial_members};
use quorate_member::peer::flags::StartFlags;
use quorate_member::service::cluster::cluster_id;
use quorate_storage::datadir::{has_log, holds_log, is_etcd};
use tracing::info;

use super::route::default_host;
use crate::config::{CommandLine, MemberConfig};
use crate::peer::discovery::srv::{self, SrvError};
use crate::peer::discovery::{Discovery, RegistryError};
use crate::peer::names;

impl CommandLine {
    /// Reads `args` (without the program's name) and the environment. If the data directory already contains a member, some errors
    /// in the bootstrap flags are ignored, as in etcd.
    ///
    /// # Errors
    /// A [`ConfigError`] with etcd's text and exit code.
    pub fn parse(args: &[String], env: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        Self::parse_noting(args, env, &mut Vec::new())
    }

    /// Works like [`parse`](Self::parse). After an error, `warnings` has the warnings that may explain it.
    pub(crate) fn parse_noting(
        args: &[String],
        env: &BTreeMap<String, String>,
        warnings: &mut Vec<String>,
    ) -> Result<Self, ConfigError> {
        Self::parse_with(args, env, holds_member, default_host, warnings)
    }
}

impl MemberConfig {
    /// Returns the flags that identify this member and its cluster.
    pub(crate) fn start_flags(&self) -> StartFlags<'_> {
        StartFlags {
            name: &self.name,
            advertise_peer_urls: &self.advertise_peer_urls,
            has_default_url: self.has_default_peer_url,
            initial_cluster: &self.initial_cluster,
            member: self.member,
            cluster: self.cluster,
            state: self.state,
            forces_new_cluster: self.forces_new_cluster,
        }
    }

    /// Returns whether the data directory already contains a member.
    pub(crate) fn is_initialized(&self) -> bool {
        holds_member(&self.data_dir, self.wal_dir.as_deref())
    }
}

fn holds_member(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    has_log(data_dir) || is_etcd(data_dir) || wal_dir.is_some_and(holds_log)
}

/// Why discovery has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscoveryError {
    #[error(transparent)]
    Srv(#[from] SrvError),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    /// The discovered members are malformed, or do not include this member.
    #[error(transparent)]
    Members(#[from] ConfigError),
}

impl Discovery {
    /// Waits until discovery has found all initial members.
    pub(crate) async fn initial_cluster(&self, config: &MemberConfig) -> Result<InitialCluster, DiscoveryError> {
        let (name, urls) = (&config.name, &config.advertise_peer_urls);
        let (members, token) = match self {
            Self::Srv { domain, suffix } => {
                (srv::founders(domain, suffix, name, urls).await?, &config.initial_cluster_token)
            }
            Self::Token(registry) => {
                let member = config.member.ok_or_else(|| ConfigError::invalid("discovery needs the member's ID"))?;
                (registry.join(member, name, urls).await?, &registry.token)
            }
        };
        info!(initial_cluster = members, "discovery found the members of the cluster");
        let members = initial_members(&members, token)?;
        let member = names::own_member(&members, name, urls, names::NEW_MEMBER_TIMEOUT).await?;
        let cluster = cluster_id(members.iter().map(|member| member.id));
        Ok(InitialCluster { members, member, cluster })
    }
}
