//! Bounds the backlog of a leader whose links are the bottleneck, and measures what those links carry.
//!
//! The links are the *bottleneck* while every quorum needs an overloaded one (see `raft/congestion.rs`). The leader then
//! limits its uncommitted entries to a *window* of what it commits in one *period*, and [defers](super::deferred) further
//! writes. A transfer has to deliver only the window, because members submit the deferred writes to the next leader.
//!
//! A full window only means that the leader is busy. It is *choked* if a new write could not commit within the request timeout,
//! or if calls keep failing on any member. The backlog alone does not show the latter, because a follower refuses large writes
//! after a timeout, and the backlog then drains.

mod meter;
mod workload;

use alloc::vec::Vec;
use core::time::Duration;

use self::meter::Meter;
pub(super) use self::workload::Workload;
use super::Replica;
use super::io::Output;
use crate::knob::Knob;
use crate::{Instant, NodeId, raft};

/// A period is one election timeout, but at least this long.
const PERIOD_MIN: Duration = Duration::from_secs(1);
/// With a smaller window, a slow link would no longer count as overloaded.
const WINDOW_BYTES_MIN: u64 = 2 * raft::CONGESTED_BYTES_MIN;
/// A bottleneck is over after this many periods without a sign of it.
const LINGER_PERIODS: u32 = 5;
/// After an overload, it lasts for this many periods instead. Followers refuse large writes after a timeout, so the load then
/// comes in waves, and a whole wave would otherwise enter the log at once.
const OVERLOAD_LINGER_PERIODS: u32 = 20;
/// Once a quorum has all entries, a transfer waits this many more periods for its target.
const DRAIN_PERIODS: u32 = 3;
/// A leader is choked once new writes would have failed at the end of this many periods in a row, or once calls have failed in
/// this many of the last 32 periods.
const CHOKED_PERIODS: usize = 4;
/// Failed calls choke a leader only if the latest was within this many periods.
const RECENT_PERIODS: u32 = 4;

/// Returns the period in which a leader measures its links.
pub(super) fn period(election_timeout: Duration) -> Duration {
    election_timeout.max(PERIOD_MIN)
}

/// The measurements of a leader whose links are the bottleneck.
#[derive(Clone, Debug)]
pub(super) struct Bottleneck {
    last_seen: Instant,
    /// Whether writes would have failed, here or with the previous leader.
    is_overload: bool,
    period_began: Instant,
    /// [`raft::Raft::committed_bytes`] when the period began.
    committed_before: u64,
    /// `None` until the links have been the bottleneck at the end of a period.
    window_bytes: Option<u64>,
    /// The bytes of removals that may still exceed the window. It grows by half of what commits, so the backlog stays bounded.
    removal_allowance: u64,
    meter: Meter,
    /// The number of periods in a row at whose end a new write would have failed.
    failing_periods: usize,
    /// One bit for each period, which is set if a call has failed in it. The lowest bit is the current period.
    failed_calls: u32,
}

/// The leader's writes at the end of a period.
#[derive(Clone, Copy, Debug)]
struct Backlog {
    /// See [`raft::Raft::committed_bytes`].
    committed_total: u64,
    is_window_full: bool,
    /// The bytes that must commit before a new write.
    bytes: u64,
    /// Whether the leader lacks the memory for a new write.
    is_refusing: bool,
}

impl Bottleneck {
    fn new(now: Instant, committed_total: u64, window_bytes: Option<u64>) -> Self {
        Self {
            last_seen: now,
            is_overload: false,
            period_began: now,
            committed_before: committed_total,
            window_bytes,
            removal_allowance: WINDOW_BYTES_MIN,
            meter: Meter::default(),
            failing_periods: 0,
            failed_calls: 0,
        }
    }

    /// Returns whether a removal of this size may exceed the window, and charges it if so.
    pub(super) fn exceed_window(&mut self, bytes: u64) -> bool {
        let Some(rest) = self.removal_allowance.checked_sub(bytes) else { return false };
        self.removal_allowance = rest;
        true
    }

    /// Returns the bytes per second that the links can commit, if the leader has been busy for long enough to tell. A choked leader
    /// has to act, so it uses the samples that it has.
    pub(super) fn throughput(&self) -> Option<u64> {
        self.meter.rate().filter(|_| self.meter.is_reliable() || self.is_choked())
    }

    /// Returns an upper bound for the throughput of a choked leader, which has waited in vain for its `uncommitted_bytes`.
    pub(super) fn throughput_max(&self, now: Instant, uncommitted_bytes: u64) -> Option<u64> {
        uncommitted_bytes.checked_div(self.meter.waited(now).as_secs()).filter(|_| self.is_choked())
    }

    /// Returns whether the window was full at the end of the last period.
    pub(super) fn is_busy(&self) -> bool {
        self.meter.is_busy()
    }

    /// Returns whether calls fail, or are about to, because the links cannot carry them.
    pub(super) fn is_choked(&self) -> bool {
        let is_recent = self.failed_calls.trailing_zeros() < RECENT_PERIODS;
        let failed_periods = if is_recent { self.failed_calls.count_ones() as usize } else { 0 };
        self.failing_periods.max(failed_periods) >= Knob::ChokedPeriods.or(CHOKED_PERIODS)
    }

    fn is_over(&self, now: Instant, period: Duration) -> bool {
        now >= self.last_seen + period * if self.is_overload { OVERLOAD_LINGER_PERIODS } else { LINGER_PERIODS }
    }

    fn end_period(&mut self, now: Instant, backlog: Backlog, request_timeout: Duration) {
        let committed = backlog.committed_total - self.committed_before;
        self.move_window(now, committed);
        self.meter.observe(now, committed, backlog.is_window_full, request_timeout);
        let is_too_long = self.meter.rate().is_some_and(|rate| backlog.bytes >= bytes_in(request_timeout, rate));
        let is_failing = backlog.is_refusing || is_too_long || self.meter.waited(now) >= request_timeout;
        self.failing_periods = if backlog.is_window_full && is_failing { self.failing_periods + 1 } else { 0 };
        self.is_overload |= self.failing_periods > 0 || self.failed_calls != 0;
        self.failed_calls <<= 1;
        self.period_began = now;
        self.committed_before = backlog.committed_total;
    }

    /// Moves the window towards the bytes that this period has committed, or to twice as many if the links seem to have room.
    fn move_window(&mut self, now: Instant, committed: u64) {
        let target = committed.max(WINDOW_BYTES_MIN);
        let was_seen = self.last_seen > self.period_began;
        self.window_bytes = match self.window_bytes {
            None => (self.last_seen == now).then_some(target),
            Some(window) if was_seen => Some(window.midpoint(target)),
            Some(window) => Some(window.max(target.saturating_mul(2))),
        };
        self.removal_allowance = (self.removal_allowance + committed / 2).min(target);
    }
}

/// Returns the bytes that commit within `span` at this rate.
fn bytes_in(span: Duration, bytes_per_second: u64) -> u64 {
    u64::try_from(u128::from(bytes_per_second) * span.as_millis() / 1_000).unwrap_or(u64::MAX)
}

impl Replica {
    pub(super) fn bottleneck(&self) -> Option<&Bottleneck> {
        self.leading.as_ref()?.bottleneck.as_ref()
    }

    pub(super) fn has_bottleneck(&self) -> bool {
        self.bottleneck().is_some()
    }

    /// Returns the bottleneck with which this member begins to lead. The successor of a busy leader starts with that leader's
    /// window. Otherwise all waiting writes would enter its log at once, and a handover back would have to wait for them.
    pub(super) fn inherit_bottleneck(&self) -> Option<Bottleneck> {
        let period = period(self.config.raft.election_timeout);
        let throughput = self.predecessors_throughput(period * LINGER_PERIODS)?;
        let window_bytes = bytes_in(period, throughput).max(WINDOW_BYTES_MIN);
        Some(Bottleneck {
            is_overload: true,
            ..Bottleneck::new(self.now, self.raft.committed_bytes(), Some(window_bytes))
        })
    }

    /// Handles [`PeerMessage::CallsFail`](super::PeerMessage::CallsFail), or a failed call of this leader's own client. It
    /// counts only if this leader's links can explain it.
    pub(super) fn on_calls_fail(&mut self, on: NodeId) {
        let is_explained = on == self.member || self.raft.is_overloaded(on);
        if let Some(bottleneck) = self.leading.as_mut().and_then(|leading| leading.bottleneck.as_mut()) {
            bottleneck.failed_calls |= u32::from(is_explained);
        }
    }

    /// Measures the links of a leader. Call it about once per heartbeat.
    pub(super) fn measure_links(&mut self, out: &mut Vec<Output>) {
        let (now, period) = (self.now, period(self.config.raft.election_timeout));
        let backlog = Backlog {
            committed_total: self.raft.committed_bytes(),
            is_window_full: self.is_window_full(),
            bytes: self.bytes_in_window() + self.bytes_behind_window(),
            is_refusing: !self.has_room_for(usize::MAX),
        };
        let Some(leading) = &mut self.leading else { return };
        leading.workload.observe(now, backlog.committed_total, period);
        if self.raft.are_links_bottleneck() {
            leading.bottleneck.get_or_insert_with(|| Bottleneck::new(now, backlog.committed_total, None)).last_seen =
                now;
        }
        leading.bottleneck.take_if(|it| it.is_over(now, period));
        let Some(bottleneck) = &mut leading.bottleneck else { return };
        if now >= bottleneck.period_began + period {
            bottleneck.end_period(now, backlog, self.config.request_timeout);
        }
        if now < bottleneck.last_seen + period * DRAIN_PERIODS {
            self.extend_transfer(out);
        }
    }

    /// Restarts the timeout of a transfer whose entries wait for the link. A transfer admits no new ones, so that wait ends.
    /// Even a few small entries may have to wait, because the target shares the leader's uplink with the other followers.
    fn extend_transfer(&mut self, out: &mut Vec<Output>) {
        let lacks_entries = |to: &NodeId| self.raft.match_index(*to) < Some(self.raft.status().last);
        if let Some(to) = self.raft.transfer_target().filter(lacks_entries) {
            self.consensus(raft::Input::Transfer { to: Some(to) }, out);
        }
    }

    /// Returns whether this leader must defer further writes.
    pub(super) fn is_window_full(&self) -> bool {
        self.bottleneck().and_then(|it| it.window_bytes).is_some_and(|window| self.bytes_in_window() >= window)
    }

    /// The oldest uncommitted entry does not count, so that the links stay busy however large the entries are.
    fn bytes_in_window(&self) -> u64 {
        self.raft.bytes_behind_next_commit() + self.proposals.held_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

    fn bottleneck() -> Bottleneck {
        Bottleneck { removal_allowance: 0, ..Bottleneck::new(Instant::default(), 0, Some(100_000)) }
    }

    /// Ends a period in which this many bytes have committed, with a full window and this backlog.
    fn end_period(bottleneck: &mut Bottleneck, committed: u64, bytes: u64) {
        let committed_total = bottleneck.committed_before + committed;
        let backlog = Backlog { committed_total, is_window_full: true, bytes, is_refusing: false };
        bottleneck.end_period(bottleneck.period_began + PERIOD_MIN, backlog, REQUEST_TIMEOUT);
    }

    #[test]
    fn removals_get_half_of_the_throughput_and_can_save_it_for_two_periods() {
        let mut bottleneck = bottleneck();
        for allowance in [100_000, 200_000, 200_000] {
            end_period(&mut bottleneck, 200_000, 0);
            assert_eq!(bottleneck.removal_allowance, allowance);
        }
        assert_eq!(
            [150_000, 50_001, 50_000, 1].map(|bytes| bottleneck.exceed_window(bytes)),
            [true, false, true, false]
        );
    }

    #[test]
    fn the_window_grows_only_with_the_throughput() {
        let mut bottleneck = bottleneck();
        for (committed, window) in [(100_000, 200_000), (100_000, 200_000), (700_000, 1_400_000)] {
            end_period(&mut bottleneck, committed, 0);
            assert_eq!(bottleneck.window_bytes, Some(window));
        }
    }

    #[test]
    fn waves_of_failed_calls_choke_a_leader_whose_backlog_drains_in_between() {
        let mut bottleneck = bottleneck();
        let choked = (0..30).filter(|period| {
            bottleneck.failed_calls |= u32::from([1, 2, 12, 13].contains(period));
            let is_choked = bottleneck.is_choked();
            end_period(&mut bottleneck, 100_000, 0);
            is_choked
        });
        assert_eq!(Vec::from_iter(choked), [13, 14, 15, 16]);
    }

    #[test]
    fn a_leader_is_choked_only_while_a_new_write_would_time_out() {
        let mut bottleneck = bottleneck();
        (0..20).for_each(|_| end_period(&mut bottleneck, 100_000, 699_999));
        assert_eq!((bottleneck.throughput(), bottleneck.is_choked()), (Some(100_000), false));
        for is_choked in [false, false, false, true] {
            end_period(&mut bottleneck, 100_000, 700_000);
            assert_eq!(bottleneck.is_choked(), is_choked);
        }
        end_period(&mut bottleneck, 100_000, 600_000);
        assert!(!bottleneck.is_choked());
    }
}
