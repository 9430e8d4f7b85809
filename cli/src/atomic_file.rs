//! Creates a file that is either complete or missing, even after a crash.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use quorate_storage::file_disk::sync_dir;

/// Returns the temporary file for `path`. As for etcdctl's snapshots, it has the suffix `.part`.
pub(crate) fn part_of(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".part");
    PathBuf::from(name)
}

/// Lets `write` fill the new file `part`, which only its owner can read. Then syncs the file, and renames it to `path`.
pub(crate) fn create(path: &Path, part: &Path, write: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(part)?;
    let saved = write(&mut file).and_then(|()| file.sync_all()).and_then(|()| fs::rename(part, path));
    // If the removal fails too, the first error is the one to report.
    saved.inspect_err(|_| drop(fs::remove_file(part)))?;
    sync_dir(path.parent().unwrap_or(Path::new(".")))
}
