//! Finds the time of a revision in the archive's segments, for `history --times`.

use bytes::Bytes;
use quorate_core::Revision;
use quorate_member::archive::{Point, Source as _, Timeline, WallTime, dated_states};

use crate::commands::archive::Archive;
use crate::failure::{Failure, Result};

/// Keeps the dates of one segment, which is enough because revisions are looked up in ascending order.
#[derive(Default)]
pub(super) struct Clock {
    states: Vec<Point>,
}

impl Clock {
    /// Takes the dates from an object of the archive, if it is an intact segment.
    pub(super) fn learn(&mut self, name: &str, object: &Bytes) {
        if let Some(states) = dated_states(name, object) {
            self.states = states;
        }
    }

    /// Returns the time of `revision`, if the last segment has it.
    pub(super) fn time_of(&self, revision: i64) -> Option<WallTime> {
        // The first state precedes the segment's changes.
        let at = self.states.partition_point(|state| state.revision.0 < revision);
        self.states.get(at).filter(|_| at > 0).map(|state| state.time)
    }

    /// Returns the time of `revision`, and reads its segment if necessary.
    pub(super) fn look_up(
        &mut self,
        archive: &mut Archive,
        timeline: &Timeline,
        revision: i64,
    ) -> Result<Option<WallTime>> {
        if self.time_of(revision).is_none()
            && let Some(name) = timeline.segment_with(Revision(revision))
            && let Some(object) = archive.get(&name).map_err(Failure::error)?
        {
            self.learn(&name, &object);
            if let Some(advice) = archive.missing_key() {
                return Err(Failure::error(advice));
            }
        }
        Ok(self.time_of(revision))
    }
}
