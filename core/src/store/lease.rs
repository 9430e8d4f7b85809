//! Leases and their attached keys. The store does not decide when a lease expires. The leader does that by its own
//! clock and then proposes the revocation (see `replica::lease_expiry`).

use alloc::vec::Vec;
use core::ops::ControlFlow;

use bytes::Buf;

use super::LeaseRecord;
use crate::request::Lease;
use crate::tree::{Item, Order, Selection, Tree};
use crate::{Blob, LeaseId, Ttl};

/// The maximum TTL of a lease, as in etcd.
pub(super) const TTL_MAX: Ttl = Ttl(9_000_000_000);

/// The bytes that each lease counts against the quota. (etcd: leaseOverhead)
const LEASE_BYTES: u64 = 64;

/// All leases. Cloning is O(1) and a clone is a snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct Leases {
    leases: Tree<LeaseRecord>,
    /// The attachments, each encoded as the lease ID followed by the key.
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

    /// Returns the bytes that all leases count against the quota.
    pub(super) fn bytes(&self) -> u64 {
        self.len() * LEASE_BYTES
    }

    /// Returns the memory of the leases and their attachments.
    pub(super) fn memory_bytes(&self) -> u64 {
        /// Outside the store, a lease has timers, and a record of the client that was granted it.
        const OTHER_BYTES: u64 = 256;
        self.leases.memory_bytes() + self.attached.memory_bytes() + self.len() * OTHER_BYTES
    }

    pub(super) fn len(&self) -> u64 {
        self.leases.weight(&[], None)
    }

    /// Returns all leases, ordered by ID.
    pub(super) fn iter(&self) -> impl Iterator<Item = &LeaseRecord> {
        self.leases.range(&[], None).map(|(_, record)| record)
    }

    /// Returns the keys that are attached to `id`, in key order.
    pub(super) fn keys(&self, id: LeaseId) -> Vec<Blob> {
        let mut keys = Vec::new();
        self.each_key(id, &[], |key| {
            keys.push(Blob::copy(key));
            ControlFlow::Continue(())
        });
        keys
    }

    /// Returns the keys that are attached to `id`, in key order and without copying them.
    pub(super) fn select(&self, id: LeaseId) -> Vec<Selection> {
        const ID_BYTES: u8 = 8;
        let to = id.0.checked_add(1).map(|next| prefix(LeaseId(next)));
        self.attached.select(&prefix(id), to.as_ref().map(|to| &to[..]), ID_BYTES)
    }

    /// Returns the number of keys that are attached to `id`.
    pub(super) fn key_count(&self, id: LeaseId) -> u64 {
        let to = id.0.checked_add(1).map(|next| prefix(LeaseId(next)));
        self.attached.weight(&prefix(id), to.as_ref().map(|to| &to[..]))
    }

    /// Returns the lowest key that is attached to `id` and not below `from`.
    pub(super) fn first_key(&self, id: LeaseId, from: &[u8]) -> Option<Blob> {
        let mut first = None;
        self.each_key(id, from, |key| {
            first = Some(Blob::copy(key));
            ControlFlow::Break(())
        });
        first
    }

    /// Calls `visit` for the keys from `from` on that are attached to `id`, in key order, until it returns `Break`.
    pub(super) fn each_key(&self, id: LeaseId, from: &[u8], mut visit: impl FnMut(&[u8]) -> ControlFlow<()>) {
        let (from, to) = (attachment(id, from), id.0.checked_add(1).map(|next| prefix(LeaseId(next))));
        let mut buffer = Vec::new();
        let bounds = (&from[..], to.as_ref().map(|to| &to[..]));
        self.attached.search(
            bounds,
            Order::Ascending,
            |_| false,
            |key, ()| {
                key.copy_into(&mut buffer);
                visit(&buffer[size_of::<LeaseId>()..])
            },
        );
    }

    pub(super) fn grant(&mut self, lease: Lease, remaining: Option<Ttl>) {
        self.leases.insert(&prefix(lease.id), LeaseRecord { lease, remaining });
    }

    /// Sets the remaining TTL of a lease. Returns whether the lease exists.
    pub(super) fn checkpoint(&mut self, id: LeaseId, remaining: Option<Ttl>) -> bool {
        self.leases.modify(&prefix(id), |record| record.remaining = remaining).is_some()
    }

    /// Removes a lease. Its keys must already be deleted.
    pub(super) fn remove(&mut self, id: LeaseId) {
        self.leases.remove(&prefix(id));
    }

    /// Detaches `key` from the lease `from` and attaches it to the lease `to`. `None` means no lease.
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

    /// Returns every attached key with its lease.
    pub(super) fn attachments(&self) -> impl Iterator<Item = (LeaseId, Blob)> {
        self.attached.range(&[], None).map(|(key, ())| {
            let mut key = key.to_blob();
            let id = key.0.get_u64();
            (LeaseId((id ^ SIGN).cast_signed()), key)
        })
    }
}

const SIGN: u64 = 1 << 63;

/// Encodes the ID so that byte order matches numeric order.
fn prefix(id: LeaseId) -> [u8; 8] {
    (id.0.cast_unsigned() ^ SIGN).to_be_bytes()
}

fn attachment(id: LeaseId, key: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 + key.len());
    bytes.extend_from_slice(&prefix(id));
    bytes.extend_from_slice(key);
    bytes
}
