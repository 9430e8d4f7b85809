//! Keeps the faults that fail single calls from using up a client's retries. It has no clock and does no I/O.

use std::collections::VecDeque;
use std::time::Duration;

use super::request::Pattern;
use super::traffic::RECENT_MAX;

/// The number of calls in a row that may fail. Each kind of fault may also fail this many attempts of an operation.
const FAILURES_MAX: usize = 2;
/// How long the last attempt of an operation is spared.
const ATTEMPT_TIME: Duration = Duration::from_secs(3);

/// Guesses from the order of the calls how often an operation, which may have several calls, has started over.
pub(super) struct Attempts {
    restarts_max: usize,
    /// The attempts of all calls together, because a retry may have a new key.
    any: Streak,
    /// The most recent pattern is first.
    patterns: VecDeque<(Pattern, Streak)>,
}

#[derive(Default)]
struct Streak {
    called_at: Duration,
    /// Whether any call has failed since then.
    has_failed: bool,
    /// How often in a row the call came again after a failure.
    restarts: usize,
}

impl Attempts {
    /// Returns a guard for this many `kinds` of fault.
    pub(super) fn new(kinds: usize) -> Self {
        Self { restarts_max: FAILURES_MAX * kinds, any: Streak::default(), patterns: VecDeque::new() }
    }

    pub(super) fn record_call(&mut self, now: Duration, pattern: Pattern) {
        let index = self.patterns.iter().position(|(other, _)| *other == pattern);
        let mut streak = index.and_then(|index| self.patterns.remove(index)).map(|it| it.1).unwrap_or_default();
        streak.record_call(now);
        self.any.record_call(now);
        self.patterns.push_front((pattern, streak));
        self.patterns.truncate(RECENT_MAX);
    }

    pub(super) fn record_failure(&mut self) {
        self.any.has_failed = true;
        self.patterns.iter_mut().for_each(|(_, streak)| streak.has_failed = true);
    }

    /// Returns whether a client may be making its last attempt, which must succeed.
    pub(super) fn is_last(&self, now: Duration) -> bool {
        let is_last = |streak: &Streak| streak.restarts == self.restarts_max && now < streak.called_at + ATTEMPT_TIME;
        self.any.restarts >= FAILURES_MAX || self.patterns.iter().any(|(_, streak)| is_last(streak))
    }
}

impl Streak {
    fn record_call(&mut self, now: Duration) {
        self.restarts = if self.has_failed { self.restarts + 1 } else { 0 };
        self.has_failed = false;
        self.called_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::super::request::Request;
    use super::*;

    /// Returns the attempt in which the puts of `keys` succeed, if each of the `kinds` of fault tries to fail each put once.
    fn successful_attempt(kinds: usize, keys: &[&str]) -> Option<usize> {
        let mut attempts = Attempts::new(kinds);
        let mut failures = vec![0; keys.len()];
        let mut succeeds = |index: usize| {
            attempts.record_call(Duration::ZERO, Request::put(keys[index]).pattern());
            let fails = failures[index] < kinds && !attempts.is_last(Duration::ZERO);
            if fails {
                failures[index] += 1;
                attempts.record_failure();
            }
            !fails
        };
        (1..100).find(|_| (0..keys.len()).all(&mut succeeds))
    }

    #[test]
    fn a_single_call_succeeds_in_its_third_attempt() {
        assert_eq!(successful_attempt(9, &["a"]), Some(3));
    }

    #[test]
    fn an_operation_fails_twice_for_each_kind_of_fault() {
        assert_eq!(successful_attempt(1, &["a", "b", "c", "d"]), Some(3));
        assert_eq!(successful_attempt(2, &["a", "b", "c", "d"]), Some(5));
    }
}
