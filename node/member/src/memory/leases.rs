//! Refuses the grants of a client that leaks leases, before they fill the index and stop the writes of all clients.
//!
//! Leases have no owner in the replicated state. A member therefore knows only the leases that were granted through it
//! since its start.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::LeaseId;
use quorate_core::store::View;

use super::{Kind, Limits, refusal};
use crate::budget::Client;
use crate::status::{SHORT_OF_MEMORY, Status};

/// The memory of a lease without its keys.
const LEASE_BYTES: u64 = 350;
/// A client with fewer leases than this is never refused.
const MODEST_LEASES: u64 = 64;
/// Grants are refused if less than one part in this many of the index's limit is free.
const RESERVE_PART: u64 = 8;
/// For a connection with few leases, only this smaller part must be free.
const MODEST_RESERVE_PART: u64 = 16;
/// No grant is refused while all leases take less than one part in this many of the index's limit.
const NEGLIGIBLE_PART: u64 = 16;
/// The number of leases that a sweep checks, in addition to two for each grant since the previous sweep.
const SWEPT_LEASES: usize = 512;

/// The client and the connection to which each lease was granted.
#[derive(Debug, Default)]
pub struct LeaseOwners {
    leases: BTreeMap<LeaseId, (Arc<str>, u64)>,
    clients: BTreeMap<Arc<str>, u64>,
    connections: BTreeMap<u64, u64>,
    /// The lease at which the next sweep continues.
    cursor: Option<LeaseId>,
    recent_grants: usize,
}

impl LeaseOwners {
    /// Decides on a grant to `client` on the connection `handle`.
    ///
    /// # Errors
    /// The index is nearly full, leases are a notable part of it, and this client is among their largest holders.
    pub fn admit(&self, client: &str, handle: &Client, view: &View, limits: Limits) -> Result<(), Status> {
        // Another program can have the same name, so a connection with few leases is refused later.
        let is_modest = self.connections.get(&handle.id()).is_none_or(|count| *count < MODEST_LEASES);
        let reserve = limits.index_bytes / if is_modest { MODEST_RESERVE_PART } else { RESERVE_PART };
        if view.index_bytes() + reserve < limits.index_bytes
            || view.lease_count() * LEASE_BYTES < limits.index_bytes / NEGLIGIBLE_PART
        {
            return Ok(());
        }
        let count = self.clients.get(client).copied().unwrap_or(0);
        let is_largest = count >= MODEST_LEASES && self.clients.values().all(|other| count > other / 2);
        if is_largest { Err(refusal(SHORT_OF_MEMORY, client, Kind::Lease, count)) } else { Ok(()) }
    }

    /// Records a grant that this member has applied.
    pub fn granted(&mut self, lease: LeaseId, client: &str, handle: &Client) {
        self.forget(lease);
        let name = self.clients.get_key_value(client).map_or_else(|| client.into(), |(name, _)| Arc::clone(name));
        *self.clients.entry(Arc::clone(&name)).or_default() += 1;
        *self.connections.entry(handle.id()).or_default() += 1;
        self.leases.insert(lease, (name, handle.id()));
        self.recent_grants += 1;
    }

    /// Checks the next few leases, and forgets those that have ended. `view` must include all recorded grants.
    pub fn sweep(&mut self, view: &View) {
        if view.is_unloaded() {
            return;
        }
        let surely_ended = self.leases.len().saturating_sub(view.lease_count() as usize).min(16 * SWEPT_LEASES);
        let count = SWEPT_LEASES + 2 * std::mem::take(&mut self.recent_grants) + surely_ended;
        let mut rest = self.leases.range(self.cursor.unwrap_or(LeaseId(i64::MIN))..).map(|(id, _)| *id);
        let ended = Vec::from_iter(rest.by_ref().take(count).filter(|id| !view.has_lease(*id)));
        self.cursor = rest.next();
        ended.into_iter().for_each(|lease| self.forget(lease));
    }

    /// Returns the number of leases of each client.
    #[must_use]
    pub fn clients(&self) -> &BTreeMap<Arc<str>, u64> {
        &self.clients
    }

    fn forget(&mut self, lease: LeaseId) {
        if let Some((client, connection)) = self.leases.remove(&lease) {
            decrement(&mut self.clients, client);
            decrement(&mut self.connections, connection);
        }
    }
}

fn decrement<K: Ord>(counts: &mut BTreeMap<K, u64>, key: K) {
    if let Some(count @ 2..) = counts.remove(&key) {
        counts.insert(key, count - 1);
    }
}
