//! Lets the simulator check every step of a [`Replica`] and of its Raft instance. The server sets no observer.

use alloc::boxed::Box;
use core::fmt::Debug;
use core::panic::{RefUnwindSafe, UnwindSafe};

use super::{Replica, io};
use crate::request::Alarm;
use crate::store::{LeaseRecord, Members};
use crate::{FeatureLevel, Instant, LeaseId, LogIndex, NodeId, Revision, raft};

/// The start or the end of a step. A step of the replica contains any number of steps of Raft.
#[derive(Clone, Copy, Debug)]
pub enum Observation<'a> {
    /// The replica is about to handle this input.
    Input(&'a io::Input),
    /// The replica has finished a step with these outputs.
    Outputs(&'a [io::Output]),
    /// Raft is about to handle this input.
    RaftInput(&'a raft::Input),
    /// Raft has finished a step with these outputs, which the replica has not handled yet.
    RaftOutputs(&'a [raft::Output]),
    /// The leader has made an offer, between two steps of Raft.
    Offered {
        /// The follower.
        to: NodeId,
        /// The offer.
        offer: raft::offer::Offer,
        /// Whether the offer answers the read index request of Raft's previous step.
        answers_read: bool,
    },
    /// A poll has confirmed a read index, within a step of the replica.
    Polled {
        /// The ID of the request.
        read: u64,
        /// The read index.
        index: LogIndex,
    },
    /// The member has stopped waiting for the ballots of its polls, within a step of the replica.
    BallotsLate,
    /// The stream to the leader has reopened, between two steps.
    LeaderStreamOpened,
}

/// A replica's copies of the applied state, apart from the [leases](Replica::lease_records).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copies<'a> {
    /// The store's revision.
    pub revision: Revision,
    /// The cluster's feature level.
    pub level: FeatureLevel,
    /// The active alarms.
    pub alarms: &'a [Alarm],
    /// The member records.
    pub members: &'a Members,
}

/// Receives the steps of one replica, and cannot influence them.
pub trait Observer: Debug + Send + Sync + UnwindSafe + RefUnwindSafe {
    /// Handles an observation at time `now` of the member's clock.
    fn observe(&mut self, now: Instant, replica: &Replica, observation: Observation<'_>);
}

/// A replica's observer. A copy of the replica has none.
#[derive(Debug, Default)]
pub(super) struct ObserverSlot(Option<Box<dyn Observer>>);

impl Clone for ObserverSlot {
    fn clone(&self) -> Self {
        Self(None)
    }
}

impl Replica {
    /// Reports all later steps to `observer`.
    pub fn set_observer(&mut self, observer: Box<dyn Observer>) {
        self.observer.0 = Some(observer);
    }

    /// Returns when this member will propose the expiry of lease `id`, or `None` if it runs no timer for that lease.
    #[must_use]
    pub fn lease_timer(&self, id: LeaseId) -> Option<Instant> {
        self.leases.expiry.timer(id)
    }

    /// Returns the leases in the table of timers, in the order of their IDs.
    pub fn lease_records(&self) -> impl ExactSizeIterator<Item = LeaseRecord> {
        self.leases.expiry.records()
    }

    /// Returns this member's copies of the state at [`Replica::applied_index`].
    #[must_use]
    pub fn copies(&self) -> Copies<'_> {
        let (level, alarms) = (self.level.active(), self.exclusion.alarms());
        Copies { revision: self.revision, level, alarms, members: &self.membership.records }
    }

    pub(super) fn notify(&mut self, observation: Observation<'_>) {
        if let Some(mut observer) = self.observer.0.take() {
            observer.observe(self.now, self, observation);
            self.observer.0 = Some(observer);
        }
    }
}
