//! The encoding of an [`Operation`]: a one-byte tag, followed by the operation's fields.
//!
//! The first tags are those of the variants of [`Command`]. A v2 command has no tag, because it was released as a put of
//! the empty key whose value is the encoded command. [`Operation::validate`] keeps v3 puts of that key out of the log.

use alloc::borrow::Cow;

use bincode::de::Decoder;
use bincode::de::read::Reader as _;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::{Operation, Proposal, Provenance};
use crate::auth::{AuthCommand, Author};
use crate::blob::Source;
use crate::command::{Command, Origin};
use crate::entry::{Entry, Payload};
use crate::format::codec;
use crate::{Blob, LeaseId, archive, bump, overrides, quota, restore, v2};

const PUT: u8 = 0;
const LEASE_GRANT: u8 = 4;
const LEASE_CHECKPOINT: u8 = 7;
const PUBLISH: u8 = 8;
const CLEAR_ALARM: u8 = 11;
const AUTH: u8 = 13;
const MEMBERS: u8 = 14;
const LAST_V3: u8 = MEMBERS;
const ARCHIVE: u8 = 15;
const QUOTA: u8 = 16;
const RESTORE: u8 = 17;
const BUMP: u8 = 18;
const OVERRIDE: u8 = 19;
/// The tags of [`restore::Command::Commit`] and of the variant after it, which follow [`RESTORE`].
const RESTORE_COMMIT: u8 = 2;
const RESTORE_END: u8 = 3;
/// The tag of [`restore::Command::Pause`].
const RESTORE_PAUSE: u8 = 7;

impl Encode for Operation {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self {
            Self::V3(command) => command.encode(encoder),
            Self::V2(command) => {
                let (key, value) = (Blob::EMPTY, (codec::encoded_len(command) as u64, codec::VERSION, command));
                let (lease, flags) = (None::<LeaseId>, [false; 3]);
                (PUT, key, value, lease, flags).encode(encoder)
            }
            Self::Archive(command) => (ARCHIVE, command).encode(encoder),
            Self::Quota(command) => (QUOTA, command).encode(encoder),
            Self::Restore(command) => (RESTORE, command).encode(encoder),
            Self::Bump(command) => (BUMP, command).encode(encoder),
            Self::Override(command) => (OVERRIDE, command).encode(encoder),
        }
    }
}

impl Decode<Source> for Operation {
    fn decode<D: Decoder<Context = Source>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let tag = decoder.reader().peek_read(1).ok_or(DecodeError::UnexpectedEnd { additional: 1 })?[0];
        match tag {
            PUT..=LAST_V3 => Command::decode(decoder).map(from_stored),
            ARCHIVE => <(u8, archive::Command)>::decode(decoder).map(|(_, command)| command.into()),
            QUOTA => <(u8, quota::Command)>::decode(decoder).map(|(_, command)| command.into()),
            RESTORE => <(u8, restore::Command)>::decode(decoder).map(|(_, command)| command.into()),
            BUMP => <(u8, bump::Command)>::decode(decoder).map(|(_, command)| command.into()),
            OVERRIDE => <(u8, overrides::Command)>::decode(decoder).map(|(_, command)| command.into()),
            _ => Err(DecodeError::Other("unknown operation")),
        }
    }
}

bincode::impl_borrow_decode_with_context!(Operation, Source);

/// Returns the operation that is stored with the same bytes as `command`.
pub(crate) fn from_stored(command: Command) -> Operation {
    stored_v2(&command).map_or(Operation::V3(command), Operation::from)
}

/// Returns the v2 command that is stored with the same bytes as `command`, if there is one.
pub(crate) fn stored_v2(command: &Command) -> Option<v2::Command> {
    match command {
        Command::Put(put) if put.key.is_empty() => codec::decode_copying(&put.value).ok(),
        _ => None,
    }
}

impl Entry {
    /// Returns whether the entry is the commit of a restore. It reads only the first bytes.
    #[must_use]
    pub fn commits_restore(&self) -> bool {
        matches!(&self.payload, Payload::Command(bytes) if restore_tag(bytes) == Some(RESTORE_COMMIT))
    }

    /// Returns whether the entry is a [bump](crate::bump). It reads only the first bytes.
    pub(crate) fn is_bump(&self) -> bool {
        let Payload::Command(bytes) = &self.payload else { return false };
        matches!(codec::decode_prefix::<(Provenance, u8)>(bytes), Some((_, BUMP)))
    }

    /// Returns the entry without the secret of a login token. The secret affects neither the rows nor the state hash.
    #[must_use]
    pub fn without_secret(&self) -> Cow<'_, Self> {
        if let Payload::Command(bytes) = &self.payload
            && let Some((_, AUTH)) = codec::decode_prefix::<(Provenance, u8)>(bytes)
            && let Ok(mut proposal) = codec::decode::<Proposal>(bytes.0.clone())
            && let Operation::V3(Command::Auth(AuthCommand::OpenSession { secret, .. })) = &mut proposal.operation
        {
            secret.clear();
            return Cow::Owned(Self { payload: Payload::Command(codec::encode(&proposal)), ..*self });
        }
        Cow::Borrowed(self)
    }
}

/// Returns whether an encoded proposal grants, revokes, expires or checkpoints leases. It reads only the first bytes.
pub(crate) fn is_about_leases(proposal: &[u8]) -> bool {
    matches!(codec::decode_prefix::<(Provenance, u8)>(proposal), Some((_, LEASE_GRANT..=LEASE_CHECKPOINT)))
}

/// Returns whether an encoded proposal is the pause or the commit of a restore, which affect every lease. It reads only the
/// first bytes.
pub(crate) fn affects_all_leases(proposal: &[u8]) -> bool {
    matches!(restore_tag(proposal), Some(RESTORE_PAUSE | RESTORE_COMMIT))
}

fn restore_tag(proposal: &[u8]) -> Option<u8> {
    let (_, operation, command) = codec::decode_prefix::<(Provenance, u8, u8)>(proposal)?;
    (operation == RESTORE).then_some(command)
}

/// Returns whether a member may look for `entry` in its log before it has applied it. That holds for configurations,
/// for commands about leases or members, for the pause and the commit of a restore, and for v2 commands that went through etcd.
pub(crate) fn is_inspected_before_apply(entry: &Entry) -> bool {
    let Payload::Command(bytes) = &entry.payload else { return matches!(entry.payload, Payload::Config(_)) };
    match codec::decode_prefix::<(Provenance, u8)>(bytes) {
        Some((provenance, PUT)) if provenance.is_in_etcd() => {
            codec::decode::<Proposal>(bytes.0.clone()).is_ok_and(|it| matches!(it.operation, Operation::V2(_)))
        }
        Some((_, RESTORE)) => affects_all_leases(bytes),
        prefix => matches!(prefix, Some((_, LEASE_GRANT..=PUBLISH | MEMBERS))),
    }
}

/// Returns the origin of an encoded proposal. Returns `None` if it went through etcd, or if a member has proposed it to
/// report its own name, flags, feature level or health, because no client waits for that result. It reads only the first bytes of
/// other proposals.
pub(crate) fn clients_origin(proposal: &Blob) -> Option<Origin> {
    let (Provenance::Quorate(origin), tag) = codec::decode_prefix::<(Provenance, u8)>(proposal)? else { return None };
    let may_be_report = match tag {
        RESTORE => restore_tag(proposal) >= Some(RESTORE_END),
        _ => matches!(tag, PUBLISH..=CLEAR_ALARM | ARCHIVE | BUMP),
    };
    let is_report =
        may_be_report && codec::decode::<Proposal>(proposal.0.clone()).is_ok_and(|it| it.author == Author::Member);
    (!is_report).then_some(origin)
}
