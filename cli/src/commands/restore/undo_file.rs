//! Saves the cluster's state before a restore. Each run writes a new file, so a repeated command replaces none.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use crate::client::Client;
use crate::commands::backup::{QUORUM_TIMEOUT, file_name};
use crate::commands::one_member::{choose, current_header};
use crate::download::{DownloadError, Draft, Pace};
use crate::failure::{Failure, Result};
use crate::go::system_error;

/// The start of the file's name. The rest is the name of a scheduled backup, with its time and its cluster ID.
const PREFIX: &str = "before-restore";
/// A member may fail during the download, and another one is then chosen.
const ATTEMPTS_MAX: u32 = 3;

/// The file that will hold the state from before the restore.
pub(super) struct UndoFile {
    directory: PathBuf,
    cluster: u64,
}

impl UndoFile {
    /// Checks that the file can be created in `directory`.
    pub(super) fn prepare(directory: &Path, cluster: u64) -> Result<Self> {
        quorate_system::private::create_directory(directory).and_then(|()| tempfile::tempfile_in(directory)).map_err(
            |error| {
                let (directory, why) = (directory.display(), system_error(&error));
                Failure::error(format!("cannot save the present state in {directory}: {why}. Pass another --save-dir"))
            },
        )?;
        Ok(Self { directory: directory.to_owned(), cluster })
    }

    /// Saves and verifies a snapshot that has every acknowledged write, and returns its path.
    pub(super) async fn save(self, client: &Client) -> Result<PathBuf> {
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
                    return Err(Failure::error(format!("cannot save the present state: {error}"))
                        .and("Pass another --save-dir, or --no-save if you do not need that state."));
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
        // The temporary name is always the same, so that a file left by a killed command is reused.
        let part = self.directory.join(format!("{PREFIX}-{:016x}.part", self.cluster));
        // Names have a resolution of one second, and the clock may have been set back.
        let times = (0..).map(|seconds| SystemTime::now() + Duration::from_secs(seconds));
        let mut paths = times.map(|time| self.directory.join(file_name(PREFIX, time, self.cluster)));
        let path = paths.find(|path| !path.exists()).expect("the times are endless");
        let mut draft = Draft::create(part, &path)?;
        draft.fill(member, Some(Pace::ANY)).await?;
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
