//! The form in which a recorded history stores the backup of a restore.

use bytes::Bytes;
use prost::Message;
use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::request::{KeyValue, Lease};
use quorate_core::{LeaseId, Ttl};

use super::{key_value, lease_number};
use crate::history::Backup;

/// The name that stands in the place of a gRPC path.
pub(super) const NAME: &str = "restore";

#[derive(Message)]
struct Record {
    #[prost(message, repeated, tag = "1")]
    keys: Vec<mvccpb::KeyValue>,
    #[prost(message, repeated, tag = "2")]
    leases: Vec<pb::LeaseGrantRequest>,
}

pub(super) fn encode(backup: &Backup) -> Vec<u8> {
    let key = |kv: &KeyValue| mvccpb::KeyValue {
        key: kv.key.0.clone(),
        create_revision: kv.create_revision.0,
        mod_revision: kv.mod_revision.0,
        version: kv.version,
        value: kv.value.0.clone(),
        lease: lease_number(kv.lease),
    };
    let lease = |lease: &Lease| pb::LeaseGrantRequest { ttl: lease.ttl.0, id: lease.id.0 };
    Record { keys: backup.keys.iter().map(key).collect(), leases: backup.leases.iter().map(lease).collect() }
        .encode_to_vec()
}

pub(super) fn decode(bytes: &Bytes) -> Option<Backup> {
    let Record { keys, leases } = Record::decode(bytes.clone()).ok()?;
    let lease = |lease: pb::LeaseGrantRequest| Lease { id: LeaseId(lease.id), ttl: Ttl(lease.ttl) };
    Some(Backup { keys: keys.into_iter().map(key_value).collect(), leases: leases.into_iter().map(lease).collect() })
}
