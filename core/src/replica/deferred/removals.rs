//! Lets a leader with slow links commit the deferred commands that only remove keys, instead of dropping them.
//!
//! Such a *removal* often releases a lock, and many clients do not repeat it after a timeout. They rely on etcd's leader,
//! which commits every command that it has received, however late. Removals may exceed the window within an allowance.
//!
//! A removal may be meant to undo an earlier put whose outcome is unknown, so this leader never commits an earlier command
//! after it. The next leader may do so, but only if the client of that command is still waiting.

use alloc::vec::Vec;

use super::{Content, DeferredWrite};
use crate::format::codec;
use crate::operation::Proposal;
use crate::replica::Replica;
use crate::replica::io::Output;
use crate::replica::queue::Write as _;

impl DeferredWrite {
    fn is_removal(&self) -> bool {
        match &self.content {
            Content::Encoded(command) => {
                codec::decode::<Proposal>(command.0.clone()).is_ok_and(|it| it.operation.only_removes_data())
            }
            Content::Own(write) => write.operation().only_removes_data(),
        }
    }
}

impl Replica {
    /// Returns whether `write` is a removal that may exceed the window. If so, subtracts its size from the allowance.
    pub(super) fn admit_removal(&mut self, write: &DeferredWrite) -> bool {
        let bottleneck = self.leading.as_mut().and_then(|leading| leading.bottleneck.as_mut());
        bottleneck.is_some_and(|bottleneck| write.is_removal() && bottleneck.exceed_window(write.bytes()))
    }

    /// Appends the deferred removals to the log before a transfer, because a member submits a command to the next leader only
    /// if its client still waits. Withholds each write that a removal overtakes, because that write would otherwise enter the
    /// log after the removal if the transfer failed.
    pub(in crate::replica) fn propose_removals(&mut self, out: &mut Vec<Output>) {
        let mut passed = Vec::new();
        while let Some((member, write)) = self.take_deferred(|_, _| true) {
            if !self.is_behind_log(member) && self.fits_log(&write) && self.admit_removal(&write) {
                passed.drain(..).for_each(|(_, overtaken)| self.withhold(overtaken, out));
                self.release(member, write, out);
            } else {
                passed.push((member, write));
            }
        }
        if let Some(leading) = &mut self.leading {
            passed.into_iter().rev().for_each(|(member, write)| leading.deferred.push_front(member, write));
        }
        if self.proposals.held_bytes() > 0 {
            self.propose_held(out);
        }
    }
}
