//! Decides what happens to the leases of imported keys.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use quorate_api::etcdserverpb::LeaseGrantRequest;
use quorate_core::error::Error;
use quorate_member::status::Reason;
use tonic::Status;

use super::Entry;
use super::step::Step;
use crate::client::{Client, overlapping};
use crate::failure::Failure;

/// The value of `--leases`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Policy {
    /// Does not write a key whose lease is missing. Without the lease, a lock or a registration would stay forever.
    Keep,
    /// Creates a missing lease. It gets its old ID, so that a second run finds it.
    Grant,
    Drop,
    /// Leaves out keys with a lease. It is the default with `--prune`, because a lock or a registration is no configuration.
    Omit,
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
    /// Whether each lease existed when it was last looked up.
    exists: Mutex<BTreeMap<i64, bool>>,
}

impl Leases {
    pub(super) fn new(policy: Policy) -> Self {
        Self { policy, exists: Mutex::default() }
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<i64, bool>> {
        self.exists.lock().expect("no holder panics")
    }

    /// Whether keys can be written with the lease `id`, according to the last look-up.
    fn exists(&self, id: i64) -> bool {
        id == 0 || self.known().get(&id) == Some(&true)
    }

    /// Whether the lease that `entry` needs exists or can be granted, according to the last look-up.
    pub(super) fn is_available(&self, entry: &Entry) -> bool {
        self.exists(self.of(entry)) || self.policy == Policy::Grant && entry.ttl > 0
    }

    /// Whether `entry` is left out because of its lease.
    pub(super) fn omits(&self, entry: &Entry) -> bool {
        self.policy == Policy::Omit && entry.lease != 0
    }

    /// Returns the lease that the key gets, or 0.
    pub(super) fn of(&self, entry: &Entry) -> i64 {
        if self.policy == Policy::Drop { 0 } else { entry.lease }
    }

    /// Fails unless each lease exists or can be granted. `ttls` has the TTL of each lease in the file.
    pub(super) async fn check(&self, client: &Client, ttls: &BTreeMap<i64, i64>) -> Result<(), Failure> {
        let must_exist = |ttl: i64| self.policy == Policy::Keep || self.policy == Policy::Grant && ttl == 0;
        let needed = Vec::from_iter(ttls.iter().filter(|(_, ttl)| must_exist(**ttl)).map(|(id, _)| *id));
        self.look_up(client, needed.clone()).await?;
        let Some(id) = needed.into_iter().find(|id| !self.exists(*id)) else { return Ok(()) };
        let grant = if ttls[&id] > 0 { "To grant it again, add --leases=grant. " } else { "" };
        Err(Failure::error(format!(
            "the file has keys with the lease {id:016x}, which does not exist. Nothing was written. {grant}To import \
             such keys without a lease, add --leases=drop. To skip them, add --accept-skipped"
        )))
    }

    /// Finds out which of the leases `ids` exist, unless that is known.
    async fn look_up(&self, client: &Client, mut ids: Vec<i64>) -> Result<(), Status> {
        ids.retain(|id| !self.known().contains_key(id));
        for (id, lease) in client.lease_ttls(ids).await? {
            // A concurrent batch may have granted the lease since.
            self.known().entry(id).or_insert(lease.ttl >= 0);
        }
        Ok(())
    }

    /// Looks up the leases of `steps`.
    pub(super) async fn look_up_for(&self, client: &Client, steps: &[Step]) -> Result<(), Status> {
        let ids = Vec::from_iter(self.ttls(steps).into_keys());
        self.look_up(client, ids).await
    }

    /// Returns the ID of each lease that `steps` need, and its TTL.
    fn ttls(&self, steps: &[Step]) -> BTreeMap<i64, i64> {
        let mut ttls = BTreeMap::new();
        for entry in steps.iter().map(|step| &step.entry).filter(|entry| self.of(entry) != 0 && !self.omits(entry)) {
            ttls.entry(entry.lease).and_modify(|ttl| *ttl = entry.ttl.max(*ttl)).or_insert(entry.ttl);
        }
        ttls
    }

    /// Grants the missing leases of `steps`, if the policy allows it.
    pub(super) async fn provide(&self, client: &Client, steps: &[Step]) -> Result<(), Status> {
        let mut ttls = self.ttls(steps);
        ttls.retain(|id, ttl| self.policy == Policy::Grant && *ttl > 0 && !self.exists(*id));
        let grant = |(id, ttl)| async move {
            if let Err(status) = client.lease_grant(LeaseGrantRequest { ttl, id }).await
                && Reason::within(status.message()) != Error::LeaseExists
            {
                return Err(status);
            }
            self.known().insert(id, true);
            Ok(())
        };
        overlapping(Vec::from_iter(ttls), grant).await.map(drop)
    }

    /// Forgets which leases exist, because one may have ended.
    pub(super) fn forget(&self) {
        self.known().clear();
    }
}
