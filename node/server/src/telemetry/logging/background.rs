//! Writes log lines on a dedicated thread, so that a stalled disk or a full pipe blocks no other thread.

use std::io::{self, Write};
use std::mem;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Lines below the level `error` are dropped while this many bytes wait. Errors may use twice as much, because one of
/// them may be the reason why the process exits.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// A queue of log lines, with the thread that writes them. Clones share both.
#[derive(Clone)]
pub(super) struct Background(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    queued: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct State {
    lines: Vec<(Level, Vec<u8>)>,
    /// The size of `lines` and of the lines that the thread is writing.
    waiting_bytes: usize,
    /// The number of dropped lines that have not been reported yet.
    dropped: u64,
}

impl Background {
    /// Starts a thread that passes each line to `write`, and the number of any dropped lines to `report_dropped`. The
    /// thread runs until the process exits.
    pub(super) fn start(
        mut write: impl FnMut(Level, &[u8]) + Send + 'static,
        report_dropped: impl Fn(u64) + Send + 'static,
    ) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let this = Self(Arc::clone(&shared));
        std::thread::Builder::new().name("quorate-output".to_owned()).spawn(move || {
            loop {
                let state = shared.queued.wait_while(shared.lock(), |state| state.lines.is_empty());
                let lines = mem::take(&mut state.unwrap_or_else(PoisonError::into_inner).lines);
                lines.iter().for_each(|(level, line)| write(*level, line));
                let mut state = shared.lock();
                state.waiting_bytes -= lines.iter().map(|(_, line)| line.len()).sum::<usize>();
                let dropped = mem::take(&mut state.dropped);
                drop(state);
                if dropped > 0 {
                    report_dropped(dropped);
                }
                shared.written.notify_all();
            }
        })?;
        Ok(this)
    }

    /// Waits until all queued lines are written, or for `timeout`.
    pub(super) fn flush(&self, timeout: Duration) {
        drop(self.0.written.wait_timeout_while(self.0.lock(), timeout, |state| state.waiting_bytes > 0));
    }

    fn add(&self, level: Level, line: &[u8]) {
        let bytes_max = if level == Level::ERROR { 2 * WAITING_BYTES_MAX } else { WAITING_BYTES_MAX };
        let mut state = self.0.lock();
        if state.waiting_bytes >= bytes_max {
            state.dropped += 1;
            return;
        }
        state.waiting_bytes += line.len();
        state.lines.push((level, line.to_vec()));
        drop(state);
        self.0.queued.notify_one();
    }
}

impl Shared {
    /// Ignores poisoning, because the panic handler logs too.
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<'a> MakeWriter<'a> for Background {
    type Writer = QueuedLine<'a>;

    fn make_writer(&'a self) -> QueuedLine<'a> {
        QueuedLine { queue: self, level: Level::INFO }
    }

    fn make_writer_for(&'a self, metadata: &Metadata<'_>) -> QueuedLine<'a> {
        QueuedLine { queue: self, level: *metadata.level() }
    }
}

/// Adds one line to the queue.
pub(super) struct QueuedLine<'a> {
    queue: &'a Background,
    level: Level,
}

impl Write for QueuedLine<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queue.add(self.level, line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_stalled_output_blocks_nobody_and_dropped_lines_are_counted() {
        let (resume, stalled) = mpsc::channel::<()>();
        let ((lines, written), (reports, dropped)) = (mpsc::channel(), mpsc::channel());
        let write = move |_, line: &[u8]| {
            let _ = stalled.recv();
            lines.send(line[0]).unwrap();
        };
        let queue = Background::start(write, move |count| reports.send(count).unwrap()).unwrap();
        (1..=7).for_each(|number| queue.add(Level::WARN, &vec![number; WAITING_BYTES_MAX / 4]));
        queue.add(Level::ERROR, &[8]);
        queue.flush(Duration::from_millis(1));
        assert!(written.try_recv().is_err());

        drop(resume);
        queue.flush(Duration::from_secs(60));
        assert_eq!(written.try_iter().collect::<Vec<_>>(), [1, 2, 3, 4, 8]);
        assert_eq!(dropped.recv_timeout(Duration::from_secs(60)), Ok(3));
    }
}
