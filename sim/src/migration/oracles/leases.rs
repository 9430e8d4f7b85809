//! No lease ends before its TTL has passed since a grant or a renewal that was acknowledged. (Invariant 7)
//!
//! An etcd leader renews a lease without asking a quorum, so a renewal by a deposed etcd promises nothing.

use std::collections::BTreeMap;

use quorate_core::store::LeaseChange;
use quorate_core::{LeaseId, Ttl};

use crate::devices::clock::DRIFT_PPM_MAX;
use crate::oracles::{Oracle, Verdict};
use crate::time::{MILLI, Nanos};

/// The leases of a run. No ID is granted twice.
#[derive(Default)]
pub(crate) struct Leases(BTreeMap<LeaseId, Lease>);

#[derive(Default)]
struct Lease {
    /// The time until which clients may rely on the lease.
    promised: Nanos,
    /// The time at which a member first applied or reported its end.
    ended: Option<Nanos>,
    /// Whether a client has asked to revoke it.
    is_given_up: bool,
    /// The last time at which a deposed etcd renewed it.
    renewed_in_vain: Option<Nanos>,
}

impl Leases {
    pub(crate) fn given_up(&mut self, id: LeaseId) {
        self.0.entry(id).or_default().is_given_up = true;
    }

    pub(crate) fn renewed_by_deposed_etcd(&mut self, id: LeaseId, now: Nanos) {
        self.0.entry(id).or_default().renewed_in_vain = Some(now);
    }

    /// Checks the acknowledgement of a grant or a renewal that was sent at the time `sent`.
    pub(crate) fn acknowledged(&mut self, id: LeaseId, sent: Nanos, ttl: Ttl) -> Verdict {
        let lease = self.0.entry(id).or_default();
        if lease.renewed_in_vain.is_none_or(|at| at < sent) {
            // The leader's clock may run fast.
            lease.promised = lease.promised.max(sent + ttl.0 as u64 * 1000 * (1_000_000 - DRIFT_PPM_MAX as u64));
        }
        lease.check(id)
    }

    /// Checks a lease that a member has removed, or has reported as expired.
    pub(crate) fn check_end(&mut self, id: LeaseId, now: Nanos) -> Verdict {
        let lease = self.0.entry(id).or_default();
        lease.ended.get_or_insert(now);
        lease.check(id)
    }

    /// Checks the changes that a member has applied.
    pub(crate) fn check_changes(&mut self, now: Nanos, changes: &[LeaseChange]) -> Verdict {
        for change in changes {
            if let LeaseChange::Revoked(id) = change {
                self.check_end(*id, now)?;
            }
        }
        Ok(())
    }
}

impl Lease {
    fn check(&self, id: LeaseId) -> Verdict {
        match self.ended.filter(|ended| *ended < self.promised && !self.is_given_up) {
            Some(ended) => {
                Err(Oracle::Lease.violation(format!("lease {id} ends {} ms early", (self.promised - ended) / MILLI)))
            }
            None => Ok(()),
        }
    }
}
