//! A watcher of all keys. After an interruption it resumes where it was, or, like a cache that was restored from a
//! backup, from the oldest revision that compaction has left. It stops at the last write of the run.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use prost::Message as _;
use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::Revision;
use quorate_jepsen::history::Op;
use quorate_jepsen::wire;

use super::{Client, LAST_KEY};
use crate::record::Event;
use crate::run::auth::is_stale_token;
use crate::run::connection::WATCH;

/// A watcher closes its stream after less than this many seconds.
const SECONDS_MAX: u64 = 8;
/// The maximum number of revisions by which a watcher goes back.
const REVISIONS_BACK: i64 = 100;
/// The pause between two streams.
const PAUSE: Duration = Duration::from_millis(50);

pub(crate) async fn run(mut client: Client) {
    // The first revision that was not delivered yet; 0 before the first response.
    let mut next = 0;
    while !watch(&mut client, &mut next).await {
        client.disconnect();
        tokio::time::sleep(PAUSE).await;
        if next > REVISIONS_BACK && client.draw(3) == 0 {
            let oldest = next - i64::try_from(client.draw(REVISIONS_BACK.unsigned_abs())).expect("small");
            if client.execute(Op::Compact(Revision(oldest))).await.is_ok() {
                next = oldest;
            }
        }
    }
}

/// Watches from the beginning, and compacts nothing. Without a watcher the checker has to guess which lease expired when.
pub(crate) async fn observe(mut client: Client) {
    let mut next = 1;
    while !watch(&mut client, &mut next).await {
        client.disconnect();
        tokio::time::sleep(PAUSE).await;
    }
}

/// Records the responses of a watcher that starts at revision `next`, until its stream ends or the last write of the
/// run arrives. Returns whether that write arrived.
async fn watch(client: &mut Client, next: &mut i64) -> bool {
    let Some(connection) = client.connection() else { return false };
    let create = pb::WatchCreateRequest {
        key: Bytes::from_static(&[0]),
        range_end: Bytes::from_static(&[0]),
        start_revision: *next,
        prev_kv: client.draw(2) == 0,
        fragment: client.draw(2) == 0,
        ..Default::default()
    };
    let watcher = client.recorder.watch(create.encode_to_vec().into());
    let request = pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    // A stopped process accepts connections, and never answers.
    if let Ok(Ok(mut responses)) =
        tokio::time::timeout(Duration::from_secs(SECONDS_MAX), connection.stream(WATCH, request)).await
    {
        let end = tokio::time::Instant::now() + Duration::from_millis(client.draw(SECONDS_MAX * 1000));
        while let Ok(Some(Ok(response))) = tokio::time::timeout_at(end, responses.next()).await {
            let response: pb::WatchResponse = wire::message(response);
            if response.canceled && is_stale_token(&response.cancel_reason) {
                connection.refused(&response.cancel_reason);
                break;
            }
            if let Some(last) =
                response.events.last().and_then(|event| event.kv.as_ref()).filter(|_| !response.fragment)
            {
                *next = last.mod_revision + 1;
            }
            if response.created && *next == 0 {
                *next = response.header.as_ref().map_or(0, |header| header.revision) + 1;
            }
            // The revision was compacted, so the watcher restarts with the remaining history.
            if response.canceled {
                *next = response.compact_revision;
            }
            let is_last = |event: &mvccpb::Event| event.kv.as_ref().is_some_and(|kv| kv.key == LAST_KEY);
            let is_over = response.events.iter().any(is_last);
            client.recorder.note(Event::Notify { watcher, response: response.encode_to_vec().into() });
            if is_over {
                // The watcher has every event up to here. A write that timed out may still take effect later.
                client.recorder.note(Event::Unwatch { watcher });
                return true;
            }
            if response.canceled {
                break;
            }
        }
    }
    client.recorder.note(Event::Unwatch { watcher });
    false
}
