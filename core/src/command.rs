//! The commands of the v3 API, and their results. These enums are complete: a new kind of change is a new variant of
//! [`Operation`](crate::operation::Operation).

use alloc::string::String;
use alloc::vec::Vec;

use bincode::{Decode, Encode};

use crate::auth::AuthCommand;
use crate::blob::Source;
use crate::request::{
    Alarm, DeleteRangeRequest, DeleteRangeResult, Lease, Member, MemberChange, PutRequest, PutResult, TxnRequest,
    TxnResult,
};
use crate::{BootId, FeatureLevel, LeaseId, LogIndex, NodeId, Revision, Ttl};

/// The unique ID of a proposal. The store applies each origin at most once, even if it is committed several times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Origin {
    /// The member that proposed the command.
    pub member: NodeId,
    /// That member's boot ID, which is chosen at random each time its process starts, so that a restart needs no stored
    /// counter.
    pub boot_id: BootId,
    /// The proposal's sequence number within that boot, starting at 1.
    pub sequence: u64,
}

/// A change to the replicated state of the v3 API.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub enum Command {
    /// Writes one key. (etcd: Put)
    Put(PutRequest),
    /// Deletes a range of keys. (etcd: DeleteRange)
    DeleteRange(DeleteRangeRequest),
    /// Executes a txn that may write. Read-only txns do not go through the log. (etcd: Txn)
    Txn(TxnRequest),
    /// Discards old history. (etcd: Compact)
    Compact {
        /// History before this revision is discarded. The revision itself stays readable.
        revision: Revision,
    },
    /// Creates a lease. The ID is never 0: if the client leaves it open, the proposing member chooses one.
    /// (etcd: LeaseGrant)
    LeaseGrant(Lease),
    /// Revokes a lease and deletes its keys. (etcd: LeaseRevoke)
    LeaseRevoke(LeaseId),
    /// Revokes leases that have expired by the leader's clock. Each lease that has keys creates one revision. Unknown
    /// IDs are skipped.
    LeaseExpire(Vec<LeaseId>),
    /// Records the remaining TTLs of leases by the leader's clock, so that the next leader continues from them. `None`
    /// clears a checkpoint. Unknown IDs are skipped. (etcd: LeaseCheckpoint)
    LeaseCheckpoint(Vec<(LeaseId, Option<Ttl>)>),
    /// Sets a member's name and client URLs. (etcd: publish)
    Publish(Member),
    /// Raises the cluster's feature level once every member supports the new level. Commands up to that level may then
    /// be proposed. The level is never lowered. As a client's request, it finalizes an upgrade.
    RaiseFeatureLevel(FeatureLevel),
    /// Raises an alarm. Raising an active alarm has no effect. (etcd: Alarm, ACTIVATE)
    RaiseAlarm(Alarm),
    /// Clears an alarm. Clearing CORRUPT does not readmit excluded members. (etcd: Alarm, DEACTIVATE)
    ClearAlarm(Alarm),
    /// Starts a downgrade to the given version, or cancels the downgrade with `None`. (etcd: Downgrade)
    Downgrade(Option<String>),
    /// Changes users, roles or permissions, or opens a session. (etcd: service Auth)
    Auth(AuthCommand),
    /// Changes the membership. (etcd: service Cluster)
    Members(MemberChange),
}

/// The result of a successful [`Command`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub enum Outcome {
    /// The result of [`Command::Put`].
    Put(PutResult),
    /// The result of [`Command::DeleteRange`].
    DeleteRange(DeleteRangeResult),
    /// The result of [`Command::Txn`].
    Txn(TxnResult),
    /// The result of [`Command::Compact`]: the store's current revision.
    Compact(Revision),
    /// The result of [`Command::LeaseGrant`]: the lease, whose TTL may have been raised to the minimum, and the store's
    /// revision.
    LeaseGrant(Lease, Revision),
    /// The result of [`Command::LeaseRevoke`]: the store's revision after the lease's keys were deleted.
    LeaseRevoke(Revision),
    /// The result of a command that returns no data: a change to users or roles, a downgrade, or a command that members
    /// propose on their own.
    Done,
    /// The alarm that [`Command::RaiseAlarm`] raised, or the alarms that [`Command::ClearAlarm`] cleared.
    Alarms(Vec<Alarm>),
    /// The result of [`AuthCommand::OpenSession`]: the index of its entry, which is part of the token.
    SessionOpened(LogIndex),
    /// The result of [`Command::Members`]: all members after the change, ordered by ID.
    Members(Vec<Member>),
}
