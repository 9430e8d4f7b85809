//! Leases and the keys attached to them. Expiry is not decided here: the leader's clock does that
//! (`replica::lease_expiry`), and proposes the revocation.

use alloc::vec::Vec;

use bytes::Buf;

use super::LeaseRecord;
use crate::request::Lease;
use crate::tree::{Item, Tree};
use crate::{Blob, LeaseId, Ttl};

/// Longer leases are refused. (etcd)
pub(super) const TTL_MAX: Ttl = Ttl(9_000_000_000);

/// What a lease counts against the quota. (etcd: leaseOverhead)
const LEASE_BYTES: u64 = 64;

/// All leases. Cloning is O(1) and a clone is a snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    leases: Tree<LeaseRecord>,
    /// Lease ID, then key.
    attached: Tree<()>,
}

impl Item for LeaseRecord {}

impl Leases {
    pub(super) fn contains(&self, id: LeaseId) -> bool {
        self.get(id).is_some()
    }

    pub(super) fn get(&self, id: LeaseId) -> Option<&LeaseRecord> {
        self.leases.get(&prefix(id))
    }

    /// What all of them count against the quota.
    pub(super) fn bytes(&self) -> u64 {
        self.leases.weight(&[], None) * LEASE_BYTES
    }

    /// In order of their IDs.
    pub(super) fn iter(&self) -> impl Iterator<Item = &LeaseRecord> {
        self.leases.range(&[], None).map(|(_, record)| record)
    }

    /// The keys attached to `id`, in order.
    pub(super) fn keys(&self, id: LeaseId) -> Vec<Blob> {
        let (from, to) = (prefix(id), id.0.checked_add(1).map(|next| prefix(LeaseId(next))));
        let to = to.as_ref().map(|to| &to[..]);
        self.attached.range(&from, to).map(|(key, ())| Blob(key.to_blob().0.slice(from.len()..))).collect()
    }

    pub(super) fn grant(&mut self, lease: Lease, remaining: Option<Ttl>) {
        self.leases.insert(&prefix(lease.id), LeaseRecord { lease, remaining });
    }

    /// Sets the remaining TTL of a lease. Returns whether the lease exists.
    pub(super) fn checkpoint(&mut self, id: LeaseId, remaining: Option<Ttl>) -> bool {
        self.leases.modify(&prefix(id), |record| record.remaining = remaining).is_some()
    }

    /// Removes a lease whose keys are deleted.
    pub(super) fn remove(&mut self, id: LeaseId) {
        self.leases.remove(&prefix(id));
    }

    /// Moves `key` from lease `from`, if it has one, to lease `to`, if it gets one.
    pub(super) fn move_key(&mut self, key: &[u8], from: Option<LeaseId>, to: Option<LeaseId>) {
        if from == to {
            return;
        }
        if let Some(from) = from {
            self.attached.remove(&attachment(from, key));
        }
        if let Some(to) = to {
            self.attached.insert(&attachment(to, key), ());
        }
    }

    /// All attachments.
    pub(super) fn attachments(&self) -> impl Iterator<Item = (LeaseId, Blob)> {
        self.attached.range(&[], None).map(|(key, ())| {
            let mut key = key.to_blob();
            let id = key.0.get_u64();
            (LeaseId((id ^ SIGN).cast_signed()), key)
        })
    }
}

const SIGN: u64 = 1 << 63;

/// The ID as bytes that sort like the number.
fn prefix(id: LeaseId) -> [u8; 8] {
    (id.0.cast_unsigned() ^ SIGN).to_be_bytes()
}

fn attachment(id: LeaseId, key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 + key.len());
    bytes.extend_from_slice(&prefix(id));
    bytes.extend_from_slice(key);
    bytes
}
