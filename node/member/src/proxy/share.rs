//! Charges a member's reply to the proxy's memory budget, when the reply's first bytes state its size.
//!
//! A reply cannot wait for its share in the connection to the member, because its data would hold up all other calls on
//! that connection. A read is therefore abandoned, and repeated once it has its share. The reply of a write is received
//! anyway, and waits as it does on a member.

use quorate_core::store::Allowance;

use crate::budget::{Budget, Builder, Charge, Client, Place, Progress, Refused, Ticket, Unpaid};
use crate::service::call::Attempt;
use crate::service::write_reply_too_large;
use crate::status::Status;

/// The memory of one call that passes through the proxy.
#[derive(Debug)]
pub struct Share {
    budget: Budget,
    client: Client,
    /// A reply needs this many times its size until it is encoded.
    copies: u64,
    /// Whether the call changes nothing, so that it can be repeated.
    is_read: bool,
    request: Option<Charge>,
    reply: Option<Charge>,
    /// The place of the reply in its queue.
    ticket: Option<Ticket>,
}

impl Share {
    /// Starts the account of a call. `request` is the charge for its request, if that is large.
    #[must_use]
    pub fn new(Builder { budget, client, copies }: Builder<'_>, is_read: bool, request: Option<Charge>) -> Self {
        Self { budget: budget.clone(), client: client.clone(), copies, is_read, request, reply: None, ticket: None }
    }

    /// Returns whether a reply of `bytes` may be received now. If not, abandon the read, and repeat it after the wait for
    /// [`Share::take_ticket`].
    ///
    /// A reply that is larger than the whole budget is not refused, but waits until it is the only large reply.
    ///
    /// # Errors
    /// Too many calls are waiting, or their memory has reached its limit.
    pub fn admit(&mut self, bytes: u64) -> Result<bool, Status> {
        let bytes_max = if self.is_read { self.budget.limits().reply_bytes_max(self.copies) } else { u64::MAX };
        self.charge(bytes.min(bytes_max), self.is_read)?;
        Ok(self.reply.is_some())
    }

    /// Charges a reply of `bytes` that is in memory already, unless it has been admitted. The call may have to wait for
    /// [`Share::take_ticket`] afterwards.
    ///
    /// # Errors
    /// Too many calls are waiting, or their memory has reached its limit.
    pub fn cover(&mut self, bytes: u64) -> Result<(), Status> {
        if self.reply.is_some() { Ok(()) } else { self.charge(bytes, false).map_err(|_| self.refusal()) }
    }

    fn charge(&mut self, bytes: u64, may_abandon: bool) -> Result<(), Status> {
        let attempt = |(), allowance: &mut Allowance| {
            allowance.take(bytes);
            Ok(allowance.shortfall().filter(|_| may_abandon).map_or(Attempt::Built(()), |it| Attempt::Short(it, ())))
        };
        let builder = Builder { budget: &self.budget, client: &self.client, copies: self.copies };
        (self.reply, self.ticket) = match builder.build(Place::Blocking, self.reply.take(), (), attempt)? {
            Progress::Built(built) => (Some(built.charge), None),
            Progress::Unpaid(Unpaid { built, ticket }) => (Some(built.charge), Some(ticket)),
            Progress::Wait((), ticket) => (None, Some(ticket)),
            Progress::WouldBlock(()) => unreachable!("the place may block"),
        };
        Ok(())
    }

    /// Returns the status of a call that gets no memory. The status of a write must say that the write was applied.
    fn refusal(&self) -> Status {
        if self.is_read { Refused.into() } else { write_reply_too_large() }
    }

    /// Whether a read was abandoned, and must be repeated.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.ticket.is_some() && self.reply.is_none()
    }

    /// Returns the ticket for which the call must wait, if any. Pass its result to [`Share::resume`].
    ///
    /// # Errors
    /// Waiting calls hold too much memory.
    pub fn take_ticket(&mut self) -> Result<Option<Ticket>, Status> {
        if self.ticket.is_some() {
            // A waiting call must not keep other clients from sending large requests.
            let request = self.request.take().filter(|_| self.is_read);
            self.request = request.map(|charge| self.budget.park(&self.client, charge)).transpose()?;
        }
        Ok(self.ticket.take())
    }

    /// Continues after a wait.
    ///
    /// # Errors
    /// The call has blocked the other calls for too long.
    pub fn resume(&mut self, result: Result<Charge, Refused>) -> Result<(), Status> {
        self.reply = Some(result.map_err(|Refused| self.refusal())?);
        Ok(())
    }

    /// Returns the charge for the reply, unless no reply has been admitted.
    pub fn take_charge(&mut self) -> Option<Charge> {
        self.reply.take()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::{Lane, Limits};

    const MIB: u64 = 1 << 20;

    fn share(budget: &Budget, client: u64, is_read: bool) -> Share {
        Share::new(Builder { budget, client: &Client::new(client), copies: 2 }, is_read, None)
    }

    #[test]
    fn replies_in_memory_wait_with_their_full_size() {
        let budget = Budget::new(Limits::new(16 * MIB));
        let mut first = share(&budget, 1, true);
        assert!(first.admit(100 * MIB).unwrap());
        let (mut write, mut cached) = (share(&budget, 2, false), share(&budget, 3, true));
        assert!(write.admit(100 * MIB).unwrap());
        cached.cover(4 * MIB).unwrap();
        assert_eq!(budget.usage(Lane::Parked).bytes, 104 * MIB);
        assert_eq!(share(&budget, 4, false).admit(200 * MIB), Err(write_reply_too_large()));
        assert_eq!(share(&budget, 4, true).cover(200 * MIB), Err(Refused.into()));
    }

    #[test]
    fn only_a_read_is_abandoned_and_both_get_their_share_once_it_is_free() {
        for is_read in [true, false] {
            let budget = Budget::new(Limits::new(16 * MIB));
            let (mut first, mut second) = (share(&budget, 1, true), share(&budget, 2, is_read));
            assert!(first.admit(100 * MIB).unwrap(), "an oversized reply runs alone");
            assert_eq!(second.admit(MIB).unwrap(), !is_read);
            assert_eq!(second.is_abandoned(), is_read);
            assert!(share(&budget, 3, true).admit(100).unwrap(), "a small reply does not wait");
            let mut ticket = second.take_ticket().unwrap().unwrap();
            assert!(ticket.decision(None).is_none());
            drop(first);
            second.resume(ticket.decision(None).unwrap()).unwrap();
            assert!(second.admit(MIB).unwrap() && second.take_ticket().unwrap().is_none());
            assert!(second.take_charge().unwrap().bytes() >= 2 * MIB);
            assert!(Lane::ALL.iter().all(|lane| budget.usage(*lane).bytes == 0));
        }
    }
}
