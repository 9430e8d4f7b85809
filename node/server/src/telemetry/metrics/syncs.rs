//! Counts the log syncs of the last minute. `doctor` reads the metrics once, so a histogram would show it only the
//! member's whole life.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use prometheus::{Gauge, IntGauge};

use super::Registrar;

const WINDOW: Duration = Duration::from_mins(1);
/// Syncs that end within this time are counted together, and expire together.
const STEP: Duration = Duration::from_secs(1);
/// A sync is slow if it takes longer than the default heartbeat interval.
const SLOW: Duration = Duration::from_millis(100);

/// The syncs of the last minute, and their gauges.
#[derive(Debug)]
pub(crate) struct RecentSyncs {
    /// The oldest step is first.
    steps: Mutex<VecDeque<Step>>,
    /// The start of the sync in progress. On a hung disk, no sync ends.
    running: Mutex<Option<Instant>>,
    all: IntGauge,
    slow: IntGauge,
    slow_seconds: Gauge,
}

#[derive(Debug)]
struct Step {
    began: Instant,
    all: i64,
    slow: i64,
    slow_time: Duration,
}

impl RecentSyncs {
    pub(super) fn new(new: &Registrar<'_>) -> Self {
        Self {
            steps: Mutex::default(),
            running: Mutex::default(),
            all: new.gauge("quorate_recent_syncs", "Number of write-ahead log syncs in the last minute."),
            slow: new
                .gauge("quorate_recent_slow_syncs", "Number of log syncs in the last minute that took over 100 ms."),
            slow_seconds: new.add(Gauge::new(
                "quorate_recent_slow_sync_seconds",
                "Total duration of the log syncs in the last minute that took over 100 ms.",
            )),
        }
    }

    /// Notes that a sync has begun.
    pub(crate) fn begin(&self, now: Instant) {
        *self.running() = Some(now);
    }

    /// Counts a sync that has ended at `now`.
    pub(crate) fn add(&self, now: Instant, took: Duration) {
        *self.running() = None;
        let mut steps = self.steps(now);
        if steps.back().is_none_or(|step| now.saturating_duration_since(step.began) >= STEP) {
            steps.push_back(Step { began: now, all: 0, slow: 0, slow_time: Duration::ZERO });
        }
        let step = steps.back_mut().expect("there is a step");
        step.all += 1;
        if took > SLOW {
            step.slow += 1;
            step.slow_time += took;
        }
    }

    /// Updates the gauges. The sync in progress counts once it is slow.
    pub(super) fn refresh(&self, now: Instant) {
        let running = self.running().map(|began| now.saturating_duration_since(began)).filter(|took| *took > SLOW);
        let running = running.map(|took| Step { began: now, all: 1, slow: 1, slow_time: took });
        let ended = self.steps(now);
        let steps = || ended.iter().chain(&running);
        self.all.set(steps().map(|step| step.all).sum());
        self.slow.set(steps().map(|step| step.slow).sum());
        self.slow_seconds.set(steps().map(|step| step.slow_time).sum::<Duration>().as_secs_f64());
    }

    fn running(&self) -> MutexGuard<'_, Option<Instant>> {
        self.running.lock().expect("no holder panics")
    }

    /// Returns the steps that began in the minute before `now`.
    fn steps(&self, now: Instant) -> MutexGuard<'_, VecDeque<Step>> {
        let mut steps = self.steps.lock().expect("no holder panics");
        while steps.pop_front_if(|step| now.saturating_duration_since(step.began) > WINDOW).is_some() {}
        steps
    }
}

#[cfg(test)]
mod tests {
    use prometheus::Registry;

    use super::*;

    #[test]
    fn a_sync_counts_for_one_minute_even_if_no_other_follows() {
        let syncs = RecentSyncs::new(&Registrar(&Registry::new()));
        let start = Instant::now();
        let at = |seconds| {
            syncs.refresh(start + Duration::from_secs(seconds));
            (syncs.all.get(), syncs.slow.get(), syncs.slow_seconds.get())
        };
        syncs.add(start, Duration::from_millis(500));
        syncs.add(start, SLOW);
        syncs.add(start + Duration::from_secs(30), Duration::ZERO);
        assert_eq!([at(59), at(61), at(91)], [(3, 1, 0.5), (1, 0, 0.0), (0, 0, 0.0)]);
        syncs.begin(start + Duration::from_secs(100));
        assert_eq!([at(100), at(200)], [(0, 0, 0.0), (1, 1, 100.0)], "a hung sync counts");
    }
}
