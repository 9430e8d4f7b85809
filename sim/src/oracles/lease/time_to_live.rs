//! Checks responses to `LeaseTimeToLive`:
//! - The lease existed, or did not exist, as reported at some time during the call.
//! - The granted TTL matches the grant.
//! - The remaining TTL is possible on some leader's clock, allowing for the maximum drift.
//! - The keys are those attached to the lease at the response's revision. That revision is at least as new as any
//!   revision that a client had seen before the request was sent.
//!
//! The remaining TTL counts from the last grant, renewal or leader change. A new leader may give a lease its full TTL
//! plus an election timeout. The remaining TTL therefore has two bounds:
//! - The lower bound counts from the sending of the last renewal that was acknowledged before this request was sent.
//! - The upper bound counts from the last renewal that may have taken effect. A renewal from a client or another member
//!   may take effect at any time until the leader replies to it.
//!
//! This file ignores lease checkpoints. Mutant K03, which also ignores them, is detected because its leases never
//! expire.
//!
//! Clients reuse the lease IDs that they choose themselves. For those IDs, the oracle cannot tell which lease a
//! response refers to.

use std::collections::BTreeMap;

use quorate_api::etcdserverpb as pb;
use quorate_core::request::KeyRange;
use quorate_core::store::LeaseChange;
use quorate_core::store::io::Applied;
use quorate_core::{Blob, BootId, LeaseId, NodeId, Revision, Term, Ttl};
use quorate_jepsen::model::Kv;

use super::{Leases, Lifetime, is_reused, nanos};
use crate::devices::clock::DRIFT_PPM_MAX;
use crate::devices::time::{MICRO, Nanos, SECOND};
use crate::env::member::CallId;
use crate::oracles::{Class, Oracle, Violation};

/// How much longer a lease may live if its revocation was refused. (`core/src/replica/lease_expiry.rs`)
const REFUSED_RETRY: Nanos = 5 * SECOND;

const MILLION: u128 = 1_000_000;
const DRIFT: u128 = DRIFT_PPM_MAX.unsigned_abs() as u128;

/// The sender of a lease renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Requester {
    /// A client.
    Client {
        /// Its number.
        client: usize,
        /// The number of its call.
        call: u64,
    },
    /// Another member, for one of its clients. It may send the same request more than once.
    Member {
        /// The member.
        id: NodeId,
        /// The boot ID of its process.
        boot_id: BootId,
        /// Its ID for the request.
        request_id: u64,
    },
}

impl Requester {
    /// The client of this call.
    #[must_use]
    pub(crate) fn of(CallId { client, call }: CallId) -> Self {
        Self::Client { client, call }
    }
}

/// An event that changes a leader's lease timers at its next turn.
#[derive(Clone, Copy, Debug)]
enum ClockEvent {
    /// The member becomes leader and starts the clocks of all leases.
    TakeOver,
    /// The lease has this much time from then on.
    Restart(LeaseId, Nanos),
}

/// A request that was not answered yet.
#[derive(Clone, Copy, Debug)]
struct Request {
    id: LeaseId,
    sent: Nanos,
    /// The lease's guaranteed minimum expiry time when the request was sent.
    until: Nanos,
    /// The newest revision that any client had seen when it was sent.
    seen: Revision,
}

/// Tracks the bounds on the remaining TTL that a leader may report.
#[derive(Debug)]
pub(super) struct TimeToLive {
    /// How much longer than its TTL a lease may live when a leader takes over.
    grace: Nanos,
    /// Renewals that were requested of a member and not answered yet, and how often each was requested.
    renewals: BTreeMap<(usize, Requester), (LeaseId, u64)>,
    clock_events: Vec<(usize, ClockEvent)>,
    /// The last term in which each member took over.
    terms: BTreeMap<usize, Term>,
    /// When a member last took over.
    last_take_over: Option<Nanos>,
    requests: BTreeMap<(usize, u64), Request>,
    /// The keys of leases in responses that were not checked yet, with the revision of the response.
    keys: Vec<(LeaseId, Revision, Vec<Blob>)>,
}

impl TimeToLive {
    pub(super) fn new(grace: Nanos) -> Self {
        Self {
            grace,
            renewals: BTreeMap::new(),
            clock_events: Vec::new(),
            terms: BTreeMap::new(),
            last_take_over: None,
            requests: BTreeMap::new(),
            keys: Vec::new(),
        }
    }

    /// Forgets unanswered renewals of leases that are forgotten.
    pub(super) fn prune(&mut self, lifetimes: &BTreeMap<LeaseId, Lifetime>) {
        self.renewals.retain(|_, (id, _)| lifetimes.contains_key(id));
    }
}

impl Lifetime {
    /// A renewal may have taken effect at `now`.
    fn renewed(&mut self, now: Nanos) {
        self.latest = self.latest.max(now + by_slowest_clock(self.ttl_max()));
    }

    fn ttl_max(&self) -> Nanos {
        self.granted.last().map_or(0, |ttl| nanos(*ttl))
    }
}

impl Leases {
    /// The member on this machine has applied this. `term`: the term that it leads, if any.
    pub(crate) fn observe_applied(&mut self, machine: usize, term: Option<Term>, applied: &Applied) {
        let Some(term) = term else { return };
        for change in &applied.leases {
            let restarted = match change {
                LeaseChange::Granted(lease) => ClockEvent::Restart(lease.id, nanos(lease.ttl)),
                LeaseChange::ExpiryRefused(id) => ClockEvent::Restart(*id, REFUSED_RETRY),
                LeaseChange::Revoked(_) | LeaseChange::Checkpointed(..) => continue,
            };
            self.time_to_live.clock_events.push((machine, restarted));
        }
        // The end of a pause starts the timers as a takeover does.
        if applied.restores.state().is_paused() {
            self.time_to_live.terms.remove(&machine);
            return;
        }
        // With the first entry of its own term, the leader knows all leases.
        if applied.term == term && self.time_to_live.terms.insert(machine, term) != Some(term) {
            self.time_to_live.clock_events.push((machine, ClockEvent::TakeOver));
        }
    }

    /// The member on this machine has had a turn.
    pub(crate) fn observe_turn(&mut self, now: Nanos, machine: usize) {
        if self.time_to_live.clock_events.is_empty() {
            return;
        }
        for (_, event) in self.time_to_live.clock_events.extract_if(.., |(of, _)| *of == machine) {
            match event {
                ClockEvent::TakeOver => self.time_to_live.last_take_over = Some(now),
                ClockEvent::Restart(id, span) => {
                    let lifetime = self.lifetimes.entry(id).or_default();
                    lifetime.latest = lifetime.latest.max(now + by_slowest_clock(span));
                }
            }
        }
    }

    /// A process starts on this machine. The last process answers no requests any more, but may have renewed leases.
    pub(crate) fn observe_start(&mut self, now: Nanos, machine: usize) {
        self.time_to_live.clock_events.retain(|(of, _)| *of != machine);
        self.time_to_live.terms.remove(&machine);
        self.in_time.queued.retain(|(of, ..)| *of != machine);
        self.in_time.taken.retain(|(of, _), _| *of != machine);
        let Self { lifetimes, time_to_live, .. } = self;
        time_to_live.renewals.retain(|(of, _), (id, _)| {
            let is_lost = *of == machine;
            if is_lost && let Some(lifetime) = lifetimes.get_mut(id) {
                lifetime.renewed(now);
            }
            !is_lost
        });
    }

    /// The member on this machine is requested to renew the lease. That may take effect at any time until it replies.
    pub(crate) fn observe_renewal(&mut self, machine: usize, requester: Requester, id: LeaseId) {
        let (_, times) = self.time_to_live.renewals.entry((machine, requester)).or_insert((id, 0));
        *times += 1;
    }

    /// The member on this machine replies to the renewal.
    pub(crate) fn observe_renewal_reply(&mut self, now: Nanos, machine: usize, requester: &Requester) {
        self.in_time.queued.retain(|(of, by, _)| (*of, by) != (machine, requester));
        self.in_time.taken.remove(&(machine, *requester));
        let Some((id, times)) = self.time_to_live.renewals.get_mut(&(machine, *requester)) else { return };
        self.lifetimes.get_mut(id).into_iter().for_each(|lifetime| lifetime.renewed(now));
        *times -= 1;
        if *times == 0 {
            self.time_to_live.renewals.remove(&(machine, *requester));
        }
    }

    /// A client sends a `LeaseTimeToLive` request. `seen` is the newest revision that any client has seen.
    pub(crate) fn observe_time_to_live_request(&mut self, call: CallId, id: LeaseId, sent: Nanos, seen: Revision) {
        let until = self.lifetimes.get(&id).map_or(0, |lifetime| lifetime.until);
        self.time_to_live.requests.insert((call.client, call.call), Request { id, sent, until, seen });
    }

    /// The request has failed, or the client gave up.
    pub(crate) fn drop_time_to_live_request(&mut self, call: CallId) {
        self.time_to_live.requests.remove(&(call.client, call.call));
    }

    /// Checks a response that a client has received, and returns its revision.
    ///
    /// # Errors
    /// The response is wrong.
    ///
    /// # Panics
    /// If there was no such request.
    pub(crate) fn check_time_to_live_reply(
        &mut self,
        call: CallId,
        now: Nanos,
        reply: &pb::LeaseTimeToLiveResponse,
    ) -> Result<Revision, Violation> {
        let request = self.time_to_live.requests.remove(&(call.client, call.call)).expect("it was sent");
        let Request { id, sent, seen, .. } = request;
        let revision = Revision(reply.header.as_ref().map_or(0, |header| header.revision));
        let fail = |what: String| {
            let said = format!("{} of {} s remain, with {} keys", reply.ttl, reply.granted_ttl, reply.keys.len());
            let text =
                format!("TimeToLive of lease {id}, sent at {sent}, answered at {now}: {said} at {revision}: {what}");
            Err(Oracle::Lease.violation(text))
        };
        if reply.id != id.0 {
            return fail(format!("the response names lease {}", reply.id));
        }
        if revision < seen {
            return fail(format!("a client had seen {seen} before"));
        }
        let unknown = Lifetime::default();
        let lifetime = self.lifetimes.get(&id).unwrap_or(&unknown);
        let was_before_request = |at: Option<Nanos>| at.is_some_and(|at| at < sent) && !is_reused(id);
        if reply.ttl < 0 {
            if (reply.ttl, reply.granted_ttl, reply.keys.len()) != (-1, 0, 0) {
                return fail("a lease that does not exist has no TTL and no keys".into());
            }
            if was_before_request(lifetime.since) && lifetime.ended.is_none() {
                return fail(format!("it was granted at {:?} and has not ended", lifetime.since));
            }
            return Ok(revision);
        }
        if !lifetime.granted.contains(&Ttl(reply.granted_ttl)) {
            return fail(format!("it was granted for {:?}", lifetime.granted));
        }
        if was_before_request(lifetime.ended) {
            return fail(format!("it has ended at {:?}", lifetime.ended));
        }
        let remaining = u128::from(reply.ttl.unsigned_abs()) * u128::from(SECOND);
        if let Err((class, what)) = self.check_remaining(&request, lifetime, now, remaining) {
            return fail(what).map_err(|violation| violation.with_class(class));
        }
        let keys = reply.keys.iter().map(|key| Blob::from(key.to_vec())).collect();
        self.time_to_live.keys.push((id, revision, keys));
        Ok(revision)
    }

    /// Checks that the remaining TTL, which is rounded down to seconds, is possible on some clock.
    fn check_remaining(
        &self,
        request: &Request,
        lifetime: &Lifetime,
        now: Nanos,
        remaining: u128,
    ) -> Result<(), (Class, String)> {
        let Request { id, sent, until, .. } = *request;
        let min = u128::from(until.saturating_sub(now)) * (MILLION + DRIFT) / MILLION;
        if !is_reused(id) && remaining + u128::from(SECOND + MICRO) < min {
            return Err((Class::Contradiction, format!("it was guaranteed to live until {until}")));
        }
        let latest = self.expires_by(id, lifetime, now);
        let max = u128::from(latest.saturating_sub(sent)) * (MILLION - DRIFT) / MILLION;
        let is_possible = remaining == 0 || remaining <= max + u128::from(MICRO);
        if is_possible {
            return Ok(());
        }
        // This bound follows from a model of the leader's timers.
        Err((Class::Suspicion, format!("it must have expired by {latest}, even with clock drift")))
    }

    /// Returns the latest time at which the lease can expire on any leader's clock, if nothing happens after `now`.
    pub(super) fn expires_by(&self, id: LeaseId, lifetime: &Lifetime, now: Nanos) -> Nanos {
        let TimeToLive { renewals, last_take_over, grace, .. } = &self.time_to_live;
        let ttl = lifetime.ttl_max();
        let is_being_renewed = renewals.values().any(|(of, _)| *of == id);
        let by_renewal = if is_being_renewed { now + by_slowest_clock(ttl) } else { lifetime.latest };
        let by_take_over = last_take_over.map_or(0, |at| at + by_slowest_clock(ttl + grace));
        by_renewal.max(by_take_over)
    }

    /// Compares the keys in responses with those that were attached to the leases, and forgets them. Returns the number
    /// of responses.
    ///
    /// # Errors
    /// The first difference.
    pub(crate) fn check_attached_keys(&mut self, kv: &Kv) -> Result<u64, Violation> {
        let all = std::mem::take(&mut self.time_to_live.keys);
        let everything = KeyRange::From(Blob::copy(&[0]));
        for (id, revision, said) in &all {
            let mut attached: Vec<&Blob> = Vec::new();
            kv.visit(&everything, *revision, |kv| {
                if kv.lease == Some(*id) {
                    attached.push(&kv.key);
                }
            });
            let is_right = *revision <= kv.revision() && said.iter().eq(attached.iter().copied());
            if !is_right {
                let text = format!("lease {id} is reported with keys {said:?} at {revision}, but has {attached:?}");
                return Err(Oracle::Lease.violation(text));
            }
        }
        Ok(all.len() as u64)
    }

    /// The oldest revisions that the responses to unanswered requests may have.
    pub(crate) fn awaited_revisions(&self) -> impl Iterator<Item = Revision> {
        self.time_to_live.requests.values().map(|request| request.seen)
    }
}

/// The true time in which the slowest clock advances by `span`.
fn by_slowest_clock(span: Nanos) -> Nanos {
    u64::try_from(u128::from(span) * MILLION / (MILLION - DRIFT) + 1).unwrap_or(u64::MAX / 4)
}

#[cfg(test)]
mod tests {
    use quorate_core::request::{Lease, PutRequest};

    use super::*;

    const ID: LeaseId = LeaseId(5_000);
    const CALL: CallId = CallId { client: 3, call: 7 };

    /// A lease of 10 s that a leader on machine 0 grants at 100 s. The request was sent half a second before.
    fn granted() -> Leases {
        let mut leases = Leases::new(SECOND);
        leases.check_change(&LeaseChange::Granted(Lease { id: ID, ttl: Ttl(10) }), 100 * SECOND).unwrap();
        leases.time_to_live.clock_events.push((0, ClockEvent::Restart(ID, 10 * SECOND)));
        leases.observe_turn(100 * SECOND, 0);
        leases.check_ttl_reply(ID, Ttl(10), 100 * SECOND - SECOND / 2).unwrap();
        leases
    }

    fn reply(ttl: i64, granted_ttl: i64, keys: &[&str]) -> pb::LeaseTimeToLiveResponse {
        let header = Some(pb::ResponseHeader { revision: 4, ..Default::default() });
        let keys = keys.iter().map(|key| key.as_bytes().to_vec().into()).collect();
        pb::LeaseTimeToLiveResponse { header, id: ID.0, ttl, granted_ttl, keys }
    }

    /// A `LeaseTimeToLive` request that is answered after 100 ms.
    fn check(leases: &mut Leases, at: Nanos, reply: &pb::LeaseTimeToLiveResponse) -> Result<Revision, Violation> {
        leases.observe_time_to_live_request(CALL, ID, at, Revision(4));
        leases.check_time_to_live_reply(CALL, at + SECOND / 10, reply)
    }

    /// The remaining TTLs that are accepted.
    fn accepted(leases: &mut Leases, at: Nanos) -> Vec<i64> {
        (0..20).filter(|ttl| check(leases, at, &reply(*ttl, 10, &[])).is_ok()).collect()
    }

    #[test]
    fn the_remaining_ttl_must_be_one_that_a_clock_may_show() {
        assert_eq!(accepted(&mut granted(), 104 * SECOND), [5, 6], "no less than what was promised");
        assert_eq!(accepted(&mut granted(), 108 * SECOND), [0, 1, 2]);
        assert_eq!(accepted(&mut granted(), 111 * SECOND), [0], "it has expired by every clock");
    }

    #[test]
    fn a_renewal_may_take_effect_at_any_time_until_its_reply() {
        let mut leases = granted();
        let requester = Requester::Member { id: NodeId(2), boot_id: BootId(1), request_id: 1 };
        leases.observe_renewal(0, requester, ID);
        assert_eq!(accepted(&mut leases, 108 * SECOND), [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
        leases.observe_renewal_reply(105 * SECOND, 0, &requester);
        assert_eq!(accepted(&mut leases, 108 * SECOND), [0, 1, 2, 3, 4, 5, 6, 7]);
        leases.check_ttl_reply(ID, Ttl(10), 104 * SECOND).unwrap();
        assert_eq!(accepted(&mut leases, 108 * SECOND), [5, 6, 7]);
    }

    #[test]
    fn a_new_leader_may_extend_a_lease_by_its_ttl_and_an_election_timeout() {
        let mut leases = granted();
        leases.time_to_live.clock_events.push((1, ClockEvent::TakeOver));
        leases.observe_turn(105 * SECOND, 1);
        assert_eq!(accepted(&mut leases, 108 * SECOND), [0, 1, 2, 3, 4, 5, 6, 7, 8]);
        leases.time_to_live.clock_events.push((1, ClockEvent::TakeOver));
        leases.observe_start(107 * SECOND, 1);
        leases.observe_turn(107 * SECOND, 1);
        assert_eq!(
            accepted(&mut leases, 108 * SECOND),
            [0, 1, 2, 3, 4, 5, 6, 7, 8],
            "it crashed before its clocks started"
        );
    }

    #[test]
    fn the_granted_ttl_and_the_end_of_a_lease_must_be_right() {
        let gone = reply(-1, 0, &[]);
        assert!(check(&mut Leases::new(SECOND), SECOND, &gone).is_ok(), "there never was one");
        assert!(check(&mut Leases::new(SECOND), SECOND, &reply(3, 10, &[])).is_err());
        assert!(check(&mut granted(), 101 * SECOND, &gone).is_err(), "it lives");
        assert!(check(&mut granted(), 99 * SECOND, &gone).is_ok(), "not when that was asked");
        assert!(check(&mut granted(), 101 * SECOND, &reply(8, 9, &[])).is_err(), "granted for something else");
        assert!(granted().check_ttl_reply(ID, Ttl(9), 101 * SECOND).is_err());
        let mut leases = granted();
        leases.allow_early_end(ID);
        leases.check_change(&LeaseChange::Revoked(ID), 102 * SECOND).unwrap();
        assert!(check(&mut leases, 103 * SECOND, &reply(7, 10, &[])).is_err(), "it is over");
        assert!(check(&mut leases, 102 * SECOND, &reply(8, 10, &[])).is_ok(), "it was not when that was asked");
        assert!(check(&mut leases, 103 * SECOND, &gone).is_ok());
        assert!(check(&mut leases, 103 * SECOND, &reply(-1, 10, &[])).is_err());
        assert!(check(&mut leases, 103 * SECOND, &reply(-1, 0, &["a"])).is_err());
    }

    #[test]
    fn the_keys_must_be_those_at_the_revision_of_the_response() {
        let mut kv = Kv::default();
        for (key, lease) in [("a", Some(ID)), ("b", Some(ID)), ("a", None)] {
            kv.put(&PutRequest { lease, ..PutRequest::new(key, "1") });
        }
        let verdict = |keys: &[&str]| {
            let mut leases = granted();
            check(&mut leases, 101 * SECOND, &reply(8, 10, keys)).unwrap();
            leases.check_attached_keys(&kv)
        };
        assert_eq!(verdict(&["b"]), Ok(1));
        assert!(verdict(&["a", "b"]).is_err(), "a has left it");
        assert!(verdict(&[]).is_err());
        let mut leases = granted();
        leases.observe_time_to_live_request(CALL, ID, 101 * SECOND, Revision(5));
        assert!(leases.check_time_to_live_reply(CALL, 101 * SECOND, &reply(8, 10, &["b"])).is_err());
        assert_eq!(leases.awaited_revisions().count(), 0);
    }
}
