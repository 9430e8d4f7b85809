//! An operator who raises the CORRUPT alarm manually, and clears it about a second later.

use quorate_core::NodeId;
use quorate_core::rng::Rng;

use super::background_task::BackgroundTask;
use crate::devices::reseed::reseeded;
use crate::devices::time::{Nanos, SECOND};
use crate::plan::swarm::{Setup, Stream};

/// No alarm is raised this long before healing. Otherwise a request that has timed out could take effect after the last
/// alarms were cleared.
const QUIET_TIME: Nanos = 12 * SECOND;

/// The part of an operator that raises and clears CORRUPT alarms.
#[derive(Clone, Debug)]
pub(crate) struct CorruptAlarms {
    rng: Rng,
    /// Alarms are raised before this time.
    pub until: Nanos,
    /// The members whose alarm may be on, as far as the operator knows.
    pub raised: Vec<NodeId>,
}

impl CorruptAlarms {
    /// Raises alarms in half of the runs with users or a quota, unless they have contenders or controllers. The progress of
    /// those clients, and of stragglers in other runs, is checked before the last alarms are cleared.
    #[must_use]
    pub(crate) fn draw(setup: &Setup) -> Self {
        let mut rng = setup.stream(Stream::Alarm, 0);
        let has_time = setup.contest.is_none() && setup.control_plane.is_none();
        let is_drawn = rng.chance(1, 2) && has_time && setup.policies.restricts_clients() && !setup.is_migration();
        let until = if is_drawn { setup.duration.saturating_sub(QUIET_TIME) } else { 0 };
        Self { rng, until, raised: Vec::new() }
    }

    /// Replaces the random stream.
    pub(crate) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// Draws whether the operator's next request raises or clears an alarm. An alarm may name any member, or none.
    pub(crate) fn step(&mut self, now: Nanos) -> Option<BackgroundTask> {
        if !self.raised.is_empty() && self.rng.chance(1, 15) {
            return self.raised.pop().map(BackgroundTask::ClearCorrupt);
        }
        (now < self.until && self.rng.chance(1, 80)).then(|| {
            let member = NodeId(self.rng.below(4));
            self.raised.push(member);
            BackgroundTask::RaiseCorrupt(member)
        })
    }
}
