//! The states of a member with respect to its room. `core/testdata/room` has scenarios.
//!
//! In each step, a follower finds its best [`Way`] to the leader's state. That way determines the transition:
//!
//! | State | `Log` | `Snapshot` | `Rebuild` | `None` |
//! |---|---|---|---|---|
//! | `Following` | `Following` | `Draining` | `Draining` | `Draining` |
//! | `Draining` | `Following` | `Aside`, once drained | `Aside`, once drained | `Aside`, once drained |
//! | `Aside` | `Following` | `Fetching` | `Rebuilding`, after a delay | `Aside` |
//! | `Fetching` | `Following` | `Fetching` | `Aside` | `Aside` |
//! | `Rebuilding` | `Following` | `Fetching` | `Rebuilding` | `Aside` |
//!
//! A member that refuses a snapshot goes straight to `Aside`, because it is too far behind to finish any call. A member
//! that is elected, or restarts after its exclusion, is `Following`.

use core::time::Duration;

use super::room::Resources;
use crate::Instant;
use crate::knob::Knob;

/// A member gives up its copy only after that has been its best way for this long, because more room may be coming.
const REBUILD_DELAY: Duration = Duration::from_secs(10);

/// Whether a member has stepped aside, and how it returns. Only a full follower is in any state but the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// The member takes entries, and serves clients once it has caught up.
    #[default]
    Following,
    /// The member sends its clients away. It still takes entries, so that their last calls get a definite outcome.
    Draining {
        /// The end of the time for those calls.
        until: Instant,
        /// The logical size of the store when this state began.
        store_bytes: u64,
    },
    /// The member takes neither entries nor snapshots.
    Aside {
        /// Since when a rebuild has been possible. While it is not, this is the current time.
        since: Instant,
    },
    /// The member takes no entries, and asks for a snapshot.
    Fetching,
    /// The member takes neither entries nor snapshots, and asks for its exclusion.
    Rebuilding,
}

impl crate::rest::Temporary for State {
    fn is_clear(&self) -> bool {
        *self == Self::Following
    }
}

/// How a follower can reach the leader's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// By ordinary replication, because the member is not full, or must spend the rest of its margin for the quorum.
    Log,
    /// By a snapshot, which ends the shortage. The log would first add all the data that the leader has removed since.
    Snapshot,
    /// By discarding its copy, because the leader's store fits only in place of it.
    Rebuild,
    /// The member must wait for more room, a smaller store or a healthy quorum.
    None,
}

impl State {
    /// Returns whether the member is out of service, or about to be.
    #[must_use]
    pub fn is_aside(self) -> bool {
        self != Self::Following
    }

    pub(in crate::replica) fn takes_entries(self) -> bool {
        matches!(self, Self::Following | Self::Draining { .. })
    }

    pub(super) fn takes_snapshots(self) -> bool {
        self.takes_entries() || self == Self::Fetching
    }

    /// Returns the next state. Clients get `drain_time` to finish their calls.
    pub(super) fn next(self, way: Way, own: &Resources, now: Instant, drain_time: Duration) -> Self {
        match (self, way) {
            (_, Way::Log) => Self::Following,
            (Self::Following, _) => Self::Draining { until: now + drain_time, store_bytes: own.disk.store_bytes },
            (Self::Draining { until, store_bytes }, _) if now < until && !own.has_used_step(store_bytes) => self,
            (Self::Draining { .. }, _) => Self::Aside { since: now },
            (_, Way::Snapshot) => Self::Fetching,
            (Self::Aside { since }, Way::Rebuild) if now >= since + Knob::RebuildDelayMicros.or(REBUILD_DELAY) => {
                Self::Rebuilding
            }
            (Self::Aside { .. } | Self::Rebuilding, Way::Rebuild) => self,
            (Self::Fetching, Way::Rebuild) | (_, Way::None) => Self::Aside { since: now },
        }
    }
}
