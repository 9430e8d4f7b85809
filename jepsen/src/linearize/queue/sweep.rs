//! Checks a FIFO queue of unique items without a search.
//!
//! An item is certainly in the queue once its enqueue has returned. It then blocks the items whose enqueues are invoked
//! later, and the dequeues that find nothing. Removing an item can only unblock others, so each dequeue takes effect as
//! early as possible. Its item's enqueue gets a place in the order only then.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::{Op, Ordered};
use crate::linearize::{Call, Counterexample, Entry, Failure, events, search, spend};

/// Does the work of [`check`](crate::linearize::check).
pub(super) fn check(calls: &[Call<Op>], steps: &mut u64) -> Result<(), Failure> {
    // The claimed items are those of answered dequeues, and the optional ones those of dequeues that need not take effect.
    let (mut enqueues, mut claimed, mut optional) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
    for (index, call) in calls.iter().enumerate() {
        match (call.op, call.returned) {
            (Op::Enqueue(item), _) if enqueues.contains_key(&item) => return search(&Ordered, calls, steps),
            (Op::DequeueUnanswered, Some(_)) => return search(&Ordered, calls, steps),
            (Op::Enqueue(item), _) => _ = enqueues.insert(item, index),
            (Op::Dequeue(item), Some(_)) => claimed.extend(item),
            (Op::Dequeue(item), None) => optional.extend(item),
            (Op::DequeueUnanswered, None) => {}
        }
    }
    // An optional item may leave through its own dequeue or through an unanswered one, so each combination is tried. Such
    // items occur only where a history is cut off, so there is at most one per client.
    let optional = Vec::from_iter(optional.difference(&claimed).copied());
    let has_choice = calls.iter().any(|call| call.op == Op::DequeueUnanswered);
    let mut is_awaited = vec![true; optional.len()];
    let events = events(calls);
    loop {
        spend(steps, calls.len())?;
        let awaited = optional.iter().zip(&is_awaited).filter(|(_, is_awaited)| **is_awaited).map(|(item, _)| *item);
        let items = Items { enqueues: &enqueues, claimed: &claimed, awaited: awaited.collect() };
        let Err(found) = Sweep::new(calls, &events, items).run(&events) else { return Ok(()) };
        let Some(next) = is_awaited.iter().position(|it| *it).filter(|_| has_choice) else {
            return Err(Failure::NotLinearizable(found));
        };
        is_awaited[..next].fill(true);
        is_awaited[next] = false;
    }
}

/// How each item enters and leaves the queue. An item that is neither claimed nor awaited needs an unanswered dequeue.
struct Items<'a> {
    /// The call that enqueues each item.
    enqueues: &'a BTreeMap<i64, usize>,
    /// The items that an answered dequeue has returned.
    claimed: &'a BTreeSet<i64>,
    /// The other items that wait for a dequeue which names them.
    awaited: BTreeSet<i64>,
}

/// A partial linearization, up to some event of the history. Times are positions in the list of events.
struct Sweep<'a> {
    calls: &'a [Call<Op>],
    items: Items<'a>,
    /// The time of each call's invocation.
    invoked: Vec<usize>,
    /// The linearized calls, each with the time at which it takes effect. Calls with the same time are in their order.
    order: Vec<(usize, usize)>,
    is_linearized: Vec<bool>,
    /// The earliest time for the next enqueue, which must follow the previous one and every read of an empty queue.
    enqueue_time: usize,
    /// The enqueues that have returned, in that order, each with that time. Those that are not linearized block others.
    returned: VecDeque<(usize, usize)>,
    /// The running dequeues of an item, as the invocation time of the item's enqueue, that enqueue, and the dequeue.
    dequeues: BTreeSet<(usize, usize, usize)>,
    /// The running dequeues that find nothing.
    empty: Vec<usize>,
    /// The unanswered dequeues that are invoked and unused.
    spare: VecDeque<usize>,
}

impl<'a> Sweep<'a> {
    fn new(calls: &'a [Call<Op>], events: &[Entry], items: Items<'a>) -> Self {
        let mut invoked = vec![0; calls.len()];
        for (time, event) in events.iter().enumerate().filter(|(_, event)| !event.is_return) {
            invoked[event.call] = time;
        }
        Self {
            calls,
            items,
            invoked,
            order: Vec::new(),
            is_linearized: vec![false; calls.len()],
            enqueue_time: 0,
            returned: VecDeque::new(),
            dequeues: BTreeSet::new(),
            empty: Vec::new(),
            spare: VecDeque::new(),
        }
    }

    fn run(mut self, events: &[Entry]) -> Result<(), Counterexample> {
        for (now, &Entry { call, is_return }) in events.iter().enumerate() {
            match (self.calls[call].op, is_return) {
                (Op::Enqueue(_), false) => {}
                (Op::Enqueue(_), true) => self.returned.push_back((now, call)),
                (_, true) if self.is_linearized[call] => {}
                (_, true) => return Err(self.counterexample(call)),
                (Op::Dequeue(Some(item)), false) => {
                    let may_take = self.calls[call].returned.is_some() || self.items.awaited.contains(&item);
                    let enqueue = self.items.enqueues.get(&item).filter(|_| may_take);
                    self.dequeues.extend(enqueue.map(|&enqueue| (self.invoked[enqueue], enqueue, call)));
                }
                (Op::Dequeue(None), false) => self.empty.push(call),
                (Op::DequeueUnanswered, false) => self.spare.push_back(call),
            }
            self.dequeue_all(now);
        }
        Ok(())
    }

    /// Linearizes every dequeue that can take effect `now`.
    fn dequeue_all(&mut self, now: usize) {
        while let Some((enqueue, dequeue)) = self.next_pair(now) {
            // Of two dequeues that return the same item, the second one is stuck.
            if !self.is_linearized[enqueue] {
                self.enqueue(enqueue);
                self.linearize(now, dequeue);
            }
        }
        if self.returned.is_empty() {
            while let Some(call) = self.empty.pop() {
                self.linearize(now, call);
                self.enqueue_time = now;
            }
        }
    }

    /// Returns the enqueue of an item that can be at the front of the queue `now`, and the dequeue that removes it.
    fn next_pair(&mut self, now: usize) -> Option<(usize, usize)> {
        while self.returned.front().is_some_and(|(_, enqueue)| self.is_linearized[*enqueue]) {
            self.returned.pop_front();
        }
        let blocker = self.returned.front().copied();
        let horizon = blocker.map_or(now, |(returned, _)| returned);
        if self.dequeues.first().is_some_and(|(invoked, ..)| *invoked <= horizon) {
            return self.dequeues.pop_first().map(|(_, enqueue, dequeue)| (enqueue, dequeue));
        }
        let (_, enqueue) = blocker?;
        let Op::Enqueue(item) = self.calls[enqueue].op else { unreachable!("only enqueues block others") };
        if self.items.claimed.contains(&item) || self.items.awaited.contains(&item) {
            return None;
        }
        Some((enqueue, self.spare.pop_front()?))
    }

    fn enqueue(&mut self, call: usize) {
        self.enqueue_time = self.enqueue_time.max(self.invoked[call]);
        self.linearize(self.enqueue_time, call);
    }

    fn linearize(&mut self, time: usize, call: usize) {
        self.order.push((time, call));
        self.is_linearized[call] = true;
    }

    fn counterexample(mut self, stuck: usize) -> Counterexample {
        while let Some((_, call)) = self.returned.pop_front() {
            if !self.is_linearized[call] {
                self.enqueue(call);
            }
        }
        self.order.sort_by_key(|(time, _)| *time);
        Counterexample { longest: self.order.into_iter().map(|(_, call)| call).collect(), stuck }
    }
}
