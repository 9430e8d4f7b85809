//! An index of the lease commands in a leader's log that are not applied yet.
//!
//! The lease timers mirror the applied state, which can be many seconds behind the log. This index tells the leader
//! whether an unapplied entry concerns a given lease, so that it can answer keep-alives for all other leases without
//! waiting for the applier.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec;
use alloc::vec::Vec;

use crate::command::Command;
use crate::entry::Payload;
use crate::format::codec;
use crate::operation::encoding::{affects_all_leases, is_about_leases};
use crate::operation::{Operation, Proposal};
use crate::raft::Raft;
use crate::{Blob, LeaseId, LogIndex};

/// The effect that a command has on a lease if it succeeds. The store may still reject a grant or a revocation, for
/// example because of an alarm, a missing permission, or because it is a duplicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    Grant,
    /// A revocation by a client, or an expiry.
    Revoke,
    SetCheckpoint,
    ClearCheckpoint,
}

/// The unapplied lease commands in the log. It is valid for one term as the leader, in which the log only grows.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaseLog {
    intents: BTreeMap<(LeaseId, LogIndex), Intent>,
    /// The keys of `intents`, in log order.
    by_index: BTreeSet<(LogIndex, LeaseId)>,
    /// The pauses and the commits of restores, each of which may affect every lease.
    restores: BTreeSet<LogIndex>,
    /// The index up to which the log has been searched.
    searched: LogIndex,
}

crate::at_rest! {
    LeaseLog {
        temporary: intents, by_index, restores;
        lasting: searched;
    }
}

impl LeaseLog {
    /// Adds the entries that were appended since the last call. Each entry is inspected once.
    pub(super) fn update(&mut self, raft: &Raft, applied: LogIndex) {
        self.searched = self.searched.max(applied).max(raft.log_start());
        for entry in raft.entries_after(self.searched) {
            self.searched = entry.index;
            let Payload::Command(command) = &entry.payload else { continue };
            self.restores.extend(affects_all_leases(command).then_some(entry.index));
            for (id, intent) in intents(command) {
                self.intents.insert((id, entry.index), intent);
                self.by_index.insert((entry.index, id));
            }
        }
    }

    /// Forgets the entries up to `applied`.
    pub(super) fn applied(&mut self, applied: LogIndex) {
        self.restores.retain(|index| *index > applied);
        while let Some(&(index, id)) = self.by_index.first()
            && index <= applied
        {
            self.by_index.pop_first();
            self.intents.remove(&(id, index));
        }
    }

    /// Returns the index of the last entry up to `through` that can change whether lease `id` exists, or what its TTL
    /// is. `exists` is whether the applied state has the lease.
    pub(super) fn last_change(&self, id: LeaseId, exists: bool, through: LogIndex) -> Option<LogIndex> {
        // Whether the lease exists after a restore is unknown, so any later entry may change it.
        if self.restores.first().is_some_and(|first| *first <= through) {
            return Some(through);
        }
        // Granting a lease that exists has no effect, and neither has revoking a lease that does not exist.
        let first = if exists { Intent::Revoke } else { Intent::Grant };
        let entries = self.of(id).take_while(|(index, _)| *index <= through).skip_while(|(_, intent)| *intent != first);
        entries.filter(|(_, intent)| matches!(intent, Intent::Grant | Intent::Revoke)).map(|(index, _)| index).last()
    }

    /// Returns the last entry that sets or clears the checkpoint of lease `id`.
    pub(super) fn last_checkpoint(&self, id: LeaseId) -> Option<(LogIndex, Intent)> {
        self.of(id).rfind(|(_, intent)| matches!(intent, Intent::SetCheckpoint | Intent::ClearCheckpoint))
    }

    /// Returns whether an entry may pause or replace all leases.
    pub(super) fn has_restore(&self) -> bool {
        !self.restores.is_empty()
    }

    /// Returns whether an entry revokes lease `id`.
    pub(super) fn revokes(&self, id: LeaseId) -> bool {
        self.of(id).any(|(_, intent)| intent == Intent::Revoke)
    }

    fn of(&self, id: LeaseId) -> impl DoubleEndedIterator<Item = (LogIndex, Intent)> {
        let entries = self.intents.range((id, LogIndex(0))..=(id, LogIndex(u64::MAX)));
        entries.map(|(&(_, index), &intent)| (index, intent))
    }
}

/// Returns the leases that an encoded command concerns. Other commands are not decoded, because they can be large.
pub(super) fn intents(command: &Blob) -> Vec<(LeaseId, Intent)> {
    let proposal = is_about_leases(command).then(|| codec::decode(command.0.clone()));
    let Some(Ok(Proposal { operation: Operation::V3(command), .. })) = proposal else { return Vec::new() };
    match command {
        Command::LeaseGrant(lease) => vec![(lease.id, Intent::Grant)],
        Command::LeaseRevoke(id) => vec![(id, Intent::Revoke)],
        Command::LeaseExpire(ids) => ids.into_iter().map(|id| (id, Intent::Revoke)).collect(),
        Command::LeaseCheckpoint(checkpoints) => checkpoints
            .into_iter()
            .map(|(id, left)| (id, if left.is_some() { Intent::SetCheckpoint } else { Intent::ClearCheckpoint }))
            .collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Author;
    use crate::command::Origin;
    use crate::request::Lease;
    use crate::{BootId, NodeId, Revision, Ttl};

    #[test]
    fn every_lease_command_is_recognized_by_its_first_bytes() {
        let of = |command| {
            let origin = Origin { member: NodeId(u64::MAX), boot_id: BootId(300), sequence: 5 };
            intents(&codec::encode(&Proposal::new(origin.into(), command, Author::Member)))
        };
        let (one, two) = (LeaseId(1), LeaseId(2));
        assert_eq!(of(Command::LeaseGrant(Lease { id: one, ttl: Ttl(5) })), [(one, Intent::Grant)]);
        assert_eq!(of(Command::LeaseRevoke(one)), [(one, Intent::Revoke)]);
        assert_eq!(of(Command::LeaseExpire(vec![one, two])), [(one, Intent::Revoke), (two, Intent::Revoke)]);
        assert_eq!(
            of(Command::LeaseCheckpoint(vec![(one, Some(Ttl(3))), (two, None)])),
            [(one, Intent::SetCheckpoint), (two, Intent::ClearCheckpoint)]
        );
        assert_eq!(of(Command::Compact { revision: Revision(4) }), []);
        assert_eq!(intents(&Blob::default()), []);
    }
}
