//! Watches that share one stream and survive reconnects. A broken stream resumes after the last received event.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::client::{Client, REFUSALS_MAX};
use crate::failure::status_text;

const PAUSE: Duration = Duration::from_millis(100);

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
        let (commands, receiver) = mpsc::channel(16);
        let (responses, output) = mpsc::channel(16);
        tokio::spawn(Stream { client, watches: Vec::new(), responses, leaderless: 0, logins: 0 }.run(receiver));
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
    /// The number of consecutive endpoints that reported having no leader.
    leaderless: usize,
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
        while let End::Broken = self.connection(&mut commands).await {
            self.client.disconnect();
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Runs all watches over one connection.
    async fn connection(&mut self, commands: &mut mpsc::Receiver<Command>) -> End {
        let (requests, receiver) = mpsc::channel(self.watches.len() + 16);
        // Numbers of the watches whose creation the server has yet to answer, in the order of the requests.
        let mut pending = VecDeque::new();
        let mut numbers = BTreeMap::new();
        for (number, watch) in self.watches.iter().enumerate().filter(|(_, w)| !w.ended) {
            pending.push_back(number);
            let _ = requests.send(create(&watch.request)).await;
        }
        let mut stream = match self.client.watch_stream(ReceiverStream::new(receiver)).await {
            Ok(stream) => stream,
            Err(status) => return self.broken(&status).await,
        };
        let mut open = true;
        loop {
            tokio::select! {
                command = commands.recv(), if open => match command {
                    Some(Command::Create(request)) => {
                        let _ = requests.send(create(&request)).await;
                        pending.push_back(self.watches.len());
                        self.watches.push(Watch { request, ended: false });
                    }
                    Some(Command::Progress) => {
                        let union = RequestUnion::ProgressRequest(WatchProgressRequest {});
                        let _ = requests.send(WatchRequest { request_union: Some(union) }).await;
                    }
                    None => open = false,
                },
                message = stream.message() => match message {
                    Ok(Some(response)) => {
                        self.leaderless = 0;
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
        for number in receivers {
            let watch = &mut self.watches[number];
            let last = response.events.last().and_then(|e| e.kv.as_ref());
            watch.ended |= response.canceled;
            watch.request.start_revision = match last {
                Some(kv) => kv.mod_revision + 1,
                None if response.created && watch.request.start_revision > 0 => watch.request.start_revision,
                None => watch.request.start_revision.max(revision + 1),
            };
            let silent = response.created && !response.canceled && response.events.is_empty();
            if !silent && self.responses.send((number, response.clone())).await.is_err() {
                return false;
            }
        }
        true
    }

    async fn broken(&mut self, status: &Status) -> End {
        if self.logs_in_again(status.message()) {
            return End::Broken;
        }
        let lost = matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled);
        // A member that is shutting down or is temporarily unavailable returns this code.
        let is_back_soon = status.code() == Code::Unavailable && status.message() != "etcdserver: no leader";
        if is_back_soon || lost && !status.message().starts_with("etcdserver: ") {
            return End::Broken;
        }
        if status.message() == "etcdserver: no leader" {
            // The member may be cut off from the others.
            self.leaderless += 1;
            if self.leaderless < self.client.config().endpoints.len() {
                return End::Broken;
            }
        }
        let reason = status_text(status);
        for number in 0..self.watches.len() {
            let end = WatchResponse { canceled: true, cancel_reason: reason.clone(), ..WatchResponse::default() };
            if !self.watches[number].ended {
                let _ = self.responses.send((number, end)).await;
            }
        }
        End::Done
    }
}

fn create(request: &WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(request.clone())) }
}
