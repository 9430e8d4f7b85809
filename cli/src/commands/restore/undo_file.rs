//! Saves the cluster's state before a restore. Each run writes a new file, so a repeated command replaces none.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_etcd::snapshot::has_checksum;
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, interval};

use crate::client::Client;
use crate::commands::backup::{QUORUM_TIMEOUT, file_name};
use crate::download::{DownloadError, Draft, Pace};
use crate::failure::{Failure, Result};
use crate::go::system_error;
use crate::members::one_member::{choose, current_header};

/// The start of the file's name. The rest is the name of a scheduled backup, with its time and its cluster ID.
const PREFIX: &str = "before-restore";
/// A member may fail during the download, and another one is then chosen.
const ATTEMPTS_MAX: u32 = 3;
/// The time between two looks at the size of the file.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// A complete file shows no progress while it is synced and verified. That counts as a stall below this speed.
const VERIFIED_BYTES_PER_SECOND_MIN: u64 = 10 << 20;

/// The remedy for a failed save.
pub(super) const ADVICE: &str = "Pass another --save-dir, or --no-save if you do not need that state.";

/// A save that runs on a task of its own, because it blocks on the disk. Dropping it ends the save.
pub(super) struct Save {
    task: JoinSet<Result<PathBuf>>,
    part: PathBuf,
    looks: Interval,
    /// The size of `part` at the latest look, and when it has changed to that size.
    bytes: u64,
    changed: Instant,
}

/// A report of a [`Save`].
pub(super) enum Saving {
    /// The save has made progress.
    Continues,
    /// The save has written this file, or has failed.
    Ended(Result<PathBuf>),
}

impl Save {
    /// Waits for the next report. There is none while the save is stalled.
    pub(super) async fn next(&mut self) -> Saving {
        loop {
            tokio::select! {
                Some(result) = self.task.join_next() => return Saving::Ended(result.expect("a panic ends the process")),
                _ = self.looks.tick() => if self.makes_progress() {
                    return Saving::Continues;
                },
            }
        }
    }

    fn makes_progress(&mut self) -> bool {
        let bytes = self.part.metadata().map_or(self.bytes, |about| about.len());
        if std::mem::replace(&mut self.bytes, bytes) != bytes {
            self.changed = Instant::now();
            return true;
        }
        has_checksum(bytes) && self.changed.elapsed().as_secs() < bytes / VERIFIED_BYTES_PER_SECOND_MIN
    }
}

/// The file that will hold the state from before the restore.
pub(super) struct UndoFile {
    directory: PathBuf,
    cluster: u64,
}

impl UndoFile {
    /// Checks that the file can be created in `directory`, which need not exist yet.
    pub(super) fn check(directory: &Path, cluster: u64) -> Result<Self> {
        let nearest = directory.ancestors().find(|it| it.symlink_metadata().is_ok()).unwrap_or(Path::new("."));
        tempfile::tempfile_in(nearest).map_err(|error| unusable(directory, &error))?;
        Ok(Self { directory: directory.to_owned(), cluster })
    }

    /// Begins to save the state of the paused cluster.
    pub(super) fn save_in_background(self, client: Arc<Client>) -> Save {
        let (part, mut task) = (self.part(), JoinSet::new());
        task.spawn(async move { self.save(&client).await });
        Save { task, part, looks: interval(PROGRESS_INTERVAL), bytes: 0, changed: Instant::now() }
    }

    /// Returns the temporary name. It is always the same, so that a file left by a killed command is reused.
    fn part(&self) -> PathBuf {
        self.directory.join(format!("{PREFIX}-{:016x}.part", self.cluster))
    }

    /// Saves and verifies a snapshot that has every acknowledged write, and returns its path.
    async fn save(self, client: &Client) -> Result<PathBuf> {
        quorate_system::private::create_directory(&self.directory)
            .map_err(|error| unusable(&self.directory, &error))?;
        let (earlier, mut attempts) = (self.latest(), 1);
        let path = loop {
            let member = choose(client).await?.without_timeout();
            match self.save_from(&member).await {
                Ok(path) => break path,
                Err(error) if attempts < ATTEMPTS_MAX && error.is_remote() => {
                    eprintln!("Retrying, because {} has not sent its state: {error}", member.config().endpoints[0]);
                    attempts += 1;
                }
                Err(error) => {
                    return Err(Failure::error(format!("cannot save the present state: {error}")).and(ADVICE));
                }
            }
        };
        eprintln!("Saved the present state as {}.", path.display());
        if let Some(earlier) = earlier {
            eprintln!("The state from before an earlier restore is in {}.", earlier.display());
        }
        Ok(path)
    }

    async fn save_from(&self, member: &Client) -> std::result::Result<PathBuf, DownloadError> {
        let revision = current_header(member, QUORUM_TIMEOUT).await?.revision;
        // Names have a resolution of one second, and the clock may have been set back.
        let times = (0..).map(|seconds| SystemTime::now() + Duration::from_secs(seconds));
        let mut paths = times.map(|time| self.directory.join(file_name(PREFIX, time, self.cluster)));
        let path = paths.find(|path| !path.exists()).expect("the times are endless");
        let mut draft = Draft::create(self.part(), &path)?;
        draft.fill(member, Some(Pace::PAUSED)).await?;
        draft.verify(Some(revision)).await?;
        draft.publish()?;
        Ok(path)
    }

    /// Returns the latest file that an earlier restore of this cluster has saved.
    fn latest(&self) -> Option<PathBuf> {
        let suffix = format!("-{:016x}.db", self.cluster);
        let names = fs::read_dir(&self.directory).ok()?.flatten().filter_map(|it| it.file_name().into_string().ok());
        let name = names.filter(|name| name.starts_with(PREFIX) && name.ends_with(&suffix)).max()?;
        Some(self.directory.join(name))
    }
}

fn unusable(directory: &Path, error: &std::io::Error) -> Failure {
    let (directory, why) = (directory.display(), system_error(error));
    Failure::error(format!("cannot save the present state in {directory}: {why}. Pass another --save-dir"))
}
