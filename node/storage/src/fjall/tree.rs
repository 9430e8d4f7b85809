//! An open generation: its memtables, its tables, and the threads that flush and merge them.
//!
//! Readers use an immutable [`View`]. A commit, a flush or a compaction replaces the view with a new one, so readers
//! never wait for them. Any necessary sync happens before the replacement.

use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, RwLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use lsm_tree::{InternalValue, Table, ValueType};
use quorate_core::{Blob, LogIndex};
use quorate_member::backend::BackendError;
use quorate_system::priority;

use super::compaction::{self, Defragmentation, Policy};
use super::damage::{self, failed};
use super::files::{Files, Manifest, TableWriter};
use super::memtable::{Memtable, hash};
use super::merge::Merge;
use super::open::{Folder, free_space};
use super::tables::Tables;
use crate::file_disk::free_gradually;

/// Commits wait while this many memtables are waiting to be flushed.
const FROZEN_MAX: usize = 3;
/// Flushes wait while level 0 has this many runs, because every read must check each run.
const RUNS_MAX: usize = 64;
/// How often a thread that writes many rows looks whether it should stop.
const ROWS_BETWEEN_CHECKS: usize = 1024;
/// The interval between checks for replaced tables that no longer have readers.
const REPLACED_INTERVAL: Duration = Duration::from_millis(100);

/// The longest pause between two pieces of a table.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// All rows at one moment, the newest first.
#[derive(Clone)]
pub(super) struct View {
    pub(super) memtable: Memtable,
    /// Memtables that are being written out, newest first.
    pub(super) frozen: Vec<Arc<Frozen>>,
    pub(super) tables: Arc<Tables>,
}

/// A memtable that does not change any more.
pub(super) struct Frozen {
    pub(super) memtable: Memtable,
    /// The last batch in it.
    pub(super) applied: LogIndex,
}

impl View {
    /// The value under `key`.
    pub(super) fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<Blob>> {
        let hash = hash(key);
        let memtables = std::iter::once(&self.memtable).chain(self.frozen.iter().map(|frozen| &frozen.memtable));
        if let Some(value) = memtables.into_iter().find_map(|memtable| memtable.get(key, hash)) {
            return Ok(value);
        }
        Ok(self.tables.get(key, hash)?.filter(|row| !row.is_tombstone()).map(|row| Blob(row.value.into())))
    }

    /// The rows in `from..to`. Removed ones are among them.
    pub(super) fn rows<'a>(&'a self, from: &'a [u8], to: &'a [u8]) -> lsm_tree::Result<Merge<'a>> {
        let frozen = self.frozen.iter().flat_map(|frozen| frozen.memtable.sources(from, Some(to), 0));
        let memtables = self.memtable.sources(from, Some(to), 0).chain(frozen);
        Merge::new(memtables.chain(self.tables.sources(from, to)))
    }
}

/// The shared state of an open generation.
pub(super) struct Tree {
    /// Locked for as long as it takes to copy a few pointers.
    view: RwLock<Arc<View>>,
    files: Files,
    /// Locked while a change of the tables is synced. Only its holder changes them.
    pub(super) manifest: Mutex<Manifest>,
    policy: Policy,
    durable: AtomicU64,
    /// How many batches were committed.
    pub(super) commits: AtomicU64,
    state: Mutex<State>,
    /// Signaled when `state` or the view changes.
    changed: Condvar,
    pub(super) folder: Folder,
}

#[derive(Default)]
struct State {
    is_closing: bool,
    /// The error that stopped a background thread.
    failure: Option<String>,
    /// Memtables that were frozen, and how many of them are in tables.
    frozen: u64,
    flushed: u64,
    /// Defragmentations that were asked for, and how many of them are done.
    asked: u64,
    done: u64,
    /// Merges stop in the middle.
    #[cfg(test)]
    is_held: bool,
}

/// When the last piece of a table was written, and how many batches were committed before.
struct Pace {
    begun: Instant,
    commits: u64,
}

/// The threads of a tree. Dropping them stops them.
pub(super) struct Workers {
    tree: Arc<Tree>,
    threads: Vec<JoinHandle<()>>,
}

impl Tree {
    pub(super) fn new(tables: Tables, files: Files, manifest: Manifest, policy: Policy, folder: Folder) -> Self {
        let view = View { memtable: Memtable::default(), frozen: Vec::new(), tables: Arc::new(tables) };
        Self {
            view: RwLock::new(Arc::new(view)),
            files,
            manifest: Mutex::new(manifest),
            policy,
            durable: AtomicU64::new(0),
            commits: AtomicU64::new(0),
            state: Mutex::default(),
            changed: Condvar::new(),
            folder,
        }
    }

    /// Starts the threads that write memtables out and merge tables.
    pub(super) fn start(self: &Arc<Self>) -> Result<Workers, BackendError> {
        let mut workers = Workers { tree: Arc::clone(self), threads: Vec::new() };
        for (name, work) in [("quorate-flush", Self::flush as fn(&Self) -> _), ("quorate-compact", Self::compact)] {
            let tree = Arc::clone(self);
            let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
                if let Err(error) = work(&tree) {
                    tree.change(|state| state.failure = Some(error.to_string()));
                }
            });
            workers.threads.push(thread.map_err(failed)?);
        }
        Ok(workers)
    }

    /// Returns a view of all committed rows, or the view in `pinned` if the reader has already been pinned to an older
    /// one.
    pub(super) fn view(&self, pinned: &OnceLock<Arc<View>>) -> Arc<View> {
        if let Some(view) = pinned.get() {
            return Arc::clone(view);
        }
        let current = self.view.read().expect("no holder panics");
        // It is pinned before the next one is published.
        Arc::clone(pinned.get().unwrap_or(&current))
    }

    pub(super) fn latest(&self) -> Arc<View> {
        Arc::clone(&self.view.read().expect("no holder panics"))
    }

    pub(super) fn publish(&self, next: impl FnOnce(&Arc<View>) -> View) {
        let mut view = self.view.write().expect("no holder panics");
        let next = Arc::new(next(&view));
        let old = std::mem::replace(&mut *view, next);
        drop(view);
        drop(old); // may free much
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    /// Waits until `ready` finds something. `None` if the tree is being closed, or a thread has failed.
    fn wait<T>(&self, mut ready: impl FnMut(&View, &mut State) -> Option<T>) -> Option<T> {
        let mut state = self.state();
        loop {
            if state.is_closing || state.failure.is_some() {
                return None;
            }
            if let Some(found) = ready(&self.latest(), &mut state) {
                return Some(found);
            }
            state = self.changed.wait(state).expect("no holder panics");
        }
    }

    /// The last batch that is in synced tables.
    pub(super) fn durable(&self) -> LogIndex {
        LogIndex(self.durable.load(Ordering::Acquire))
    }

    pub(super) fn set_durable(&self, applied: LogIndex) {
        self.durable.store(applied.0, Ordering::Release);
    }

    /// Queues `memtable`, which holds the batches up to `applied`, for flushing. Waits if flushes lag behind commits.
    pub(super) fn freeze(&self, memtable: Memtable, applied: LogIndex) -> Result<(), BackendError> {
        let has_room = self.wait(|view, _| (view.frozen.len() < FROZEN_MAX).then_some(()));
        if has_room.is_none() {
            self.check()?;
        }
        let frozen = Arc::new(Frozen { memtable, applied });
        self.publish(|view| View {
            memtable: Memtable::default(),
            frozen: std::iter::once(frozen).chain(view.frozen.iter().cloned()).collect(),
            tables: Arc::clone(&view.tables),
        });
        self.change(|state| state.frozen += 1);
        Ok(())
    }

    /// How many memtables were frozen so far.
    pub(super) fn frozen_count(&self) -> u64 {
        self.state().frozen
    }

    /// Writes memtables out, the oldest first.
    fn flush(&self) -> lsm_tree::Result<()> {
        let seqnos = self.latest().tables.iter().map(|table| table.get_highest_seqno()).max();
        let mut seqno = seqnos.unwrap_or(0);
        while let Some(frozen) = self.wait(|view, _| {
            let is_next = view.tables.runs(0).len() < RUNS_MAX;
            view.frozen.last().filter(|_| is_next).cloned()
        }) {
            seqno += 1;
            let rows = Merge::new(frozen.memtable.sources(&[], None, seqno))?;
            let Some(tables) = self.write(rows, 0)? else { return Ok(()) };
            self.install(&[], tables, 0, |frozen| drop(frozen.pop()))?;
            self.set_durable(frozen.applied);
            self.change(|state| state.flushed += 1);
        }
        Ok(())
    }

    /// Writes `rows` into tables for `level`. `None` if the tree is being closed.
    pub(super) fn write(
        &self,
        rows: impl Iterator<Item = lsm_tree::Result<InternalValue>>,
        level: usize,
    ) -> lsm_tree::Result<Option<Vec<Arc<Table>>>> {
        let mut writer = TableWriter::new(&self.files, level);
        let mut pace = self.pace();
        for (count, row) in rows.enumerate() {
            if count % ROWS_BETWEEN_CHECKS == 0 {
                let state = self.state();
                #[cfg(test)]
                let state = self
                    .changed
                    .wait_while(state, |state| state.is_held && level > 0 && !state.is_closing)
                    .expect("no holder panics");
                if state.is_closing {
                    return Ok(None);
                }
            }
            if writer.write(row?)? {
                self.give_way(&mut pace);
            }
        }
        writer.finish().map(Some)
    }

    fn pace(&self) -> Pace {
        Pace { begun: Instant::now(), commits: self.commits.load(Ordering::Relaxed) }
    }

    /// Pauses for as long as the last piece of a table took to write or free, if there were commits in the meantime,
    /// because commits need the same disk and processors. Does not pause if commits would soon have to wait for tables.
    fn give_way(&self, pace: &mut Pace) {
        let (time, commits) = (pace.begun.elapsed(), self.commits.load(Ordering::Relaxed));
        let view = self.latest();
        let is_urgent = view.frozen.len() > 1 || view.tables.runs(0).len() > RUNS_MAX / 2;
        if commits != pace.commits && !is_urgent {
            let state = self.state();
            drop(self.changed.wait_timeout_while(state, time.min(PAUSE_MAX), |state| !state.is_closing));
        }
        *pace = Pace { begun: Instant::now(), commits };
    }

    /// Puts `added` in `level` in the place of `removed`.
    pub(super) fn install(
        &self,
        removed: &[Arc<Table>],
        added: Vec<Arc<Table>>,
        level: usize,
        written: impl FnOnce(&mut Vec<Arc<Frozen>>),
    ) -> lsm_tree::Result<()> {
        let mut manifest = self.manifest.lock().expect("no holder panics");
        let tables = Arc::new(self.latest().tables.replace(removed, added, level));
        manifest.write(&tables)?;
        self.publish(|view| {
            let mut next = View::clone(view);
            written(&mut next.frozen);
            next.tables = tables;
            next
        });
        Ok(())
    }

    /// Merges tables, and deletes those that nobody needs any more.
    fn compact(&self) -> lsm_tree::Result<()> {
        priority::give_way_to_clients();
        let mut replaced = Vec::new();
        let mut job: Option<(u64, Defragmentation)> = None;
        loop {
            self.delete(&mut replaced);
            let mut state = self.state();
            if state.is_closing || state.failure.is_some() {
                return Ok(());
            }
            if job.is_none() && state.asked > state.done {
                job = Some((state.asked, Defragmentation::default()));
            }
            let tables = Arc::clone(&self.latest().tables);
            let mut merge = self.policy.level_0(&tables);
            if merge.is_none()
                && let Some((asked, defragmentation)) = &mut job
            {
                merge = defragmentation.next(self.policy, &tables);
                if merge.is_none() {
                    state.done = *asked;
                    job = None;
                    self.changed.notify_all();
                }
            }
            let Some(merge) = merge.or_else(|| self.policy.levels(&tables)) else {
                drop(tables);
                // Poll, because readers do not signal when they are done.
                let timeout = if replaced.is_empty() { Duration::MAX } else { REPLACED_INTERVAL };
                drop(self.changed.wait_timeout(state, timeout).expect("no holder panics"));
                continue;
            };
            drop((state, tables));
            let removed = merge.tables();
            if merge.is_move() {
                self.install(&removed, removed.clone(), merge.level, |_| ())?;
                continue;
            }
            let Some(tables) = self.merge(&merge)? else { return Ok(()) };
            self.install(&removed, tables, merge.level, |_| ())?;
            self.change(|_| ()); // Level 0 may have room for the next memtable.
            replaced.extend(removed);
        }
    }

    /// Writes the rows of `merge` into new tables. `None` if the tree is being closed.
    fn merge(&self, merge: &compaction::Merge) -> lsm_tree::Result<Option<Vec<Arc<Table>>>> {
        let mut sources = Vec::new();
        for run in &merge.runs {
            sources.push(run_rows(run));
        }
        let rows = Merge::new(sources)?.filter_map(|row| match row {
            Ok(row) if merge.is_last && row.is_tombstone() => None,
            Ok(mut row) => {
                if merge.is_last {
                    row.key.seqno = 0;
                }
                debug_assert!(row.key.value_type != ValueType::Indirection, "values are not stored apart");
                Some(Ok(row))
            }
            Err(error) => Some(Err(error)),
        });
        self.write(rows, merge.level)
    }

    /// Deletes the files of those of `replaced` that nobody reads any more.
    fn delete(&self, replaced: &mut Vec<Arc<Table>>) {
        let mut pace = self.pace();
        for table in replaced.extract_if(.., |table| Arc::strong_count(table) == 1) {
            let file = File::options().write(true).open(&*table.path);
            table.is_deleted.store(true, Ordering::Release);
            drop(table); // That removes its file's name.
            if let Some(file) = file.ok().filter(|_| !self.state().is_closing) {
                free_gradually(file, || self.give_way(&mut pace));
            }
        }
    }

    /// Merges all tables until each row is there once. Returns at once if the tree is being closed.
    pub(super) fn defragment(&self) -> Result<(), BackendError> {
        let mut number = 0;
        self.change(|state| {
            state.asked += 1;
            number = state.asked;
        });
        match self.wait(|_, state| (state.done >= number).then_some(())) {
            Some(()) => Ok(()),
            None => self.check(),
        }
    }

    /// Pauses or resumes running merges.
    #[cfg(test)]
    pub(super) fn hold_merges(&self, is_held: bool) {
        self.change(|state| state.is_held = is_held);
    }

    /// Whether everything that was asked for has been defragmented.
    #[cfg(test)]
    pub(super) fn is_defragmented(&self) -> bool {
        let state = self.state();
        state.done == state.asked
    }

    /// Waits until the first `count` memtables are in tables, or the tree is closing. [`Tree::durable`] cannot show
    /// this, because a compaction commits its batches at an index that may already be durable.
    pub(super) fn wait_flushed(&self, count: u64) -> Result<(), BackendError> {
        match self.wait(|_, state| (state.flushed >= count).then_some(())) {
            Some(()) => Ok(()),
            None => self.check(),
        }
    }

    /// The approximate size of the tables on disk, excluding replaced tables that still have readers.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.latest().tables.bytes()
    }

    /// Fails if one of the threads has failed. If a damaged table was the reason, the next process would fail in the
    /// same way. So that is noted, and the next process reads the whole generation before it uses it.
    pub(super) fn check(&self) -> Result<(), BackendError> {
        let Some(why) = self.state().failure.clone() else { return Ok(()) };
        if let Err(BackendError::Damaged(why)) = self.verify(Duration::ZERO) {
            damage::suspect(&self.folder.path, &why);
            return Err(BackendError::Damaged(why));
        }
        Err(BackendError::Failed(format!("backend: {why}{}", free_space(&self.folder.path))))
    }

    /// Reads all of a generation that is marked as suspect, and removes the mark if nothing is wrong.
    pub(super) fn check_suspect(&self) -> Result<(), BackendError> {
        let Some(why) = damage::noted(&self.folder.path, damage::SUSPECT) else { return Ok(()) };
        self.verify(Duration::ZERO)?;
        damage::clear(&self.folder.path).map_err(failed)?;
        tracing::warn!(reason = why, "the applied state was suspected to be damaged, but passed verification");
        Ok(())
    }

    /// Compares everything on disk with what was written; sleeps for `pause` after each piece.
    pub(super) fn verify(&self, pause: Duration) -> Result<(), BackendError> {
        damage::check_manifests(&self.folder.path)?;
        let ids: Vec<_> = self.latest().tables.iter().map(|table| table.id()).collect();
        for id in ids {
            // One that was replaced meanwhile was read for that, and its blocks were found sound.
            let table = self.latest().tables.iter().find(|table| table.id() == id).cloned();
            table.map_or(Ok(()), |table| damage::check_table(&table, pause))?;
        }
        Ok(())
    }
}

/// All rows of a run, read past the cache.
fn run_rows(run: &[Arc<Table>]) -> super::merge::Source<'_> {
    Box::new(run.iter().flat_map(|table| {
        let (rows, error) = match table.scan() {
            Ok(rows) => (Some(rows), None),
            Err(error) => (None, Some(Err(error))),
        };
        rows.into_iter().flatten().chain(error)
    }))
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.tree.change(|state| state.is_closing = true);
        for thread in self.threads.drain(..) {
            let _ = thread.join(); // A panic has ended the process.
        }
    }
}
