//! Carries v2 commands and replies through the log and the replica.
//!
//! [`command::Command`] and [`Outcome`] are released enums, and a new variant would break programs that match on them.
//! A v2 command therefore travels as the value of a put of the empty key, which the v3 API rejects. Its reply travels as
//! that put's previous value.

use super::{Command, Reply};
use crate::command::{self, Outcome};
use crate::format::codec;
use crate::request::{KeyValue, PutRequest, PutResult};
use crate::{Blob, Revision};

impl From<&Command> for command::Command {
    fn from(command: &Command) -> Self {
        let (key, value) = (Blob::EMPTY, codec::encode(command));
        Self::Put(PutRequest { key, value, lease: None, prev_kv: false, ignore_value: false, ignore_lease: false })
    }
}

impl command::Command {
    /// Returns whether this command carries a [v2 command](Command).
    #[must_use]
    pub fn is_v2(&self) -> bool {
        matches!(self, Self::Put(put) if put.key.is_empty())
    }

    /// Returns the v2 command that this command carries, if it carries a valid one.
    #[must_use]
    pub fn to_v2(&self) -> Option<Command> {
        match self {
            Self::Put(put) if self.is_v2() => codec::decode_copying(&put.value).ok(),
            _ => None,
        }
    }
}

impl From<&Reply> for Outcome {
    fn from(reply: &Reply) -> Self {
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
    /// Returns whether this outcome carries a [v2 reply](Reply).
    #[must_use]
    pub fn is_v2(&self) -> bool {
        matches!(self, Self::Put(PutResult { prev_kv: Some(it), .. }) if it.key.is_empty())
    }

    /// Returns the reply, if this is the outcome of a v2 command.
    #[must_use]
    pub fn to_v2(&self) -> Option<Reply> {
        match self {
            Self::Put(PutResult { prev_kv: Some(it), .. }) if self.is_v2() => codec::decode_copying(&it.value).ok(),
            _ => None,
        }
    }
}
