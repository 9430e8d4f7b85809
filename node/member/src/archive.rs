//! Continuous backup. `docs/internals/archive.md` explains the design, and `archive/object.rs` has the format.
//!
//! The applier records its batches in a [`Backlog`]. On the leader, the [`Archiver`] turns the backlog into *segments*,
//! and now and then the whole store into a *base*. To read an archive, [`read_timelines`] lists it, and [`restore`] loads a
//! base and applies the segments that follow it.

mod archiver;
mod backlog;
mod base;
mod catalog;
mod claims;
mod expiry;
mod founding;
mod head;
mod lane;
mod listing;
mod lookup;
mod merge;
mod neighbors;
mod object;
mod oldest;
mod precedent;
mod proposer;
mod reader;
mod replay;
mod search;
mod segments;
mod successor;
mod survey;
mod sweeper;
mod times;
mod turn;
mod upload;
mod writer;

use std::time::Duration;

pub use archiver::{Archiver, Order, Report};
pub use backlog::Backlog;
pub use catalog::{Range, Target, Timeline};
pub use expiry::Preview;
pub use founding::{FirstStart, Obstacle, first_start};
pub(crate) use head::forced_boot;
pub use lane::{Action, Failure, Reply, Request, Ticket, timeout_for};
pub use object::dated_states;
pub use object::{Id, Point, WallTime, ciphertext_of, holds_data, wrap_ciphertext};
pub use reader::{
    Fork, Problem, ReadError, Source, forks, read_timelines, restore, restore_observed, state_at, verify,
};
pub use replay::{Observer, Restored};
pub use writer::{Job, Task};

/// The settings of an [`Archiver`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The time between two segments. The first change after a longer pause is uploaded at once.
    pub segment_interval: Duration,
    /// A segment, or a part of a base, is complete once it has this many bytes.
    pub object_bytes: usize,
    /// This many small segments are merged into one.
    pub merged_segments: usize,
    /// The most names that one request lists.
    pub page_names: usize,
    /// The time between two bases, if the store changes.
    pub base_interval: Duration,
    /// The time before another base, after one was canceled or has not appeared in the listing. It doubles if that
    /// happens again. Failed merges and refused deletions are retried after the same time.
    pub base_pause: Duration,
    /// The time between two checks that the newest state is still restorable.
    pub check_interval: Duration,
    /// How long each state stays restorable. With `None`, nothing is deleted or merged. The cluster's policy can extend it.
    pub retention: Option<Duration>,
    /// Whether the operator has chosen `retention`. A mere default never shortens the cluster's retention.
    pub is_retention_chosen: bool,
    /// How long a new leader waits for its predecessor's last upload. It must exceed the time that a deposed leader needs
    /// to step down.
    pub handover: Duration,
}

impl Config {
    /// Returns the defaults for a cluster with this election timeout.
    #[must_use]
    pub fn new(election_timeout: Duration) -> Self {
        const HOUR: Duration = Duration::from_secs(3_600);
        Self {
            segment_interval: Duration::from_secs(4),
            object_bytes: 4 << 20,
            merged_segments: 100,
            page_names: 5_000,
            base_interval: 24 * HOUR,
            base_pause: Duration::from_secs(60),
            check_interval: HOUR,
            retention: Some(7 * 24 * HOUR),
            is_retention_chosen: true,
            handover: 3 * election_timeout,
        }
    }
}
