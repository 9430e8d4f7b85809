//! Encodes a command as the request that etcd replicates. (etcd: InternalRaftRequest)
//!
//! etcd validates a request before it proposes it, and trusts its log. A request that etcd's API would have refused can
//! make every etcd member panic, so [`is_supported`] accepts only the commands that are known to be safe.
//!
//! The proposer applies the entry that [`translate`](crate::etcd_dir::translate) returns, like every other member.

mod auth;
mod kv;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::auth::{AuthCommand, Author, ROOT};
use quorate_core::command::{Command, Origin};
use quorate_core::request::{AlarmKind, Member};

use super::Version;
use crate::etcd_dir::replicated::{Attributes, Header, MemberAttributes, Proposal, Replicated};

/// Returns whether a cluster whose oldest etcd has `version` applies `command` as Quorate does.
#[must_use]
pub fn is_supported(command: &Command, version: Version) -> bool {
    version.is_followed()
        && match command {
            Command::Put(put) => kv::is_valid_put(put),
            Command::DeleteRange(delete) => kv::is_valid_range(&delete.range),
            Command::Txn(txn) => kv::is_supported_txn(txn, version),
            Command::Auth(command) => auth::is_supported(command, version),
            Command::ClearAlarm(alarm) => alarm_type(alarm.kind).is_some(),
            Command::Compact { .. } | Command::LeaseGrant(_) | Command::LeaseRevoke(_) | Command::Publish(_) => true,
            // An alarm would stop the writes of the etcd members. The other commands are the business of a leader.
            Command::RaiseAlarm(_)
            | Command::LeaseExpire(_)
            | Command::LeaseCheckpoint(_)
            | Command::RaiseFeatureLevel(_)
            | Command::Downgrade(_)
            | Command::Members(_) => false,
        }
}

/// Returns the data of the entry that proposes `command`.
///
/// Returns `None` unless the command [`is_supported`]. It also returns `None` for two commands that a replica never
/// proposes: the grant of lease 0, and the publication of another member.
#[must_use]
pub fn encode_command(origin: Origin, command: &Command, author: &Author, version: Version) -> Option<Bytes> {
    if !is_supported(command, version) {
        return None;
    }
    let (mut request, mut has_guard) = (Replicated::default(), false);
    match command {
        Command::Put(put) => request.put = Some(kv::put(put)),
        Command::DeleteRange(delete) => request.delete_range = Some(kv::delete_range(delete)),
        Command::Txn(txn) => {
            let mut txn = kv::txn(txn);
            has_guard = matches!(author, Author::User { .. }) && kv::guard_ranges(&mut txn, version);
            request.txn = Some(txn.encode_to_vec().into());
        }
        Command::Compact { revision } => {
            request.compaction = Some(pb::CompactionRequest { revision: revision.0, physical: false });
        }
        Command::LeaseGrant(lease) if lease.id.0 != 0 => {
            request.lease_grant = Some(pb::LeaseGrantRequest { id: lease.id.0, ttl: lease.ttl.0 });
        }
        Command::LeaseRevoke(id) => request.lease_revoke = Some(pb::LeaseRevokeRequest { id: id.0 }),
        Command::ClearAlarm(alarm) => {
            let (action, kind) = (pb::alarm_request::AlarmAction::Deactivate, alarm_type(alarm.kind)?);
            request.alarm =
                Some(pb::AlarmRequest { action: action.into(), member_id: alarm.member.0, alarm: kind.into() });
        }
        // etcd panics if it does not know the member, or if the attributes are missing.
        Command::Publish(Member { id, name, client_urls, .. }) if *id == origin.member => {
            let attributes = Some(Attributes { name: name.clone(), client_urls: client_urls.clone() });
            request.member_attributes = Some(MemberAttributes { id: id.0, attributes });
        }
        Command::Auth(command) => auth::set(&mut request, command.clone()),
        _ => return None,
    }
    request.header = Some(header(origin, command, author, has_guard));
    Some(request.encode_to_vec().into())
}

fn header(origin: Origin, command: &Command, author: &Author, has_guard: bool) -> Header {
    let (user, auth_revision) = match (command, author) {
        // etcd ignores this revision. Quorate members open the session only if it is still current.
        (Command::Auth(AuthCommand::OpenSession { revision, .. }), _) => (String::new(), revision.0),
        (_, Author::User { name, revision }) => (name.clone(), revision.0),
        // A member has all permissions. So does root, which exists whenever authentication is enabled.
        (_, Author::Member) => (ROOT.to_owned(), u64::MAX),
        (_, Author::Nobody) => (String::new(), 0),
    };
    let proposal = Proposal { boot_id: origin.boot_id.0, sequence: origin.sequence, has_guard };
    Header { id: request_id(origin), user, auth_revision, proposal: Some(proposal) }
}

/// Returns an ID that no client of an etcd member is waiting for. As in etcd, it begins with the low 16 bits of the
/// member's ID.
fn request_id(origin: Origin) -> u64 {
    const COUNTER_BITS: u32 = 48;
    let counter = origin.boot_id.0.wrapping_add(origin.sequence) & ((1 << COUNTER_BITS) - 1);
    (origin.member.0 << COUNTER_BITS | counter).max(1)
}

fn alarm_type(kind: AlarmKind) -> Option<pb::AlarmType> {
    match kind {
        AlarmKind::NoSpace => Some(pb::AlarmType::Nospace),
        AlarmKind::Corrupt => Some(pb::AlarmType::Corrupt),
        AlarmKind::Excluded(_) => None,
    }
}
