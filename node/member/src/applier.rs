//! The applier: applies committed entries, commits their rows to the backend, publishes the new state, and feeds the
//! watchers.
//!
//! The applier is synchronous. The server's `runtime` runs it on a dedicated thread, because a backend occasionally
//! stalls writes and consensus must not wait for that. The simulator calls the same [`Applier::run_turn`].

pub mod io;
mod read;
mod reclaim;
mod spare_memory;
mod transfer;
mod watch_queue;
mod watches;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::auth::Sessions;
use quorate_core::entry::{Entry, Payload};
use quorate_core::knob::Knob;
use quorate_core::replica::{self, SnapshotId};
use quorate_core::rows::Rows;
use quorate_core::store::{self, Event, LeaseRecord, Members, RevisionEvents, SessionChange, Store, TooNew, View};
use quorate_core::watch::{self, WatchHub};
use quorate_core::{Blob, BootId, FeatureLevel, Generation, Instant, LogIndex, NodeId, Revision, Term};

pub use self::read::HistoryRead;
pub(crate) use self::read::read_chunk;
use self::reclaim::{Reclaim, Usage};
use self::transfer::SnapshotReader;
pub use self::watch_queue::KEPT_STATES_MAX;
use self::watch_queue::WatchQueue;
use crate::backend::{Backend, BackendError, Backends};
use crate::space;

/// The settings of an [`Applier`].
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's ID. Only the results of its own proposals are kept.
    pub member: NodeId,
    /// The settings of the watch hub.
    pub watch: watch::Config,
    /// The backend is flushed after this many entries have been applied since the last durable index. (etcd:
    /// --snapshot-count)
    pub flush_entries: u64,
    /// A session expires if it is unused for this long. (etcd: --auth-token-ttl)
    pub session_ttl: Duration,
    /// The last entry in the log when the member started. Sessions opened up to that entry are unknown to this process.
    pub sessions_since: LogIndex,
    /// Limits on the work done in one step.
    pub slices: Slices,
    /// The highest feature level that this member understands.
    pub feature_level_max: FeatureLevel,
}

/// A flush is also due once the commands applied since the last durable index total this many bytes, because they stay
/// in the log and in memory until the flush. The memtable's size does not reflect this, because some commands write no
/// rows, such as a put on an expired lease.
pub const FLUSH_BYTES: u64 = 64 << 20;

/// The default for [`Store::limit_deletes`], which suits the smallest members.
pub(crate) const DELETE_BYTES_MAX: u64 = 2 << 20;

/// Limits on the work that an applier does in one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slices {
    /// The approximate size of a snapshot chunk in bytes. A chunk can always hold one row.
    pub chunk_bytes: usize,
    /// The maximum number of entries applied in one batch.
    pub batch_entries: usize,
    /// The number of keys that one slice of physical compaction compacts. Other inputs wait until the slice is done.
    pub compaction_keys: usize,
}

impl Default for Slices {
    fn default() -> Self {
        Self { chunk_bytes: 1 << 20, batch_entries: 2048, compaction_keys: 128 }
    }
}

/// An input to the applier.
#[derive(Debug)]
pub enum Input {
    /// Contiguous committed entries that are durable in this member's log.
    Apply(Vec<Entry>),
    /// See [`replica::io::Output::Restore`].
    Restore {
        /// The snapshot's last index.
        index: LogIndex,
        /// The generation that holds the snapshot's rows.
        generation: Generation,
    },
    /// See [`replica::io::Output::ReadSnapshot`].
    ReadSnapshot {
        /// The snapshot.
        snapshot: SnapshotId,
        /// The member that receives it.
        to: NodeId,
    },
    /// The chunk that [`Input::ReadSnapshot`] asked for.
    ChunkRead {
        /// The snapshot.
        snapshot: SnapshotId,
        /// Rows in key order.
        rows: Vec<(Blob, Blob)>,
        /// The first key of the next chunk, if there is one.
        next: Option<Vec<u8>>,
    },
    /// See [`replica::io::Output::DropSnapshot`].
    DropSnapshot(SnapshotId),
    /// See [`replica::io::Output::WriteSnapshot`].
    WriteSnapshot {
        /// The snapshot.
        snapshot: SnapshotId,
        /// The chunk's sequence number.
        sequence: u64,
        /// Rows in key order.
        rows: Vec<(Blob, Blob)>,
        /// Whether this is the last chunk.
        last: bool,
    },
    /// See [`replica::io::Output::AbandonSnapshot`].
    AbandonSnapshot(SnapshotId),
    /// See [`replica::io::Output::PlanCompaction`].
    PlanCompaction {
        /// The history that may remain.
        kept_bytes: u64,
        /// The highest revision at which the store may be compacted.
        newest: Revision,
    },
    /// An input to the watch hub.
    Watch(watch::Input),
    /// The past events that a [`HistoryRead`] has found for the watch hub.
    EventsRead {
        /// The hub's input.
        result: watch::Input,
        /// The watchers whose events the read has left out.
        unserved: watch::Unserved,
    },
    /// The watch hub, which a [`HistoryRead`] has borrowed, with its outputs.
    HubReturned(Box<WatchHub>, Vec<watch::Output>),
    /// Reclaim unused disk space. (etcd: Defragment)
    Defragment,
    /// Check the stored data for corruption.
    Verify,
}

/// The state that readers see: a view and the rows it was published with.
#[derive(Debug)]
pub struct Published<S> {
    /// The key index and its revisions.
    pub view: View,
    /// A snapshot of the backend's rows that matches `view`.
    pub rows: S,
    /// The last applied index.
    pub applied: LogIndex,
    /// The running state hash at `applied`.
    pub hash: u64,
    /// The users' sessions. Unlike the other fields, they keep changing after publication.
    pub sessions: Arc<Mutex<Sessions>>,
}

/// Counters of the applier's work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    /// Keys written.
    pub puts: u64,
    /// The total size of the written keys and values in bytes.
    pub put_bytes: u64,
    /// Keys removed.
    pub deletes: u64,
    /// Revisions that changed several keys.
    pub txns: u64,
    /// Rows that compaction has removed from disk.
    pub compacted_rows: u64,
}

impl Figures {
    fn add(&mut self, batch: &store::io::Batch) {
        for RevisionEvents { revision, events } in &batch.events {
            let tombstones = batch.tombstones.as_ref().map_or(0, |tombstones| tombstones.count(*revision));
            self.deletes += tombstones;
            self.txns += u64::from(events.len() as u64 + tombstones > 1);
            for Event { kv, deleted, .. } in events {
                if *deleted {
                    self.deletes += 1;
                } else {
                    self.puts += 1;
                    self.put_bytes += (kv.key.len() + kv.value.len()) as u64;
                }
            }
        }
    }
}

/// The applied state of one member.
pub struct Applier<B: Backends> {
    config: Config,
    backends: B,
    backend: B::Backend,
    generation: Generation,
    store: Store,
    /// It is `None` while it is [lent](watch_queue).
    hub: Option<Box<WatchHub>>,
    watch_queue: WatchQueue<Snap<B>>,
    /// The hub's counts when it was lent.
    lent_counts: Option<watch::Counts>,
    /// See [`Applier::v2_watches`].
    v2_watches: Arc<AtomicUsize>,
    sessions: Arc<Mutex<Sessions>>,
    /// See [`Applier::with_log_tail`]. Empty once the log is applied beyond it.
    log_tail: BTreeMap<LogIndex, Term>,
    published: Arc<Published<Snap<B>>>,
    hub_outputs: Vec<watch::Output>,
    /// See [`Store::limit_deletes`].
    delete_bytes_max: u64,
    /// The index that the running flush, if any, makes durable.
    flushing: LogIndex,
    /// The size of the commands in each applied batch that may not be durable yet, with the batch's last index.
    unflushed: VecDeque<(LogIndex, u64)>,
    unflushed_bytes: u64,
    unflushed_bytes_max: u64,
    compacting: bool,
    reclaim: Reclaim,
    /// The peak logical size of the earlier published states, since the start or the latest defragmentation.
    peak_bytes: Arc<AtomicU64>,
    /// Snapshots that are being read for followers.
    outgoing: BTreeMap<SnapshotId, SnapshotReader<Snap<B>>>,
    /// The snapshot that is being received.
    incoming: Option<(SnapshotId, B::Filling)>,
    /// The state that the log continues is lost.
    is_state_lost: bool,
    /// See [`Applier::unload_above`].
    kept_index_bytes_max: u64,
    /// See [`Applier::limit_index`].
    index_limit_bytes: u64,
    /// The size of the index, or its peak during the running compaction.
    peak_index_bytes: u64,
    /// The memory that a batch may take, if the memory is [tight](spare_memory).
    spare_bytes: Option<u64>,
    /// See [`Applier::limit_revisions`].
    revision_limits: watch::RevisionLimits,
    /// See [`Applier::answering_only`].
    boot_id: Option<BootId>,
    /// See [`Applier::limiting_replies`].
    reply_limits: Box<dyn Fn() -> store::ReplyLimits + Send + Sync>,
    /// See [`Applier::archiving`].
    recorder: Option<Box<dyn io::Recorder>>,
}

quorate_core::at_rest! {
    Applier<B: Backends> {
        temporary: hub_outputs, compacting, outgoing, incoming, is_state_lost, spare_bytes, lent_counts;
        parts: hub, watch_queue;
        lasting: config, v2_watches, backends, backend, generation, store, sessions, log_tail, published,
            delete_bytes_max, flushing, unflushed, unflushed_bytes, unflushed_bytes_max, reclaim, peak_bytes,
            kept_index_bytes_max, index_limit_bytes, peak_index_bytes, revision_limits, boot_id, reply_limits, recorder;
    }
}

/// The snapshot type of the backends `B`.
pub type Snap<B> = <<B as Backends>::Backend as Backend>::Snapshot;

/// Why the applied state cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The backend returned an error.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The rows are not a valid store.
    #[error(transparent)]
    Load(store::LoadError),
    /// The cluster is too new for this build. The state is not damaged and must be left unchanged.
    #[error(transparent)]
    TooNew(#[from] TooNew),
}

impl From<store::LoadError> for OpenError {
    fn from(error: store::LoadError) -> Self {
        match error {
            store::LoadError::TooNew(reason) => Self::TooNew(reason),
            error @ store::LoadError::Damaged(_) => Self::Load(error),
        }
    }
}

impl<B: Backends> Applier<B> {
    /// Opens the applied state in `generation`, or an empty state if the generation does not exist.
    ///
    /// # Errors
    /// See [`OpenError`]. If the state is damaged, the caller may rebuild it from the log or from another member.
    pub fn open(config: Config, mut backends: B, generation: Generation) -> Result<Self, OpenError> {
        let backend = backends.open(generation, &store::applied_index)?;
        backends.retain(generation)?;
        let rows = backend.snapshot();
        let store = Store::load_as(config.member, config.feature_level_max, &rows, &backends.readers())?;
        let sessions = Arc::new(Mutex::new(Sessions::new(config.session_ttl, config.sessions_since)));
        let published = Arc::new(publish(&store, rows, &sessions));
        let hub = WatchHub::new(config.watch.clone(), published.view.revision(), published.view.compacted());
        let flushing = backend.durable();
        Ok(Self {
            config,
            backends,
            backend,
            generation,
            store,
            hub: Some(Box::new(hub)),
            watch_queue: WatchQueue::default(),
            lent_counts: None,
            sessions,
            log_tail: BTreeMap::new(),
            published,
            v2_watches: Arc::default(),
            hub_outputs: Vec::new(),
            delete_bytes_max: DELETE_BYTES_MAX,
            flushing,
            unflushed: VecDeque::new(),
            unflushed_bytes: 0,
            unflushed_bytes_max: Knob::FlushBytes.or(FLUSH_BYTES),
            compacting: true,
            reclaim: Reclaim::default(),
            peak_bytes: Arc::default(),
            outgoing: BTreeMap::new(),
            incoming: None,
            is_state_lost: false,
            kept_index_bytes_max: u64::MAX,
            index_limit_bytes: u64::MAX,
            peak_index_bytes: 0,
            spare_bytes: None,
            revision_limits: watch::RevisionLimits::NONE,
            boot_id: None,
            reply_limits: Box::new(|| store::ReplyLimits::NONE),
            recorder: None,
        })
    }

    /// Marks the state as lost, because it ends before the log begins. No entry is applied to it and no snapshot is
    /// read from it until a snapshot replaces it. See [`replica::Replica::without_state`].
    #[must_use]
    pub fn without_state(mut self) -> Self {
        self.is_state_lost = true;
        self
    }

    /// Names the entries that the log had at the start and that were not known to be committed. A leader may replace them.
    /// The sessions that the new entries open are accepted, although they are within [`Config::sessions_since`].
    #[must_use]
    pub(crate) fn with_log_tail<'a>(mut self, entries: impl Iterator<Item = &'a Entry>) -> Self {
        self.log_tail = entries.map(|entry| (entry.index, entry.term)).collect();
        self
    }

    /// Builds replies only for the proposals of the process with this boot ID. See [`Store::answer_only`].
    #[must_use]
    pub(crate) fn answering_only(mut self, boot_id: BootId) -> Self {
        self.boot_id = Some(boot_id);
        self.store.answer_only(boot_id);
        self
    }

    /// Limits the replies to writes. `limits` is called before each batch. See [`Store::limit_replies`].
    #[must_use]
    pub fn limiting_replies(mut self, limits: impl Fn() -> store::ReplyLimits + Send + Sync + 'static) -> Self {
        self.reply_limits = Box::new(limits);
        self
    }

    pub(crate) fn limit_replies(&mut self, limits: store::ReplyLimits) {
        self.reply_limits = Box::new(move || limits);
    }

    /// Passes each applied batch to `recorder`, before it is published.
    #[must_use]
    pub fn archiving(mut self, recorder: impl io::Recorder + 'static) -> Self {
        self.recorder.insert(Box::new(recorder)).restart(&self.store);
        self
    }

    /// Whether the state that the log continues is lost, so that nothing can be applied.
    #[must_use]
    pub fn is_state_lost(&self) -> bool {
        self.is_state_lost
    }

    /// The state as last published.
    #[must_use]
    pub fn published(&self) -> Arc<Published<Snap<B>>> {
        Arc::clone(&self.published)
    }

    /// The last applied index.
    #[must_use]
    pub fn applied(&self) -> LogIndex {
        self.store.applied().0
    }

    /// All leases.
    #[must_use]
    pub fn leases(&self) -> Vec<LeaseRecord> {
        self.store.leases()
    }

    /// All members.
    #[must_use]
    pub fn members(&self) -> Arc<Members> {
        self.store.members()
    }

    /// Returns the backend, for its statistics.
    #[must_use]
    pub fn backend(&self) -> &B::Backend {
        &self.backend
    }

    /// Returns the size of the database for etcd's `dbSize`: the uncompressed size of the tables, but at most the highest
    /// logical size since the start or the latest defragmentation. etcd's file has that size, and its alerts rely on it.
    /// The tables exceed it only by deleted rows that need no operator and do not count towards the quota.
    #[must_use]
    pub fn database_bytes(&self) -> u64 {
        let tables = self.backend.disk_bytes() + self.published.rows.disk_usage().saved_bytes;
        tables.min(self.peak_bytes.load(Ordering::Relaxed).max(self.published.view.logical_bytes()))
    }

    /// Flushes after `bytes` of commands instead of [`FLUSH_BYTES`]. The log keeps unflushed commands in memory.
    pub fn flush_after(&mut self, bytes: u64) {
        // The log also keeps them on the disk, which may be small.
        let disk = self.published().rows.disk_usage();
        self.unflushed_bytes_max = disk.free_bytes.map_or(bytes, |_| bytes.min(disk.margin_bytes));
    }

    /// Frees an index of more than `bytes` before a snapshot is loaded. The turn then publishes an
    /// [unloaded](View::is_unloaded) state, and ends with [`Input::Restore`] still at the front of its inputs. The caller
    /// lets readers release the earlier states, and runs another turn.
    pub fn unload_above(&mut self, bytes: u64) {
        self.kept_index_bytes_max = bytes;
    }

    /// Returns the store, for invariant checks.
    #[must_use]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Whether a turn has work to do even without new inputs.
    #[must_use]
    pub fn has_work(&self) -> bool {
        self.compacting && !self.published.view.is_unloaded()
    }

    /// The latest time at which the next turn must run.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.watch_deadline().min(self.reclaim.deadline())
    }

    /// Processes all `inputs` at time `now` and appends the results to `effects`.
    ///
    /// # Errors
    /// The backend failed, a snapshot was not a valid state, or the cluster is too new for this build. The member must
    /// stop.
    pub fn run_turn(
        &mut self,
        now: Instant,
        inputs: &mut VecDeque<Input>,
        effects: &mut io::Effects<Snap<B>>,
    ) -> Result<(), OpenError> {
        self.run_inputs(now, inputs, effects)?;
        self.run_compaction(effects)
    }

    /// Runs a [turn](Applier::run_turn) without its slice of compaction, for a caller that schedules compaction itself.
    ///
    /// # Errors
    /// See [`Applier::run_turn`].
    pub fn run_inputs(
        &mut self,
        now: Instant,
        inputs: &mut VecDeque<Input>,
        effects: &mut io::Effects<Snap<B>>,
    ) -> Result<(), OpenError> {
        while let Some(input) = inputs.pop_front() {
            match input {
                Input::Apply(_) | Input::ReadSnapshot { .. } if self.is_state_lost => {}
                Input::Apply(entries) => {
                    self.measure_spare_memory();
                    let batch = self.form_batch(entries, inputs);
                    if self.must_withdraw_index(&batch) {
                        inputs.push_front(Input::Apply(batch));
                        self.withdraw_index(effects);
                        return Ok(());
                    }
                    self.apply(now, &batch, effects)?;
                    if self.spare_bytes.is_some() {
                        break;
                    }
                }
                Input::Restore { .. } if self.must_unload() => {
                    inputs.push_front(input);
                    self.unload(effects);
                    return Ok(());
                }
                Input::Restore { index, generation } => self.restore(now, index, generation, effects)?,
                Input::ReadSnapshot { snapshot, to } => self.read_snapshot(snapshot, to, effects),
                Input::ChunkRead { snapshot, rows, next } => self.chunk_read(snapshot, rows, next, effects),
                Input::DropSnapshot(snapshot) => {
                    self.outgoing.remove(&snapshot);
                }
                Input::WriteSnapshot { snapshot, sequence, rows, last } => {
                    self.write_snapshot(snapshot, sequence, &rows, last, effects)?;
                }
                Input::AbandonSnapshot(snapshot) => self.abandon_snapshot(snapshot)?,
                Input::PlanCompaction { kept_bytes, newest } => {
                    let revision = self.store.plan_compaction(&self.published.rows, kept_bytes, newest);
                    effects.driver.extend(revision.map(replica::io::Input::CompactionPlanned));
                }
                Input::Watch(input) => self.watch_before(now, input, inputs.front(), effects),
                Input::EventsRead { result, unserved } => {
                    self.watch_queue.push_history(result, unserved);
                    self.serve_watchers(now, effects);
                }
                Input::HubReturned(hub, outputs) => self.take_back_hub(now, hub, outputs, effects),
                Input::Verify => effects.verify = Some(self.backend.verify()),
                Input::Defragment => self.defragment(effects)?,
            }
        }
        if now >= self.watch_deadline() {
            self.serve_watchers(now, effects);
        }
        self.end_costly_transfers(effects);
        self.reclaim.advance(now);
        Ok(self.defragment_if_due(effects)?)
    }

    fn usage(&self) -> Usage {
        Usage {
            disk_bytes: self.backend.disk_bytes(),
            logical_bytes: space::live_bytes(&self.published.view),
            slack_bytes: self.backend.slack_bytes(),
            disk: self.published.rows.disk_usage(),
        }
    }

    fn defragment(&mut self, effects: &mut io::Effects<Snap<B>>) -> Result<(), BackendError> {
        let (job, usage) = (self.backend.defragment()?, self.usage());
        let peak_bytes = Arc::clone(&self.peak_bytes);
        let job = Box::new(move || job().inspect(|_| peak_bytes.store(0, Ordering::Relaxed)));
        effects.defragment = Some(self.reclaim.track(job, usage));
        Ok(())
    }

    /// Starts a defragmentation if deleted rows use much space. It waits for physical compaction, because the logical
    /// size shrinks before the rows are deleted.
    fn defragment_if_due(&mut self, effects: &mut io::Effects<Snap<B>>) -> Result<(), BackendError> {
        let is_due = !self.compacting && !self.is_state_lost && self.reclaim.is_check_due();
        let is_due = is_due && self.reclaim.check(self.usage());
        if is_due { self.defragment(effects) } else { Ok(()) }
    }

    fn apply(&mut self, now: Instant, entries: &[Entry], effects: &mut io::Effects<Snap<B>>) -> Result<(), OpenError> {
        let (floor, v2_index) = (self.published.view.compacted(), self.published.view.v2().index());
        self.store.limit_replies(self.batch_reply_limits());
        self.store.limit_deletes(self.delete_bytes_max);
        let mut batch = self.store.execute(entries, &self.published.rows);
        if let Some(reason) = batch.too_new {
            return Err(reason.into()); // Nothing is lost: the entries before that one are in the log, too.
        }
        self.backend.commit_batch(&batch)?;
        if batch.applied.is_restored {
            self.store.reload(&self.backend.snapshot(), &self.backends.readers())?;
        }
        if let Some(recorder) = &self.recorder {
            recorder.record(entries, &batch.applied);
        }
        if !self.log_tail.is_empty() {
            self.compare_with_log_tail(entries);
        }
        if !batch.sessions.is_empty() {
            self.sessions.lock().expect("no holder panics").apply(now, &batch.sessions);
        }
        if batch.applied.compacted > floor {
            self.keep_state_for_watchers();
        }
        self.publish(effects);
        self.compacting |= batch.applied.compacted > floor || self.store.is_sweeping();
        self.reclaim.v2_changed(v2_index, self.published.view.v2().index());
        effects.figures.add(&batch);
        self.publish_events(now, &mut batch, effects);
        batch.applied.restores.has_watchers = self.published.view.restore().is_staging() && self.has_watchers();
        let bytes = entries.iter().map(command_bytes).sum();
        self.unflushed.push_back((batch.applied.index, bytes));
        self.unflushed_bytes += bytes;
        // The batch is stored even if its flush cannot begin.
        let flushed = self.flush();
        effects.driver.push(replica::io::Input::Applied { applied: batch.applied, durable: self.backend.durable() });
        flushed?;
        Ok(())
    }

    /// Tells the sessions if a leader has replaced entries that the log had at the start.
    fn compare_with_log_tail(&mut self, entries: &[Entry]) {
        let is_replaced = |entry: &&Entry| self.log_tail.get(&entry.index).is_some_and(|term| *term != entry.term);
        if let Some(first) = entries.iter().find(is_replaced) {
            self.sessions.lock().expect("no holder panics").accept_from(first.index);
        }
        self.log_tail = self.log_tail.split_off(&self.applied().next());
    }

    fn publish(&mut self, effects: &mut io::Effects<Snap<B>>) {
        self.peak_bytes.fetch_max(self.published.view.logical_bytes(), Ordering::Relaxed);
        self.published = Arc::new(publish(&self.store, self.backend.snapshot(), &self.sessions));
        effects.published = Some(Arc::clone(&self.published));
    }

    /// Starts a flush if enough has been applied since the last durable index and no flush is running.
    fn flush(&mut self) -> Result<(), BackendError> {
        let (applied, durable) = (self.applied(), self.backend.durable());
        while let Some((_, bytes)) = self.unflushed.front().filter(|(index, _)| *index <= durable) {
            self.unflushed_bytes -= bytes;
            self.unflushed.pop_front();
        }
        let is_much =
            applied.0 - durable.0 >= self.config.flush_entries || self.unflushed_bytes > self.unflushed_bytes_max;
        if durable >= self.flushing && is_much {
            self.flushing = applied;
            self.backend.flush()?;
        }
        Ok(())
    }

    fn must_unload(&self) -> bool {
        !self.published.view.is_unloaded() && self.published.view.index_bytes() > self.kept_index_bytes_max
    }

    fn unload(&mut self, effects: &mut io::Effects<Snap<B>>) {
        self.store.unload();
        self.watch_queue.release_states();
        self.publish(effects);
    }

    fn restore(
        &mut self,
        now: Instant,
        index: LogIndex,
        generation: Generation,
        effects: &mut io::Effects<Snap<B>>,
    ) -> Result<(), OpenError> {
        self.outgoing.clear();
        (self.incoming, self.is_state_lost) = (None, false);
        self.backend = self.backends.open(generation, &store::applied_index)?;
        self.generation = generation;
        let Config { member, feature_level_max, .. } = self.config;
        let loaded = Store::load_as(member, feature_level_max, &self.backend.snapshot(), &self.backends.readers());
        self.store = loaded?;
        if let Some(boot_id) = self.boot_id {
            self.store.answer_only(boot_id);
        }
        if let Some(recorder) = &self.recorder {
            recorder.restart(&self.store);
        }
        // Users may have been deleted or changed meanwhile.
        self.sessions.lock().expect("no holder panics").apply(now, &[SessionChange::AllClosed]);
        assert_eq!(self.applied(), index, "a snapshot said to end at {index} ends at {}", self.applied());
        self.flushing = self.backend.durable();
        self.unflushed.clear();
        self.unflushed_bytes = 0;
        self.compacting = true;
        self.reclaim = Reclaim::default();
        self.publish(effects);
        self.backends.retain(generation)?;
        self.watch_queue.skip_batches();
        self.serve_watchers(now, effects);
        effects.driver.push(replica::io::Input::Restored {
            index,
            leases: self.store.leases(),
            hash: self.published.view.state_hash(),
            revision: self.published.view.revision(),
            alarms: self.published.view.alarms().collect(),
            alarmed_bytes: self.store.alarmed_bytes(),
            footprint: self.published.view.footprint(),
            members: self.store.members(),
            level: self.store.feature_level(),
            restores: self.published.view.restore_summary(),
        });
        Ok(())
    }

    /// Runs one slice of physical compaction, if any is due.
    ///
    /// # Errors
    /// The backend failed.
    pub fn run_compaction(&mut self, effects: &mut io::Effects<Snap<B>>) -> Result<(), OpenError> {
        if !self.has_work() {
            return Ok(());
        }
        let slice = self.store.compact_slice(&self.published.rows, self.config.slices.compaction_keys, None);
        if !slice.writes.is_empty() {
            effects.figures.compacted_rows += slice.writes.iter().filter(|write| write.value.is_none()).count() as u64;
            self.backend.commit(self.store.applied().0, &slice.writes)?;
            self.publish(effects);
        }
        if slice.finished {
            self.compacting = false;
            effects.compacted = Some(self.published.view.compacted());
            self.reclaim.compacted();
            self.defragment_if_due(effects)?;
        }
        self.measure_spare_memory();
        Ok(())
    }
}

fn command_bytes(entry: &Entry) -> u64 {
    match &entry.payload {
        Payload::Command(command) => command.len() as u64,
        Payload::Empty | Payload::Config(_) => 0,
    }
}

fn publish<S>(store: &Store, rows: S, sessions: &Arc<Mutex<Sessions>>) -> Published<S> {
    let sessions = Arc::clone(sessions);
    Published { view: store.view(), rows, applied: store.applied().0, hash: store.hash(), sessions }
}
