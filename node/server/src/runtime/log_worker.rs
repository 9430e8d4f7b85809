//! The log's worker. It writes all queued records together and syncs them once. It also reads evicted entries.

use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_core::replica;
use quorate_member::disk::Disk;
use quorate_member::driver::io::Event;
use quorate_member::log_writer::LogWriter;
use quorate_member::wal::Wal;

use super::Observer;
use super::worker::{DriverItem, LogItem, Worker};
use crate::migration::archive::Archive;

/// The log is marked after it has been idle for this long. See [`LogWriter::mark`].
const LOG_IDLE: Duration = Duration::from_millis(100);

pub(super) struct LogWorker<D> {
    log: LogWriter<D>,
    /// Set if the member followed etcd when it started.
    archive: Option<Arc<Archive>>,
    observer: Arc<dyn Observer>,
    mark_at: Option<Instant>,
}

impl<D: Disk> LogWorker<D> {
    pub(super) fn new(wal: Wal<D>, archive: Option<Arc<Archive>>, observer: Arc<dyn Observer>) -> Self {
        Self { log: LogWriter::new(wal), archive, observer, mark_at: Some(Instant::now() + LOG_IDLE) }
    }

    fn fatal(&self, error: &std::io::Error) -> ! {
        self.observer.fatal(&format!("the write-ahead log cannot be written: {error}"))
    }
}

impl<D: Disk + Send> Worker for LogWorker<D> {
    type Item = LogItem;
    type Output = Vec<DriverItem>;

    fn turn(&mut self, now: Instant, items: &mut Vec<LogItem>, output: &mut Vec<DriverItem>) {
        let mut began = now;
        for item in items.drain(..) {
            match item {
                LogItem::Write { records, through } => self.log.add(records, through),
                LogItem::Read(read) => {
                    let fatal = |error| self.observer.fatal(&format!("the write-ahead log cannot be read: {error}"));
                    output.push(DriverItem::Event(Event::Input(self.log.read(read).unwrap_or_else(fatal))));
                    began = Instant::now();
                }
            }
        }
        if !self.log.can_append() {
            if self.mark_at.is_some_and(|at| at <= now) {
                self.log.mark().unwrap_or_else(|error| self.fatal(&error));
                self.mark_at = None;
            }
            return;
        }
        self.mark_at = Some(now + LOG_IDLE);
        if let Some(archive) = &self.archive {
            archive.flush();
        }
        self.log.append().unwrap_or_else(|error| self.fatal(&error));
        let appended = Instant::now();
        self.observer.syncing(appended);
        let write = self.log.sync().unwrap_or_else(|error| self.fatal(&error));
        self.observer.synced(appended - began, appended.elapsed(), self.log.written_bytes());
        output.push(DriverItem::Event(Event::Input(replica::io::Input::Persisted { write })));
    }

    fn clean_up(&mut self) {
        if let Err(error) = self.log.release() {
            self.observer.fatal(&format!("cannot remove old segments of the write-ahead log: {error}"));
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.mark_at
    }

    fn finish(&mut self) {
        if let Err(error) = self.log.close() {
            self.observer.fatal(&format!("the write-ahead log cannot be closed: {error}"));
        }
    }
}
