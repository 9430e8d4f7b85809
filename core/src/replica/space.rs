//! Keeps a cluster running while members run out of disk space or memory, and brings those members back.
//!
//! Each member classifies its disk and its index as a [`Room`] (`room.rs`), and the worse of the two counts:
//!
//! - A *short* member keeps working, but repeats a [`SpaceReport`] to its leader. A short leader hands over.
//! - A *full* follower *steps aside*: it leaves service as for a stop, and then takes no entries. It still votes and
//!   answers heartbeats. `state.rs` has its states and its ways back, and `follower.rs` carries them out.
//! - The leader answers each report with a [`SpaceVerdict`] (`leader.rs`). If no quorum has room, all members refuse the
//!   requests that add data, apart from a few small ones. Full members then stay, so that deletes still commit.
//!
//! None of this is stored or replicated. Reports and verdicts expire, so each state ends with its cause. Safety does not
//! depend on it, because Raft sees only lost messages, and a rebuild uses the ordinary exclusion (`notices.rs`).

mod follower;
mod leader;
mod messages;
mod notices;
mod room;
mod small_writes;
mod state;

use alloc::vec::Vec;
use core::time::Duration;

use self::follower::Follower;
pub(super) use self::leader::Reports;
pub use self::messages::{IndexMessage, SpaceReport, SpaceVerdict};
use self::notices::Notices;
pub use self::room::{IndexUsage, Measurement, Room, STEPS_PER_MARGIN};
use self::room::{Resource, Resources};
use self::small_writes::SmallWrites;
pub use self::state::State;
use super::io::{Input, Output};
use super::{PeerMessage, Replica};
use crate::operation::Operation;
use crate::raft::{Body, Message};
use crate::{Instant, NodeId};

/// Reports and verdicts expire after this many election timeouts.
const EXPIRY_TIMEOUTS: u32 = 2;
/// A new leader expects all reports within this many heartbeats.
const SETTLING_HEARTBEATS: u32 = 3;

/// A server's highest value of [`Measurement::small_write_bytes`].
pub const SMALL_WRITE_BYTES: u64 = 2 << 20;

/// The consequences of its disk space and its memory for this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SpaceStatus {
    /// Whether this member lacks the disk space for its store, or for a snapshot.
    pub is_short: bool,
    /// Whether this member lacks the memory for its index, or for that of a snapshot.
    pub lacks_memory: bool,
    /// Whether this member has stepped aside, and how it returns.
    pub state: State,
    /// Whether requests that add data fail, because no quorum has room.
    pub refuses_growth: bool,
    /// See [`Measurement::free_bytes`].
    pub free_bytes: u64,
    /// The free space at which this member is no longer short.
    pub needed_bytes: u64,
}

/// This member's knowledge of its own room and of the others'.
#[derive(Clone, Debug, Default)]
pub(super) struct Space {
    own: Resources,
    /// The latest verdict and its expiry. A short member keeps an expired verdict during an election.
    verdict: Option<(SpaceVerdict, Instant)>,
    small_writes: SmallWrites,
    /// On the leader, this has its default value.
    follower: Follower,
    notices: Notices,
}

crate::at_rest! {
    Space {
        temporary: verdict;
        parts: small_writes, follower;
        lasting: own, notices;
    }
}

impl Space {
    /// Returns the worse room of the disk and the index. A member that needs a snapshot which does not fit is full.
    fn room(&self) -> Room {
        if self.follower.refusal.is_some() { Room::Full } else { self.own.room() }
    }

    /// Records a change of the leader or of the term.
    pub(super) fn leader_changed(&mut self) {
        self.follower.leader_changed();
    }

    pub(super) fn state(&self) -> State {
        self.follower.state
    }

    /// Returns the latest measurements of the disk and of the index.
    pub(super) fn measurements(&self) -> (Measurement, Option<IndexUsage>) {
        (self.own.disk, self.own.index)
    }

    /// Handles [`Input::IndexMeasured`].
    pub(super) fn index_measured(&mut self, index: IndexUsage) {
        self.own.index_measured(index);
    }

    /// Returns `input`, or [`Input::Wake`] in place of entries and snapshot chunks for which this member has no room.
    pub(super) fn admit(&self, input: Input) -> Input {
        let is_admitted = match &input {
            Input::Receive { message: PeerMessage::Snapshot(_), .. } => self.state().takes_snapshots(),
            Input::Receive { message: PeerMessage::Raft(Message { body: Body::Append { .. }, .. }), .. } => {
                self.state().takes_entries()
            }
            _ => true,
        };
        if is_admitted { input } else { Input::Wake }
    }
}

impl Replica {
    /// Returns the consequences of its disk space and its memory for this member.
    #[must_use]
    pub fn space_status(&self) -> SpaceStatus {
        let Space { own, follower, .. } = &self.space;
        let refused_for = follower.refusal.map(|refusal| refusal.lacking);
        SpaceStatus {
            is_short: own.disk.room != Room::Enough || refused_for == Some(Resource::Disk),
            lacks_memory: own.index_room != Room::Enough || refused_for == Some(Resource::Memory),
            state: follower.state,
            refuses_growth: self.refuses_growth(),
            free_bytes: own.disk.free_bytes,
            needed_bytes: own.disk.needed_bytes.max(self.space.bytes_for_refused_snapshot()),
        }
    }

    /// Returns whether this member has stepped aside for lack of disk space or memory.
    #[must_use]
    pub fn is_aside(&self) -> bool {
        self.space.state().is_aside()
    }

    /// Returns whether this member has asked for its exclusion, in order to make room for the leader's store. It takes no
    /// entries, so its driver must ask the other members whether it has been excluded.
    #[must_use]
    pub fn wants_rebuild(&self) -> bool {
        self.space.state() == State::Rebuilding
    }

    /// Returns whether requests that add data must fail, unless they are small.
    fn refuses_growth(&self) -> bool {
        self.space.verdict.is_some_and(|(verdict, expiry)| verdict.lacks_room && self.now < expiry)
    }

    /// Returns whether there is room for a client's `operation`. If it uses the margin, it is counted.
    pub(super) fn find_room(&mut self, operation: &Operation) -> bool {
        !(self.refuses_growth() && operation.adds_data())
            || self.space.small_writes.admit(self.now, operation, self.space.own.disk.small_write_bytes)
    }

    /// Returns whether this member is in service, and has its margins of disk space and memory.
    pub(super) fn has_ample_room(&self) -> bool {
        !self.is_aside() && matches!(self.space.room(), Room::Enough)
    }

    /// Returns whether this leader lacks room although a quorum has it.
    pub(super) fn must_yield_for_space(&self) -> bool {
        self.space.room() != Room::Enough && self.is_leader_settled() && !self.refuses_growth()
    }

    fn is_leader_settled(&self) -> bool {
        self.now >= self.leader_since + self.config.raft.heartbeat.saturating_mul(SETTLING_HEARTBEATS)
    }

    pub(super) fn space_ttl(&self) -> Duration {
        self.config.raft.election_timeout.saturating_mul(EXPIRY_TIMEOUTS)
    }

    /// Returns the interval at which a message is repeated so that it does not expire, even if some copies are lost.
    fn renewal_interval(&self) -> Duration {
        self.config.raft.election_timeout / 2
    }

    /// Handles [`Input::DiskMeasured`].
    pub(super) fn disk_measured(&mut self, disk: Measurement) {
        self.space.own.disk = disk;
        if !self.refuses_growth() && self.status.leader.is_some() && self.is_leader_settled() {
            self.space.small_writes = SmallWrites::default();
        }
    }

    /// Handles [`super::PeerMessage::Index`].
    pub(super) fn on_index_message(&mut self, from: NodeId, message: IndexMessage, out: &mut Vec<Output>) {
        match message {
            IndexMessage::Size(bytes) => self.on_index_size(from, bytes),
            IndexMessage::TooLarge => {}
            IndexMessage::WantSize => self.send_index_size(from, out),
            IndexMessage::WantSnapshot => self.on_want_snapshot(from, out),
        }
    }

    /// Acts on the latest measurements, reports and verdict. It needs no timer, because measurements arrive periodically.
    pub(super) fn run_space(&mut self, out: &mut Vec<Output>) {
        self.run_rebuild_notices(out);
        let space = &self.space;
        let has_reports = self.leading.as_ref().is_some_and(|leading| !leading.reports.is_empty());
        let is_at_rest = space.verdict.is_none() && space.follower.is_at_rest() && !has_reports;
        if is_at_rest && space.room() == Room::Enough && self.receiver.is_none() {
            return;
        }
        if self.leads() {
            self.lead_space(out);
        } else {
            self.follow_space(out);
        }
        // The notice precedes the first heartbeat reply that asks for the exclusion.
        self.run_rebuild_notices(out);
        self.update_exclusion_request();
        self.check_space();
    }

    fn check_space(&self) {
        let state = self.space.state();
        if state.is_aside() {
            assert!(!self.leads(), "the leader is {state:?}");
            assert_eq!(self.space.room(), Room::Full, "a member with room is {state:?}");
        }
        assert!(state.takes_entries() || self.waiting.len() == 0, "requests wait on a member that is {state:?}");
        assert!(self.space.follower.refusal.is_none() || !state.takes_snapshots(), "{state:?} after a refusal");
        assert!(!(self.wants_rebuild() && self.refuses_growth()), "a member that the quorum needs gives up its copy");
    }
}
