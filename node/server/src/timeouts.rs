//! The server's own limits on waits that a hung disk or a silent client could make endless.
//!
//! Most clients set a much shorter deadline, which `listener/deadline.rs` enforces. These limits are for the others, so
//! they are generous.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, BodyDataStream, Bytes, HttpBody as _};
use axum::extract::Request;
use futures_util::{FutureExt as _, Stream, StreamExt as _};
use quorate_member::status::{Code, Status};
use tokio::time::Sleep;

/// The time for which a client may send no part of an unfinished request.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// The time for which work may wait for the disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskTimeout(Duration);

impl DiskTimeout {
    /// Returns enough time to read or rewrite a store of `bytes`: five minutes, plus a second per MiB.
    pub(crate) fn for_store(bytes: u64) -> Self {
        Self(Duration::from_secs(300 + (bytes >> 20)))
    }

    /// Waits for `work`, which the error calls `name`. Work that has begun continues, because disk I/O cannot be
    /// cancelled.
    pub(crate) async fn wait<T>(self, name: &str, work: impl Future<Output = T>) -> Result<T, Status> {
        tokio::time::timeout(self.0, work).await.map_err(|_| {
            let message = format!("{name} has not finished after {:?}; check the member's disk", self.0);
            Status::new(Code::DeadlineExceeded, message)
        })
    }
}

/// Makes the body of `request` fail if the client stops sending it. The request must not be a stream.
pub(crate) fn limit_silence(request: Request) -> Request {
    request.map(|body| Body::from_stream(RequestData::new(body)))
}

/// The data of a request that is not a stream. It ends with an error if the client stops sending.
pub(crate) struct RequestData {
    data: BodyDataStream,
    silence_max: Duration,
    /// The timer exists only during a wait, because most requests arrive whole.
    silence: Option<Pin<Box<Sleep>>>,
}

impl RequestData {
    pub(crate) fn new(body: Body) -> Self {
        Self { data: body.into_data_stream(), silence_max: SILENCE_MAX, silence: None }
    }

    /// Returns whether the request is known to have no further data.
    pub(crate) fn is_end_stream(&self) -> bool {
        self.data.is_end_stream()
    }
}

impl Stream for RequestData {
    type Item = Result<Bytes, axum::Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { data, silence_max, silence } = &mut *self;
        if let Poll::Ready(next) = data.poll_next_unpin(context) {
            *silence = None;
            return Poll::Ready(next);
        }
        ready!(silence.get_or_insert_with(|| Box::pin(tokio::time::sleep(*silence_max))).poll_unpin(context));
        *data = Body::empty().into_data_stream();
        Poll::Ready(Some(Err(axum::Error::new(format!("the rest of the request did not arrive in {silence_max:?}")))))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream;

    use super::*;

    #[tokio::test]
    async fn work_that_hangs_fails_with_its_name() {
        assert_eq!(DiskTimeout::for_store(8 << 30).0, Duration::from_secs(300 + 8192));
        let timeout = DiskTimeout(Duration::from_millis(5));
        assert_eq!(timeout.wait("the read", async { 7 }).await, Ok(7));
        let expected =
            Status::new(Code::DeadlineExceeded, "the read has not finished after 5ms; check the member's disk");
        assert_eq!(timeout.wait("the read", std::future::pending::<()>()).await, Err(expected));
    }

    #[tokio::test]
    async fn a_request_ends_with_an_error_when_its_client_falls_silent() {
        let body = Body::from_stream(stream::iter([Ok::<_, axum::Error>("half")]).chain(stream::pending()));
        let data = RequestData { silence_max: Duration::from_millis(5), ..RequestData::new(body) };
        let items: Vec<_> = data.map(|item| item.map_err(|error| error.to_string())).collect().await;
        assert_eq!(items, [Ok(Bytes::from("half")), Err("the rest of the request did not arrive in 5ms".to_owned())]);
    }
}
