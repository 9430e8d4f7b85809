//! A client of keys and leases. It sends one request at a time, and occasionally switches to another member.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::{Blob, LeaseId, Revision, Ttl};
use quorate_jepsen::history::{Op, OpId};
use quorate_member::rpc::Rpc;

use super::background_task::BackgroundTask;
use super::caller::Caller;
use super::{Generator, Known};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::wire;

/// A request of a client.
#[derive(Clone, Debug)]
pub(crate) enum ClientRequest {
    /// An operation that the history contains.
    Op(OpId, Op),
    /// Renews a lease.
    KeepAlive(LeaseId),
    /// Asks for the remaining TTL and the keys of a lease.
    TimeToLive(LeaseId),
    /// A request that is not about keys or leases.
    Background(BackgroundTask),
}

/// A request in flight.
#[derive(Clone, Debug)]
pub(crate) struct Pending {
    /// Its number.
    pub call: u64,
    /// The request.
    pub request: ClientRequest,
    /// When it was sent.
    pub sent: Nanos,
}

/// A lease that a client uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeldLease {
    /// Its ID.
    pub id: LeaseId,
    /// As granted.
    pub ttl: Ttl,
    /// When the client renews it.
    pub renewal: Renewal,
}

/// When a client renews its lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// Never: it lets the lease expire.
    Never,
    /// The client never renews the lease. Just before it expires, the client revokes it and requests the same ID
    /// without waiting for the answer.
    Replace {
        /// When.
        due: Nanos,
    },
    /// At random, more often than it has to.
    Random,
    /// After each third of the TTL, as etcd's clients do, until the client abandons the lease.
    EachThird {
        /// When the next renewal is due.
        due: Nanos,
        /// The term in the last answer.
        term: u64,
    },
}

/// The next step of a client.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// Sends an operation, which the history will contain.
    Op(Op),
    /// Renews a lease.
    KeepAlive(LeaseId),
    /// Asks for the remaining TTL of a lease.
    TimeToLive(LeaseId),
    /// Sends another request.
    Background(BackgroundTask),
}

/// A client.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    generator: Generator,
    /// The member that it talks to, and its request in flight.
    pub caller: Caller,
    /// What it knows of the store.
    pub known: Known,
    /// The lease that it uses.
    pub held_lease: Option<HeldLease>,
    /// A lease that the client has revoked. All other members must know, too, that it is gone.
    revoked_lease: Option<LeaseId>,
    /// The lease that it asks for, or holds, is to be renewed each third of its TTL.
    is_ordinary: bool,
}

impl Client {
    /// Creates a client that starts on `member`.
    #[must_use]
    pub(crate) fn new(generator: Generator, member: usize) -> Self {
        Self {
            generator,
            caller: Caller::new(member),
            known: Known::default(),
            held_lease: None,
            revoked_lease: None,
            is_ordinary: false,
        }
    }

    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.generator.reseed(sample);
    }

    /// Whether the client sends only linearizable reads.
    pub(crate) fn only_reads(&self) -> bool {
        self.generator.only_reads()
    }

    /// Draws the next step.
    pub(crate) fn step(&mut self, now: Nanos) -> Step {
        if let Some(lease) = self.revoked_lease.take() {
            if is_reused(lease) {
                return Step::Op(Op::LeaseGrant { id: Some(lease), ttl: self.generator.ttl() });
            }
            return Step::KeepAlive(lease);
        }
        match self.held_lease.map(|held| (held.id, held.renewal)) {
            Some((id, Renewal::EachThird { due, .. })) if due <= now => return Step::KeepAlive(id),
            Some((id, Renewal::Replace { due })) if due <= now => {
                (self.held_lease, self.revoked_lease) = (None, Some(id));
                return Step::Op(Op::LeaseRevoke(id));
            }
            Some((id, Renewal::EachThird { .. } | Renewal::Replace { .. })) => {
                self.known.lease = Some(id);
                return Step::Op(self.generator.operation(self.known));
            }
            _ => {}
        }
        match (self.generator.lease_choice(), self.held_lease) {
            (0..3, None) => {
                self.is_ordinary = true;
                Step::Op(Op::LeaseGrant { id: None, ttl: self.generator.long_ttl() })
            }
            (3..8, None) => {
                self.is_ordinary = false;
                let id = self.generator.chance(1, 3).then(|| LeaseId(1 + self.generator.below(20) as i64));
                Step::Op(Op::LeaseGrant { id, ttl: self.generator.ttl() })
            }
            (0..12, Some(held)) if held.renewal == Renewal::Random => Step::KeepAlive(held.id),
            (0..1, Some(held)) => Step::KeepAlive(held.id),
            (12..14, Some(held)) => Step::Op(Op::LeaseRevoke(held.id)),
            (14..16, Some(held)) => Step::TimeToLive(held.id),
            (16..18, Some(_)) => {
                self.held_lease = None;
                Step::Op(self.generator.operation(self.known))
            }
            _ => {
                self.known.lease = self.held_lease.map(|held| held.id);
                Step::Op(self.generator.operation(self.known))
            }
        }
    }

    /// An answer had this revision.
    pub(crate) fn observe_revision(&mut self, revision: Revision) {
        self.known.revision = self.known.revision.max(revision);
    }

    /// A lease was granted.
    pub(crate) fn granted(&mut self, now: Nanos, id: LeaseId, ttl: Ttl) {
        let renewal = match self.is_ordinary {
            true => Renewal::EachThird { due: now + third(ttl), term: 0 },
            false if is_reused(id) && self.generator.chance(1, 2) => {
                Renewal::Replace { due: now + 3 * third(ttl) - self.generator.below(100 * MILLI) }
            }
            false if self.generator.chance(1, 2) => Renewal::Random,
            false => Renewal::Never,
        };
        self.held_lease = Some(HeldLease { id, ttl, renewal });
    }

    /// Its lease was renewed in this term. A client that renews each third of the TTL abandons the lease now and then, more
    /// often if the leader has changed.
    pub(crate) fn renewed(&mut self, now: Nanos, new_term: u64) {
        let Some(HeldLease { ttl, renewal: Renewal::EachThird { due, term }, .. }) = &mut self.held_lease else {
            return;
        };
        let has_new_leader = *term != 0 && *term != new_term;
        (*due, *term) = (now + third(*ttl), new_term);
        if self.generator.chance(if has_new_leader { 4 } else { 1 }, 8) {
            self.held_lease = None;
        }
    }

    /// The client's lease is revoked. One time in two the client asks another member to renew it: a member that has not
    /// applied the revocation yet must not renew the lease. If the client chose the ID, it asks for it again instead.
    pub(crate) fn revoked(&mut self, id: LeaseId) {
        self.held_lease = None;
        self.revoked_lease = self.generator.chance(1, 2).then_some(id);
    }

    /// Draws how long to wait for an answer.
    pub(crate) fn request_timeout(&mut self) -> Nanos {
        match self.generator.below(10) {
            _ if self.revoked_lease.is_some() => MILLI,
            0 => 10 * MILLI + self.generator.below(200 * MILLI),
            1..6 => 300 * MILLI + self.generator.below(2 * SECOND),
            _ => 2 * SECOND + self.generator.below(8 * SECOND),
        }
    }

    /// Draws the pause before the next request, with this mean.
    pub(crate) fn think_time(&mut self, mean: Nanos) -> Nanos {
        if self.revoked_lease.is_some() { MILLI } else { MILLI + self.generator.below(2 * mean) }
    }

    /// Chooses one of these members; it may be the same one.
    pub(crate) fn switch_member(&mut self, members: &[usize]) {
        self.caller.switch_member(self.generator.rng(), members);
    }

    /// Whether to talk to another member: at random, or to ask it for a revoked lease.
    pub(crate) fn wants_to_switch(&mut self) -> bool {
        self.generator.chance(1, 50) || self.revoked_lease.is_some()
    }
}

fn third(ttl: Ttl) -> Nanos {
    ttl.0.unsigned_abs() * SECOND / 3
}

/// Encodes a request of any kind.
pub(crate) fn encode_request(request: &ClientRequest) -> (Rpc, Bytes) {
    match request {
        ClientRequest::Op(_, op) => wire::encode(op),
        other => lease_request(other).expect("not an operation"),
    }
}

/// The method and the encoded form of a request that is no operation of the history.
#[must_use]
pub(crate) fn lease_request(request: &ClientRequest) -> Option<(Rpc, Bytes)> {
    match request {
        ClientRequest::Op(..) => None,
        ClientRequest::Background(task) => Some(task.encode()),
        ClientRequest::KeepAlive(id) => {
            Some((Rpc::LeaseKeepAlive, pb::LeaseKeepAliveRequest { id: id.0 }.encode_to_vec().into()))
        }
        ClientRequest::TimeToLive(id) => {
            Some((Rpc::LeaseTimeToLive, pb::LeaseTimeToLiveRequest { id: id.0, keys: true }.encode_to_vec().into()))
        }
    }
}

/// A linearizable read of every key.
#[must_use]
pub(crate) fn read_all() -> Op {
    Op::Range(RangeRequest::new(KeyRange::From(Blob::copy(&[0]))))
}

/// Whether the ID may be granted more than once: clients choose small IDs, and use them again and again.
#[must_use]
pub(crate) fn is_reused(id: LeaseId) -> bool {
    id.0 < 1_000
}
