//! A sequence of consecutively numbered values, such as log entries. The oldest values can be pruned.

use std::collections::VecDeque;

/// Values with consecutive numbers.
#[derive(Clone, Debug)]
pub(crate) struct Sequence<T> {
    first: u64,
    values: VecDeque<T>,
}

impl<T> Sequence<T> {
    /// An empty sequence, whose first value will have this number.
    #[must_use]
    pub(crate) fn new(first: u64) -> Self {
        Self { first, values: VecDeque::new() }
    }

    /// A sequence of one value, which has this number.
    #[must_use]
    pub(crate) fn of(first: u64, value: T) -> Self {
        Self { first, values: [value].into() }
    }

    /// The number of the oldest value, or of the next one if there is none.
    #[must_use]
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// The number that the next value will have.
    #[must_use]
    pub(crate) fn next(&self) -> u64 {
        self.first + self.values.len() as u64
    }

    /// Appends a value.
    pub(crate) fn push(&mut self, value: T) {
        self.values.push_back(value);
    }

    /// The value with this number; `None` if it is pruned, or not there yet.
    #[must_use]
    pub(crate) fn get(&self, number: u64) -> Option<&T> {
        self.values.get(usize::try_from(number.checked_sub(self.first)?).ok()?)
    }

    /// Whether the value with this number is pruned.
    #[must_use]
    pub(crate) fn is_pruned(&self, number: u64) -> bool {
        number < self.first
    }

    /// The newest value.
    #[must_use]
    pub(crate) fn last(&self) -> Option<&T> {
        self.values.back()
    }

    /// The newest value for which `test` holds, and its number.
    #[must_use]
    pub(crate) fn rfind(&self, test: impl Fn(&T) -> bool) -> Option<(u64, &T)> {
        let at = self.values.iter().rposition(test)?;
        Some((self.first + at as u64, &self.values[at]))
    }

    /// Removes all values before this number, but never the newest value.
    pub(crate) fn prune(&mut self, before: u64) {
        let before = before.min(self.next().saturating_sub(1)).max(self.first);
        self.values.drain(..usize::try_from(before - self.first).expect("no more than there are"));
        self.first = before;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_keep_their_numbers_when_the_oldest_are_pruned() {
        let mut sequence = Sequence::new(1);
        for value in ["a", "b", "c"] {
            sequence.push(value);
        }
        sequence.prune(0);
        assert_eq!((sequence.get(1), sequence.is_pruned(1)), (Some(&"a"), false));
        sequence.prune(3);
        assert_eq!((sequence.get(2), sequence.get(3), sequence.get(4)), (None, Some(&"c"), None));
        assert!(sequence.is_pruned(2) && !sequence.is_pruned(3));
        sequence.prune(9);
        assert_eq!((sequence.last(), sequence.next(), sequence.rfind(|_| true)), (Some(&"c"), 4, Some((3, &"c"))));
    }
}
