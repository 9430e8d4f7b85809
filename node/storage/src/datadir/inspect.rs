//! Checks a data directory that another process may be using.

use std::path::Path;
use std::{fs, io};

use super::choice::check_no_etcd_data;
use super::forced::FORCED;
use super::{DataDir, DataDirError, REMOVED, RESTORING, check_empty, check_format, is_etcd};

/// The result of [`DataDir::inspect`].
#[derive(Clone, Copy, Debug)]
pub struct Inspection {
    /// Whether the member was removed from its cluster.
    pub is_removed: bool,
    /// Whether the latest start had `--force-new-cluster`.
    pub was_forced: bool,
}

impl DataDir {
    /// Makes the checks of [`DataDir::open`] without a lock or a write. A missing directory passes, and so does etcd's,
    /// which a start converts.
    ///
    /// # Errors
    /// See [`DataDirError`].
    pub fn inspect(path: &Path) -> Result<Inspection, DataDirError> {
        let member = path.join("member");
        let is_restoring =
            fs::read_dir(path.join(RESTORING)).is_ok_and(|mut it| it.next().is_some() || !member.exists());
        if is_restoring {
            return Err(DataDirError::Incomplete(path.to_owned()));
        }
        match fs::read_to_string(member.join("format")) {
            Ok(text) => {
                check_format(&text, &member)?;
                check_no_etcd_data(path, &member)?;
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(DataDirError::Io { path: member.join("format"), error });
            }
            Err(_) if !member.exists() || is_etcd(path) => {}
            Err(_) => check_empty(path, &member)?,
        }
        Ok(Inspection { is_removed: member.join(REMOVED).exists(), was_forced: member.join(FORCED).exists() })
    }
}
