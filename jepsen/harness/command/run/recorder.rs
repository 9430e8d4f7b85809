//! Puts the actions of all clients in one order. A separate thread writes them to a file and checks them.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::JoinHandle;
use std::time::Instant;

use anyhow::Context as _;
use bytes::Bytes;

use crate::record::{Entry, Event, TITLE};
use crate::run::measure::Measurements;
use crate::verdict::{Anomaly, Verdict};

/// Collects the entries of all clients.
#[derive(Debug)]
pub(crate) struct Recorder {
    began: Instant,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    operations: u32,
    watchers: u64,
    measurements: Measurements,
    /// `None` once the run is over.
    judge: Option<mpsc::SyncSender<Entry>>,
}

/// The result of checking the entries.
#[derive(Debug)]
pub(crate) struct Judgement {
    pub(crate) anomaly: Option<Anomaly>,
    pub(crate) operations: u64,
    pub(crate) events: u64,
    /// See [`Verdict::too_old`].
    pub(crate) too_old: u64,
}

/// The thread that writes and checks the entries.
pub(crate) type Judge = JoinHandle<anyhow::Result<Judgement>>;

/// The number of entries that may wait to be checked. Clients block when the queue is full.
const WAITING_MAX: usize = 100_000;
/// The history file is rotated at this size, and only the previous file is kept, so that hours of load do not fill the
/// disk.
const FILE_BYTES_MAX: usize = 500 << 20;

impl Recorder {
    /// Starts recording into `file`. `alarm` is called when an anomaly is found.
    pub(crate) fn start(file: &Path, alarm: impl FnOnce() + Send + 'static) -> anyhow::Result<(Arc<Recorder>, Judge)> {
        let history = HistoryFile::create(file)?;
        let (judge, entries) = mpsc::sync_channel(WAITING_MAX);
        let state = State { operations: 0, watchers: 0, measurements: Measurements::default(), judge: Some(judge) };
        let recorder = Recorder { began: Instant::now(), state: Mutex::new(state) };
        let thread =
            std::thread::Builder::new().name("judge".into()).spawn(move || judge_all(history, &entries, alarm))?;
        Ok((Arc::new(recorder), thread))
    }

    /// Returns the nanoseconds since the run began.
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Records that a client sends a request. Returns the operation's number.
    pub(crate) fn invoke(&self, client: u64, path: &str, request: Bytes) -> u32 {
        let mut state = self.lock();
        let operation = state.operations;
        state.operations += 1;
        self.add(&state, Event::Invoke { client, path: path.to_owned(), request });
        operation
    }

    /// Records the outcome of an operation that was invoked at `invoked`.
    pub(crate) fn end(&self, invoked: u64, event: Event) {
        let mut state = self.lock();
        let now = self.add(&state, event.clone());
        state.measurements.add(now, now - invoked, matches!(event, Event::Answer { .. } | Event::Refuse { .. }));
    }

    /// Records a new watcher and returns its number.
    pub(crate) fn watch(&self, request: Bytes) -> u64 {
        let mut state = self.lock();
        let watcher = state.watchers;
        state.watchers += 1;
        self.add(&state, Event::Watch { watcher, request });
        watcher
    }

    /// Records an entry about a watcher.
    pub(crate) fn note(&self, event: Event) {
        self.add(&self.lock(), event);
    }

    /// Returns the number of responses in the last complete second.
    pub(crate) fn rate(&self) -> u32 {
        let second = (self.began.elapsed().as_secs() as usize).saturating_sub(1);
        self.lock().measurements.seconds().get(second).map_or(0, |second| second.answered)
    }

    /// Returns the measurements so far.
    pub(crate) fn measurements(&self) -> Measurements {
        self.lock().measurements.clone()
    }

    /// Ends the recording. The thread exits once it has checked every entry. If `is_complete`, each watcher that is
    /// still open must have received all the events that it asked for.
    pub(crate) fn close(&self, is_complete: bool) {
        let mut state = self.lock();
        if !is_complete {
            for watcher in 0..state.watchers {
                self.add(&state, Event::Unwatch { watcher });
            }
        }
        state.judge = None;
    }

    /// Queues an entry. Its time and its position are both decided under the lock, so that they agree.
    fn add(&self, state: &State, event: Event) -> u64 {
        let at = self.now();
        if let Some(judge) = &state.judge {
            let _ = judge.send(Entry { at, event }); // The thread exits at the first anomaly.
        }
        at
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

fn judge_all(
    mut history: HistoryFile,
    entries: &mpsc::Receiver<Entry>,
    alarm: impl FnOnce(),
) -> anyhow::Result<Judgement> {
    let mut verdict = Verdict::default();
    let mut anomaly = None;
    for entry in entries {
        history.write(&entry)?;
        anomaly = verdict.add(&entry)?;
        if anomaly.is_some() {
            alarm();
            break;
        }
    }
    let anomaly = anomaly.or_else(|| verdict.finish());
    history.file.flush()?;
    Ok(Judgement { anomaly, operations: verdict.operations, events: verdict.events, too_old: verdict.too_old })
}

/// The file with the recorded history. A long history is rotated, and only its last two parts are kept.
#[derive(Debug)]
struct HistoryFile {
    path: PathBuf,
    file: BufWriter<File>,
    bytes: usize,
}

impl HistoryFile {
    fn create(path: &Path) -> anyhow::Result<Self> {
        let mut file = BufWriter::new(File::create(path).with_context(|| path.display().to_string())?);
        writeln!(file, "{TITLE}")?;
        Ok(Self { path: path.to_owned(), file, bytes: 0 })
    }

    fn write(&mut self, entry: &Entry) -> anyhow::Result<()> {
        let line = format!("{entry}\n");
        self.file.write_all(line.as_bytes())?;
        self.bytes += line.len();
        if self.bytes > FILE_BYTES_MAX {
            self.file.flush()?;
            std::fs::rename(&self.path, self.path.with_extension("before.txt"))?;
            (self.file, self.bytes) = (BufWriter::new(File::create(&self.path)?), 0);
        }
        Ok(())
    }
}
