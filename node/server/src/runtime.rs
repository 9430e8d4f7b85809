//! The threads of a running member, and the [`Member`] handle through which the rest of the server uses them.
//!
//! A member consists of three state machines: consensus ([`Driver`]), the log
//! ([`LogWriter`](quorate_member::log_writer::LogWriter)) and the applied state ([`Applier`]). Each is owned by a
//! *worker* with a queue. In one *turn*, a worker processes everything in its queue. This lowers the cost per item
//! under load, and no write waits for more than one sync.
//!
//! | thread | what it does |
//! |---|---|
//! | tokio's workers | handle clients and peers, submit their requests and messages to the driver, and step it (see below) |
//! | `quorate-log` | writes and syncs the log, reports durable writes to the driver, and reads evicted entries |
//! | `quorate-apply` | applies committed entries, publishes the new state, and notifies the driver and the watchers |
//! | `quorate-watch` | serves the watchers in place of the applier, while they need the disk |
//! | `quorate-history` | reads old revisions for watchers that catch up, and snapshots for followers |
//! | `quorate-timer` | steps the driver when a heartbeat or a timeout is due, or when other threads leave items to it |
//! | `quorate-verify`, `quorate-defrag` | run one verification or defragmentation, and then exit |
//!
//! The driver has no thread of its own. The thread that submits an item runs the driver's turn (`Combiner`). The driver
//! never waits for I/O, so it does not block its callers on I/O either. Only the dedicated threads write the log and
//! apply entries, because a tokio worker that waits can keep all sockets from being polled. Between their turns,
//! they and the timer thread send the resulting messages themselves (`inline.rs`).

use std::collections::VecDeque;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::replica::io::{Request, Response};
use quorate_core::replica::{self, Replica};
use quorate_core::rows::Rows as _;
use quorate_core::store::Members;
use quorate_core::{Instant, NodeId, RequestId, Revision, raft, watch};
use quorate_etcd::adapter;
use quorate_member::applier::{self, Applier, HistoryRead, Published};
use quorate_member::backend::BackendError;
use quorate_member::disk::Disk;
use quorate_member::driver::io::Event;
use quorate_member::driver::{Driver, Frame};
use quorate_member::lifecycle::{Gate, Phase};
use quorate_member::quorum_info::QuorumInfo;
use quorate_member::service::MemberStatus;
use quorate_member::wal::Wal;
use quorate_storage::fjall::{FjallBackends, FjallSnapshot};
use tokio::sync::oneshot;

use crate::listener::{after_neighbours, has_neighbours};
use crate::timeouts::DiskTimeout;

mod apply_worker;
mod combiner;
mod driver_worker;
mod following;
mod log_worker;
mod queue;
pub(crate) mod threads;
mod watch_stream;
mod worker;
mod worker_thread;

use apply_worker::{ApplyWorker, ReadSide};
use combiner::Combiner;
use driver_worker::{DriverWorker, StatusSenders};
pub(crate) use following::Following;
use log_worker::LogWorker;
use queue::Queue;
pub(crate) use watch_stream::TAKEN_BYTES_MIN;
pub use watch_stream::WatchStream;
use worker::{DriverItem, LogItem, Wakeups, Worker as _};
use worker_thread::WorkerThread;

/// Sends frames to other members. The driver calls it during its turns, so it must drop frames instead of blocking.
pub trait Peers: Send + 'static {
    /// Queues `frames` for their receivers without waiting.
    fn send(&mut self, frames: &mut Vec<Frame>);
    /// Updates the membership. Peers that are not in `members` stay reachable.
    fn update(&mut self, members: &Members);
    /// Reports that member `id` was removed from the cluster. Sending to it stops after a delay.
    fn remove(&mut self, id: NodeId);
}

/// Receives a member's events, for metrics and logs. The member's threads call it, so it must not block.
pub trait Observer: Send + Sync + 'static {
    /// Role, term, leader or recovery state changed.
    fn changed(&self, status: &raft::Status);
    /// A sync of the log has begun.
    fn syncing(&self, began: std::time::Instant);
    /// A log write took `write`, and its sync took `sync`. `written_bytes` is the total written since startup.
    fn synced(&self, write: Duration, sync: Duration, written_bytes: u64);
    /// The applier finished a turn. `counts` describes its work, and `reports` are its messages to the driver.
    fn applier_reported(&self, took: Duration, counts: &applier::Figures, reports: &[replica::io::Input]);
    /// A snapshot transfer has started, is still running, or has ended.
    fn transfer_reported(&self, _report: &replica::TransferReport) {}
    /// All rows made obsolete by the last compaction have been removed from disk.
    fn compacted(&self);
    /// The driver's turn started `by` after its deadline.
    fn delayed(&self, by: Duration);
    /// A request to consensus completed or failed.
    fn answered(&self, failed: bool);
    /// This member's state differs from the majority's.
    fn diverged(&self, why: &str);
    /// This member or one of its followers has lost entries that it had acknowledged.
    fn rolled_back(&self, _rollback: raft::Rollback) {}
    /// A snapshot has replaced this member's diverged state.
    fn repaired(&self);
    /// A peer sent a message that cannot be decoded.
    fn malformed(&self, from: NodeId, error: &str);
    /// The member was removed from the cluster. It must stop, and its data can no longer be used.
    fn removed(&self);
    /// The member hit an unrecoverable error. The implementation must exit the process.
    fn fatal(&self, reason: &str) -> !;
}

/// The components that `Member::start` needs.
pub struct Parts<D, P, O> {
    /// The recovered consensus state.
    pub replica: Replica,
    /// The open write-ahead log.
    pub wal: Wal<D>,
    /// The open applied state.
    pub applier: Applier<FjallBackends>,
    /// The transport to the other members.
    pub peers: P,
    /// The receiver of the member's events.
    pub observer: Arc<O>,
    /// The instant that is 0 on the member's clock.
    pub epoch: std::time::Instant,
}

/// A handle to a running member, used by client handlers and peer streams. It is cheap to clone.
#[derive(Clone)]
pub struct Member {
    shared: Arc<Shared>,
}

struct Shared {
    driver: Combiner<DriverWorker>,
    log: WorkerThread<LogItem>,
    applier: WorkerThread<applier::Input>,
    read_side: Arc<ReadSide>,
    epoch: std::time::Instant,
    status: tokio::sync::watch::Receiver<raft::Status>,
    /// Whether the state has diverged or is lost. If so, it must not be read.
    is_diverged: tokio::sync::watch::Receiver<bool>,
    /// Whether the cluster has excluded this incarnation.
    is_excluded: tokio::sync::watch::Receiver<bool>,
    gate: tokio::sync::watch::Receiver<Gate>,
    ages: tokio::sync::watch::Receiver<Option<replica::RevisionAges>>,
    next_stream: AtomicU64,
    next_request: AtomicU64,
    threads: Mutex<Vec<JoinHandle<()>>>,
    observer: Arc<dyn Observer>,
}

/// The time that a stopping member waits for its disk. Exiting earlier loses nothing, because every acknowledged write
/// is already in the log.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The driver's work for a command, apart from copying it, expressed in bytes that could be copied in the same time.
const COMMAND_OVERHEAD_BYTES: usize = 1 << 10;

impl Member {
    /// Starts the threads of a member, which may follow etcd.
    ///
    /// # Panics
    /// If the system cannot start a thread.
    pub(crate) fn start<D, P, O>(
        parts: Parts<D, P, O>,
        following: Option<Following>,
        resize: apply_worker::Resize,
    ) -> Self
    where
        D: Disk + Send + 'static,
        P: Peers,
        O: Observer,
    {
        let Parts { replica, wal, applier, peers, observer, epoch } = parts;
        let (status_changed, status) = tokio::sync::watch::channel(replica.status().clone());
        let observer: Arc<dyn Observer> = observer;
        let (to_log, to_applier) = (Queue::new(), Queue::new());
        let (history, watch_reads) = (Queue::new(), Queue::new());
        let read_side = Arc::new(ReadSide::new(&applier));
        let (diverged, is_diverged) = tokio::sync::watch::channel(replica.is_diverged());
        let (excluded, is_excluded) = tokio::sync::watch::channel(false);
        let driver = Driver::new(replica).with_quota(&applier.published().view);
        let (gate_changed, gate) = tokio::sync::watch::channel(driver.gate());
        let (ages_changed, ages) = tokio::sync::watch::channel(None);
        let mut driver = DriverWorker::new(
            driver,
            epoch,
            Box::new(peers),
            Arc::clone(&observer),
            to_log.clone(),
            to_applier.clone(),
            StatusSenders {
                raft: status_changed,
                is_diverged: diverged,
                is_excluded: excluded,
                gate: gate_changed,
                ages: ages_changed,
            },
        );
        let archive = following.as_ref().map(|following| Arc::clone(&following.archive));
        if let Some(following) = following {
            driver.follow(following);
        }
        let apply_worker = ApplyWorker {
            applier,
            resize,
            read_side: Arc::clone(&read_side),
            history: history.clone(),
            watch_reads: watch_reads.clone(),
            observer: Arc::clone(&observer),
            epoch,
            inputs: VecDeque::new(),
            effects: applier::io::Effects::default(),
            resume: epoch,
            last_input: epoch,
            retired: Vec::new(),
        };
        let driver = Combiner::new(driver, {
            let (log, applier) = (to_log.clone(), to_applier.clone());
            move |wakeups: Wakeups| wakeups.carry_out(&log, &applier)
        });
        let shared = Arc::new(Shared {
            driver,
            log: WorkerThread::new(to_log, LogWorker::new(wal, archive, Arc::clone(&observer))),
            applier: WorkerThread::new(to_applier, apply_worker),
            read_side,
            epoch,
            status,
            is_diverged,
            is_excluded,
            gate,
            ages,
            next_stream: AtomicU64::new(1),
            next_request: AtomicU64::new(1),
            threads: Mutex::new(Vec::new()),
            observer,
        });
        let threads = [
            spawn("quorate-timer", {
                let shared = Arc::clone(&shared);
                move || shared.driver.run_timer()
            }),
            spawn("quorate-log", {
                let shared = Arc::clone(&shared);
                move || shared.log.run(|items| shared.driver.send(items.drain(..)))
            }),
            spawn("quorate-apply", {
                let shared = Arc::clone(&shared);
                move || shared.applier.run(|items| shared.driver.send(items.drain(..)))
            }),
            spawn("quorate-watch", {
                let shared = Arc::clone(&shared);
                move || run_history(&shared, &watch_reads)
            }),
            spawn("quorate-history", {
                let shared = Arc::clone(&shared);
                move || run_history(&shared, &history)
            }),
        ];
        shared.threads.lock().expect("no holder panics").extend(threads);
        Self { shared }
    }

    /// Submits a request to consensus and waits for the response.
    ///
    /// # Errors
    /// Returns etcd's error for the request. [`Error::Stopped`] means that the member stopped first, and the outcome is
    /// unknown.
    pub async fn submit(&self, request: Request) -> Result<Response, Error> {
        self.submit_as(self.next_request(), request).await
    }

    /// Returns the ID for one call of [`Member::submit_as`].
    pub(crate) fn next_request(&self) -> RequestId {
        RequestId(self.shared.next_request.fetch_add(1, Ordering::Relaxed))
    }

    /// Reports that the client of the command `id` has cancelled its call.
    pub(crate) fn abandon(&self, id: RequestId) {
        // An urgent item could overtake the command.
        self.shared.driver.add_deferrable(DriverItem::Event(Event::Input(replica::io::Input::Abandoned(id))), 0);
        self.shared.driver.flush();
    }

    /// Works as [`Member::submit`], with an ID that the caller can [abandon](Member::abandon).
    pub(crate) async fn submit_as(&self, id: RequestId, request: Request) -> Result<Response, Error> {
        let (answer, answered) = oneshot::channel();
        if let Request::Command(command) | Request::CommandBy(_, command) = &request {
            let bytes = COMMAND_OVERHEAD_BYTES + codec::encoded_len(command);
            self.shared.driver.add_deferrable(DriverItem::Request(id, request, answer), bytes);
        } else {
            self.shared.driver.add(DriverItem::Request(id, request, answer));
        }
        if has_neighbours() {
            // Calls that arrived together share one turn, and therefore one proposal or read index.
            after_neighbours(&Arc::clone(&self.shared).into());
        } else {
            self.shared.driver.flush();
        }
        answered.await.unwrap_or(Err(Error::Stopped))
    }

    /// Reports that a peer has opened a stream to this member.
    pub(crate) fn peer_connected(&self, from: NodeId) {
        self.shared.driver.send([DriverItem::Event(Event::Input(replica::io::Input::PeerConnected { from }))]);
    }

    /// Reports that the streams between this member and `peer` have changed.
    pub(crate) fn streams_changed(&self, peer: NodeId, streams: quorate_core::raft::succession::Streams) {
        self.shared.driver.send([DriverItem::Event(Event::Input(replica::io::Input::Streams { peer, streams }))]);
    }

    /// Reports that an etcd answers at the URL of another member, which ends a bootstrap.
    pub(crate) fn etcd_found(&self) {
        self.shared.driver.send([DriverItem::Event(Event::Input(replica::io::Input::EtcdFound))]);
    }

    /// Reports that this member has opened its stream to a peer.
    pub(crate) fn stream_opened(&self, to: NodeId) {
        self.shared.driver.with(|worker| worker.driver.stream_opened(to));
        self.shared.driver.send([DriverItem::Event(Event::Input(replica::io::Input::Wake))]);
    }

    /// Sets the peer URLs that this member puts into its record, if it is moving.
    pub(crate) fn move_to(&self, peer_urls: Option<Vec<String>>) {
        self.shared.driver.with(|worker| worker.driver.move_to(peer_urls));
        self.shared.driver.send([DriverItem::Event(Event::Input(replica::io::Input::Wake))]);
    }

    /// Processes frames from a peer.
    pub fn receive(&self, from: NodeId, frames: impl IntoIterator<Item = Bytes>) {
        let items = frames.into_iter().map(|frame| DriverItem::Event(Event::Frame(from, frame)));
        self.shared.driver.send(items);
    }

    /// Passes `inputs` to the adapter. They are dropped unless the member follows etcd.
    pub(crate) fn receive_from_etcd(&self, inputs: impl IntoIterator<Item = adapter::io::Input>) {
        self.shared.driver.send(inputs.into_iter().map(|input| DriverItem::Etcd(Box::new(input))));
    }

    /// Returns the latest state published to readers.
    #[must_use]
    pub fn published(&self) -> Arc<Published<FjallSnapshot>> {
        Arc::clone(&self.shared.read_side.published.read().expect("no holder panics"))
    }

    /// Returns whether the published state lacks its index.
    pub(crate) fn is_unloaded(&self) -> bool {
        self.shared.read_side.is_unloaded.load(Ordering::Acquire)
    }

    /// Returns once the published state has lacked its index for a while, in which most running reads finish.
    pub(crate) async fn stays_unloaded(&self) {
        const INTERVAL: Duration = Duration::from_secs(1);
        loop {
            let was_unloaded = self.is_unloaded();
            tokio::time::sleep(INTERVAL).await;
            if was_unloaded && self.is_unloaded() {
                return;
            }
        }
    }

    /// Waits while the published state lacks its index. After a timeout, the caller's next step fails.
    pub(crate) async fn loaded(&self) {
        if self.is_unloaded() {
            let loaded = || async {
                while self.is_unloaded() {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            };
            let _ = Box::pin(self.disk_timeout().wait("loading a snapshot or applying a large delete", loaded())).await;
        }
    }

    /// Changes the size of the committed entries that stay in memory.
    pub(crate) fn limit_log_memory(&self, bytes: u64) {
        self.shared.driver.send([DriverItem::Event(Event::Input(replica::io::Input::LogMemoryChanged(bytes)))]);
    }

    /// Reports a measurement of the index.
    pub(crate) fn index_measured(&self, index: replica::space::IndexUsage) {
        self.shared.driver.send([DriverItem::Event(Event::Input(replica::io::Input::IndexMeasured(index)))]);
    }

    /// Returns the number of watchers.
    #[must_use]
    pub fn watchers(&self) -> watch::Counts {
        *self.shared.read_side.watchers.lock().expect("no holder panics")
    }

    /// Returns the member's current status.
    #[must_use]
    pub fn status(&self) -> MemberStatus {
        MemberStatus {
            raft: self.shared.status.borrow().clone(),
            applied: self.published().applied,
            disk_bytes: self.shared.read_side.disk_bytes.load(Ordering::Relaxed),
            is_diverged: *self.shared.is_diverged.borrow(),
        }
    }

    /// Returns the time for which work on the applied state may wait for the disk.
    pub(crate) fn disk_timeout(&self) -> DiskTimeout {
        let usage = self.published().rows.disk_usage();
        DiskTimeout::for_store(usage.table_bytes + usage.saved_bytes)
    }

    /// Returns this member's active configurations, for a peer that has lost its log or its state.
    #[must_use]
    pub fn quorum_info(&self) -> QuorumInfo {
        self.with_raft(QuorumInfo::of)
    }

    /// Calls `read` with the Raft state, between two turns of the driver.
    pub(crate) fn with_raft<R>(&self, read: impl FnOnce(&raft::Raft) -> R) -> R {
        self.shared.driver.with(|worker| read(worker.driver.replica().raft()))
    }

    /// Returns a receiver for the ages that the member wants to keep across a restart.
    pub(crate) fn ages(&self) -> tokio::sync::watch::Receiver<Option<replica::RevisionAges>> {
        self.shared.ages.clone()
    }

    /// Returns whether `alarm` belongs to a rebuild that only makes room.
    pub(crate) fn is_exclusion_for_room(&self, alarm: quorate_core::request::Alarm) -> bool {
        self.shared.driver.with(|worker| worker.driver.replica().is_exclusion_for_room(alarm))
    }

    /// Returns whether the driver is meeting its deadlines. Waits for the current turn, so it blocks forever if that is
    /// stuck.
    #[must_use]
    pub(crate) fn is_turning(&self) -> bool {
        /// The delay that is tolerated on a busy machine.
        const DELAY_MAX: Duration = Duration::from_secs(1);
        let deadline = self.shared.driver.with(|worker| worker.deadline());
        deadline.is_none_or(|deadline| deadline.elapsed() < DELAY_MAX)
    }

    /// Reports that the cluster has excluded this incarnation, according to another member. A member without an applied
    /// state cannot detect that itself. See [`Member::excluded`].
    pub fn exclude(&self) {
        self.shared.driver.with(|worker| worker.exclude());
    }

    /// Returns once the cluster has excluded this incarnation. The member must then be restarted as if it had lost its
    /// disk. Never returns if the member stops first.
    pub fn excluded(&self) -> impl Future<Output = ()> + Send + 'static {
        turns_true(self.shared.is_excluded.clone())
    }

    /// Returns once the member's state is known to have diverged. The member serves no clients after that.
    pub fn diverged(&self) -> impl Future<Output = ()> + Send + 'static {
        turns_true(self.shared.is_diverged.clone())
    }

    /// Reads all applied state from disk at a limited rate, and checks it against what was written.
    ///
    /// # Errors
    /// Fails if the state is damaged or cannot be read.
    pub async fn verify(&self) -> Result<(), BackendError> {
        let (answer, answered) = oneshot::channel();
        self.shared.read_side.verifying.lock().expect("no holder panics").push(answer);
        self.shared.applier.send(applier::Input::Verify);
        answered.await.unwrap_or(Ok(())) // The member stopped first.
    }

    /// Reports that the applied state on disk is damaged. The cluster excludes this incarnation once the other members
    /// form a quorum without it. See [`Member::excluded`].
    pub fn report_damage(&self) {
        self.shared.driver.send([DriverItem::Event(Event::Input(replica::io::Input::Damaged))]);
    }

    /// Reports a measurement of the disk.
    pub(crate) fn disk_measured(&self, disk: replica::space::Measurement) {
        self.shared.driver.send([DriverItem::Event(Event::Input(replica::io::Input::DiskMeasured(disk)))]);
    }

    /// Returns the consequences of the disk space for this member.
    pub(crate) fn space_status(&self) -> replica::space::SpaceStatus {
        self.shared.driver.with(|worker| worker.driver.replica().space_status())
    }

    /// Returns whether this member leads, but commits no entries.
    pub(crate) fn is_commit_stalled(&self) -> bool {
        self.shared.driver.with(|worker| worker.driver.replica().is_commit_stalled())
    }

    /// Returns whether this member leads, and its links cannot carry the writes.
    pub(crate) fn is_choked(&self) -> bool {
        self.shared.driver.with(|worker| worker.driver.replica().is_choked())
    }

    /// Returns the current time on the member's clock.
    #[must_use]
    pub fn now(&self) -> Instant {
        since(self.shared.epoch, std::time::Instant::now())
    }

    /// Subscribes to changes of the role, term, leader and recovery state.
    #[must_use]
    pub fn status_changes(&self) -> tokio::sync::watch::Receiver<raft::Status> {
        self.shared.status.clone()
    }

    /// Returns a stream that has an item after each published change of users or roles, from now on.
    pub(crate) fn auth_changes(&self) -> impl futures_util::Stream<Item = ()> + use<> {
        let changes = self.shared.read_side.auth.subscribe();
        futures_util::stream::unfold(changes, |mut changes| async { changes.changed().await.ok().zip(Some(changes)) })
    }

    /// Subscribes to the v2 data. A state is published before it arrives here.
    pub(crate) fn v2_changes(&self) -> tokio::sync::watch::Receiver<Arc<quorate_core::v2::State>> {
        self.shared.read_side.v2.subscribe()
    }

    /// Returns the counts of replication messages.
    pub(crate) fn traffic(&self) -> replica::Traffic {
        self.shared.driver.with(|worker| worker.driver.replica().traffic().clone())
    }

    /// Subscribes to the [`Gate`], which determines whether clients are served.
    #[must_use]
    pub fn gate(&self) -> tokio::sync::watch::Receiver<Gate> {
        self.shared.gate.clone()
    }

    /// Returns once the member has reached `phase` or a later one.
    pub(crate) async fn reached(&self, phase: Phase) {
        let _ = self.gate().wait_for(|gate| gate.phase() >= phase).await; // The sender lives as long as `self`.
    }

    /// Returns once every row below `floor` is deleted from disk. (etcd: compaction with physical)
    pub async fn compacted(&self, floor: Revision) {
        let mut compacted = self.shared.read_side.compacted.subscribe();
        let _ = compacted.wait_for(|gone| *gone >= floor).await;
    }

    /// Reclaims disk space while the member continues to serve. (etcd: `Defragment`)
    ///
    /// # Errors
    /// Fails if the disk lacks the space, the backend fails or the member stops.
    pub async fn defragment(&self) -> Result<(), BackendError> {
        // Wait for a running compaction first, so that its space is reclaimed too.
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
        self.shared.driver.send([DriverItem::Event(Event::Input(replica::io::Input::Wake))]);
    }

    /// Transfers leadership, waiting at most `handover_timeout`, and stops the threads once all writes are synced. Does
    /// not wait for clients, whose requests then fail with [`Error::Stopped`]. A disk that hangs is reported to
    /// [`Observer::fatal`].
    pub async fn stop(&self, handover_timeout: Duration) {
        self.shared.driver.with(|worker| worker.driver.clients_gone());
        self.begin_stop(handover_timeout);
        self.reached(Phase::Stopped).await;
        let threads = self.end_threads();
        let joined = tokio::task::spawn_blocking(move || {
            for thread in threads {
                let _ = thread.join();
            }
        });
        if tokio::time::timeout(STOP_TIMEOUT, joined).await.is_err() {
            self.shared.observer.fatal(&format!(
                "cannot stop cleanly, because writes have not finished after {STOP_TIMEOUT:?}; check the disk. The next \
                 start recovers from the write-ahead log"
            ));
        }
    }

    /// Stops the threads without a handover, and blocks for up to [`STOP_TIMEOUT`] while they finish their writes.
    pub(crate) fn halt(&self) {
        let (threads, began) = (self.end_threads(), std::time::Instant::now());
        while !threads.iter().all(JoinHandle::is_finished) && began.elapsed() < STOP_TIMEOUT {
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Tells the threads to exit after their queued work, and returns them. A second call returns none.
    fn end_threads(&self) -> Vec<JoinHandle<()>> {
        let threads = std::mem::take(&mut *self.shared.threads.lock().expect("no holder panics"));
        if !threads.is_empty() {
            self.shared.driver.with(DriverWorker::stop);
            self.shared.driver.close();
        }
        threads
    }
}

/// Waking runs the driver's turn for the queued requests.
impl std::task::Wake for Shared {
    fn wake(self: Arc<Self>) {
        self.driver.flush();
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

/// Converts `now` to the member's clock, which started at `epoch`.
fn since(epoch: std::time::Instant, now: std::time::Instant) -> Instant {
    Instant(u64::try_from(now.duration_since(epoch).as_nanos()).expect("a process runs for less than 584 years"))
}

fn deadline(epoch: std::time::Instant, at: Instant) -> Option<std::time::Instant> {
    (at != Instant::FAR).then(|| epoch + Duration::from_nanos(at.0))
}

fn run_history(shared: &Shared, history: &Queue<HistoryRead<FjallSnapshot>>) {
    let mut reads = Vec::new();
    while history.receive(&mut reads, None) {
        for read in reads.drain(..) {
            shared.applier.send(read.run());
        }
    }
}
