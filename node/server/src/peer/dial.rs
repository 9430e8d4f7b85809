//! The dialling side of a peer stream. It connects, sends a hello and then the queued frames, and reconnects when the
//! stream closes.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use axum::http;
use hyper_util::rt::TokioIo;
use quorate_api::quorate::peer::v1 as pb;
use quorate_api::quorate::peer::v1::peer_client::PeerClient;
use quorate_core::NodeId;
use quorate_member::peer::link::{ATTEMPTS_MAX, Attempt, DialEnd, Handshake, Kind, Side};
use quorate_member::peer::seat::ProcessId;
use quorate_member::url::{Address, Url};
use quorate_tls::{Connector, HANDSHAKE_TIMEOUT};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Streaming};
use tower::ServiceExt as _;
use tracing::{info, warn};

use super::directory::DialFailure;
use super::failure::{DialError, Failure};
use super::opening::{EarlyEnd, Opening};
use super::outgoing::Outgoing;
use super::probe::probe;
use super::silence::SilenceLimit;
use super::{
    CLUSTER_MISMATCH, Directory, Lane, MESSAGE_BYTES_MAX, OBJECTION_PAUSE_MAX, announced_timeout, in_time, is_duplex,
    mark_duplex,
};
use crate::inline;
use crate::lasting::Lasting;
use crate::listener::Pulse;

/// Pings make an idle peer send something.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// The time limit for a ping on a connection that keeps accepting data.
const PING_TIMEOUT: Duration = Duration::from_secs(120);
/// An established connection may be silent for at least this long. (etcd: `--raft-read-timeout`)
const SILENCE_MIN: Duration = Duration::from_secs(5);

/// Keeps one stream to one peer open.
pub(super) struct Dial {
    pub(super) directory: Arc<Directory>,
    pub(super) to: NodeId,
    /// Ends the pause before the next attempt.
    pub(super) dial_now: Arc<Notify>,
    pub(super) kind: Kind,
}

impl Dial {
    /// Dials again whenever the stream ends, until the task is aborted.
    pub(super) async fn run(self, urls: Vec<Url>) {
        // Reasons that were logged since the last stream.
        let mut logged = BTreeSet::new();
        let mut objections = Lasting::default();
        let mut attempt = Attempt::default();
        while let Some(url) = urls.get(attempt.url) {
            self.directory.wait_until_dialled(self.to).await;
            let mut opened = None;
            let early_end = Arc::<OnceLock<EarlyEnd>>::default();
            let Err(end) = self.connect(url, &early_end, &mut opened).await;
            let end = early_end.get().filter(|_| opened.is_none()).map_or(end, EarlyEnd::error);
            let (kind, reason) = (end.kind(), end.to_string());
            if opened.is_none() && kind != Failure::OutOfFiles {
                let status = if let DialError::Call(status) = &end { Some(status) } else { None };
                self.directory.not_opened(self.to, url, status);
            }
            let outcome = match opened {
                Some(at) => {
                    logged.clear();
                    objections = Lasting::default();
                    DialEnd::Closed(at.elapsed())
                }
                None if kind.suggests_death() => DialEnd::Refused,
                None => DialEnd::Failed,
            };
            let Some(next) = self.directory.dial_ended(self.to, self.kind, outcome) else { return };
            attempt = next;
            // A peer may object until it has dialled this member itself.
            if kind == Failure::Misplaced {
                objections.observe(Instant::now(), OBJECTION_PAUSE_MAX);
            }
            let is_reported = self.kind == Kind::Urgent && (kind != Failure::Misplaced || objections.has_lasted());
            if is_reported {
                let public_reason = end.public_reason();
                let failure = DialFailure { url: url.clone(), kind, reason: reason.clone(), public_reason };
                self.directory.note_dial_result(self.to, Some(failure));
            }
            if is_reported && logged.insert(reason.clone()) {
                warn!(peer = format!("{:x}", self.to.0), url = url.to_string(), reason, "lost the stream to a peer");
                // Start scripts, such as Bitnami's, search for exactly this value of `error`.
                if kind == Failure::OtherCluster {
                    warn!(
                        remote_peer_id = format!("{:x}", self.to.0),
                        error = CLUSTER_MISMATCH,
                        "request sent was ignored by remote peer due to cluster ID mismatch"
                    );
                }
            }
            // Until the switch only etcd's word counts, because the peer may be a canary that was forced to continue alone.
            if kind == Failure::Removed && !self.directory.follows_etcd() {
                self.directory.note_own_removal();
            }
            let _ = tokio::time::timeout(attempt.pause, self.dial_now.notified()).await;
        }
    }

    /// Opens the stream, waits until it closes, and returns the reason. Sets `opened` when the peer's hello arrives.
    async fn connect(
        &self,
        url: &Url,
        early_end: &Arc<OnceLock<EarlyEnd>>,
        opened: &mut Option<Instant>,
    ) -> Result<Infallible, DialError> {
        let Self { directory, to, kind, .. } = self;
        let lane = &Arc::<Lane>::default();
        let (to, identity) = (*to, directory.identity());
        let pulse = Arc::<Pulse>::default();
        let attempt = || {
            let (url, connector, pulse) = (url.clone(), directory.connector().clone(), Arc::clone(&pulse));
            let early_end = Arc::clone(early_end);
            async move { open_watched_channel(&url, &connector, pulse, early_end).await }
        };
        let channel = staggered(directory.connector().dial_timeout() / ATTEMPTS_MAX, attempt).await?;
        let counted = Arc::clone(&pulse);
        let watch = move |response: http::Response<_>| response.map(|body| counted.watch_body(body));
        let mut client = PeerClient::new(channel.clone().map_response(watch))
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let mut outgoing = Request::new(Outgoing::open(lane, directory.hello(to, Some(url))));
        directory.announce_timeout(outgoing.metadata_mut());
        let offers_duplex = directory.trust().is_some_and(|trust| trust.receives_from(url));
        if offers_duplex {
            mark_duplex(outgoing.metadata_mut());
        }
        let answer = match kind {
            Kind::Urgent => in_time(client.exchange(outgoing)).await?,
            Kind::Bulk => in_time(client.snapshot(outgoing)).await?,
        };
        let agrees_to_duplex = is_duplex(answer.metadata())?;
        let handshake = Handshake {
            kind: *kind,
            side: Side::Dialled,
            is_duplex: offers_duplex && agrees_to_duplex,
            has_tls: url.is_secure(),
            election_timeout: announced_timeout(answer.metadata()),
        };
        let mut incoming = answer.into_inner();
        let hello = identity.check(in_time(incoming.message()).await?)?;
        if hello.member_id != to.0 {
            return Err(DialError::OtherMember(NodeId(hello.member_id)));
        }
        directory.answered(url, &hello)?;
        *opened = Some(Instant::now());
        let _open = directory.open_stream(to, handshake, lane, &pulse);
        if *kind == Kind::Urgent {
            directory.note_dial_result(to, None);
            info!(peer = format!("{:x}", to.0), url = url.to_string(), "opened the stream to a peer");
            // Start scripts take etcd's line as proof that this member still belongs to the cluster. An incoming
            // stream would not prove that, because peers also dial removed members.
            info!(
                readable = "",
                local_member_id = format!("{:x}", identity.member.0),
                remote_peer_id = format!("{:x}", to.0),
                "established TCP streaming connection with remote peer"
            );
        }
        Err(tokio::select! {
            end = self.receive(incoming, ProcessId::of(&hello), &pulse, handshake.is_duplex) => end,
            () = pulse.dead() => DialError::Silent,
            never = probe(channel, |time| directory.note_round_trip(to, time)), if *kind == Kind::Urgent => match never {},
        })
    }

    /// Passes the peer's frames to the member until the stream ends, and returns the reason.
    async fn receive(
        &self,
        mut incoming: Streaming<pb::Message>,
        process: ProcessId,
        pulse: &Pulse,
        is_duplex: bool,
    ) -> DialError {
        let received = self.directory.received_bytes(self.to);
        loop {
            match incoming.message().await.map(|next| next?.message) {
                Ok(Some(pb::message::Message::Frames(pb::Frames { frames }))) if is_duplex => {
                    // The stream to a removed member stays open, because that member may need the last entries.
                    let _ = self.directory.deliver((self.to, process), frames, pulse, &received);
                }
                Ok(_) => return DialError::Closed,
                Err(status) => return status.into(),
            }
        }
    }
}

/// Starts a new attempt every `interval`, and returns the result of the first to finish. Packets to a peer that is
/// not up yet may be dropped, so a single attempt would notice the peer only seconds after it starts. That is too slow,
/// because an initial member that has lost its disk listens for the others for the duration of only a few attempts.
async fn staggered<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
    interval: Duration,
    attempt: impl Fn() -> F,
) -> T {
    let mut attempts = JoinSet::new();
    loop {
        if attempts.len() < ATTEMPTS_MAX as usize {
            attempts.spawn(attempt());
        }
        if let Ok(Some(ended)) = tokio::time::timeout(interval, attempts.join_next()).await {
            return ended.expect("no attempt panics");
        }
    }
}

pub(super) async fn open_channel(url: &Url, connector: &Connector) -> Result<Channel, tonic::transport::Error> {
    open_watched_channel(url, connector, Arc::default(), Arc::default()).await
}

async fn open_watched_channel(
    url: &Url,
    connector: &Connector,
    pulse: Arc<Pulse>,
    early_end: Arc<OnceLock<EarlyEnd>>,
) -> Result<Channel, tonic::transport::Error> {
    const WINDOW_BYTES: u32 = 16 << 20;
    let silence = PING_INTERVAL + connector.dial_timeout();
    // After a TLS handshake, the peer may have to check this member's address in DNS before it sends anything.
    let first_silence = if url.is_secure() { silence.max(HANDSHAKE_TIMEOUT) } else { silence };
    let early_end = url.is_secure().then_some(early_end);
    let (url, connector) = target(url, connector);
    let connector = connector.map_response(move |stream: TokioIo<_>| {
        TokioIo::new(SilenceLimit::new(
            Box::new(Opening::new(stream.into_inner(), early_end.clone())),
            Arc::clone(&pulse),
            first_silence,
            silence.max(SILENCE_MIN),
        ))
    });
    Endpoint::from_shared(url)?
        .executor(inline::Executor)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .connect_with_connector(connector)
        .await
}

/// Returns the URI and the connector that together reach `url`, which may be that of a Unix socket.
pub(super) fn target(url: &Url, connector: &Connector) -> (String, Connector) {
    match url.address() {
        Address::Tcp { .. } => (url.to_string(), connector.clone()),
        Address::Unix(path) => {
            let scheme = if url.is_secure() { "https" } else { "http" };
            (format!("{scheme}://localhost"), connector.clone().to_socket(path))
        }
    }
}

/// Formats an error with all its causes, because tonic's own message is only "transport error".
pub(super) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        // Some errors already include their cause.
        if !text.ends_with(&error.to_string()) {
            text = format!("{text}: {error}");
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const LONG: Duration = Duration::from_millis(250);

    #[tokio::test]
    async fn an_attempt_that_hangs_does_not_keep_others_from_trying() {
        let begun = AtomicUsize::new(0);
        let attempt = || {
            let number = begun.fetch_add(1, Ordering::Relaxed);
            async move { if number < 2 { std::future::pending().await } else { number } }
        };
        assert_eq!(staggered(LONG, attempt).await, 2);
    }

    #[tokio::test]
    async fn attempts_in_flight_are_limited() {
        let begun = AtomicUsize::new(0);
        let attempt = || {
            begun.fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(LONG)
        };
        staggered(Duration::from_millis(1), attempt).await;
        assert!(begun.into_inner() <= ATTEMPTS_MAX as usize);
    }
}
