//! Raft log entries, and the records that a member stores in its write-ahead log.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use bincode::{Decode, Encode};

use crate::blob::Source;
use crate::{Blob, ClusterId, FeatureLevel, Generation, Incarnation, LogIndex, NodeId, Term};

/// One entry of the replicated log. (Raft §5.3)
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct Entry {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's position in the log.
    pub index: LogIndex,
    /// The entry's content.
    pub payload: Payload,
}

/// The content of a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub enum Payload {
    /// A no-op, which a new leader appends as its first entry. (Raft §8)
    Empty,
    /// An encoded [`Proposal`](crate::operation::Proposal). Raft does not interpret it.
    Command(Blob),
    /// A new cluster configuration. It takes effect as soon as it is appended. (Raft §6)
    Config(Configuration),
}

/// A Raft configuration: the voters and learners, each with the [`Incarnation`] of its disk. It is a joint
/// configuration while `outgoing` is not empty. (Raft §6)
///
/// A voter is a member *with one specific incarnation*. Votes and acknowledgements from any other incarnation do not
/// count. A member that lost its disk is readmitted by a configuration entry that replaces its incarnation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Configuration {
    /// The voters. In a joint configuration, these are the incoming voters.
    pub voters: BTreeMap<NodeId, Incarnation>,
    /// The outgoing voters of a joint configuration. Empty otherwise.
    pub outgoing: BTreeMap<NodeId, Incarnation>,
    /// The members that receive the log but do not count towards a quorum.
    pub learners: BTreeMap<NodeId, Incarnation>,
}

impl Configuration {
    /// Returns all voters and learners with their incarnations. In a joint configuration, a voter may appear twice.
    pub fn members(&self) -> impl Iterator<Item = (NodeId, Incarnation)> {
        let sets = [&self.voters, &self.outgoing, &self.learners];
        sets.into_iter().flatten().map(|(id, incarnation)| (*id, *incarnation))
    }
}

impl fmt::Display for Entry {
    /// Formats the index, term and payload on one line, for test scenarios and logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{} ", self.index, self.term)?;
        match &self.payload {
            Payload::Empty => write!(f, "empty"),
            Payload::Command(command) => write!(f, "{}", command.escape_ascii()),
            Payload::Config(config) => write!(f, "{config}"),
        }
    }
}

impl fmt::Display for Configuration {
    /// Formats the configuration as `voters{1:i7 2:i8}`, followed by `outgoing` and `learners` if they are not empty.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sets = [("voters", &self.voters), ("outgoing", &self.outgoing), ("learners", &self.learners)];
        for (name, set) in sets.into_iter().filter(|(name, set)| *name == "voters" || !set.is_empty()) {
            write!(f, "{name}{{")?;
            for (n, (id, incarnation)) in set.iter().enumerate() {
                write!(f, "{}{id}:i{incarnation}", if n == 0 { "" } else { " " })?;
            }
            write!(f, "}}")?;
        }
        Ok(())
    }
}

/// The Raft state that must survive a crash, in addition to the log. (Raft figure 2, "persistent state")
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct HardState {
    /// The latest term this member has seen.
    pub term: Term,
    /// The candidate that this member voted for in `term`, if any.
    pub vote: Option<NodeId>,
    /// A lower bound on the commit index. It only speeds up a restart, so nothing waits for it to become durable.
    pub commit: LogIndex,
}

/// Whether a member takes part in quorums, or must first recover from a possible loss of its disk. The states
/// correspond to "normal" and "recovering" in Viewstamped Replication. `raft/recovery.rs` describes the transitions and
/// why they are safe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum RecoveryState {
    /// The member found no log, and does not know yet whether the cluster is new or its own disk was lost. It answers
    /// only [`BootstrapQuery`](crate::raft::Body::BootstrapQuery) messages until the other initial members' replies
    /// settle that question.
    Bootstrapping,
    /// The member's log was lost or damaged, or the member has just been added. It follows the leader, but does not
    /// vote or count towards a quorum until a configuration with its current incarnation is committed.
    Recovering,
    /// The member's disk holds all its votes and acknowledged entries, so it votes and counts towards quorums.
    Normal,
}

/// A member's identity. It is the first record of every write-ahead log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Identity {
    /// The ID of the member's cluster. Peers from other clusters are rejected.
    pub cluster: ClusterId,
    /// The member's ID.
    pub member: NodeId,
    /// The incarnation of the member's disk.
    pub incarnation: Incarnation,
    /// Whether the member takes part in quorums.
    pub recovery_state: RecoveryState,
}

/// One record of the write-ahead log.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub enum Record {
    /// Sets the identity. It is the first record of a log, and is written again when the recovery state changes.
    Identity(Identity),
    /// Replaces the hard state.
    HardState(HardState),
    /// Appends an entry. Any existing entries at or after its index are discarded.
    Entry(Entry),
    /// Discards the entries up to and including `index`. Later entries are kept.
    Compact {
        /// The index of the last discarded entry.
        index: LogIndex,
        /// The term of the entry at `index`.
        term: Term,
        /// The configuration that is active at `index`.
        config: Configuration,
    },
    /// Switches to a received snapshot, which is complete and durable in the directory `generation`. The *whole* log is
    /// discarded, and the next entry has index `index + 1`.
    Snapshot {
        /// The index of the last entry that the snapshot includes.
        index: LogIndex,
        /// The term of the entry at `index`.
        term: Term,
        /// The configuration that is active at `index`.
        config: Configuration,
        /// The directory that holds the applied state from now on.
        generation: Generation,
    },
}

/// The state that a member recovers at startup by replaying its write-ahead log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The member's identity.
    pub identity: Identity,
    /// The term, the vote and a lower bound on the commit index.
    pub hard_state: HardState,
    /// The index just before the first entry of the log.
    pub start_index: LogIndex,
    /// The term of the entry at `start_index`.
    pub start_term: Term,
    /// The configuration at `start_index`. Later configurations are in `entries`.
    pub config: Configuration,
    /// The entries from `start_index + 1` onwards, without gaps.
    pub entries: Vec<Entry>,
    /// The directory that holds the applied state.
    pub generation: Generation,
}

impl Recovered {
    /// Returns the empty log of a new incarnation.
    #[must_use]
    pub fn new(identity: Identity, config: Configuration) -> Self {
        Self {
            generation: Generation::first(identity.incarnation),
            identity,
            hard_state: HardState::default(),
            start_index: LogIndex(0),
            start_term: Term(0),
            config,
            entries: Vec::new(),
        }
    }
}

/// The index and term at which the log starts in a cluster that was restored from a snapshot file. The file's contents
/// count as the first entry.
pub const RESTORED_LOG_START: (LogIndex, Term) = (LogIndex(1), Term(1));

/// The highest feature level that this build supports. Increment it when you add a command or a peer message that
/// every member must understand, or change the meaning of one.
/// See [`Operation::level`](crate::operation::Operation::level).
pub const FEATURE_LEVEL: FeatureLevel = FeatureLevel(11);

/// The level to which every cluster rises by itself. A cluster is below this level
/// only until all members have reported their support, or while it follows etcd.
pub const BASELINE: FeatureLevel = FeatureLevel(9);
