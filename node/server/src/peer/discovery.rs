//! Discovers the initial members of a cluster when the flags do not list them. The members come from DNS SRV records,
//! or register under a token in another cluster. (etcd: `--discovery-*`)

pub(crate) mod srv;
mod token;

pub use token::Registry;
pub(crate) use token::RegistryError;

/// The source of the initial member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// DNS SRV records.
    Srv {
        /// The domain. (etcd: `--discovery-srv`)
        domain: String,
        /// The suffix of the service names. (etcd: `--discovery-srv-name`)
        suffix: String,
    },
    /// A registry in another cluster.
    Token(Registry),
}
