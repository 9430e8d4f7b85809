//! Decides when the applier defragments its backend without a request.
//!
//! A backend may keep deleted rows indefinitely. For example, fjall chooses its merges by size, and may never merge the
//! tombstones of a queue with its old rows. The quota counts only logical bytes, so it would not stop the disk filling.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorate_core::Instant;
use quorate_core::knob::Knob;
use quorate_core::reach;
use quorate_core::rows::DiskUsage;

use crate::backend::Defragmentation;
use crate::space::{DISK_FACTOR, has_much_garbage, is_nearly_short, is_tight, stored_bytes, uncompressed_bytes};

/// The pause after a defragmentation that has failed or freed little. It doubles each time, up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_secs(60);
const PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The interval between checks whether a job has ended or the disk has filled, because neither wakes an idle applier.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The sizes that decide whether a defragmentation is due.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) disk_bytes: u64,
    pub(super) logical_bytes: u64,
    /// See [`crate::backend::Backend::slack_bytes`].
    pub(super) slack_bytes: u64,
    pub(super) disk: DiskUsage,
}

impl Usage {
    fn is_wasteful(self) -> bool {
        self.is_space_needed()
            || self.disk_bytes + self.disk.saved_bytes
                > self.logical_bytes.saturating_mul(DISK_FACTOR).saturating_add(self.slack_bytes)
    }

    /// Whether deleted rows use space that the member will soon need. If they are a third of the database, the job starts
    /// early, because clients keep writing while it runs.
    fn is_space_needed(self) -> bool {
        let stored = uncompressed_bytes(self.disk);
        let lead_bytes = if self.logical_bytes < stored / 3 * 2 { stored_bytes(self.disk) } else { 0 };
        stored > self.logical_bytes && is_tight(self.disk, self.disk.margin_bytes / 2 + lead_bytes)
    }

    /// Whether a job promises more now than with the `earlier` usage, because more rows are deleted or more space is free.
    /// Near the margin, the backend accepts smaller gains.
    fn promises_more_than(self, earlier: Self) -> bool {
        let garbage = |it: Self| uncompressed_bytes(it.disk).saturating_sub(it.logical_bytes);
        let room = |it: Self| it.disk.free_bytes.unwrap_or(0) + it.disk.transient_bytes + it.disk.table_bytes;
        let usual_gain = uncompressed_bytes(self.disk) / 8;
        let gain = if is_nearly_short(self.disk, 0) { usual_gain.min(self.disk.margin_bytes / 4) } else { usual_gain };
        has_much_garbage(earlier.logical_bytes, self.logical_bytes)
            || garbage(self) > garbage(earlier) + gain
            || (is_nearly_short(self.disk, 0) && !is_nearly_short(earlier.disk, 0))
            || room(self) > room(earlier) + self.disk.margin_bytes / 2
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
    /// The usage with which the latest job began.
    began_with: Option<Usage>,
    /// The time of the next check, if deleted rows may be using space.
    recheck: Option<Instant>,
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
        self.is_check_due |= self.recheck.take_if(|at| now >= *at).is_some();
        let Some(job) = self.job.take_if(|job| Arc::strong_count(job) == 1) else { return };
        if job.get() == Some(&true) {
            reach!(ReclaimPaused);
            self.pause = (self.pause * 2).clamp(Knob::ReclaimPauseMicros.or(PAUSE_MIN), PAUSE_MAX);
            (self.resume, self.is_check_due) = (Some(now + self.pause), true);
        } else {
            (self.resume, self.pause) = (None, Duration::ZERO);
        }
    }

    /// Returns the time by which [`Reclaim::advance`] must be called again.
    pub(super) fn deadline(&self) -> Instant {
        if self.job.is_some() { self.now + POLL_INTERVAL } else { self.recheck.unwrap_or(Instant::FAR) }
    }

    /// Whether the caller should call [`Reclaim::check`] now.
    pub(super) fn is_check_due(&self) -> bool {
        self.job.is_none() && self.is_check_due
    }

    /// Returns whether a job should start. A member that needs the space cuts its pause short if the outlook has improved.
    pub(super) fn check(&mut self, usage: Usage) -> bool {
        self.is_check_due = false;
        // Writes or another program may fill the disk long before the next compaction.
        let stored = uncompressed_bytes(usage.disk);
        let has_garbage = has_much_garbage(stored, usage.logical_bytes) || usage.is_space_needed();
        let may_need_space = usage.disk.free_bytes.is_some() && has_garbage;
        self.recheck = if may_need_space { Some(self.now + POLL_INTERVAL) } else { self.resume };
        match self.began_with.filter(|_| self.resume.is_some()) {
            Some(earlier) => usage.is_space_needed() && usage.promises_more_than(earlier),
            None => usage.is_wasteful(),
        }
    }

    /// Wraps `job`, which begins at `usage`, so that no automatic defragmentation starts before it has ended.
    pub(super) fn track(&mut self, job: Defragmentation, usage: Usage) -> Defragmentation {
        (self.began_with, self.recheck) = (Some(usage), None);
        let is_still_wasted = Arc::clone(self.job.insert(Arc::default()));
        Box::new(move || {
            let result = job();
            let has_helped =
                result.as_ref().is_ok_and(|bytes| *bytes <= (usage.disk_bytes + usage.disk.unflushed_bytes) / 4 * 3);
            is_still_wasted.get_or_init(|| usage.is_wasteful() && !has_helped);
            result
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::BackendError;

    const MIB: u64 = 1 << 20;
    const UNKNOWN: DiskUsage = DiskUsage {
        free_bytes: None,
        margin_bytes: 128 * MIB,
        inodes: 0,
        free_inodes: 0,
        is_blocked: false,
        table_bytes: 0,
        transient_bytes: 0,
        unflushed_bytes: 0,
        saved_bytes: 0,
    };
    const WASTEFUL: Usage = Usage { disk_bytes: 401, logical_bytes: 100, slack_bytes: 100, disk: UNKNOWN };

    fn starts(reclaim: &mut Reclaim, usage: Usage) -> bool {
        reclaim.is_check_due() && reclaim.check(usage)
    }

    #[test]
    fn a_disk_that_fills_starts_a_job_early_and_deletes_end_its_pause() {
        let usage = |logical: u64, free: u64| {
            let disk = DiskUsage { free_bytes: Some(free * MIB), table_bytes: 1800 * MIB, ..UNKNOWN };
            Usage { disk_bytes: disk.table_bytes, logical_bytes: logical * MIB, slack_bytes: 512 * MIB, disk }
        };
        let mut reclaim = Reclaim::default();
        reclaim.compacted();
        assert!(!starts(&mut reclaim, usage(900, 9000)));
        reclaim.advance(reclaim.deadline());
        assert!(starts(&mut reclaim, usage(900, 4000)) && !is_tight(usage(900, 4000).disk, 1500 * MIB));

        let _ = reclaim.track(Box::new(|| Err(BackendError::Failed("full".to_owned()))), usage(900, 500))();
        for (logical, free, is_due) in [(900, 500, false), (100, 500, true), (900, 1500, true)] {
            reclaim.advance(reclaim.deadline());
            assert_eq!(starts(&mut reclaim, usage(logical, free)), is_due, "{logical} {free}");
        }
    }

    #[test]
    fn compression_does_not_hide_deleted_rows() {
        let disk = DiskUsage { table_bytes: 80, saved_bytes: 321, ..UNKNOWN };
        let compressed = Usage { disk_bytes: 80, disk, ..WASTEFUL };
        assert!(compressed.is_wasteful());
        let tight = Usage { disk: DiskUsage { free_bytes: Some(MIB), ..disk }, ..compressed };
        assert!(tight.is_space_needed() && !Usage { logical_bytes: 401, ..tight }.is_space_needed());
    }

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
            assert!(!starts(&mut reclaim, WASTEFUL), "the job is running");
            assert_eq!(reclaim.deadline(), now + POLL_INTERVAL);
            let _ = job();
            let resume = now + PAUSE_MIN * minutes;
            for _ in 0..minutes {
                reclaim.advance(now);
                assert!(!starts(&mut reclaim, WASTEFUL), "the pause lasts {minutes} minutes");
                assert_eq!(reclaim.deadline(), resume);
                now = now + PAUSE_MIN;
            }
            reclaim.advance(now);
            assert!(starts(&mut reclaim, WASTEFUL) && !starts(&mut reclaim, WASTEFUL), "after {minutes} minutes");
        }
    }
}
