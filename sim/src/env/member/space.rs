//! A member's disk monitor and its running backups, driven as the server drives them.

use std::sync::Arc;

use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::{Instant, RequestId};
use quorate_etcd::snapshot::stream::SnapshotStream;
use quorate_member::applier::Published;
use quorate_member::lifecycle::Phase;
use quorate_member::service::disk::Monitor;
use quorate_member::space::BackupLimit;

use super::Process;
use crate::devices::backend::SimSnapshot;
use crate::devices::time::Nanos;

/// The tasks of a process that depend on its disk space.
#[derive(Default)]
pub(crate) struct SpaceTasks {
    monitor: Monitor,
    /// The monitor's unanswered request for the alarm.
    pub(super) alarm: Option<RequestId>,
    pub(crate) backups: Vec<Backup>,
}

impl SpaceTasks {
    /// Whether no alarm is being raised, and no backup runs.
    pub(crate) fn is_idle(&self) -> bool {
        self.alarm.is_none() && self.backups.is_empty()
    }
}

/// A backup, and the client that reads it at a constant rate.
pub(crate) struct Backup {
    stream: SnapshotStream<SimSnapshot>,
    limit: BackupLimit,
    /// The state that is being saved.
    pub(crate) state: Arc<Published<SimSnapshot>>,
    /// When it began, on the member's clock.
    began: Instant,
    /// The bytes that the client has received.
    pub(crate) file: Vec<u8>,
    /// The time that the client needs for the whole file.
    read_time: Nanos,
    /// When the client is ready for the next message, on the member's clock.
    next_read: Instant,
}

impl Backup {
    /// Lets the client read the messages that are due, or all of them if it `hurries`. Returns whether it has read the last.
    pub(crate) fn read(&mut self, now: Instant, hurries: bool) -> bool {
        while hurries || self.next_read <= now {
            let Some(message) = self.stream.next_message() else { return true };
            self.file.extend_from_slice(&message.blob);
            let received = self.file.len() as u64;
            self.next_read = Instant(self.began.0 + self.read_time * received / (received + message.remaining_bytes));
        }
        false
    }
}

impl Process {
    /// Polls the disk monitor, and returns whether it has proposed the NOSPACE alarm. Returns `None` if the member does not
    /// serve yet, or the monitor waits for an earlier proposal.
    pub(crate) fn poll_disk_monitor(&mut self) -> Option<bool> {
        if self.gate().phase() < Phase::Serving || self.space.alarm.is_some() {
            return None;
        }
        let mut monitor = std::mem::take(&mut self.space.monitor);
        let request = monitor.poll(&self.server_state());
        (self.space.monitor, self.space.alarm) = (monitor, request.map(|request| self.submit(request)));
        Some(self.space.alarm.is_some())
    }

    /// Begins a backup for a client that needs `read_time` to read it.
    pub(crate) fn begin_backup(&mut self, now: Instant, read_time: Nanos) -> Result<(), Error> {
        let stream = SnapshotStream::new(&Author::Member, self.pin(), &self.status)?;
        let (state, limit) = (self.pin(), BackupLimit::new(&self.published.rows, &self.published.view));
        self.space.backups.push(Backup {
            stream,
            limit,
            state,
            began: now,
            file: Vec::new(),
            read_time,
            next_read: now,
        });
        Ok(())
    }

    /// Whether the member cancels `backup` now, because it keeps too much disk space in use.
    pub(crate) fn cancels(&self, now: Instant, backup: &Backup) -> bool {
        backup.limit.check(&backup.state.rows, &self.published.view, now.since(backup.began)).is_err()
    }
}
