//! The encoding of an incarnation in the term field of a [`Body::BootstrapReply`](super::Body::BootstrapReply).

use super::Message;
use super::restored::{is_placeholder, placeholder_of};
use crate::{Incarnation, Term};

/// The lowest bits of an incarnation are dropped, because receivers ignore messages whose term is implausibly large.
const DROPPED_BITS: u32 = 2;

/// The incarnation that one member's configuration lists for another member, as far as a reply reveals it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Name(u64);

impl Name {
    /// The configuration does not list the member, or does not know its incarnation.
    pub(super) const UNKNOWN: Self = Self(0);

    pub(super) fn of(incarnation: Incarnation) -> Self {
        Self(incarnation.0 >> DROPPED_BITS)
    }

    /// Returns the name that the sender of `reply` has for its receiver.
    pub(super) fn in_reply(reply: &Message) -> Self {
        Self(reply.term.0)
    }

    /// Returns `reply` with this name for its receiver.
    pub(super) fn add_to(self, reply: Message) -> Message {
        Message { term: Term(self.0), ..reply }
    }

    /// Returns whether the sender has reported an incarnation or a placeholder.
    pub(super) fn is_known(self) -> bool {
        self != Self::UNKNOWN
    }

    pub(super) fn is_placeholder(self) -> bool {
        is_placeholder(Incarnation(self.0 << DROPPED_BITS))
    }

    /// Returns the name of the only placeholder that the named incarnation fits.
    pub(super) fn placeholder(self) -> Self {
        Self::of(placeholder_of(Incarnation(self.0 << DROPPED_BITS)))
    }
}
