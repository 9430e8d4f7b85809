//! The applier's worker, and the state that it shares with readers and watchers.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::{Duration, Instant};

use quorate_core::{Revision, StreamId, v2, watch};
use quorate_member::applier::io::Output;
use quorate_member::applier::{self, Applier, HistoryRead, OpenError, Published};
use quorate_member::backend::{Backend as _, BackendError};
use quorate_member::driver::io::Event;
use quorate_member::service::grant::AuthVersion;
use quorate_storage::fjall::{FjallBackends, FjallSnapshot};
use tokio::sync::{mpsc, oneshot};
use tracing::{info, warn};

use super::queue::Queue;
use super::worker::{DriverItem, Worker};
use super::{Observer, deadline, since, spawn};
use crate::inline;

/// The state that the applier shares with readers, watchers and callers waiting for a background job.
pub(super) struct ReadSide {
    pub(super) published: RwLock<Arc<Published<FjallSnapshot>>>,
    /// Whether the published state lacks its index. See [`Applier::unload_above`].
    pub(super) is_unloaded: AtomicBool,
    /// See [`Applier::database_bytes`].
    pub(super) disk_bytes: AtomicU64,
    pub(super) streams: Mutex<HashMap<StreamId, mpsc::UnboundedSender<watch::Response>>>,
    /// How many watchers there are.
    pub(super) watchers: Mutex<watch::Counts>,
    /// No row below this revision is left on disk.
    pub(super) compacted: tokio::sync::watch::Sender<Revision>,
    /// The v2 data of the published state.
    pub(super) v2: tokio::sync::watch::Sender<Arc<v2::State>>,
    /// Notified after a state with other users or roles is published.
    pub(super) auth: tokio::sync::watch::Sender<()>,
    /// Callers waiting for the next verification.
    pub(super) verifying: Mutex<Vec<oneshot::Sender<Result<(), BackendError>>>>,
    /// Callers waiting for the next defragmentation.
    pub(super) defragmenting: Mutex<Vec<oneshot::Sender<Result<(), BackendError>>>>,
}

impl ReadSide {
    pub(super) fn new(applier: &Applier<FjallBackends>) -> Self {
        Self {
            published: RwLock::new(applier.published()),
            is_unloaded: AtomicBool::new(false),
            disk_bytes: AtomicU64::new(applier.database_bytes()),
            streams: Mutex::new(HashMap::new()),
            watchers: Mutex::new(applier.watchers()),
            compacted: tokio::sync::watch::Sender::new(Revision(-1)),
            v2: tokio::sync::watch::Sender::new(Arc::clone(applier.published().view.v2())),
            auth: tokio::sync::watch::Sender::new(()),
            verifying: Mutex::default(),
            defragmenting: Mutex::default(),
        }
    }
}

/// Adapts an applier's limits to the current memory, before each turn.
pub(crate) type Resize = Box<dyn FnMut(&mut Applier<FjallBackends>) + Send>;

pub(super) struct ApplyWorker {
    pub(super) applier: Applier<FjallBackends>,
    pub(super) resize: Resize,
    pub(super) read_side: Arc<ReadSide>,
    pub(super) history: Queue<HistoryRead<FjallSnapshot>>,
    /// The reads that [hold the watch hub](HistoryRead::holds_watch_hub).
    pub(super) watch_reads: Queue<HistoryRead<FjallSnapshot>>,
    pub(super) observer: Arc<dyn Observer>,
    pub(super) epoch: Instant,
    pub(super) inputs: VecDeque<applier::Input>,
    pub(super) effects: applier::io::Effects<FjallSnapshot>,
    /// Physical compaction is paused until this time.
    pub(super) resume: Instant,
    /// The time of the latest turn that had inputs.
    pub(super) last_input: Instant,
    /// Replaced states that readers may still hold. Keeping them ensures that no network thread drops the last
    /// reference, which frees all keys that have been deleted since.
    pub(super) retired: Vec<Arc<Published<FjallSnapshot>>>,
}

/// How often an idle applier checks whether readers have released the retired states.
const RETIRED_INTERVAL: Duration = Duration::from_millis(100);
/// How long a large delete or the loading of a snapshot waits for readers to release the former index.
const RETIRED_TIMEOUT: Duration = Duration::from_secs(10);

/// Physical compaction pauses for this multiple of its working time, because it delays entries while it runs.
const COMPACTION_REST: u32 = 3;
/// Physical compaction does not pause if the applier has had no input for this long.
const IDLE_TIME: Duration = Duration::from_millis(20);

impl ApplyWorker {
    /// Waits for the readers of the retired states, and returns the memory of those states to the system.
    fn free_retired(&mut self) {
        let began = Instant::now();
        while self.retired.iter().any(|state| Arc::strong_count(state) > 1) && began.elapsed() < RETIRED_TIMEOUT {
            std::thread::sleep(RETIRED_INTERVAL);
        }
        self.retired.retain(|state| Arc::strong_count(state) > 1);
        quorate_system::heap::collect_all();
    }

    /// Runs physical compaction for its share of the elapsed time. A long turn earns a larger share, so compaction
    /// keeps up under any load.
    fn compact(&mut self, turn_began: Instant) -> Result<(), OpenError> {
        self.resume = self.resume.max(turn_began);
        while self.applier.has_work() {
            let began = Instant::now();
            if began < self.resume {
                break;
            }
            self.applier.run_compaction(&mut self.effects)?;
            if turn_began >= self.last_input + IDLE_TIME {
                break; // The next turn looks for inputs, and continues at once.
            }
            self.resume += began.elapsed() * (1 + COMPACTION_REST);
        }
        Ok(())
    }
}

impl Worker for ApplyWorker {
    type Item = applier::Input;
    type Output = Vec<DriverItem>;

    fn turn(&mut self, now: Instant, items: &mut Vec<applier::Input>, _: &mut Vec<DriverItem>) {
        if !items.is_empty() {
            self.last_input = now;
        }
        if self.read_side.is_unloaded.load(Ordering::Relaxed) {
            self.free_retired();
        }
        (self.resize)(&mut self.applier);
        self.inputs.extend(items.drain(..));
        let taken = self.applier.run_inputs(since(self.epoch, now), &mut self.inputs, &mut self.effects);
        if let Err(error) = taken.and_then(|()| self.compact(now)) {
            self.observer.fatal(&match error {
                OpenError::TooNew(reason) => reason.to_string(),
                error => format!("cannot update the applied state: {error}"),
            });
        }
        let effects = &mut self.effects;
        if !effects.driver.is_empty() || effects.figures != applier::Figures::default() {
            self.observer.applier_reported(now.elapsed(), &mem::take(&mut effects.figures), &effects.driver);
        }
    }

    fn publish(&mut self, output: &mut Vec<DriverItem>) {
        let Self { applier, read_side, effects, retired, .. } = self;
        *read_side.watchers.lock().expect("no holder panics") = applier.watchers();
        for applied in effects.outputs() {
            match applied {
                Output::Publish(published) => {
                    let (v2, is_unloaded) = (Arc::clone(published.view.v2()), published.view.is_unloaded());
                    let auth = AuthVersion::of(&published.view);
                    let old = mem::replace(&mut *read_side.published.write().expect("no holder panics"), published);
                    if !Arc::ptr_eq(old.view.v2(), &v2) {
                        read_side.v2.send_replace(v2);
                    }
                    if auth != AuthVersion::of(&old.view) {
                        read_side.auth.send_replace(());
                    }
                    if is_unloaded != old.view.is_unloaded() {
                        read_side.is_unloaded.store(is_unloaded, Ordering::Release);
                    }
                    retired.push(old);
                    read_side.disk_bytes.store(applier.database_bytes(), Ordering::Relaxed);
                }
                Output::Respond(stream, response) => {
                    if response.bytes() > inline::MESSAGE_BYTES_MAX as u64 {
                        inline::leave_to_runtime();
                    }
                    // Network threads take this lock, so it is not held across responses.
                    let sender = read_side.streams.lock().expect("no holder panics").get(&stream).cloned();
                    if let Some(sender) = sender {
                        let _ = sender.send(response); // The client may have gone.
                    }
                }
                Output::Report(input) => output.push(DriverItem::Event(Event::Input(input))),
                Output::Compacted(floor) => {
                    self.observer.compacted();
                    read_side.compacted.send_replace(floor);
                }
            }
        }
        for read in effects.history.drain(..) {
            let queue = if read.holds_watch_hub() { &self.watch_reads } else { &self.history };
            queue.send(read);
        }
        if let Some(job) = effects.verify.take() {
            let waiting = mem::take(&mut *read_side.verifying.lock().expect("no holder panics"));
            drop(spawn("quorate-verify", move || {
                let result = job();
                for answer in waiting {
                    let _ = answer.send(result.clone());
                }
            }));
        }
        if let Some(job) = effects.defragment.take() {
            let read_side = Arc::clone(read_side);
            let waiting = mem::take(&mut *read_side.defragmenting.lock().expect("no holder panics"));
            let (is_automatic, bytes) = (waiting.is_empty(), applier.backend().disk_bytes());
            // The thread is not joined, so it does not delay a stop. Interrupting the job is safe.
            drop(spawn("quorate-defrag", move || {
                info!(is_automatic, bytes, "started defragmentation");
                let result = job();
                match &result {
                    Ok(bytes) => {
                        let logical_bytes = read_side.published.read().expect("no holder panics").view.logical_bytes();
                        read_side.disk_bytes.store(logical_bytes, Ordering::Relaxed);
                        info!(is_automatic, bytes, "finished defragmentation");
                    }
                    Err(error) => warn!(is_automatic, error = error.to_string(), "defragmentation failed"),
                }
                for answer in waiting {
                    let _ = answer.send(result.clone().map(drop));
                }
            }));
        }
    }

    /// Returns true if inputs are waiting, because serving the clients' connections can take as long as a turn.
    fn leaves_tasks(&self, has_queued_items: bool) -> bool {
        has_queued_items || !self.inputs.is_empty()
    }

    fn deadline(&self) -> Option<Instant> {
        if !self.inputs.is_empty() {
            return Some(self.last_input);
        }
        let work =
            if self.applier.has_work() { Some(self.resume) } else { deadline(self.epoch, self.applier.deadline()) };
        let release = (!self.retired.is_empty()).then(|| Instant::now() + RETIRED_INTERVAL);
        work.into_iter().chain(release).min()
    }

    fn clean_up(&mut self) {
        self.retired.retain(|state| Arc::strong_count(state) > 1);
    }

    fn finish(&mut self) {
        self.read_side.defragmenting.lock().expect("no holder panics").clear();
        self.read_side.verifying.lock().expect("no holder panics").clear();
        self.read_side.streams.lock().expect("no holder panics").clear();
        self.retired.clear();
        self.history.close();
        self.watch_reads.close();
    }
}
