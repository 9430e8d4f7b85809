//! The IDs and URLs of the simulated cluster and its members.

use quorate_core::{ClusterId, NodeId};

use crate::devices::name::Name;

/// The cluster that every run simulates.
pub(crate) const CLUSTER: ClusterId = ClusterId(0xC1);

/// The ID of the initial member on machine `number`. Members that join later are given theirs by the cluster.
#[must_use]
pub(crate) fn initial_member_id(number: usize) -> NodeId {
    NodeId(number as u64 + 1)
}

/// Returns a peer URL of the member on machine `number`. [`machine_of_url`] is the inverse.
#[must_use]
pub(crate) fn peer_url(number: usize, port: u64) -> String {
    format!("http://{}:{port}", Name(number))
}

/// The machine behind a [`peer_url`].
#[must_use]
pub(crate) fn machine_of_url(url: &str) -> Option<usize> {
    url.strip_prefix("http://m")?.split(':').next()?.parse::<usize>().ok()?.checked_sub(1)
}
