//! `watch` and `exec-watch`.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Stdio;

use hyper::Method;
use quorate_member::client::backoff;
use tokio::signal::unix::SignalKind;

use super::client::Client;
use super::error::Error;
use super::keys;
use super::line::Line;
use super::print::{Event, say};
use crate::child::start_text;
use crate::failure::{Failure, Result};
use crate::signals::{end_by, interrupted};
use crate::terminal;

/// The error code for an index that is no longer in the server's history.
const INDEX_CLEARED: u64 = 401;

/// `watch`.
pub(super) async fn watch(line: &Line, client: &mut Client) -> Result<()> {
    let mut watcher = Watcher::new(line, &line.words[0]);
    until_interrupted(async {
        loop {
            let event = watcher.next(client).await.map_err(Error::failure)?;
            if event.is_directory() {
                continue;
            }
            if watcher.is_recursive {
                say(&format!("[{}] {}", event.action(), event.key()))?;
            }
            event.show(line.flags.string("output"))?;
            if !line.flags.bool("forever") {
                return Ok(());
            }
        }
    })
    .await
}

/// `exec-watch`. As in etcdctl, the commands run concurrently, and their exit codes are ignored.
pub(super) async fn exec_watch(line: &Line, client: &mut Client) -> Result<()> {
    // As in etcdctl, the key is the last argument unless `--` follows it.
    let split = if line.dash.is_some_and(|at| at > 0) { line.words.split_first() } else { line.words.split_last() };
    let (key, command) = split.expect("the number of arguments has been checked");
    let mut watcher = Watcher::new(line, key);
    until_interrupted(async {
        loop {
            let event = watcher.next(client).await.map_err(Error::failure)?;
            if event.is_directory() {
                eprintln!("Ignored dir {} change", event.key());
                continue;
            }
            let mut child = tokio::process::Command::new(OsStr::from_bytes(&command[0]));
            client.settings.for_children.pass_to(&mut child, &[]);
            let mut child = child
                .args(command[1..].iter().map(|word| OsStr::from_bytes(word)))
                .env_remove(super::API_VARIABLE)
                .env("ETCD_WATCH_ACTION", event.action())
                .env("ETCD_WATCH_MODIFIED_INDEX", event.modified_index().to_string())
                .env("ETCD_WATCH_KEY", event.key())
                .env("ETCD_WATCH_VALUE", event.value())
                .stdin(Stdio::null())
                .spawn()
                .map_err(|error| Failure::error(start_text(&String::from_utf8_lossy(&command[0]), &error)))?;
            tokio::spawn(async move { child.wait().await });
        }
    })
    .await
}

/// Runs `work` until it finishes or a signal arrives. As in etcdctl, SIGINT counts as success.
pub(super) async fn until_interrupted(work: impl Future<Output = Result<()>>) -> Result<()> {
    let signal = interrupted()?;
    tokio::select! {
        result = work => result,
        signal = signal => if signal == SignalKind::interrupt() { Ok(()) } else { Err(end_by(signal)) },
    }
}

/// Returns the changes of a key in order, across restarts of members.
struct Watcher<'a> {
    key: &'a [u8],
    is_recursive: bool,
    /// The index after `--after-index` or after the last event, if there is either.
    next_index: Option<u64>,
    /// Whether a member has accepted the watch. From then on, an unavailable cluster is retried without a limit.
    is_established: bool,
}

impl<'a> Watcher<'a> {
    fn new(line: &Line, key: &'a [u8]) -> Self {
        let after = line.flags.int("after-index").cast_unsigned();
        let next_index = after.checked_add(1).filter(|_| after > 0);
        Self { key, is_recursive: line.flags.bool("recursive"), next_index, is_established: false }
    }

    async fn next(&mut self, client: &mut Client) -> std::result::Result<Event, Error> {
        // The index at which a watch without `next_index` began. Resuming there avoids a gap.
        let mut began = None;
        let mut failures = 0;
        loop {
            let index = self.next_index.or(began).unwrap_or(0);
            let request = keys::request(Method::GET, self.key).query("recursive", self.is_recursive);
            match client.send(&request.query("waitIndex", index).watch()).await {
                Ok(reply) if reply.status.is_success() && reply.body.is_empty() => {
                    self.is_established = true;
                    began = began.or(reply.index.map(|index| index.saturating_add(1)));
                }
                Ok(reply) => match keys::event(&reply) {
                    Ok(event) => {
                        self.is_established = true;
                        self.next_index = Some(event.modified_index().saturating_add(1));
                        return Ok(event);
                    }
                    // etcdctl continues from the present if the user has asked for no particular index.
                    Err(Error::Keys { code: INDEX_CLEARED, .. })
                        if self.next_index.is_none() && began.is_some() && !terminal::is_enabled() =>
                    {
                        eprintln!("Warning: the watch was interrupted and may have missed changes.");
                        began = None;
                    }
                    Err(error) => return Err(error),
                },
                Err(Error::Cluster(_) | Error::Disabled) if self.is_established => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(backoff(failures)).await;
            failures += 1;
        }
    }
}
