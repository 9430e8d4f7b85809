//! Reads and sets the storage version of etcd's database. etcd refuses to start on a version newer than its own.
//!
//! The existing storage versions differ in nothing else. (etcd: server/storage/schema)

use std::fmt;
use std::io::Write;

use super::import::{EtcdFile, SnapshotError};
use super::names;
use crate::bolt::{Edit, Source, copy};

/// The storage version of a minor release of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StorageVersion {
    /// The major version, which is 3.
    pub major: i64,
    /// The minor version, which is at least 5.
    pub minor: i64,
}

/// The oldest storage version. Files of this version do not record it.
pub const STORAGE_VERSION_MIN: StorageVersion = StorageVersion { major: 3, minor: 5 };
/// The newest storage version.
pub const STORAGE_VERSION_MAX: StorageVersion = StorageVersion { major: 3, minor: 7 };

impl fmt::Display for StorageVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl<S: Source> EtcdFile<S> {
    /// The file's storage version; `None` if etcd 3.4 or older wrote it.
    ///
    /// # Errors
    /// The file is damaged.
    pub fn storage_version(&self) -> Result<Option<StorageVersion>, SnapshotError> {
        let (mut named, mut has_term, mut has_voters) = (None, false, false);
        self.each(names::META, |key, value| {
            match key {
                names::STORAGE_VERSION => named = Some(String::from_utf8_lossy(value).into_owned()),
                names::TERM => has_term = true,
                names::CONF_STATE => has_voters = true,
                _ => {}
            }
            Ok(())
        })?;
        let Some(named) = named else { return Ok((has_term && has_voters).then_some(STORAGE_VERSION_MIN)) };
        let mut numbers = named.split('.').map(str::parse);
        match (numbers.next(), numbers.next()) {
            (Some(Ok(major)), Some(Ok(minor))) => Ok(Some(StorageVersion { major, minor })),
            _ => Err(super::import::malformed(names::META, names::STORAGE_VERSION, format!("{named:?}"))),
        }
    }

    /// Writes the same file without free pages to `out`; with `version` as its storage version, if that is given.
    ///
    /// # Errors
    /// The file is damaged, or `out` cannot be written.
    pub fn copy(&self, version: Option<StorageVersion>, out: &mut impl Write) -> Result<(), SnapshotError> {
        let text = version.filter(|version| *version > STORAGE_VERSION_MIN).map(|version| format!("{version}.0"));
        let value = text.as_ref().map(String::as_bytes);
        let edit = version.map(|_| Edit { bucket: names::META, key: names::STORAGE_VERSION, value });
        Ok(copy(&self.reader, edit, out)?)
    }
}
