//! Writes and reads the entries of a model etcd. It does not use the adapter's translation, which is under test.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use prost::Message as _;
use quorate_api::{authpb, etcdserverpb as pb};
use quorate_core::auth::{AuthCommand, AuthRevision, Author};
use quorate_core::command::Command;
use quorate_core::request::{Member, MemberChange};
use quorate_core::{Blob, LeaseId, NodeId, Revision};
use quorate_etcd::etcd_dir::RawEntry;
use quorate_jepsen::history::Op;
use quorate_member::wire::{Limits, request, response};
use serde_json::json;

use crate::plan::migration::{TTL_MIN, record};

/// The type of an entry that changes the members.
pub(super) const MEMBERSHIP: i32 = 1;

/// The kinds of requests that clients and members of the simulation send. (etcd: InternalRaftRequest)
#[derive(Clone, PartialEq, prost::Message)]
struct Replicated {
    #[prost(message, tag = "100")]
    header: Option<Header>,
    #[prost(
        oneof = "Body",
        tags = "2, 4, 5, 6, 7, 8, 9, 10, 1000, 1011, 1012, 1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204, 1301"
    )]
    body: Option<Body>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, tag = "2")]
    user: String,
    #[prost(uint64, tag = "3")]
    auth_revision: u64,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Body {
    #[prost(message, tag = "2")]
    V2(V2Request),
    #[prost(message, tag = "4")]
    Put(pb::PutRequest),
    #[prost(message, tag = "5")]
    DeleteRange(pb::DeleteRangeRequest),
    #[prost(message, tag = "6")]
    Txn(pb::TxnRequest),
    #[prost(message, tag = "7")]
    Compaction(pb::CompactionRequest),
    #[prost(message, tag = "8")]
    LeaseGrant(pb::LeaseGrantRequest),
    #[prost(message, tag = "9")]
    LeaseRevoke(pb::LeaseRevokeRequest),
    #[prost(message, tag = "10")]
    Alarm(pb::AlarmRequest),
    #[prost(message, tag = "1000")]
    AuthEnable(pb::AuthEnableRequest),
    #[prost(message, tag = "1011")]
    AuthDisable(pb::AuthDisableRequest),
    #[prost(message, tag = "1012")]
    Authenticate(Login),
    #[prost(message, tag = "1100")]
    UserAdd(pb::AuthUserAddRequest),
    #[prost(message, tag = "1101")]
    UserDelete(pb::AuthUserDeleteRequest),
    #[prost(message, tag = "1103")]
    UserChangePassword(pb::AuthUserChangePasswordRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1105")]
    UserRevokeRole(pb::AuthUserRevokeRoleRequest),
    #[prost(message, tag = "1200")]
    RoleAdd(pb::AuthRoleAddRequest),
    #[prost(message, tag = "1201")]
    RoleDelete(pb::AuthRoleDeleteRequest),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    #[prost(message, tag = "1204")]
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest),
    #[prost(message, tag = "1301")]
    Publish(Publication),
}

#[derive(Clone, PartialEq, prost::Message)]
struct V2Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
}

/// (etcd: InternalAuthenticateRequest)
#[derive(Clone, PartialEq, prost::Message)]
struct Login {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "3")]
    simple_token: String,
}

/// (etcd: membershippb.ClusterMemberAttrSetRequest)
#[derive(Clone, PartialEq, prost::Message)]
struct Publication {
    #[prost(uint64, tag = "1")]
    member: u64,
    #[prost(message, tag = "2")]
    attributes: Option<Attributes>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Attributes {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, repeated, tag = "2")]
    client_urls: Vec<String>,
}

/// (etcd: raftpb.ConfChange)
#[derive(Clone, PartialEq, prost::Message)]
struct ConfChange {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member: u64,
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

/// The meaning of an entry.
#[derive(Debug)]
pub(crate) enum Content {
    /// A leader's first entry, or a change of members that the leader has dropped.
    Empty,
    /// A put of API version 2, which Quorate cannot translate.
    V2Put,
    /// An alarm. No model etcd proposes one.
    Alarm,
    /// A request with its ID, which is 0 for a change of members.
    Command(u64, Command, Author),
}

/// Returns the entry that proposes `command` under the ID `id`.
pub(super) fn encode(id: u64, command: Command, author: &Author) -> RawEntry {
    use quorate_jepsen::wire::{encode, message};
    let body = match command {
        Command::Put(put) => Body::Put(message(encode(&Op::Put(put)))),
        Command::DeleteRange(delete) => Body::DeleteRange(message(encode(&Op::DeleteRange(delete)))),
        Command::Txn(txn) => Body::Txn(message(encode(&Op::Txn(txn)))),
        Command::Compact { revision } => Body::Compaction(message(encode(&Op::Compact(revision)))),
        Command::LeaseGrant(lease) => {
            let lease_id = if lease.id.0 == 0 { id.cast_signed() } else { lease.id.0 };
            Body::LeaseGrant(pb::LeaseGrantRequest { id: lease_id, ttl: lease.ttl.0 })
        }
        Command::LeaseRevoke(lease) => Body::LeaseRevoke(pb::LeaseRevokeRequest { id: lease.0 }),
        Command::Auth(command) => encode_auth(command),
        Command::Members(change) => return encode_change(&change),
        other => unreachable!("no client of a migration sends {other:?}"),
    };
    entry(id, body, author)
}

/// Returns the entry that proposes a put of API version 2.
pub(super) fn v2_put(id: u64) -> RawEntry {
    entry(id, Body::V2(V2Request { method: "PUT".into(), path: "/1/old".into() }), &Author::Nobody)
}

/// Returns the entry in which a member publishes its name.
pub(super) fn publication(id: u64, member: NodeId) -> RawEntry {
    let Member { name, client_urls, .. } = record(member);
    let attributes = Some(Attributes { name, client_urls });
    entry(id, Body::Publish(Publication { member: member.0, attributes }), &Author::Nobody)
}

fn entry(id: u64, body: Body, author: &Author) -> RawEntry {
    let header = match author {
        Author::User { name, revision } => Header { id, user: name.clone(), auth_revision: revision.0 },
        Author::Nobody | Author::Member => Header { id, ..Header::default() },
    };
    let data = Replicated { header: Some(header), body: Some(body) }.encode_to_vec().into();
    RawEntry { data, ..RawEntry::default() }
}

fn encode_auth(command: AuthCommand) -> Body {
    let base64 = |hash: Option<String>| BASE64_STANDARD.encode(hash.unwrap_or_default());
    match command {
        AuthCommand::Enable => Body::AuthEnable(pb::AuthEnableRequest {}),
        AuthCommand::UserAdd { name, no_password, password } => {
            let options = Some(authpb::UserAddOptions { no_password });
            Body::UserAdd(pb::AuthUserAddRequest {
                name,
                options,
                hashed_password: base64(password),
                password: String::new(),
            })
        }
        AuthCommand::UserGrantRole { name, role } => {
            Body::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name, role })
        }
        AuthCommand::RoleAdd(name) => Body::RoleAdd(pb::AuthRoleAddRequest { name }),
        AuthCommand::RoleGrantPermission { role: name, permission } => {
            let perm = permission.map(response::permission);
            Body::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm })
        }
        AuthCommand::Disable => Body::AuthDisable(pb::AuthDisableRequest {}),
        AuthCommand::OpenSession { name, secret, .. } => Body::Authenticate(Login { name, simple_token: secret }),
        AuthCommand::UserDelete(name) => Body::UserDelete(pb::AuthUserDeleteRequest { name }),
        AuthCommand::UserChangePassword { name, password } => {
            Body::UserChangePassword(pb::AuthUserChangePasswordRequest {
                name,
                hashed_password: base64(password),
                password: String::new(),
            })
        }
        AuthCommand::UserRevokeRole { name, role } => {
            Body::UserRevokeRole(pb::AuthUserRevokeRoleRequest { name, role })
        }
        AuthCommand::RoleDelete(role) => Body::RoleDelete(pb::AuthRoleDeleteRequest { role }),
        AuthCommand::RoleRevokePermission { role, key, range_end } => {
            Body::RoleRevokePermission(pb::AuthRoleRevokePermissionRequest { role, key: key.0, range_end: range_end.0 })
        }
    }
}

fn encode_change(change: &MemberChange) -> RawEntry {
    let (kind, member, context) = match change {
        MemberChange::Add { member: Member { id, peer_urls, is_learner, .. }, .. } => {
            let context = json!({"id": id.0, "peerURLs": peer_urls, "isLearner": is_learner});
            (if *is_learner { 3 } else { 0 }, id, context.to_string())
        }
        MemberChange::Promote { id, .. } => (0, id, json!({"id": id.0, "isPromote": true}).to_string()),
        MemberChange::Remove { id, .. } => (1, id, String::new()),
        other => unreachable!("no operator sends {other:?}"),
    };
    let data = ConfChange { kind, member: member.0, context: context.into() }.encode_to_vec().into();
    RawEntry { kind: MEMBERSHIP, data, ..RawEntry::default() }
}

/// Reads an entry. Returns `None` if it would make a real etcd panic, or is of a kind that nobody should propose.
pub(crate) fn decode(entry: &RawEntry) -> Option<Content> {
    if entry.kind == MEMBERSHIP {
        let change = decode_change(&ConfChange::decode(entry.data.clone()).ok()?)?;
        return Some(Content::Command(0, Command::Members(change), Author::Member));
    }
    if entry.data.is_empty() {
        return Some(Content::Empty);
    }
    let Replicated { header, body } = Replicated::decode(entry.data.clone()).ok()?;
    let Header { id, user, auth_revision } = header.filter(|header| header.id != 0)?;
    let author = match user.is_empty() {
        true => Author::Nobody,
        false => Author::User { name: user, revision: AuthRevision(auth_revision) },
    };
    let limits = Limits { request_bytes_max: u64::MAX, txn_ops_max: u32::MAX };
    // etcd authorizes compactions and grants only before it proposes them.
    let (command, author) = match body? {
        Body::V2(_) => return Some(Content::V2Put),
        Body::Alarm(_) => return Some(Content::Alarm),
        Body::Put(put) => (Command::Put(request::put(put, limits).ok()?), author),
        Body::DeleteRange(delete) => (Command::DeleteRange(request::delete_range(delete, limits).ok()?), author),
        Body::Txn(txn) => (Command::Txn(request::txn(txn, limits).ok()?), author),
        Body::Compaction(it) => (Command::Compact { revision: Revision(it.revision) }, Author::Member),
        Body::LeaseGrant(grant) => {
            let grant = pb::LeaseGrantRequest { ttl: grant.ttl.max(TTL_MIN.0), ..grant };
            (Command::LeaseGrant(request::lease_grant(&grant)), Author::Member)
        }
        Body::LeaseRevoke(revoke) => (Command::LeaseRevoke(LeaseId(revoke.id)), author),
        Body::Publish(Publication { member, attributes }) => {
            let Attributes { name, client_urls } = attributes?;
            (Command::Publish(Member { name, client_urls, ..record(NodeId(member)) }), Author::Member)
        }
        body => (Command::Auth(decode_auth(body)?), author),
    };
    Some(Content::Command(id, command, author))
}

fn decode_auth(body: Body) -> Option<AuthCommand> {
    let hash = |text: &str| String::from_utf8(BASE64_STANDARD.decode(text).ok()?).ok().filter(|it| !it.is_empty());
    Some(match body {
        Body::AuthEnable(_) => AuthCommand::Enable,
        Body::AuthDisable(_) => AuthCommand::Disable,
        Body::Authenticate(it) => {
            AuthCommand::OpenSession { name: it.name, revision: AuthRevision(0), secret: it.simple_token }
        }
        Body::UserAdd(it) => {
            let no_password = it.options.is_some_and(|options| options.no_password);
            AuthCommand::UserAdd {
                name: it.name,
                password: hash(&it.hashed_password).filter(|_| !no_password),
                no_password,
            }
        }
        Body::UserDelete(it) => AuthCommand::UserDelete(it.name),
        Body::UserChangePassword(it) => {
            AuthCommand::UserChangePassword { name: it.name, password: hash(&it.hashed_password) }
        }
        Body::UserGrantRole(it) => AuthCommand::UserGrantRole { name: it.user, role: it.role },
        Body::UserRevokeRole(it) => AuthCommand::UserRevokeRole { name: it.name, role: it.role },
        Body::RoleAdd(it) => AuthCommand::RoleAdd(it.name),
        Body::RoleDelete(it) => AuthCommand::RoleDelete(it.role),
        Body::RoleGrantPermission(it) => {
            AuthCommand::RoleGrantPermission { role: it.name, permission: it.perm.map(request::permission) }
        }
        Body::RoleRevokePermission(it) => {
            AuthCommand::RoleRevokePermission { role: it.role, key: Blob(it.key), range_end: Blob(it.range_end) }
        }
        _ => return None,
    })
}

/// Returns a change without limits, because the caller validates it.
fn decode_change(change: &ConfChange) -> Option<MemberChange> {
    let (id, strict) = (NodeId(change.member), false);
    if change.kind == 1 {
        return Some(MemberChange::Remove { id, strict });
    }
    let context: serde_json::Value = serde_json::from_slice(&change.context).ok()?;
    if context["isPromote"] == true {
        return Some(MemberChange::Promote { id, strict });
    }
    let peer_urls = serde_json::from_value(context["peerURLs"].clone()).ok()?;
    let member = Member { id, name: String::new(), peer_urls, client_urls: Vec::new(), is_learner: change.kind == 3 };
    Some(MemberChange::Add { member, learners_max: u32::MAX, strict })
}
