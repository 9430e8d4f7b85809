//! `lease`: the lease records in the log never shorten a lease's lifetime. This matters because the next leader relies
//! on them. Unlike responses to clients, the log also distinguishes leases that reuse an ID.

use std::collections::BTreeMap;

use quorate_core::command::Command;
use quorate_core::entry::Payload;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::raft::Raft;
use quorate_core::request::Lease;
use quorate_core::{LeaseId, LogIndex};

use crate::devices::time::{MILLI, Nanos};
use crate::oracles::lease::by_fastest_clock;
use crate::oracles::{Oracle, Verdict};

/// The leases that the log has granted and not ended.
#[derive(Debug, Default)]
pub(crate) struct Lifetimes(BTreeMap<LeaseId, Lifetime>);

#[derive(Clone, Copy, Debug)]
struct Lifetime {
    /// Its TTL after the grant was committed.
    until: Nanos,
    /// Since when it has had a checkpoint.
    checkpointed: Option<Nanos>,
}

impl Lifetimes {
    /// Checks the effect of a successful committed command on lease lifetimes.
    ///
    /// # Errors
    /// An expiry or a checkpoint ends a lease before its first TTL is over.
    pub(super) fn check_command(&mut self, now: Nanos, command: &Command) -> Verdict {
        match command {
            Command::LeaseGrant(lease) => {
                self.0.insert(lease.id, Lifetime { until: now + by_fastest_clock(lease.ttl), checkpointed: None });
            }
            Command::LeaseRevoke(id) => _ = self.0.remove(id),
            Command::LeaseExpire(ids) => {
                for id in ids {
                    self.0.remove(id).map_or(Ok(()), |lifetime| lifetime.check_end(*id, now))?;
                }
            }
            Command::LeaseCheckpoint(checkpoints) => {
                for (id, left) in checkpoints {
                    let Some(lifetime) = self.0.get_mut(id) else { continue };
                    lifetime.checkpointed = left.and(lifetime.checkpointed.or(Some(now)));
                    // Both times are rounded down to milliseconds.
                    left.map_or(Ok(()), |left| lifetime.check_end(*id, now + by_fastest_clock(left) + MILLI))?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Replaces all leases with those of a restore, which get their full TTL.
    pub(super) fn restart(&mut self, now: Nanos, leases: &[Lease]) {
        let lifetime = |lease: &Lease| Lifetime { until: now + by_fastest_clock(lease.ttl), checkpointed: None };
        self.0 = leases.iter().map(|lease| (lease.id, lifetime(lease))).collect();
    }

    /// Notes the checkpoints that a leader has cleared in committed entries after index `known`. A leader with a slow
    /// disk knows that an entry is committed before any member passes it to its applier, and so to this oracle.
    pub(crate) fn observe_leader(&mut self, raft: &Raft, known: LogIndex) {
        for entry in (known.0 + 1..=raft.status().commit.0).filter_map(|index| raft.entry(LogIndex(index))) {
            if let Payload::Command(bytes) = &entry.payload
                && let Ok(Proposal { operation: Operation::V3(Command::LeaseCheckpoint(checkpoints)), .. }) =
                    codec::decode(bytes.0.clone())
            {
                for (id, _) in checkpoints.into_iter().filter(|(_, left)| left.is_none()) {
                    self.0.entry(id).and_modify(|lifetime| lifetime.checkpointed = None);
                }
            }
        }
    }

    /// Checks a successful renewal that a client sent at time `sent`.
    ///
    /// # Errors
    /// The lease still has a checkpoint from before.
    pub(crate) fn check_renewal(&self, id: LeaseId, sent: Nanos) -> Verdict {
        let checkpointed = self.0.get(&id).and_then(|lifetime| lifetime.checkpointed);
        let Some(since) = checkpointed.filter(|since| *since < sent) else { return Ok(()) };
        Err(Oracle::Lease
            .violation(format!("lease {id} is renewed after {sent}, and has had a checkpoint since {since}")))
    }
}

impl Lifetime {
    fn check_end(self, id: LeaseId, end: Nanos) -> Verdict {
        if end >= self.until {
            return Ok(());
        }
        Err(Oracle::Lease
            .violation(format!("the log ends lease {id} at {end}, but had granted it until {}", self.until)))
    }
}
