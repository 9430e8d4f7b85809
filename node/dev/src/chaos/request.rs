//! What a client's request is for, as far as faults need to know.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::mem::{Discriminant, discriminant};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use quorate_api::etcdserverpb::compare::TargetUnion::{CreateRevision, ModRevision, Version};
use quorate_api::etcdserverpb::request_op::Request as Operation;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_api::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, TxnRequest, WatchRequest,
};
use quorate_api::v3electionpb::CampaignRequest;
use quorate_api::v3lockpb::LockRequest;
use quorate_member::rpc::{Rpc, Shape};

use super::keys::{Form, Keys};

/// How far the network can move the deadlines that the relay computes for two attempts of one call.
const DEADLINE_TOLERANCE: Duration = Duration::from_millis(400);

/// A call, or one renewal or new watch in a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) rpc: Rpc,
    /// The call's `grpc-timeout`.
    pub(super) timeout: Option<Duration>,
    /// Whether the call asks a member without a leader to fail it.
    pub(super) requires_leader: bool,
    /// Whether the call comes from etcd's Go client.
    pub(super) is_from_go: bool,
    /// When the call or its stream began.
    began: Instant,
    pub(super) intent: Intent,
    pub(super) keys: Keys,
    /// The hash of the message, if the relay could read it.
    message_hash: Option<u64>,
    /// `None` if the call needs no leader, or if that depends on a message that the relay could not read.
    pub(super) consensus: Option<Consensus>,
    /// The revision that a `Range` names, or 0.
    pub(super) revision: i64,
}

/// The way in which a unary call depends on the leader. It determines the error that etcd returns without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Consensus {
    Read,
    Proposal,
}

impl Consensus {
    fn of(rpc: Rpc, message: Option<&[u8]>) -> Option<Self> {
        match rpc {
            Rpc::Range => (!RangeRequest::decode(message?).ok()?.serializable).then_some(Self::Read),
            Rpc::Txn => Self::of_txn(&TxnRequest::decode(message?).ok()?),
            Rpc::LeaseTimeToLive | Rpc::Leader => Some(Self::Read),
            _ => always_mutates(rpc).then_some(Self::Proposal),
        }
    }

    /// etcd ignores the comparisons here, and proposes a nested transaction even if it only reads.
    fn of_txn(txn: &TxnRequest) -> Option<Self> {
        let mut is_linearizable = false;
        for operation in txn.success.iter().chain(&txn.failure) {
            match operation.request.as_ref()? {
                Operation::RequestRange(range) => is_linearizable |= !range.serializable,
                _ => return Some(Self::Proposal),
            }
        }
        is_linearizable.then_some(Self::Read)
    }
}

/// Returns whether every call of `rpc` can change keys or leases.
fn always_mutates(rpc: Rpc) -> bool {
    use Rpc::{Campaign, DeleteRange, LeaseGrant, LeaseRevoke, Lock, Proclaim, Put, Resign, Unlock};
    matches!(rpc, Put | DeleteRange | LeaseGrant | LeaseRevoke | Lock | Unlock | Campaign | Proclaim | Resign)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Intent {
    /// Creates a lease with this TTL.
    Grant(Duration),
    /// Renews the lease with this ID. `None` is an unknown ID.
    Renew(Option<i64>),
    /// Tries to acquire the lock with this lease.
    Claim(Lock, i64),
    /// Changes this key, and possibly others. The key is empty if it is unknown.
    Write(Bytes),
    /// Changes the key of a [`Lock::Key`], usually to release it.
    Unlock,
    /// Creates a watch with this key. The key is empty if it is unknown.
    Watch(Bytes),
    SerializableRead,
    Other,
}

/// A lock or an election.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lock {
    /// The client that has created this key is the holder, as in python-etcd3.
    Key(Bytes),
    /// Each client creates a key with this prefix, and the oldest key is the holder's, as in etcd's Go client.
    Queue(Bytes),
}

/// A kind of call. Requests from the same line of an application usually have the same pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pattern {
    rpc: Rpc,
    intent: Discriminant<Intent>,
    /// The fixed parts of the first key.
    key: Bytes,
    form: Form,
}

impl Pattern {
    /// Returns a number that is the same in every run.
    pub(super) fn id(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one((self.rpc.path(), &self.key))
    }
}

impl Request {
    /// Returns a request whose message has not arrived yet.
    pub(super) fn new(rpc: Rpc, timeout: Option<Duration>) -> Self {
        Self {
            rpc,
            timeout,
            requires_leader: false,
            is_from_go: false,
            began: Instant::now(),
            intent: Intent::Other,
            keys: Keys::default(),
            message_hash: None,
            consensus: None,
            revision: 0,
        }
    }

    /// Returns this request with its `message`, which is `None` if it is compressed or has arrived in several parts.
    pub(super) fn with(&self, message: Option<&[u8]>) -> Self {
        let keys = message.and_then(|message| Keys::decode(self.rpc, message)).unwrap_or_default();
        let range = message.filter(|_| self.rpc == Rpc::Range).and_then(|message| RangeRequest::decode(message).ok());
        Self {
            intent: Intent::of(self.rpc, message),
            keys,
            message_hash: message.map(|message| BuildHasherDefault::<DefaultHasher>::new().hash_one(message)),
            consensus: Consensus::of(self.rpc, message),
            revision: range.map_or(0, |range| range.revision),
            ..*self
        }
    }

    /// Returns how much longer the call can be held, if it is still to succeed before its deadline.
    pub(super) fn time_left(&self) -> Duration {
        self.timeout.map_or(Duration::MAX, |timeout| (timeout / 10 * 9).saturating_sub(self.began.elapsed()))
    }

    /// Returns whether the call can change keys or leases.
    pub(super) fn is_mutation(&self) -> bool {
        always_mutates(self.rpc) || (self.rpc == Rpc::Txn && !self.keys.is_read_only())
    }

    /// Returns whether this is a unary call on keys or leases that fails without a leader.
    pub(super) fn needs_leader(&self) -> bool {
        self.consensus.is_some()
    }

    /// Returns whether the client's library repeats this call after the code `Unavailable`, without telling the application.
    pub(super) fn is_retried_by_library(&self) -> bool {
        self.is_from_go && matches!(self.rpc, Rpc::Range | Rpc::LeaseGrant | Rpc::LeaseRevoke | Rpc::LeaseTimeToLive)
    }

    /// Returns whether this request seems to be another attempt of the call `first`, because only its timeout has shrunk.
    /// The connection may differ, because the library spreads its attempts over the members.
    pub(super) fn is_attempt_of(&self, first: &Self) -> bool {
        let later = self.began.saturating_duration_since(first.began);
        let shift = self.timeout.zip(first.timeout).map(|(own, first)| own.saturating_add(later).abs_diff(first));
        self.rpc == first.rpc
            && self.intent == first.intent
            && self.requires_leader == first.requires_leader
            && self.is_from_go == first.is_from_go
            && self.message_hash.is_some()
            && self.message_hash == first.message_hash
            && shift.is_some_and(|shift| shift < DEADLINE_TOLERANCE)
    }

    pub(super) fn is_renewal(&self) -> bool {
        self.rpc == Rpc::LeaseKeepAlive
    }

    /// Returns whether this request creates a watch that misses the writes before its arrival.
    pub(super) fn is_watch_from_now(&self) -> bool {
        self.rpc == Rpc::Watch && !self.keys.has_revision
    }

    /// Returns whether this request creates a watch of `key`, or is an unreadable request that could do so.
    pub(super) fn may_watch(&self, key: &'static str) -> bool {
        self.rpc == Rpc::Watch && (self.message_hash.is_none() || Keys::reading(key.into()).are_read_by(&self.keys))
    }

    pub(super) fn reads_one_key(&self) -> bool {
        self.rpc == Rpc::Range && self.keys.is_read_only() && !self.keys.has_range()
    }

    /// Returns whether this request reads a range at a given revision, as the later pages of a list do.
    pub(super) fn is_pinned_list(&self) -> bool {
        self.rpc == Rpc::Range && self.keys.has_revision && self.keys.has_range()
    }

    /// Returns whether the call changes the application's data, and not just a lock or a lease.
    pub(super) fn is_write(&self) -> bool {
        matches!(self.intent, Intent::Write(_))
    }

    /// Returns whether a healthy cluster answers this call at once.
    pub(super) fn is_prompt(&self) -> bool {
        self.rpc.row().shape == Shape::Unary && !matches!(self.rpc, Rpc::Lock | Rpc::Campaign)
    }

    pub(super) fn pattern(&self) -> Pattern {
        let key = self.keys.first().cloned().unwrap_or_default();
        // A segment with a digit is probably an ID or a counter.
        let segments =
            key.split_inclusive(|byte| b"/-_.:".contains(byte)).filter(|it| !it.iter().any(u8::is_ascii_digit));
        let key = segments.flatten().copied().collect();
        Pattern { rpc: self.rpc, intent: discriminant(&self.intent), key, form: self.keys.form() }
    }

    /// Returns the description with an indefinite article.
    pub(super) fn introduce(&self) -> String {
        let name = self.describe();
        let has_vowel = name.starts_with(['A', 'E', 'I', 'O']) || name.starts_with("Un");
        format!("{} {name}", if has_vowel { "an" } else { "a" })
    }

    /// Returns the method, with its first key.
    pub(super) fn describe(&self) -> String {
        match self.keys.first() {
            Some(key) => format!("{:?} of {}", self.rpc, quoted(key)),
            None => format!("{:?}", self.rpc),
        }
    }
}

impl Intent {
    fn of(rpc: Rpc, message: Option<&[u8]>) -> Self {
        message.and_then(|message| Self::decode(rpc, message)).unwrap_or(match rpc {
            Rpc::LeaseKeepAlive => Self::Renew(None),
            Rpc::Watch => Self::Watch(Bytes::new()),
            Rpc::Put | Rpc::DeleteRange | Rpc::Txn => Self::Write(Bytes::new()),
            _ => Self::Other,
        })
    }

    fn decode(rpc: Rpc, message: &[u8]) -> Option<Self> {
        let queue = |name: &[u8], lease| Self::Claim(Lock::Queue([name, b"/"].concat().into()), lease);
        Some(match rpc {
            Rpc::LeaseKeepAlive => Self::Renew(Some(LeaseKeepAliveRequest::decode(message).ok()?.id)),
            Rpc::LeaseGrant => {
                Self::Grant(Duration::from_secs(LeaseGrantRequest::decode(message).ok()?.ttl.max(0).unsigned_abs()))
            }
            Rpc::Range if RangeRequest::decode(message).ok()?.serializable => Self::SerializableRead,
            Rpc::Watch => match WatchRequest::decode(message).ok()?.request_union? {
                RequestUnion::CreateRequest(create) => Self::Watch(create.key),
                _ => return None,
            },
            Rpc::Put => Self::Write(PutRequest::decode(message).ok()?.key),
            Rpc::DeleteRange => Self::Write(DeleteRangeRequest::decode(message).ok()?.key),
            Rpc::Txn => Self::of_txn(&TxnRequest::decode(message).ok()?).unwrap_or(Self::Other),
            Rpc::Lock => LockRequest::decode(message).map(|it| queue(&it.name, it.lease)).ok()?,
            Rpc::Campaign => CampaignRequest::decode(message).map(|it| queue(&it.name, it.lease)).ok()?,
            _ => Self::Other,
        })
    }

    /// Returns the intent of the first write in `txn`. A claim puts a key with a lease, provided that the key is absent.
    fn of_txn(txn: &TxnRequest) -> Option<Self> {
        let checks_absence = |key: &Bytes| {
            let mut compares = txn.compare.iter().filter(|compare| compare.key == *key);
            compares.any(|it| matches!(it.target_union, None | Some(Version(0) | CreateRevision(0) | ModRevision(0))))
        };
        txn.success.iter().chain(&txn.failure).find_map(|operation| match operation.request.as_ref()? {
            Operation::RequestPut(put) if put.lease != 0 && checks_absence(&put.key) => {
                Some(Self::Claim(Lock::of(&put.key, put.lease), put.lease))
            }
            Operation::RequestPut(put) => Some(Self::Write(put.key.clone())),
            Operation::RequestDeleteRange(delete) => Some(Self::Write(delete.key.clone())),
            Operation::RequestTxn(nested) => Self::of_txn(nested),
            Operation::RequestRange(_) => None,
        })
    }
}

impl Lock {
    /// Returns the lock that `key` claims. The keys of a queue end with the ID of their lease.
    pub(super) fn of(key: &Bytes, lease: i64) -> Self {
        let ids = [format!("/{lease:x}"), format!("/{lease:016x}"), format!("/{lease}")];
        match ids.iter().find_map(|id| key.strip_suffix(id.as_bytes())) {
            Some(name) => Self::Queue(key.slice(..=name.len())),
            None => Self::Key(key.clone()),
        }
    }

    pub(super) fn covers(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(own) => own[..] == *key,
            Self::Queue(prefix) => key.starts_with(prefix),
        }
    }

    pub(super) fn describe(&self) -> String {
        let (Self::Key(name) | Self::Queue(name)) = self;
        format!("the lock {}", quoted(name))
    }
}

/// Returns the start of `key` in quotes, with control characters escaped.
pub(super) fn quoted(key: &[u8]) -> String {
    let (start, rest) = key.split_at(key.len().min(80));
    format!("{:?}{}", String::from_utf8_lossy(start), if rest.is_empty() { "" } else { "..." })
}

#[cfg(test)]
impl Request {
    pub(super) fn put(key: &str) -> Self {
        let put = PutRequest { key: key.to_owned().into(), ..PutRequest::default() };
        Self::new(Rpc::Put, None).with(Some(&put.encode_to_vec()))
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::etcdserverpb::{LeaseRevokeRequest, RequestOp};

    use super::*;

    #[test]
    fn a_pattern_ignores_only_the_segments_with_digits() {
        let pattern = |key| Request::put(key).pattern();
        assert_eq!(pattern("/v1/orders/17/state"), pattern("/v1/orders/a3f/state"));
        assert_ne!(pattern("/v1/orders"), pattern("/v1/heartbeat"));
    }

    #[test]
    fn an_attempt_has_the_same_message_and_metadata() {
        let call = Request::new(Rpc::LeaseRevoke, Some(Duration::from_secs(5)));
        let revoke = |id| call.with(Some(&LeaseRevokeRequest { id }.encode_to_vec()));
        assert!(revoke(1).is_attempt_of(&revoke(1)));
        for other in
            [revoke(2), Request { requires_leader: true, ..revoke(1) }, Request { is_from_go: true, ..revoke(1) }]
        {
            assert!(!other.is_attempt_of(&revoke(1)), "{other:?}");
        }
        assert!(!call.with(None).is_attempt_of(&call.with(None)));
    }

    #[test]
    fn a_transaction_needs_a_leader_as_in_etcd() {
        let range = |serializable| Operation::RequestRange(RangeRequest { serializable, ..RangeRequest::default() });
        for (operations, expected) in [
            (vec![], None),
            (vec![range(true)], None),
            (vec![range(false), range(true)], Some(Consensus::Read)),
            (vec![range(true), Operation::RequestPut(PutRequest::default())], Some(Consensus::Proposal)),
            (vec![Operation::RequestTxn(TxnRequest::default())], Some(Consensus::Proposal)),
        ] {
            let failure = operations.into_iter().map(|it| RequestOp { request: Some(it) }).collect();
            let txn = TxnRequest { failure, ..TxnRequest::default() };
            assert_eq!(Consensus::of(Rpc::Txn, Some(&txn.encode_to_vec())), expected, "{txn:?}");
        }
    }

    #[test]
    fn an_unreadable_call_needs_a_leader_only_if_its_method_always_does() {
        for (rpc, expected) in [(Rpc::Range, false), (Rpc::Txn, false), (Rpc::Put, true)] {
            assert_eq!(Request::new(rpc, None).with(None).needs_leader(), expected, "{rpc:?}");
        }
    }
}
