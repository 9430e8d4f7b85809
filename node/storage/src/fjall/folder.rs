//! Prepares and removes the directory of a generation.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirEntry, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use quorate_system::fd_limits;

use super::format::Format;
use crate::file_disk::{free_in_background, sync_dir};
use crate::file_system::{free_bytes, unlinks_open_files};

/// The directory in a generation that receives files which fjall would refuse.
const STRAY: &str = "stray";
/// The directory in a generation in which earlier versions kept temporary copies of old snapshots.
const COPIES: &str = "copies";
pub(super) const JOURNAL: &str = "0.jnl";

/// The directory of an open database.
#[derive(Debug)]
pub(super) struct Folder {
    pub(super) path: PathBuf,
    /// Whether to remove the directory after its last reader has finished.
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

/// The table files of a keyspace, including unfinished and replaced ones.
#[derive(Clone, Debug)]
pub(super) struct TableFiles(PathBuf);

impl TableFiles {
    pub(super) fn of(keyspace: &Path) -> Self {
        Self(keyspace.join("tables"))
    }

    pub(super) fn path(&self, id: u64) -> PathBuf {
        self.0.join(id.to_string())
    }

    /// Returns the size of a table, or 0 if it has been deleted.
    pub(super) fn bytes(&self, id: u64) -> u64 {
        self.path(id).metadata().map_or(0, |file| file.len())
    }

    /// Deletes an unfinished table. The next start removes it if that fails.
    pub(super) fn discard(&self, id: u64) {
        // fjall may still have the file open, so truncate it.
        let _ = File::options().write(true).truncate(true).open(self.path(id));
        let _ = fs::remove_file(self.path(id));
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.list().into_iter().map(|id| self.bytes(id)).sum()
    }

    /// Returns the free space on the files' file system, if it is known.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        free_bytes(&self.0)
    }

    /// Returns the IDs of the files, or none if the directory cannot be read.
    pub(super) fn list(&self) -> BTreeSet<u64> {
        fs::read_dir(&self.0).into_iter().flatten().flatten().filter_map(|entry| number(&entry, "")).collect()
    }
}

/// Keeps table files open, so that their space can be freed gradually after they are deleted. Deleting a file that is
/// not open frees its space at once, which can take a second per gigabyte and delays the syncs of the log.
pub(super) struct HeldTables {
    files: [TableFiles; 2],
    /// The open files, by their index in `files` and their ID.
    held: BTreeMap<(usize, u64), File>,
    held_max: usize,
}

impl HeldTables {
    /// Holds the tables of both formats in the generation at `path`.
    pub(super) fn new(path: &Path) -> Self {
        let files = Format::ALL.map(|format| TableFiles::of(&format.keyspace(path)));
        let held_max = if unlinks_open_files(path) { fd_limits::budget().removed_tables } else { 0 };
        let mut tables = Self { files, held: BTreeMap::new(), held_max };
        tables.update(tables.files.iter().map(TableFiles::total_bytes).sum());
        tables
    }

    /// Frees the space of deleted tables in the background, and holds new tables as far as the limit on open files
    /// allows. `bytes` is the size of all table files.
    ///
    /// On a disk with little room it holds nothing, because space that is not free yet could make the member step aside.
    pub(super) fn update(&mut self, bytes: u64) {
        const MARGIN_BYTES: u64 = 512 << 20;
        if self
            .files
            .iter()
            .find_map(TableFiles::free_bytes)
            .is_some_and(|free| free < bytes + bytes / 2 + MARGIN_BYTES)
        {
            self.held.clear();
            return;
        }
        let listed =
            BTreeSet::from_iter((0..2).flat_map(|at| self.files[at].list().into_iter().map(move |id| (at, id))));
        let deleted: Vec<_> = self.held.keys().filter(|id| !listed.contains(id)).copied().collect();
        free_in_background(deleted.iter().filter_map(|id| self.held.remove(id)).collect());
        for id in listed {
            if self.held.len() < self.held_max
                && !self.held.contains_key(&id)
                && let Ok(file) = File::options().write(true).open(self.files[id.0].path(id.1))
            {
                self.held.insert(id, file);
            }
        }
    }
}

impl Drop for HeldTables {
    fn drop(&mut self) {
        free_in_background(std::mem::take(&mut self.held).into_values().collect());
    }
}

/// Removes a generation that nobody reads, now or after a power loss.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    const PAUSE_MAX: Duration = Duration::from_secs(1);
    let (_tables, mut pause) = (HeldTables::new(path), Duration::from_millis(10));
    loop {
        let Err(error) = fs::remove_dir_all(path) else { return Ok(()) };
        match error.kind() {
            // Its last reader may have removed it meanwhile.
            io::ErrorKind::NotFound => return Ok(()),
            // A network file system may not know yet that a file has been closed.
            io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::ResourceBusy if pause < PAUSE_MAX => {
                std::thread::sleep(pause)
            }
            _ => return Err(error),
        }
        pause *= 2;
    }
}

/// Returns a suffix for an error message if the file system of `path` is nearly full.
pub(super) fn free_space(path: &Path) -> String {
    const LITTLE_BYTES: u64 = 64 << 20;
    match free_bytes(path) {
        Some(free) if free < LITTLE_BYTES => {
            format!("; no space left on device: {} has {free} bytes free", path.display())
        }
        _ => String::new(),
    }
}

/// Prepares the generation at `path` for fjall: leaves one empty journal, and clears away the files that are not
/// fjall's. fjall refuses to open a database that contains such files.
///
/// It also removes the keyspace that does not have `format`, which a conversion has replaced or has not finished.
pub(super) fn clean(path: &Path, format: Format) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.path().extension().is_some_and(|extension| extension == "jnl") && entry.file_type()?.is_file() {
            fs::remove_file(entry.path())?;
        }
    }
    File::create(path.join(JOURNAL))?;
    remove(&path.join(COPIES))?;
    if Format::marked(path)?.unwrap_or(Format::Plain) != format {
        format.mark(path)?;
    }
    let unused = format.other().keyspace(path);
    if unused.is_dir() {
        sync_dir(path)?; // A process that was killed may not have synced the marker.
        fs::remove_dir_all(unused)?;
    }
    clear_strays(path, path, |entry| {
        let is_journal = entry.path().extension().is_some_and(|extension| extension.eq_ignore_ascii_case("jnl"));
        entry.file_name().to_str().is_some_and(|name| name == JOURNAL || !is_journal)
    })?;
    clear_strays(path, &path.join("keyspaces"), |entry| format.keyspaces(path).contains(&entry.path()))?;
    for keyspace in format.keyspaces(path) {
        clear_strays(path, &keyspace, |entry| {
            entry.file_name() == "current" || entry.file_name() == "tables" || number(entry, "v").is_some()
        })?;
        clear_strays(path, &keyspace.join("tables"), |entry| number(entry, "").is_some() && !entry.path().is_dir())?;
    }
    Ok(())
}

/// Returns the number that follows `prefix` in the name of `entry`, if it is written as fjall writes it.
fn number(entry: &DirEntry, prefix: &str) -> Option<u64> {
    let name = entry.file_name();
    let digits = name.to_str()?.strip_prefix(prefix)?;
    digits.parse().ok().filter(|number: &u64| number.to_string() == digits)
}

/// Clears away the unexpected entries of `folder`. Leftovers of fjall and of NFS are deleted. Anything else may be an
/// operator's, and moves to [`STRAY`] in `generation`.
fn clear_strays(generation: &Path, folder: &Path, is_expected: impl Fn(&DirEntry) -> bool) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if is_expected(&entry) {
            continue;
        }
        let name = entry.file_name();
        let is_leftover = [b".tmp", b".nfs"].iter().any(|prefix| name.as_encoded_bytes().starts_with(*prefix));
        if is_leftover && entry.file_type()?.is_file() {
            fs::remove_file(entry.path())?;
            continue;
        }
        let stray = generation.join(STRAY);
        fs::create_dir_all(&stray)?;
        let mut target = stray.join(name);
        while target.symlink_metadata().is_ok() {
            target.as_mut_os_string().push("~");
        }
        fs::rename(entry.path(), &target)?;
        tracing::warn!(from = %entry.path().display(), to = %target.display(), "moved a stray file out of the applied state");
    }
    Ok(())
}

/// Makes the generation at `path` survive a power loss. Skips files that are not fjall's, which may be unreadable.
pub(super) fn sync_generation(path: &Path) -> io::Result<()> {
    sync_tree(&path.join("keyspaces"))?;
    for name in [JOURNAL, "version", "lock"] {
        File::open(path.join(name))?.sync_all()?;
    }
    sync_dir(path)
}

fn sync_tree(path: &Path) -> io::Result<()> {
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
