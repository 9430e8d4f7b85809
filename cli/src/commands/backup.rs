//! `snapshot save`, for a single backup or for backups on a schedule.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use quorate_api::etcdserverpb::StatusRequest;
use time::format_description::BorrowedFormatItem;
use time::macros::format_description;
use time::{OffsetDateTime, PrimitiveDateTime};

use crate::cause::why_none;
use crate::client::{Client, Config};
use crate::commands::Context;
use crate::download::{Care, DownloadError, download, is_stream, part_of, save_to_file, stream, verify};
use crate::escape::report;
use crate::failure::{Failure, Result, status_text};
use crate::flags::Flag;
use crate::go;
use crate::print::write_stdout;
use crate::signals::{end_by, interrupted};

pub(super) const FLAGS: &[Flag] = &[
    Flag::duration("every", "0s", "save backups into a directory at this interval, until interrupted"),
    Flag::uint("keep", "0", "number of backups to keep with --every (0 keeps all)"),
];

/// The delay before a failed backup is retried, unless the next backup is due earlier.
const RETRY: Duration = Duration::from_secs(60);

/// `snapshot save`.
pub(super) async fn save(context: &Context) -> Result<()> {
    if context.args.is_given("every") {
        let folder = context.only_argument("snapshot save --every expects one argument <directory>")?;
        return Schedule::new(context, folder)?.run().await;
    }
    let path = context.only_argument("snapshot save expects one argument <filename>")?;
    if context.args.is_given("keep") {
        return Err(Failure::bad_args("--keep requires --every, which sets the interval between backups"));
    }
    let client = context.client_without_timeout()?;
    if client.config().endpoints.len() != 1 {
        let text = "snapshot must be requested to one selected node, not multiple";
        return Err(Failure::interrupted(format!("{text} [{}]", client.config().endpoints.join(" "))));
    }
    let limit = client.config().command_timeout.unwrap_or(Duration::MAX);
    let interrupted = interrupted()?;
    let is_stream = is_stream(path.as_ref());
    let saving = async {
        match is_stream {
            true => stream(&client, path.as_ref()).await,
            false => download(&client, part_of(path.as_ref()), path.as_ref(), Care::Attended).await,
        }
    };
    let saved = tokio::select! {
        saved = tokio::time::timeout(limit, saving) => saved,
        signal = interrupted => return Err(end_by(signal)),
    };
    let saved = saved.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()));
    let version = saved.map_err(Failure::interrupted)?;
    let mut text = format!("Snapshot saved at {path}\n");
    if !version.is_empty() {
        text += &format!("Server version {version}\n");
    }
    if is_stream {
        // Report on stderr, because the snapshot may have been written to stdout.
        eprint!("{text}");
        return Ok(());
    }
    write_stdout(text.as_bytes())
}

/// Why a scheduled backup failed.
#[derive(Debug, thiserror::Error)]
enum BackupError {
    /// The diagnosis of the endpoints.
    #[error("{0}")]
    Unreachable(String),
    #[error("{0} already exists")]
    Exists(PathBuf),
    #[error(transparent)]
    Download(#[from] DownloadError),
    #[error("{}", .0.message.as_deref().unwrap_or_default())]
    Stdout(Failure),
    #[error("could not read {} ({})", .0.display(), go::system_error(.1))]
    List(PathBuf, std::io::Error),
    #[error("could not remove {} ({})", .0.display(), go::system_error(.1))]
    Remove(PathBuf, std::io::Error),
}

/// Saves periodic backups of one cluster into one directory.
struct Schedule {
    client: Client,
    /// The client for the downloads, which have no timeout unless `--command-timeout` is given.
    downloader: Client,
    folder: PathBuf,
    every: Duration,
    /// The number of valid backups to keep. `None` keeps all.
    keep: Option<usize>,
    /// The files that have been verified, and whether each is valid.
    read: BTreeMap<PathBuf, (Stamp, bool)>,
}

/// A file's modification time and length. The file is verified again only if they change.
type Stamp = (Option<SystemTime>, u64);

fn stamp(path: &Path) -> Stamp {
    path.metadata().map_or((None, 0), |about| (about.modified().ok(), about.len()))
}

impl Schedule {
    fn new(context: &Context, folder: &str) -> Result<Schedule> {
        let (every, keep) = (context.args.duration("every"), context.args.uint("keep"));
        if every < Duration::from_secs(1) {
            return Err(Failure::bad_args("--every must be at least one second"));
        }
        let folder = PathBuf::from(folder);
        std::fs::create_dir_all(&folder).map_err(|error| {
            Failure::error(format!("could not create {} ({})", folder.display(), go::system_error(&error)))
        })?;
        let keep = Some(usize::try_from(keep).unwrap_or(usize::MAX)).filter(|keep| *keep > 0);
        let client = context.client()?;
        let limit = client.config().command_timeout.filter(|_| context.args.is_given("command-timeout"));
        let downloader = Client::new(Config { command_timeout: limit, ..client.config().clone() });
        let downloader = downloader.map_err(Failure::bad_connection)?;
        Ok(Schedule { client, downloader, folder, every, keep, read: BTreeMap::new() })
    }

    /// Runs until SIGINT or SIGTERM arrives, and then returns success.
    async fn run(mut self) -> Result<()> {
        let mut end = Box::pin(interrupted()?);
        let mut wait = Duration::ZERO;
        loop {
            tokio::select! {
                () = tokio::time::sleep(wait) => {}
                _ = &mut end => return Ok(()),
            }
            wait = tokio::select! {
                next = self.next() => next?,
                _ = &mut end => return Ok(()),
            };
        }
    }

    /// Saves a backup if one is due. Returns how long to wait.
    async fn next(&mut self) -> Result<Duration> {
        match self.save_if_due().await {
            Ok(wait) => Ok(wait),
            Err(why) => {
                let wait = self.every.min(RETRY);
                let at = crate::logging::timestamp();
                let wait_text = go::format_duration(Duration::from_secs(wait.as_secs()));
                report!("{at} The backup failed: {why}. Older backups are kept. The next attempt is in {wait_text}.");
                Ok(wait)
            }
        }
    }

    async fn save_if_due(&mut self) -> std::result::Result<Duration, BackupError> {
        let status = match self.client.status(StatusRequest {}).await {
            Ok(status) => status,
            Err(status) => {
                let why = why_none(self.client.config()).await.unwrap_or_else(|| status_text(&status));
                return Err(BackupError::Unreachable(why));
            }
        };
        let cluster = status.header.map_or(0, |header| header.cluster_id);
        let now = SystemTime::now();
        // Continue the interval after a restart. Otherwise frequent restarts would push out the older backups.
        if let Some(last) = self.latest_good(cluster).await?
            && let Ok(age) = now.duration_since(last.taken)
            && let Some(rest) = self.every.checked_sub(age)
            && !rest.is_zero()
        {
            return Ok(rest);
        }
        let path = self.folder.join(name(now, cluster));
        if path.exists() {
            return Err(BackupError::Exists(path));
        }
        // Always use the same temporary name, so that a file left by a killed process is reused.
        let part = self.folder.join(format!("backup-{cluster:016x}.part"));
        save_to_file(&self.downloader, part, &path, Care::Unattended).await?;
        self.read.insert(path.clone(), (stamp(&path), true));
        write_stdout(format!("{} Snapshot saved at {}\n", crate::logging::timestamp(), path.display()).as_bytes())
            .map_err(BackupError::Stdout)?;
        self.remove_old(cluster, &path).await?;
        Ok(self.every.saturating_sub(now.elapsed().unwrap_or_default()))
    }

    async fn latest_good(&mut self, cluster: u64) -> std::result::Result<Option<Backup>, BackupError> {
        for backup in backups(&self.folder, cluster)?.into_iter().rev() {
            if self.is_good(&backup.path).await {
                return Ok(Some(backup));
            }
        }
        Ok(None)
    }

    /// Whether the file at `path` can be restored. An invalid file is reported once.
    async fn is_good(&mut self, path: &Path) -> bool {
        let now = stamp(path);
        if let Some((then, is_good)) = self.read.get(path)
            && *then == now
        {
            return *is_good;
        }
        let file = path.to_owned();
        let verified = tokio::task::spawn_blocking(move || verify(&file)).await;
        let verified = verified.unwrap_or_else(|error| Err(error.to_string()));
        if let Err(why) = &verified {
            let at = crate::logging::timestamp();
            report!("{at} {} is not a valid backup and is ignored: {why}.", path.display());
        }
        self.read.insert(path.to_owned(), (now, verified.is_ok()));
        verified.is_ok()
    }

    /// Removes the oldest valid backups until `keep` remain. It never removes `newest`, even if the clock has gone
    /// back.
    async fn remove_old(&mut self, cluster: u64, newest: &Path) -> std::result::Result<(), BackupError> {
        let Some(keep) = self.keep else { return Ok(()) };
        let mut good = Vec::new();
        for backup in backups(&self.folder, cluster)? {
            if self.is_good(&backup.path).await {
                good.push(backup.path);
            }
        }
        let surplus = good.len().saturating_sub(keep);
        for path in good.iter().filter(|path| *path != newest).take(surplus) {
            std::fs::remove_file(path).map_err(|error| BackupError::Remove(path.clone(), error))?;
            self.read.remove(path);
        }
        Ok(())
    }
}

/// A file that `snapshot save --every` made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Backup {
    pub(super) path: PathBuf,
    pub(super) taken: SystemTime,
}

/// The time in a backup's file name. It is in UTC and comes first, so that names sort by time. The cluster ID follows,
/// because several clusters may share a directory.
const TIME: &[BorrowedFormatItem<'_>] = format_description!("[year][month][day]T[hour][minute][second]Z");

fn name(time: SystemTime, cluster: u64) -> String {
    let time = OffsetDateTime::from(time).format(TIME).expect("the format has only fields of a date and a time");
    format!("backup-{time}-{cluster:016x}.db")
}

/// When the file called `name` was taken, if it is a backup of `cluster`.
fn taken(name: &str, cluster: u64) -> Option<SystemTime> {
    let time = name.strip_prefix("backup-")?.strip_suffix(&format!("-{cluster:016x}.db"))?;
    PrimitiveDateTime::parse(time, TIME).ok().map(|time| time.assume_utc().into())
}

/// Lists the backups of `cluster` in `folder`, oldest first. Other files are ignored.
fn backups(folder: &Path, cluster: u64) -> std::result::Result<Vec<Backup>, BackupError> {
    let failed = |error| BackupError::List(folder.to_owned(), error);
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
