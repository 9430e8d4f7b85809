//! The operations that log entries carry to the store, and their results.
//!
//! Feature levels, authorization, alarms and the store each match on [`Operation`] without a `_` arm, so a new variant
//! does not compile until it has all its rules. `docs/internals/contributing.md` lists the steps.

pub(crate) mod encoding;

use alloc::boxed::Box;

use bincode::{Decode, Encode};

use crate::auth::Author;
use crate::blob::Source;
use crate::command::{Command, Origin, Outcome};
use crate::error::Error;
use crate::{BootId, FeatureLevel, LogIndex, archive, bump, overrides, quota, restore, v2};

/// A change to the replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation {
    /// Changes the keys, leases, members, alarms or users of the v3 API.
    V3(Command),
    /// Changes the data of the v2 API.
    V2(Box<v2::Command>),
    /// Changes the settings of the continuous backup. Its result is [`Outcome::Done`].
    Archive(Box<archive::Command>),
    /// Changes the rules of the prefix quotas.
    Quota(Box<quota::Command>),
    /// Takes a step in replacing the data with a backup.
    Restore(Box<restore::Command>),
    /// Raises the counters after a recovery. Its result is [`Outcome::Done`].
    Bump(Box<bump::Command>),
    /// Changes the settings that override flags. Its result is [`Outcome::Done`].
    Override(Box<overrides::Command>),
}

impl Operation {
    /// Returns the feature level that the cluster must have before this operation may be proposed. A new kind of
    /// operation needs a new level, which then becomes [`FEATURE_LEVEL`](crate::entry::FEATURE_LEVEL).
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        match self {
            Self::V3(_) => FeatureLevel(0),
            Self::V2(_) => v2::LEVEL,
            Self::Archive(_) => archive::LEVEL,
            Self::Quota(_) => quota::LEVEL,
            Self::Restore(command) => command.level(),
            Self::Bump(_) => bump::LEVEL,
            Self::Override(_) => overrides::LEVEL,
        }
    }

    /// Rejects an operation that is invalid in every state.
    pub(crate) fn validate(&self) -> Result<(), Error> {
        match self {
            Self::V3(Command::Put(put)) if put.key.is_empty() => Err(Error::EmptyKey),
            _ => Ok(()),
        }
    }
}

impl From<Command> for Operation {
    fn from(command: Command) -> Self {
        Self::V3(command)
    }
}

impl From<v2::Command> for Operation {
    fn from(command: v2::Command) -> Self {
        Self::V2(Box::new(command))
    }
}

impl From<archive::Command> for Operation {
    fn from(command: archive::Command) -> Self {
        Self::Archive(Box::new(command))
    }
}

impl From<quota::Command> for Operation {
    fn from(command: quota::Command) -> Self {
        Self::Quota(Box::new(command))
    }
}

impl From<restore::Command> for Operation {
    fn from(command: restore::Command) -> Self {
        Self::Restore(Box::new(command))
    }
}

impl From<bump::Command> for Operation {
    fn from(command: bump::Command) -> Self {
        Self::Bump(Box::new(command))
    }
}

impl From<overrides::Command> for Operation {
    fn from(command: overrides::Command) -> Self {
        Self::Override(Box::new(command))
    }
}

/// The result of an applied [`Operation`]. It is neither stored nor sent to other members.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OperationResult {
    /// The result of [`Operation::V3`].
    V3(Outcome),
    /// The result of [`Operation::V2`].
    V2(Box<v2::Reply>),
    /// The operation took effect, but its result exceeds the [limits](crate::store::Store::limit_replies).
    TooLarge,
    /// The result of [`Operation::Quota`].
    Quota(Result<(), quota::Rejection>),
    /// The result of [`Operation::Restore`].
    Restore(Box<restore::Status>),
}

/// The content of a [`Payload::Command`](crate::entry::Payload::Command).
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[bincode(decode_context = "Source")]
#[non_exhaustive]
pub struct Proposal {
    /// How the operation entered the log.
    pub provenance: Provenance,
    /// The operation.
    pub operation: Operation,
    /// The identity whose permissions are checked when the operation is applied.
    pub author: Author,
}

impl Proposal {
    /// Creates a proposal.
    #[must_use]
    pub fn new(provenance: Provenance, operation: impl Into<Operation>, author: Author) -> Self {
        Self { provenance, operation: operation.into(), author }
    }
}

/// How an operation entered the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Provenance {
    /// A Quorate member proposed it to a Quorate leader.
    Quorate(Origin),
    /// A Quorate member proposed it to an etcd leader.
    ViaEtcd {
        /// The boot ID of the member's process.
        boot_id: BootId,
        /// The proposal's sequence number within that boot.
        sequence: u64,
    },
    /// An etcd proposed it, and an etcd leader sent it to a Quorate member as the entry at this index.
    Followed(LogIndex),
    /// An etcd proposed it, and it was the entry at this index in a data directory that Quorate has converted.
    Converted(LogIndex),
}

impl Provenance {
    /// Returns whether an etcd leader appended the entry.
    ///
    /// Such an entry was proposed only once, so it is not deduplicated. It does not change the state hash, because one
    /// member's converted state may already include it while another member still has to apply it.
    #[must_use]
    pub fn is_in_etcd(self) -> bool {
        !matches!(self, Self::Quorate(_))
    }
}
