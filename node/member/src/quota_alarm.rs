//! Clears the NOSPACE alarm that this member's quota has raised, once the store has room again.
//!
//! Each member decides about its own alarm, because the members' quotas may differ. It obtains a read index first. Otherwise
//! a member that replays old entries could clear a later alarm.

// Differs from etcd: the alarm stays until an operator clears it.

use std::time::Duration;

use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::replica::Replica;
use quorate_core::replica::io::{Input, Request};
use quorate_core::request::{Alarm, AlarmKind};
use quorate_core::store::View;
use quorate_core::{Instant, RequestId};

/// The IDs of the requests for the alarm count up from this one.
pub(crate) const FIRST_REQUEST: RequestId = RequestId(3 << 62);

/// The store must have had room for this many election timeouts, so that an alarm does not come and go with each large put.
/// A failed attempt is retried after the same time.
const HOLD_TIMEOUTS: u32 = 3;

/// A store that stays near its quota has room again once it has gained one part in this many of the quota.
const GAIN_PART: u64 = 128;
/// A store with more room than this has not been too full for any request of the default size limit.
const REQUEST_BYTES_MAX: u64 = 2 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Idle,
    /// Waits until the room has lasted.
    Holding {
        until: Instant,
    },
    /// Waits for a read index.
    Reading,
    /// The state has been current since this time.
    Confirmed {
        at: Instant,
    },
    /// Waits for the command that clears the alarm.
    Clearing,
}

/// The state of one member's alarm.
#[derive(Debug)]
pub(crate) struct QuotaAlarm {
    alarm: Alarm,
    hold: Duration,
    /// See [`View::alarmed_bytes`].
    alarmed_bytes: Option<u64>,
    /// The least room that this process has seen during the alarm, up to [`REQUEST_BYTES_MAX`].
    least_room_bytes: u64,
    step: Step,
    requests: u64,
}

impl QuotaAlarm {
    /// `view` is the state with which `replica` starts.
    pub(crate) fn new(replica: &Replica, view: &View) -> Self {
        let member = replica.raft().identity().member;
        Self {
            alarm: Alarm { kind: AlarmKind::NoSpace, member },
            hold: HOLD_TIMEOUTS * replica.config().raft.election_timeout,
            alarmed_bytes: view.alarmed_bytes(member),
            least_room_bytes: REQUEST_BYTES_MAX,
            step: Step::Idle,
            requests: 0,
        }
    }

    /// Follows the applied state, if `input` reports a change of it.
    pub(crate) fn observe(&mut self, input: &Input) {
        match input {
            Input::Applied { applied, .. } => self.alarmed_bytes = applied.alarmed_bytes,
            Input::Restored { alarmed_bytes, .. } => self.alarmed_bytes = *alarmed_bytes,
            _ => {}
        }
    }

    /// Returns the time at which [`QuotaAlarm::next_request`] is due.
    pub(crate) fn deadline(&self) -> Instant {
        match self.step {
            Step::Holding { until: due } | Step::Confirmed { at: due } => due,
            Step::Idle | Step::Reading | Step::Clearing => Instant::FAR,
        }
    }

    /// Returns the request for consensus that is due, if any. Call it in every turn.
    pub(crate) fn next_request(&mut self, now: Instant, replica: &Replica) -> Option<(RequestId, Request)> {
        let has_room = self.measure_room(replica);
        let request;
        (self.step, request) = match self.step {
            Step::Reading | Step::Clearing => return None,
            _ if !has_room => (Step::Idle, None),
            Step::Idle => (Step::Holding { until: now + self.hold }, None),
            Step::Holding { until } if now < until => return None,
            Step::Holding { .. } => (Step::Reading, Some(Request::ReadIndex)),
            Step::Confirmed { .. } => {
                (Step::Clearing, Some(Request::CommandBy(Author::Member, Command::ClearAlarm(self.alarm).into())))
            }
        };
        let request = request?;
        self.requests += 1;
        Some((RequestId(FIRST_REQUEST.0 + self.requests), request))
    }

    /// Returns whether the alarm is active although the store has room.
    fn measure_room(&mut self, replica: &Replica) -> bool {
        let Some(bytes) = self.alarmed_bytes else {
            self.least_room_bytes = REQUEST_BYTES_MAX;
            return false;
        };
        let quota_bytes = replica.quota_bytes().unwrap_or(u64::MAX);
        let room_bytes = quota_bytes.saturating_sub(bytes);
        self.least_room_bytes = self.least_room_bytes.min(room_bytes);
        // The live data may never fall to three quarters. Most of the room beside it must then be free.
        let has_gained = room_bytes > self.least_room_bytes + quota_bytes / GAIN_PART;
        bytes <= quota_bytes / 4 * 3 || (has_gained && replica.footprint().history_bytes <= room_bytes)
    }

    /// Returns whether the latest request waits for its answer.
    pub(crate) fn is_waiting(&self) -> bool {
        matches!(self.step, Step::Reading | Step::Clearing)
    }

    /// Takes the answer to the latest request.
    pub(crate) fn answered(&mut self, now: Instant, has_succeeded: bool) {
        self.step = match self.step {
            Step::Reading if has_succeeded => Step::Confirmed { at: now },
            _ => Step::Holding { until: now + self.hold },
        };
    }
}
