//! Reads an archive for a command, with read-ahead and retries.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use quorate_member::archive::{Action, Reply, Source};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use crate::bucket::{Bucket, OpenError};
use crate::credentials::Access;
use crate::location::Location;

/// The number of objects that are read ahead. Most objects have at most 4 MiB.
const READ_AHEAD: usize = 8;
/// The time for all attempts at one object or listing. A silent S3 server fails an attempt much sooner.
const TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// The retries before the storage has ever answered. They are few, because the cause is probably a wrong setting.
const FIRST_RETRIES: u32 = 2;
/// The retries of later requests, which outlast an outage of half a minute.
const RETRIES: u32 = 7;
/// The pause before the first retry. It doubles for each further one.
const BACKOFF: Duration = Duration::from_millis(250);

/// A blocking [`Source`]. It has its own runtime, so it must be used and dropped outside async code.
#[derive(Debug)]
pub struct Download {
    bucket: Bucket,
    runtime: Runtime,
    retries: u32,
    /// The next expected objects, which are being read.
    started: VecDeque<(String, JoinHandle<Reply>)>,
    /// The expected objects after those.
    waiting: std::vec::IntoIter<String>,
}

impl Download {
    /// Prepares to read the archive at `location`.
    ///
    /// # Errors
    /// See [`Bucket::open`].
    pub fn open(location: &Location, access: &Access) -> Result<Self, OpenError> {
        let bucket = Bucket::open(location, access)?.existing();
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.map_err(|error| OpenError(format!("cannot start a thread: {error}")))?;
        Ok(Self { bucket, runtime, retries: FIRST_RETRIES, started: VecDeque::new(), waiting: Vec::new().into_iter() })
    }

    /// Returns whether any base or segment that was read so far is stored without encryption.
    #[must_use]
    pub fn has_read_plaintext(&self) -> bool {
        self.bucket.has_plaintext.load(Ordering::Relaxed)
    }

    fn start(&self, action: Action) -> JoinHandle<Reply> {
        let (bucket, retries) = (self.bucket.clone(), self.retries);
        let attempts = async move {
            for retry in 0..retries {
                match bucket.attempt(action.clone()).await {
                    Ok(reply) => return reply,
                    Err(fault) if fault.is_permanent => return fault.into(),
                    Err(_) => tokio::time::sleep(BACKOFF * (1 << retry)).await,
                }
            }
            bucket.run(action).await
        };
        let late = |_| Reply::failed(format!("the storage has not answered within {TIMEOUT:?}"));
        self.runtime.spawn(async move { tokio::time::timeout(TIMEOUT, attempts).await.unwrap_or_else(late) })
    }

    fn finish(&mut self, task: JoinHandle<Reply>) -> Result<Reply, String> {
        match self.runtime.block_on(task).map_err(|error| error.to_string())? {
            Reply::Failed(failure) => Err(failure.reason),
            reply => {
                self.retries = RETRIES;
                Ok(reply)
            }
        }
    }

    fn read_ahead(&mut self) {
        while self.started.len() < READ_AHEAD
            && let Some(name) = self.waiting.next()
        {
            self.started.push_back((name.clone(), self.start(Action::Get(name))));
        }
    }
}

impl Source for Download {
    fn list(&mut self, directory: &str) -> Result<Vec<String>, String> {
        let task = self.start(Action::List(directory.to_owned()));
        let Reply::Names(names) = self.finish(task)? else { unreachable!("a listing returns names") };
        Ok(names)
    }

    fn get(&mut self, name: &str) -> Result<Option<Bytes>, String> {
        let position = self.started.iter().position(|(started, _)| started == name);
        let task = match position.and_then(|position| self.started.remove(position)) {
            Some((_, task)) => task,
            None => self.start(Action::Get(name.to_owned())),
        };
        self.read_ahead();
        let Reply::Object(object) = self.finish(task)? else { unreachable!("a get returns an object") };
        Ok(object)
    }

    fn expect(&mut self, names: Vec<String>) {
        self.started.drain(..).for_each(|(_, task)| task.abort());
        self.waiting = names.into_iter();
        self.read_ahead();
    }
}
