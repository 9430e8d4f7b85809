//! One member of a [`Cluster`](crate::Cluster): its configuration, its process and the relay in front of it.

use std::net::TcpStream;
use std::time::Duration;
use std::{fs, io};

use crate::relay::Relay;
use crate::{ClusterState, Error, Identity, Member, Port, Process, Result, free_address};

/// One member of a cluster.
#[derive(Debug)]
pub struct Server {
    /// The member's name, data directory and URLs.
    pub member: Member,
    /// The member's process.
    pub process: Process,
    /// More arguments for this member. They override those of the cluster.
    pub flags: Vec<String>,
    pub(crate) tls_flags: Vec<String>,
    /// The values of `--initial-cluster` and `--initial-cluster-state`, once the member has started or joined.
    pub(crate) bootstrap: Option<(String, ClusterState)>,
    relay: Option<Relay>,
}

impl Server {
    pub(crate) fn new(member: Member, process: Process) -> Self {
        Self { member, process, flags: Vec::new(), tls_flags: Vec::new(), bootstrap: None, relay: None }
    }

    /// Makes the member present `identity` on `port`, and require a certificate from the same CA.
    pub fn require_tls(&mut self, port: Port, identity: &Identity) {
        let Member { client_url, peer_url, advertised_peer_url, .. } = &mut self.member;
        let urls = match port {
            Port::Client => vec![client_url],
            Port::Peer => vec![peer_url, advertised_peer_url],
        };
        urls.into_iter().for_each(|url| *url = url.replace("http://", "https://"));
        self.tls_flags.extend(identity.flags(port));
    }

    /// Makes peers reach the member through a relay, which delays each direction of a connection by `delay_of`.
    ///
    /// The first call changes the advertised peer URL, so it must precede the start of any member. Later calls keep that URL.
    pub fn start_relay(&mut self, delay_of: impl Fn(&TcpStream) -> Duration + Send + 'static) -> Result<()> {
        self.stop_relay();
        let member = &mut self.member;
        if member.advertised_peer_url == member.peer_url {
            member.advertised_peer_url = member.peer_url.replace(member.peer_address(), &free_address()?);
        }
        let address = member.advertised_peer_address();
        let relay = Relay::start(address, member.peer_address(), delay_of);
        self.relay = Some(relay.map_err(|error| Error::Listen { address: address.to_owned(), error })?);
        Ok(())
    }

    /// Closes all connections that peers have made through the relay, and accepts no new ones.
    pub fn stop_relay(&mut self) {
        self.relay = None;
    }

    /// Kills the process, and deletes the data directory if it exists.
    pub fn wipe(&mut self) -> Result<()> {
        self.process.kill();
        let path = &self.member.data_dir;
        match fs::remove_dir_all(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Error::Delete { path: path.clone(), error }),
            _ => Ok(()),
        }
    }
}
