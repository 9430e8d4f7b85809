//! Temporary directories for commands that must not write to the directory that they read.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// `/var/tmp` comes first because it is on a disk. A container with a read-only root may have only `/dev/shm`.
const FALLBACKS: [&str; 3] = ["/var/tmp", "/tmp", "/dev/shm"];

/// A private directory that is removed with its contents when the value is dropped.
#[derive(Debug)]
pub struct Scratch(PathBuf);

impl Scratch {
    /// Creates a directory in the first writable one of `preferred`, `$TMPDIR` and the usual temporary directories.
    pub fn new(preferred: Option<&Path>) -> io::Result<Self> {
        let configured = std::env::var_os("TMPDIR").filter(|it| !it.is_empty()).map(PathBuf::from);
        let mut parents = preferred.into_iter().chain(configured.as_deref()).chain(FALLBACKS.map(Path::new));
        let created = parents.find_map(|parent| Self::inside(parent).ok());
        created.ok_or_else(|| io::Error::other("no temporary directory is writable: set TMPDIR"))
    }

    /// Creates a directory in `parent`.
    pub fn inside(parent: &Path) -> io::Result<Self> {
        let path = parent.join(format!(".quorate-{:x}", getrandom::u64().map_err(io::Error::from)?));
        fs::DirBuilder::new().mode(0o700).create(&path).map(|()| Self(path))
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns a file without a name, which disappears when it is closed.
    pub(crate) fn into_file(self) -> io::Result<File> {
        File::create_new(self.0.join("file"))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
