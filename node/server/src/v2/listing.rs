//! Sends a listing in pieces, as its client reads them.

use std::time::Duration;

use axum::body::Body;
use futures_util::{StreamExt as _, stream};
use quorate_member::v2::ListingBody;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::recorded::Meter;

/// How long a piece waits for the client. An unfinished listing keeps its version of all keys in memory.
const UNREAD_MAX: Duration = Duration::from_secs(30);

/// Returns the body for `listing`.
pub(super) fn body(mut listing: ListingBody, meter: Meter) -> Body {
    let first = listing.next().unwrap_or_default();
    meter.count(&first);
    if listing.is_finished() {
        return first.into();
    }
    paced([first].into_iter().chain(listing.inspect(move |piece| meter.count(piece))), UNREAD_MAX)
}

/// Returns a body of `pieces`. If a piece is not read within `timeout`, the rest is dropped and the body fails.
fn paced(pieces: impl Iterator<Item = String> + Send + 'static, timeout: Duration) -> Body {
    let (sender, receiver) = mpsc::channel(1);
    // The timer needs its own task, because the connection does not poll a body that it cannot send.
    let task = tokio::spawn(async move {
        for piece in pieces {
            sender.send_timeout(piece, timeout).await.ok()?;
            tokio::task::yield_now().await;
        }
        Some(())
    });
    let failure = stream::once(task)
        .filter_map(async |sent| sent.ok().flatten().is_none().then_some(Err("the client did not read the listing")));
    Body::from_stream(ReceiverStream::new(receiver).map(Ok).chain(failure))
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;

    use super::*;

    #[tokio::test]
    async fn an_unread_listing_is_dropped_and_does_not_look_complete() {
        let pieces = || ["a", "b", "c"].map(String::from).into_iter();
        assert_eq!(to_bytes(paced(pieces(), UNREAD_MAX), 3).await.unwrap(), "abc");

        let (state, dropped) = tokio::sync::oneshot::channel::<()>();
        let body = paced(pieces().inspect(move |_| assert!(!state.is_closed())), Duration::from_millis(1));
        dropped.await.unwrap_err();
        assert!(to_bytes(body, 3).await.is_err());
    }
}
