//! A sequential model of etcd's KV, txn and lease API. It is deliberately naive, and predicts every field of every
//! response.

use std::collections::BTreeMap;

use quorate_core::command::{Command, Outcome};
use quorate_core::error::Error;
use quorate_core::request::{Lease, PutRequest, RangeRequest, RangeResult, TxnRequest, TxnResult};
use quorate_core::{LeaseId, Revision, Ttl};

use crate::history::Backup;

mod jumps;
mod kv;
mod range;
mod txn;

pub use kv::{Change, Kv};

/// The longest time to live of a lease in seconds. (etcd: MaxLeaseTTL)
pub const TTL_MAX: Ttl = Ttl(9_000_000_000);

/// A store that executes one request at a time.
///
/// Requests must be well-formed, because the model does not repeat the validation that a server performs before
/// consensus. It also has no quotas or alarms.
#[derive(Clone, Debug)]
pub struct Model {
    kv: Kv,
    /// The oldest readable revision, or -1 before the first compaction.
    compacted: Revision,
    leases: BTreeMap<LeaseId, Ttl>,
    /// The minimum TTL. A shorter requested TTL is raised to this value.
    ttl_min: Ttl,
}

impl Default for Model {
    fn default() -> Self {
        Self::new(Ttl(0))
    }
}

impl Model {
    /// Returns an empty store at revision 1, whose leases live for at least `ttl_min`.
    #[must_use]
    pub fn new(ttl_min: Ttl) -> Self {
        Self { kv: Kv::default(), compacted: Revision(-1), leases: BTreeMap::new(), ttl_min }
    }

    /// Returns the current revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.kv.revision()
    }

    /// Returns the oldest readable revision, or -1 before the first compaction.
    #[must_use]
    pub fn compacted(&self) -> Revision {
        self.compacted
    }

    /// Returns the keys and their history.
    #[must_use]
    pub fn kv(&self) -> &Kv {
        &self.kv
    }

    /// Returns all leases with their granted TTL.
    #[must_use]
    pub fn leases(&self) -> &BTreeMap<LeaseId, Ttl> {
        &self.leases
    }

    /// Applies `command`.
    ///
    /// # Errors
    /// Returns the error with which etcd refuses the request. The model is then unchanged.
    pub fn apply(&mut self, command: &Command) -> Result<Outcome, Error> {
        Ok(match command {
            Command::Put(request) => {
                self.check_lease(request)?;
                self.kv.check_put(request, self.revision())?;
                Outcome::Put(self.kv.put(request))
            }
            Command::DeleteRange(request) => Outcome::DeleteRange(self.kv.delete_range(request)),
            Command::Txn(request) => {
                self.check_txn(request)?;
                Outcome::Txn(self.kv.txn(request))
            }
            Command::Compact { revision } => Outcome::Compact(self.compact(*revision)?),
            Command::LeaseGrant(lease) => Outcome::LeaseGrant(self.grant(*lease)?, self.revision()),
            Command::LeaseRevoke(id) => {
                self.leases.remove(id).ok_or(Error::LeaseNotFound)?;
                self.kv.delete_attached(*id);
                Outcome::LeaseRevoke(self.revision())
            }
            Command::LeaseExpire(ids) => {
                for id in ids {
                    if self.leases.remove(id).is_some() {
                        self.kv.delete_attached(*id);
                    }
                }
                Outcome::Done
            }
            Command::Downgrade(_) => Outcome::Done,
            Command::RaiseAlarm(_) | Command::ClearAlarm(_) => Outcome::Alarms(Vec::new()),
            // The model has no users, roles and members.
            Command::LeaseCheckpoint(_)
            | Command::Publish(_)
            | Command::RaiseFeatureLevel(_)
            | Command::Auth(_)
            | Command::Members(_) => Outcome::Done,
        })
    }

    /// Replaces all keys and leases at `revision`, and compacts the history before it.
    ///
    /// # Panics
    /// Panics unless `revision` is above the current revision.
    pub fn restore(&mut self, backup: &Backup, revision: Revision) {
        self.kv.restore(&backup.keys, revision);
        self.leases = backup.leases.iter().map(|lease| (lease.id, lease.ttl)).collect();
        self.compacted = revision;
        self.kv.compact(revision);
    }

    /// Reads a range.
    ///
    /// # Errors
    /// Returns [`Error::FutureRevision`] or [`Error::Compacted`] if the revision cannot be read.
    pub fn range(&self, request: &RangeRequest) -> Result<RangeResult, Error> {
        self.kv.check_range(request, self.revision(), self.compacted)?;
        Ok(self.kv.range(request, self.revision()))
    }

    /// Executes a read-only txn, as members do from their own state.
    ///
    /// # Errors
    /// Returns the error of a range in the txn.
    pub fn read(&self, request: &TxnRequest) -> Result<TxnResult, Error> {
        self.check_txn(request)?;
        Ok(self.kv.read(request, self.revision()))
    }

    /// Discards the changes of the revisions before `oldest`, so that [`Kv::changes`] is empty for them.
    pub fn discard_before(&mut self, oldest: Revision) {
        self.kv.discard_before(oldest);
    }

    fn check_lease(&self, request: &PutRequest) -> Result<(), Error> {
        match request.lease {
            Some(id) if !self.leases.contains_key(&id) => Err(Error::LeaseNotFound),
            _ => Ok(()),
        }
    }

    fn check_txn(&self, request: &TxnRequest) -> Result<(), Error> {
        self.kv.check_txn(request, self.revision(), self.compacted, &|id| self.leases.contains_key(&id))
    }

    fn compact(&mut self, revision: Revision) -> Result<Revision, Error> {
        if revision <= self.compacted {
            return Err(Error::Compacted { oldest: self.compacted });
        }
        if revision > self.revision() {
            return Err(Error::FutureRevision);
        }
        self.compacted = revision;
        self.kv.compact(revision);
        Ok(self.revision())
    }

    fn grant(&mut self, lease: Lease) -> Result<Lease, Error> {
        if lease.ttl > TTL_MAX {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.leases.contains_key(&lease.id) {
            return Err(Error::LeaseExists);
        }
        let granted = Lease { id: lease.id, ttl: lease.ttl.max(self.ttl_min) };
        self.leases.insert(granted.id, granted.ttl);
        Ok(granted)
    }
}
