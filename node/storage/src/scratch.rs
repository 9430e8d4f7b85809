//! Temporary directories for commands that must not write to the directory that they read.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// `/var/tmp` comes first because it is on a disk. A container with a read-only root may have only `/dev/shm`.
const FALLBACKS: [&str; 3] = ["/var/tmp", "/tmp", "/dev/shm"];

/// A private directory that is removed with its contents when the value is dropped.
#[derive(Debug)]
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    /// Creates a directory in the first writable one of `preferred`, `$TMPDIR` and the usual temporary directories.
    pub(crate) fn new(preferred: Option<&Path>) -> io::Result<Self> {
        let name = format!(".quorate-{:x}", getrandom::u64().map_err(io::Error::from)?);
        let configured = std::env::var_os("TMPDIR").filter(|it| !it.is_empty()).map(PathBuf::from);
        let parents = preferred.into_iter().chain(configured.as_deref()).chain(FALLBACKS.map(Path::new));
        let mut paths = parents.map(|parent| parent.join(&name));
        let created = paths.find(|path| fs::DirBuilder::new().mode(0o700).create(path).is_ok());
        created.map(Self).ok_or_else(|| io::Error::other("no temporary directory is writable: set TMPDIR"))
    }

    pub(crate) fn path(&self) -> &Path {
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
