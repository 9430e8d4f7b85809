//! Parses etcd's JSON member records. They appear in membership changes, in the database, and in the v2 store that
//! etcd's snapshot files contain.

use bytes::Bytes;
use crc::{CRC_32_ISCSI, Crc, Table};
use prost::Message as _;
use quorate_core::NodeId;
use quorate_core::request::Member;
use quorate_core::store::Members;
use serde::Deserialize;
use std::collections::BTreeSet;

use super::Unsupported;
use super::v2_error::V2Error;
use super::v2_store::{KEYS, Node, Store};
use crate::raftpb::{ConfState, Snapshot};

const CRC: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

/// (etcd: membership.Member, membership.ConfigChangeContext) Go writes lists that are nil as `null`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Record {
    id: u64,
    #[serde(rename = "peerURLs")]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner")]
    is_learner: bool,
    name: String,
    #[serde(rename = "clientURLs")]
    client_urls: Option<Vec<String>>,
    #[serde(rename = "isPromote")]
    is_promotion: bool,
}

impl From<Record> for Member {
    fn from(record: Record) -> Self {
        Self {
            id: NodeId(record.id),
            name: record.name,
            peer_urls: record.peer_urls.unwrap_or_default(),
            client_urls: record.client_urls.unwrap_or_default(),
            is_learner: record.is_learner,
        }
    }
}

/// A member record is not valid JSON, or has a field of the wrong type.
#[derive(Debug, thiserror::Error)]
#[error("malformed member record: {0}")]
pub(super) struct MalformedMember(#[from] serde_json::Error);

fn parse(json: &[u8]) -> Result<Record, MalformedMember> {
    Ok(serde_json::from_slice(json)?)
}

/// Parses a member record.
///
/// # Errors
/// The record is malformed.
pub fn parse_member(json: &[u8]) -> Result<Member, String> {
    parse(json).map(Member::from).map_err(|error| error.to_string())
}

/// Parses a list of member records. Returns `None` if it is malformed.
pub(crate) fn parse_members(json: &[u8]) -> Option<Vec<Member>> {
    let records: Vec<Record> = serde_json::from_slice(json).ok()?;
    Some(records.into_iter().map(Member::from).collect())
}

/// Returns the member that a membership change adds or updates, and whether the change only promotes a learner.
pub(super) fn parse_change(json: &[u8]) -> Result<(Member, bool), MalformedMember> {
    parse(json).map(|record| (record.is_promotion, record)).map(|(is_promotion, record)| (record.into(), is_promotion))
}

/// Parses the name and client URLs that member `id` publishes.
pub(super) fn parse_attributes(id: NodeId, json: &str) -> Result<Member, MalformedMember> {
    parse(json.as_bytes()).map(|record| Member { id, ..record.into() })
}

/// (etcd: snappb.Snapshot)
#[derive(Clone, PartialEq, Eq, prost::Message)]
struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    data: Bytes,
}

/// Returns the learners of the Raft configuration that etcd's database has.
pub(crate) fn parse_learners(json: &[u8]) -> Result<BTreeSet<NodeId>, serde_json::Error> {
    let configuration: ConfState = serde_json::from_slice(json)?;
    Ok(configuration.learners.into_iter().map(NodeId).collect())
}

/// Returns the learners of the Raft configuration in a snapshot file.
///
/// # Errors
/// The file is damaged.
pub fn snapshot_learners(file: Bytes) -> Result<BTreeSet<NodeId>, Unsupported> {
    let configuration = snapshot(file)?.metadata.and_then(|metadata| metadata.configuration);
    Ok(configuration.into_iter().flat_map(|it| it.learners).map(NodeId).collect())
}

fn snapshot(file: Bytes) -> Result<Snapshot, Unsupported> {
    let SnapshotFile { crc, data } = SnapshotFile::decode(file).map_err(wrong)?;
    if CRC.checksum(&data) != crc {
        return Err(wrong("its checksum is wrong"));
    }
    Snapshot::decode(data).map_err(wrong)
}

fn wrong(reason: impl std::fmt::Display) -> Unsupported {
    Unsupported(format!("etcd's snapshot file is damaged: {reason}"))
}

/// The contents of a snapshot file (`member/snap/*.snap`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotContents {
    /// The members, unless it has none.
    pub members: Option<Members>,
    /// The cluster's version; empty if it has none.
    pub version: String,
}

/// Reads the members and the version in a snapshot file.
///
/// # Errors
/// It is damaged, or holds v2 keys. [`super::V2Store`] and [`snapshot_cluster`] read a file that may have some.
pub fn snapshot_contents(file: Bytes) -> Result<SnapshotContents, Unsupported> {
    let store = v2_store(file)?;
    check_no_v2_keys(&store)?;
    cluster(&store).map_err(wrong)
}

/// Does the work of [`snapshot_contents`], but ignores v2 data.
///
/// # Errors
/// The file is damaged.
pub fn snapshot_cluster(file: Bytes) -> Result<SnapshotContents, Unsupported> {
    cluster(&v2_store(file)?).map_err(wrong)
}

/// Returns the v2 store in a snapshot file.
pub(super) fn v2_store(file: Bytes) -> Result<Store, Unsupported> {
    parse_v2_store(&snapshot(file)?.data).map_err(wrong)
}

/// Parses the JSON of a v2 store, which is the data of etcd's Raft snapshots.
pub(super) fn parse_v2_store(data: &[u8]) -> Result<Store, V2Error> {
    if data.is_empty() { Ok(Store::default()) } else { serde_json::from_slice(data).map_err(json_error) }
}

/// serde_json distinguishes its limit on nesting from a syntax error only by the text.
fn json_error(error: serde_json::Error) -> V2Error {
    if error.to_string().starts_with("recursion limit") { V2Error::TooDeep } else { V2Error::Json(error) }
}

fn check_no_v2_keys(store: &Store) -> Result<(), Unsupported> {
    let key = store.root.child(&KEYS[1..]).and_then(|keys| keys.children().next());
    key.map_or(Ok(()), |(name, _)| Err(not_kept(&format!("keys of API version 2, such as {name:?}"))))
}

/// Refuses a v2 store with keys, users or roles, which a member cannot keep while it follows etcd.
pub(super) fn check_no_v2_data(store: &Store) -> Result<(), Unsupported> {
    check_no_v2_keys(store)?;
    let is_empty = store.state().is_ok_and(|state| state.is_empty());
    if is_empty { Ok(()) } else { Err(not_kept("users or roles of API version 2")) }
}

pub(super) fn not_kept(data: &str) -> Unsupported {
    Unsupported(format!("etcd has {data}, which only a takeover of a stopped etcd 3.4 or 3.5 keeps: remove them first"))
}

/// Returns the members and the version in a v2 store.
pub(super) fn cluster(Store { root, .. }: &Store) -> Result<SnapshotContents, V2Error> {
    let Some(cluster) = root.child("0") else { return Ok(SnapshotContents::default()) };
    let folder = |name: &str| cluster.child(name).into_iter().flat_map(Node::children);
    let id = |text: &str| u64::from_str_radix(text, 16).map(NodeId).map_err(|_| V2Error::MemberId(text.to_owned()));
    let mut members = Vec::new();
    for (name, node) in folder("members") {
        let record = |name: &str| node.child(name).map_or(Ok(Record::default()), |it| parse(it.value.as_bytes()));
        let (raft, attributes) = (record("raftAttributes")?, record("attributes")?);
        let (peer_urls, is_learner) = (raft.peer_urls, raft.is_learner);
        members.push(Member { id: id(name)?, ..Record { peer_urls, is_learner, ..attributes }.into() });
    }
    let removed = folder("removed_members").map(|(name, _)| id(name)).collect::<Result<Vec<_>, _>>()?;
    let version = cluster.child("version").map(|node| node.value.clone()).unwrap_or_default();
    Ok(SnapshotContents { members: (!members.is_empty()).then(|| Members::new(members, removed)), version })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deep_nesting_is_not_reported_as_damage() {
        let error = |text: &str| json_error(serde_json::from_str::<serde_json::Value>(text).unwrap_err());
        assert!(matches!(error(&"[".repeat(200)), V2Error::TooDeep));
        assert!(matches!(error("[["), V2Error::Json(_)));
    }
}
