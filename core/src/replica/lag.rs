//! Measures how much later than the other members this member completes one stage of its work, such as syncing entries.
//!
//! The measurement follows one entry at a time, the *sample*. It is relative, so members that are equally slow have no
//! lag.

use core::time::Duration;

use crate::{Instant, LogIndex};

/// After the others have completed the sample, this member may take this multiple of their time before it lags. Members
/// batch entries differently, so equal machines can finish the same entry several syncs or batches apart.
const TOLERANCE_FACTOR: u32 = 4;
/// The limit on that tolerance. Otherwise a long stall of all members would excuse the one that never recovers.
const TOLERANCE_MAX: Duration = Duration::from_secs(20);

/// Returns the lag at which a leader hands over. It is at least five seconds, because a short election timeout describes the
/// network, not the disks.
pub(super) fn lag_max(election_timeout: Duration) -> Duration {
    election_timeout.saturating_mul(5).max(Duration::from_secs(5))
}

/// The lag of one stage.
#[derive(Clone, Debug, Default)]
pub(super) struct Lag {
    sample: Option<Sample>,
    /// The total lag of the consecutive late samples before the current one.
    earlier: Duration,
}

crate::at_rest! {
    Lag {
        temporary: sample;
        lasting: earlier;
    }
}

#[derive(Clone, Debug)]
struct Sample {
    index: LogIndex,
    began: Instant,
    /// When the others were first known to have completed `index`.
    others_done: Option<Instant>,
    /// The index on which the others are being timed, and since when. It moves on to later entries, because this member
    /// may be working on a batch that includes them.
    others_next: (LogIndex, Instant),
    /// The longest time that the others have needed for an index.
    others_time: Duration,
}

impl Lag {
    /// Records that this member has completed the entries up to `done`, of those up to `goal`. A sample with a lag
    /// below `late` ends a series of late samples.
    pub(super) fn observe_own(&mut self, now: Instant, done: LogIndex, goal: LogIndex, late: Duration) {
        // The goal decreases if the log is truncated.
        if self.sample.as_ref().is_some_and(|sample| done >= sample.index.min(goal)) {
            self.earlier = self.sustained(now, late);
            self.sample = None;
        }
        if self.sample.is_none() && done < goal {
            let (others_next, others_time) = ((goal, now), Duration::ZERO);
            self.sample = Some(Sample { index: goal, began: now, others_done: None, others_next, others_time });
        }
    }

    /// Records that the others have completed the entries up to `done`, of those up to `goal`.
    pub(super) fn observe_others(&mut self, now: Instant, done: LogIndex, goal: LogIndex) {
        let Some(sample) = &mut self.sample else { return };
        let (next, since) = sample.others_next;
        sample.others_time = sample.others_time.max(now.since(since));
        if done >= next {
            sample.others_next = (goal, now);
        }
        sample.others_done = (done >= sample.index).then(|| sample.others_done.unwrap_or(now));
    }

    /// Returns how long this member has been working on the sample.
    pub(super) fn waited(&self, now: Instant) -> Duration {
        self.sample.as_ref().map_or(Duration::ZERO, |sample| now.since(sample.began))
    }

    /// Returns the lag of the sample.
    pub(super) fn current(&self, now: Instant) -> Duration {
        let Some(Sample { others_done: Some(done), others_time, .. }) = self.sample else { return Duration::ZERO };
        now.since(done + others_time.saturating_mul(TOLERANCE_FACTOR).min(TOLERANCE_MAX))
    }

    /// Returns the total lag of the latest samples that each lag by at least `late`.
    pub(super) fn sustained(&self, now: Instant, late: Duration) -> Duration {
        let current = self.current(now);
        if current >= late { self.earlier + current } else { Duration::ZERO }
    }
}
