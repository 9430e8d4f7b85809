//! Builds a reply within the budget. It decides whether the call proceeds, waits, moves to another thread or is refused.

use quorate_core::store::{Allowance, Shortfall};

use super::{Budget, Charge, Client, Lane, Ticket, most_of};
use crate::service::call::Attempt;
use crate::service::{reply_too_large, write_reply_too_large};
use crate::status::Status;

/// The kind of thread that builds a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// A network thread, which builds only small replies from data in memory.
    Inline,
    /// A thread that may block.
    Blocking,
}

/// Builds replies for one client.
#[derive(Clone, Copy, Debug)]
pub struct Builder<'a> {
    /// The member's budget.
    pub budget: &'a Budget,
    /// The client that is charged.
    pub client: &'a Client,
    /// Building and encoding a reply needs this many times its size.
    pub copies: u64,
}

/// A reply whose memory is charged.
#[derive(Debug)]
pub struct Built<R> {
    /// The message.
    pub reply: R,
    /// The approximate size of the message.
    pub bytes: u64,
    /// [Expose](Charge::expose) this once the reply is encoded, and keep it until the reply has been sent.
    pub charge: Charge,
}

/// The reply of a write that waits for its share. The applier has built it, so it cannot be dropped and built again.
#[derive(Debug)]
pub struct Unpaid<R> {
    /// The reply, with a charge in [`Lane::Parked`]. Replace the charge when `ticket` is granted.
    pub built: Built<R>,
    /// If this is refused, the call fails with [`write_reply_too_large`].
    pub ticket: Ticket,
}

/// The result of [`Builder::build`]. `C` is the call, and `R` its reply.
#[derive(Debug)]
pub enum Progress<R, C> {
    /// The reply can be encoded.
    Built(Built<R>),
    /// The reply can be encoded after a wait.
    Unpaid(Unpaid<R>),
    /// Build again with [`Place::Blocking`].
    WouldBlock(C),
    /// Build again with the charge that the ticket yields.
    Wait(C, Ticket),
}

impl Builder<'_> {
    /// Builds the reply of `call` with `attempt`. `charge` is the memory that the call has waited for, if any.
    ///
    /// # Errors
    /// The errors of `attempt`, `RESOURCE_EXHAUSTED` if the reply can never fit, and `too many requests` if too many
    /// calls of this client are waiting.
    pub fn build<R, C>(
        self,
        place: Place,
        mut charge: Option<Charge>,
        mut call: C,
        mut attempt: impl FnMut(C, &mut Allowance) -> Result<Attempt<R, C>, Status>,
    ) -> Result<Progress<R, C>, Status> {
        let Self { budget, client, copies } = self;
        let is_free = charge.is_none() && budget.has_free_bytes(client);
        if charge.is_none() && !is_free {
            charge = budget.try_charge(client, Lane::Replies, budget.limits().small_bytes * copies);
        }
        loop {
            let limits = budget.current_limits();
            let bytes_max = limits.reply_bytes_max(copies);
            let allowed = match &charge {
                Some(charge) => charge.bytes() / copies,
                None if is_free => limits.small_bytes,
                None => 0,
            };
            let mut allowance = match place {
                Place::Inline => Allowance::inline(allowed),
                Place::Blocking => Allowance::new(allowed).up_to(bytes_max.max(allowed)),
            };
            let needed;
            (needed, call) = match attempt(call, &mut allowance)? {
                Attempt::Built(reply) => return self.pay(reply, allowance.used(), allowed, charge),
                Attempt::Short(Shortfall::Bytes(needed), call) if place == Place::Blocking => (needed, call),
                Attempt::Short(_, call) => return Ok(Progress::WouldBlock(call)),
            };
            if needed > bytes_max {
                return Err(reply_too_large(needed, bytes_max));
            }
            // A call that waited while it held memory could deadlock with another.
            drop(charge);
            charge = budget.try_charge(client, limits.reply_lane(needed * copies), needed * copies);
            if charge.is_none() {
                // The reply may grow during the wait, but the margin must not make it wait for the whole lane.
                let padded = (needed + needed / 8).min(most_of(bytes_max)).max(needed);
                return Ok(Progress::Wait(call, self.queue(padded)?));
            }
        }
    }

    /// Joins the queue for a reply of `bytes`, or for the largest reply if that is smaller.
    fn queue(self, bytes: u64) -> Result<Ticket, Status> {
        let limits = self.budget.current_limits();
        let bytes = bytes.min(limits.reply_bytes_max(self.copies)) * self.copies;
        Ok(self.budget.queue(self.client, limits.reply_lane(bytes), bytes)?)
    }

    /// Finds the charge for a reply of `bytes`. Only a reply that was built elsewhere can exceed the `allowed` size.
    fn pay<R, C>(self, reply: R, bytes: u64, allowed: u64, charge: Option<Charge>) -> Result<Progress<R, C>, Status> {
        /// A reply of this size costs little more than the call that would wait for it.
        const TINY_BYTES: u64 = 1 << 10;
        let Self { budget, client, copies } = self;
        let built = |reply, charge| Built { reply, bytes, charge };
        if bytes <= allowed || bytes <= TINY_BYTES.min(budget.limits().small_bytes) {
            let charge = charge.filter(|_| bytes <= allowed).unwrap_or_else(|| budget.charge_free(client, bytes));
            return Ok(Progress::Built(built(reply, charge)));
        }
        drop(charge);
        let lane = budget.current_limits().reply_lane(bytes * copies);
        if let Some(charge) = budget.try_charge(client, lane, bytes * copies) {
            return Ok(Progress::Built(built(reply, charge)));
        }
        let charge = budget.try_charge(client, Lane::Parked, bytes).ok_or_else(write_reply_too_large)?;
        let ticket = self.queue(bytes).map_err(|_| write_reply_too_large())?;
        Ok(Progress::Unpaid(Unpaid { built: built(reply, charge), ticket }))
    }
}
