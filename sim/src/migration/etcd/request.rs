//! Writes and reads the entries of a model etcd. It does not use the adapter's translation, which is under test.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::{authpb, etcdserverpb as pb};
use quorate_core::auth::{AuthCommand, AuthRevision, Author};
use quorate_core::command::Command;
use quorate_core::request::{Member, MemberChange};
use quorate_core::{LeaseId, NodeId, Revision};
use quorate_etcd::etcd_dir::RawEntry;
use quorate_jepsen::history::Op;
use quorate_member::wire::{Limits, request, response};
use serde_json::json;

use crate::migration::call::Request;
use crate::migration::plan::record;

/// The type of an entry that changes the members.
pub(super) const MEMBERSHIP: i32 = 1;

/// The kinds of requests that clients and members of the simulation send. (etcd: InternalRaftRequest)
#[derive(Clone, PartialEq, prost::Message)]
struct Replicated {
    #[prost(message, tag = "100")]
    header: Option<Header>,
    #[prost(oneof = "Body", tags = "2, 4, 5, 6, 7, 8, 9, 10, 1000, 1100, 1104, 1200, 1203, 1301")]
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
    #[prost(message, tag = "1100")]
    UserAdd(pb::AuthUserAddRequest),
    #[prost(message, tag = "1104")]
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    #[prost(message, tag = "1200")]
    RoleAdd(pb::AuthRoleAddRequest),
    #[prost(message, tag = "1203")]
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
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

/// Returns the entry that proposes `request` under the ID `id`.
pub(crate) fn encode(id: u64, request: &Request, author: &Author) -> RawEntry {
    let body = match request {
        Request::Op(op) => encode_op(op),
        Request::Auth(command) => encode_auth(command.clone()),
        Request::Members(change) => return encode_change(change),
        Request::V2Put => Body::V2(V2Request { method: "PUT".into(), path: "/1/old".into() }),
        Request::KeepAlive(_) | Request::OwnAlarm => unreachable!("etcd does not propose {request:?}"),
    };
    entry(id, body, author)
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

fn encode_op(op: &Op) -> Body {
    use quorate_jepsen::wire::{encode, message};
    match op {
        Op::Put(_) => Body::Put(message(encode(op))),
        Op::DeleteRange(_) => Body::DeleteRange(message(encode(op))),
        Op::Txn(_) => Body::Txn(message(encode(op))),
        Op::Compact(_) => Body::Compaction(message(encode(op))),
        Op::LeaseGrant { .. } => Body::LeaseGrant(message(encode(op))),
        Op::LeaseRevoke(_) => Body::LeaseRevoke(message(encode(op))),
        Op::Range(_) => unreachable!("a read is not proposed"),
    }
}

fn encode_auth(command: AuthCommand) -> Body {
    match command {
        AuthCommand::Enable => Body::AuthEnable(pb::AuthEnableRequest {}),
        AuthCommand::UserAdd { name, no_password, .. } => {
            let options = Some(authpb::UserAddOptions { no_password });
            Body::UserAdd(pb::AuthUserAddRequest { name, options, ..Default::default() })
        }
        AuthCommand::UserGrantRole { name, role } => {
            Body::UserGrantRole(pb::AuthUserGrantRoleRequest { user: name, role })
        }
        AuthCommand::RoleAdd(name) => Body::RoleAdd(pb::AuthRoleAddRequest { name }),
        AuthCommand::RoleGrantPermission { role: name, permission } => {
            let perm = permission.map(response::permission);
            Body::RoleGrantPermission(pb::AuthRoleGrantPermissionRequest { name, perm })
        }
        other => unreachable!("no client sends {other:?}"),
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
    let limits = Limits::default();
    // etcd authorizes compactions and grants only before it proposes them.
    let (command, author) = match body? {
        Body::V2(_) => return Some(Content::V2Put),
        Body::Alarm(_) => return Some(Content::Alarm),
        Body::Put(put) => (Command::Put(request::put(put, limits).ok()?), author),
        Body::DeleteRange(delete) => (Command::DeleteRange(request::delete_range(delete, limits).ok()?), author),
        Body::Txn(txn) => (Command::Txn(request::txn(txn, limits).ok()?), author),
        Body::Compaction(it) => (Command::Compact { revision: Revision(it.revision) }, Author::Member),
        Body::LeaseGrant(grant) => (Command::LeaseGrant(request::lease_grant(&grant)), Author::Member),
        Body::LeaseRevoke(revoke) => (Command::LeaseRevoke(LeaseId(revoke.id)), author),
        Body::AuthEnable(_) => (Command::Auth(AuthCommand::Enable), author),
        Body::UserAdd(add) => {
            let no_password = add.options.is_some_and(|options| options.no_password);
            (Command::Auth(AuthCommand::UserAdd { name: add.name, password: None, no_password }), author)
        }
        Body::UserGrantRole(it) => (Command::Auth(AuthCommand::UserGrantRole { name: it.user, role: it.role }), author),
        Body::RoleAdd(add) => (Command::Auth(AuthCommand::RoleAdd(add.name)), author),
        Body::RoleGrantPermission(grant) => {
            let permission = grant.perm.map(request::permission);
            (Command::Auth(AuthCommand::RoleGrantPermission { role: grant.name, permission }), author)
        }
        Body::Publish(Publication { member, attributes }) => {
            let Attributes { name, client_urls } = attributes?;
            (Command::Publish(Member { name, client_urls, ..record(NodeId(member)) }), Author::Member)
        }
    };
    Some(Content::Command(id, command, author))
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
