//! The commands that log entries carry to the store, and their results.

use alloc::string::String;
use alloc::vec::Vec;

use bincode::{Decode, Encode};

use crate::auth::{AuthCommand, Author};
use crate::blob::Source;
use crate::request::{
    Alarm, DeleteRangeRequest, DeleteRangeResult, Lease, Member, MemberChange, PutRequest, PutResult, TxnRequest,
    TxnResult,
};
use crate::{BootId, FeatureLevel, Incarnation, LeaseId, LogIndex, NodeId, Revision, Ttl};

/// The unique ID of a proposal. The store applies each origin at most once, even if it is committed several times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Origin {
    /// The member that proposed the command.
    pub member: NodeId,
    /// That member's boot ID, which is chosen at random each time its process starts.
    pub incarnation: Incarnation,
    /// The proposal's sequence number within that boot, starting at 1.
    pub sequence: u64,
}

impl Origin {
    /// Returns the boot ID of the process that proposed the command.
    #[must_use]
    pub fn boot_id(self) -> BootId {
        BootId::from_field(self.incarnation)
    }

    /// Returns the origin for the entry at `index` of a log that etcd wrote before the cluster migrated to Quorate.
    ///
    /// Such an entry was proposed only once, so it is not deduplicated. It does not change the state hash, because one
    /// member's state may already include it at the conversion while another member still has to apply it.
    #[must_use]
    pub fn in_etcd(index: LogIndex) -> Self {
        Self { member: NodeId(0), incarnation: Incarnation(0), sequence: index.0 }
    }

    /// Returns the origin for the entry at `index` that a member has received from an etcd leader. `proposal` is the
    /// boot ID and the sequence number of the Quorate process that proposed it, unless an etcd did.
    #[must_use]
    pub fn followed(index: LogIndex, proposal: Option<(BootId, u64)>) -> Self {
        let (boot_id, sequence) = proposal.unwrap_or((BootId(u64::MAX), index.0));
        Self { member: NodeId(0), incarnation: boot_id.to_field(), sequence }
    }

    /// Whether this origin was created by [`Origin::followed`].
    #[must_use]
    pub fn is_followed(self) -> bool {
        self.is_in_etcd() && self.incarnation != Incarnation(0)
    }

    /// Whether this origin was created by [`Origin::in_etcd`] or [`Origin::followed`]. Such origins have member ID 0,
    /// which no real member has.
    #[must_use]
    pub fn is_in_etcd(self) -> bool {
        self.member == NodeId(0)
    }
}

/// A command with its origin and author. A [`Payload::Command`](crate::entry::Payload::Command) contains an encoded
/// envelope.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub struct Envelope {
    /// The ID of the proposal.
    pub origin: Origin,
    /// The command.
    pub command: Command,
    /// The identity whose permissions are checked when the command is applied.
    pub author: Author,
}

/// A change to the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
pub enum Command {
    /// Writes one key. (etcd: Put) A put of the empty key [carries a v2 command](Command::to_v2) instead.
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
    /// be proposed. The level is never lowered.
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

impl Command {
    /// Returns the feature level that the cluster must have before this command may be proposed.
    ///
    /// The commands of the first build have level 0, which every cluster starts with. A new kind of command, or the use
    /// of a new field in an existing command, needs a new level. That level then becomes
    /// [`FEATURE_LEVEL`](crate::entry::FEATURE_LEVEL).
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        match self {
            Self::Put(_) if self.is_v2() => crate::v2::LEVEL,
            Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Txn(_)
            | Self::Compact { .. }
            | Self::LeaseGrant(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseExpire(_)
            | Self::LeaseCheckpoint(_)
            | Self::Publish(_)
            | Self::RaiseFeatureLevel(_)
            | Self::RaiseAlarm(_)
            | Self::ClearAlarm(_)
            | Self::Downgrade(_)
            | Self::Auth(_)
            | Self::Members(_) => FeatureLevel(0),
        }
    }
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
    /// propose on their own. It also replaces the result of a write that was applied, if that result exceeds the
    /// [limits](crate::store::Store::limit_replies).
    Done,
    /// The alarm that [`Command::RaiseAlarm`] raised, or the alarms that [`Command::ClearAlarm`] cleared.
    Alarms(Vec<Alarm>),
    /// The result of [`AuthCommand::OpenSession`]: the index of its entry, which is part of the token.
    SessionOpened(LogIndex),
    /// The result of [`Command::Members`]: all members after the change, ordered by ID.
    Members(Vec<Member>),
}
