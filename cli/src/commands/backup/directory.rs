//! Lists, verifies, pins and removes the backups in a directory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_etcd::snapshot::{Discontinuity, EtcdFile, SnapshotError};
use quorate_storage::file_disk::sync_dir;
use quorate_storage::snapshot_file::{DiskFile, FileError};
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::{OffsetDateTime, PrimitiveDateTime};

use super::retention::{self, Plan};
use crate::download::{check_file, is_doubtful};
use crate::go::system_error;
use crate::logging::timestamp;

/// Why the backups in a directory cannot be listed or removed.
#[derive(Debug, thiserror::Error)]
pub(super) enum DirectoryError {
    #[error("could not read {} ({})", .0.display(), system_error(.1))]
    List(PathBuf, io::Error),
    #[error("could not write {} ({})", .0.display(), system_error(.1))]
    Pin(PathBuf, io::Error),
    #[error("could not remove {} ({})", .0.display(), system_error(.1))]
    Remove(PathBuf, io::Error),
    #[error(transparent)]
    Open(#[from] FileError),
}

/// Why earlier backups are pinned.
#[derive(Debug, thiserror::Error)]
enum PinReason {
    #[error("The cluster has raised a CORRUPT alarm, so later backups may have wrong data")]
    Corrupt,
    #[error("The cluster may have been rebuilt or restored, because {0}")]
    Discontinuity(Discontinuity),
    #[error("The cluster may have been rebuilt or restored, and the backups cannot be compared ({0})")]
    Malformed(SnapshotError),
}

/// A directory of backups. Its methods block.
pub(super) struct Directory {
    path: PathBuf,
    verified: BTreeMap<PathBuf, Verified>,
}

/// The cached results of reading a file.
struct Verified {
    stamp: Stamp,
    is_valid: bool,
    /// A backup that is known to continue this one.
    successor: Option<(PathBuf, Stamp)>,
}

/// A file's modification time and length. The file is read again only if they change.
type Stamp = (Option<SystemTime>, u64);

fn stamp(path: &Path) -> Stamp {
    path.metadata().map_or((None, 0), |about| (about.modified().ok(), about.len()))
}

/// A backup is *pinned* while this file exists. It is then neither counted nor removed.
fn pin_of(backup: &Path) -> PathBuf {
    backup.with_extension("keep")
}

impl Directory {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, verified: BTreeMap::new() }
    }

    /// Returns when the latest valid backup of `cluster` up to `now` was taken.
    pub(super) fn latest(&mut self, cluster: u64, now: SystemTime) -> Result<Option<SystemTime>, DirectoryError> {
        let mut newest_first = backups(&self.path, cluster)?.into_iter().rev();
        Ok(newest_first.find(|backup| self.is_valid(&backup.path) && backup.taken <= now).map(|backup| backup.taken))
    }

    /// Records that the download of `path` has verified it.
    pub(super) fn add_verified(&mut self, path: &Path) {
        self.verified.insert(path.to_owned(), Verified { stamp: stamp(path), is_valid: true, successor: None });
    }

    /// Removes all but the latest `keep` backups of the history that was backed up at `newest`. Pins the backups of
    /// earlier histories, and those from before a CORRUPT alarm.
    pub(super) fn remove_old(&mut self, cluster: u64, newest: SystemTime, keep: usize) -> Result<(), DirectoryError> {
        let mut found = backups(&self.path, cluster)?;
        // Backups with a later time were taken before the clock was set back.
        found.sort_by_key(|backup| backup.taken <= newest);
        let mut paths: Vec<PathBuf> = found.into_iter().map(|backup| backup.path).collect();
        paths.retain(|path| !pin_of(path).exists() && self.is_valid(path));
        let Plan { pin, remove } = retention::plan(&paths, keep, |old, new| self.discontinuity(old, new))?;
        if let Some((paths, reason)) = pin {
            self.pin(paths, reason)?;
        }
        // Another process may have pinned or removed a backup in the meantime.
        for path in remove.iter().filter(|path| !pin_of(path).exists() && path.exists()) {
            std::fs::remove_file(path).map_err(|error| DirectoryError::Remove(path.clone(), error))?;
            self.verified.remove(path);
        }
        Ok(())
    }

    fn pin(&self, backups: &[PathBuf], reason: PinReason) -> Result<(), DirectoryError> {
        for backup in backups {
            let (pin, name) = (pin_of(backup), backup.display());
            let text = format!("{reason}. The earlier backup {name} is kept until you delete it.");
            let written = std::fs::write(&pin, format!("{text}\n")).and_then(|()| sync_dir(&self.path));
            written.map_err(|error| DirectoryError::Pin(pin, error))?;
            eprintln!("{} {text}", timestamp());
        }
        Ok(())
    }

    fn discontinuity(&mut self, old: &Path, new: &Path) -> Result<Option<PinReason>, DirectoryError> {
        let known = &mut self.verified.get_mut(old).expect("only verified backups are compared").successor;
        let successor = Some((new.to_owned(), stamp(new)));
        if *known == successor {
            return Ok(None);
        }
        if is_doubtful(new) == Some(true) && is_doubtful(old) != Some(true) {
            return Ok(Some(PinReason::Corrupt));
        }
        let (old_file, new_file) = (DiskFile::open(old)?, DiskFile::open(new)?);
        let found = EtcdFile::open(new_file).and_then(|new| new.discontinuity_since(&EtcdFile::open(old_file)?));
        let found = found.map_or_else(|error| Some(PinReason::Malformed(error)), |it| it.map(PinReason::Discontinuity));
        *known = successor.filter(|_| found.is_none());
        Ok(found)
    }

    /// Whether the file at `path` can be restored. An invalid file is reported once.
    fn is_valid(&mut self, path: &Path) -> bool {
        let stamp = stamp(path);
        if let Some(known) = self.verified.get(path).filter(|known| known.stamp == stamp) {
            return known.is_valid;
        }
        let verified = check_file(path);
        if let Err(why) = &verified {
            eprintln!("{} {} is not a valid backup and is ignored: {why}.", timestamp(), path.display());
        }
        self.verified.insert(path.to_owned(), Verified { stamp, is_valid: verified.is_ok(), successor: None });
        verified.is_ok()
    }
}

/// A file that `snapshot save --every` made.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Backup {
    path: PathBuf,
    taken: SystemTime,
}

/// The time in a backup's file name. It is in UTC and comes first, so that names sort by time. The cluster ID follows,
/// because several clusters may share a directory.
const TIME: &[BorrowedFormatItem<'_>] = format_description!("[year][month][day]T[hour][minute][second]Z");

pub(super) fn name(time: SystemTime, cluster: u64) -> String {
    file_name("backup", time, cluster)
}

/// Returns a name that starts with `prefix`, for a snapshot of `cluster` that was taken at `time`.
pub(crate) fn file_name(prefix: &str, time: SystemTime, cluster: u64) -> String {
    let time = OffsetDateTime::from(time).format(TIME).expect("the format has only fields of a date and a time");
    format!("{prefix}-{time}-{cluster:016x}.db")
}

/// Returns the cluster of a snapshot whose name has come from [`file_name`].
pub(crate) fn cluster_of(name: &str) -> Option<u64> {
    let (rest, cluster) = name.strip_suffix(".db")?.rsplit_once('-')?;
    PrimitiveDateTime::parse(rest.rsplit_once('-')?.1, TIME).ok()?;
    u64::from_str_radix(cluster, 16).ok().filter(|_| cluster.len() == 16)
}

/// When the file called `name` was taken, if it is a backup of `cluster`.
fn taken(name: &str, cluster: u64) -> Option<SystemTime> {
    let time = name.strip_prefix("backup-")?.strip_suffix(&format!("-{cluster:016x}.db"))?;
    PrimitiveDateTime::parse(time, TIME).ok().map(|time| time.assume_utc().into())
}

/// Lists the backups of `cluster` in `folder`, oldest first. Other files are ignored.
fn backups(folder: &Path, cluster: u64) -> Result<Vec<Backup>, DirectoryError> {
    let failed = |error| DirectoryError::List(folder.to_owned(), error);
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let taken = entry.file_name().to_str().and_then(|name| taken(name, cluster));
        if let Some(taken) = taken.filter(|_| entry.file_type().is_ok_and(|kind| kind.is_file())) {
            found.push(Backup { path: entry.path(), taken });
        }
    }
    found.sort_by_key(|backup| backup.taken);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_backups_of_the_cluster_are_found_and_names_sort_by_time() {
        let folder = tempfile::tempdir().unwrap();
        let times: Vec<SystemTime> =
            [3, 1, 2].map(|day| SystemTime::UNIX_EPOCH + Duration::from_secs(day * 86_400)).to_vec();
        let mut names: Vec<String> = times.iter().map(|time| name(*time, 0xab)).collect();
        let others = [name(times[0], 0xcd), "backup-x-00000000000000ab.db".into(), "backup.db".into()];
        for name in names.iter().chain(&others) {
            std::fs::write(folder.path().join(name), "").unwrap();
        }
        names.sort();
        let found = backups(folder.path(), 0xab).unwrap();
        assert_eq!(found.iter().map(|b| b.path.file_name().unwrap().to_str().unwrap()).collect::<Vec<_>>(), names);
        assert_eq!(names[0], "backup-19700102T000000Z-00000000000000ab.db");
        assert!(found.is_sorted_by_key(|backup| backup.taken));
    }
}
