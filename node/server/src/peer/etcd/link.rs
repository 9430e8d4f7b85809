//! The traffic that this member starts with one etcd: dialling its stream, and sending it messages and questions.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::http::header::CONTENT_TYPE;
use axum::http::{Method, Request, StatusCode};
use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use quorate_core::NodeId;
use quorate_etcd::adapter::io::Input;
use quorate_etcd::peer::http::{self, header, path};
use quorate_etcd::peer::{Message, Question, frames};
use quorate_member::url::Url;
use tracing::{info, warn};

use super::Transport;
use super::client::{QUORATE, hex, within};
use super::error::LinkError;
use crate::peer::Lane;

/// A stream or a request is given up after this long without a byte. (etcd: ConnReadTimeout)
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The first pause before a stream is dialled again, and the pause after a failed POST.
const REDIAL_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause before a stream is dialled again.
const REDIAL_PAUSE_MAX: Duration = Duration::from_secs(1);
/// The timeout of [`Question::HashKv`], for which etcd reads its whole database.
const HASH_TIMEOUT: Duration = Duration::from_secs(240);
/// The most bytes of a refusal's text that are read.
const REFUSAL_BYTES_MAX: usize = 1 << 10;

/// The state of the traffic with one member.
#[derive(Debug, Default)]
pub(super) struct Link {
    /// The frames for the stream that the member has dialled.
    pub(super) stream: Lane,
    /// The messages to send by POST, because there is no such stream.
    posts: Lane,
    /// The number of URLs that have failed. It selects the URL for the next request.
    failed_urls: AtomicUsize,
    /// The failures that were logged since the last stream opened.
    logged: Mutex<BTreeSet<String>>,
}

impl Link {
    /// Returns whether `reason` is new since the last stream opened, and should therefore be logged.
    fn is_new_failure(&self, reason: &LinkError) -> bool {
        self.logged.lock().expect("no holder panics").insert(reason.to_string())
    }
}

impl Transport {
    /// Queues `message` for its receiver, or drops it if too much is queued.
    pub(super) fn send(&self, message: &Message) {
        let (link, metrics) = (self.link(NodeId(message.to)), &self.server.metrics);
        let (lane, bytes) = match link.stream.is_open() {
            true => (&link.stream, frames::encode(message)),
            false => (&link.posts, frames::encode_message(message)),
        };
        let (length, label) = (bytes.len(), [format!("{:x}", message.to)]);
        match lane.send(vec![bytes], length) {
            true => metrics.peer_sent_bytes.with_label_values(&label).inc_by(length as u64),
            false => metrics.peer_sent_failures.with_label_values(&label).inc(),
        }
    }

    /// Sends `question` to a member, and reports the answer or the failure to the adapter.
    pub(super) async fn ask(self: Arc<Self>, to: NodeId, question: Question) {
        let (client, cluster, began) = (&self.client, self.directory.identity().cluster, std::time::Instant::now());
        let timeout = match question {
            Question::Version => self.server.settings.election_timeout.max(Duration::from_secs(1)),
            Question::HashKv(_) => HASH_TIMEOUT,
            _ => SILENCE_MAX,
        };
        let is_about_lease = matches!(question, Question::KeepAlive { .. } | Question::TimeToLive { .. });
        // The replica repeats a request about a lease, so one that has waited for long is only in the way.
        let turn = match is_about_lease {
            true => tokio::time::timeout(timeout / 5, self.lease_requests.acquire()).await.map(Some),
            false => Ok(None),
        };
        let answer = match turn {
            Ok(_permit) => {
                self.at_url(to, |url| async move { client.ask(&url, cluster, question, timeout).await }).await
            }
            Err(_) => Err(LinkError::TooManyLeaseRequests),
        };
        if question == Question::Version {
            match &answer {
                Ok(_) if self.directory.runs_quorate(to) => {} // The native stream has its own probe.
                Ok(_) => self.directory.note_round_trip(to, began.elapsed()),
                // If the program is known, the failure of its stream is logged instead.
                Err(_) if self.server.migration.status().programs.contains_key(&to) => {}
                // A member that has just started learns the URLs from its log, or from the peer's first request.
                Err(_) if self.directory.urls_of(to).is_empty() => {}
                Err(reason) if self.link(to).is_new_failure(reason) => {
                    let reason = reason.to_string();
                    warn!(peer = format!("{:x}", to.0), reason, "cannot find out whether a peer runs etcd or Quorate");
                }
                Err(_) => {}
            }
        }
        self.server.member.receive_from_etcd([Input::Answer { from: to, question, answer: answer.ok() }]);
    }

    /// Receives the stream of the etcd `peer` and posts the messages for it, until the task is aborted.
    pub(super) async fn connect(self: Arc<Self>, peer: NodeId) {
        tokio::join!(self.keep_receiving(peer), self.keep_posting(peer));
    }

    async fn keep_posting(&self, to: NodeId) {
        let link = self.link(to);
        let (mut queue, mut waiting_bytes) = link.posts.open();
        loop {
            while let Some(message) = queue.recv().await.and_then(|mut batch| batch.pop()) {
                waiting_bytes.fetch_sub(message.len(), Ordering::Relaxed);
                let post = |url| async move {
                    self.client
                        .call(&url, self.raft_request(Method::POST, path::PIPELINE, to, message)?, SILENCE_MAX)
                        .await
                };
                if !self.at_url(to, post).await.is_ok_and(|response| response.status().is_success()) {
                    self.server.metrics.peer_sent_failures.with_label_values(&[format!("{:x}", to.0)]).inc();
                    break;
                }
            }
            // A failure replaces the queue, because its messages are stale by then.
            (queue, waiting_bytes) = link.posts.open();
            tokio::time::sleep(REDIAL_PAUSE).await;
        }
    }

    async fn keep_receiving(&self, from: NodeId) {
        let (link, peer, mut pause) = (self.link(from), format!("{:x}", from.0), REDIAL_PAUSE);
        loop {
            let reason = match self.at_url(from, |url| self.dial(from, url)).await {
                Ok(body) => {
                    link.logged.lock().expect("no holder panics").clear();
                    info!(peer, "opened the stream from an etcd peer");
                    self.directory.note_connected(from);
                    let Err(reason) = self.receive(from, body).await;
                    if !self.directory.runs_quorate(from) {
                        self.directory.note_disconnected(from);
                    }
                    pause = REDIAL_PAUSE;
                    reason
                }
                Err(reason) => reason,
            };
            if !self.directory.runs_quorate(from) && link.is_new_failure(&reason) {
                warn!(peer, reason = reason.to_string(), "lost the stream from an etcd peer");
            }
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(REDIAL_PAUSE_MAX);
        }
    }

    /// Opens the stream of messages from an etcd. etcd sends its appends there too, unless `msgapp` is dialled.
    async fn dial(&self, from: NodeId, url: Url) -> Result<Incoming, LinkError> {
        let identity = self.directory.identity();
        let path = format!("{}{:x}", path::MESSAGE_STREAM, identity.member.0);
        let request = self.raft_request(Method::GET, &path, from, Bytes::new())?;
        let (head, body) = self.client.stream(&url, request, SILENCE_MAX).await?.into_parts();
        if head.headers.contains_key(QUORATE) {
            return Err(LinkError::RunsQuorate);
        }
        if head.status == StatusCode::OK {
            return Ok(body);
        }
        if head.status == StatusCode::GONE && hex(&head.headers, header::CLUSTER_ID) == Some(identity.cluster.0) {
            self.directory.note_own_removal();
        }
        let text = tokio::time::timeout(SILENCE_MAX, Limited::new(body, REFUSAL_BYTES_MAX).collect()).await;
        let text = text.ok().and_then(Result::ok).map(|text| text.to_bytes()).unwrap_or_default();
        Err(LinkError::Refused { status: head.status, text: String::from_utf8_lossy(&text).trim_end().to_owned() })
    }

    /// Passes the messages of a stream to the adapter, and returns the reason why the stream has ended.
    async fn receive(&self, from: NodeId, mut body: Incoming) -> Result<std::convert::Infallible, LinkError> {
        let (metrics, label) = (&self.server.metrics, [format!("{:x}", from.0)]);
        let received = metrics.peer_received_bytes.with_label_values(&label);
        let (mut decoder, mut inputs) = (frames::Decoder::default(), Vec::new());
        loop {
            let bytes = next_bytes(&mut body).await?.ok_or(LinkError::Closed)?;
            received.inc_by(bytes.len() as u64);
            decoder.push(&bytes);
            let malformed = |error| {
                metrics.peer_received_failures.with_label_values(&label).inc();
                LinkError::Malformed(error)
            };
            while let Some(message) = decoder.next_message().map_err(malformed)? {
                // etcd also passes on the requests of other members, but only a leader needs those.
                if message.from == from.0 {
                    inputs.push(Input::Message(message));
                }
            }
            if !inputs.is_empty() {
                self.server.member.receive_from_etcd(inputs.drain(..));
            }
        }
    }

    /// Builds a request with the headers that etcd expects below `/raft`.
    fn raft_request(&self, method: Method, path: &str, to: NodeId, body: Bytes) -> Result<Request<Bytes>, LinkError> {
        let identity = self.directory.identity();
        let version = self.server.migration.cluster_version().ok_or(LinkError::NotFollowing)?;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(CONTENT_TYPE, http::PROTOBUF)
            .header(header::SERVER_FROM, format!("{:x}", identity.member.0))
            .header(header::RAFT_TO, format!("{:x}", to.0))
            .header(header::CLUSTER_ID, format!("{:x}", identity.cluster.0))
            .header(header::SERVER_VERSION, version.to_string())
            .header(header::MIN_CLUSTER_VERSION, http::MIN_CLUSTER_VERSION)
            .header(header::PEER_URLS, self.directory.urls().join(",").into_bytes());
        request.body(body).map_err(LinkError::http)
    }

    /// Calls `request` with one URL of member `id`. After a failure, later requests use its next URL.
    async fn at_url<T, F>(&self, id: NodeId, request: impl FnOnce(Url) -> F) -> Result<T, LinkError>
    where
        F: Future<Output = Result<T, LinkError>>,
    {
        let (link, urls) = (self.link(id), self.directory.urls_of(id));
        let failed = link.failed_urls.load(Ordering::Relaxed);
        let url = &urls[failed.checked_rem(urls.len()).ok_or(LinkError::NoUrls)?];
        request(url.clone()).await.map_err(|error| {
            // Concurrent failures of one URL count once.
            let _ = link.failed_urls.compare_exchange(failed, failed + 1, Ordering::Relaxed, Ordering::Relaxed);
            LinkError::At { url: url.clone(), error: Box::new(error) }
        })
    }
}

/// Returns the next bytes of `body`, or `None` at its end. Fails after [`SILENCE_MAX`].
pub(super) async fn next_bytes<B>(body: &mut B) -> Result<Option<Bytes>, LinkError>
where
    B: hyper::body::Body<Data = Bytes, Error: std::error::Error + Send + Sync + 'static> + Unpin,
{
    let frame = within(SILENCE_MAX, async { body.frame().await.transpose().map_err(LinkError::http) }).await?;
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}
