//! Decodes the entries of etcd's log: the requests that versions 3.4 to 3.7 write, and membership changes.

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::auth::{AuthCommand, AuthRevision, Author, local_hash};
use quorate_core::command::Command;
use quorate_core::operation::Provenance;
use quorate_core::request::{Alarm, AlarmKind, Member, MemberChange, RequestOp, TxnRequest};
use quorate_core::{Blob, BootId, LeaseId, NodeId, Revision, Ttl};
use quorate_member::v2::lossy;
use quorate_member::wire::{Limits, request};
use sha2::{Digest as _, Sha256};

use super::RawEntry;
use super::entry_error::{EntryError, RequestError};
use super::members::{parse_attributes, parse_change};
use super::replicated::{Attributes, Authenticate, ClusterVersion, Header, MemberAttributes, Proposal, Replicated};
use super::rules::Release;
use super::txn::{self, Detail};

/// Hashes a password with a salt. etcd 3.4 replicates plaintext passwords, and each member hashes them.
pub type Hash<'a> = dyn Fn(&str, [u8; 16]) -> String + 'a;

/// Hashes the plaintext password of one entry.
type Hasher<'a> = dyn Fn(&str) -> Result<String, RequestError> + 'a;

/// etcd has checked these requests before.
pub(super) const LIMITS: Limits = Limits { request_bytes_max: u64::MAX, txn_ops_max: u32::MAX };

/// The longest entry that is replayed. Even as a txn of tiny operations it fits into an entry of Quorate's log.
const ENTRY_BYTES_MAX: usize = 300 << 20;

/// The fields of [`Replicated`] that are about the cluster. An entry that the database contains is decoded only this
/// far, so the rest of it cannot prevent a conversion.
#[derive(Clone, PartialEq, prost::Message)]
struct Outline {
    #[prost(message, tag = "2")]
    v2: Option<V2Request>,
    #[prost(message, tag = "1300")]
    cluster_version: Option<ClusterVersion>,
    #[prost(message, tag = "1301")]
    member_attributes: Option<MemberAttributes>,
}

/// A request of API version 2, with which etcd 3.4 and 3.5 also replicate names of members. (etcd: etcdserverpb.Request)
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct V2Request {
    #[prost(string, tag = "2")]
    pub(super) method: String,
    // Go's strings need not be valid UTF-8.
    #[prost(bytes = "bytes", tag = "3")]
    path: bytes::Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) value: bytes::Bytes,
    #[prost(bool, tag = "5")]
    pub(super) is_directory: bool,
    #[prost(bytes = "bytes", tag = "6")]
    pub(super) previous_value: bytes::Bytes,
    #[prost(uint64, tag = "7")]
    pub(super) previous_index: u64,
    #[prost(bool, optional, tag = "8")]
    pub(super) must_exist: Option<bool>,
    /// In Unix nanoseconds, or 0.
    #[prost(int64, tag = "9")]
    pub(super) expiration: i64,
    #[prost(bool, tag = "12")]
    pub(super) is_recursive: bool,
    /// The leader's time in a `SYNC`.
    #[prost(int64, tag = "15")]
    pub(super) time: i64,
    #[prost(bool, tag = "17")]
    pub(super) is_refresh: bool,
}

impl V2Request {
    pub(super) fn path(&self) -> String {
        lossy(&self.path)
    }
}

/// (etcd: raftpb.ConfChange)
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct ConfChange {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    node: u64,
    #[prost(bytes = "bytes", tag = "4")]
    context: bytes::Bytes,
}

/// The v2 key that holds the cluster version.
const CLUSTER_VERSION: &str = "/0/version";

const NORMAL: i32 = 0;
const MEMBERSHIP: i32 = 1;

const ADD_NODE: i32 = 0;
const REMOVE_NODE: i32 = 1;
const UPDATE_NODE: i32 = 2;
const ADD_LEARNER: i32 = 3;

/// The request in an entry. Whether etcd accepted it is not decided here.
pub(super) struct Decoded {
    pub(super) command: Command,
    pub(super) author: Author,
    /// The entry's provenance, if a Quorate member proposed it.
    pub(super) proposer: Option<Provenance>,
}

impl Decoded {
    /// Returns a request that changes nothing.
    pub(super) fn nothing() -> Self {
        Self { command: nothing(), author: Author::Member, proposer: None }
    }
}

/// Returns the request in `entry` as a command. Without `hash`, a plaintext password is an error.
///
/// # Errors
/// It is about keys of API version 2, or no version up to 3.7 writes it.
pub(super) fn decode(entry: &RawEntry, release: Release, hash: Option<&Hash<'_>>) -> Result<Decoded, EntryError> {
    if entry.data.len() > ENTRY_BYTES_MAX {
        return Err(RequestError::TooLarge { bytes: entry.data.len(), limit: ENTRY_BYTES_MAX }.into());
    }
    let command = match entry.kind {
        // The first entry of a leader.
        NORMAL if entry.data.is_empty() => nothing(),
        NORMAL => match parse(entry)? {
            Request::V2(request) => v2(&request)?,
            Request::V3(_) => {
                let request = Replicated::decode(entry.data.clone()).map_err(RequestError::from)?;
                let proposal = request.header.as_ref().and_then(|header| header.proposal);
                let hash = |password: &str| Ok(hash.ok_or(RequestError::Plaintext)?(password, salt(entry)));
                let (command, author) = v3(request, proposal, release, &hash)?;
                let provenance =
                    |it: Proposal| Provenance::ViaEtcd { boot_id: BootId(it.boot_id), sequence: it.sequence };
                return Ok(Decoded { command, author, proposer: proposal.map(provenance) });
            }
        },
        MEMBERSHIP => membership(&ConfChange::decode(entry.data.clone())?)?,
        other => return Err(EntryError::UnknownType(other)),
    };
    Ok(Decoded { command, author: Author::Member, proposer: None })
}

/// Returns a salt that depends only on the entry's position, so that all members compute the same password hash.
fn salt(entry: &RawEntry) -> [u8; 16] {
    let digest = Sha256::digest([entry.term.to_be_bytes(), entry.index.to_be_bytes()].concat());
    digest[..16].try_into().expect("a SHA-256 digest has 32 bytes")
}

/// Whether the entry may change the members, the cluster version or v2 keys. The database of etcd 3.4 and 3.5 does not
/// store these reliably.
pub(super) fn is_about_cluster(entry: &RawEntry) -> bool {
    match entry.kind {
        NORMAL if entry.data.is_empty() => false,
        NORMAL => match parse(entry) {
            Ok(Request::V3(request)) => request.member_attributes.is_some() || request.cluster_version.is_some(),
            Ok(Request::V2(_)) | Err(_) => true,
        },
        _ => true,
    }
}

/// The cluster's version, if the entry sets it.
pub(super) fn cluster_version(entry: &RawEntry) -> Option<String> {
    match parse(entry).ok().filter(|_| entry.kind == NORMAL)? {
        Request::V2(request) => (request.path() == CLUSTER_VERSION).then(|| lossy(&request.value)),
        Request::V3(request) => request.cluster_version.map(|set| set.version),
    }
}

/// The member that publishes its name in this entry.
pub(super) fn publisher(entry: &RawEntry) -> Option<NodeId> {
    match parse(entry).ok().filter(|_| entry.kind == NORMAL)? {
        Request::V2(request) => match v2(&request) {
            Ok(Command::Publish(member)) => Some(member.id),
            _ => None,
        },
        Request::V3(request) => request.member_attributes.map(|set| NodeId(set.id)),
    }
}

/// Whether the entry writes v2 keys, users or roles.
pub(super) fn writes_v2_data(entry: &RawEntry) -> bool {
    v2_request(entry).is_some_and(|request| matches!(v2(&request), Err(EntryError::V2Key { .. })))
}

/// The request of API version 2 in the entry, if it has one.
pub(super) fn v2_request(entry: &RawEntry) -> Option<V2Request> {
    match parse(entry).ok().filter(|_| entry.kind == NORMAL)? {
        Request::V2(request) => Some(request),
        Request::V3(_) => None,
    }
}

enum Request {
    V2(V2Request),
    V3(Outline),
}

/// Before it had API version 3, etcd replicated requests of version 2 without an envelope; 3.4 and 3.5 still do.
fn parse(entry: &RawEntry) -> Result<Request, prost::DecodeError> {
    let bare = || V2Request::decode(entry.data.clone()).ok().filter(|request| !request.method.is_empty());
    match Outline::decode(entry.data.clone()) {
        // The method POST of a request without an envelope happens to be a valid message without known fields.
        Ok(Outline { v2: Some(request), .. }) if request.method.is_empty() => {
            Ok(Request::V2(bare().unwrap_or(request)))
        }
        Ok(Outline { v2: Some(request), .. }) => Ok(Request::V2(request)),
        Ok(request) => Ok(Request::V3(request)),
        Err(error) => bare().map(Request::V2).ok_or(error),
    }
}

/// A command that changes nothing.
pub(super) fn nothing() -> Command {
    Command::LeaseCheckpoint(Vec::new())
}

fn v2(request: &V2Request) -> Result<Command, EntryError> {
    let (method, path) = (&request.method, request.path());
    if let Some(id) = path.strip_prefix("/0/members/").and_then(|rest| rest.strip_suffix("/attributes")) {
        let id = u64::from_str_radix(id, 16).map_err(|_| EntryError::MemberPath(path.clone()))?;
        return Ok(Command::Publish(parse_attributes(NodeId(id), &lossy(&request.value))?));
    }
    let is_read = matches!(&method[..], "GET" | "QGET" | "SYNC");
    if is_read || path == CLUSTER_VERSION {
        return Ok(nothing());
    }
    Err(EntryError::V2Key { method: method.clone(), path })
}

fn membership(change: &ConfChange) -> Result<Command, EntryError> {
    let id = NodeId(change.node);
    let strict = false; // That was checked before it was proposed.
    Ok(Command::Members(match change.kind {
        ADD_NODE | ADD_LEARNER => {
            let (member, is_promotion) = parse_change(&change.context)?;
            let learners_max = u32::MAX; // The caller applies the limit.
            if is_promotion {
                MemberChange::Promote { id, strict }
            } else {
                MemberChange::Add { member: Member { id, ..member }, learners_max, strict }
            }
        }
        REMOVE_NODE => MemberChange::Remove { id, strict },
        UPDATE_NODE => MemberChange::Update { id, peer_urls: parse_change(&change.context)?.0.peer_urls },
        other => return Err(EntryError::UnknownChange(other)),
    }))
}

fn v3(
    replicated: Replicated,
    proposal: Option<Proposal>,
    release: Release,
    hash: &Hasher<'_>,
) -> Result<(Command, Author), EntryError> {
    let author = match &replicated.header {
        Some(Header { user, auth_revision, .. }) if !user.is_empty() => {
            Author::User { name: user.clone(), revision: AuthRevision(*auth_revision) }
        }
        _ => Author::Nobody,
    };
    // etcd authorizes these requests again when it applies them, against the users and roles at that time.
    let checked = if let Some(put) = replicated.put {
        Command::Put(request::put(put, LIMITS).map_err(RequestError::from)?)
    } else if let Some(delete) = replicated.delete_range {
        Command::DeleteRange(request::delete_range(delete, LIMITS).map_err(RequestError::from)?)
    } else if let Some(txn) = replicated.txn {
        Command::Txn(self::txn(txn, proposal, release)?)
    } else if let Some(revoke) = replicated.lease_revoke {
        Command::LeaseRevoke(LeaseId(revoke.id))
    } else if let Some(command) = users(&replicated, release, hash)?.or_else(|| roles(&replicated).map(Command::Auth)) {
        command
    } else if let Some(login) = replicated.authenticate {
        // An etcd compares the auth revision itself after it has applied the entry, and retries if that has changed.
        let revision = replicated.header.filter(|_| proposal.is_some()).map_or(0, |header| header.auth_revision);
        return Ok((session(login, AuthRevision(revision), release), Author::Member));
    } else {
        return Ok((unchecked(replicated)?, Author::Member));
    };
    Ok((checked, author))
}

/// Decodes a txn. The proposer of a Quorate member's txn builds the reply, so that txn keeps all of its ranges.
fn txn(bytes: bytes::Bytes, proposal: Option<Proposal>, release: Release) -> Result<TxnRequest, RequestError> {
    let mut txn = txn::decode(bytes, if proposal.is_some() { Detail::Reply } else { Detail::Effect })?;
    match proposal {
        Some(Proposal { has_guard: true, .. }) => _ = txn.success.pop(),
        None if !release.checks_ranges_in_txns() => {
            txn.success.retain(|op| !matches!(op, RequestOp::Range(_)));
            txn.failure.retain(|op| !matches!(op, RequestOp::Range(_)));
        }
        _ => {}
    }
    Ok(txn)
}

fn session(Authenticate { name, simple_token }: Authenticate, revision: AuthRevision, release: Release) -> Command {
    // A session without a secret would accept a token that consists of a dot and an index, which anyone can guess.
    if simple_token.is_empty() || !release.has_known_tokens() {
        return nothing();
    }
    Command::Auth(AuthCommand::OpenSession { name, revision, secret: simple_token })
}

fn users(replicated: &Replicated, release: Release, hash: &Hasher<'_>) -> Result<Option<Command>, RequestError> {
    // The stored hash. The outer `None` means that etcd cannot decode the hash, and refuses the request.
    let hashed = |plain: &str, hashed: &str| {
        let stored = if hashed.is_empty() && (release.replicates_passwords() || !plain.is_empty()) {
            Some(hash(plain)?)
        } else {
            request::password_hash(hashed)
        };
        Ok::<_, RequestError>(stored.map(|stored| (!stored.is_empty()).then(|| local_hash::mark(&stored))))
    };
    Ok(Some(Command::Auth(if replicated.auth_enable.is_some() {
        AuthCommand::Enable
    } else if replicated.auth_disable.is_some() {
        AuthCommand::Disable
    } else if let Some(add) = &replicated.user_add {
        let no_password = add.options.as_ref().is_some_and(|options| options.no_password);
        let password = if no_password { Some(None) } else { hashed(&add.password, &add.hashed_password)? };
        let Some(password) = password else { return Ok(Some(nothing())) };
        AuthCommand::UserAdd { name: add.name.clone(), password, no_password }
    } else if let Some(delete) = &replicated.user_delete {
        AuthCommand::UserDelete(delete.name.clone())
    } else if let Some(change) = &replicated.user_change_password {
        let Some(password) = hashed(&change.password, &change.hashed_password)? else { return Ok(Some(nothing())) };
        AuthCommand::UserChangePassword { name: change.name.clone(), password }
    } else if let Some(grant) = &replicated.user_grant_role {
        AuthCommand::UserGrantRole { name: grant.user.clone(), role: grant.role.clone() }
    } else if let Some(revoke) = &replicated.user_revoke_role {
        AuthCommand::UserRevokeRole { name: revoke.name.clone(), role: revoke.role.clone() }
    } else {
        return Ok(None);
    })))
}

fn roles(replicated: &Replicated) -> Option<AuthCommand> {
    Some(if let Some(add) = &replicated.role_add {
        AuthCommand::RoleAdd(add.name.clone())
    } else if let Some(delete) = &replicated.role_delete {
        AuthCommand::RoleDelete(delete.role.clone())
    } else if let Some(grant) = &replicated.role_grant {
        let permission = grant.perm.clone().map(request::permission);
        AuthCommand::RoleGrantPermission { role: grant.name.clone(), permission }
    } else if let Some(revoke) = &replicated.role_revoke {
        AuthCommand::RoleRevokePermission {
            role: revoke.role.clone(),
            key: Blob(revoke.key.clone()),
            range_end: Blob(revoke.range_end.clone()),
        }
    } else {
        return None;
    })
}

/// Converts the requests that members make themselves, and those that etcd authorizes only before proposing them.
fn unchecked(replicated: Replicated) -> Result<Command, EntryError> {
    let no_effect = [
        &replicated.range,
        &replicated.auth_status,
        &replicated.user_get,
        &replicated.user_list,
        &replicated.role_get,
        &replicated.role_list,
        &replicated.downgrade,
        &replicated.downgrade_test,
    ];
    let has_no_effect = replicated.cluster_version.is_some() || no_effect.into_iter().any(Option::is_some);
    Ok(if let Some(compaction) = replicated.compaction {
        Command::Compact { revision: Revision(compaction.revision) }
    } else if let Some(grant) = replicated.lease_grant {
        Command::LeaseGrant(request::lease_grant(&grant))
    } else if let Some(checkpoints) = replicated.lease_checkpoint {
        let marks = checkpoints.checkpoints.into_iter();
        let mark = |it: pb::LeaseCheckpoint| (LeaseId(it.id), (it.remaining_ttl > 0).then_some(Ttl(it.remaining_ttl)));
        Command::LeaseCheckpoint(marks.map(mark).collect())
    } else if let Some(alarm) = replicated.alarm {
        self::alarm(&alarm)
    } else if let Some(MemberAttributes { id, attributes }) = replicated.member_attributes {
        let Attributes { name, client_urls } = attributes.unwrap_or_default();
        Command::Publish(Member { id: NodeId(id), name, peer_urls: vec![], client_urls, is_learner: false })
    } else if has_no_effect {
        nothing()
    } else {
        return Err(EntryError::UnknownRequest);
    })
}

fn alarm(request: &pb::AlarmRequest) -> Command {
    use pb::alarm_request::AlarmAction;
    let kind = match request.alarm() {
        pb::AlarmType::Nospace => AlarmKind::NoSpace,
        pb::AlarmType::Corrupt => AlarmKind::Corrupt,
        pb::AlarmType::None => return nothing(), // Unknown numbers, too: they restrict nothing in etcd.
    };
    let alarm = Alarm { kind, member: NodeId(request.member_id) };
    match request.action() {
        AlarmAction::Get => nothing(),
        AlarmAction::Activate => Command::RaiseAlarm(alarm),
        AlarmAction::Deactivate => Command::ClearAlarm(alarm),
    }
}
