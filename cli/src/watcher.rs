//! Watches that share one stream and survive reconnects. A broken stream resumes after the last received event.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use quorate_core::error::Error;
use quorate_member::client::{Outcome, backoff};
use quorate_member::status::{COMPACTED, Reason, is_etcd_error};
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::client::{Attempt, Client, REFUSALS_MAX};
use crate::failure::status_text;
use crate::terminal;

/// The interval between the stream's own progress requests. They let a watch without events resume on another endpoint at a
/// recent revision, which is unlikely to be compacted.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// With several endpoints, a watch waits this long for a leader.
const ELECTION_TIME: Duration = Duration::from_secs(3);
/// The user is warned if a broken stream has found no endpoint for this long.
const WARN_AFTER: Duration = Duration::from_secs(3);

enum Command {
    Create(WatchCreateRequest),
    Progress,
}

/// Several watches, numbered from 0 in the order of their creation.
#[derive(Debug)]
pub struct Watcher {
    commands: mpsc::Sender<Command>,
}

impl Watcher {
    /// Starts the stream. Returns the watcher and a receiver of responses, each with the number of its watch.
    ///
    /// Only responses with events, progress reports and cancellations are passed on.
    pub fn start(client: Arc<Client>) -> (Watcher, mpsc::Receiver<(usize, WatchResponse)>) {
        Self::spawn(client, false)
    }

    /// Starts a stream as [`Watcher::start`] does, but its watches continue after a time without a leader.
    pub(crate) fn start_persistent(client: Arc<Client>) -> (Watcher, mpsc::Receiver<(usize, WatchResponse)>) {
        Self::spawn(client, true)
    }

    fn spawn(client: Arc<Client>, is_persistent: bool) -> (Watcher, mpsc::Receiver<(usize, WatchResponse)>) {
        let (commands, receiver) = mpsc::channel(16);
        let (responses, output) = mpsc::channel(16);
        let stream = Stream {
            client,
            watches: Vec::new(),
            responses: responses.clone(),
            is_persistent,
            leaderless_since: None,
            logins: 0,
            failures: 0,
            progress_requests: 0,
        };
        tokio::spawn(async move {
            tokio::select! {
                () = stream.run(receiver) => {}
                () = responses.closed() => {}
            }
        });
        (Watcher { commands }, output)
    }

    /// Adds a watch.
    pub async fn create(&self, request: WatchCreateRequest) {
        let _ = self.commands.send(Command::Create(request)).await;
    }

    /// Requests a progress report.
    pub async fn progress(&self) {
        let _ = self.commands.send(Command::Progress).await;
    }
}

/// The state that is needed to recreate a watch on a new stream.
struct Watch {
    /// The request, whose start revision advances with every response.
    request: WatchCreateRequest,
    ended: bool,
}

/// Why a stream ended.
enum End {
    Broken,
    /// The receiver is gone, or the server refuses the stream.
    Done,
}

struct Stream {
    client: Arc<Client>,
    watches: Vec<Watch>,
    responses: mpsc::Sender<(usize, WatchResponse)>,
    /// Whether the stream waits for a leader without a limit.
    is_persistent: bool,
    /// Since when members have been reporting that they have no leader.
    leaderless_since: Option<Instant>,
    /// The number of streams that have broken since the last events or progress.
    failures: u32,
    /// The number of the user's progress requests that have not been answered.
    progress_requests: usize,
    /// How many logins in a row were followed by a refused token.
    logins: u32,
}

impl Stream {
    async fn run(mut self, mut commands: mpsc::Receiver<Command>) {
        // Wait for the first watch, because the server does not respond on a stream until it has one.
        while self.watches.is_empty() {
            match commands.recv().await {
                Some(Command::Create(request)) => self.watches.push(Watch { request, ended: false }),
                Some(Command::Progress) => {}
                None => return,
            }
        }
        loop {
            let (attempt, token) = match self.attempt().await {
                Ok(found) => found,
                Err(status) => return self.cancel_all(&status).await,
            };
            if let End::Done = self.connection(attempt.clone(), token, &mut commands).await {
                return;
            }
            attempt.discard();
            sleep(backoff(self.failures)).await;
            self.failures = self.failures.saturating_add(1);
        }
    }

    /// Waits for an endpoint. Warns if that takes long, because the silence would look like an absence of changes.
    async fn attempt(&self) -> Result<(Attempt, Option<String>), Status> {
        let mut attempt = std::pin::pin!(self.client.attempt_stream());
        if let Ok(found) = timeout(WARN_AFTER, &mut attempt).await {
            return found;
        }
        if self.failures > 0 && terminal::is_enabled() {
            eprintln!("Warning: the watch is interrupted, and resumes when an endpoint responds.");
        }
        attempt.await
    }

    fn has_other_endpoints(&self) -> bool {
        self.client.config().endpoints.len() > 1
    }

    /// Runs all watches over one connection.
    async fn connection(
        &mut self,
        attempt: Attempt,
        token: Option<String>,
        commands: &mut mpsc::Receiver<Command>,
    ) -> End {
        let (requests, receiver) = mpsc::channel(self.watches.len() + 16);
        // Numbers of the watches whose creation the server has yet to answer, in the order of the requests.
        let mut pending = VecDeque::new();
        let mut numbers = BTreeMap::new();
        for (number, watch) in self.watches.iter().enumerate().filter(|(_, w)| !w.ended) {
            pending.push_back(number);
            let _ = requests.send(create(&watch.request)).await;
        }
        let mut stream = match self.client.watch_on(attempt, token.as_deref(), ReceiverStream::new(receiver)).await {
            Ok(stream) => stream,
            Err(status) => return self.broken(&status).await,
        };
        let mut open = true;
        let mut polls = interval_at(Instant::now() + PROGRESS_INTERVAL, PROGRESS_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = polls.tick(), if self.has_other_endpoints() => drop(requests.try_send(progress())),
                command = commands.recv(), if open => match command {
                    Some(Command::Create(request)) => {
                        let _ = requests.send(create(&request)).await;
                        pending.push_back(self.watches.len());
                        self.watches.push(Watch { request, ended: false });
                    }
                    Some(Command::Progress) => {
                        self.progress_requests += 1;
                        let _ = requests.send(progress()).await;
                    }
                    None => open = false,
                },
                message = stream.message() => match message {
                    Ok(Some(response)) => {
                        self.leaderless_since = None;
                        if !response.created {
                            self.failures = 0;
                        }
                        if response.canceled && self.logs_in_again(&response.cancel_reason) {
                            return End::Broken;
                        }
                        let created = if response.created { pending.pop_front() } else { None };
                        let receivers = match created {
                            // A refused watch has no ID.
                            Some(number) if response.canceled => vec![number],
                            Some(number) => {
                                if pending.is_empty() {
                                    self.logins = 0;
                                }
                                numbers.insert(response.watch_id, number);
                                vec![number]
                            }
                            // A progress report for the whole stream carries no watch's ID.
                            None if response.watch_id == -1 => numbers.values().copied().collect(),
                            None => numbers.get(&response.watch_id).copied().into_iter().collect(),
                        };
                        if response.canceled {
                            numbers.remove(&response.watch_id);
                        }
                        if !self.pass_on(response, receivers).await {
                            return End::Done;
                        }
                    }
                    Ok(None) => return End::Broken,
                    Err(status) => return self.broken(&status).await,
                },
            }
        }
    }

    /// Whether `error` calls for a new connection, which logs in again. A stream keeps the token that it was opened with.
    fn logs_in_again(&mut self, error: &str) -> bool {
        let again = self.logins < REFUSALS_MAX && self.client.needs_login(error, false);
        self.logins += u32::from(again);
        again
    }

    /// Passes `response` on to the watches with the numbers `receivers`. False if the channel's receiver is gone.
    async fn pass_on(&mut self, response: WatchResponse, receivers: Vec<usize>) -> bool {
        let revision = response.header.as_ref().map_or(0, |h| h.revision);
        let is_progress = response.watch_id == -1 && !response.created && !response.canceled;
        let is_own_progress = is_progress && self.progress_requests == 0;
        self.progress_requests = self.progress_requests.saturating_sub(usize::from(is_progress));
        // The last receiver gets the response itself.
        for (response, number) in std::iter::repeat_n(response, receivers.len()).zip(receivers) {
            let watch = &mut self.watches[number];
            let last = response.events.last().and_then(|e| e.kv.as_ref());
            watch.ended |= response.canceled;
            watch.request.start_revision = match last {
                Some(kv) => kv.mod_revision + 1,
                None if response.created && watch.request.start_revision > 0 => watch.request.start_revision,
                None => watch.request.start_revision.max(revision + 1),
            };
            let silent = is_own_progress || response.created && !response.canceled && response.events.is_empty();
            if !silent && self.responses.send((number, response)).await.is_err() {
                return false;
            }
        }
        true
    }

    async fn broken(&mut self, status: &Status) -> End {
        if self.logs_in_again(status.message()) {
            return End::Broken;
        }
        let resumes = if Reason::of(status.message()) == Error::NoLeader {
            let waited = self.leaderless_since.get_or_insert_with(Instant::now).elapsed();
            self.is_persistent || self.has_other_endpoints() && waited < ELECTION_TIME
        } else {
            let is_cut = matches!(status.code(), Code::Unknown | Code::Internal | Code::Cancelled);
            self.client.outcome(status) != Outcome::Rejected || is_cut && !is_etcd_error(status.message())
        };
        if resumes {
            return End::Broken;
        }
        self.cancel_all(status).await;
        End::Done
    }

    async fn cancel_all(&self, status: &Status) {
        let reason = status_text(status);
        for number in 0..self.watches.len() {
            let end = WatchResponse { canceled: true, cancel_reason: reason.clone(), ..WatchResponse::default() };
            if !self.watches[number].ended {
                let _ = self.responses.send((number, end)).await;
            }
        }
    }
}

fn progress() -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) }
}

fn create(request: &WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(request.clone())) }
}

/// Whether a watch has ended because its history is compacted. A member also sets `compact_revision` if a revision is too
/// large for its memory. That history still exists, and `cancel_reason` explains the problem.
pub(crate) fn is_compacted(response: &WatchResponse) -> bool {
    let reason = &response.cancel_reason;
    response.compact_revision != 0 && (reason.is_empty() || Reason::within(reason) == COMPACTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_oversized_revision_is_not_a_compaction() {
        let canceled = |compact_revision, reason: &str| WatchResponse {
            canceled: true,
            compact_revision,
            cancel_reason: reason.to_owned(),
            ..Default::default()
        };
        assert!(is_compacted(&canceled(8, "")));
        assert!(is_compacted(&canceled(8, "mvcc: required revision has been compacted")));
        assert!(!is_compacted(&canceled(8, "the events of revision 7 need 900 bytes")));
        assert!(!is_compacted(&canceled(0, "")));
    }
}
