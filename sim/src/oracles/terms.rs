//! `terms`: members that can communicate agree on the term (Raft §5.1). A member whose pre-vote is rejected adopts the
//! later term in the rejection, and a stale leader is informed of the later term.
//!
//! Otherwise the cluster, or one member, could stay without a leader until another fault happens to resolve that.

use std::collections::BTreeMap;

use quorate_core::entry::RecoveryState;
use quorate_core::raft::{Body, Message, Status};
use quorate_core::{NodeId, Term};

use super::{Oracle, Verdict};
use crate::devices::name::Name;

/// The number of ignored messages that is tolerated, because a message may arrive just as the member stops listening to
/// its sender.
const IGNORED_MAX: u32 = 2;

/// For a member's machine and a peer: the member's term, and how many messages of that peer have had no effect in it.
#[derive(Debug, Default)]
pub(crate) struct Terms(BTreeMap<(usize, NodeId), (Term, u32)>);

impl Terms {
    /// The member on this machine has started: what it had received is lost.
    pub(crate) fn observe_start(&mut self, member: usize) {
        self.0.retain(|(other, _), _| *other != member);
    }

    /// Records that the member on this machine has notified `to` of a later term.
    pub(crate) fn observe_stale_sent(&mut self, member: usize, to: NodeId) {
        self.0.remove(&(member, to));
    }

    /// Checks a message that arrives at a member that has processed all earlier messages.
    ///
    /// # Errors
    /// The member has ignored several such messages.
    pub(crate) fn check_message(&mut self, member: usize, status: &Status, from: NodeId, message: &Message) -> Verdict {
        let needs_effect = match message.body {
            Body::PreVoteReply { granted: false, .. } => message.term > status.term,
            Body::Heartbeat { .. } => message.term < status.term,
            _ => false,
        };
        let both_count = message.is_normal && status.recovery_state == RecoveryState::Normal;
        if !needs_effect || !both_count || !status.config.members().any(|named| named == (from, message.incarnation)) {
            return Ok(());
        }
        let (term, ignored) = self.0.entry((member, from)).or_default();
        if *term != status.term {
            (*term, *ignored) = (status.term, 0);
        }
        *ignored += 1;
        if *ignored <= IGNORED_MAX {
            return Ok(());
        }
        Err(Oracle::Terms
            .suspicion(format!("{member} in term {term} keeps ignoring {message} of {from:?}", member = Name(member))))
    }
}
