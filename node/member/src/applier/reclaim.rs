//! Decides when the applier defragments its backend without a request.
//!
//! A backend may keep deleted rows indefinitely. For example, fjall chooses its merges by size, and may never merge the
//! tombstones of a queue with its old rows. The quota counts only logical bytes, so it would not stop the disk filling.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_core::Instant;

use crate::backend::Defragmentation;
use crate::space::DISK_FACTOR;

/// The pause after a defragmentation that has failed or freed little. It doubles each time, up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_secs(60);
const PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The interval between checks whether a job has ended, because its end does not wake an idle applier.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The sizes that decide whether a defragmentation is due.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) disk_bytes: u64,
    pub(super) logical_bytes: u64,
    /// See [`crate::backend::Backend::slack_bytes`].
    pub(super) slack_bytes: u64,
    /// Whether the member will soon refuse writes for lack of disk space, and deleted rows may be using some.
    pub(super) is_space_needed: bool,
}

impl Usage {
    pub(super) fn is_wasteful(self) -> bool {
        self.is_space_needed
            || self.disk_bytes > self.logical_bytes.saturating_mul(DISK_FACTOR).saturating_add(self.slack_bytes)
    }
}

/// The schedule of automatic defragmentations for one generation.
#[derive(Default)]
pub(super) struct Reclaim {
    /// Whether the usage must be checked, because a compaction has finished or a defragmentation has not helped.
    is_check_due: bool,
    /// The latest job. It holds another reference until it ends, and records whether the space is still wasted.
    job: Option<Arc<OnceLock<bool>>>,
    /// The latest pause, or zero if the latest job has helped.
    pause: Duration,
    /// The end of the current pause.
    resume: Option<Instant>,
    /// The time of the latest [`Reclaim::advance`].
    now: Instant,
}

impl Reclaim {
    /// Notes that a physical compaction has finished.
    pub(super) fn compacted(&mut self) {
        self.is_check_due = true;
    }

    /// Notes that the v2 index has advanced. The v2 history is a queue that needs no compaction, so the usage is checked
    /// after every thousand changes instead.
    pub(super) fn v2_changed(&mut self, before: u64, after: u64) {
        self.is_check_due |= before / 1000 != after / 1000;
    }

    /// Notices the end of a job or of a pause.
    pub(super) fn advance(&mut self, now: Instant) {
        self.now = now;
        self.resume = self.resume.filter(|resume| now < *resume);
        let Some(job) = self.job.take_if(|job| Arc::strong_count(job) == 1) else { return };
        if job.get() == Some(&true) {
            self.pause = (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            (self.resume, self.is_check_due) = (Some(now + self.pause), true);
        } else {
            (self.resume, self.pause) = (None, Duration::ZERO);
        }
    }

    /// Returns the time by which [`Reclaim::advance`] must be called again.
    pub(super) fn deadline(&self) -> Instant {
        if self.job.is_some() { self.now + POLL_INTERVAL } else { self.resume.unwrap_or(Instant::FAR) }
    }

    /// Returns `true`, once, if the caller should check the usage now.
    pub(super) fn take_check(&mut self) -> bool {
        self.job.is_none() && self.resume.is_none() && std::mem::take(&mut self.is_check_due)
    }

    /// Wraps `job`, which begins at `usage`, so that no automatic defragmentation starts before it has ended.
    pub(super) fn track(&mut self, job: Defragmentation, usage: Usage) -> Defragmentation {
        let is_still_wasted = Arc::clone(self.job.insert(Arc::default()));
        Box::new(move || {
            let result = job();
            let has_helped = result.as_ref().is_ok_and(|bytes| *bytes <= usage.disk_bytes / 4 * 3);
            is_still_wasted.get_or_init(|| usage.is_wasteful() && !has_helped);
            result
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::BackendError;

    const WASTEFUL: Usage = Usage { disk_bytes: 401, logical_bytes: 100, slack_bytes: 100, is_space_needed: false };

    #[test]
    fn a_job_that_does_not_help_is_repeated_after_longer_and_longer_pauses() {
        assert!(WASTEFUL.is_wasteful() && !Usage { disk_bytes: 400, ..WASTEFUL }.is_wasteful());
        let (mut reclaim, mut now) = (Reclaim::default(), Instant(0));
        let full = || Err(BackendError::Failed("full".to_owned()));
        let rounds = [(Ok(390), 1), (full(), 2), (full(), 4), (Ok(100), 0), (Ok(390), 1)];
        for (result, minutes) in rounds.into_iter().chain([2, 4, 8, 16, 32, 60, 60].map(|minutes| (full(), minutes))) {
            let job = reclaim.track(Box::new(move || result), WASTEFUL);
            reclaim.compacted();
            reclaim.advance(now);
            assert!(!reclaim.take_check(), "the job is running");
            assert_eq!(reclaim.deadline(), now + POLL_INTERVAL);
            let _ = job();
            let resume = now + PAUSE_MIN * minutes;
            for _ in 0..minutes {
                reclaim.advance(now);
                assert!(!reclaim.take_check(), "the pause lasts {minutes} minutes");
                assert_eq!(reclaim.deadline(), resume);
                now = now + PAUSE_MIN;
            }
            reclaim.advance(now);
            assert!(reclaim.take_check() && !reclaim.take_check(), "after {minutes} minutes");
        }
    }
}
