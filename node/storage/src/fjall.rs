//! The backend: a log-structured merge tree in fjall's format, whose tables are always a prefix of the committed batches.
//!
//! fjall's own tree syncs under the lock that each read takes, keeps all rows in memory that were written since the
//! oldest snapshot, and stops flushes while it is defragmented. So only its tables are used (lsm-tree), and fjall to
//! create and open the folder. Which tables there are, and when they are written and merged, is decided here.
//!
//! How the crash contract is kept:
//! - Memtables take whole batches, are frozen between batches, and are written out one after the other. Each becomes
//!   synced tables that one synced manifest lists. A power cut therefore leaves the state at the end of some memtable.
//! - fjall's journal is **not written at all**. Only replaying it could leave any other state: the journal does not
//!   record what of it was durable, and at damage the replay may stop, fail or continue silently. Our log is replayed
//!   instead. That also saves writing every value twice.
//! - The journal *file* must exist, though empty: without it fjall does not look for the highest sequence number. So it
//!   is emptied, or put back, before every open.
//! - fjall stores the checksum of a manifest, and never compares it: it takes a damaged manifest for the state, and
//!   deletes tables that the manifest does not list. So every open compares the checksum first, and so does
//!   [`Backend::verify`].
//! - The files that an open finds may not have been synced by a process that was killed. So all of them are synced
//!   first.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};

use lsm_tree::{InternalValue, Table, ValueType};
use quorate_core::parallel::Parallel;
use quorate_core::rng::Rng;
use quorate_core::rows::{ROW_KEY_BYTES_MAX, RowWrite, Rows};
use quorate_core::{Blob, Generation, LogIndex, NodeId};
use quorate_member::backend::{Backend, BackendError, Backends, Defragmentation, Filling, Verification};

use self::damage::failed;
use self::memtable::Memtable;
use self::open::{clean, open, remove, sync_tree};
use self::tables::LAST;
use self::tree::{Tree, View, Workers};
use crate::file_disk::sync_dir;
use crate::parallel::Threads;

mod compaction;
mod damage;
mod files;
mod memtable;
mod merge;
mod open;
mod tables;
#[cfg(test)]
mod tests;
mod tree;

/// Memory and disk use of one generation.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The largest memtable. The larger they are, the less often merges rewrite each row; and the more memory they take, and
    /// the more of the log is replayed at the start. So they are smaller while there is little in tables.
    pub memtable_bytes: u64,
    /// Blocks of tables kept in memory.
    pub cache_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { memtable_bytes: 32 << 20, cache_bytes: 32 << 20 }
    }
}

impl Options {
    /// For the backend of `member`. Members apply the same rows: if their memtables had the same size, all would write
    /// them out and compact at the same moment.
    #[must_use]
    pub fn of(member: NodeId) -> Self {
        const SPREAD_BYTES: u64 = 16 << 20;
        let mut options = Self::default();
        options.memtable_bytes += Rng::new(member.0).below(SPREAD_BYTES);
        options
    }
}

/// A memtable is written out once the tables are at most so many times as large as it is...
const TABLES_PER_MEMTABLE: u64 = 8;
/// ...but not before it has this part of its largest size.
const MEMTABLE_PART_MIN: u64 = 4;

/// Filling makes one table of so many bytes of rows.
const FILL_BYTES: usize = 16 << 20;

/// The generations in one folder, `<data-dir>/member/kv`.
#[derive(Debug)]
pub struct FjallBackends {
    folder: PathBuf,
    options: Options,
    /// Open generations, and snapshots of them that readers still hold.
    open: Vec<(Generation, Weak<Tree>)>,
}

impl FjallBackends {
    /// The generations in `folder`, which is created if it does not exist.
    ///
    /// # Errors
    /// It cannot be created.
    pub fn new(folder: &Path, options: Options) -> Result<Self, BackendError> {
        fs::create_dir_all(folder).map_err(failed)?;
        sync_dir(folder.parent().unwrap_or(folder)).map_err(failed)?;
        Ok(Self { folder: folder.to_owned(), options, open: Vec::new() })
    }

    fn path(&self, generation: Generation) -> PathBuf {
        self.folder.join(generation.to_string())
    }
}

impl Backends for FjallBackends {
    type Backend = FjallBackend;
    type Filling = FjallFilling;

    fn open(
        &mut self,
        generation: Generation,
        applied: &dyn Fn(&dyn Rows) -> LogIndex,
    ) -> Result<FjallBackend, BackendError> {
        let path = self.path(generation);
        self.open.retain(|(_, tree)| tree.strong_count() > 0);
        if self.open.iter().any(|(other, _)| *other == generation) {
            return Err(BackendError::Failed(format!("backend: {} is still in use", path.display())));
        }
        if !path.is_dir() {
            self.fill(generation)?.finish()?;
        }
        if let Some(why) = damage::noted(&path, damage::DAMAGED) {
            return Err(BackendError::Damaged(format!("backend: {} is marked as damaged: {why}", path.display())));
        }
        clean(&path).map_err(failed)?;
        damage::check_manifests(&path)?;
        sync_tree(&path).map_err(failed)?;
        sync_dir(&self.folder).map_err(failed)?;
        let tree = Arc::new(open(&path, self.options)?);
        tree.check_suspect()?;
        self.open.push((generation, Arc::downgrade(&tree)));
        let found = applied(&FjallSnapshot { pinned: Arc::default(), tree: Arc::clone(&tree) });
        tree.set_durable(found);
        Ok(FjallBackend {
            _workers: tree.start()?,
            tree,
            memtable: Memtable::default(),
            memtable_bytes: self.options.memtable_bytes,
            applied: found,
            latest: Arc::default(),
        })
    }

    fn fill(&mut self, generation: Generation) -> Result<FjallFilling, BackendError> {
        let target = self.path(generation);
        let path = self.folder.join(format!("{generation}.filling"));
        for old in [&target, &path] {
            if old.is_dir() {
                remove(old).map_err(failed)?;
            }
        }
        let tree = open(&path, self.options)?;
        Ok(FjallFilling { tree, path, target, rows: Vec::new(), bytes: 0, tables: Vec::new() })
    }

    fn retain(&mut self, generation: Generation) -> Result<(), BackendError> {
        for entry in fs::read_dir(&self.folder).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            if path == self.path(generation) {
                continue;
            }
            let tree = self.open.iter().find(|(other, _)| path == self.path(*other)).and_then(|(_, it)| it.upgrade());
            match tree {
                Some(tree) => tree.folder.doomed.store(true, Ordering::Relaxed),
                None => remove(&path).map_err(failed)?,
            }
        }
        Ok(())
    }

    fn readers(&self) -> impl Parallel {
        Threads
    }
}

/// One generation, open. See the module for how it keeps its promises.
pub struct FjallBackend {
    _workers: Workers,
    tree: Arc<Tree>,
    /// What was committed since the last one was frozen.
    memtable: Memtable,
    memtable_bytes: u64,
    /// The last batch committed.
    applied: LogIndex,
    /// Shared by all snapshots since the last commit, which pins them.
    latest: Pinned,
}

/// The view that snapshots keep. Unset as long as nothing was committed since they were taken: then they read the tree's
/// newest view, so that they do not keep tables that were replaced.
type Pinned = Arc<OnceLock<Arc<View>>>;

impl std::fmt::Debug for FjallBackend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FjallBackend").field("folder", &self.tree.folder).field("applied", &self.applied).finish()
    }
}

impl FjallBackend {
    /// Has the memtable written out in the background.
    fn freeze(&mut self) -> Result<(), BackendError> {
        self.tree.check()?;
        if self.memtable.is_empty() {
            Ok(())
        } else {
            self.tree.freeze(std::mem::take(&mut self.memtable), self.applied)
        }
    }
}

impl Backend for FjallBackend {
    type Snapshot = FjallSnapshot;

    fn snapshot(&self) -> FjallSnapshot {
        FjallSnapshot { pinned: Arc::clone(&self.latest), tree: Arc::clone(&self.tree) }
    }

    fn commit(&mut self, applied: LogIndex, writes: &[RowWrite]) -> Result<(), BackendError> {
        assert!(applied >= self.applied, "applied {applied} after {}", self.applied);
        // The next flush may be days away: the member would end for a disk that has long had room again.
        self.tree.check()?;
        if writes.is_empty() {
            return Ok(());
        }
        for RowWrite { key, .. } in writes {
            assert!(key.len() <= ROW_KEY_BYTES_MAX, "row key of {} bytes", key.len());
        }
        self.memtable.write(writes);
        self.tree.commits.fetch_add(1, Ordering::Relaxed);
        self.applied = applied;
        let earlier = std::mem::take(&mut self.latest);
        self.tree.publish(|view| {
            let _ = earlier.set(Arc::clone(view)); // It was not set: only this does it, once.
            View { memtable: self.memtable.clone(), frozen: view.frozen.clone(), tables: Arc::clone(&view.tables) }
        });
        let enough = self.tree.disk_bytes() / TABLES_PER_MEMTABLE;
        let enough = enough.clamp(self.memtable_bytes / MEMTABLE_PART_MIN, self.memtable_bytes);
        if self.memtable.bytes() >= enough { self.freeze() } else { Ok(()) }
    }

    fn durable(&self) -> LogIndex {
        self.tree.durable()
    }

    fn flush(&mut self) -> Result<(), BackendError> {
        self.freeze()
    }

    fn disk_bytes(&self) -> u64 {
        self.tree.disk_bytes()
    }

    fn verify(&self) -> Verification {
        let tree = Arc::clone(&self.tree);
        Box::new(move || tree.verify(damage::PAUSE))
    }

    /// Has the memtable written out; then all tables are merged until each row is there once.
    fn defragment(&mut self) -> Result<Defragmentation, BackendError> {
        self.freeze()?;
        let (tree, frozen) = (Arc::clone(&self.tree), self.tree.frozen_count());
        Ok(Box::new(move || {
            tree.wait_flushed(frozen)?;
            tree.defragment()?;
            Ok(tree.disk_bytes())
        }))
    }
}

/// The rows of a [`FjallBackend`] at one moment. Reading stops the process if the disk fails: see [`Rows`].
#[derive(Clone)]
pub struct FjallSnapshot {
    pinned: Pinned,
    tree: Arc<Tree>,
}

impl std::fmt::Debug for FjallSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FjallSnapshot").field(&self.tree.folder).finish()
    }
}

impl Rows for FjallSnapshot {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.tree.view(&self.pinned).get(key).unwrap_or_else(|error| self.unreadable(&error))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        if from >= to {
            return;
        }
        let view = self.tree.view(&self.pinned);
        for row in view.rows(from, to).unwrap_or_else(|error| self.unreadable(&error)) {
            let row = row.unwrap_or_else(|error| self.unreadable(&error));
            if !row.is_tombstone() && visit(&row.key.user_key, Blob(row.value.into())).is_break() {
                return;
            }
        }
    }

    fn divide(&self, from: &[u8], to: &[u8]) -> Vec<Blob> {
        self.tree.view(&self.pinned).tables.bounds(from, to)
    }
}

impl FjallSnapshot {
    /// Ends the process. Damage would end the next process, too, so it is noted for it.
    fn unreadable(&self, error: &lsm_tree::Error) -> ! {
        damage::note_fatal(&self.tree.folder.path, error);
        panic!("the backend cannot be read: {error}")
    }
}

/// A generation that is being filled, under another name until it is complete.
pub struct FjallFilling {
    tree: Tree,
    path: PathBuf,
    target: PathBuf,
    /// Rows for the next table.
    rows: Vec<InternalValue>,
    bytes: usize,
    tables: Vec<Arc<Table>>,
}

impl std::fmt::Debug for FjallFilling {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FjallFilling").field(&self.path).finish()
    }
}

impl FjallFilling {
    fn write_table(&mut self) -> Result<(), BackendError> {
        self.bytes = 0;
        let tables = self.tree.write(self.rows.drain(..).map(Ok), LAST).map_err(failed)?;
        self.tables.extend(tables.into_iter().flatten());
        Ok(())
    }
}

impl Filling for FjallFilling {
    fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), BackendError> {
        assert!(key.len() <= ROW_KEY_BYTES_MAX, "row key of {} bytes", key.len());
        self.bytes += key.len() + value.len();
        self.rows.push(InternalValue::from_components(key, value, 0, ValueType::Value));
        if self.bytes >= FILL_BYTES { self.write_table() } else { Ok(()) }
    }

    fn finish(mut self) -> Result<(), BackendError> {
        self.write_table()?;
        let Self { tree, path, target, tables, .. } = self;
        tree.install(&[], tables, LAST, |_| ()).map_err(failed)?;
        drop(tree);
        sync_tree(&path).map_err(failed)?;
        fs::rename(&path, &target).map_err(failed)?;
        sync_dir(target.parent().expect("generations are in a folder")).map_err(failed)
    }
}
