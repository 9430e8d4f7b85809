//! Checks linearizability of histories whose responses have no revisions.
//!
//! The algorithm is the search of Wing and Gong with Lowe's optimisations. (Wing & Gong 1993: "Testing and verifying
//! concurrent objects"; Lowe 2017: "Testing for linearizability".) Calls are first split into partitions. In each
//! partition, a depth-first search looks for a linearization and caches every configuration that it has reached. A
//! configuration consists of the calls linearized so far and the resulting state. A read is linearized as early as
//! possible, and the search never backtracks over it, because linearizing it later gains nothing.
//!
//! A call that overlaps no remaining call is *forced*, which means that it has to be next. The search neither caches
//! the configuration after a forced call nor keeps the state before it, so a sequential history needs memory linear in
//! its length.
//!
//! Unanswered calls make the search exponential, because each may take effect at any later time. However, none of them
//! has to take effect, so a configuration that has used fewer of them has all the options of one that has used more.
//! The search therefore tries unanswered calls last, and never directly before a call that overwrites them. It also
//! skips a configuration that it has already reached with a subset of the unanswered calls.
//!
//! The search keeps a state for each configuration, and tries the orders of overlapping writes until a read refutes them.
//! That is too expensive for a state that grows, so sets, FIFO queues and strings override [`Spec::check`].

use std::collections::{BTreeMap, HashMap};
use std::fmt::{self, Debug};
use std::hash::{BuildHasherDefault, Hash, Hasher};

pub mod kv;
pub mod lock;
pub mod queue;
pub mod register;
pub mod set;
mod shorten;

pub use shorten::shorten;

/// The effect of a call on a state, given the call's response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect<S> {
    /// The response is impossible in this state.
    Wrong,
    /// The response is correct, and a call with this response never changes the state. Use [`Effect::To`] for a write
    /// of the current value, because that write may instead take effect later, when the value is different.
    Same,
    /// The response is correct, and this is the new state.
    To(S),
}

impl<S> Effect<S> {
    /// Stores the new state, if there is one. Returns whether the answer is right.
    fn apply(self, state: &mut S) -> bool {
        match self {
            Self::Wrong => return false,
            Self::Same => {}
            Self::To(next) => *state = next,
        }
        true
    }
}

/// The sequential specification of an object.
pub trait Spec {
    /// A call and its response, if that is known.
    type Op;
    /// The state of the object between two calls.
    type State: Clone + Eq + Hash;
    /// Identifies a part of the object. Calls in different partitions are checked independently, because
    /// linearizability is a local property. (Herlihy & Wing)
    type Partition: Ord + Debug;

    /// Returns the state before the first call.
    fn initial(&self) -> Self::State;

    /// Returns the partition that `op` belongs to.
    fn partition(&self, op: &Self::Op) -> Self::Partition;

    /// Returns the effect of `op` on `state`. For an unanswered call, this is its effect if it is executed.
    fn step(&self, state: &Self::State, op: &Self::Op) -> Effect<Self::State>;

    /// Performs a [step](Spec::step) in place. Returns false, and leaves `state` unchanged, if the response is
    /// impossible. An object with a large state overrides this method to avoid copying the state.
    fn apply(&self, state: &mut Self::State, op: &Self::Op) -> bool {
        self.step(state, op).apply(state)
    }

    /// Returns whether `op` is a read, if that does not depend on the state. An object with a large state answers for all
    /// of its calls, so that [`shorten`] need not compute its states.
    fn is_read(&self, _op: &Self::Op) -> Option<bool> {
        None
    }

    /// Does the work of [`check`], and counts `steps` down. An object overrides this method if it has a faster algorithm
    /// than the general search.
    ///
    /// # Errors
    /// See [`check`].
    fn check(&self, calls: &[Call<Self::Op>], steps: &mut u64) -> Result<(), Failure>
    where
        Self: Sized,
    {
        search(self, calls, steps)
    }
}

/// A collection of independent objects of one kind, identified by number.
#[derive(Clone, Copy, Debug, Default)]
pub struct Independent<S>(pub S);

impl<S: Spec> Spec for Independent<S> {
    type Op = (i64, S::Op);
    type State = S::State;
    type Partition = (i64, S::Partition);

    fn initial(&self) -> S::State {
        self.0.initial()
    }

    fn partition(&self, (number, op): &Self::Op) -> Self::Partition {
        (*number, self.0.partition(op))
    }

    fn step(&self, state: &S::State, (_, op): &Self::Op) -> Effect<S::State> {
        self.0.step(state, op)
    }

    fn apply(&self, state: &mut S::State, (_, op): &Self::Op) -> bool {
        self.0.apply(state, op)
    }
}

/// A call in a history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call<O> {
    /// The call and its response.
    pub op: O,
    /// The time of the invocation. All calls use the same clock.
    pub invoked: u64,
    /// The time of the response, or `None` if the call may take effect at any later time, or never.
    pub returned: Option<u64>,
}

/// The furthest point that the search reached in the partition that is not linearizable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counterexample {
    /// The indices of the calls in a partial linearization that includes all calls which returned before `stuck`. The
    /// general search reports the longest one.
    pub longest: Vec<usize>,
    /// The index of the call that had returned by then and cannot be linearized.
    pub stuck: usize,
}

/// Why no linearization was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No linearization exists.
    NotLinearizable(Counterexample),
    /// The search reached its limit of steps.
    Undecided,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLinearizable(Counterexample { longest, stuck }) => {
                write!(f, "not linearizable: call {stuck} fits nowhere after the {} calls {longest:?}", longest.len())
            }
            Self::Undecided => write!(f, "undecided: the search was given up"),
        }
    }
}

impl std::error::Error for Failure {}

/// Checks that `calls` are linearizable, which means that some order of them satisfies `spec` and each call takes
/// effect between its invocation and its return.
///
/// The search tries at most `steps_max` calls in all partitions together. If a return and an invocation have the same
/// time, the return counts as later.
///
/// # Errors
/// Returns the longest partial linearization, or [`Failure::Undecided`] if the search reached `steps_max`.
pub fn check<S: Spec>(spec: &S, calls: &[Call<S::Op>], steps_max: u64) -> Result<(), Failure> {
    spec.check(calls, &mut { steps_max })
}

/// Takes `count` steps, if that many are left.
fn spend(steps: &mut u64, count: usize) -> Result<(), Failure> {
    *steps = steps.checked_sub(count as u64).ok_or(Failure::Undecided)?;
    Ok(())
}

/// Returns the invocations and the returns of `calls` in the order of time.
fn events<O>(calls: &[Call<O>]) -> Vec<Entry> {
    let times = calls.iter().enumerate().flat_map(|(index, call)| {
        std::iter::once((call.invoked, false, index)).chain(call.returned.map(|at| (at, true, index)))
    });
    let mut times = Vec::from_iter(times);
    times.sort_unstable();
    times.into_iter().map(|(_, is_return, call)| Entry { call, is_return }).collect()
}

/// Runs the general search, and counts the steps that are `left` down.
fn search<S: Spec>(spec: &S, calls: &[Call<S::Op>], left: &mut u64) -> Result<(), Failure> {
    let mut partitions: BTreeMap<S::Partition, Vec<usize>> = BTreeMap::new();
    for (i, call) in calls.iter().enumerate() {
        partitions.entry(spec.partition(&call.op)).or_default().push(i);
    }
    let mut searches: Vec<_> = partitions.values().map(|indices| Search::new(spec, calls, indices)).collect();
    // Partitions take turns, with more and more steps each time: one that fails soon must not wait for one that takes
    // forever.
    let mut quantum = 1000;
    while !searches.is_empty() {
        let mut undecided = Vec::new();
        for mut search in searches {
            let mut steps = quantum.min(*left);
            *left -= steps;
            let is_decided = search.run(&mut steps);
            *left += steps;
            if !is_decided? {
                undecided.push(search);
            }
        }
        if *left == 0 && !undecided.is_empty() {
            return Err(Failure::Undecided);
        }
        searches = undecided;
        quantum *= 4;
    }
    Ok(())
}

/// The invocation or the return of a call.
#[derive(Clone, Copy, Debug)]
struct Entry {
    /// Index into the partition's calls.
    call: usize,
    is_return: bool,
}

/// A call of the partial linearization.
struct Linearized<S> {
    /// Its invocation.
    entry: usize,
    /// The state before it; `None` if it is a read or forced, so that trying another call instead gains nothing.
    before: Option<S>,
}

/// The search in one partition.
struct Search<'c, S: Spec> {
    spec: &'c S,
    calls: &'c [Call<S::Op>],
    indices: &'c [usize],
    /// Those of answered calls in the order of time, then those of the others. The former, as far as they are not linearized
    /// yet, form a doubly linked list through `next` and `prev`, whose head is entry 0.
    entries: Vec<Entry>,
    next: Vec<usize>,
    prev: Vec<usize>,
    /// The return of each call; 0 if there is none.
    returns: Vec<usize>,
    /// How many answered calls are not linearized yet.
    left: usize,
    /// The state after the partial linearization.
    state: S::State,
    /// The partial linearization.
    order: Vec<Linearized<S::State>>,
    /// Its unanswered calls, as a bit set.
    used: Vec<u64>,
    /// For each configuration, one after the other, the sets of unanswered calls that it was reached with.
    reached: HashMap<Configuration<S::State>, Vec<u64>, BuildHasherDefault<Mix>>,
    /// A buffer for building a [`Configuration`].
    remaining: Vec<usize>,
    /// The entry to look at next.
    at: usize,
    /// The latest return at which the search was stuck, and how many calls were linearized then.
    furthest: (usize, usize),
    /// The calls that were linearized then.
    longest: Vec<usize>,
    /// How many calls at the start of `order` are still those of `longest`, so that they need not be copied again.
    shared: usize,
}

/// The answered calls linearized so far, and the state they led to.
///
/// The calls are identified by the remaining entries up to the first remaining return, because exactly the other calls
/// invoked before that return are linearized. The size therefore depends on the concurrency, not on the history's length.
#[derive(PartialEq, Eq, Hash)]
struct Configuration<S>(Box<[usize]>, S);

impl<'c, S: Spec> Search<'c, S> {
    fn new(spec: &'c S, calls: &'c [Call<S::Op>], indices: &'c [usize]) -> Self {
        let mut entries = vec![Entry { call: usize::MAX, is_return: false }];
        for (call, i) in indices.iter().enumerate() {
            entries.push(Entry { call, is_return: false });
            if calls[*i].returned.is_some() {
                entries.push(Entry { call, is_return: true });
            }
        }
        let time = |entry: &Entry| {
            let call = &calls[indices[entry.call]];
            let at = if entry.is_return { call.returned.unwrap_or(u64::MAX) } else { call.invoked };
            (call.returned.is_none(), at, entry.is_return, entry.call)
        };
        entries[1..].sort_unstable_by_key(time);
        let mut returns = vec![0; indices.len()];
        for (at, entry) in entries.iter().enumerate().filter(|(_, entry)| entry.is_return) {
            returns[entry.call] = at;
        }
        let answered = returns.iter().filter(|at| **at != 0).count();
        let n = 1 + 2 * answered;
        Self {
            spec,
            calls,
            indices,
            at: usize::from(n > 1),
            furthest: (0, 0),
            longest: Vec::new(),
            shared: 0,
            next: (1..=n).map(|i| if i == n { 0 } else { i }).collect(),
            prev: (0..n).map(|i| if i == 0 { n - 1 } else { i - 1 }).collect(),
            left: answered,
            entries,
            returns,
            state: spec.initial(),
            order: Vec::new(),
            used: vec![0; (indices.len() - answered).div_ceil(64)],
            reached: HashMap::default(),
            remaining: Vec::new(),
        }
    }

    /// Continues the search for at most `steps` steps, which are counted down; whether a linearization was found.
    fn run(&mut self, steps: &mut u64) -> Result<bool, Failure> {
        while self.left > 0 {
            let Some(entry) = self.candidate() else {
                match self.backtrack() {
                    Some(undone) => self.at = self.after(undone),
                    None => return Err(Failure::NotLinearizable(self.counterexample())),
                }
                continue;
            };
            let Some(fewer) = steps.checked_sub(1) else { return Ok(false) };
            *steps = fewer;
            self.at = if self.linearize(entry) { self.next[0] } else { self.after(entry) };
        }
        Ok(true)
    }

    /// The first invocation from `at` on whose call may be linearized next: no call that is left has returned before it.
    fn candidate(&mut self) -> Option<usize> {
        let unanswered = self.next.len();
        if self.at < unanswered && !self.entries[self.at].is_return {
            return Some(self.at);
        }
        let mut first_return = if self.at < unanswered { self.at } else { self.next[0] };
        while !self.entries[first_return].is_return {
            first_return = self.next[first_return];
        }
        if (first_return, self.order.len()) > self.furthest {
            self.furthest = (first_return, self.order.len());
            self.longest.truncate(self.shared);
            self.longest.extend(self.order[self.shared..].iter().map(|it| self.indices[self.entries[it.entry].call]));
            self.shared = self.order.len();
        }
        self.unanswered_candidate(self.at.max(unanswered), first_return)
    }

    /// The first unused unanswered call from entry `from` on, if it was invoked by the time of `first_return`.
    fn unanswered_candidate(&self, from: usize, first_return: usize) -> Option<usize> {
        let is_used = |bit: usize| self.used[bit / 64] >> (bit % 64) & 1 == 1;
        let entry = (from..self.entries.len()).find(|entry| !is_used(entry - self.next.len()))?;
        (Some(self.call(entry).invoked) <= self.call(first_return).returned).then_some(entry)
    }

    /// Whether the call of `entry` is the only one that can be linearized next.
    fn is_forced(&self, entry: usize) -> bool {
        let end = self.returns[self.entries[entry].call];
        entry == self.next[0] && self.next[entry] == end && self.unanswered_candidate(self.next.len(), end).is_none()
    }

    /// The entry to look at after `entry`.
    fn after(&self, entry: usize) -> usize {
        self.next.get(entry).copied().unwrap_or(entry + 1)
    }

    fn call(&self, entry: usize) -> &'c Call<S::Op> {
        &self.calls[self.indices[self.entries[entry].call]]
    }

    /// Appends the call of `entry` to the linearization, if its answer is right there and the configuration is new.
    fn linearize(&mut self, entry: usize) -> bool {
        let Call { op, returned, .. } = self.call(entry);
        let next = if self.is_forced(entry) {
            if !self.spec.apply(&mut self.state, op) {
                return false;
            }
            None
        } else {
            match self.spec.step(&self.state, op) {
                Effect::Wrong => return false,
                // An unanswered call that changes nothing need not be linearized.
                Effect::Same if returned.is_none() => return false,
                Effect::To(state) if returned.is_none() && state == self.state => return false,
                Effect::Same => None,
                Effect::To(state) if self.overwrites_unanswered(op, &state) => return false,
                Effect::To(state) => Some(state),
            }
        };
        self.take(entry);
        if next.as_ref().is_some_and(|state| !self.reach(state.clone())) {
            self.put_back(entry);
            return false;
        }
        let before = next.map(|state| std::mem::replace(&mut self.state, state));
        self.order.push(Linearized { entry, before });
        true
    }

    /// Whether the last call is unanswered, and `op` leads to `state` without it, too.
    fn overwrites_unanswered(&self, op: &S::Op, state: &S::State) -> bool {
        let Some(Linearized { entry, before: Some(before) }) = self.order.last() else { return false };
        self.call(*entry).returned.is_none() && matches!(self.spec.step(before, op), Effect::To(same) if same == *state)
    }

    /// Remembers that the linearized calls lead to `state`; whether that is new.
    fn reach(&mut self, state: S::State) -> bool {
        self.remaining.clear();
        let mut entry = self.next[0];
        while entry != 0 {
            self.remaining.push(entry);
            entry = if self.entries[entry].is_return { 0 } else { self.next[entry] };
        }
        let known = self.reached.len();
        let sets = self.reached.entry(Configuration(self.remaining[..].into(), state)).or_default();
        if self.used.is_empty() {
            return self.reached.len() > known;
        }
        let is_subset = |set: &[u64]| set.iter().zip(&self.used).all(|(then, now)| then & !now == 0);
        let is_new = !sets.rchunks(self.used.len()).any(is_subset);
        if is_new {
            sets.extend_from_slice(&self.used);
        }
        is_new
    }

    /// Undoes calls up to and including the latest one that had an alternative, and returns its entry.
    fn backtrack(&mut self) -> Option<usize> {
        loop {
            let Linearized { entry, before } = self.order.pop()?;
            self.shared = self.shared.min(self.order.len());
            self.put_back(entry);
            if let Some(before) = before {
                self.state = before;
                return Some(entry);
            }
        }
    }

    fn counterexample(&mut self) -> Counterexample {
        let stuck = self.indices[self.entries[self.furthest.0].call];
        Counterexample { longest: std::mem::take(&mut self.longest), stuck }
    }

    /// Marks the call of `entry` as linearized.
    fn take(&mut self, entry: usize) {
        if let Some(bit) = entry.checked_sub(self.next.len()) {
            self.used[bit / 64] |= 1 << (bit % 64);
        } else {
            self.lift(entry);
            self.lift(self.returns[self.entries[entry].call]);
            self.left -= 1;
        }
    }

    /// Undoes the latest [`Self::take`] that was not undone.
    fn put_back(&mut self, entry: usize) {
        if let Some(bit) = entry.checked_sub(self.next.len()) {
            self.used[bit / 64] &= !(1 << (bit % 64));
        } else {
            self.unlift(self.returns[self.entries[entry].call]);
            self.unlift(entry);
            self.left += 1;
        }
    }

    /// Removes `entry` from the list.
    fn lift(&mut self, entry: usize) {
        let (prev, next) = (self.prev[entry], self.next[entry]);
        self.next[prev] = next;
        self.prev[next] = prev;
    }

    /// Undoes the latest [`Self::lift`] that was not undone.
    fn unlift(&mut self, entry: usize) {
        let (prev, next) = (self.prev[entry], self.next[entry]);
        self.next[prev] = entry;
        self.prev[next] = entry;
    }
}

/// A fast hash without a random key, so that the same search always takes the same time.
#[derive(Default)]
struct Mix(u64);

impl Hasher for Mix {
    fn write(&mut self, bytes: &[u8]) {
        let (words, rest) = bytes.as_chunks();
        for word in words {
            self.write_u64(u64::from_le_bytes(*word));
        }
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.write_u64(u64::from_le_bytes(last));
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    }

    fn finish(&self) -> u64 {
        let mixed = (self.0 ^ (self.0 >> 32)).wrapping_mul(0xd6e8_feb8_6659_fd93);
        mixed ^ (mixed >> 32)
    }
}
