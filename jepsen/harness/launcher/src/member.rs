//! Builds the command line of a member. etcd and Quorate accept the same flags.

use std::path::PathBuf;

/// The name of a flag, with its dashes, and its value.
pub type Flag = (&'static str, String);

/// The name, data directory and URLs of a member.
#[derive(Clone, Debug)]
pub struct Member {
    /// The member's name in the cluster.
    pub name: String,
    /// The data directory, which the server creates.
    pub data_dir: PathBuf,
    /// The URL on which the member listens for clients.
    pub client_url: String,
    /// The URL on which the member listens for peers.
    pub peer_url: String,
    /// The URL that peers connect to. It differs from `peer_url` if a proxy is in between.
    pub advertised_peer_url: String,
}

/// The value of `--initial-cluster-state`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClusterState {
    /// The member is one of the first members of its cluster.
    #[default]
    New,
    /// The member joins a running cluster.
    Existing,
}

impl Member {
    /// Returns a member that advertises the URLs on which it listens.
    pub fn new(name: impl Into<String>, data_dir: PathBuf, client_url: String, peer_url: String) -> Self {
        Self { name: name.into(), data_dir, client_url, advertised_peer_url: peer_url.clone(), peer_url }
    }

    /// Returns the `host:port` for clients.
    pub fn client_address(&self) -> &str {
        address(&self.client_url)
    }

    /// Returns the `host:port` on which the member listens for peers.
    pub fn peer_address(&self) -> &str {
        address(&self.peer_url)
    }

    /// Returns the `host:port` that peers connect to.
    pub fn advertised_peer_address(&self) -> &str {
        address(&self.advertised_peer_url)
    }

    /// Returns the flags that every member needs. Callers append their own, and the last flag of a name wins.
    pub fn flags(&self, initial_cluster: &str, state: ClusterState) -> Vec<Flag> {
        let state = match state {
            ClusterState::New => "new",
            ClusterState::Existing => "existing",
        };
        vec![
            ("--name", self.name.clone()),
            ("--data-dir", self.data_dir.display().to_string()),
            ("--listen-client-urls", self.client_url.clone()),
            ("--advertise-client-urls", self.client_url.clone()),
            ("--listen-peer-urls", self.peer_url.clone()),
            ("--initial-advertise-peer-urls", self.advertised_peer_url.clone()),
            ("--initial-cluster", initial_cluster.to_owned()),
            ("--initial-cluster-state", state.to_owned()),
        ]
    }

    /// Returns the arguments that make a server the only member of a new cluster.
    pub fn arguments_alone(&self) -> Vec<String> {
        arguments(self.flags(&initial_cluster([self]), ClusterState::New))
    }
}

fn address(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

/// Returns the value of `--initial-cluster` for these members.
pub fn initial_cluster<'a>(members: impl IntoIterator<Item = &'a Member>) -> String {
    let entry = |member: &Member| format!("{}={}", member.name, member.advertised_peer_url);
    members.into_iter().map(entry).collect::<Vec<_>>().join(",")
}

/// Formats each flag as `--name=value`.
pub fn arguments(flags: impl IntoIterator<Item = Flag>) -> Vec<String> {
    flags.into_iter().map(|(name, value)| format!("{name}={value}")).collect()
}
