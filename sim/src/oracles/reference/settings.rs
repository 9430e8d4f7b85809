//! Models the quota and the retention, which `config set` can override, and checks automatic compactions against them.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::knob::Knob;
use quorate_core::overrides::{Change, Command, Overrides, Quota, Retention};
use quorate_core::replica::AutoCompaction;
use quorate_core::request::AlarmKind;
use quorate_core::{LogIndex, Revision};

use super::Reference;
use crate::devices::clock::DRIFT_PPM_MAX;
use crate::devices::time::Nanos;
use crate::oracles::{Oracle, Verdict};

/// Returns the period whose history never gives way to writes.
pub(crate) fn recent_period() -> Duration {
    Knob::RecentHistoryMicros.or(Duration::from_secs(60))
}

/// The members' flags, and all changes of the overrides.
#[derive(Debug, Default)]
pub(super) struct Settings {
    quota_flag: Option<u64>,
    mode_flag: Option<AutoCompaction>,
    /// The overrides after each change, with its entry and the store's revision at that entry.
    changes: Vec<(LogIndex, Revision, Overrides)>,
    /// For the changes that a leader is known to have applied, the last entry that may have been proposed without them.
    last_unaware: BTreeMap<LogIndex, LogIndex>,
    /// Whether a member may have been near one of its limits.
    has_been_crowded: bool,
}

impl Settings {
    pub(super) fn new(mode_flag: Option<AutoCompaction>) -> Self {
        Self { mode_flag, ..Self::default() }
    }

    fn mode(&self, overrides: Overrides) -> Option<AutoCompaction> {
        match overrides.retention {
            None => self.mode_flag,
            Some(Retention::WhileRoom) => None,
            Some(Retention::Milliseconds(count)) => Some(AutoCompaction::Periodic(Duration::from_millis(count.get()))),
            Some(Retention::Revisions(count)) => Some(AutoCompaction::revisions(count.get().cast_signed())),
        }
    }
}

fn changed<T>(current: Option<T>, change: Change<T>) -> Option<T> {
    match change {
        Change::Keep => current,
        Change::Set(value) => Some(value),
        Change::Unset => None,
    }
}

impl Reference {
    /// Sets the quota in the members' flags.
    pub(crate) fn with_quota(mut self, quota_bytes: Option<u64>) -> Self {
        self.settings.quota_flag = quota_bytes;
        self
    }

    /// Returns the overrides after the entry.
    pub(crate) fn overrides(&self, at: LogIndex) -> Overrides {
        let change = self.settings.changes.iter().rfind(|(index, ..)| *index <= at);
        change.map(|(.., overrides)| *overrides).unwrap_or_default()
    }

    /// Returns whether `command` would change nothing after the entry.
    pub(crate) fn is_in_effect(&self, command: Command, at: LogIndex) -> bool {
        let Overrides { quota, retention } = self.overrides(at);
        changed(quota, command.quota) == quota && changed(retention, command.retention) == retention
    }

    /// Returns the quota after the entry, or the highest number if there is none.
    pub(crate) fn quota_bytes(&self, at: LogIndex) -> u64 {
        match self.overrides(at).quota {
            None => self.settings.quota_flag.unwrap_or(u64::MAX),
            Some(Quota::Unlimited) => u64::MAX,
            Some(Quota::Bytes(bytes)) => bytes.get(),
        }
    }

    /// Returns whether a retention is configured after the entry.
    pub(crate) fn has_retention(&self, at: LogIndex) -> bool {
        self.settings.mode(self.overrides(at)).is_some()
    }

    /// Notes that a member may be short of disk space or memory.
    pub(crate) fn observe_small_machines(&mut self) {
        self.settings.has_been_crowded = true;
    }

    /// Notes that a leader, whose log ends at `last`, has applied the entries up to `applied`.
    pub(crate) fn observe_leader(&mut self, applied: LogIndex, last: LogIndex) {
        let Settings { changes, last_unaware, .. } = &mut self.settings;
        for (index, ..) in changes.iter().skip(last_unaware.len()).take_while(|(index, ..)| *index <= applied) {
            last_unaware.insert(*index, last);
        }
    }

    /// Notes the logical size of the state after the entry.
    pub(super) fn observe_size(&mut self, at: LogIndex, bytes: u64) {
        self.settings.has_been_crowded |= bytes > self.quota_bytes(at) / 2;
    }

    pub(super) fn execute_override(&mut self, command: Command, at: LogIndex) {
        let Overrides { quota, retention } = self.overrides(at);
        let overrides =
            Overrides { quota: changed(quota, command.quota), retention: changed(retention, command.retention) };
        self.settings.changes.push((at, self.model.revision(), overrides));
        if let Change::Set(_) = command.quota {
            std::sync::Arc::make_mut(&mut self.alarms).retain(|alarm| alarm.kind != AlarmKind::NoSpace);
        }
    }

    /// Checks an automatic compaction at revision `at`. The leader may have decided on it before it had applied a change of the
    /// retention, but then it did not know the revisions after that change.
    pub(super) fn check_compaction(&self, now: Nanos, at: Revision, before: Revision) -> Verdict {
        if at <= before {
            return Err(Oracle::Compaction.violation(format!("the compacted revision goes from {before} to {at}")));
        }
        let Settings { changes, last_unaware, .. } = &self.settings;
        let may_be_unaware = |change| last_unaware.get(change).is_none_or(|last| self.last_committed() < *last);
        let later = changes.iter().filter(|(index, revision, _)| *revision >= at && may_be_unaware(index));
        let mut earlier = later.map(|(index, ..)| self.overrides(LogIndex(index.0 - 1)));
        if earlier.any(|overrides| self.check_retention(now, at, self.settings.mode(overrides)).is_ok()) {
            return Ok(());
        }
        self.check_retention(now, at, self.settings.mode(self.overrides(LogIndex(u64::MAX))))
    }

    fn check_retention(&self, now: Nanos, at: Revision, mode: Option<AutoCompaction>) -> Verdict {
        let fail = |text: String| Err(Oracle::Compaction.violation(format!("automatic compaction at {at}, {text}")));
        let period = match mode {
            None if !self.settings.has_been_crowded => return fail("although no limit has been near".to_owned()),
            None => recent_period(),
            Some(AutoCompaction::Periodic(period)) => period,
            Some(AutoCompaction::Revisions { keep, .. }) if at.0 > self.model.revision().0 - keep => {
                return fail(format!("which does not keep {keep} revisions up to {}", self.model.revision()));
            }
            Some(AutoCompaction::Revisions { .. }) => return Ok(()),
        };
        let period = u64::try_from(period.as_nanos()).expect("short periods");
        let period_min = period / (1_000_000 + DRIFT_PPM_MAX as u64) * 1_000_000;
        let committed_at = u64::try_from(at.0).ok().and_then(|at| self.committed_at.get(at));
        let committed_at = committed_at.copied().unwrap_or(0);
        if committed_at + period_min > now {
            return fail(format!("committed at {committed_at}, at {now}, within the period of {period}"));
        }
        Ok(())
    }
}
