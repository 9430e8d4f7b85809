//! The paths, headers and bodies of the HTTP requests between etcd's members. The caller sends and receives them.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::request::Member;
use quorate_core::{Revision, Ttl};
use serde::{Deserialize, Serialize};

use super::{Answer, Program, Question, Version};
use crate::etcd_dir::parse_members;

/// The names of etcd's headers, in lower case. IDs in headers are hexadecimal, without leading zeros.
pub mod header {
    /// The ID of the member that sends the request.
    pub const SERVER_FROM: &str = "x-server-from";
    /// The ID of the cluster.
    pub const CLUSTER_ID: &str = "x-etcd-cluster-id";
    /// The sender's version. etcd panics unless it consists of three numbers.
    pub const SERVER_VERSION: &str = "x-server-version";
    /// The oldest cluster version that the sender supports. See [`MIN_CLUSTER_VERSION`](super::MIN_CLUSTER_VERSION).
    pub const MIN_CLUSTER_VERSION: &str = "x-min-cluster-version";
    /// The sender's peer URLs, joined by commas.
    pub const PEER_URLS: &str = "x-peerurls";
    /// The ID of the member that is asked for a stream.
    pub const RAFT_TO: &str = "x-raft-to";
}

/// The paths that etcd serves on its peer URLs.
pub mod path {
    /// Receives one message.
    pub const PIPELINE: &str = "/raft";
    /// Receives a snapshot.
    pub const SNAPSHOT: &str = "/raft/snapshot";
    /// Sends a stream of messages. The path continues with the hexadecimal ID of the member that asks.
    pub const MESSAGE_STREAM: &str = "/raft/stream/message/";
    /// Sends a stream of appends. The path continues with the hexadecimal ID of the member that asks.
    pub const APPEND_STREAM: &str = "/raft/stream/msgapp/";
    /// Returns the member's time, for metrics and warnings.
    pub const PROBING: &str = "/raft/probing";
    /// Returns the versions of the member and of the cluster.
    pub const VERSION: &str = "/version";
    /// Returns the member records.
    pub const MEMBERS: &str = "/members";
    /// Returns the hash of the history.
    pub(crate) const HASH_KV: &str = "/members/hashkv";
    /// Returns whether a downgrade is in progress.
    pub const DOWNGRADE: &str = "/downgrade/enabled";
    /// Renews a lease.
    pub const KEEP_ALIVE: &str = "/leases";
    /// Returns the remaining TTL of a lease.
    pub const TIME_TO_LIVE: &str = "/leases/internal";
}

/// The value of [`header::MIN_CLUSTER_VERSION`].
pub const MIN_CLUSTER_VERSION: &str = "3.0.0";
/// The content type of a protobuf body.
pub const PROTOBUF: &str = "application/protobuf";
/// The content type of a JSON body.
pub const JSON: &str = "application/json";
/// The longest body that the caller needs to read for [`answer`].
pub const ANSWER_BYTES_MAX: usize = 4 << 20;

/// The HTTP request for a [`Question`]. Send it with [`header::CLUSTER_ID`] if that ID is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// `GET` or `POST`.
    pub method: &'static str,
    /// The path on the member's peer URL.
    pub path: &'static str,
    /// The type of the body, if there is a body.
    pub content_type: Option<&'static str>,
    /// The body. A `GET` request may have one, too.
    pub body: Bytes,
}

/// (etcd: leasepb.LeaseInternalRequest)
#[derive(Clone, PartialEq, prost::Message)]
struct TimeToLiveRequest {
    #[prost(message, tag = "1")]
    request: Option<pb::LeaseTimeToLiveRequest>,
}

/// (etcd: leasepb.LeaseInternalResponse)
#[derive(Clone, PartialEq, prost::Message)]
struct TimeToLiveResponse {
    #[prost(message, tag = "1")]
    response: Option<pb::LeaseTimeToLiveResponse>,
}

/// The body of `/version`. (etcd: version.Versions)
#[derive(Debug, Default, Deserialize, Serialize)]
struct Versions {
    #[serde(skip_serializing_if = "Option::is_none")]
    etcdserver: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    etcdcluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    storage: Option<String>,
    /// Every release of Quorate has this field, and no etcd has it.
    quorate: Option<String>,
    /// The releases of Quorate that cannot follow etcd leave this field out.
    #[serde(default)]
    follows_etcd: bool,
}

/// The body of `/members/hashkv`. Fields that are 0 are left out. (etcd: HashKVResponse)
#[derive(Debug, Deserialize)]
struct Hashed {
    #[serde(rename = "header")]
    _header: serde::de::IgnoredAny,
    #[serde(default)]
    hash: u32,
    #[serde(default)]
    compact_revision: i64,
}

/// An element of the body of `/members`.
#[derive(Debug, Serialize)]
struct Listed<'a> {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: &'a [String],
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(rename = "clientURLs", skip_serializing_if = "<[_]>::is_empty")]
    client_urls: &'a [String],
    #[serde(rename = "isLearner", skip_serializing_if = "std::ops::Not::not")]
    is_learner: bool,
}

/// Returns the request that asks `question`.
#[must_use]
pub fn request(question: Question) -> Request {
    let get = |path| Request { method: "GET", path, content_type: None, body: Bytes::new() };
    let post = |path, body: Vec<u8>| Request { method: "POST", path, content_type: Some(PROTOBUF), body: body.into() };
    match question {
        Question::Version => get(path::VERSION),
        Question::Members => get(path::MEMBERS),
        Question::Downgrade => get(path::DOWNGRADE),
        Question::HashKv(Revision(revision)) => {
            let body = format!(r#"{{"revision":{revision}}}"#).into();
            Request { content_type: Some(JSON), body, ..get(path::HASH_KV) }
        }
        Question::KeepAlive { lease, .. } => {
            post(path::KEEP_ALIVE, pb::LeaseKeepAliveRequest { id: lease.0 }.encode_to_vec())
        }
        Question::TimeToLive { lease, .. } => {
            let request = Some(pb::LeaseTimeToLiveRequest { id: lease.0, keys: false });
            post(path::TIME_TO_LIVE, TimeToLiveRequest { request }.encode_to_vec())
        }
    }
}

/// Returns the answer in a response with this HTTP status and body, or `None` if the response does not answer
/// `question`.
#[must_use]
pub fn answer(question: Question, status: u16, body: &[u8]) -> Option<Answer> {
    // A proxy, or a Quorate member that has replaced the etcd, also answers 404. That must not end a client's lease.
    let is_lease_gone = status == 404 && body.trim_ascii() == b"lease not found";
    Some(match question {
        Question::KeepAlive { .. } if is_lease_gone => Answer::KeepAlive(None),
        Question::TimeToLive { .. } if is_lease_gone => Answer::TimeToLive(None),
        _ if status != 200 => return None,
        Question::Version => Answer::Version(program(&serde_json::from_slice(body).ok()?)?),
        Question::Members => Answer::Members(parse_members(body)?),
        Question::Downgrade => Answer::Downgrade(serde_json::from_slice(body).ok()?),
        Question::HashKv(_) => {
            let Hashed { hash, compact_revision, .. } = serde_json::from_slice(body).ok()?;
            Answer::HashKv { hash, compacted: Revision(compact_revision) }
        }
        Question::KeepAlive { lease, .. } => {
            let renewed = pb::LeaseKeepAliveResponse::decode(body).ok().filter(|it| it.id == lease.0 && it.ttl > 0)?;
            Answer::KeepAlive(Some(Ttl(renewed.ttl)))
        }
        Question::TimeToLive { lease, .. } => {
            let found = TimeToLiveResponse::decode(body).ok()?.response.filter(|it| it.id == lease.0)?;
            // The remaining TTL is negative while an expired lease waits for its revocation.
            Answer::TimeToLive(Some((Ttl(found.granted_ttl), Ttl(found.ttl.max(0)))))
        }
    })
}

fn program(versions: &Versions) -> Option<Program> {
    if versions.quorate.is_some() {
        return Some(Program::Quorate { follows_etcd: versions.follows_etcd });
    }
    // etcd reports the cluster's version as `not_decided` at first.
    let parse = |version: &Option<String>| Version::parse(version.as_deref()?);
    Some(Program::Etcd { server: parse(&versions.etcdserver)?, cluster: parse(&versions.etcdcluster) })
}

/// Returns the body of `/version` for a member that follows etcd and runs version `quorate` of Quorate.
///
/// The member presents the cluster's version as its own, because etcd's leader sets the cluster's version to the lowest
/// version among the members.
#[must_use]
pub fn version_while_following(cluster: Option<Version>, quorate: &str) -> String {
    let cluster = cluster.map(|version| version.to_string());
    let (etcdserver, quorate) = (cluster.clone(), Some(quorate.to_owned()));
    to_json(&Versions { etcdserver, etcdcluster: cluster, storage: None, quorate, follows_etcd: true })
}

/// Returns the body of `/version` for a member that does not follow etcd. `server` and `cluster` are the versions of
/// etcd that it presents to clients.
#[must_use]
pub fn version_without_etcd(server: &str, cluster: &str, quorate: &str) -> String {
    let [etcdserver, etcdcluster, storage, quorate] = [server, cluster, cluster, quorate].map(|it| Some(it.to_owned()));
    to_json(&Versions { etcdserver, etcdcluster, storage, quorate, follows_etcd: false })
}

/// Returns the body of `/members`.
#[must_use]
pub fn members<'a>(members: impl IntoIterator<Item = &'a Member>) -> String {
    let listed = members.into_iter().map(|Member { id, name, peer_urls, client_urls, is_learner }| Listed {
        id: id.0,
        peer_urls,
        name,
        client_urls,
        is_learner: *is_learner,
    });
    to_json(&listed.collect::<Vec<_>>()) + "\n"
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the value consists of strings, numbers and lists")
}
