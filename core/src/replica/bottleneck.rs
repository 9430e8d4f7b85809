//! Bounds the backlog of a leader whose links are the bottleneck, and decides when it hands over for that reason.
//!
//! The links are the *bottleneck* while every quorum needs an overloaded one (see `raft/congestion.rs`). The leader then
//! limits its uncommitted entries to a *window* of what it commits in one *period*, and [defers](super::results) further
//! writes. A transfer has to deliver only the window, because members submit the deferred writes to the next leader.
//!
//! A leader that keeps deferring writes is *choked*. It cannot tell its own link from links that are all too slow. So it
//! hands over, and tells the others. A successor that soon chokes too stays, each time for twice as long.

use alloc::vec::Vec;
use core::time::Duration;

use super::io::Output;
use super::{ExtensionMessage, Replica};
use crate::{Instant, NodeId, raft};

/// A period is one election timeout, but at least this long.
const PERIOD_MIN: Duration = Duration::from_secs(1);
/// With a smaller window, a slow link would no longer count as overloaded.
const WINDOW_BYTES_MIN: u64 = 2 * raft::CONGESTED_BYTES_MIN;
/// A bottleneck is over after this many periods without a sign of it.
const LINGER_PERIODS: u32 = 5;
/// Once a quorum has all entries, a transfer waits this many more periods for its target.
const DRAIN_PERIODS: u32 = 3;
/// A leader is choked once it has deferred writes in this many more periods than it has not.
const CHOKED_PERIODS: u32 = 7;
/// A handover has not helped if the successor is choked within this many periods.
const TRIAL_PERIODS: u32 = 30;
/// Handovers that are further apart than this many periods have separate causes.
const STREAK_PERIODS: u32 = 600;
/// The number of periods for which a choked leader stays after one handover that has not helped.
const STAY_PERIODS: u32 = 300;
const STAY_DOUBLINGS_MAX: u32 = 4;

/// The state of this leader's links, and the reports of earlier leaders about theirs.
#[derive(Clone, Debug, Default)]
pub(super) struct Capacity {
    /// Always `None` on a follower.
    bottleneck: Option<Bottleneck>,
    next_check: Instant,
    /// The latest [`ExtensionMessage::Choked`] of another leader, and when it arrived.
    predecessors: Option<(u32, Instant)>,
}

crate::at_rest! {
    Capacity {
        temporary: bottleneck;
        lasting: next_check, predecessors;
    }
}

#[derive(Clone, Debug)]
struct Bottleneck {
    last_seen: Instant,
    period_began: Instant,
    /// [`raft::Raft::committed_bytes`] when the period began.
    committed_before: u64,
    /// `None` until the links have been the bottleneck at the end of a period.
    window_bytes: Option<u64>,
    /// The bytes of removals that may still exceed the window. It grows by half of what commits, so the backlog stays bounded.
    removal_allowance: u64,
    /// Rises with each period that ends with deferred writes, up to [`CHOKED_PERIODS`], and falls with every other.
    strain: u32,
    /// Set when the leader is first choked.
    departure: Option<Departure>,
}

/// The plan of a choked leader.
#[derive(Clone, Copy, Debug)]
struct Departure {
    not_before: Instant,
    /// The number of leaders in a row that were choked, including this one.
    streak: u32,
}

impl Capacity {
    /// Forgets everything, because this member has lost the leadership.
    pub(super) fn demote(&mut self) {
        *self = Self::default();
    }

    /// Handles [`ExtensionMessage::Choked`].
    pub(super) fn on_choked(&mut self, streak: u32, now: Instant) {
        self.predecessors = Some((streak, now));
    }

    pub(super) fn has_bottleneck(&self) -> bool {
        self.bottleneck.is_some()
    }

    /// Returns whether a removal of this size may exceed the window, and charges it if so.
    pub(super) fn exceed_window(&mut self, bytes: u64) -> bool {
        let Some(bottleneck) = self.bottleneck.as_mut().filter(|it| bytes <= it.removal_allowance) else {
            return false;
        };
        bottleneck.removal_allowance -= bytes;
        true
    }

    /// Forgets the choked leaders, because a later leader has not been choked.
    pub(super) fn end_streak(&mut self) {
        self.predecessors = None;
    }

    fn departure(&self) -> Option<Departure> {
        self.bottleneck.as_ref()?.departure
    }

    fn plan_departure(&self, now: Instant, period: Duration) -> Departure {
        let Some((streak, at)) = self.predecessors.filter(|(_, at)| now < *at + period * STREAK_PERIODS) else {
            return Departure { not_before: now, streak: 1 };
        };
        let has_helped = streak == 1 && now >= at + period * TRIAL_PERIODS;
        let periods = if has_helped { 0 } else { STAY_PERIODS << streak.saturating_sub(1).min(STAY_DOUBLINGS_MAX) };
        Departure { not_before: now + period * periods, streak: streak.saturating_add(1) }
    }
}

impl Bottleneck {
    /// Moves the window towards the bytes that this period has committed, or to twice as many if the links seem to have room.
    fn end_period(&mut self, now: Instant, committed_total: u64, defers_writes: bool) {
        let committed = (committed_total - self.committed_before).max(WINDOW_BYTES_MIN);
        let was_seen = self.last_seen > self.period_began;
        self.window_bytes = match self.window_bytes {
            None => (self.last_seen == now).then_some(committed),
            Some(window) if was_seen => Some(window.midpoint(committed)),
            Some(window) => Some(window.max(committed.saturating_mul(2))),
        };
        let earned = (committed_total - self.committed_before) / 2;
        self.removal_allowance = (self.removal_allowance + earned).min(committed);
        self.strain = match defers_writes && was_seen {
            true => (self.strain + 1).min(CHOKED_PERIODS),
            false => self.strain.saturating_sub(1),
        };
        self.period_began = now;
        self.committed_before = committed_total;
    }
}

impl Replica {
    /// Measures the links of a leader. It needs no timer, because a leader takes a step at every heartbeat.
    pub(super) fn run_bottleneck(&mut self, out: &mut Vec<Output>) {
        if !self.leads() || self.now < self.capacity.next_check {
            return;
        }
        let now = self.now;
        self.capacity.next_check = now + self.config.raft.heartbeat;
        let period = self.period();
        let committed_bytes = self.raft.committed_bytes();
        let defers_writes = self.is_window_full() && self.results.deferred_bytes() > 0;
        if self.raft.are_links_bottleneck() {
            let new = Bottleneck {
                last_seen: now,
                period_began: now,
                committed_before: committed_bytes,
                window_bytes: None,
                removal_allowance: WINDOW_BYTES_MIN,
                strain: 0,
                departure: None,
            };
            self.capacity.bottleneck.get_or_insert(new).last_seen = now;
        }
        self.capacity.bottleneck.take_if(|it| now >= it.last_seen + period * LINGER_PERIODS);
        let departure = self.capacity.plan_departure(now, period);
        let Some(bottleneck) = &mut self.capacity.bottleneck else { return };
        if now >= bottleneck.period_began + period {
            bottleneck.end_period(now, committed_bytes, defers_writes);
        }
        if bottleneck.strain == CHOKED_PERIODS {
            bottleneck.departure.get_or_insert(departure);
        }
        if now < bottleneck.last_seen + period * DRAIN_PERIODS {
            self.extend_transfer(out);
        }
    }

    fn period(&self) -> Duration {
        self.config.raft.election_timeout.max(PERIOD_MIN)
    }

    /// Restarts the timeout of a transfer whose entries wait for the link. A transfer admits no new ones, so that wait ends.
    /// Even a few small entries may have to wait, because the target shares the leader's uplink with the other followers.
    fn extend_transfer(&mut self, out: &mut Vec<Output>) {
        let lacks_entries = |to: &NodeId| self.raft.match_index(*to) < Some(self.raft.status().last);
        if let Some(to) = self.raft.transfer_target().filter(lacks_entries) {
            self.consensus(raft::Input::Transfer { to: Some(to) }, out);
        }
    }

    /// Returns whether this leader must ignore priorities, because it has been choked or has just replaced a choked leader.
    pub(super) fn is_placed_by_links(&self) -> bool {
        let is_on_trial = |(_, at): (u32, Instant)| self.now < at + self.period() * TRIAL_PERIODS;
        self.capacity.departure().is_some() || self.capacity.predecessors.is_some_and(is_on_trial)
    }

    /// Returns whether this leader must defer further writes. The oldest uncommitted entry does not count, so that the links
    /// stay busy however large the entries are.
    pub(super) fn is_window_full(&self) -> bool {
        let Some(Bottleneck { window_bytes: Some(window), .. }) = self.capacity.bottleneck else { return false };
        self.raft.bytes_behind_next_commit() + self.proposals.held_bytes() >= window
    }

    /// Returns whether this member leads, and writes keep arriving faster than its links can carry them.
    #[doc(hidden)]
    #[must_use]
    pub fn is_choked(&self) -> bool {
        self.capacity.bottleneck.as_ref().is_some_and(|it| it.strain == CHOKED_PERIODS)
    }

    /// Returns whether another leader should try. If only one link is overloaded, the follower may be the cause.
    pub(super) fn must_yield_for_links(&self) -> bool {
        self.is_choked()
            && self.level.carries_extensions()
            && self.capacity.departure().is_some_and(|it| self.now >= it.not_before)
            && self.raft.successors().filter(|(id, _)| self.raft.is_overloaded(*id)).count() > 1
    }

    /// Tells the possible successors that this leader leaves because it is choked.
    pub(super) fn announce_choking(&self, out: &mut Vec<Output>) {
        let Some(Departure { streak, .. }) = self.capacity.departure() else { return };
        for (to, _) in self.raft.successors() {
            out.push(Output::SendExtension { to, message: ExtensionMessage::Choked { streak } });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bottleneck(now: Instant) -> Bottleneck {
        Bottleneck {
            last_seen: now,
            period_began: now,
            committed_before: 0,
            window_bytes: Some(100_000),
            removal_allowance: 0,
            strain: 0,
            departure: None,
        }
    }

    #[test]
    fn removals_get_half_of_the_throughput_and_can_save_it_for_two_periods() {
        let mut now = Instant::default();
        let mut bottleneck = bottleneck(now);
        for (committed_total, allowance) in [(200_000, 100_000), (400_000, 200_000), (600_000, 200_000)] {
            now = now + PERIOD_MIN;
            bottleneck.end_period(now, committed_total, true);
            assert_eq!(bottleneck.removal_allowance, allowance);
        }
        let mut capacity = Capacity { bottleneck: Some(bottleneck), ..Capacity::default() };
        assert_eq!([150_000, 50_001, 50_000, 1].map(|bytes| capacity.exceed_window(bytes)), [true, false, true, false]);
    }

    #[test]
    fn the_window_grows_only_with_the_throughput() {
        let mut now = Instant::default();
        let mut bottleneck = bottleneck(now);
        for (committed_total, window) in [(100_000, 200_000), (200_000, 200_000), (900_000, 1_400_000)] {
            now = now + PERIOD_MIN;
            bottleneck.end_period(now, committed_total, true);
            assert_eq!(bottleneck.window_bytes, Some(window));
        }
    }
}
