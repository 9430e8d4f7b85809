//! Finds out whether this process could write to a path, without creating or opening anything.

use std::path::Path;
use std::{fs, io};

use rustix::fs::{Access, access};
use rustix::io::Errno;

/// Checks that files can be created in the directory `path`, after it and its parents have been created if necessary.
///
/// # Errors
/// The error with which creating them would fail.
pub fn check_directory(path: &Path) -> io::Result<()> {
    match (check_existing_directory(path), path.parent()) {
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => {
            check_directory(parent)
        }
        (result, _) => result,
    }
}

/// Checks that the file `path` can be opened for writing, or be created. `creates_parents` is whether the writer also
/// creates its directory.
///
/// # Errors
/// The error with which opening it would fail.
pub fn check_file(path: &Path, creates_parents: bool) -> io::Result<()> {
    match (fs::metadata(path), path.parent()) {
        (Ok(found), _) if found.is_dir() => Err(Errno::ISDIR.into()),
        (Ok(_), _) => Ok(access(path, Access::WRITE_OK)?),
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => match creates_parents {
            true => check_directory(parent),
            false => check_existing_directory(parent),
        },
        (Err(error), _) => Err(error),
    }
}

fn check_existing_directory(path: &Path) -> io::Result<()> {
    // The dot makes the call fail for a file, and turns an empty path into the working directory.
    Ok(access(path.join("."), Access::WRITE_OK | Access::EXEC_OK)?)
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{IsADirectory, NotADirectory, NotFound};

    use super::*;

    #[test]
    fn the_errors_are_those_of_a_real_attempt() {
        let folder = tempfile::tempdir().unwrap();
        let at = |name| folder.path().join(name);
        fs::write(at("file"), "").unwrap();
        let kind = |result: io::Result<()>| result.err().map(|error| error.kind());
        assert_eq!(kind(check_directory(&at("new/deep"))), None);
        assert_eq!(kind(check_directory(&at("file"))), Some(NotADirectory));
        assert_eq!(kind(check_directory(&at("file/below"))), Some(NotADirectory));
        assert_eq!(kind(check_file(&at("file"), false)), None);
        assert_eq!(kind(check_file(&at("new/log"), true)), None);
        assert_eq!(kind(check_file(&at("new/log"), false)), Some(NotFound));
        assert_eq!(kind(check_file(folder.path(), true)), Some(IsADirectory));
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1);
    }
}
