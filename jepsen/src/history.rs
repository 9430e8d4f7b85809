//! What clients asked, when, and what they were answered.

use std::collections::BTreeSet;

use quorate_core::command::Outcome;
use quorate_core::error::Error;
use quorate_core::request::{
    DeleteRangeRequest, DeleteRangeResult, KeyValue, Lease, PutRequest, PutResult, RangeRequest, RangeResult,
    TxnRequest, TxnResult,
};
use quorate_core::{Blob, LeaseId, Revision, Ttl};

mod show;

pub(crate) use show::{show_kv, text};

/// Identifies an operation within its [`History`]; ascending in the order of invocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpId(pub u32);

/// When an event was recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamp {
    /// Nanoseconds on the one clock of the whole history: for people, and for [`crate::witness::Watermarks`].
    pub time: u64,
    /// The position among all events of the history: what the checkers order by.
    pub index: u32,
}

/// What a client asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// (etcd: Put)
    Put(PutRequest),
    /// (etcd: DeleteRange)
    DeleteRange(DeleteRangeRequest),
    /// (etcd: Txn) Read-only ones too.
    Txn(TxnRequest),
    /// (etcd: Range)
    Range(RangeRequest),
    /// (etcd: Compact)
    Compact(Revision),
    /// (etcd: LeaseGrant)
    LeaseGrant {
        /// `None`: the server picks one.
        id: Option<LeaseId>,
        /// As asked for; the server may raise it.
        ttl: Ttl,
    },
    /// (etcd: LeaseRevoke)
    LeaseRevoke(LeaseId),
}

/// What a client was answered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// To [`Op::Put`].
    Put(PutResult),
    /// To [`Op::DeleteRange`].
    DeleteRange(DeleteRangeResult),
    /// To [`Op::Txn`]. The revisions of nested txns are not compared, since they are not on the wire.
    Txn(TxnResult),
    /// To [`Op::Range`].
    Range(RangeResult),
    /// To [`Op::Compact`]: the store's revision.
    Compact(Revision),
    /// To [`Op::LeaseGrant`]: the lease as granted, and the store's revision.
    LeaseGrant(Lease, Revision),
    /// To [`Op::LeaseRevoke`]: the store's revision after it.
    LeaseRevoke(Revision),
}

impl Response {
    /// The store's revision when the operation was executed, of the response's header.
    #[must_use]
    pub fn revision(&self) -> Revision {
        match self {
            Self::Put(r) => r.revision,
            Self::DeleteRange(r) => r.revision,
            Self::Txn(r) => r.revision,
            Self::Range(r) => r.revision,
            Self::Compact(r) | Self::LeaseGrant(_, r) | Self::LeaseRevoke(r) => *r,
        }
    }

    /// The response of a command's outcome; `None` for commands that no client sends.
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

/// What is known of an operation's outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Status {
    /// Not answered, and perhaps never: it may take effect at any time from its invocation on, or never.
    Pending,
    /// Answered.
    Returned(Response),
    /// The store evaluated it and refused it. The checkers verify the reason.
    Refused(Error),
    /// It did not take effect and never will.
    Failed,
}

/// One request of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Who sent it.
    pub client: u64,
    /// The request.
    pub op: Op,
    /// When it was sent.
    pub invoked: Timestamp,
    /// When the answer arrived; `None` while [`Status::Pending`].
    pub completed: Option<Timestamp>,
    /// The answer.
    pub status: Status,
}

impl Operation {
    /// The response of an operation that was answered.
    #[must_use]
    pub fn response(&self) -> Option<&Response> {
        match &self.status {
            Status::Returned(response) => Some(response),
            Status::Pending | Status::Refused(_) | Status::Failed => None,
        }
    }
}

/// What a client learned about the store other than by an operation's response, for example from a watch event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Observation {
    /// The store has reached this revision.
    Revision(Revision),
    /// `kv.mod_revision` put exactly this.
    Put(KeyValue),
    /// `revision` removed `key`.
    Delete {
        /// The removed key.
        key: Blob,
        /// The revision that removed it.
        revision: Revision,
    },
    /// All changes of a revision were seen: there were exactly so many.
    ChangeCount {
        /// The revision.
        revision: Revision,
        /// How many puts and deletes it made.
        changes: u32,
    },
    /// All changes of a revision were seen: they were of these keys, in this order.
    ChangeOrder {
        /// The revision.
        revision: Revision,
        /// The keys that it put or deleted.
        keys: Vec<Blob>,
    },
}

impl Observation {
    /// The revision that the store had reached by then.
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

/// All operations of all clients on one store that began empty.
///
/// Record events in the order of time: of two events at the same nanosecond, the one recorded first counts as earlier.
/// When merging logs whose clocks are coarser than that, put invocations before answers.
///
/// An endless history is checked piece by piece: [`crate::witness::Checker::checkpoint`] truncates what it has
/// explained. The remaining operations keep their IDs, the remaining observations their numbers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// Operations that were kept when everything else of their time was truncated; ascending.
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

/// Where a history can be truncated: every operation from before has been answered, or was given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TruncationPoint {
    /// The first operation that stays.
    pub(crate) first: OpId,
    /// The first event that stays.
    pub(crate) at: Timestamp,
}

impl History {
    /// A history without operations.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// `client` sends `op` at `now`, in nanoseconds.
    ///
    /// # Panics
    /// If time runs backwards (so do the methods below), or if there are more than 2^32 operations.
    pub fn invoke(&mut self, client: u64, now: u64, op: Op) -> OpId {
        let id = self.next_id();
        let invoked = self.record(now, Event::Invoke(id));
        self.awaited.insert(id);
        self.operations.push(Operation { client, op, invoked, completed: None, status: Status::Pending });
        id
    }

    /// The answer to `id` arrived.
    pub fn complete(&mut self, id: OpId, now: u64, response: Response) {
        self.set_status(id, now, Status::Returned(response));
    }

    /// The operation did not take effect and never will.
    pub fn fail(&mut self, id: OpId, now: u64) {
        self.set_status(id, now, Status::Failed);
    }

    /// The store refused the operation with `error`. The checkers verify that some state it may have met is a reason
    /// for that.
    pub fn refuse(&mut self, id: OpId, now: u64, error: Error) {
        self.set_status(id, now, Status::Refused(error));
    }

    /// The outcome of the operation will stay unknown: it may still take effect at any later time, but no answer will
    /// come.
    ///
    /// # Panics
    /// If it has been answered.
    pub fn unknown(&mut self, id: OpId) {
        assert_eq!(self.get(id).status, Status::Pending, "{id:?} has been answered");
        self.awaited.remove(&id);
    }

    /// The answer to `id` as a client of the API gets it. After an error that leaves the outcome unknown, the operation
    /// stays pending.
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

    /// A client learned something other than by an answer, for example from a watch.
    pub fn observe(&mut self, now: u64, observation: Observation) {
        let number = self.truncated.observations.checked_add(self.observations.len() as u32);
        self.record(now, Event::Observe(number.expect("more than 2^32 observations")));
        self.observations.push(observation);
    }

    /// The operation `id`.
    ///
    /// # Panics
    /// If it belongs to another history or was truncated.
    #[must_use]
    pub fn get(&self, id: OpId) -> &Operation {
        self.find(id).unwrap_or_else(|| panic!("{id:?} belongs to another history or was truncated"))
    }

    /// The operation `id`, unless it was truncated.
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

    /// All operations that were not truncated, in the order of invocation.
    pub fn operations(&self) -> impl Iterator<Item = (OpId, &Operation)> {
        let retained = self.retained.iter().map(|(id, operation)| (*id, operation));
        retained.chain((self.truncated.operations..).map(OpId).zip(&self.operations))
    }

    /// All observations that were not truncated, in the order of time.
    #[must_use]
    pub fn observations(&self) -> &[Observation] {
        &self.observations
    }

    /// The observation of an [`Event::Observe`] that was not truncated.
    pub(crate) fn observation(&self, number: u32) -> &Observation {
        &self.observations[(number - self.truncated.observations) as usize]
    }

    /// All events that were not truncated, in the order of time.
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

    /// A copy of the history in which one operation has another status, for tests of the checkers.
    #[must_use]
    pub fn with_status(&self, id: OpId, status: Status) -> Self {
        let mut changed = self.clone();
        changed.operations[(id.0 - self.truncated.operations) as usize].status = status;
        changed
    }
}
