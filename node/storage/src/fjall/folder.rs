//! Prepares, opens and removes the directory of a generation.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use fjall::{AbstractTree as _, Database, KeyspaceCreateOptions};
use lsm_tree::Table;
use quorate_system::fd_limits;

use super::compaction::Policy;
use super::damage::failed;
use super::files::{Files, Manifest};
use super::tables::{Run, Tables};
use super::tree::Tree;
use super::{BackendError, Options};
use crate::file_disk::{free_in_background, sync_dir};

const KEYSPACE: &str = "rows";

#[derive(Debug)]
pub(super) struct Folder {
    pub(super) path: PathBuf,
    /// Remove it once the last reader has gone.
    pub(super) doomed: AtomicBool,
}

impl Drop for Folder {
    fn drop(&mut self) {
        if *self.doomed.get_mut() {
            // The next `retain` removes any leftovers.
            let _ = remove(&self.path);
        }
    }
}

/// Removes a generation that nobody reads, now or after a power loss.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    let tables = hold_tables(path);
    fs::remove_dir_all(path)?;
    free_in_background(tables);
    Ok(())
}

/// Opens the tables of a generation, as far as that works. Removing an open file takes no time; freeing its space may take a
/// second for each gigabyte.
fn hold_tables(path: &Path) -> Vec<File> {
    let entries = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let tables = entries(path.join("keyspaces")).flat_map(|keyspace| entries(keyspace.join("tables")));
    tables.flat_map(|table| File::options().write(true).open(table)).take(fd_limits::budget().removed_tables).collect()
}

/// Opens or creates the database at `path`. Only this step uses fjall itself, which finds the tables and removes files
/// that belong to none. Afterwards this backend manages the tables.
pub(super) fn open(path: &Path, options: Options) -> Result<Tree, BackendError> {
    let found = hold_tables(path); // An interrupted merge leaves gigabytes.
    let database = Database::builder(path)
        // fjall's workers would flush and merge on their own schedule.
        .worker_threads_unchecked(0)
        .cache_size(options.cache_bytes)
        .max_cached_files(Some(fd_limits::budget().tables))
        .manual_journal_persist(true)
        .open()
        .map_err(failed)?;
    let keyspace = database
        .keyspace(KEYSPACE, || KeyspaceCreateOptions::default().manual_journal_persist(true))
        .map_err(failed)?;
    free_in_background(found);
    let (config, version) = (keyspace.tree.tree_config(), keyspace.tree.current_version());
    let run = |tables: &[Table]| tables.iter().cloned().map(Arc::new).collect::<Run>();
    let tables = Tables::found(version.iter_levels().map(|runs| runs.iter().map(|it| run(it)).collect()).collect());
    let files = Files {
        folder: config.path.clone(),
        tree: keyspace.tree.id(),
        cache: Arc::clone(&config.cache),
        descriptors: config.descriptor_table.clone(),
        next_table: AtomicU64::new(tables.iter().map(|table| table.id() + 1).max().unwrap_or(0)),
        table_bytes: options.memtable_bytes,
    };
    let manifest = Manifest { folder: files.folder.clone(), number: version.id() };
    let folder = Folder { path: path.to_owned(), doomed: AtomicBool::new(false) };
    let policy = Policy { level_bytes_min: options.memtable_bytes * 8 };
    Ok(Tree::new(tables, files, manifest, policy, folder))
}

/// Returns a suffix for an error message if the file system of `path` is nearly full.
pub(super) fn free_space(path: &Path) -> String {
    const LITTLE_BYTES: u64 = 64 << 20;
    match rustix::fs::statvfs(path).map(|disk| disk.f_bavail * disk.f_frsize) {
        Ok(free) if free < LITTLE_BYTES => {
            format!("; no space left on device: {} has {free} bytes free", path.display())
        }
        _ => String::new(),
    }
}

/// Empties the newest journal, and removes the others and the temporary files of interrupted replacements.
pub(super) fn clean(path: &Path) -> io::Result<()> {
    let mut journals = Vec::new();
    for entry in fs::read_dir(path)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "jnl") {
            let number = path.file_stem().and_then(|stem| stem.to_str()).and_then(|stem| stem.parse::<u64>().ok());
            journals.push((number, path));
        }
    }
    journals.sort();
    let newest = match journals.pop() {
        Some((Some(_), newest)) => newest,
        _ => path.join("0.jnl"),
    };
    for (_, journal) in journals {
        fs::remove_file(journal)?;
    }
    File::create(newest)?.sync_all()?;
    sync_dir(path)?;

    let keyspaces = path.join("keyspaces");
    for keyspace in if keyspaces.is_dir() { Some(fs::read_dir(keyspaces)?) } else { None }.into_iter().flatten() {
        for entry in fs::read_dir(keyspace?.path())? {
            let entry = entry?;
            if entry.file_name().as_encoded_bytes().starts_with(b".tmp") {
                fs::remove_file(entry.path())?;
            }
        }
    }
    Ok(())
}

/// Makes a directory with everything in it survive a power loss.
pub(super) fn sync_tree(path: &Path) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        } else {
            File::open(entry.path())?.sync_all()?;
        }
    }
    sync_dir(path)
}
