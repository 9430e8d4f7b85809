//! `lease`: checks the lifetime of leases.
//! - A lease lives for at least its TTL after the last acknowledged renewal was *sent*, allowing for the maximum clock
//!   drift.
//! - During that time, no client gets a response that the lease does not exist.
//! - A keep-alive that reaches the leader in time keeps its lease (`lease/in_time.rs`).
//! - A revoked lease cannot be renewed.
//! - A restore ends all leases, but not early if their TTL is within its pause. Those of its backup get new IDs.
//! - Responses to `LeaseTimeToLive` are correct (`lease/time_to_live.rs`).
//! - A lease that is not renewed expires. `starvation.rs` checks this whenever a leader has made progress for a while.
//!   `Reference::check_leases_expired` checks it before and after the final power cut, which restarts the timers of all
//!   leases.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::store::LeaseChange;
use quorate_core::store::io::Applied;
use quorate_core::{LeaseId, LogIndex, Ttl};

use super::evidence::Clue;
use super::restored::Restored;
use super::{Oracle, Verdict, Violation};
use crate::devices::clock::DRIFT_PPM_MAX;
use crate::devices::time::{Nanos, SECOND};

mod in_time;
mod time_to_live;

pub(crate) use crate::plan::workload::client::is_reused;
use in_time::InTime;
pub(crate) use time_to_live::Requester;
use time_to_live::TimeToLive;

#[derive(Clone, Debug, Default)]
struct Lifetime {
    /// The guaranteed minimum expiry time: the TTL after the last acknowledged renewal was *sent*.
    until: Nanos,
    /// When the first member applied its end.
    ended: Option<Nanos>,
    /// The TTLs that it was granted. More than one only if clients chose the ID.
    granted: BTreeSet<Ttl>,
    /// When the first member applied the grant.
    since: Option<Nanos>,
    /// The latest expiry time on any leader's clock, given the renewals so far and no leader change.
    latest: Nanos,
}

/// All leases, as members and clients know them.
#[derive(Debug)]
pub(crate) struct Leases {
    /// The latest lifetime of each lease ID.
    lifetimes: BTreeMap<LeaseId, Lifetime>,
    /// Leases that may end at any time, since a client tried to revoke them or to grant the same ID again.
    may_end_early: BTreeSet<LeaseId>,
    /// When the revocation was answered, or when a restore was committed.
    revoked: BTreeMap<LeaseId, Nanos>,
    /// The entry of the latest restore.
    restored_at: LogIndex,
    /// The leases that a restore has ended.
    ended_by_restore: BTreeSet<LeaseId>,
    /// The number of leases that expired.
    pub expired: u64,
    time_to_live: TimeToLive,
    in_time: InTime,
}

impl Leases {
    /// For a cluster with this election timeout: a new leader extends all leases by it.
    #[must_use]
    pub(crate) fn new(election: Nanos) -> Self {
        Self {
            lifetimes: BTreeMap::new(),
            may_end_early: BTreeSet::new(),
            revoked: BTreeMap::new(),
            restored_at: LogIndex(0),
            ended_by_restore: BTreeSet::new(),
            expired: 0,
            time_to_live: TimeToLive::new(election),
            in_time: InTime::default(),
        }
    }

    /// A client is about to request that the lease is revoked, or that this ID is granted.
    pub(crate) fn allow_early_end(&mut self, id: LeaseId) {
        self.may_end_early.insert(id);
    }

    /// Checks the TTL in the response to a grant or keep-alive that was sent at `sent`.
    ///
    /// # Errors
    /// It was revoked before, was granted another TTL, or ended before that time.
    pub(crate) fn check_ttl_reply(&mut self, id: LeaseId, ttl: Ttl, sent: Nanos) -> Verdict {
        if let Some(revoked) = self.revoked.get(&id)
            && *revoked < sent
            && !is_reused(id)
        {
            let text = format!("lease {id} was renewed at {sent} although its revocation was answered at {revoked}");
            return Err(Oracle::Lease.violation(text).involving([Clue::Lease(id)]));
        }
        let lifetime = self.lifetimes.entry(id).or_default();
        if !lifetime.granted.is_empty() && !lifetime.granted.contains(&ttl) {
            let text =
                format!("lease {id} is reported with a TTL of {ttl} s, but was granted for {:?}", lifetime.granted);
            return Err(Oracle::Lease.violation(text).involving([Clue::Lease(id)]));
        }
        lifetime.until = lifetime.until.max(sent + by_fastest_clock(ttl));
        self.check_end(id)
    }

    /// Checks a holder that relies on the lease `until` this time.
    ///
    /// # Errors
    /// The lease has ended before that time. If it does so later, [`Leases::check_change`] fails.
    pub(crate) fn check_holder(&mut self, id: LeaseId, until: Nanos) -> Verdict {
        let lifetime = self.lifetimes.entry(id).or_default();
        lifetime.until = lifetime.until.max(until);
        self.check_end(id)
    }

    /// The revocation of the lease was answered.
    pub(crate) fn observe_revocation(&mut self, id: LeaseId, now: Nanos) {
        self.revoked.insert(id, now);
    }

    /// Replaces all leases with those of a restore that has just been committed. `reference/lifetimes.rs` checks that the new
    /// ones get their full TTL.
    ///
    /// # Errors
    /// A lease whose TTL is within the pause was still guaranteed to live, or the former owner of a lease can renew it.
    pub(super) fn check_restore(&mut self, now: Nanos, restored: &Restored) -> Verdict {
        let Restored { index, backup, old_leases, pause, .. } = restored;
        self.restored_at = *index;
        // No member may have applied the latest grants and expiries yet.
        let unended =
            self.lifetimes.iter().filter(|(_, it)| it.since.is_some() && it.ended.is_none()).map(|(id, _)| *id);
        for id in Vec::from_iter(unended.chain(old_leases.keys().copied())) {
            self.lifetimes.entry(id).or_default().ended = Some(now);
            self.revoked.insert(id, now);
            self.ended_by_restore.insert(id);
            // Exemption: a holder whose TTL exceeds the pause of a restore may overlap with its successor.
            if old_leases.get(&id).is_some_and(|ttl| nanos(*ttl) > *pause) {
                self.may_end_early.insert(id);
            }
            self.check_end(id)?;
        }
        for lease in &backup.leases {
            let lifetime = Lifetime { granted: [lease.ttl].into(), since: Some(now), ..Lifetime::default() };
            if self.lifetimes.insert(lease.id, lifetime).is_some() {
                return Err(Oracle::Lease.violation(format!("a restore gives lease {} back to its owner", lease.id)));
            }
        }
        Ok(())
    }

    /// Whether a restore has ended the lease. Its keys may have returned, under another lease.
    pub(crate) fn was_ended_by_restore(&self, id: LeaseId) -> bool {
        self.ended_by_restore.contains(&id)
    }

    /// Checks the lease changes in a batch that a member has applied. A restore has overruled those before it.
    ///
    /// # Errors
    /// A lease ended early.
    pub(crate) fn check_applied(&mut self, applied: &Applied, now: Nanos) -> Verdict {
        for change in &applied.leases {
            match change {
                _ if applied.index > self.restored_at => self.check_change(change, now)?,
                LeaseChange::Granted(lease) => {
                    _ = self.lifetimes.entry(lease.id).or_default().granted.insert(lease.ttl)
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Checks a lease change that a member has applied.
    ///
    /// # Errors
    /// The lease ended early.
    pub(crate) fn check_change(&mut self, change: &LeaseChange, now: Nanos) -> Verdict {
        match change {
            LeaseChange::Granted(lease) => {
                let lifetime = self.lifetimes.entry(lease.id).or_default();
                lifetime.granted.insert(lease.ttl);
                lifetime.since.get_or_insert(now);
                Ok(())
            }
            LeaseChange::Revoked(id) => {
                let lifetime = self.lifetimes.entry(*id).or_default();
                if lifetime.ended.is_none() {
                    lifetime.ended = Some(now);
                    self.expired += u64::from(!self.may_end_early.contains(id));
                }
                self.check_end(*id)
            }
            LeaseChange::Checkpointed(..) | LeaseChange::ExpiryRefused(_) => Ok(()),
        }
    }

    /// Whether the lease must be alive at `now`, according to what clients were told.
    #[must_use]
    pub(crate) fn is_surely_alive(&self, id: LeaseId, now: Nanos) -> bool {
        !self.may_end_early.contains(&id) && self.lifetimes.get(&id).is_some_and(|lifetime| now < lifetime.until)
    }

    /// Checks a response at time `now` that reports the lease as missing.
    ///
    /// # Errors
    /// The lease was still guaranteed to be alive.
    pub(crate) fn check_missing(&self, id: LeaseId, now: Nanos) -> Verdict {
        if !self.is_surely_alive(id, now) {
            return Ok(());
        }
        let until = self.lifetimes[&id].until;
        let text = format!(
            "a client is told at {now} that lease {id} does not exist, but it was guaranteed to live until {until}"
        );
        Err(Oracle::Lease.violation(text).involving([Clue::Lease(id)]))
    }

    /// Returns whether all leases have ended. This covers only leases whose IDs are not reused.
    ///
    /// # Errors
    /// By any leader's clock, one of them has expired more than `slack` ago.
    pub(crate) fn check_all_ended(&self, now: Nanos, slack: Nanos) -> Result<bool, Violation> {
        let mut all_ended = true;
        for (id, lifetime) in &self.lifetimes {
            if is_reused(*id) || lifetime.since.is_none() || lifetime.ended.is_some() {
                continue;
            }
            all_ended = false;
            // A follower may apply the grant before the leader does, whose clock starts only then.
            let latest = self.expires_by(*id, lifetime, now).max(lifetime.since.unwrap_or(0));
            if latest + slack < now {
                let text =
                    format!("lease {id} is alive at {now}, but must have expired by {latest}, even with clock drift");
                return Err(Oracle::Lease.suspicion(text).involving([Clue::Lease(*id)]));
            }
        }
        Ok(all_ended)
    }

    /// Whether the lease had ended permanently before this time.
    #[must_use]
    pub(crate) fn has_ended_before(&self, id: LeaseId, before: Nanos) -> bool {
        let ended = self.lifetimes.get(&id).and_then(|lifetime| lifetime.ended);
        !is_reused(id) && ended.is_some_and(|ended| ended < before)
    }

    /// Forgets the leases that had ended before this time: no response names them any more.
    pub(crate) fn prune(&mut self, before: Nanos) {
        let mut gone: Vec<LeaseId> = self.lifetimes.keys().copied().collect();
        gone.retain(|id| self.has_ended_before(*id, before));
        for id in gone {
            self.lifetimes.remove(&id);
            self.may_end_early.remove(&id);
            self.revoked.remove(&id);
            self.ended_by_restore.remove(&id);
        }
        self.time_to_live.prune(&self.lifetimes);
    }

    fn check_end(&self, id: LeaseId) -> Verdict {
        let Lifetime { ended, until, .. } = self.lifetimes[&id];
        let is_early = ended.is_some_and(|ended| ended < until) && !self.may_end_early.contains(&id);
        if !is_early {
            return Ok(());
        }
        Err(Oracle::Lease
            .violation(format!("lease {id} ended at {ended:?}, but it was guaranteed to live until {until}"))
            .involving([Clue::Lease(id)]))
    }
}

/// The least true time that a TTL takes on any member's clock, rounded down to milliseconds.
pub(super) fn by_fastest_clock(ttl: Ttl) -> Nanos {
    nanos(ttl) / (1_000_000 + DRIFT_PPM_MAX as u64) * 1_000_000
}

fn nanos(ttl: Ttl) -> Nanos {
    u64::try_from(ttl.0).expect("granted TTLs are positive") * SECOND
}

#[cfg(test)]
mod tests {
    use quorate_core::request::Lease;

    use super::*;

    const ID: LeaseId = LeaseId(5_000);

    #[test]
    fn an_early_end_is_a_violation_whether_the_end_or_the_promise_is_known_first() {
        let mut leases = Leases::new(SECOND);
        leases.check_ttl_reply(ID, Ttl(10), SECOND).unwrap();
        assert!(leases.check_change(&LeaseChange::Revoked(ID), 10 * SECOND).is_err());
        let mut leases = Leases::new(SECOND);
        leases.check_change(&LeaseChange::Revoked(ID), 10 * SECOND).unwrap();
        assert!(leases.check_ttl_reply(ID, Ttl(10), SECOND).is_err());
        let mut leases = Leases::new(SECOND);
        leases.check_ttl_reply(ID, Ttl(10), SECOND).unwrap();
        leases.check_change(&LeaseChange::Revoked(ID), 11 * SECOND).unwrap();
    }

    #[test]
    fn a_holder_must_give_its_lease_up_before_that_ends() {
        for (until, is_in_time) in [(10 * SECOND, true), (12 * SECOND, false)] {
            let mut leases = Leases::new(SECOND);
            leases.check_holder(ID, until).unwrap();
            assert_eq!(leases.check_change(&LeaseChange::Revoked(ID), 11 * SECOND).is_ok(), is_in_time);
        }
    }

    #[test]
    fn a_client_must_not_be_told_that_a_living_lease_does_not_exist() {
        let mut leases = Leases::new(SECOND);
        leases.check_ttl_reply(ID, Ttl(10), SECOND).unwrap();
        assert!(leases.check_missing(ID, 10 * SECOND).is_err());
        leases.check_missing(ID, 11 * SECOND).unwrap();
        leases.allow_early_end(ID);
        leases.check_missing(ID, 10 * SECOND).unwrap();
    }

    #[test]
    fn a_lease_must_end_once_it_has_expired_by_every_clock() {
        let mut leases = Leases::new(SECOND);
        assert_eq!(leases.check_all_ended(0, SECOND), Ok(true));
        leases.check_change(&LeaseChange::Granted(Lease { id: ID, ttl: Ttl(10) }), 0).unwrap();
        leases.observe_renewal(0, Requester::Client { client: 0, call: 1 }, ID);
        leases.observe_renewal_reply(SECOND, 0, &Requester::Client { client: 0, call: 1 });
        assert_eq!(leases.check_all_ended(12 * SECOND, SECOND), Ok(false));
        assert!(leases.check_all_ended(13 * SECOND, SECOND).is_err());
        leases.check_change(&LeaseChange::Revoked(ID), 13 * SECOND).unwrap();
        assert_eq!(leases.check_all_ended(13 * SECOND, SECOND), Ok(true));
    }

    #[test]
    fn a_renewal_after_an_answered_revocation_is_a_violation() {
        let mut leases = Leases::new(SECOND);
        leases.check_ttl_reply(ID, Ttl(10), 0).unwrap();
        leases.allow_early_end(ID);
        leases.check_change(&LeaseChange::Revoked(ID), 1).unwrap();
        leases.observe_revocation(ID, 2);
        leases.check_ttl_reply(ID, Ttl(10), 1).unwrap();
        assert!(leases.check_ttl_reply(ID, Ttl(10), 3).is_err());
    }
}
