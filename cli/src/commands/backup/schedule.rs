//! Saves backups that are proven current into a directory.

use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use tonic::Status;

use super::DOUBTFUL;
use super::attempts::{Attempts, retry_delays};
use super::directory::{Directory, DirectoryError, name};
use crate::cause::why_none;
use crate::client::{Client, Config};
use crate::download::{DownloadError, Pace, Requirements, is_doubtful, save_to_file};
use crate::failure::{Failure, Result, status_text};
use crate::go;
use crate::line::Context;
use crate::logging::timestamp;
use crate::members::one_member::current_header;
use crate::print::write_stdout;
use crate::signals::{end_by, interrupted};

/// File names have a resolution of one second.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Why a backup failed.
#[derive(Debug, thiserror::Error)]
enum BackupError {
    /// The diagnosis of the endpoints.
    #[error("{0}")]
    NoEndpoint(String),
    #[error("could not confirm that its data is current ({})", status_text(.0))]
    Unconfirmed(Status),
    #[error("{0} already exists")]
    Exists(PathBuf),
    #[error(transparent)]
    Download(#[from] DownloadError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("the snapshot was saved, but old backups were not removed: {0}")]
    Cleanup(DirectoryError),
    #[error("{}", .0.message.as_deref().unwrap_or_default())]
    Stdout(Failure),
}

enum Outcome {
    Saved,
    NotDue,
}

/// The outcome of an attempt, and the time until the next backup is due.
type Attempted = std::result::Result<(Outcome, Duration), BackupError>;

/// Saves periodic backups of one cluster into one directory.
pub(super) struct Schedule {
    config: Config,
    /// A download has no overall timeout unless `--command-timeout` is given.
    download_timeout: Option<Duration>,
    path: PathBuf,
    directory: Arc<Mutex<Directory>>,
    every: Duration,
    /// The number of valid backups to keep. `None` keeps all.
    keep: Option<usize>,
    /// The index of the endpoint that worked last.
    preferred: usize,
}

impl Schedule {
    pub(super) fn new(context: &Context, path: &str) -> Result<Schedule> {
        let args = &context.args;
        let every = if args.is_given("every") { args.duration("every") } else { INTERVAL_MIN };
        if every < INTERVAL_MIN {
            return Err(Failure::bad_args("--every must be at least one second"));
        }
        quorate_system::private::create_directory(path.as_ref())
            .map_err(|error| Failure::error(format!("could not create {path} ({})", go::system_error(&error))))?;
        let keep = Some(usize::try_from(args.uint("keep")).unwrap_or(usize::MAX)).filter(|keep| *keep > 0);
        let config = context.client()?.config().clone();
        let download_timeout = config.command_timeout.filter(|_| args.is_given("command-timeout"));
        let directory = Arc::new(Mutex::new(Directory::new(path.into())));
        Ok(Schedule { config, download_timeout, path: path.into(), directory, every, keep, preferred: 0 })
    }

    /// Runs until SIGINT or SIGTERM arrives, and then returns success.
    pub(super) async fn run(mut self) -> Result<()> {
        let end = interrupted()?;
        let saving = async {
            loop {
                tokio::time::sleep(self.save_with_retries().await).await;
            }
        };
        tokio::select! {
            never = saving => never,
            _ = end => Ok(()),
        }
    }

    /// Saves one backup.
    pub(super) async fn run_once(mut self) -> Result<()> {
        let end = interrupted()?;
        let saving = async {
            while let (Outcome::NotDue, wait) = self.save_if_due().await? {
                tokio::time::sleep(wait).await;
            }
            Ok(())
        };
        tokio::select! {
            saved = saving => saved.map_err(|why: BackupError| Failure::interrupted(why.to_string())),
            signal = end => Err(end_by(signal)),
        }
    }

    /// Returns the time until the next backup is due.
    async fn save_with_retries(&mut self) -> Duration {
        for delay in retry_delays() {
            let why = match self.save_if_due().await {
                Ok((_, wait)) => return wait,
                Err(why) => why,
            };
            let wait = self.every.min(delay);
            let text = go::format_duration(Duration::from_secs(wait.as_secs()));
            eprintln!(
                "{} The backup failed: {why}. Older backups are kept. The next attempt is in {text}.",
                timestamp()
            );
            tokio::time::sleep(wait).await;
        }
        unreachable!("the delays are endless")
    }

    async fn save_if_due(&mut self) -> Attempted {
        let (mut attempts, mut reasons) = (Attempts::new(self.config.endpoints.len(), self.preferred), Vec::new());
        while let Some((index, pace)) = attempts.next() {
            let endpoint = &self.config.endpoints[index];
            if let Some(reason) = reasons.last() {
                eprintln!("{} {reason}. Trying {endpoint}.", timestamp());
            }
            let result = self.attempt(endpoint, pace).await;
            match &result {
                Err(BackupError::Download(DownloadError::Stalled(_))) => attempts.stalled(index, pace),
                Err(BackupError::Download(error)) if error.is_remote() => {}
                Err(BackupError::Unconfirmed(_)) => {}
                _ => {
                    self.preferred = index;
                    return result;
                }
            }
            reasons.extend(result.err().map(|why| format!("{endpoint}: {why}")));
        }
        Err(BackupError::NoEndpoint(why_none(&self.config).await.unwrap_or_else(|| reasons.join("; "))))
    }

    async fn attempt(&self, endpoint: &str, pace: Pace) -> Attempted {
        // Each attempt has its own connection, so that a load balancer can choose another member.
        let endpoints = vec![endpoint.to_owned()];
        let config = Config { endpoints, command_timeout: self.download_timeout, ..self.config.clone() };
        let client = Client::create(config).expect("there is one endpoint").silent();
        // The backup will contain every write that was acknowledged before this time.
        let now = SystemTime::now();
        // A long --command-timeout is meant for the download, and must not delay the move to another endpoint.
        let limit = self.config.command_timeout.unwrap_or(Duration::MAX).min(pace.window);
        let header = current_header(&client, limit).await.map_err(BackupError::Unconfirmed)?;
        let cluster = header.cluster_id;
        // Continue the interval after a restart. Otherwise frequent restarts would push out the older backups.
        if let Some(last) = self.in_directory(move |directory| directory.latest(cluster, now)).await?
            && let Ok(age) = now.duration_since(last)
            && age < self.every
        {
            return Ok((Outcome::NotDue, self.every - age));
        }
        let path = self.path.join(name(now, cluster));
        if path.exists() {
            return Err(BackupError::Exists(path));
        }
        // Always use the same temporary name, so that a file left by a killed process is reused.
        let part = self.path.join(format!("backup-{cluster:016x}.part"));
        // A proxy may send the two calls to different members, so the file itself must have the revision.
        save_to_file(&client, part, &path, Some(Requirements { pace, revision: Some(header.revision) })).await?;
        let line = format!("{} Snapshot saved at {}\n", timestamp(), path.display());
        write_stdout(line.as_bytes()).map_err(BackupError::Stdout)?;
        let keep = self.keep;
        self.in_directory(move |directory| {
            directory.add_verified(&path);
            if is_doubtful(&path) == Some(true) {
                eprintln!("{} {DOUBTFUL}", timestamp());
            }
            keep.map_or(Ok(()), |keep| directory.remove_old(cluster, now, keep))
        })
        .await
        .map_err(BackupError::Cleanup)?;
        Ok((Outcome::Saved, self.every.saturating_sub(now.elapsed().unwrap_or_default())))
    }

    /// Runs `work` on another thread, so that signals are handled while it reads large files.
    async fn in_directory<T: Send + 'static>(&self, work: impl FnOnce(&mut Directory) -> T + Send + 'static) -> T {
        let directory = Arc::clone(&self.directory);
        let done = tokio::task::spawn_blocking(move || work(&mut directory.lock().expect("a panic ends the process")));
        done.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
    }
}
