//! The rules of the streams between members that need no network: the handshake, whom a member dials, which stream
//! a frame takes, what a member answers when it is asked, and how long members wait.

pub mod applicant;
pub mod flags;
pub mod inquiry;
pub mod link;
pub mod place;
pub mod roster;
pub mod seat;

use std::time::Duration;

use quorate_api::quorate::peer::v1 as pb;
use quorate_core::{ClusterId, Incarnation, NodeId};

/// How often a member without an applied state asks its peers whether they have excluded it.
pub const EXCLUSION_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How long a removed member keeps running, so that clients and peers learn of its removal. (etcd)
pub const REMOVED_DELAY: Duration = Duration::from_secs(1);

/// The lowest and highest peer protocol versions that this build supports.
const PROTOCOL: (u32, u32) = (1, PLACE_PROTOCOL);

/// The first protocol version in which the receiver of a hello checks the sender's [`pb::Place`].
const PLACE_PROTOCOL: u32 = 2;

/// The beginning of the reason for refusing a member of another cluster. (etcd's text)
pub const CLUSTER_MISMATCH: &str = "cluster ID mismatch";

/// The beginning of the reason for refusing a peer that has dialled another member's URL.
pub const OTHER_MEMBER: &str = "the peer expects member";

/// The identity that this member presents to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster ID.
    pub cluster: ClusterId,
    /// The member ID.
    pub member: NodeId,
    /// The incarnation of the member's data directory.
    pub incarnation: Incarnation,
}

/// Why a stream between two members is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The first message was not a hello.
    #[error("the peer's first message was not a hello")]
    Missing,
    /// The peer belongs to a different cluster.
    #[error("{CLUSTER_MISMATCH}: the peer belongs to cluster {theirs:x}, but this member belongs to cluster {ours:x}")]
    Cluster {
        /// The peer's cluster.
        theirs: u64,
        /// This member's cluster.
        ours: u64,
    },
    /// The peer expected a different member at this URL.
    #[error("{OTHER_MEMBER} {wanted:x}, but this is member {ours:x}")]
    Member {
        /// The ID that the peer expected.
        wanted: u64,
        /// This member's ID.
        ours: u64,
    },
    /// The two members have no protocol version in common.
    #[error("no common peer protocol: the peer supports {min} to {max}, this member {} to {}", PROTOCOL.0, PROTOCOL.1)]
    Protocol {
        /// The lowest version that the peer supports.
        min: u32,
        /// The highest version that the peer supports.
        max: u32,
    },
}

impl Identity {
    /// Builds a hello without a place for member `to`. `urls` are this member's peer URLs.
    #[must_use]
    pub fn hello(self, to: NodeId, urls: &[String]) -> pb::Hello {
        pb::Hello {
            cluster_id: self.cluster.0,
            member_id: self.member.0,
            incarnation: self.incarnation.0,
            protocol_min: PROTOCOL.0,
            protocol_max: PROTOCOL.1,
            to: to.0,
            peer_urls: urls.to_vec(),
            place: None,
        }
    }

    /// Validates the first message of a stream, and returns its hello.
    ///
    /// # Errors
    /// See [`HelloError`].
    pub fn check(self, first: Option<pb::Message>) -> Result<pb::Hello, HelloError> {
        let Some(pb::Message { message: Some(pb::message::Message::Hello(hello)) }) = first else {
            return Err(HelloError::Missing);
        };
        self.check_hello(&hello).map(|()| hello)
    }

    /// Checks that `hello` is meant for this member.
    ///
    /// # Errors
    /// See [`HelloError`].
    pub fn check_hello(self, hello: &pb::Hello) -> Result<(), HelloError> {
        if hello.cluster_id != self.cluster.0 {
            return Err(HelloError::Cluster { theirs: hello.cluster_id, ours: self.cluster.0 });
        }
        if hello.to != self.member.0 {
            return Err(HelloError::Member { wanted: hello.to, ours: self.member.0 });
        }
        if hello.protocol_max < PROTOCOL.0 || hello.protocol_min > PROTOCOL.1 {
            return Err(HelloError::Protocol { min: hello.protocol_min, max: hello.protocol_max });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
