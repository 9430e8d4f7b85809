//! A client's choice of a member, and its one request in flight.

use quorate_core::rng::Rng;

use super::client::{ClientRequest, Pending};
use crate::devices::time::Nanos;
use crate::plan::draw::one_of;

/// The member that a client talks to, and what is kept of the request in flight: a [`Pending`], unless said otherwise.
#[derive(Clone, Debug)]
pub(crate) struct Caller<P = Pending> {
    /// The member that the client talks to.
    pub member: usize,
    /// The request in flight.
    pub pending: Option<P>,
    calls: u64,
}

impl<P> Caller<P> {
    /// Creates a client that starts on `member`.
    #[must_use]
    pub(crate) fn new(member: usize) -> Self {
        Self { member, pending: None, calls: 0 }
    }

    /// Begins a request: `pending` makes what is kept of it, from its number. Returns the number.
    ///
    /// # Panics
    /// If another request is in flight.
    pub(crate) fn start(&mut self, pending: impl FnOnce(u64) -> P) -> u64 {
        assert!(self.pending.is_none(), "one request at a time");
        self.calls += 1;
        self.pending = Some(pending(self.calls));
        self.calls
    }

    /// Ends the request in flight, if it has this number.
    pub(crate) fn finish(&mut self, call: u64) -> Option<P> {
        self.pending.take_if(|_| call == self.calls)
    }

    /// Chooses one of these members; it may be the same one.
    pub(crate) fn switch_member(&mut self, rng: &mut Rng, members: &[usize]) {
        self.member = pick(rng, members);
    }
}

impl Caller {
    /// Sends a request. Returns its number.
    ///
    /// # Panics
    /// As [`Caller::start`].
    pub(crate) fn send(&mut self, request: ClientRequest, now: Nanos) -> u64 {
        self.start(|call| Pending { call, request, sent: now })
    }
}

/// Draws one of these members.
pub(crate) fn pick(rng: &mut Rng, members: &[usize]) -> usize {
    one_of(rng, members)
}
