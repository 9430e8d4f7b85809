//! The units of simulated time, and the event queue. The order of events depends only on the seed.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use quorate_core::rng::Rng;

/// Nanoseconds of true time since the simulation began. Members never see it: they have a [`crate::devices::clock::Clock`].
pub(crate) type Nanos = u64;

/// A microsecond.
pub(crate) const MICRO: Nanos = 1_000;
/// A millisecond.
pub(crate) const MILLI: Nanos = 1_000_000;
/// A second.
pub(crate) const SECOND: Nanos = 1_000_000_000;

/// The units of a span, from the largest.
const UNITS: [(&str, Nanos); 7] =
    [("h", 3_600 * SECOND), ("m", 60 * SECOND), ("s", SECOND), ("ms", MILLI), ("us", MICRO), ("µs", MICRO), ("ns", 1)];

/// Parses a span such as `1.5s`, `20ms` or `500us`. Returns `None` unless it is a whole number of nanoseconds.
#[must_use]
pub(crate) fn parse_span(text: &str) -> Option<Nanos> {
    let (number, name) = text.split_at(text.find(char::is_alphabetic)?);
    let (_, unit) = UNITS.into_iter().find(|(other, _)| *other == name)?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(unit.into())?;
    let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    (scaled / divisor).try_into().ok().filter(|_| scaled.is_multiple_of(divisor) && !fraction.contains('+'))
}

/// Formats a span exactly, for [`parse_span`].
#[must_use]
pub(crate) fn format_span(span: Nanos) -> String {
    format!("{:?}", std::time::Duration::from_nanos(span)).replace('µ', "u")
}

/// Describes the spans that [`parse_micros`] accepts, for error messages.
pub(crate) const MICROS_EXPECTED: &str = "a duration such as 1.5s, 20ms or 500us, in whole microseconds";

/// Parses the time or span of a fault or a client action. Schedule files have a resolution of a microsecond.
pub(crate) fn parse_micros(text: &str) -> Option<Nanos> {
    parse_span(text).filter(|span| span.is_multiple_of(MICRO))
}

/// Time, hash, and the slot of an event. Reversed, since a [`BinaryHeap`] gives the greatest first.
type Key = Reverse<(Nanos, u64, usize)>;

/// Events further ahead than this go to the heap `far`.
const FAR: Nanos = 50 * MILLI;

/// Events ordered by (time, hash(seed, link, n)), `n` counting the events of a link.
///
/// The seed decides the order of simultaneous events of different links, and an additional event on one link does not
/// change the order of the others. A link is whatever the caller numbers: a directed pair of members, a client.
///
/// The heaps hold small keys; the events, which are several times as large, stay in their slots. Events that are far
/// ahead, mostly timeouts, have a heap of their own, so that the heap of the near ones stays small.
#[derive(Debug)]
pub(crate) struct EventQueue<E> {
    seed: u64,
    near: BinaryHeap<Key>,
    far: BinaryHeap<Key>,
    slots: Vec<Option<E>>,
    free: Vec<usize>,
    counts: Vec<u64>,
    now: Nanos,
}

impl<E> EventQueue<E> {
    /// An empty queue at time 0.
    #[must_use]
    pub(crate) fn new(seed: u64) -> Self {
        let (near, far) = (BinaryHeap::new(), BinaryHeap::new());
        Self { seed, near, far, slots: Vec::new(), free: Vec::new(), counts: Vec::new(), now: 0 }
    }

    /// The time of the last event that [`EventQueue::pop`] returned.
    #[must_use]
    pub(crate) fn now(&self) -> Nanos {
        self.now
    }

    /// Schedules `event` for `at`, or for now if `at` has passed.
    pub(crate) fn push(&mut self, at: Nanos, link: usize, event: E) {
        if self.counts.len() <= link {
            self.counts.resize(link + 1, 0);
        }
        self.counts[link] += 1;
        let tie = Rng::new(self.seed).split(link as u64).split(self.counts[link]).next_u64();
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() - 1
        });
        self.slots[slot] = Some(event);
        let heap = if at > self.now + FAR { &mut self.far } else { &mut self.near };
        heap.push(Reverse((at.max(self.now), tie, slot)));
    }

    /// The next event and its time, which becomes [`EventQueue::now`].
    pub(crate) fn pop(&mut self) -> Option<(Nanos, E)> {
        let heap = if self.far.peek() > self.near.peek() { &mut self.far } else { &mut self.near };
        let Reverse((at, _, slot)) = heap.pop()?;
        assert!(at >= self.now, "time ran backwards: {at} < {}", self.now);
        self.now = at;
        self.free.push(slot);
        let event = self.slots[slot].take().expect("an event is taken once");
        Some((at, event))
    }

    /// Returns the next event and its time, without removing it.
    #[cfg(madsim)]
    pub(crate) fn peek(&self) -> Option<(Nanos, &E)> {
        let Reverse((at, _, slot)) = self.far.peek().max(self.near.peek())?;
        Some((*at, self.slots[*slot].as_ref()?))
    }

    /// When the next event happens.
    #[must_use]
    pub(crate) fn next_at(&self) -> Option<Nanos> {
        self.far.peek().max(self.near.peek()).map(|Reverse((at, ..))| *at)
    }
}

/// A delay with a long tail: usually below `2 * scale`, occasionally many times that. 0 if `scale` is 0.
pub(crate) fn long_tail(rng: &mut Rng, scale: Nanos) -> Nanos {
    if scale == 0 {
        return 0;
    }
    // The number of leading zeros is geometric: half the draws have none.
    let doublings = u64::from(rng.next_u64().leading_zeros().min(8));
    scale * doublings / 2 + rng.below(scale)
}

/// Returns a time in seconds, to the millisecond.
pub(crate) fn format_seconds(time: Nanos) -> String {
    format!("{}.{:03} s", time / SECOND, time % SECOND / MILLI)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drain(seed: u64, extra: bool) -> Vec<usize> {
        let mut queue = EventQueue::new(seed);
        for link in 0..20 {
            queue.push(5, link, link);
        }
        if extra {
            queue.push(5, 20, 99);
        }
        std::iter::from_fn(|| queue.pop()).map(|(_, event)| event).collect()
    }

    #[test]
    fn spans_are_parsed_exactly_or_refused() {
        let valid = ["1.5s", "1500ms", "1500000us", "0.025m", &format_span(1_500 * MILLI)];
        assert_eq!(valid.map(parse_span), [Some(1_500 * MILLI); 5]);
        for text in ["", "5", "s", ".s", ".+5s", "-1s", "1,5s", "1.5.0s", "1e3s", "0.5ns", "99999999h", "1 s"] {
            assert_eq!(parse_span(text), None, "{text}");
        }
    }

    #[test]
    fn ties_are_broken_by_the_seed_and_not_by_insertion() {
        assert_eq!(drain(1, false), drain(1, false));
        assert_ne!(drain(1, false), drain(2, false));
        assert_ne!(drain(1, false), (0..20).collect::<Vec<_>>());
    }

    #[test]
    fn an_additional_event_does_not_reorder_the_others() {
        let with: Vec<_> = drain(7, true).into_iter().filter(|&event| event != 99).collect();
        assert_eq!(with, drain(7, false));
    }
}
