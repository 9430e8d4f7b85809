//! Recognizes the members that were restored from the same backup, and lets a late one complete a quorum.
//!
//! The incarnation of a restored disk has a random upper half, and a digest of the restored state as its lower half.
//! The restore names the other members by a *placeholder*, which has the same lower half and a reserved upper half. A
//! restored member bootstraps only with members whose incarnation *fits* its placeholder.
//!
//! A majority starts the cluster, and the placeholders of the other members stay in the configuration. A member that
//! starts later becomes Normal if the established members that answer still name it by its placeholder. It is then an
//! ordinary follower that lags: its state is the start of their log, and it has promised nothing. A leader names it as
//! it names a recovered member. If there is no leader, a candidate counts its vote, and names it in the first entry of
//! the new term. That entry need not wait for earlier configurations to commit, because the placeholder and the
//! incarnation stand for the same disk, so all quorums stay the same.
//!
//! A late member that has heard from a member with entries records that durably, by naming itself by the placeholder.
//! It then helps no candidate without entries, including itself. Otherwise it could begin a second history with a
//! member that was restored again.
//!
//! A member of an *earlier* cluster from the same backup also fits the placeholder. A candidate therefore first asks
//! the member, and counts it only if it names the candidate's incarnation or has no entries.
//!
//! **Limit.** If a member has run and is then restored again, two disks fit one placeholder. The second disk stays out
//! while a member that knows the first one answers. Otherwise it is like an old copy of the first disk (see
//! `rollback.rs`): together with members that have never heard of the first, it cannot be told from a late member.
//!
//! Earlier releases used random incarnations and placeholders of another form. Their states are not compared, and a
//! late member of theirs starts over ([`Output::StartOver`]).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::name::Name;
use super::{Body, Message, Output, Raft};
use crate::entry::{Configuration, RESTORED_LOG_START, RecoveryState};
use crate::{Incarnation, LogIndex, NodeId};

/// The bits that are set in a placeholder, and random in the incarnation of a restored disk.
const UPPER_HALF: u64 = u64::MAX << 32;

/// Returns the placeholder for the members that are restored from the state with this `digest`.
#[must_use]
pub fn placeholder(digest: u64) -> Incarnation {
    Incarnation(UPPER_HALF | (digest ^ (digest >> 32)))
}

/// Returns an incarnation that fits `placeholder`.
#[must_use]
pub fn incarnation(placeholder: Incarnation, random: u32) -> Incarnation {
    // The highest value is reserved, and the lowest ones would look like terms in a reply.
    let upper = u64::from(random.clamp(u8::MAX.into(), u32::MAX - 1));
    Incarnation(upper << 32 | placeholder.0 & !UPPER_HALF)
}

/// Returns whether `named` stands for a restored member that has not started.
#[must_use]
pub fn is_placeholder(named: Incarnation) -> bool {
    named.0 >= UPPER_HALF
}

/// Returns the only placeholder that `incarnation` fits.
pub(super) fn placeholder_of(incarnation: Incarnation) -> Incarnation {
    Incarnation(incarnation.0 | UPPER_HALF)
}

impl Raft {
    /// Returns whether `named` is this member's incarnation or its placeholder.
    pub(super) fn is_own_name(&self, named: Incarnation) -> bool {
        named == self.incarnation() || named == placeholder_of(self.incarnation())
    }

    /// Returns whether the latest configuration names `id` by a placeholder that `incarnation` fits.
    pub(super) fn awaits(&self, id: NodeId, incarnation: Incarnation) -> bool {
        self.log.config().members().any(|member| member == (id, placeholder_of(incarnation)))
    }

    /// Returns whether the log has no entries after a restored state.
    pub(super) fn has_only_restored_state(&self) -> bool {
        (self.log.start(), self.log.last()) == (RESTORED_LOG_START.0, RESTORED_LOG_START.0)
    }

    /// Returns whether the bootstrapping member that sent `reply` is known to lack this member's restored state,
    /// because its disk is empty or was restored from another backup.
    pub(super) fn has_other_state(&self, from: NodeId, reply: &Message) -> bool {
        let (own, theirs) = (self.named_incarnation(from), Name::in_reply(reply));
        let is_comparable = own.is_placeholder() && theirs.is_placeholder();
        (theirs == Name::UNKNOWN && own != Name::UNKNOWN) || (is_comparable && !self.awaits(from, reply.incarnation))
    }

    /// Returns whether this member was restored, and the sender of `reply` names it by its placeholder or incarnation.
    pub(super) fn is_named_after_restore(&self, from: NodeId, reply: &Message) -> bool {
        let own = self.incarnation();
        self.awaits(from, own) && [Name::of(own), Name::of(placeholder_of(own))].contains(&Name::in_reply(reply))
    }

    /// Returns whether the sender of `reply`, which does not name this restored disk, runs on the same backup.
    pub(super) fn knows_earlier_disk(&self, from: NodeId, reply: &Message) -> bool {
        let named_placeholder = Name::in_reply(reply).placeholder();
        self.awaits(from, reply.incarnation) || named_placeholder == self.named_incarnation(from)
    }

    /// Returns whether a candidate whose log ends at `last` lacks entries that this late member has heard of.
    pub(super) fn would_begin_second_history(&self, last: LogIndex) -> bool {
        last <= RESTORED_LOG_START.0 && self.awaits(self.id(), self.incarnation())
    }

    /// Asks the members that have a placeholder whether they have started.
    pub(super) fn query_late_members(&self, out: &mut Vec<Output>) {
        for (id, _) in self.log.config().members().filter(|(id, named)| *id != self.id() && is_placeholder(*named)) {
            self.send(id, Body::BootstrapQuery, out);
        }
    }

    /// Records the sender of `reply` if it is a late member of this cluster.
    pub(super) fn note_late_member(&mut self, from: NodeId, reply: &Message) {
        if let Body::BootstrapReply { to, recovery_state: RecoveryState::Normal, is_bootstrap_peer } = reply.body
            && to == self.incarnation()
            && self.awaits(from, reply.incarnation)
            && (is_bootstrap_peer || Name::in_reply(reply) == Name::of(to))
        {
            reach!(LateMemberFound);
            self.bootstrap.late_members.insert(from, reply.incarnation);
        }
    }

    /// Returns the latest configuration with the known late members, including this one, instead of their placeholders.
    pub(super) fn config_with_late_members(&self) -> Configuration {
        let mut config = self.log.config().clone();
        for (id, named) in [&mut config.voters, &mut config.outgoing].into_iter().flat_map(BTreeMap::iter_mut) {
            let known =
                if *id == self.id() { Some(self.incarnation()) } else { self.bootstrap.late_members.get(id).copied() };
            *named = known.filter(|known| placeholder_of(*known) == *named).unwrap_or(*named);
        }
        config
    }
}
