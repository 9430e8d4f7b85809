//! Records the lines that the application logs through the `tracing` and `log` crates, for the timeline.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};

use madsim::time::TimeHandle;
use tracing::subscriber::NoSubscriber;
use tracing::{Dispatch, Level};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use super::ledger::SharedLedger;
use super::trial::now;
use crate::explain::view::LogLine;

/// The timeline keeps this many of the latest lines.
const LINES_MAX: usize = 20_000;

/// Calls `run`, and also returns the lines that were logged on this thread in the meantime.
pub(super) fn record<T>(ledger: &SharedLedger, run: impl FnOnce() -> T) -> (T, Vec<LogLine>) {
    let log = Arc::new(Log { ledger: ledger.clone(), lines: Mutex::default() });
    // While only one subscriber exists, tracing lets a thread without a subscriber disable a log statement for all threads.
    let _second = Dispatch::new(NoSubscriber::new());
    let targets = Targets::new().with_default(Level::DEBUG).with_target("madsim", LevelFilter::OFF);
    let lines = tracing_subscriber::fmt::layer().without_time().with_ansi(false).with_writer(log.clone());
    // This also forwards the records of the `log` crate, unless the process already has a logger.
    let _guard = tracing_subscriber::registry().with(lines).with(targets).set_default();
    let result = run();
    let lines = log.lines.lock().expect("no holder panics").drain(..).collect();
    (result, lines)
}

struct Log {
    ledger: SharedLedger,
    lines: Mutex<VecDeque<LogLine>>,
}

impl io::Write for &Log {
    /// Records one line. The formatter writes each event with a single call.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if TimeHandle::try_current().is_some() {
            let copy = self.ledger.lock().copies.get(&madsim::plugin::node()).copied();
            let source = copy.map_or("test".into(), |copy| format!("copy {copy}"));
            let mut lines = self.lines.lock().expect("no holder panics");
            if lines.len() == LINES_MAX {
                lines.pop_front();
            }
            lines.push_back(LogLine { at: now(), source, text: String::from_utf8_lossy(bytes).trim().into() });
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
