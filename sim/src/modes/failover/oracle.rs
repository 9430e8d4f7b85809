//! The promises of the failover policy while a majority is healthy:
//!
//! - No write is applied twice.
//! - No client loses its lease.
//! - After the time for an election, every call succeeds, and every watch delivers acknowledged writes promptly.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_api::mvccpb::KeyValue;
use quorate_member::client::Kind;

use super::Counts;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::oracles::{Oracle, Verdict, Violation};

/// The time for the majority to elect a leader, with some split votes.
const ELECTION_TIME: Nanos = 8 * SECOND;
/// The longest delay of a watch event, which includes one move to another member.
const WATCH_DELAY_MAX: Nanos = 4 * SECOND;

pub(super) struct Promises {
    pub(super) counts: Counts,
    /// From this time on, the majority has a leader.
    settled: Nanos,
    /// The revision that wrote each value. Every write has a value of its own.
    written: BTreeMap<Bytes, i64>,
    /// When each revision was acknowledged.
    acknowledged: BTreeMap<i64, Nanos>,
}

impl Promises {
    /// `strikes` is the time of the faults.
    pub(super) fn new(strikes: Nanos) -> Self {
        let settled = strikes + ELECTION_TIME;
        Self { counts: Counts::default(), settled, written: BTreeMap::new(), acknowledged: BTreeMap::new() }
    }

    pub(super) fn observe_write(&mut self, now: Nanos, revision: i64) {
        self.acknowledged.insert(revision, now);
    }

    pub(super) fn check_event(&mut self, kv: &KeyValue) -> Verdict {
        let (first, now) = (*self.written.entry(kv.value.clone()).or_insert(kv.mod_revision), kv.mod_revision);
        require(first == now, || {
            Oracle::History.violation(format!("{:?} was written at revisions {first} and {now}", kv.value))
        })
    }

    pub(super) fn check_failed_call(&self, client: usize, kind: Kind, began: Nanos) -> Verdict {
        let text = || format!("client {client}: the {kind:?} that began at {} ms has failed", began / MILLI);
        require(began < self.settled, || Oracle::Progress.violation(text()))
    }

    /// Checks a watch that is waiting for the revision `next`.
    pub(super) fn check_watch(&self, client: usize, now: Nanos, next: i64) -> Verdict {
        let Some((revision, &at)) = self.acknowledged.range(next..).next() else { return Ok(()) };
        let text = || format!("client {client}: the watch lacks revision {revision} from {} ms", at / MILLI);
        require(now < at.max(self.settled) + WATCH_DELAY_MAX, || Oracle::Watch.violation(text()))
    }
}

/// Checks a lease that its holder considers valid until `expires`.
pub(super) fn check_lease(client: usize, now: Nanos, expires: Nanos) -> Verdict {
    require(now < expires, || {
        Oracle::Lease.violation(format!("client {client} has lost its lease at {} ms", now / MILLI))
    })
}

fn require(holds: bool, violation: impl FnOnce() -> Violation) -> Verdict {
    if holds { Ok(()) } else { Err(violation()) }
}
