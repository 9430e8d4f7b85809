//! Lets a leader with slow links commit the deferred commands that only remove keys, instead of dropping them.
//!
//! Such a *removal* often releases a lock, and many clients do not repeat it after a timeout. They rely on etcd's leader,
//! which commits every command that it has received, however late. Removals may exceed the window within an allowance.
//!
//! A removal may be meant to undo an earlier put whose outcome is unknown, so this leader never commits an earlier command
//! after it. The next leader may do so, but only if the client of that command is still waiting.

use alloc::vec::Vec;

use crate::Blob;
use crate::format::codec;
use crate::operation::Proposal;
use crate::replica::Replica;

fn is_removal(command: &Blob) -> bool {
    codec::decode::<Proposal>(command.0.clone()).is_ok_and(|it| it.operation.only_removes_data())
}

impl Replica {
    /// Returns whether `command` is a removal that may exceed the window. If so, subtracts its size from the allowance.
    pub(super) fn admit_removal(&mut self, command: &Blob) -> bool {
        is_removal(command) && self.capacity.exceed_window(command.len() as u64)
    }

    /// Queues the deferred removals. Drops each command that a removal overtakes, because that command would otherwise enter
    /// the log after the removal if the transfer failed.
    pub(in crate::replica) fn release_removals(&mut self) {
        let mut passed = Vec::new();
        while let Some(member) = self.next_to_release(|_| true)
            && let Some((deadline, command)) = self.results.take_deferred(member)
        {
            if !self.is_behind_log(member) && self.fits_log(&command) && self.admit_removal(&command) {
                passed.clear();
                self.hold_deferred(member, command);
            } else {
                passed.push((member, deadline, command));
            }
        }
        for (member, deadline, command) in passed.into_iter().rev() {
            self.results.return_deferred(member, deadline, command);
        }
    }
}
