//! The promises of the failover policy of `quoratectl` and the proxies.
//!
//! Under any faults, no write is applied twice, and a holder gives its lease up before that expires. While a majority is
//! healthy:
//! - No client loses its lease.
//! - After the time for an election, every call succeeds, and every watch delivers acknowledged writes promptly. Only a
//!   member that is overloaded may refuse a write.
//!
//! The oracles of the history, the leases and the watches check these clients like any others.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_api::mvccpb::KeyValue;
use quorate_core::{Revision, Ttl};
use quorate_member::client::Kind;

use super::{Oracle, Verdict, Violation};
use crate::devices::time::{MILLI, Nanos, SECOND};

/// The TTL of the clients' leases.
pub(crate) const TTL: Ttl = Ttl(15);
/// The time from when a renewal is due until its holder gives up. It is enough for an election with some split votes.
const RENEWAL_TIME: Nanos = TTL.0.unsigned_abs() * SECOND / 100 * 85;
/// The time for the majority to elect a leader, with some split votes.
const ELECTION_TIME: Nanos = 8 * SECOND;
/// The longest delay of a watch event, which includes one move to another member.
const WATCH_DELAY_MAX: Nanos = 4 * SECOND;
/// The clients' writes are smaller than this when they are encoded.
pub(super) const WRITE_BYTES_MAX: usize = 100;
/// The number of latest writes that the oracle remembers.
const WRITES_MAX: usize = 4_096;

/// The writes of the failover clients, and the times from which these clients must make progress.
#[derive(Debug, Default)]
pub(crate) struct Failover {
    /// Calls that begin from this time on must succeed.
    calls_from: Option<Nanos>,
    /// Leases whose renewal becomes due from this time on must be kept.
    leases_from: Option<Nanos>,
    /// The revision that wrote each value. Every write has a value of its own, and later values sort higher.
    written: BTreeMap<Bytes, i64>,
    /// When each revision was acknowledged.
    acknowledged: BTreeMap<Revision, Nanos>,
    /// The end of each member's latest overload, or `Nanos::MAX` while it lasts.
    overloaded_until: BTreeMap<usize, Nanos>,
}

impl Failover {
    /// Requires progress after the time for an election, or ends that requirement if `now` is `None`.
    pub(crate) fn require_progress(&mut self, now: Option<Nanos>) {
        (self.calls_from, self.leases_from) = (now.map(|now| now + ELECTION_TIME), now);
    }

    /// Allows calls to fail for the time of an election. Leases must survive that time.
    pub(crate) fn observe_minority_fault(&mut self, now: Nanos) {
        self.calls_from = self.calls_from.map(|_| now + ELECTION_TIME);
    }

    /// Records whether `member` has too many entries to apply or to commit after a turn.
    pub(crate) fn observe_load(&mut self, now: Nanos, member: usize, is_overloaded: bool) {
        if is_overloaded {
            self.overloaded_until.insert(member, Nanos::MAX);
        } else if let Some(until) = self.overloaded_until.get_mut(&member) {
            *until = now.min(*until);
        }
    }

    /// Returns whether `member` was entitled to refuse a call that began at `began` with `too many requests`.
    ///
    /// Exemption: a failover client's write is refused while its member has too many entries to apply or to commit.
    pub(crate) fn was_overloaded(&self, member: usize, began: Nanos) -> bool {
        self.overloaded_until.get(&member).is_some_and(|until| *until >= began)
    }

    pub(crate) fn observe_write(&mut self, now: Nanos, revision: Revision) {
        self.acknowledged.insert(revision, now);
        if self.acknowledged.len() > WRITES_MAX {
            self.acknowledged.pop_first();
        }
    }

    /// Checks that a value that a watch reports was written only once.
    pub(crate) fn check_put(&mut self, kv: &KeyValue) -> Verdict {
        let (first, latest) = (*self.written.entry(kv.value.clone()).or_insert(kv.mod_revision), kv.mod_revision);
        if self.written.len() > WRITES_MAX {
            self.written.pop_first();
        }
        if first == latest {
            return Ok(());
        }
        Err(Oracle::History.violation(format!("{:?} was written at revisions {first} and {latest}", kv.value)))
    }

    /// Checks that the call that began at `began` was allowed to fail.
    pub(crate) fn check_failed_call(&self, client: usize, kind: Kind, began: Nanos) -> Verdict {
        if self.calls_from.is_none_or(|from| began < from) {
            return Ok(());
        }
        let text = format!("failover client {client}: the {kind:?} that began at {} ms has failed", began / MILLI);
        Err(Oracle::Progress.suspicion(text))
    }

    /// Checks that a client was allowed to lose a lease that it considered valid until `expires`.
    pub(crate) fn check_lost_lease(&self, client: usize, now: Nanos, expires: Nanos) -> Verdict {
        if self.leases_from.is_none_or(|from| expires < from + RENEWAL_TIME) {
            return Ok(());
        }
        Err(Oracle::Lease.suspicion(format!("failover client {client} has lost its lease at {} ms", now / MILLI)))
    }

    /// Checks a watch that is waiting for the revision `next`. Returns whether it has delivered all acknowledged writes.
    /// `stepped_at` is the latest step of a catch-up of watchers on a member that the watch was using.
    ///
    /// Exemption: a watch event can take longer than 4 s while its member reads past events for watchers that are
    /// behind.
    pub(crate) fn check_watch(
        &self,
        client: usize,
        now: Nanos,
        next: Revision,
        stepped_at: Nanos,
    ) -> Result<bool, Violation> {
        let Some((revision, &at)) = self.acknowledged.range(next..).next() else { return Ok(true) };
        if self.calls_from.is_none_or(|from| now < at.max(from).max(stepped_at) + WATCH_DELAY_MAX) {
            return Ok(false);
        }
        let text = format!("failover client {client}: the watch lacks revision {revision} from {} ms", at / MILLI);
        Err(Oracle::Watch.suspicion(text))
    }
}
