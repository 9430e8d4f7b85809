//! Compares watch events with acknowledged writes. Every event must arrive once and in order.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The writes to one kind of objects, and the watches that must see each of them.
#[derive(Clone, Debug)]
pub(crate) struct Journal {
    /// The writes that some watch has not delivered or that are not acknowledged yet, by revision.
    open: BTreeMap<i64, Write>,
    /// For each watch the revision up to which it is complete.
    complete: Vec<i64>,
}

/// When a write was acknowledged, and a bit for each watch that has delivered it.
#[derive(Clone, Copy, Debug, Default)]
struct Write {
    answered: Option<Duration>,
    brought_by: u64,
}

/// A violation of the watch guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// An event arrived twice, after a later event, or after a bookmark that covered its revision.
    OutOfOrder { revision: i64, after: i64 },
    /// The event of a write was skipped.
    Missing { revision: i64 },
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::OutOfOrder { revision, after } => write!(f, "the event of revision {revision} came after {after}"),
            Fault::Missing { revision } => write!(f, "the event of revision {revision} did not come"),
        }
    }
}

impl Journal {
    /// Returns a journal for `watches` that start after `revision`.
    pub(crate) fn new(watches: usize, revision: i64) -> Self {
        assert!(watches <= 64, "{watches} watches have no bit of their own");
        Self { open: BTreeMap::new(), complete: vec![revision; watches] }
    }

    /// Records that the write of `revision` was acknowledged.
    pub(crate) fn answered(&mut self, revision: i64, now: Duration) -> Result<(), Fault> {
        let all = self.all();
        let write = self.open.entry(revision).or_default();
        write.answered = Some(now);
        let brought_by = write.brought_by;
        if brought_by == all {
            self.open.remove(&revision);
        }
        let is_missing = |(watch, complete): (usize, &i64)| *complete >= revision && brought_by & (1 << watch) == 0;
        match self.complete.iter().enumerate().any(is_missing) {
            true => Err(Fault::Missing { revision }),
            false => Ok(()),
        }
    }

    /// Records that `watch` delivered the event of `revision`. Returns the delay since the write was acknowledged.
    pub(crate) fn brought(&mut self, watch: usize, revision: i64, now: Duration) -> Result<Duration, Fault> {
        let after = self.complete[watch];
        if revision <= after {
            return Err(Fault::OutOfOrder { revision, after });
        }
        let all = self.all();
        let write = self.open.entry(revision).or_default();
        write.brought_by |= 1 << watch;
        let Write { answered, brought_by } = *write;
        if brought_by == all && answered.is_some() {
            self.open.remove(&revision);
        }
        self.advance(watch, revision)?;
        Ok(answered.map_or(Duration::ZERO, |answered| now.saturating_sub(answered)))
    }

    /// Records that `watch` claims to be complete up to `revision`, by a bookmark or by a later event.
    pub(crate) fn advance(&mut self, watch: usize, revision: i64) -> Result<(), Fault> {
        let after = self.complete[watch];
        if revision <= after {
            return Ok(());
        }
        self.complete[watch] = revision;
        let is_missing = |write: &Write| write.answered.is_some() && write.brought_by & (1 << watch) == 0;
        match self.open.range(after + 1..=revision).find(|(_, write)| is_missing(write)) {
            Some((&revision, _)) => Err(Fault::Missing { revision }),
            None => Ok(()),
        }
    }

    /// Returns how long the oldest acknowledged write has been waiting for its slowest watch.
    pub(crate) fn behind(&self, now: Duration) -> Duration {
        let oldest = self.open.values().filter_map(|write| write.answered).min();
        oldest.map_or(Duration::ZERO, |answered| now.saturating_sub(answered))
    }

    fn all(&self) -> u64 {
        u64::MAX >> (64 - self.complete.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_watch_is_as_far_behind_as_its_event_comes_after_the_answer() {
        let mut journal = Journal::new(2, 10);
        journal.answered(12, ms(5)).unwrap();
        assert_eq!(journal.brought(0, 12, ms(8)), Ok(ms(3)));
        assert_eq!(journal.behind(ms(100)), ms(95), "the other watch has not brought it");
        assert_eq!(journal.brought(1, 12, ms(105)), Ok(ms(100)));
        assert_eq!(journal.behind(ms(200)), ms(0));
        // The event may be faster than the answer.
        assert_eq!(journal.brought(0, 13, ms(300)), Ok(ms(0)));
        assert_eq!(journal.brought(1, 13, ms(300)), Ok(ms(0)));
        journal.answered(13, ms(301)).unwrap();
        assert!(journal.open.is_empty());
    }

    #[test]
    fn repeated_and_late_events_are_faults() {
        let mut journal = Journal::new(1, 10);
        assert_eq!(journal.brought(0, 10, ms(0)), Err(Fault::OutOfOrder { revision: 10, after: 10 }));
        journal.brought(0, 12, ms(0)).unwrap();
        assert_eq!(journal.brought(0, 12, ms(0)), Err(Fault::OutOfOrder { revision: 12, after: 12 }));
        assert_eq!(journal.brought(0, 11, ms(0)), Err(Fault::OutOfOrder { revision: 11, after: 12 }));
        journal.advance(0, 20).unwrap();
        assert_eq!(journal.brought(0, 19, ms(0)), Err(Fault::OutOfOrder { revision: 19, after: 20 }));
    }

    #[test]
    fn an_event_that_is_left_out_is_noticed_whatever_comes_first() {
        // The answer first, then a later event.
        let mut journal = Journal::new(1, 10);
        journal.answered(11, ms(0)).unwrap();
        assert_eq!(journal.brought(0, 12, ms(0)), Err(Fault::Missing { revision: 11 }));
        // The later event first, then the answer.
        let mut journal = Journal::new(1, 10);
        journal.brought(0, 12, ms(0)).unwrap();
        assert_eq!(journal.answered(11, ms(0)), Err(Fault::Missing { revision: 11 }));
        // A bookmark promises it, too.
        let mut journal = Journal::new(2, 10);
        journal.answered(11, ms(0)).unwrap();
        journal.brought(0, 11, ms(0)).unwrap();
        assert_eq!(journal.advance(0, 11), Ok(()));
        assert_eq!(journal.advance(1, 11), Err(Fault::Missing { revision: 11 }));
    }
}
