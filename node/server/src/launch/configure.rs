//! Completes the configuration with facts that the flags do not contain: whether the member has data, this machine's
//! address, and the result of discovery.

use std::collections::BTreeMap;
use std::path::Path;

use quorate_etcd::config_error::ConfigError;
use quorate_etcd::initial_cluster::initial_members;
use quorate_member::service::cluster::cluster_id;
use quorate_storage::datadir::{has_log, holds_log, is_etcd};
use tracing::info;

use super::route::default_host;
use crate::config::{Config, Extras, Invocation};
use crate::peer::discovery::{Discovery, srv};
use crate::peer::names;

impl Invocation {
    /// Reads `args` (without the program's name) and the environment. If the data directory already contains a member, some errors
    /// in the bootstrap flags are ignored, as in etcd.
    ///
    /// # Errors
    /// A [`ConfigError`] with etcd's text and exit code.
    pub fn parse(args: &[String], env: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        Self::parse_with_extras(args, env).map(|(invocation, _)| invocation)
    }

    /// Reads the configuration as [`Invocation::parse`] does, and also returns the settings that [`Config`] lacks.
    ///
    /// # Errors
    /// A [`ConfigError`] with etcd's text and exit code.
    pub fn parse_with_extras(args: &[String], env: &BTreeMap<String, String>) -> Result<(Self, Extras), ConfigError> {
        Self::parse_with(args, env, holds_member, default_host)
    }
}

impl Config {
    /// Returns whether the data directory already contains a member.
    #[must_use]
    pub fn is_initialized(&self) -> bool {
        holds_member(&self.data_dir, self.wal_dir.as_deref())
    }
}

fn holds_member(data_dir: &Path, wal_dir: Option<&Path>) -> bool {
    has_log(data_dir) || is_etcd(data_dir) || wal_dir.is_some_and(holds_log)
}

impl Discovery {
    /// Waits until discovery has found all initial members, and returns `config` with these members filled in.
    ///
    /// # Errors
    /// Returns etcd's error message if this member is not an initial member, or if discovery is not set up.
    pub async fn find(&self, config: &Config) -> Result<Config, String> {
        let (members, token) = match self {
            Self::Srv { domain, suffix } => {
                let members = srv::founders(domain, suffix, &config.name, &config.advertise_peer_urls).await;
                let members = members.map_err(|error| error.to_string())?;
                (members, config.initial_cluster_token.as_str())
            }
            Self::Token(registry) => (
                registry
                    .join(config.member, &config.name, &config.advertise_peer_urls)
                    .await
                    .map_err(|error| error.to_string())?,
                registry.token.as_str(),
            ),
        };
        info!(initial_cluster = members, "discovery found the members of the cluster");
        let members = initial_members(&members, token).map_err(|error| error.to_string())?;
        let member = names::own_member(&members, &config.name, &config.advertise_peer_urls, names::NEW_MEMBER_TIMEOUT);
        let member = member.await.map_err(|error| error.to_string())?;
        let cluster = cluster_id(members.iter().map(|member| member.id));
        Ok(Config { initial_cluster: members, member, cluster, ..config.clone() })
    }
}
