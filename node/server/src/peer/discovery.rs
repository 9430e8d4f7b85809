//! The founding members of a cluster, where the command line does not list them: DNS says who they are, or they find each
//! other through a token in another cluster. (etcd: `--discovery-*`)

pub(crate) mod srv;
mod token;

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
