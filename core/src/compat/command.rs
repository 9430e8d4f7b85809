//! Operations and their results in the types of release 0.1.0.
//!
//! There, a v2 command is the value of a put of the empty key, and its reply is that put's previous value.

use alloc::boxed::Box;

use bincode::{Decode, Encode};

use crate::auth::Author;
use crate::blob::Source;
use crate::command::{Command, Origin, Outcome};
use crate::format::codec;
use crate::operation::encoding::{from_stored, stored_v2};
use crate::operation::{Operation, OperationResult, Provenance};
use crate::request::{KeyValue, PutRequest, PutResult};
use crate::{Blob, BootId, FeatureLevel, LogIndex, Revision, v2};

/// The form of a [`Proposal`](crate::operation::Proposal) in release 0.1.0. It cannot decode later operations.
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

impl Origin {
    /// Returns the stored form of [`Provenance::Converted`].
    #[must_use]
    pub fn in_etcd(index: LogIndex) -> Self {
        Provenance::Converted(index).into()
    }

    /// Returns the stored form of [`Provenance::ViaEtcd`] for a `proposal`, and otherwise of [`Provenance::Followed`].
    #[must_use]
    pub fn followed(index: LogIndex, proposal: Option<(BootId, u64)>) -> Self {
        proposal
            .map_or(Provenance::Followed(index), |(boot_id, sequence)| Provenance::ViaEtcd { boot_id, sequence })
            .into()
    }

    /// Whether this origin was created by [`Origin::followed`].
    #[must_use]
    pub fn is_followed(self) -> bool {
        matches!(self.into(), Provenance::Followed(_) | Provenance::ViaEtcd { .. })
    }

    /// See [`Provenance::is_in_etcd`].
    #[must_use]
    pub fn is_in_etcd(self) -> bool {
        Provenance::from(self).is_in_etcd()
    }
}

/// Converts between a released type and the current one. Unlike `From`, it gives the empty key its released meaning.
pub(super) trait Convert<T> {
    fn convert(self) -> T;
}

impl Convert<Operation> for Command {
    fn convert(self) -> Operation {
        from_stored(self)
    }
}

impl Convert<Command> for Operation {
    fn convert(self) -> Command {
        if let Self::V2(command) = &self {
            return Command::from(&**command);
        }
        let Self::V3(command) = self else { panic!("a method that is newer than 0.1.0 needs the types in `io`") };
        command
    }
}

impl Convert<OperationResult> for Outcome {
    fn convert(self) -> OperationResult {
        self.to_v2().map(Box::new).map_or(OperationResult::V3(self), OperationResult::V2)
    }
}

impl Convert<Outcome> for OperationResult {
    fn convert(self) -> Outcome {
        match self {
            Self::V3(outcome) => outcome,
            Self::V2(reply) => Outcome::from(&*reply),
            _ => Outcome::Done,
        }
    }
}

impl From<&v2::Command> for Command {
    fn from(command: &v2::Command) -> Self {
        let (key, value) = (Blob::EMPTY, codec::encode(command));
        Self::Put(PutRequest { key, value, lease: None, prev_kv: false, ignore_value: false, ignore_lease: false })
    }
}

impl Command {
    /// Returns whether this command carries a [v2 command](v2::Command).
    #[must_use]
    pub fn is_v2(&self) -> bool {
        matches!(self, Self::Put(put) if put.key.is_empty())
    }

    /// Returns the v2 command that this command carries, if it carries a valid one.
    #[must_use]
    pub fn to_v2(&self) -> Option<v2::Command> {
        stored_v2(self)
    }

    /// Returns the feature level that this command needs. See [`Operation::level`].
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        if self.is_v2() { v2::LEVEL } else { FeatureLevel(0) }
    }
}

impl From<&v2::Reply> for Outcome {
    fn from(reply: &v2::Reply) -> Self {
        let (revision, value) = (Revision(0), codec::encode(reply));
        let carrier = KeyValue {
            key: Blob::EMPTY,
            create_revision: revision,
            mod_revision: revision,
            version: 0,
            value,
            lease: None,
        };
        Self::Put(PutResult { revision, prev_kv: Some(carrier) })
    }
}

impl Outcome {
    /// Returns whether this outcome carries a [v2 reply](v2::Reply).
    #[must_use]
    pub fn is_v2(&self) -> bool {
        matches!(self, Self::Put(PutResult { prev_kv: Some(it), .. }) if it.key.is_empty())
    }

    /// Returns the reply, if this is the outcome of a v2 command.
    #[must_use]
    pub fn to_v2(&self) -> Option<v2::Reply> {
        match self {
            Self::Put(PutResult { prev_kv: Some(it), .. }) if self.is_v2() => codec::decode_copying(&it.value).ok(),
            _ => None,
        }
    }
}
