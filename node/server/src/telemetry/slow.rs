//! Thresholds and rate limiting for warnings about slow operations.

use std::sync::Mutex;
use std::time::{Duration, Instant};

/// The durations above which an operation is logged as slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowLimits {
    /// The threshold for applying a batch of entries, and for a read. (etcd: `--warning-apply-duration`)
    pub apply: Duration,
    /// The threshold for any unary call. (etcd: `--warning-unary-request-duration`)
    pub request: Duration,
}

/// A log sync that takes longer than this is logged.
pub const SYNC_MAX: Duration = Duration::from_secs(1);
/// A read index request that takes longer than this is logged.
pub(crate) const READ_INDEX_MAX: Duration = Duration::from_millis(500);

/// Rate-limits one kind of log line, because a stalled disk makes thousands of requests slow at once.
#[derive(Debug, Default)]
pub struct Throttle(Mutex<Second>);

#[derive(Debug, Default)]
struct Second {
    began: Option<Instant>,
    lines: u32,
    omitted: u64,
}

impl Throttle {
    const LINES_PER_SECOND: u32 = 10;

    /// Returns `None` if the line must be suppressed. Otherwise returns the number of lines suppressed since the last
    /// one.
    pub fn admit(&self, now: Instant) -> Option<u64> {
        let mut second = self.0.lock().expect("no holder panics");
        if second.began.is_none_or(|began| now.saturating_duration_since(began) >= Duration::from_secs(1)) {
            second.began = Some(now);
            second.lines = 0;
        }
        if second.lines == Self::LINES_PER_SECOND {
            second.omitted += 1;
            return None;
        }
        second.lines += 1;
        Some(std::mem::take(&mut second.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ten_lines_a_second_pass_and_the_next_says_how_many_did_not() {
        let (throttle, start) = (Throttle::default(), Instant::now());
        let admitted: Vec<_> = (0..13).map(|_| throttle.admit(start)).collect();
        assert_eq!(admitted[..10], [Some(0); 10]);
        assert_eq!(admitted[10..], [None; 3]);
        assert_eq!(throttle.admit(start + Duration::from_millis(999)), None);
        assert_eq!(throttle.admit(start + Duration::from_secs(1)), Some(4));
        assert_eq!(throttle.admit(start + Duration::from_secs(1)), Some(0));
    }
}
