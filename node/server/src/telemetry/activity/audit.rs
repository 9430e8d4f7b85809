//! The audit log's bounded queue, and the thread that writes it to the file. (`--audit-log`)

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};

use prometheus::IntCounter;
use quorate_core::NodeId;
use tracing::warn;

use super::audit_file::AuditFile;
pub(crate) use super::audit_file::{OpenError, Options};
use super::line::{self, Line};
use super::record::Record;
use crate::telemetry::slow::Throttle;

/// New records are dropped while the waiting ones occupy this many bytes.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// Lines are written together until they have this many bytes.
const BATCH_BYTES: usize = 64 << 10;
/// The thread pauses this long after it has emptied the queue, so that few calls have to wake it.
const BATCH_PAUSE: Duration = Duration::from_millis(10);
/// The pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a stopping member waits for the file.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(3);

/// An open audit log. Its thread exits after it is dropped.
pub(crate) struct AuditLog {
    lines: Sender<Line>,
    shared: Arc<Shared>,
}

struct Shared {
    member: u64,
    /// The size of the lines that are queued or being written.
    waiting_bytes: AtomicUsize,
    /// The number of dropped records that the file does not report yet.
    unreported: AtomicU64,
    dropped: IntCounter,
    warnings: Throttle,
}

impl AuditLog {
    /// Starts the thread, which opens the file. `dropped` counts the records that are lost.
    pub(crate) fn start(options: &Options, member: NodeId, dropped: IntCounter) -> io::Result<Self> {
        let (waiting_bytes, unreported, warnings) = Default::default();
        let shared = Arc::new(Shared { member: member.0, waiting_bytes, unreported, dropped, warnings });
        let ((lines, queue), writer, file) = (mpsc::channel(), Arc::clone(&shared), AuditFile::new(options.clone()));
        std::thread::Builder::new().name("quorate-audit".to_owned()).spawn(move || writer.write_all(&queue, file))?;
        Ok(Self { lines, shared })
    }

    /// Queues `record`, or drops it if the queue is full.
    pub(super) fn add(&self, record: Record) {
        if self.shared.waiting_bytes.load(Relaxed) >= WAITING_BYTES_MAX {
            return self.shared.count_dropped(1, "the file is blocked or too slow");
        }
        let line = Line::new(self.shared.member, record);
        self.shared.waiting_bytes.fetch_add(line.bytes, Relaxed);
        let _ = self.lines.send(line); // The thread runs as long as the sender exists.
    }

    /// Waits until the queue is empty, or for [`FLUSH_TIMEOUT`].
    pub(crate) async fn flush(&self) {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        while self.shared.waiting_bytes.load(Relaxed) > 0 {
            if Instant::now() >= deadline {
                return warn!("stopping without the last audit records, because the file is blocked or too slow");
            }
            tokio::time::sleep(BATCH_PAUSE).await;
        }
    }
}

impl Shared {
    fn count_dropped(&self, records: u64, error: &str) {
        let begins_gap = self.unreported.fetch_add(records, Relaxed) == 0;
        self.dropped.inc_by(records);
        if begins_gap && self.warnings.admit(Instant::now()).is_some() {
            warn!(error, total = self.dropped.get(), "dropping audit records");
        }
    }

    fn write_all(&self, queue: &Receiver<Line>, mut file: AuditFile) {
        loop {
            // The timeout lets the file report dropped records even if no further call arrives.
            let first = match queue.recv_timeout(RETRY_PAUSE) {
                Err(RecvTimeoutError::Disconnected) => return,
                first => first.ok(),
            };
            std::thread::sleep(self.write_batch(first.into_iter().chain(queue.try_iter()), &mut file));
        }
    }

    /// Writes some of `lines` and the number of dropped records. Returns the pause before the next batch.
    fn write_batch(&self, mut lines: impl Iterator<Item = Line>, file: &mut AuditFile) -> Duration {
        let (mut batch, mut records, mut bytes) = (Vec::new(), 0, 0);
        while batch.len() < BATCH_BYTES
            && let Some(line) = lines.next()
        {
            line.write(&mut batch);
            records += 1;
            bytes += line.bytes;
        }
        let unreported = self.unreported.load(Relaxed);
        if unreported > 0 {
            batch.extend(line::dropped(self.member, unreported).bytes());
        }
        let pause = match file.write(&batch) {
            Ok(()) => {
                self.unreported.fetch_sub(unreported, Relaxed);
                if batch.len() < BATCH_BYTES { BATCH_PAUSE } else { Duration::ZERO }
            }
            Err(error) => {
                self.count_dropped(records, &error.to_string());
                RETRY_PAUSE
            }
        };
        self.waiting_bytes.fetch_sub(bytes, Relaxed);
        pause
    }
}
