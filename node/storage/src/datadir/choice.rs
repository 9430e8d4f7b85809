//! Refusals after which the operator has to choose between two histories.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quorate_etcd::etcd_dir;
use tracing::warn;

use super::{DataDirError, names};

/// The files of one history. [`crate::histories`] reads their revision and age.
#[derive(Debug)]
pub(crate) enum History {
    /// The directory of a log of Quorate, together with the applied state that the log continues.
    Log(PathBuf),
    /// The directory of a generation of applied state.
    State(PathBuf),
    /// A `member` directory of etcd.
    Etcd(PathBuf),
}

/// A conflict between histories, and the ways to keep each of them.
#[derive(Debug, thiserror::Error)]
#[error("{conflict}. {advice}")]
pub(crate) struct Choice {
    pub(crate) conflict: String,
    pub(crate) histories: Vec<History>,
    pub(crate) advice: String,
}

impl Choice {
    pub(super) fn at(self, path: &Path) -> DataDirError {
        DataDirError::Io { path: path.to_owned(), error: io::Error::new(io::ErrorKind::InvalidData, self) }
    }
}

/// Refuses a directory of Quorate into which a directory of etcd was copied, by a rollback or after a restore.
pub(super) fn check_no_etcd_data(path: &Path, member: &Path) -> Result<(), DataDirError> {
    let (snap, wal) = (member.join("snap"), member.join("wal"));
    if !snap.join("db").exists() {
        return Ok(());
    }
    let list = |folder: &Path| names(folder).map_err(|error| DataDirError::Io { path: folder.to_owned(), error });
    // After a conversion, etcd's own log stays in the directory of `--wal-dir`. It counts if etcd has written to it since.
    let modified = |file: PathBuf| fs::metadata(file).and_then(|file| file.modified()).ok();
    let is_current = |name| !wal.is_symlink() || modified(wal.join(name)) > modified(member.join("format"));
    let has_log = list(&wal)?.into_iter().filter(|name| etcd_dir::sequence(name).is_some()).any(is_current);
    if !has_log && !list(&snap)?.iter().any(|name| Path::new(name).extension().is_some_and(|it| it == "snap")) {
        // etcd leaves a bare database behind if it is started on this directory by mistake.
        let path = snap.join("db").display().to_string();
        warn!(path, "ignoring a database of etcd; to restore a backup, run `quoratectl snapshot restore`");
        return Ok(());
    }
    let original = if path.join("member.etcd").exists() { "member.etcd, " } else { "" };
    let log =
        if wal.is_symlink() { ", and the *.wal files without a dash in their names out of --wal-dir" } else { "" };
    let choice = Choice {
        conflict: "it holds both Quorate's data and etcd's, for example after a rollback to etcd".to_owned(),
        advice: format!(
            "Either choice loses the writes that only the other data has, so copy the directory first, and make the same \
             choice on all members. If etcd ran last, it has the newer writes. To keep etcd's data, move \
             {original}member/format and member/kv out of the data directory{log}. To keep Quorate's data, move {} \
             aside. If you meant to restore a backup, move all of {} aside, and put the restored `member` directory in \
             its place",
            snap.display(),
            member.display(),
        ),
        histories: vec![History::Etcd(member.to_owned()), History::Log(wal)],
    };
    Err(choice.at(path))
}
