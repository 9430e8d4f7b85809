//! Watchers that start in the past, and streams with many watchers.

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use quorate_api::etcdserverpb::watch_request::RequestUnion::{self, CreateRequest, ProgressRequest};
use tonic::Status;
use tonic::codegen::tokio_stream;

use super::fixture::{put_all, revision_of_put, under};
use crate::connection::Connection;
use crate::deadline::bounded;

/// Puts `count` keys, and then lets as many watchers of another key start before them. Returns the size of the responses.
pub(super) async fn resume(client: &Connection, count: u32) -> Result<usize, Status> {
    let start_revision = revision_of_put(client, "last").await?;
    put_all(client, "busy", count, 0).await?;
    revision_of_put(client, "quiet").await?;
    // The watchers' keys enclose the busy ones, as those of real clients do.
    let create = |key: &'static str| pb::WatchCreateRequest { key: key.into(), start_revision, ..Default::default() };
    let creates = (0..count).map(|number| create(if number % 2 == 0 { "absent" } else { "quiet" }));
    receive(client, creates.map(CreateRequest).collect(), count / 2, |response| response.events.len()).await
}

/// Replays the first `events` of the keys under `d/`. Returns the size of the responses.
pub(super) async fn replay(client: &Connection, events: u32) -> Result<usize, Status> {
    let pb::RangeRequest { key, range_end, .. } = under("d");
    let create = pb::WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() };
    receive(client, vec![CreateRequest(create)], events, |response| response.events.len()).await
}

/// Creates `count` watchers on one stream, and requests its progress as often. Returns the size of the responses.
pub(super) async fn request_progress(client: &Connection, count: u32) -> Result<usize, Status> {
    let create = CreateRequest(pb::WatchCreateRequest { key: "absent".into(), ..Default::default() });
    let requests = [create, ProgressRequest(pb::WatchProgressRequest {})].map(|it| vec![it; count as usize]);
    receive(client, requests.concat(), count, |response| usize::from(!response.created)).await
}

/// Sends `requests` on one stream, and waits until the sum of `count` for its responses has reached `wanted`.
async fn receive(
    client: &Connection,
    requests: Vec<RequestUnion>,
    wanted: u32,
    count: fn(&pb::WatchResponse) -> usize,
) -> Result<usize, Status> {
    let requests = requests.into_iter().map(|request| pb::WatchRequest { request_union: Some(request) });
    let requests = tokio_stream::iter(Vec::from_iter(requests));
    let mut watch = WatchClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    let (mut responses, mut received, mut bytes) = (bounded(watch.watch(requests)).await?.into_inner(), 0, 0);
    while received < wanted as usize {
        let response = bounded(responses.message()).await?.filter(|response| !response.canceled);
        let response = response.ok_or_else(|| Status::aborted("a watcher has ended"))?;
        (received, bytes) = (received + count(&response), bytes + response.encoded_len());
    }
    Ok(bytes)
}
