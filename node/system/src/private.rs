//! Keeps files and directories with users' data private to their owner, whatever the umask.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use rustix::fs::{FileType, Mode, fchmod, fstat};

/// Returns options with which a new file is private. An existing file keeps its permissions.
#[must_use]
pub fn options() -> OpenOptions {
    let mut options = File::options();
    options.mode(0o600);
    options
}

/// Creates the private file `path`, or empties it and makes it private.
///
/// # Errors
/// The file cannot be written, or belongs to another user.
pub fn create(path: &Path) -> io::Result<File> {
    let file = options().write(true).create(true).truncate(true).open(path)?;
    restrict(&file)?;
    Ok(file)
}

/// Creates the directory `path` and its missing parents as private. An existing directory keeps its permissions.
///
/// # Errors
/// A directory cannot be created.
pub fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Takes all permissions from the group and from other users. It ignores a pipe, a socket or a device.
///
/// # Errors
/// The file belongs to another user, or its file system has no permissions.
pub fn restrict(file: impl AsFd) -> io::Result<()> {
    let found = fstat(&file)?.st_mode;
    let (mode, shared) = (Mode::from_raw_mode(found), Mode::RWXG | Mode::RWXO);
    if matches!(FileType::from_raw_mode(found), FileType::RegularFile | FileType::Directory) && mode.intersects(shared)
    {
        fchmod(file, mode - shared)?;
    }
    Ok(())
}

/// Applies [`restrict`] as far as the file allows it. Use it for a file or directory that the operator has provided,
/// such as a volume that belongs to root.
pub fn restrict_if_possible(file: impl AsFd) {
    let _ = restrict(file);
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn an_existing_file_becomes_private() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o666)).unwrap();
        assert_eq!(create(file.path()).unwrap().metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}
