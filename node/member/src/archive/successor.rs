//! Decides whether a change in the archive can be the work of this leader's successor.
//!
//! A leader that is cut off or paused does not know at once that it has a successor. The successor's uploads then look
//! like a fork, and its deletions like a loss. A leader therefore acts on either only if it still leads
//! [`Config::handover`] later, because a leader with a successor would have stepped down by then.

use std::time::Duration;

use quorate_core::Instant;

use super::Config;
use super::object::Point;
use super::turn::Turn;

/// The wait spans at least this many turns, however long the pauses between them are.
const TURNS_MIN: u32 = 6;

/// The time for which the archiver has run. It leaves out most of a pause, because a paused leader cannot step down.
#[derive(Clone, Copy, Default)]
pub(super) struct Uptime {
    total: Duration,
    latest_turn: Instant,
}

impl Uptime {
    pub(super) fn advance(&mut self, now: Instant, config: &Config) {
        self.total += now.since(self.latest_turn).min(config.handover / TURNS_MIN);
        self.latest_turn = now;
    }

    /// Whether this member is now known to have had no successor at the time `self`.
    pub(super) fn had_no_successor<S>(self, turn: &Turn<'_, S>) -> bool {
        turn.leads && self.has_outlasted_handover(turn)
    }

    /// Whether the archiver has run for [`Config::handover`] since the time `self`.
    pub(super) fn has_outlasted_handover<S>(self, turn: &Turn<'_, S>) -> bool {
        turn.uptime.total >= self.total + turn.config.handover
    }
}

/// A state in the archive that this member has not reached, and the time at which it was found.
#[derive(Default)]
pub(super) struct LaterState(Option<(Point, Uptime)>);

impl LaterState {
    /// Records a later state that a listing has shown, unless another one is still in doubt.
    pub(super) fn observe<S>(&mut self, later: Option<Point>, turn: &Turn<'_, S>) {
        self.0 = self.0.or(later.map(|point| (point, turn.uptime)));
    }

    /// Forgets the state once this member has reached it. A stopping predecessor may have applied its entry sooner.
    pub(super) fn forget_if_reached<S>(&mut self, turn: &Turn<'_, S>) {
        self.0
            .take_if(|(point, _)| point.index <= turn.state.applied && turn.backlog.agrees_with(*point) != Some(false));
    }

    pub(super) fn exists(&self) -> bool {
        self.0.is_some()
    }

    /// Whether the state comes from a copy of this cluster, or from a past that the cluster has lost.
    pub(super) fn is_fork<S>(&self, turn: &Turn<'_, S>) -> bool {
        self.0.is_some_and(|(_, found)| found.had_no_successor(turn))
    }
}
