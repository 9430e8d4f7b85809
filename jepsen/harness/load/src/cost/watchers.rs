//! Watchers that start in the past.

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_client::WatchClient;
use tonic::Status;
use tonic::codegen::tokio_stream;

use super::client::Client;
use super::fixture::{put_all, revision_of_put, under};
use crate::deadline::bounded;

/// Puts `count` keys, and then lets as many watchers of another key start before them. Returns the size of the responses.
pub(super) async fn resume(client: &Client, count: u32) -> Result<usize, Status> {
    let start_revision = revision_of_put(client, "last").await?;
    put_all(client, "busy", count, 0).await?;
    revision_of_put(client, "quiet").await?;
    // The watchers' keys enclose the busy ones, as those of real clients do.
    let create = |key: &'static str| pb::WatchCreateRequest { key: key.into(), start_revision, ..Default::default() };
    let creates = (0..count).map(|number| create(if number % 2 == 0 { "absent" } else { "quiet" }));
    receive(client, creates.collect(), count / 2).await
}

/// Replays the first `events` of the keys under `d/`. Returns the size of the responses.
pub(super) async fn replay(client: &Client, events: u32) -> Result<usize, Status> {
    let pb::RangeRequest { key, range_end, .. } = under("d");
    let create = pb::WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() };
    receive(client, vec![create], events).await
}

/// Creates watchers on one stream, and waits until they have received this many `events` together.
async fn receive(client: &Client, creates: Vec<pb::WatchCreateRequest>, events: u32) -> Result<usize, Status> {
    let request =
        |create| pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let requests = tokio_stream::iter(Vec::from_iter(creates.into_iter().map(request)));
    let mut watch = WatchClient::new(client.channel()).max_decoding_message_size(usize::MAX);
    let (mut responses, mut received, mut bytes) = (bounded(watch.watch(requests)).await?.into_inner(), 0, 0);
    while received < events as usize {
        let response = bounded(responses.message()).await?.filter(|response| !response.canceled);
        let response = response.ok_or_else(|| Status::aborted("a watcher has ended"))?;
        (received, bytes) = (received + response.events.len(), bytes + response.encoded_len());
    }
    Ok(bytes)
}
