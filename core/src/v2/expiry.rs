//! Expiry without wall clocks.
//!
//! The state has a clock of its own. While any node has a TTL, the leader proposes [`Tick`]s, which advance that clock
//! by the time that has passed on the leader's monotonic clock.
//!
//! A node never expires early, for two reasons. First, its timer starts at a tick whose proposer had already applied
//! the write. Second, each tick names its predecessor, and counts only time that has certainly passed since that one
//! was created. The clock therefore never advances faster than real time, even if ticks are delayed or repeated, or if
//! two members believe that they lead.

use alloc::vec::Vec;
use core::time::Duration;

use bincode::{Decode, Encode};

use super::node::{FROM_ETCD, Node, PENDING, RUNNING, Timer};
use super::{Action, State, TTL_MAX};
use crate::Instant;
use crate::rows::RowWrite;

/// The longest time between two ticks while a node has a TTL, as in etcd. The `ttl` that clients see is up to this much
/// too high.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_millis(500);

/// The time between two ticks while a timer waits to be started. It is also the shortest time between two expiries, so
/// a node expires up to twice this much late.
const SHORT_INTERVAL: Duration = Duration::from_millis(50);

/// The most nodes that one tick removes, so that a mass expiry does not overtake the watches.
const EXPIRIES_MAX: usize = 1000;

/// An advance of the state's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Tick {
    /// The number of ticks before this one. The tick has no effect if the state has a different number.
    pub after: u64,
    /// The time since the previous tick, in nanoseconds.
    pub elapsed: u64,
    /// The proposer's index. The timers of the writes up to this index start.
    pub index: u64,
    /// The proposer's wall clock in Unix nanoseconds. It is used only to start the timers of nodes from etcd.
    pub wall_clock: i64,
}

impl State {
    /// Returns whether any node has a TTL.
    #[must_use]
    pub fn has_timers(&self) -> bool {
        self.timers.range(&[], None).next().is_some()
    }

    /// Returns the number of ticks that took effect.
    #[must_use]
    pub fn ticks(&self) -> u64 {
        self.totals.ticks
    }

    /// Applies `tick`, and returns whether it took effect.
    pub(super) fn tick(&mut self, tick: &Tick, writes: &mut Vec<RowWrite>) -> bool {
        if tick.after != self.totals.ticks {
            return false;
        }
        self.totals.ticks += 1;
        self.totals.clock = self.totals.clock.saturating_add(tick.elapsed);
        while let Some((node, Timer::Pending { index, ttl })) = self.first_timer(PENDING)
            && index <= tick.index
        {
            self.start_timer(node, Duration::from_secs(ttl), index, writes);
        }
        while let Some((node @ Node { timer: Some((expiration, _)), .. }, _)) = self.first_timer(FROM_ETCD) {
            let remaining = expiration.saturating_sub(tick.wall_clock).max(0).cast_unsigned();
            let index = node.modified;
            self.start_timer(node, Duration::from_nanos(remaining), index, writes);
        }
        for _ in 0..EXPIRIES_MAX {
            match self.first_timer(RUNNING) {
                Some((node, Timer::Running { deadline, .. })) if deadline <= self.totals.clock => {
                    self.expire(&node, writes);
                }
                _ => break,
            }
        }
        true
    }

    /// Removes the nodes from etcd that expire by `time`, as an entry of etcd's log does.
    pub(super) fn expire_by_wall_clock(&mut self, time: i64, writes: &mut Vec<RowWrite>) {
        while let Some((node, _)) = self.first_timer(FROM_ETCD)
            && node.timer.is_some_and(|(expiration, _)| expiration <= time)
        {
            self.expire(&node, writes);
        }
    }

    /// Returns the first node with this kind of timer.
    fn first_timer(&self, kind: u8) -> Option<(Node, Timer)> {
        let end = [kind + 1];
        let node = self.node(self.timers.range(&[kind], Some(&end)).next()?.1)?;
        Some((node.clone(), node.timer?.1))
    }

    fn start_timer(&mut self, node: Node, ttl: Duration, index: u64, writes: &mut Vec<RowWrite>) {
        let deadline = self.totals.clock.saturating_add(nanoseconds(ttl.min(TTL_MAX)));
        let timer = node.timer.map(|(expiration, _)| (expiration, Timer::Running { deadline, index }));
        self.store(Node { timer, ..node }, writes);
    }

    fn expire(&mut self, node: &Node, writes: &mut Vec<RowWrite>) {
        let event = self.remove_as(Action::Expire, node, writes);
        self.totals.index += 1;
        self.history.add(event, writes);
        self.statistics.count(Action::Expire, true);
    }

    /// Returns the time from the last tick until the next one is needed, or `None` if no node has a TTL.
    fn time_until_tick(&self) -> Option<Duration> {
        let (_, path) = self.timers.range(&[], None).next()?;
        let remaining = match self.node(path)?.timer?.1 {
            Timer::Pending { .. } | Timer::FromEtcd => 0,
            Timer::Running { deadline, .. } => deadline.saturating_sub(self.totals.clock),
        };
        Some(Duration::from_nanos(remaining).clamp(SHORT_INTERVAL, TICK_INTERVAL))
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Decides when a member proposes a [`Tick`].
///
/// Every member runs one, although only the leader proposes. A follower notes when it sees each tick, so that it can
/// count the time of the election if it becomes the leader.
#[derive(Debug, Default)]
pub struct Ticker {
    /// The number of ticks, and a time at which the last one had been created.
    last: Option<(u64, Instant)>,
    /// The value that `last` takes if the unanswered tick takes effect.
    proposed: Option<(u64, Instant)>,
    /// No tick is proposed before this time, because the previous one failed.
    retry: Instant,
}

impl Ticker {
    /// Returns the tick to propose, if one is due. Call it whenever `state` or `leads` has changed, and at the
    /// [deadline](Ticker::deadline). `wall_clock` is in Unix nanoseconds.
    pub fn poll(&mut self, now: Instant, wall_clock: i64, leads: bool, state: &State) -> Option<Tick> {
        if self.last.is_none_or(|(ticks, _)| ticks < state.ticks()) {
            self.last = Some((state.ticks(), now));
        }
        let (after, since) = self.last.filter(|_| now >= self.deadline(leads, state))?;
        self.proposed = Some((after + 1, now));
        Some(Tick { after, elapsed: nanoseconds(now.since(since)), index: state.index(), wall_clock })
    }

    /// Reports the result of the proposed tick. `took_effect` is false if the result is unknown.
    pub fn answered(&mut self, now: Instant, took_effect: bool) {
        match self.proposed.take() {
            // Counting from the tick's creation includes the time that its commit took.
            Some(proposed) if took_effect => self.last = self.last.filter(|it| it.0 > proposed.0).or(Some(proposed)),
            _ => self.retry = now + TICK_INTERVAL,
        }
    }

    /// Returns the time at which the next tick is due.
    #[must_use]
    pub fn deadline(&self, leads: bool, state: &State) -> Instant {
        match (self.last, state.time_until_tick()) {
            (Some((_, since)), Some(wait)) if leads && self.proposed.is_none() => self.retry.max(since + wait),
            _ => Instant::FAR,
        }
    }
}
