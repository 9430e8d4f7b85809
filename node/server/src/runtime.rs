//! A running member: its threads, and the handle that everyone else has.
//!
//! A member has three machines: consensus ([`Driver`]), the log ([`LogWriter`](quorate_member::log_writer::LogWriter)) and the
//! applied state ([`Applier`]). Each belongs to a *worker* with a *queue*. A worker takes everything in its queue at
//! once: under load each item costs less, and no write waits for more than one sync.
//!
//! | thread | what it does |
//! |---|---|
//! | tokio's workers | handle clients and peers: they bring requests and messages to the driver, and step it (see below) |
//! | `quorate-log` | writes and syncs the log, and tells the driver what is durable |
//! | `quorate-apply` | applies committed entries, publishes the new state to readers, and tells the driver and the watchers |
//! | `quorate-history` | reads old revisions for watchers that catch up, and snapshots for followers |
//! | `quorate-timer` | steps the driver when a heartbeat or a timeout is due |
//! | `quorate-verify`, `quorate-defrag` | one job each, when somebody asks for it |
//!
//! The driver has no thread: whoever brings it an item gives it its turn (`Combiner`). It never waits for a device, so
//! its callers do not either. A client's handler that finds the log idle goes on to write and apply, too, instead of
//! waking two threads and waiting for them (`WorkerThread::try_turn`).

use std::collections::VecDeque;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::error::Error;
use quorate_core::replica::{self, Replica, Request, Response};
use quorate_core::store::Members;
use quorate_core::{Instant, NodeId, Revision, StreamId, raft, watch};
use quorate_member::applier::{self, Applier, HistoryRead, Published};
use quorate_member::backend::{Backend, BackendError, Backends};
use quorate_member::disk::Disk;
use quorate_member::driver::{Driver, Event, Frame};
use quorate_member::lifecycle::{Gate, Phase};
use quorate_member::quorum_info::QuorumInfo;
use quorate_member::service::MemberStatus;
use quorate_member::wal::Wal;
use tokio::sync::{mpsc, oneshot};

use crate::listener::{after_neighbours, has_neighbours};

mod apply_worker;
mod combiner;
mod driver_worker;
mod log_worker;
mod queue;
mod worker;
mod worker_thread;

use apply_worker::{ApplyWorker, ReadSide};
use combiner::Combiner;
use driver_worker::{DriverWorker, StatusSenders};
use log_worker::LogWorker;
use queue::Queue;
use worker::{DriverItem, LogItem, Wakeups, Worker as _};
use worker_thread::WorkerThread;

/// Sends frames to other members: at once, dropping what cannot be sent. Called during the driver's turns.
pub trait Peers: Send + 'static {
    /// Queues `frames` for their receivers without waiting.
    fn send(&mut self, frames: &mut Vec<Frame>);
    /// The members are these now. Whoever is not among them stays reachable.
    fn update(&mut self, members: &Members);
    /// This member was removed from the cluster: after a while nothing is sent there.
    fn remove(&mut self, id: NodeId);
}

/// Observes what a member does, for metrics and logs. Called from the member's threads; must not wait.
pub trait Observer: Send + Sync + 'static {
    /// Role, term, leader or recovery state changed.
    fn changed(&self, status: &raft::Status);
    /// The log was written in `write` and synced in `sync`. It has taken `written_bytes` since the start.
    fn synced(&self, write: Duration, sync: Duration, written_bytes: u64);
    /// A turn of the applier has done so much, and tells the driver this.
    fn applied(&self, took: Duration, counts: &applier::Figures, reports: &[replica::Input]);
    /// Every row that the last compaction has made unneeded is gone from disk.
    fn compacted(&self);
    /// The driver's turn came so much later than it was due.
    fn delayed(&self, by: Duration);
    /// A proposal was answered, or given up.
    fn answered(&self, failed: bool);
    /// This member's state differs from the majority's.
    fn diverged(&self, why: &str);
    /// This member or one of its followers has lost entries that it had acknowledged.
    fn rolled_back(&self, _rollback: raft::Rollback) {}
    /// A snapshot has replaced this member's wrong state.
    fn repaired(&self);
    /// A peer sent bytes that are no message.
    fn malformed(&self, from: NodeId, error: &str);
    /// The member was removed from the cluster: it has to stop, and its data is useless.
    fn removed(&self);
    /// The member cannot go on. It must not return: the process ends here.
    fn fatal(&self, reason: &str) -> !;
}

/// What a member is started from.
pub struct Parts<D, B: Backends, P, O> {
    /// Consensus, as recovered.
    pub replica: Replica,
    /// Its log, open.
    pub wal: Wal<D>,
    /// Its applied state, open.
    pub applier: Applier<B>,
    /// How to reach the other members.
    pub peers: P,
    /// What observes the member.
    pub observer: Arc<O>,
    /// The instant that is 0 on the member's clock.
    pub epoch: std::time::Instant,
}

/// What clients' handlers and peers' streams hold of a running member. Cheap to clone.
pub struct Member<S> {
    shared: Arc<Shared<S>>,
}

impl<S> Clone for Member<S> {
    fn clone(&self) -> Self {
        Self { shared: Arc::clone(&self.shared) }
    }
}

struct Shared<S> {
    driver: Combiner<DriverWorker>,
    log: WorkerThread<LogItem>,
    applier: WorkerThread<applier::Input>,
    read_side: Arc<ReadSide<S>>,
    epoch: std::time::Instant,
    status: tokio::sync::watch::Receiver<raft::Status>,
    /// The state is wrong or lost: nothing is to be read from it.
    is_diverged: tokio::sync::watch::Receiver<bool>,
    /// The cluster has excluded this incarnation.
    is_excluded: tokio::sync::watch::Receiver<bool>,
    gate: tokio::sync::watch::Receiver<Gate>,
    next_stream: AtomicU64,
    /// Held by the one handler that stands in for the log's or the applier's thread.
    stand_in: Mutex<()>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// The hub is not told of fewer bytes that a client took: that wakes the applier. A full stream goes on when half of
/// [`watch::Config::stream_bytes_max`] is left, so that must be at least twice as much.
pub(crate) const TAKEN_BYTES_MIN: u64 = 256 << 10;

/// A client's watch stream: dropping it closes it.
pub struct WatchStream<S: Send + Sync + 'static> {
    member: Member<S>,
    /// Its ID in the watch hub.
    pub id: StreamId,
    responses: mpsc::UnboundedReceiver<watch::Response>,
    /// Bytes that the client has taken, and that the hub was not told of yet.
    taken: u64,
}

impl<S: quorate_core::rows::Rows + Send + Sync + 'static> Member<S> {
    /// Starts the threads.
    ///
    /// # Panics
    /// If the system cannot start a thread.
    pub fn start<D, B, P, O>(parts: Parts<D, B, P, O>) -> Self
    where
        D: Disk + Send + 'static,
        B: Backends<Backend: Backend<Snapshot = S> + Send, Filling: Send> + Send + 'static,
        P: Peers,
        O: Observer,
    {
        let Parts { replica, wal, applier, peers, observer, epoch } = parts;
        let (status_changed, status) = tokio::sync::watch::channel(replica.status().clone());
        let observer: Arc<dyn Observer> = observer;
        let (to_log, to_applier, history) = (Queue::new(), Queue::new(), Queue::new());
        let read_side = Arc::new(ReadSide::new(&applier));
        let (diverged, is_diverged) = tokio::sync::watch::channel(replica.is_diverged());
        let (excluded, is_excluded) = tokio::sync::watch::channel(false);
        let driver = Driver::new(replica);
        let (gate_changed, gate) = tokio::sync::watch::channel(driver.gate());
        let driver = DriverWorker::new(
            driver,
            epoch,
            Box::new(peers),
            Arc::clone(&observer),
            to_log.clone(),
            to_applier.clone(),
            StatusSenders { raft: status_changed, is_diverged: diverged, is_excluded: excluded, gate: gate_changed },
        );
        let apply_worker = ApplyWorker {
            applier,
            read_side: Arc::clone(&read_side),
            history: history.clone(),
            observer: Arc::clone(&observer),
            epoch,
            inputs: VecDeque::new(),
            effects: applier::Effects::default(),
            resume: epoch,
        };
        let shared = Arc::new(Shared {
            driver: Combiner::new(driver),
            log: WorkerThread::new(to_log, LogWorker::new(wal, observer)),
            applier: WorkerThread::new(to_applier, apply_worker),
            read_side,
            epoch,
            status,
            is_diverged,
            is_excluded,
            gate,
            next_stream: AtomicU64::new(1),
            stand_in: Mutex::new(()),
            threads: Mutex::new(Vec::new()),
        });
        let threads = [
            spawn("quorate-timer", {
                let shared = Arc::clone(&shared);
                move || shared.driver.run_timer(|wakeups| shared.wake_threads(wakeups))
            }),
            spawn("quorate-log", {
                let shared = Arc::clone(&shared);
                move || shared.log.run(|items| shared.send(items.drain(..)))
            }),
            spawn("quorate-apply", {
                let shared = Arc::clone(&shared);
                move || shared.applier.run(|items| shared.send(items.drain(..)))
            }),
            spawn("quorate-history", {
                let shared = Arc::clone(&shared);
                move || run_history(&shared, &history)
            }),
        ];
        shared.threads.lock().expect("no holder panics").extend(threads);
        Self { shared }
    }

    /// Asks consensus and waits for the answer.
    ///
    /// # Errors
    /// etcd's; [`Error::Stopped`] if the member ends first: the outcome is unknown then.
    pub async fn request(&self, request: Request) -> Result<Response, Error> {
        let (answer, answered) = oneshot::channel();
        let is_deferrable = matches!(request, Request::Command(_) | Request::CommandBy(..));
        self.shared.driver.add(DriverItem::Request(request, answer), !is_deferrable);
        if has_neighbours() {
            // Calls that arrived together share a turn, and so a proposal or a read index.
            after_neighbours(&Arc::clone(&self.shared).into());
        } else {
            self.shared.do_or_wake(self.shared.driver.flush());
        }
        answered.await.unwrap_or(Err(Error::Stopped))
    }

    /// A peer opened a stream to this member.
    pub fn peer_connected(&self, from: NodeId) {
        self.shared.send([DriverItem::Event(Event::Input(replica::Input::PeerConnected { from }))]);
    }

    /// This member opened its stream to a peer.
    pub(crate) fn stream_opened(&self, to: NodeId) {
        self.shared.driver.with(|worker| worker.driver.stream_opened(to));
        self.shared.send([DriverItem::Event(Event::Input(replica::Input::Wake))]);
    }

    /// Takes frames that a peer has sent. May wait for the disk, if nobody else does.
    pub fn receive(&self, from: NodeId, frames: impl IntoIterator<Item = Bytes>) {
        let items = frames.into_iter().map(|frame| DriverItem::Event(Event::Frame(from, frame)));
        self.shared.do_or_wake(self.shared.driver.send(items));
    }

    /// The state that readers see.
    #[must_use]
    pub fn published(&self) -> Arc<Published<S>> {
        Arc::clone(&self.shared.read_side.published.read().expect("no holder panics"))
    }

    /// How many watchers there are.
    #[must_use]
    pub fn watchers(&self) -> watch::Counts {
        *self.shared.read_side.watchers.lock().expect("no holder panics")
    }

    /// The member's condition, as far as it knows.
    #[must_use]
    pub fn status(&self) -> MemberStatus {
        MemberStatus {
            raft: self.shared.status.borrow().clone(),
            applied: self.published().applied,
            disk_bytes: self.shared.read_side.disk_bytes.load(Ordering::Relaxed),
            is_diverged: *self.shared.is_diverged.borrow(),
        }
    }

    /// What the member says of its active configurations to one that has lost its log or its state.
    #[must_use]
    pub fn quorum_info(&self) -> QuorumInfo {
        let quorum_info = self.shared.driver.with(|worker| QuorumInfo::of(worker.driver.replica().raft()));
        self.shared.send([]); // Callers that found the driver busy meanwhile have left their items to this one.
        quorum_info
    }

    /// Looks at consensus between two of its steps.
    pub fn with_raft<R>(&self, read: impl FnOnce(&raft::Raft) -> R) -> R {
        let result = self.shared.driver.with(|worker| read(worker.driver.replica().raft()));
        self.shared.send([]); // As above.
        result
    }

    /// Whether consensus gets its turns in time. Waits for the turn under way: for ever, if that never ends.
    #[must_use]
    pub fn is_turning(&self) -> bool {
        /// A busy machine may delay a turn by so much.
        const DELAY_MAX: Duration = Duration::from_secs(1);
        let deadline = self.shared.driver.with(|worker| worker.deadline());
        self.shared.send([]); // As above.
        deadline.is_none_or(|deadline| deadline.elapsed() < DELAY_MAX)
    }

    /// Another member says that the cluster has excluded this incarnation: see [`Member::excluded`]. Without an applied
    /// state this one does not see it itself.
    pub fn exclude(&self) {
        self.shared.driver.with(|worker| worker.exclude());
    }

    /// Returns once the cluster has excluded this incarnation: start the member again as if its disk had been lost.
    /// Never returns if the member stops before.
    pub fn excluded(&self) -> impl Future<Output = ()> + Send + 'static {
        turns_true(self.shared.is_excluded.clone())
    }

    /// Returns once the member's state is known to be wrong: nobody is served from then on.
    pub fn diverged(&self) -> impl Future<Output = ()> + Send + 'static {
        turns_true(self.shared.is_diverged.clone())
    }

    /// Reads all applied state on disk, slowly, and compares it with what was written.
    ///
    /// # Errors
    /// It is damaged.
    pub async fn verify(&self) -> Result<(), BackendError> {
        let (answer, answered) = oneshot::channel();
        self.shared.read_side.verifying.lock().expect("no holder panics").push(answer);
        self.shared.applier.send(applier::Input::Verify);
        answered.await.unwrap_or(Ok(())) // The member stopped first.
    }

    /// The applied state on disk is damaged: the cluster excludes this incarnation, see [`Member::excluded`], once the
    /// others can do without it.
    pub fn report_damage(&self) {
        self.shared.send([DriverItem::Event(Event::Input(replica::Input::Damaged))]);
    }

    /// The member's clock.
    #[must_use]
    pub fn now(&self) -> Instant {
        since(self.shared.epoch, std::time::Instant::now())
    }

    /// Follows role, term, leader and recovery state.
    #[must_use]
    pub fn status_changes(&self) -> tokio::sync::watch::Receiver<raft::Status> {
        self.shared.status.clone()
    }

    /// Follows what the member does with clients.
    #[must_use]
    pub fn gate(&self) -> tokio::sync::watch::Receiver<Gate> {
        self.shared.gate.clone()
    }

    /// Returns once the member has reached `phase` or a later one.
    pub(crate) async fn reached(&self, phase: Phase) {
        let _ = self.gate().wait_for(|gate| gate.phase() >= phase).await; // The sender lives as long as `self`.
    }

    /// Opens a watch stream.
    #[must_use]
    pub fn watch(&self) -> WatchStream<S> {
        let id = StreamId(self.shared.next_stream.fetch_add(1, Ordering::Relaxed));
        let (sender, responses) = mpsc::unbounded_channel();
        self.shared.read_side.streams.lock().expect("no holder panics").insert(id, sender);
        self.shared.applier.send(applier::Input::Watch(watch::Input::Open(id)));
        WatchStream { member: self.clone(), id, responses, taken: 0 }
    }

    /// Returns once every row below `floor` is deleted from disk. (etcd: compaction with physical)
    pub async fn compacted(&self, floor: Revision) {
        let mut compacted = self.shared.read_side.compacted.subscribe();
        let _ = compacted.wait_for(|gone| *gone >= floor).await;
    }

    /// Gives space on disk back, while everything goes on. (etcd: Defragment)
    ///
    /// # Errors
    /// The backend failed, or the member stopped.
    pub async fn defragment(&self) -> Result<(), BackendError> {
        // Rows that compaction is about to delete should be gone before.
        self.compacted(self.published().view.compacted()).await;
        let (answer, answered) = oneshot::channel();
        self.shared.read_side.defragmenting.lock().expect("no holder panics").push(answer);
        self.shared.applier.send(applier::Input::Defragment);
        answered.await.unwrap_or_else(|_| Err(BackendError::Failed("the member stopped".to_owned())))
    }

    /// Begins the [phases](Phase) of a stop. A leader waits at most `handover_timeout` for its successor.
    /// [`Member::stop`] has to follow.
    pub(crate) fn begin_stop(&self, handover_timeout: Duration) {
        self.shared.driver.with(|worker| worker.driver.stop(handover_timeout));
        self.shared.send([DriverItem::Event(Event::Input(replica::Input::Wake))]);
    }

    /// Hands leadership over, waiting for it at most `handover_timeout`, and ends the threads once all that was written is
    /// synced. Does not wait for clients: their requests are answered [`Error::Stopped`] from then on.
    pub async fn stop(&self, handover_timeout: Duration) {
        self.shared.driver.with(|worker| worker.driver.clients_gone());
        self.begin_stop(handover_timeout);
        self.reached(Phase::Stopped).await;
        self.shared.driver.with(DriverWorker::stop);
        self.shared.driver.close();
        let threads = std::mem::take(&mut *self.shared.threads.lock().expect("no holder panics"));
        let _ = tokio::task::spawn_blocking(move || {
            for thread in threads {
                let _ = thread.join();
            }
        })
        .await;
    }
}

impl<S: Send + Sync + 'static> WatchStream<S> {
    /// Tells the hub something about this stream.
    pub fn send(&self, input: watch::Input) {
        self.member.shared.applier.send(applier::Input::Watch(input));
    }

    /// The next response; `None` once the member stops.
    pub async fn next(&mut self) -> Option<watch::Response> {
        self.responses.recv().await
    }

    /// The next response, if there is one already.
    pub fn try_next(&mut self) -> Option<watch::Response> {
        self.responses.try_recv().ok()
    }

    /// Responses that wait for [`WatchStream::next`].
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.responses.len()
    }

    /// So many bytes of responses were handed to the client.
    pub fn taken(&mut self, bytes: u64) {
        self.taken += bytes;
        if self.taken >= TAKEN_BYTES_MIN {
            let bytes = std::mem::take(&mut self.taken);
            self.send(watch::Input::Taken(self.id, bytes));
        }
    }
}

impl<S: Send + Sync + 'static> Drop for WatchStream<S> {
    fn drop(&mut self) {
        self.member.shared.read_side.streams.lock().expect("no holder panics").remove(&self.id);
        self.send(watch::Input::Close(self.id));
    }
}

/// Gives the driver its turn for the requests that were added.
impl<S> std::task::Wake for Shared<S> {
    fn wake(self: Arc<Self>) {
        self.wake_threads(self.driver.flush());
    }
}

impl<S> Shared<S> {
    /// Brings items to the driver. The threads do what they lead to.
    fn send(&self, items: impl IntoIterator<Item = DriverItem>) {
        self.wake_threads(self.driver.send(items));
    }

    fn wake_threads(&self, wakeups: Wakeups) {
        if wakeups.log {
            self.log.wake();
        }
        if wakeups.applier {
            self.applier.wake();
        }
    }

    /// Does what a turn of the driver has left to the log and the applier, on the caller's thread, if nobody else is at
    /// it. This is for callers that would otherwise sleep until three threads have woken each other in turn, or whose
    /// peer would. The threads are woken for everything else: so under load they do the work, in ever larger batches.
    ///
    /// This blocks a worker of the runtime, though never more than one: the others carry its tasks and its network. It is
    /// not for a call that shares its task with others.
    /// (`block_in_place` would be the general way, and was measured to cost more than the wake-ups saved.)
    fn do_or_wake(&self, mut wakeups: Wakeups) {
        let has_other_workers =
            || tokio::runtime::Handle::try_current().is_ok_and(|runtime| runtime.metrics().num_workers() > 1);
        if wakeups == Wakeups::default() {
            return;
        }
        let Ok(_only) = self.stand_in.try_lock() else { return self.wake_threads(wakeups) };
        if !has_other_workers() {
            return self.wake_threads(wakeups);
        }
        if wakeups.log {
            self.wake_threads(Wakeups { log: false, ..wakeups });
            match self.log.try_turn(|items| self.driver.send(items.drain(..))) {
                Some(next) => wakeups = next,
                None => return self.log.wake(),
            }
        }
        self.wake_threads(Wakeups { applier: false, ..wakeups });
        if wakeups.applier {
            wakeups.log = false;
            wakeups = self.applier.try_turn(|items| self.driver.send(items.drain(..))).unwrap_or(wakeups);
            self.wake_threads(wakeups);
        }
    }
}

fn spawn(name: &str, body: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
    std::thread::Builder::new().name(name.into()).spawn(body).expect("the system starts a thread")
}

/// Returns once `flag` is set; never if its sender is gone.
async fn turns_true(mut flag: tokio::sync::watch::Receiver<bool>) {
    if flag.wait_for(|flag| *flag).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// What a member's clock that began at `epoch` shows at `now`.
fn since(epoch: std::time::Instant, now: std::time::Instant) -> Instant {
    Instant(u64::try_from(now.duration_since(epoch).as_nanos()).expect("a process runs for less than 584 years"))
}

fn deadline(epoch: std::time::Instant, at: Instant) -> Option<std::time::Instant> {
    (at != Instant::FAR).then(|| epoch + Duration::from_nanos(at.0))
}

fn run_history<S: quorate_core::rows::Rows>(shared: &Shared<S>, history: &Queue<HistoryRead<S>>) {
    let mut reads = Vec::new();
    while history.receive(&mut reads, None) {
        for read in reads.drain(..) {
            shared.applier.send(read.run());
        }
    }
}
