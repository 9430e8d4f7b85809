//! A client that contends for a lock or an election, like etcd's `clientv3/concurrency` package and its Lock and
//! Election services. Each client puts a leased key under a shared prefix. The client with the oldest key holds the
//! lock or leads.
//!
//! A lock holder writes to a protected key, using the create revision of its own key as a fencing token. A leader
//! writes proclamations to its own key. Some clients stop renewing their leases. Others are paused while they hold the
//! lock, and resume writing afterwards.

use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::error::Error;
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, KeyValue, PutRequest, RangeRequest,
    RangeResult, RequestOp, ResponseOp, SortOrder, SortTarget, TxnRequest, TxnResult,
};
use quorate_core::rng::Rng;
use quorate_core::{Blob, LeaseId, Revision, Ttl};
use quorate_jepsen::history::{Op, Response};

use super::client::Pending;
use super::watch_connection::WatchConnection;
use super::watcher::Notification;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::draw::one_of;
use crate::plan::swarm::Contest;

/// The prefix of the queue. It sorts before all keys that other clients use.
pub(crate) const QUEUE: &str = "a/q/";
/// The end of [`QUEUE`]'s range.
const QUEUE_END: &str = "a/q0";
/// The key that only the holder of the lock writes to.
pub(crate) const PROTECTED: &str = "a/kept";

/// All keys of the queue.
#[must_use]
pub(crate) fn queue() -> KeyRange {
    KeyRange::Bounded { start: QUEUE.into(), end: QUEUE_END.into() }
}

/// The key of a lease in the queue. (etcd: clientv3/concurrency)
#[must_use]
pub(crate) fn key_of(lease: LeaseId) -> Blob {
    Blob::from(format!("{QUEUE}{:x}", lease.0).into_bytes())
}

/// The fencing token in a value of [`PROTECTED`]: the writer's key in the queue, and its create revision.
#[must_use]
pub(crate) fn fence_of(value: &[u8]) -> Option<(Blob, Revision)> {
    let mut words = std::str::from_utf8(value).ok()?.split(' ').skip(1);
    Some((Blob::copy(words.next()?.as_bytes()), Revision(words.next()?.parse().ok()?)))
}

/// A lease, and what its owner believes about it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Session {
    /// Its ID.
    pub lease: LeaseId,
    /// As granted.
    pub ttl: Ttl,
    /// The owner renews it. Otherwise it lets the lease expire.
    renews: bool,
    /// By the owner's clock: TTL after it sent the last renewal that was answered.
    believed_until: Nanos,
    /// A request for a place in the queue may still take effect, though its client no longer waits for the answer.
    may_still_enqueue: bool,
}

/// How a contender ends its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Release {
    /// Deletes its key unconditionally. (etcd: Unlock)
    Delete,
    /// Deletes its key if the create revision is still the same. (etcd: Resign)
    Guarded,
    /// Revokes the lease.
    Revoke,
    /// Does nothing: the lease expires.
    Abandon,
}

/// The stages of a turn.
#[derive(Clone, Debug)]
enum Stage {
    /// It has no place in the queue, and perhaps no session.
    Idle,
    /// It requests a place in the queue.
    Enqueueing,
    /// It asks for the key before its own.
    FindingPredecessor { place: Revision },
    /// It waits until the key before its own is deleted.
    Waiting { place: Revision },
    /// No key is before its own: it asks whether its own key still exists.
    Verifying { place: Revision },
    /// It holds the lock, or leads, as far as it knows.
    Holding { place: Revision, writes: u64, ignores_expiry: bool },
    /// It ends its turn.
    Releasing { place: Revision, release: Release },
}

/// The next step of a contender or an observer.
#[derive(Clone, Debug)]
pub(crate) enum Next {
    /// Sends this operation.
    Request(Op),
    /// Opens the watch, or opens it again.
    OpenWatch,
    /// Waits this long. Messages may end that.
    Wait(Nanos),
    /// The client's process is paused for this long.
    Pause(Nanos),
    /// Nothing, for the rest of the run.
    Done,
}

/// The outcome of an operation.
#[derive(Clone, Debug)]
pub(crate) enum Outcome {
    /// It was answered.
    Answered(Response),
    /// It was refused, and has no effect.
    Refused(Error),
    /// No member received it.
    NotReceived,
    /// It may have taken effect, or may still do so.
    Unknown,
}

/// An event for the `lock` oracle to check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LockEvent {
    /// The contender has its turn: its key, created at `place`, was the oldest one at revision `at`.
    Acquired {
        /// The create revision of its key.
        place: Revision,
        /// The revision of the answer that showed this.
        at: Revision,
    },
    /// The contender's key or lease is gone, although the contender did not release it.
    Lost {
        /// The lease.
        lease: LeaseId,
        /// What showed this.
        by: LossEvidence,
    },
}

/// The response from which a contender learns that it has lost the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LossEvidence {
    /// The answer to a renewal.
    Renewal,
    /// The refusal of a request that names the lease.
    Refusal,
    /// A read of its key.
    Read,
    /// A write whose fencing token was out of date.
    GuardedWrite,
}

/// A client that contends for the lock. It has a session, and at most one request in flight besides a renewal.
#[derive(Clone, Debug)]
pub(crate) struct Contender {
    rng: Rng,
    number: usize,
    contest: Contest,
    /// The member that it talks to.
    pub member: usize,
    /// The request in flight.
    pub pending: Option<Pending>,
    /// The renewal in flight.
    pub renewal: Option<Pending>,
    /// Its lease.
    pub session: Option<Session>,
    /// The watch of the key before its own.
    pub watch: Option<WatchConnection>,
    /// The client's process is paused until this time.
    pub paused_until: Nanos,
    /// The number of the latest timer. Earlier timers are ignored.
    pub timer: u64,
    stage: Stage,
    calls: u64,
    connections: u64,
    written: u64,
    /// It has had a turn since the final phase began.
    had_last_turn: bool,
}

impl Contender {
    /// Creates a client that starts on `member`.
    #[must_use]
    pub(crate) fn new(rng: Rng, number: usize, contest: Contest, member: usize) -> Self {
        Self {
            rng,
            number,
            contest,
            member,
            pending: None,
            renewal: None,
            session: None,
            watch: None,
            paused_until: 0,
            timer: 0,
            stage: Stage::Idle,
            calls: 0,
            connections: 0,
            written: 0,
            had_last_turn: false,
        }
    }

    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// Its lease and place, while it believes that it has its turn.
    #[must_use]
    pub(crate) fn held_lock(&self) -> Option<(LeaseId, Revision)> {
        match (&self.stage, &self.session) {
            (Stage::Holding { place, .. }, Some(session)) => Some((session.lease, *place)),
            _ => None,
        }
    }

    /// Whether it waits for the key before its own.
    #[must_use]
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting { .. })
    }

    /// Whether it has had its last turn, and is idle.
    #[must_use]
    pub(crate) fn is_done(&self) -> bool {
        let is_idle = self.pending.is_none() && self.renewal.is_none();
        self.had_last_turn && is_idle && matches!(self.stage, Stage::Idle) && self.session.is_none()
    }

    /// Its state in words.
    #[must_use]
    pub(crate) fn describe(&self) -> String {
        let Self { number, member, stage, session, pending, watch, .. } = self;
        format!("contender {number}: {stage:?} with {session:?}, asks {member} {pending:?}, watches by {watch:?}")
    }

    /// Draws the next step. With `is_last` the final phase has begun, and this is its last turn.
    pub(crate) fn next(&mut self, now: Nanos, is_last: bool) -> Next {
        if !is_last && self.rng.chance(1, if matches!(self.stage, Stage::Holding { .. }) { 16 } else { 200 }) {
            let ttl = self.session.map_or(SECOND, |session| nanos(session.ttl));
            return Next::Pause(self.rng.below(2 * ttl));
        }
        // A holder that sleeps until its lease has expired, and then writes at once, is the reason for fencing tokens.
        if let (Stage::Holding { writes: 1.., ignores_expiry: true, .. }, Some(session)) =
            (&self.stage, &mut self.session)
            && !is_last
            && session.renews
            && self.rng.chance(1, 3)
        {
            session.renews = false;
            return Next::Pause(nanos(session.ttl) + SECOND / 2 + self.rng.below(SECOND));
        }
        let Some(session) = self.session else {
            self.stage = Stage::Idle;
            if is_last && self.had_last_turn {
                return Next::Done;
            }
            let ttl = Ttl(one_of(&mut self.rng, &[1, 1, 2, 4]));
            return Next::Request(Op::LeaseGrant { id: None, ttl });
        };
        let key = key_of(session.lease);
        match self.stage.clone() {
            Stage::Idle if is_last && self.had_last_turn => {
                self.stage = Stage::Releasing { place: Revision(0), release: Release::Revoke };
                self.release(session, Revision(0), Release::Revoke)
            }
            Stage::Idle | Stage::Enqueueing => {
                self.stage = Stage::Enqueueing;
                Next::Request(self.enqueue(session.lease))
            }
            Stage::FindingPredecessor { place } => {
                let ahead = RangeRequest {
                    limit: 1,
                    sort_order: SortOrder::Descend,
                    sort_target: SortTarget::Create,
                    max_create_revision: Revision(place.0 - 1),
                    ..RangeRequest::new(queue())
                };
                Next::Request(Op::Range(ahead))
            }
            Stage::Waiting { .. } => {
                // After the faults, a watch must stay open for as long as a member with small limits needs to read its history.
                let reopens_watch = self.rng.chance(1, 6) && !is_last;
                if self.watch.as_ref().is_none_or(|watch| !watch.connected) || reopens_watch {
                    return Next::OpenWatch;
                }
                Next::Wait(300 * MILLI + self.rng.below(2 * SECOND))
            }
            Stage::Verifying { .. } => Next::Request(Op::Range(RangeRequest::new(KeyRange::Key(key)))),
            Stage::Holding { place, writes: 0, .. } => {
                let release = if is_last { Release::Revoke } else { self.draw_release() };
                self.stage = Stage::Releasing { place, release };
                self.release(session, place, release)
            }
            Stage::Holding { ignores_expiry: false, .. } if now >= session.believed_until => {
                self.drop_session();
                Next::Wait(MILLI)
            }
            Stage::Holding { place, writes, ignores_expiry } => {
                self.stage = Stage::Holding { place, writes: writes - 1, ignores_expiry };
                Next::Request(self.write(session.lease, place))
            }
            Stage::Releasing { place, release } => self.release(session, place, release),
        }
    }

    fn draw_release(&mut self) -> Release {
        match self.rng.below(20) {
            0 => Release::Abandon,
            1..4 => Release::Revoke,
            _ if self.contest.is_election => Release::Guarded,
            4..8 => Release::Guarded,
            _ => Release::Delete,
        }
    }

    fn release(&mut self, session: Session, place: Revision, release: Release) -> Next {
        let delete = DeleteRangeRequest { range: KeyRange::Key(key_of(session.lease)), prev_kv: false };
        match release {
            Release::Delete => Next::Request(Op::DeleteRange(delete)),
            Release::Guarded => Next::Request(Op::Txn(TxnRequest {
                compare: vec![created_at(session.lease, place)],
                success: vec![RequestOp::DeleteRange(delete)],
                failure: vec![],
            })),
            Release::Revoke => Next::Request(Op::LeaseRevoke(session.lease)),
            Release::Abandon => {
                self.drop_session();
                Next::Wait(MILLI)
            }
        }
    }

    /// Requests a place in the queue, or asks for the one that it has already.
    fn enqueue(&mut self, lease: LeaseId) -> Op {
        let (key, value) = (key_of(lease), self.value(None));
        let get = RangeRequest::new(KeyRange::Key(key.clone()));
        Op::Txn(TxnRequest {
            compare: vec![created_at(lease, Revision(0))],
            success: vec![RequestOp::Put(put(key, value, Some(lease)))],
            failure: vec![RequestOp::Range(get)],
        })
    }

    /// A write that only the first in the queue may make.
    fn write(&mut self, lease: LeaseId, place: Revision) -> Op {
        let key = key_of(lease);
        let write = if self.contest.is_election {
            put(key, self.value(None), Some(lease))
        } else {
            put(PROTECTED.into(), self.value(Some((&key, place))), None)
        };
        Op::Txn(TxnRequest {
            compare: vec![created_at(lease, place)],
            success: vec![RequestOp::Put(write)],
            failure: vec![],
        })
    }

    /// Returns a unique value.
    fn value(&mut self, fence: Option<(&Blob, Revision)>) -> Blob {
        self.written += 1;
        let mut text = format!("{}.{}", self.number, self.written);
        if let Some((key, place)) = fence {
            text += &format!(" {} {place}", String::from_utf8_lossy(key));
        }
        Blob::from(text.into_bytes())
    }

    /// Gives up its session: the lease is not renewed any more.
    fn drop_session(&mut self) {
        (self.session, self.stage) = (None, Stage::Idle);
    }

    /// Handles the outcome of its operation.
    ///
    /// # Errors
    /// Returns a description if the answer is impossible for a correct store.
    pub(crate) fn handle_outcome(
        &mut self,
        op: &Op,
        sent: Nanos,
        outcome: Outcome,
        is_last: bool,
    ) -> Result<Option<LockEvent>, String> {
        let Some(session) = &mut self.session else {
            if let (Op::LeaseGrant { .. }, Outcome::Answered(Response::LeaseGrant(lease, _))) = (op, outcome) {
                let renews = is_last || self.rng.chance(11, 12);
                let believed_until = sent + nanos(lease.ttl);
                let session =
                    Session { lease: lease.id, ttl: lease.ttl, renews, believed_until, may_still_enqueue: false };
                (self.session, self.stage) = (Some(session), Stage::Idle);
            }
            return Ok(None);
        };
        let lease = session.lease;
        if matches!(outcome, Outcome::Refused(Error::LeaseNotFound)) {
            let is_own_doing = matches!(self.stage, Stage::Releasing { .. });
            self.drop_session();
            return Ok((!is_own_doing).then_some(LockEvent::Lost { lease, by: LossEvidence::Refusal }));
        }
        let response = match outcome {
            Outcome::Answered(response) => Some(response),
            Outcome::Refused(_) | Outcome::NotReceived => return Ok(None),
            Outcome::Unknown => None,
        };
        match (self.stage.clone(), response) {
            (Stage::Enqueueing, None) => session.may_still_enqueue = true,
            (Stage::Enqueueing, Some(Response::Txn(result))) => {
                let place = queue_position(&result, &key_of(lease))
                    .ok_or_else(|| format!("{op:?} was answered with {result:?}"))?;
                self.stage = Stage::FindingPredecessor { place };
            }
            (Stage::FindingPredecessor { place }, Some(Response::Range(result))) => match one(result) {
                // A restore has brought back the key of an earlier turn.
                (Some(ahead), _) if ahead.key == key_of(lease) => {
                    self.drop_session();
                    return Ok(Some(LockEvent::Lost { lease, by: LossEvidence::Read }));
                }
                (Some(ahead), revision) => {
                    self.connections += 1;
                    self.watch =
                        Some(WatchConnection::new(KeyRange::Key(ahead.key), revision.next(), self.connections));
                    self.stage = Stage::Waiting { place };
                }
                (None, _) => self.stage = Stage::Verifying { place },
            },
            (Stage::Verifying { place }, Some(Response::Range(result))) => {
                let (own, at) = one(result);
                if own.is_none_or(|own| own.create_revision != place) {
                    self.drop_session();
                    return Ok(Some(LockEvent::Lost { lease, by: LossEvidence::Read }));
                }
                self.had_last_turn |= is_last;
                let (writes, ignores_expiry) = (self.rng.below(6), self.rng.chance(1, 2));
                self.stage = Stage::Holding { place, writes, ignores_expiry };
                return Ok(Some(LockEvent::Acquired { place, at }));
            }
            (Stage::Holding { .. }, Some(Response::Txn(result))) if !result.succeeded => {
                self.drop_session();
                return Ok(Some(LockEvent::Lost { lease, by: LossEvidence::GuardedWrite }));
            }
            (Stage::Releasing { release: Release::Delete, .. }, None) => self.drop_session(),
            (Stage::Releasing { release, .. }, Some(_)) => {
                self.stage = Stage::Idle;
                // A request that is still in flight could leave an orphaned key in the queue.
                if release == Release::Revoke || session.may_still_enqueue {
                    self.drop_session();
                }
            }
            // The outcome is uninformative, so the contender retries the request or continues writing.
            _ => {}
        }
        Ok(None)
    }

    /// Whether it still renews this lease.
    #[must_use]
    pub(crate) fn renews_lease(&self, lease: LeaseId) -> bool {
        self.session.is_some_and(|session| session.lease == lease && session.renews)
    }

    /// A renewal that was sent at `sent` has succeeded.
    pub(crate) fn lease_renewed(&mut self, lease: LeaseId, ttl: Ttl, sent: Nanos) {
        if let Some(session) = self.session.as_mut().filter(|session| session.lease == lease) {
            session.believed_until = session.believed_until.max(sent + nanos(ttl));
        }
    }

    /// The lease had expired when the renewal arrived.
    pub(crate) fn lease_expired(&mut self, lease: LeaseId) -> Option<LockEvent> {
        let is_own_doing = matches!(self.stage, Stage::Releasing { release: Release::Revoke, .. });
        if self.session.is_none_or(|session| session.lease != lease) || is_own_doing {
            return None;
        }
        self.drop_session();
        Some(LockEvent::Lost { lease, by: LossEvidence::Renewal })
    }

    /// Opens the watch on a member. Returns the number of the stream, and the request to send.
    pub(crate) fn open_watch(&mut self, member: usize) -> Option<(u64, pb::WatchRequest)> {
        self.connections += 1;
        let connection = self.connections;
        Some((connection, self.watch.as_mut()?.connect(member, connection)))
    }

    /// Handles what the watch received. Returns whether it is time to look at the queue again.
    pub(crate) fn handle_notifications(&mut self, notifications: &[Notification]) -> bool {
        let Stage::Waiting { place } = self.stage else { return false };
        let is_delete = |event: &mvccpb::Event| event.r#type == mvccpb::event::EventType::Delete as i32;
        let is_over = notifications.iter().any(|it| match it {
            Notification::Events { events, .. } => events.iter().any(is_delete),
            Notification::Compacted(_) => true,
            Notification::Created { .. } | Notification::Progress(_) => false,
        });
        if is_over {
            self.stage = Stage::FindingPredecessor { place };
        }
        is_over
    }

    /// Begins a request. Returns its number.
    pub(crate) fn start_call(&mut self, pending: impl FnOnce(u64) -> Pending, is_renewal: bool) -> u64 {
        self.calls += 1;
        let slot = if is_renewal { &mut self.renewal } else { &mut self.pending };
        assert!(slot.is_none(), "one request and one renewal at a time");
        *slot = Some(pending(self.calls));
        self.calls
    }

    /// Ends the request in flight, or the renewal, if it has this number.
    pub(crate) fn finish_call(&mut self, call: u64) -> Option<Pending> {
        let renewal = self.renewal.take_if(|pending| pending.call == call);
        renewal.or_else(|| self.pending.take_if(|pending| pending.call == call))
    }

    /// Draws how long to wait for an answer.
    pub(crate) fn request_timeout(&mut self) -> Nanos {
        match self.rng.below(10) {
            0 => 10 * MILLI + self.rng.below(200 * MILLI),
            _ => 300 * MILLI + self.rng.below(4 * SECOND),
        }
    }

    /// Draws the pause before the next step.
    pub(crate) fn think_time(&mut self) -> Nanos {
        MILLI + self.rng.below(2 * self.contest.pause)
    }

    /// Draws the time until the next renewal.
    pub(crate) fn renewal_interval(&mut self) -> Nanos {
        let ttl = self.session.map_or(SECOND, |session| nanos(session.ttl));
        ttl / 5 + self.rng.below(ttl / 5)
    }

    /// Chooses one of these members; it may be the same one.
    pub(crate) fn switch_member(&mut self, members: &[usize]) {
        self.member = one_of(&mut self.rng, members);
    }

    /// Whether to talk to another member, at random.
    pub(crate) fn wants_to_switch(&mut self) -> bool {
        self.rng.chance(1, 20)
    }
}

fn nanos(ttl: Ttl) -> Nanos {
    u64::try_from(ttl.0).expect("granted TTLs are positive") * SECOND
}

fn put(key: Blob, value: Blob, lease: Option<LeaseId>) -> PutRequest {
    PutRequest { lease, ..PutRequest::new(key, value) }
}

fn created_at(lease: LeaseId, place: Revision) -> Compare {
    let range = KeyRange::Key(key_of(lease));
    Compare { range, result: CompareResult::Equal, target: CompareTarget::Create(place) }
}

fn one(result: RangeResult) -> (Option<KeyValue>, Revision) {
    (result.kvs.into_iter().next(), result.revision)
}

/// The place in the queue that a txn of [`Contender::enqueue`] took or found.
fn queue_position(result: &TxnResult, key: &Blob) -> Option<Revision> {
    match (result.succeeded, &result.responses[..]) {
        (true, [ResponseOp::Put(_)]) => Some(result.revision),
        (false, [ResponseOp::Range(found)]) => {
            found.kvs.first().filter(|found| found.key == *key).map(|found| found.create_revision)
        }
        _ => None,
    }
}
