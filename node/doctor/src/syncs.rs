//! Checks whether a member's disk is slow at present.

use crate::cause::Cause;
use crate::{Page, kind};

/// A disk is slow if more than this share of its syncs is slow.
const SLOW_SHARE: f64 = 0.01;
/// Fewer slow syncs count only if they are most of the syncs, because any disk has an outlier now and then.
const SLOW_SYNCS_MIN: f64 = 3.0;
/// A disk is also slow if slow syncs have taken this long in one minute. Few syncs fit into the time after a disk has
/// become slow, so the earlier ones would hide them.
const SLOW_SECONDS: f64 = 3.0;
const HISTOGRAM: &str = "etcd_disk_wal_fsync_duration_seconds";
/// The first bound of that histogram above 100 ms.
const SLOW_BOUND: &str = "0.128";

/// The syncs of a member's write-ahead log.
#[derive(Clone, Copy, Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Syncs {
    /// The member has counted them itself, and has added up the durations of the slow ones.
    LastMinute { tally: Tally, slow_seconds: f64 },
    /// etcd and older versions of Quorate count only since their start. `sample` is the difference between two readings.
    SinceStart { tally: Tally, sample: Option<Tally> },
}

/// A number of syncs, and how many of them were slow.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Tally {
    all: f64,
    slow: f64,
}

impl Tally {
    fn of_histogram(page: &Page) -> Option<Self> {
        let name = format!("{HISTOGRAM}_bucket");
        let up_to = |bound| Some(page.series(&name).find(|bucket| bucket.label("le") == bound)?.value);
        let all = up_to("+Inf")?;
        Some(Self { all, slow: all - up_to(SLOW_BOUND)? })
    }

    fn is_slow(self) -> bool {
        self.is_mostly_slow() || (self.slow >= SLOW_SYNCS_MIN && self.slow > self.all * SLOW_SHARE)
    }

    fn is_mostly_slow(self) -> bool {
        self.slow > 0.0 && self.slow > self.all / 2.0
    }
}

impl Syncs {
    /// Reads a page of metrics.
    pub(crate) fn of(page: &Page) -> Option<Self> {
        let Some(all) = page.metric("quorate_recent_syncs") else {
            return Some(Self::SinceStart { tally: Tally::of_histogram(page)?, sample: None });
        };
        let tally = Tally { all, slow: page.metric("quorate_recent_slow_syncs")? };
        Some(Self::LastMinute { tally, slow_seconds: page.metric("quorate_recent_slow_sync_seconds")? })
    }

    /// Whether only a later page of metrics can show the present.
    pub fn needs_sample(&self) -> bool {
        matches!(self, Self::SinceStart { .. })
    }

    /// Counts the syncs between the first page of metrics and a `later` one.
    pub fn sample(&mut self, later: &Page) {
        if let Self::SinceStart { tally, sample } = self
            && let Some(later) = Tally::of_histogram(later).filter(|later| later.all > tally.all)
        {
            *sample = Some(Tally { all: later.all - tally.all, slow: later.slow - tally.slow });
        }
    }

    pub(crate) fn cause(self) -> Option<Cause> {
        let evidence = match self {
            Self::LastMinute { tally: tally @ Tally { all, slow }, slow_seconds }
                if tally.is_slow() || slow_seconds >= SLOW_SECONDS =>
            {
                let mean = slow_seconds / slow * 1e3;
                format!("in the last minute, {slow} of {all} WAL fsyncs took over 100 ms, on average {mean:.0} ms")
            }
            Self::SinceStart { sample: Some(sample @ Tally { all, slow }), .. } if sample.is_slow() => {
                format!("during this check, {slow} of {all} WAL fsyncs took over {SLOW_BOUND} s")
            }
            // No sync has ended during the check, so nothing shows that the disk has recovered.
            Self::SinceStart { tally: tally @ Tally { all, slow }, sample: None } if tally.is_mostly_slow() => {
                format!("since it started, {slow} of {all} WAL fsyncs took over {SLOW_BOUND} s")
            }
            _ => return None,
        };
        let advice = "move the data directory to a faster, dedicated disk";
        Some(Cause::new(kind::SLOW_DISK, format!("has a slow disk: {evidence}"), advice))
    }

    /// Describes a skipped check, if some syncs of the past were slow and nothing shows the present.
    pub(crate) fn skipped(self, member: &str) -> Option<String> {
        let Self::SinceStart { tally: tally @ Tally { all, slow }, sample: None } = self else { return None };
        (tally.is_slow() && !tally.is_mostly_slow()).then(|| {
            format!("Since {member} started, {slow} of {all} WAL fsyncs took over {SLOW_BOUND} s. Its present speed is unknown.")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(fast: u32, slow: u32) -> Page {
        let all = fast + slow;
        let text = format!("{HISTOGRAM}_bucket{{le=\"0.128\"}} {fast}\n{HISTOGRAM}_bucket{{le=\"+Inf\"}} {all}\n");
        Page { text, date: None }
    }

    #[test]
    fn only_the_last_minute_counts() {
        let is_slow = |all, slow, seconds| {
            let mut page = histogram(0, 1000);
            page.text += &format!(
                "quorate_recent_syncs {all}\nquorate_recent_slow_syncs {slow}\nquorate_recent_slow_sync_seconds {seconds}"
            );
            Syncs::of(&page).unwrap().cause().is_some()
        };
        assert!(!is_slow(0, 0, 0.0));
        assert!(!is_slow(20_000, 3, 0.5));
        assert!(!is_slow(10, 1, 0.2));
        assert!(is_slow(1, 1, 0.4));
        assert!(is_slow(100, 3, 0.8));
        assert!(is_slow(20_000, 8, 3.2));
    }

    #[test]
    fn a_histogram_is_checked_by_its_growth() {
        let verdict = |first: Page, later: Page| {
            let mut syncs = Syncs::of(&first).unwrap();
            syncs.sample(&later);
            (syncs.cause().is_some(), syncs.skipped("m1").is_some())
        };
        assert_eq!(verdict(histogram(20_000, 0), histogram(20_000, 2)), (true, false));
        assert_eq!(verdict(histogram(0, 500), histogram(9, 500)), (false, false));
        assert_eq!(verdict(histogram(0, 500), histogram(0, 500)), (true, false));
        assert_eq!(verdict(histogram(900, 50), histogram(900, 50)), (false, true));
        assert_eq!(verdict(histogram(900, 0), histogram(0, 2)), (false, false), "the member has restarted");
    }
}
