//! The two formats of a generation. fjall fixes the compression when it creates a keyspace, so each format has its own.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use super::scrub::Manifest;
use crate::file_disk::write_atomically;

/// A file in a generation that names the keyspace with all rows. Data format 1 has it only after an attempt to convert.
const MARKER: &str = "keyspace-in-use";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// Data format 1.
    Plain,
    /// Data format 2.
    Compressed,
}

impl Format {
    pub(super) const ALL: [Self; 2] = [Self::Plain, Self::Compressed];

    /// Returns the format of the keyspace that has the rows of the generation at `path`.
    pub(super) fn of(path: &Path) -> io::Result<Self> {
        let tables = |keyspace: PathBuf| Manifest::read(&keyspace).ok().map(|it| Vec::from_iter(it.tables()));
        let is_compressed = match Self::marked(path)? {
            Some(Self::Plain) => false,
            // Files from before the conversion may have been copied over the generation, which leaves the marker. fjall's
            // own keyspace then has only its first table, which describes the plain keyspace.
            Some(Self::Compressed) => tables(own_keyspace(path)).is_none_or(|tables| tables != [0]),
            // If the marker is lost, the only rows must not be mistaken for an unfinished copy and deleted.
            None => {
                let [plain, compressed] = Self::ALL.map(|format| format.keyspace(path));
                tables(compressed).is_some_and(|it| !it.is_empty())
                    && (!plain.try_exists()? || tables(plain).is_some_and(|it| it.is_empty()))
            }
        };
        Ok(if is_compressed { Self::Compressed } else { Self::Plain })
    }

    /// Returns the format that the marker names, unless it is missing or damaged.
    pub(super) fn marked(path: &Path) -> io::Result<Option<Self>> {
        match fs::read(path.join(MARKER)) {
            Ok(name) => Ok(Self::ALL.into_iter().find(|format| format.name().as_bytes() == name)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Atomically records that the rows of the generation at `path` are in this format. The caller syncs `path`.
    pub(super) fn mark(self, path: &Path) -> io::Result<()> {
        write_atomically(path, MARKER, self.name())
    }

    pub(super) fn other(self) -> Self {
        if self == Self::Plain { Self::Compressed } else { Self::Plain }
    }

    /// Returns the name of this format's keyspace.
    pub(super) fn name(self) -> &'static str {
        if self == Self::Plain { "rows" } else { "compressed" }
    }

    /// Returns the directory of this format's keyspace in the generation at `path`. fjall gives a new keyspace the
    /// number after the highest directory.
    pub(super) fn keyspace(self, path: &Path) -> PathBuf {
        path.join(if self == Self::Plain { "keyspaces/1" } else { "keyspaces/2" })
    }

    /// Returns the directories of fjall's own keyspace and of this format's, in the generation at `path`.
    pub(super) fn keyspaces(self, path: &Path) -> [PathBuf; 2] {
        [own_keyspace(path), self.keyspace(path)]
    }
}

/// Returns the directory of the keyspace in which fjall stores the names and options of the others.
fn own_keyspace(path: &Path) -> PathBuf {
    path.join("keyspaces/0")
}
