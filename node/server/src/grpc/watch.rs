//! The `Watch` method. Each stream runs a loop that relays messages between the client and the watch hub.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use axum::Router;
use axum::extract::Request;
use axum::routing::post;
use bytes::Bytes;
use futures_util::StreamExt as _;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::Term;
use quorate_core::error::Error;
use quorate_core::watch::{Delivered, Input, Response};
use quorate_member::budget::Charge;
use quorate_member::memory::Hold;
use quorate_member::rpc::Rpc;
use quorate_member::service::watch::{self, Encoder, Stream};
use quorate_member::status::{Code, Status};
use tonic::Streaming;
use tonic_prost::ProstCodec;

use super::format::{Format, charged};
use super::status::transport_error;
use super::stream::Sender;
use super::{Caller, GaugeGuard, Server, exchange, wants_leader};
use crate::telemetry::metrics::refusals::{Limit, count_refusal};
use crate::telemetry::metrics::{MethodMetrics, Metrics, observe};

/// The hub's responses are encoded together until they have this many bytes.
const BATCH_BYTES: u64 = 128 << 10;
/// The number of encoded batches that may wait for the connection.
const BATCHES_AHEAD: usize = 2;
/// A smaller message is not compressed, because it would hardly shrink, and each message needs a new compressor.
const GZIP_BYTES_MIN: usize = 1 << 10;

pub(super) fn route(router: Router, server: &Arc<Server>) -> Router {
    let server = Arc::clone(server);
    let serve = move |request: Request| async move {
        let format = Format::of(request.headers(), request.extensions());
        let codec = ProstCodec::<(), pb::WatchRequest>::default();
        let request = match exchange::open(codec, request, server.message_bytes_max()).await {
            Ok(request) => request,
            Err(response) => return *response,
        };
        let (wanted, caller) = (wants_leader(request.metadata().as_ref()), Caller::from(&request));
        let frames = server.run_stream(wanted, BATCHES_AHEAD, |server, sender| {
            let format = format.clone();
            async move {
                let _open = GaugeGuard::new(&server.metrics.watch_streams);
                Err(server.watch(&caller, request.into_inner(), format, &sender).await)
            }
        });
        format.stream_response(frames.into_inner().into_inner())
    };
    router.route(Rpc::Watch.path(), post(serve))
}

/// Turns the hub's responses for one stream into bytes.
struct Output {
    stream: Stream,
    encoder: Encoder,
    format: Format,
    metrics: Arc<MethodMetrics>,
}

/// Responses of the hub that have not been encoded yet.
#[derive(Default)]
struct Batch {
    responses: Vec<Response>,
    charges: Vec<Charge>,
    /// The sum of [`Response::bytes`].
    bytes: u64,
}

impl Output {
    fn encode(&mut self, term: Term, batch: Batch) -> Result<Bytes, Status> {
        // A buffer that grows is in memory twice while it is copied.
        let capacity = batch.bytes * expansion(&self.format);
        let (mut buffer, mut messages, mut bytes) = (Vec::with_capacity(capacity as usize), 0, 0);
        for response in batch.responses {
            self.stream.write(&mut self.encoder, term, response, |length, encode| {
                (messages, bytes) = (messages + 1, bytes + length);
                let format = match &self.format {
                    Format::Gzip if length < GZIP_BYTES_MIN => &Format::Plain,
                    format => format,
                };
                format.append_with(length, encode, &mut buffer)
            })?;
        }
        self.metrics.sent_many(messages, bytes);
        self.encoder.end_batch();
        Ok(charged(buffer, batch.charges))
    }
}

impl Server {
    /// Returns the error for a create request that the caller is not authorized to make.
    async fn refusal(&self, caller: &Caller, request: &pb::WatchRequest) -> Option<Status> {
        let keys = watch::keys(request)?;
        self.authorize_read(Rpc::Watch, caller, &keys).await.err()
    }

    fn check_access(&self, caller: &Caller, stream: &mut Stream) -> Result<(), Status> {
        let snapshot = self.snapshot();
        stream.check_access(&snapshot.published.view, || self.author(caller, &snapshot))
    }

    fn hold_watcher(&self, caller: &Caller, bytes: usize) -> Result<Hold, Status> {
        self.memory.holdings.add_watcher(self.client(caller), bytes).inspect_err(|_| count_refusal(Limit::Memory))
    }

    /// Moves messages between the connection, a [`Stream`] and the hub, until the client leaves or the member stops.
    async fn watch(
        &self,
        caller: &Caller,
        mut requests: Streaming<pb::WatchRequest>,
        format: Format,
        frames: &Sender<Bytes>,
    ) -> Status {
        let canceled = || Status::new(Code::Cancelled, "etcdserver: watch canceled");
        let mut hub = self.member.watch();
        let backlog = self.resources.backlogs.open(hub.id, self.client(caller), expansion(&format));
        let encoder = Encoder::new(self.settings.responder, self.settings.limits.message_bytes_max());
        let mut output =
            Output { stream: Stream::new(hub.id), encoder, format, metrics: self.metrics.method(Rpc::Watch.path()) };
        let mut delivery = Delivery { metrics: &self.metrics, began: None, events: 0 };
        let (mut batch, mut has_more_requests) = (Batch::default(), true);
        // A sample may begin after the token has expired, so the client is identified at its first request.
        let mut identity = None;
        let mut auth_changes = pin!(self.member.auth_changes().fuse());
        loop {
            let reads_request =
                has_more_requests && output.stream.accepts_requests(hub.backlog() + batch.responses.len());
            let retry =
                poll_fn(|task| if backlog.take_retry(Some(task.waker())) { Poll::Ready(()) } else { Poll::Pending });
            tokio::select! {
                request = requests.message(), if reads_request => match request {
                    Ok(Some(request)) => {
                        output.metrics.received(request.encoded_len());
                        let refusal = self.refusal(caller, &request).await;
                        identity.get_or_insert_with(|| self.identity(caller));
                        let hold = |bytes| refusal.map_or_else(|| self.hold_watcher(caller, bytes), Err);
                        if let Some(input) = output.stream.admit(request, |bytes| Ok(Box::new(hold(bytes)?))) {
                            hub.send(input);
                        }
                        if let Err(status) = self.check_access(caller, &mut output.stream) {
                            return status;
                        }
                    }
                    // The client sends no more requests, but still reads.
                    Ok(None) => has_more_requests = false,
                    Err(end) => return transport_error(&end).unwrap_or_else(canceled),
                },
                first = hub.next(), if batch.responses.is_empty() => {
                    if first.is_none() {
                        return Error::Stopped.into();
                    }
                    let mut next = first;
                    while let Some(response) = next {
                        if response.cancels_for_size() {
                            report_cancellation(caller, &response);
                        }
                        delivery.add(response.events.len());
                        let sizes = response.events.iter().map(key_and_bytes);
                        self.activity.samples.count_sent(identity.as_deref().unwrap_or_default(), sizes);
                        batch.bytes += response.bytes();
                        batch.charges.extend(backlog.take(&response));
                        batch.responses.push(response);
                        next = if batch.bytes < BATCH_BYTES { hub.try_next() } else { None };
                    }
                }
                slot = frames.reserve(), if !batch.responses.is_empty() => {
                    let Ok(slot) = slot else { return canceled() };
                    let term = {
                        // The hub's responses follow the publication of their state, so this state is at least as new.
                        let view = &self.member.published().view;
                        if let Err(status) = output.stream.check_access(view, || self.author(caller, &self.snapshot())) {
                            return status;
                        }
                        view.term()
                    };
                    let batch = std::mem::take(&mut batch);
                    let bytes = batch.bytes;
                    let frame;
                    (frame, output) = match output.format.cost(bytes) {
                        Some(cost) => {
                            let _delay = self.client(caller).delay();
                            let first = batch.responses.iter().find_map(|response| response.events.first());
                            let key = first.map(|event| key_and_bytes(event).0.to_vec()).unwrap_or_default();
                            let encode = move |_: &Self, _: &Caller| (output.encode(term, batch), output);
                            match self.offload_for(caller, &key, cost, encode).await {
                                Ok(encoded) => encoded,
                                Err(status) => return status,
                            }
                        }
                        None => (output.encode(term, batch), output),
                    };
                    match frame {
                        Ok(frame) => slot.send(Ok(frame)),
                        Err(status) => return status,
                    }
                    hub.taken(bytes);
                    delivery.finish();
                }
                Some(()) = auth_changes.next() => if let Err(status) = self.check_access(caller, &mut output.stream) {
                    return status;
                },
                () = retry => hub.send(Input::Taken(hub.id, 0)),
                () = frames.closed() => return canceled(),
            }
        }
    }
}

/// Returns how many times larger than [`Response::bytes`] a response in `format` can be.
fn expansion(format: &Format) -> u64 {
    if matches!(format, Format::Json(_)) { 2 } else { 1 }
}

fn report_cancellation(caller: &Caller, response: &Response) {
    count_refusal(Limit::WatchResponseBytes);
    tracing::warn!(
        remote = caller.address().map(|address| address.to_string()),
        watch_id = response.watch.map(|watch| watch.0),
        reason = response.cancel_reason,
        "canceled a watcher because its response exceeds the memory budget"
    );
}

/// Returns the key of an event, and the size of its keys and values.
fn key_and_bytes(delivered: &Delivered) -> (&[u8], usize) {
    let pairs = [&delivered.event.kv].into_iter().chain(delivered.prev_kv.as_deref());
    (&delivered.event.kv.key, pairs.map(|kv| kv.key.len() + kv.value.len()).sum())
}

/// Measures how long responses wait for the client's connection.
struct Delivery<'a> {
    metrics: &'a Metrics,
    /// When the oldest pending response was queued.
    began: Option<Instant>,
    /// The number of events in the pending responses.
    events: u32,
}

impl Delivery<'_> {
    fn add(&mut self, events: usize) {
        self.began.get_or_insert_with(Instant::now);
        self.events += u32::try_from(events).unwrap_or(u32::MAX);
        self.metrics.events.inc_by(events as u64);
        self.metrics.pending_events.add(events as i64);
    }

    /// Records that all pending responses have been sent.
    fn finish(&mut self) {
        let (Some(began), events) = (self.began.take(), std::mem::take(&mut self.events)) else { return };
        self.metrics.pending_events.sub(events.into());
        let took = began.elapsed();
        match events {
            0 => observe(&self.metrics.watch_control, took),
            events => {
                observe(&self.metrics.watch_send, took);
                observe(&self.metrics.watch_send_per_event, took / events);
            }
        }
    }
}

impl Drop for Delivery<'_> {
    fn drop(&mut self) {
        self.metrics.pending_events.sub(self.events.into());
    }
}
