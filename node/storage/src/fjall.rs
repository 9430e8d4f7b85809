//! The backend: a log-structured merge tree in fjall's format, whose tables are always a prefix of the committed batches.
//!
//! fjall's own tree syncs while holding the lock that every read takes, keeps all rows written since the oldest
//! snapshot in memory, and stops flushing during defragmentation. This module therefore uses only fjall's tables
//! (lsm-tree), and uses fjall itself to create and open the directory. It decides on its own which tables exist and
//! when they are written and merged.
//!
//! The backend meets the crash contract as follows:
//! - Memtables take whole batches, are frozen between batches, and are flushed in order. Each becomes a set of synced
//!   tables that one synced manifest lists. A power loss therefore leaves the state at the end of some memtable.
//! - fjall's journal is **never written**. Replaying it is the only way that any other state could arise, because the
//!   journal does not record which parts were durable, and on damage the replay may stop, fail or silently continue.
//!   Quorate's log is replayed instead, which also avoids writing every value twice.
//! - An empty journal *file* must exist, because fjall does not look for the highest sequence number without it. The
//!   file is emptied or recreated before every open.
//! - fjall stores a manifest's checksum but never verifies it. It would accept a damaged manifest and delete the tables
//!   that the manifest does not list. Every open therefore verifies the checksum first, as does [`Backend::verify`].
//! - A process that was killed may have left files unsynced, so every open first syncs all files.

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
    /// The maximum size of a memtable in bytes. Larger memtables make merges rewrite each row less often, but use more
    /// memory and lengthen the log replay at startup. Memtables therefore stay smaller while the tables hold little
    /// data.
    pub memtable_bytes: u64,
    /// The size of the block cache in bytes.
    pub cache_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { memtable_bytes: 32 << 20, cache_bytes: 32 << 20 }
    }
}

impl Options {
    /// Returns the options for `member`. The memtable size varies by member, because members apply the same rows and
    /// would otherwise all flush and compact at the same time.
    #[must_use]
    pub fn of(member: NodeId) -> Self {
        const SPREAD_BYTES: u64 = 16 << 20;
        let mut options = Self::default();
        options.memtable_bytes += Rng::new(member.0).below(SPREAD_BYTES);
        options
    }
}

/// A memtable is flushed once the tables are at most this many times its size.
const TABLES_PER_MEMTABLE: u64 = 8;
/// A memtable is not flushed for its size before it reaches the maximum size divided by this number.
const MEMTABLE_PART_MIN: u64 = 4;

/// A bulk load writes one table for this many bytes of rows.
const FILL_BYTES: usize = 16 << 20;

/// The generations in one directory, `<data-dir>/member/kv`.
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

/// An open generation. The module documentation explains how it meets the crash contract.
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
    /// Starts flushing the memtable in the background.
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
        // Report a failed flush now. Otherwise the member could exit days later for an error long since resolved.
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

    /// Flushes the memtable, then merges all tables until each row is stored once.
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
    /// Terminates the process. If the cause is damage, records it first, because the next process would fail in the
    /// same way.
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
