//! A member's disk monitor and its running backups, driven as the server drives them.

use std::sync::Arc;

use bytes::Bytes;
use quorate_core::Instant;
use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::replica::io::Input;
use quorate_core::replica::space::Measurement;
use quorate_core::rows::DiskUsage;
use quorate_etcd::snapshot::stream::SnapshotStream;
use quorate_member::applier::Published;
use quorate_member::driver::io::Event;
use quorate_member::space::{BackupLimit, Monitor};

use super::Process;
use crate::devices::backend::SimSnapshot;
use crate::devices::time::Nanos;

/// The tasks of a process that depend on its disk space.
#[derive(Default)]
pub(crate) struct SpaceTasks {
    monitor: Monitor,
    pub(crate) backups: Vec<Backup>,
    /// The usage with which the latest compaction has finished.
    pub(crate) usage_at_compaction: DiskUsage,
    pub(crate) has_defragmented: bool,
    /// Whether the process polls its peers for the exclusion that it has asked for.
    pub(crate) awaits_exclusion: bool,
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

/// This allowance admits only two small guarded transactions, because a simulated row is far larger than its request.
const SMALL_WRITE_BYTES: u64 = (64 << 10) + 128;

impl Process {
    /// Passes a measurement of the disk to the driver.
    pub(crate) fn measure_disk(&mut self) {
        let disk = self.space.monitor.measure(&self.published.rows, &self.published.view);
        self.report_disk(Measurement { small_write_bytes: SMALL_WRITE_BYTES, ..disk });
    }

    /// Passes `disk` to the driver, as if it had been measured.
    pub(crate) fn report_disk(&mut self, disk: Measurement) {
        self.events.push(Event::Input(Input::DiskMeasured(disk)));
    }

    /// Whether a backup runs, or a lack of disk space still affects the member.
    pub(crate) fn is_busy_with_space(&self) -> bool {
        let status = self.replica().space_status();
        status.is_short || status.refuses_growth || !self.space.backups.is_empty()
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

    /// Returns the file of a backup that a client reads at once.
    pub(crate) fn save_backup(&self) -> Result<Bytes, Error> {
        let mut stream = SnapshotStream::new(&Author::Member, self.pin(), &self.status)?;
        Ok(std::iter::from_fn(|| stream.next_message()).flat_map(|message| message.blob).collect())
    }

    /// Whether the member cancels `backup` now, because it keeps too much disk space in use.
    pub(crate) fn cancels(&self, now: Instant, backup: &Backup) -> bool {
        backup.limit.check(&backup.state.rows, &self.published.view, now.since(backup.began)).is_err()
    }
}
