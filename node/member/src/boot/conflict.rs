//! Checks that the parts of a data directory belong together and that none of them is missing or outdated.
//!
//! Operators move, copy and restore these parts separately, and the log may be on a disk that is not mounted. Each part is
//! then intact, so no checksum shows the problem. Two facts outside the log reveal it:
//!
//! - The number of a generation of applied state derives from the incarnation that created it ([`Generation::first`]).
//! - A [`Stamp`] records how far the log had got at the last start or stop. The applied state cannot tell that, because
//!   it is flushed rarely.

use quorate_core::entry::{Payload, Recovered, RecoveryState};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::raft::Raft;
use quorate_core::request::Member;
use quorate_core::store::Members;
use quorate_core::{Generation, Incarnation, LogIndex, NodeId};

/// An upper bound on the number of snapshots that one incarnation receives. Incarnations are random, so generations that
/// are further apart belong to different incarnations.
const GENERATIONS_MAX: u64 = 1 << 32;

/// A position that the log has reached. It is stored outside the log, and the log never falls behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// The incarnation that the log belongs to.
    pub incarnation: Incarnation,
    /// The number of the newest segment. Every start begins a new segment.
    pub segment: u64,
    /// An entry that is committed and durable in the log.
    pub commit: LogIndex,
}

impl Stamp {
    /// Returns the incarnation of `raft` and its last entry that is committed and durable, for [`Stamp::advanced`].
    #[must_use]
    pub fn position_of(raft: &Raft) -> (Incarnation, LogIndex) {
        (raft.identity().incarnation, raft.status().commit.min(raft.durable()))
    }

    /// Returns the stamp that a member stores when it stops at `commit`, unless this stamp is of another incarnation.
    #[must_use]
    pub fn advanced(self, incarnation: Incarnation, commit: LogIndex) -> Option<Self> {
        (self.incarnation == incarnation).then(|| Self { commit: commit.max(self.commit), ..self })
    }
}

/// The contents of a member's storage, apart from the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The complete generations of applied state.
    pub generations: Vec<Generation>,
    /// The last stamp. Earlier releases write none, and they leave an existing stamp outdated.
    pub stamp: Option<Stamp>,
    /// Whether there are other traces of a member, such as a log that was set aside or etcd's original directory.
    pub has_leftovers: bool,
}

/// A reason not to start although no file is damaged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Conflict {
    /// There is no log, but other data shows that a member has run here.
    #[error("the write-ahead log is missing, but other files show that a member has run here before")]
    LogMissing,
    /// The log is behind the stamp or the applied state.
    #[error("the write-ahead log ends at entry {last} and is older than the log that this member last used")]
    LogOutdated {
        /// The last entry of the log.
        last: LogIndex,
    },
    /// The applied state ends before the log begins.
    #[error(
        "the applied state is missing or outdated: it ends at entry {applied}, but the write-ahead log begins after \
         entry {start}"
    )]
    StateOutdated {
        /// The last entry in the applied state.
        applied: LogIndex,
        /// The entry that the log continues.
        start: LogIndex,
    },
    /// The log and the other data come from different incarnations.
    #[error(
        "the write-ahead log and the other data do not belong together: a part comes from another member, from an \
         earlier disk of this member, or from a restored backup"
    )]
    Mixed,
    /// The data belongs to a different member of the cluster than the command line describes.
    #[error(
        "the data belongs to member {owner} ({:x}), but --name and --initial-advertise-peer-urls describe member \
         {configured}", id.0
    )]
    OtherMember {
        /// The ID of the member that the data belongs to.
        id: NodeId,
        /// The name of the member that the data belongs to.
        owner: String,
        /// The name on the command line.
        configured: String,
    },
}

impl Conflict {
    /// Whether the member may start over if the others can restore it. Otherwise an operator has to choose the data to
    /// keep.
    #[must_use]
    pub fn may_be_restored(&self) -> bool {
        matches!(self, Self::LogMissing | Self::LogOutdated { .. } | Self::StateOutdated { .. })
    }
}

impl Inventory {
    /// Whether a member without a log must assume that it had one. A member that `joins` never bootstraps a cluster, so
    /// only an applied state, which it would replace, matters for it.
    #[must_use]
    pub fn implies_log(&self, joins: bool) -> bool {
        !self.generations.is_empty() || (!joins && (self.stamp.is_some() || self.has_leftovers))
    }

    /// The generation that belongs to the incarnation that last ran here, if the stamp shows it.
    #[must_use]
    pub fn own_generation(&self) -> Option<Generation> {
        let first = Generation::first(self.stamp?.incarnation);
        self.generations.iter().copied().rfind(|generation| are_related(*generation, first))
    }

    /// Checks that all generations come from one incarnation. A start would delete the others.
    ///
    /// # Errors
    /// [`Conflict::Mixed`].
    pub fn check_generations(&self) -> Result<(), Conflict> {
        let is_mixed = self.generations.windows(2).any(|pair| !are_related(pair[0], pair[1]));
        if is_mixed { Err(Conflict::Mixed) } else { Ok(()) }
    }

    /// Checks that `log`, whose newest segment is `segment`, is the latest log that was used with this storage.
    ///
    /// # Errors
    /// [`Conflict::Mixed`] or [`Conflict::LogOutdated`].
    pub fn check_log(&self, log: &Recovered, segment: u64) -> Result<(), Conflict> {
        self.check_generations()?;
        let own_stamp = self.stamp.filter(|stamp| stamp.incarnation == log.identity.incarnation);
        let is_foreign = match self.generations.first() {
            Some(generation) => !are_related(*generation, log.generation),
            None => self.stamp.is_some() && own_stamp.is_none(),
        };
        let last = last_index(log);
        // A member that starts over replaces its log first, and may crash before it has put the old state aside.
        let has_started_over = log.identity.recovery_state == RecoveryState::Recovering && last == LogIndex(0);
        if is_foreign {
            return if has_started_over { Ok(()) } else { Err(Conflict::Mixed) };
        }
        let is_behind_stamp = own_stamp.is_some_and(|stamp| segment < stamp.segment || last < stamp.commit);
        // A generation is deleted only after the log has switched to a later one.
        let is_behind_state = self.generations.iter().min().is_some_and(|oldest| *oldest > log.generation);
        if is_behind_stamp || is_behind_state { Err(Conflict::LogOutdated { last }) } else { Ok(()) }
    }
}

fn are_related(a: Generation, b: Generation) -> bool {
    a.0.abs_diff(b.0) < GENERATIONS_MAX
}

/// The index of the last entry of `log`.
pub(super) fn last_index(log: &Recovered) -> LogIndex {
    log.entries.last().map_or(log.start_index, |entry| entry.index)
}

/// Returns the member records at the end of `log`. `members` are the records at index `applied`.
pub(super) fn members_after(log: &Recovered, members: &Members, applied: LogIndex) -> Members {
    let mut members = members.clone();
    for entry in log.entries.iter().filter(|entry| entry.index > applied) {
        // The applier reports a command that cannot be decoded.
        if let Payload::Command(bytes) = &entry.payload
            && let Ok(Proposal { operation: Operation::V3(command), .. }) = codec::decode(bytes.0.clone())
        {
            members.apply(&command);
        }
    }
    members
}

/// Checks that `log` does not belong to a different member than `configured`, the record that the command line describes.
/// Otherwise two processes would vote as one member. `members` are the records at index `applied`.
///
/// A member may be renamed or moved, so only the name and the peer URLs of another member together are a conflict.
pub(super) fn check_owner(
    log: &Recovered,
    members: &Members,
    applied: LogIndex,
    configured: &Member,
) -> Result<(), Conflict> {
    let id = log.identity.member;
    if members.get(id).is_some_and(|own| own.name == configured.name) {
        return Ok(());
    }
    let members = members_after(log, members, applied);
    let is_configured = |member: &Member| {
        member.name == configured.name && member.peer_urls.iter().any(|url| configured.peer_urls.contains(url))
    };
    match members.get(id) {
        Some(own) if !own.name.is_empty() && own.name != configured.name && members.iter().any(is_configured) => {
            Err(Conflict::OtherMember { id, owner: own.name.clone(), configured: configured.name.clone() })
        }
        _ => Ok(()),
    }
}
