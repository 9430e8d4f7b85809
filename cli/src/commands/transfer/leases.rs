//! Decides what happens to the leases of imported keys.

use std::collections::BTreeMap;

use quorate_api::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use tonic::Status;

use super::Entry;
use crate::client::Client;
use crate::failure::Failure;

/// The value of `--leases`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    /// Does not write a key whose lease is missing. Without the lease, a lock or a registration would stay forever.
    Keep,
    /// Creates a missing lease. It gets its old ID, so that a second run finds it.
    Grant,
    Drop,
}

impl Policy {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        match text {
            "keep" => Ok(Self::Keep),
            "grant" => Ok(Self::Grant),
            "drop" => Ok(Self::Drop),
            _ => Err(Failure::bad_args(format!("invalid --leases {text:?}: expected keep, grant or drop"))),
        }
    }
}

pub(super) struct Leases {
    pub(super) policy: Policy,
    is_dry_run: bool,
    /// Whether each lease existed when it was last looked up.
    exists: BTreeMap<i64, bool>,
}

impl Leases {
    pub(super) fn new(policy: Policy, is_dry_run: bool) -> Self {
        Self { policy, is_dry_run, exists: BTreeMap::new() }
    }

    /// Returns the lease that the key gets, or 0.
    pub(super) fn of(&self, entry: &Entry) -> i64 {
        if self.policy == Policy::Drop { 0 } else { entry.lease }
    }

    /// Fails unless each lease exists or can be granted. `ttls` has the TTL of each lease in the file.
    pub(super) async fn check(&mut self, client: &Client, ttls: &BTreeMap<i64, i64>) -> Result<(), Failure> {
        for (&id, &ttl) in ttls {
            if self.policy == Policy::Drop || self.policy == Policy::Grant && ttl > 0 || self.exists(client, id).await?
            {
                continue;
            }
            let grant = if ttl > 0 { "To grant it again, add --leases=grant. " } else { "" };
            return Err(Failure::error(format!(
                "the file has keys with the lease {id:016x}, which does not exist. Nothing was written. {grant}To import \
                 such keys without a lease, add --leases=drop. To skip them, add --accept-skipped"
            )));
        }
        Ok(())
    }

    async fn exists(&mut self, client: &Client, id: i64) -> Result<bool, Status> {
        let exists = match self.exists.get(&id) {
            Some(exists) => *exists,
            None if id == 0 => true,
            None => client.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false }).await?.ttl >= 0,
        };
        self.exists.insert(id, exists);
        Ok(exists)
    }

    /// Grants the key's lease if the policy allows it, and returns whether the key can be written.
    pub(super) async fn provide(&mut self, client: &Client, entry: &Entry) -> Result<bool, Status> {
        let id = self.of(entry);
        let mut exists = self.exists(client, id).await?;
        if !exists && self.policy == Policy::Grant && entry.ttl > 0 {
            if !self.is_dry_run
                && let Err(status) = client.lease_grant(LeaseGrantRequest { ttl: entry.ttl, id }).await
                && !status.message().ends_with("lease already exists")
            {
                return Err(status);
            }
            exists = true;
        }
        self.exists.insert(id, exists);
        Ok(exists)
    }

    /// Forgets which leases exist, because one may have ended.
    pub(super) fn forget(&mut self) {
        self.exists.clear();
    }
}
