//! The usual settings, logs and requests of the tests.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::command::Command;
use quorate_core::entry::{Configuration, Identity, Recovered, RecoveryState};
use quorate_core::replica::Config;
use quorate_core::replica::io::Request;
use quorate_core::request::Member;
use quorate_core::{BootId, ClusterId, Generation, Incarnation, NodeId, raft};

pub(crate) const MILLI: Duration = Duration::from_millis(1);
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// Returns settings with the server's default timeouts. The member's number is the seed of its election timeouts.
pub(crate) fn config(member: u64) -> Config {
    Config { request_timeout: REQUEST_TIMEOUT, ..Config::new(raft::Config::new(member), BootId(1000 + member)) }
}

/// Returns the empty log of an incarnation of `member`.
pub(crate) fn recovered(
    member: NodeId,
    incarnation: Incarnation,
    voters: BTreeMap<NodeId, Incarnation>,
    recovery_state: RecoveryState,
) -> Recovered {
    let identity = Identity { cluster: ClusterId(1), member, incarnation, recovery_state };
    let config = Configuration { voters, ..Configuration::default() };
    Recovered { generation: Generation(0), ..Recovered::new(identity, config) }
}

/// Returns the record of a voter that has started.
pub(crate) fn record(id: u64) -> Member {
    let (name, peer_urls) = (format!("m{id}"), vec![format!("http://m{id}:2380")]);
    Member { id: NodeId(id), name, peer_urls, client_urls: Vec::new(), is_learner: false }
}

pub(crate) fn command(command: Command) -> Request {
    Request::Command(command.into())
}
