//! Checks the size of each gRPC message in a body, as soon as the message's prefix has arrived.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Bytes, HttpBody};
use hyper::body::Frame;
use tonic::Status;

use crate::http2::grpc_message::Boundaries;

/// A body that ends with an error at a message whose size is refused.
pub(super) struct Messages<B> {
    body: B,
    admit: Box<dyn Fn(usize) -> Result<(), Status> + Send>,
    boundaries: Boundaries,
}

impl<B> Messages<B> {
    /// Refuses a message of more than `bytes_max` bytes, with an error that begins with `what`.
    pub(super) fn new(body: B, bytes_max: usize, what: &'static str) -> Self {
        let refusal =
            move |bytes| Status::resource_exhausted(format!("{what} larger than max ({bytes} vs. {bytes_max})"));
        Self::checked_by(body, move |bytes| if bytes > bytes_max { Err(refusal(bytes)) } else { Ok(()) })
    }

    /// Calls `admit` with the size of each message.
    pub(super) fn checked_by(body: B, admit: impl Fn(usize) -> Result<(), Status> + Send + 'static) -> Self {
        Self { body, admit: Box::new(admit), boundaries: Boundaries::default() }
    }

    /// Returns the number of bytes that the current message still lacks.
    pub(super) fn rest(&self) -> usize {
        self.boundaries.missing_bytes()
    }

    fn check(&mut self, mut bytes: &[u8]) -> Result<(), Status> {
        while let Some(length) = self.boundaries.next_length(&mut bytes) {
            (self.admit)(length)?;
        }
        Ok(())
    }
}

impl<B: HttpBody<Data = Bytes> + Unpin> HttpBody for Messages<B>
where
    B::Error: Into<tonic::codegen::StdError>,
{
    type Data = Bytes;
    type Error = tonic::codegen::StdError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some(frame) = std::task::ready!(Pin::new(&mut self.body).poll_frame(context)) else {
            return Poll::Ready(None);
        };
        let frame = frame.map_err(Into::into)?;
        if let Some(bytes) = frame.data_ref() {
            self.check(bytes)?;
        }
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_is_too_large_is_found_however_it_is_cut() {
        let stream = [&[0, 0, 0, 0, 2, b'a', b'b'][..], &[0, 0, 0, 0, 0], &[0, 0, 0, 0, 4, b'c']].concat();
        for piece in 1..stream.len() {
            let check = |bytes_max| {
                let mut messages = Messages::new((), bytes_max, "received message");
                stream.chunks(piece).try_for_each(|bytes| messages.check(bytes))
            };
            assert!(check(4).is_ok());
            assert_eq!(check(3).unwrap_err().message(), "received message larger than max (4 vs. 3)");
        }
    }
}
