//! Records the requests of clients, their responses, and the times of both.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::command::Outcome;
use quorate_core::error::Error;
use quorate_core::request::{
    DeleteRangeRequest, DeleteRangeResult, KeyValue, Lease, PutRequest, PutResult, RangeRequest, RangeResult,
    TxnRequest, TxnResult,
};
use quorate_core::{Blob, LeaseId, Revision, Ttl};

mod show;

pub(crate) use show::{show_kv, text};

/// Identifies an operation within its [`History`]. IDs ascend in the order of invocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u32);

/// When an event was recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamp {
    /// Nanoseconds on the history's single clock. Reports and [`crate::witness::Watermarks`] use this time.
    pub time: u64,
    /// The position among all events of the history. The checkers order events by this index.
    pub index: u32,
}

/// A client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Writes a key. (etcd: Put)
    Put(PutRequest),
    /// Deletes a range of keys. (etcd: DeleteRange)
    DeleteRange(DeleteRangeRequest),
    /// Executes a transaction, which may be read-only. (etcd: Txn)
    Txn(TxnRequest),
    /// Reads a range of keys. (etcd: Range)
    Range(RangeRequest),
    /// Discards the history before a revision. (etcd: Compact)
    Compact(Revision),
    /// Creates a lease. (etcd: LeaseGrant)
    LeaseGrant {
        /// The ID of the lease, or `None` if the server chooses it.
        id: Option<LeaseId>,
        /// The requested TTL, which the server may raise.
        ttl: Ttl,
    },
    /// Deletes a lease and its keys. (etcd: LeaseRevoke)
    LeaseRevoke(LeaseId),
    /// Replaces all keys and leases, as `quoratectl restore` does. The store skips at least one revision, and compacts
    /// the history before its new revision.
    ///
    /// Only the response names that revision, so find out how a restore has ended and record that. While a restore is
    /// pending, a history that cannot be explained without it is [undecided](crate::witness::Failure::Undecided).
    Restore(Arc<Backup>),
}

/// The keys and leases that a restore puts into the store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backup {
    /// The keys, which keep their revisions and versions.
    pub keys: Vec<KeyValue>,
    /// The leases.
    pub leases: Vec<Lease>,
}

impl Backup {
    /// Returns the backup with another ID for each lease.
    #[must_use]
    pub fn with_leases(&self, rename: impl Fn(LeaseId) -> LeaseId) -> Self {
        let keys = self.keys.iter().map(|kv| KeyValue { lease: kv.lease.map(&rename), ..kv.clone() }).collect();
        let leases = self.leases.iter().map(|lease| Lease { id: rename(lease.id), ..*lease }).collect();
        Self { keys, leases }
    }
}

/// The response to a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The response to [`Op::Put`].
    Put(PutResult),
    /// The response to [`Op::DeleteRange`].
    DeleteRange(DeleteRangeResult),
    /// The response to [`Op::Txn`]. The revisions of nested txns are not compared, because they are not on the wire.
    Txn(TxnResult),
    /// The response to [`Op::Range`].
    Range(RangeResult),
    /// The response to [`Op::Compact`], with the store's revision.
    Compact(Revision),
    /// The response to [`Op::LeaseGrant`], with the granted lease and the store's revision.
    LeaseGrant(Lease, Revision),
    /// The response to [`Op::LeaseRevoke`], with the store's revision after the revocation.
    LeaseRevoke(Revision),
    /// The response to [`Op::Restore`], with the store's new revision.
    Restore(Revision),
}

impl Response {
    /// Returns the revision in the response's header, which is the store's revision when it executed the operation.
    #[must_use]
    pub fn revision(&self) -> Revision {
        match self {
            Self::Put(r) => r.revision,
            Self::DeleteRange(r) => r.revision,
            Self::Txn(r) => r.revision,
            Self::Range(r) => r.revision,
            Self::Compact(r) | Self::LeaseGrant(_, r) | Self::LeaseRevoke(r) | Self::Restore(r) => *r,
        }
    }

    /// Converts the outcome of a command to a response. Returns `None` for commands that no client sends.
    #[must_use]
    pub fn of(outcome: Outcome) -> Option<Self> {
        Some(match outcome {
            Outcome::Put(r) => Self::Put(r),
            Outcome::DeleteRange(r) => Self::DeleteRange(r),
            Outcome::Txn(r) => Self::Txn(r),
            Outcome::Compact(r) => Self::Compact(r),
            Outcome::LeaseGrant(lease, r) => Self::LeaseGrant(lease, r),
            Outcome::LeaseRevoke(r) => Self::LeaseRevoke(r),
            Outcome::Done | Outcome::Alarms(_) | Outcome::SessionOpened(_) | Outcome::Members(_) => return None,
        })
    }
}

/// The outcome of an operation, as far as it is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// There is no response yet. The operation may take effect at any time after its invocation, or never.
    Pending,
    /// The operation succeeded.
    Returned(Response),
    /// The store evaluated the operation and refused it. The checkers verify the reason.
    Refused(Error),
    /// The operation did not take effect and never will.
    Failed,
}

/// One request of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client that sent the request.
    pub client: u64,
    /// The request.
    pub op: Op,
    /// When the request was sent.
    pub invoked: Timestamp,
    /// When the response arrived, or `None` while the status is [`Status::Pending`].
    pub completed: Option<Timestamp>,
    /// The outcome.
    pub status: Status,
}

impl Operation {
    /// Returns the response if the operation succeeded.
    #[must_use]
    pub fn response(&self) -> Option<&Response> {
        match &self.status {
            Status::Returned(response) => Some(response),
            Status::Pending | Status::Refused(_) | Status::Failed => None,
        }
    }

    /// Returns the new revision if the operation is a restore that has succeeded.
    pub(crate) fn restored_at(&self) -> Option<Revision> {
        match self.response()? {
            Response::Restore(revision) => Some(*revision),
            _ => None,
        }
    }
}

/// A fact about the store that a client learned without a response to an operation, for example from a watch event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// The store has reached this revision.
    Revision(Revision),
    /// The revision `kv.mod_revision` wrote exactly this key-value pair.
    Put(KeyValue),
    /// `revision` removed `key`.
    Delete {
        /// The removed key.
        key: Blob,
        /// The revision that removed it.
        revision: Revision,
    },
    /// A client saw all changes of a revision, and there were exactly this many.
    ChangeCount {
        /// The revision.
        revision: Revision,
        /// The number of puts and deletes in the revision.
        changes: u32,
    },
    /// A client saw all changes of a revision, and they affected these keys in this order.
    ChangeOrder {
        /// The revision.
        revision: Revision,
        /// The keys that the revision put or deleted.
        keys: Vec<Blob>,
    },
}

impl Observation {
    /// Returns a revision that the store had reached at the time of the observation.
    #[must_use]
    pub fn revision(&self) -> Revision {
        match self {
            Self::Put(kv) => kv.mod_revision,
            Self::Revision(revision)
            | Self::Delete { revision, .. }
            | Self::ChangeCount { revision, .. }
            | Self::ChangeOrder { revision, .. } => *revision,
        }
    }
}

/// One entry of a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// The operation was sent.
    Invoke(OpId),
    /// The operation was answered.
    Complete(OpId),
    /// The observation with this number was made.
    Observe(u32),
}

/// The operations of all clients on one store that was initially empty.
///
/// Record events in chronological order. If two events have the same time, the one recorded first counts as earlier. If
/// you merge logs with coarse clocks, put invocations before responses that have the same time.
///
/// A long history can be checked incrementally, because [`crate::witness::Checker::checkpoint`] truncates the part that
/// has been checked. Truncation does not change the IDs of the remaining operations or the numbers of the remaining
/// observations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Operations that were kept when the history around them was truncated, in ascending order.
    retained: Vec<(OpId, Operation)>,
    /// How many entries of the following lists were truncated.
    truncated: Truncated,
    /// Ascending and without gaps in [`OpId`], from `truncated.operations` on.
    operations: Vec<Operation>,
    observations: Vec<Observation>,
    events: Vec<Event>,
    /// Operations whose answers may still arrive.
    awaited: BTreeSet<OpId>,
    /// The time of the last event.
    now: u64,
}

/// How many entries a history has truncated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Truncated {
    operations: u32,
    observations: u32,
    events: u32,
}

/// A point at which a history can be truncated, because every earlier operation has been answered or abandoned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TruncationPoint {
    /// The first operation that stays.
    pub(crate) first: OpId,
    /// The first event that stays.
    pub(crate) at: Timestamp,
}

impl History {
    /// Returns an empty history.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Records that `client` sends `op` at `now`, in nanoseconds.
    ///
    /// # Panics
    /// Panics if there are more than 2^32 operations. Every method that records an event panics if `now` is earlier
    /// than the previous event.
    pub fn invoke(&mut self, client: u64, now: u64, op: Op) -> OpId {
        let id = self.next_id();
        let invoked = self.record(now, Event::Invoke(id));
        self.awaited.insert(id);
        self.operations.push(Operation { client, op, invoked, completed: None, status: Status::Pending });
        id
    }

    /// Records the successful response to `id`.
    pub fn complete(&mut self, id: OpId, now: u64, response: Response) {
        self.set_status(id, now, Status::Returned(response));
    }

    /// Records that the operation did not take effect and never will.
    pub fn fail(&mut self, id: OpId, now: u64) {
        self.set_status(id, now, Status::Failed);
    }

    /// Records that the store refused the operation with `error`. The checkers verify that a state which the operation
    /// may have seen justifies the error.
    pub fn refuse(&mut self, id: OpId, now: u64, error: Error) {
        self.set_status(id, now, Status::Refused(error));
    }

    /// Records that no response will arrive. The operation may still take effect at any later time.
    ///
    /// # Panics
    /// Panics if the operation has been answered.
    pub fn unknown(&mut self, id: OpId) {
        assert_eq!(self.get(id).status, Status::Pending, "{id:?} has been answered");
        self.awaited.remove(&id);
    }

    /// Records the result of `id` as a client of the API receives it. The operation stays pending after an error that
    /// leaves its outcome unknown.
    pub fn answer(&mut self, id: OpId, now: u64, answer: Result<Response, Error>) {
        match answer {
            Ok(response) => self.complete(id, now, response),
            Err(
                error @ (Error::KeyNotFound
                | Error::Compacted { .. }
                | Error::FutureRevision
                | Error::LeaseNotFound
                | Error::LeaseExists),
            ) => self.refuse(id, now, error),
            Err(
                Error::EmptyKey
                | Error::ValueProvided
                | Error::LeaseProvided
                | Error::TooManyOps
                | Error::DuplicateKey
                | Error::InvalidSortOption
                | Error::LeaseTtlTooLarge
                | Error::RequestTooLarge
                | Error::TooManyRequests
                | Error::NotSupportedForLearner
                | Error::NoSpace
                | Error::PermissionDenied
                | Error::UserEmpty
                | Error::UserNotFound
                | Error::InvalidAuthToken
                | Error::AuthOldRevision,
            ) => self.fail(id, now),
            Err(_) => self.unknown(id),
        }
    }

    /// Records an observation, for example from a watch event.
    pub fn observe(&mut self, now: u64, observation: Observation) {
        let number = self.truncated.observations.checked_add(self.observations.len() as u32);
        self.record(now, Event::Observe(number.expect("more than 2^32 observations")));
        self.observations.push(observation);
    }

    /// Returns the operation `id`.
    ///
    /// # Panics
    /// Panics if the operation belongs to another history or was truncated.
    #[must_use]
    pub fn get(&self, id: OpId) -> &Operation {
        self.find(id).unwrap_or_else(|| panic!("{id:?} belongs to another history or was truncated"))
    }

    /// Returns the operation `id`, unless it was truncated.
    #[must_use]
    pub fn find(&self, id: OpId) -> Option<&Operation> {
        match id.0.checked_sub(self.truncated.operations) {
            Some(position) => self.operations.get(position as usize),
            None => {
                let position = self.retained.binary_search_by_key(&id, |(id, _)| *id).ok()?;
                Some(&self.retained[position].1)
            }
        }
    }

    /// Returns all operations that were not truncated, in the order of invocation.
    pub fn operations(&self) -> impl Iterator<Item = (OpId, &Operation)> {
        let retained = self.retained.iter().map(|(id, operation)| (*id, operation));
        retained.chain((self.truncated.operations..).map(OpId).zip(&self.operations))
    }

    /// Returns all observations that were not truncated, in chronological order.
    #[must_use]
    pub fn observations(&self) -> &[Observation] {
        &self.observations
    }

    /// The observation of an [`Event::Observe`] that was not truncated.
    pub(crate) fn observation(&self, number: u32) -> &Observation {
        &self.observations[(number - self.truncated.observations) as usize]
    }

    /// Returns all events that were not truncated, in chronological order.
    #[must_use]
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// The first operation after the last truncation.
    pub(crate) fn first_id(&self) -> OpId {
        OpId(self.truncated.operations)
    }

    /// The latest point at which the history can be truncated.
    pub(crate) fn truncation_point(&self) -> TruncationPoint {
        match self.awaited.first() {
            Some(first) => TruncationPoint { first: *first, at: self.get(*first).invoked },
            None => {
                TruncationPoint { first: self.next_id(), at: Timestamp { time: self.now, index: self.next_index() } }
            }
        }
    }

    /// How many operations there are from [`History::first_id`] on.
    pub(crate) fn len_since_truncation(&self) -> usize {
        self.operations.len()
    }

    /// Removes everything before `point`, except for the operations that `keep` names.
    pub(crate) fn truncate(&mut self, point: TruncationPoint, keep: impl Fn(OpId) -> bool) {
        self.retained.retain(|(id, _)| keep(*id));
        let first = self.truncated.operations;
        let old = self.operations.drain(..(point.first.0 - first) as usize);
        self.retained.extend((first..).map(OpId).zip(old).filter(|(id, _)| keep(*id)));
        let events = self.events.drain(..(point.at.index - self.truncated.events) as usize);
        let observations = events.filter(|event| matches!(event, Event::Observe(_))).count();
        self.observations.drain(..observations);
        self.truncated.operations = point.first.0;
        self.truncated.events = point.at.index;
        self.truncated.observations += u32::try_from(observations).expect("fewer than 2^32 observations");
    }

    fn set_status(&mut self, id: OpId, now: u64, status: Status) {
        let completed = self.record(now, Event::Complete(id));
        let operation = &mut self.operations[(id.0 - self.truncated.operations) as usize];
        assert_eq!(operation.status, Status::Pending, "{id:?} has been answered");
        operation.completed = Some(completed);
        operation.status = status;
        self.awaited.remove(&id);
    }

    /// The ID of the next operation.
    pub(crate) fn next_id(&self) -> OpId {
        let id = self.truncated.operations.checked_add(self.operations.len() as u32);
        OpId(id.expect("more than 2^32 operations"))
    }

    fn next_index(&self) -> u32 {
        self.truncated.events.checked_add(self.events.len() as u32).expect("more than 2^32 events")
    }

    fn record(&mut self, now: u64, event: Event) -> Timestamp {
        assert!(now >= self.now, "clock ran backwards: {now} < {}", self.now);
        self.now = now;
        let timestamp = Timestamp { time: now, index: self.next_index() };
        self.events.push(event);
        timestamp
    }

    /// Returns a copy of the history in which one operation has another status. Tests of the checkers use this.
    #[must_use]
    pub fn with_status(&self, id: OpId, status: Status) -> Self {
        let mut changed = self.clone();
        changed.operations[(id.0 - self.truncated.operations) as usize].status = status;
        changed
    }
}
