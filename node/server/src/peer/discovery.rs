//! The founding members of a cluster, where the command line does not list them: DNS says who they are, or they find each
//! other through a token in another cluster. (etcd: `--discovery-*`)

mod srv;
mod token;

use tracing::info;

use crate::server::config::{Config, InitialCluster};

pub use token::Registry;

/// Who says which members found the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// SRV records of DNS.
    Srv {
        /// The domain. (etcd: `--discovery-srv`)
        domain: String,
        /// What the names of the services end with. (etcd: `--discovery-srv-name`)
        suffix: String,
    },
    /// Another cluster.
    Token(Registry),
}

impl Discovery {
    /// The configuration of the member `config` with all founding members. Waits until they are known.
    ///
    /// # Errors
    /// etcd's text: this member is none of them, or the discovery is not set up.
    pub async fn find(&self, config: &Config) -> Result<Config, String> {
        let (members, token) = match self {
            Self::Srv { domain, suffix } => {
                let members = srv::founders(domain, suffix, &config.name, &config.advertise_peer_urls).await?;
                (members, config.initial_cluster_token.as_str())
            }
            Self::Token(registry) => (
                registry.join(config.member, &config.name, &config.advertise_peer_urls).await?,
                registry.token.as_str(),
            ),
        };
        info!(initial_cluster = members, "discovery found the members of the cluster");
        let InitialCluster { members, member, cluster } =
            InitialCluster::new(&config.name, &members, token, &config.advertise_peer_urls)
                .map_err(|error| error.to_string())?;
        Ok(Config { initial_cluster: members, member, cluster, ..config.clone() })
    }
}
