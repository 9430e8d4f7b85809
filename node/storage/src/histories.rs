//! Adds the revision and the age of each history to an error that asks the operator to choose one. This reads all the
//! data, so the server does it once, before it exits.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorate_etcd::{etcd_dir, go, snapshot};
use quorate_member::wal;

use crate::conversion::{ConversionError, Reason};
use crate::datadir::choice::{Choice, History};
use crate::datadir::{DataDirError, names};
use crate::offline::log::LogFiles;
use crate::offline::stopped::{load_store, revision_after};
use crate::snapshot_file::DiskFile;

/// Describes the histories of `data_dir` that `error` is about. Any other error is returned unchanged.
#[must_use]
pub fn explain(error: DataDirError, data_dir: &Path) -> DataDirError {
    let DataDirError::Io { path, error: cause } = &error else { return error };
    let Some(Choice { conflict, histories, advice }) = cause.get_ref().and_then(|it| it.downcast_ref()) else {
        return error;
    };
    let described: String = histories.iter().map(|history| describe(history, data_dir) + ". ").collect();
    DataDirError::refusal(path, format!("{conflict}. {described}{advice}"))
}

/// Describes both directories of etcd if the original of an earlier conversion is in the way.
#[must_use]
pub fn explain_conversion(error: ConversionError) -> ConversionError {
    let ConversionError { path, reason: reason @ Reason::Occupied(original) } = &error else { return error };
    let [member, original] = [path.join("member"), original.clone()].map(|it| describe(&History::Etcd(it), path));
    let text = format!(
        "{reason}. {member}. {original}. Neither has the writes that Quorate accepted. To keep those, move `member` \
         aside, and put Quorate's `member` directory back"
    );
    ConversionError { path: path.clone(), reason: std::io::Error::new(std::io::ErrorKind::InvalidData, text).into() }
}

fn describe(history: &History, data_dir: &Path) -> String {
    let (subject, revision, written) = match history {
        History::Log(folder) => {
            let log = LogFiles::current(folder).ok().and_then(|files| files.read().ok());
            let revision = log.and_then(|log| revision_after(&data_dir.join("member/kv"), log.recovered).ok());
            let subject = format!("Quorate's data with the log in {}", folder.display());
            (subject, revision.map(|it| it.0), last_write(files(folder, wal::begins_log)))
        }
        History::State(folder) => {
            let revision = load_store(folder).ok().map(|store| store.view().revision().0);
            let subject = format!("Without a log, the applied state in {}", folder.display());
            (subject, revision, last_write(files(&folder.join("keyspaces"), |_| true)))
        }
        History::Etcd(member) => {
            let database = member.join("snap/db");
            let status = DiskFile::open(&database).ok().and_then(|file| snapshot::status(file).ok());
            let subject = format!("etcd's data in {}", database.display());
            let log = files(&member.join("wal"), |name| etcd_dir::sequence(name).is_some());
            (subject, status.map(|status| status.revision.max(1)), last_write([log, vec![database]].concat()))
        }
    };
    let revision = revision.map_or_else(|| "has no readable revision".to_owned(), |it| format!("is at revision {it}"));
    let Some(age) = written.map(|time| time.elapsed().unwrap_or_default()) else {
        return format!("{subject} {revision}");
    };
    let age = go::format_duration(Duration::from_secs(age.as_secs()));
    format!("{subject} {revision}, and was last written or copied {age} ago")
}

fn files(folder: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    names(folder).into_iter().flatten().filter(|name| is_wanted(name)).map(|name| folder.join(name)).collect()
}

fn last_write(files: Vec<PathBuf>) -> Option<SystemTime> {
    files.into_iter().filter_map(|file| fs::metadata(file).ok()?.modified().ok()).max()
}
