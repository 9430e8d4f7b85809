//! Charges the memory budget for the requests that arrive on a WebSocket or in a streamed HTTP body.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, ready};

use futures_util::future::BoxFuture;
use quorate_member::budget::{Charge, Client};
use quorate_member::status::Status;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::grpc::Resources;
use crate::telemetry::metrics::refusals::count_refusal;

/// The charge for the request that is arriving on one call.
///
/// A WebSocket's buffer and the call's buffer share it. With two charges, each call could hold one and wait for the other.
#[derive(Clone)]
pub(super) struct Arrival {
    resources: Resources,
    client: Client,
    /// The size limit of a request. A large request is charged this much, because its size is not known in advance.
    bytes_max: usize,
    charge: Arc<Mutex<Option<Charge>>>,
}

impl Arrival {
    pub(super) fn new(resources: Resources, client: Client, bytes_max: usize) -> Self {
        Self { resources, client, bytes_max, charge: Arc::default() }
    }

    /// Returns whether a request of which `bytes` have arrived must be charged before more is read.
    pub(super) fn is_due(&self, bytes: usize) -> bool {
        bytes as u64 > self.resources.budget.limits().small_bytes && self.slot().is_none()
    }

    /// Waits for the memory of one request.
    pub(super) async fn charge(self) -> Result<(), Status> {
        let charged = self.resources.charge_request(&self.client, self.bytes_max).await;
        *self.slot() = charged.inspect_err(|status| count_refusal(status.limit))?;
        Ok(())
    }

    /// Returns the charge for a complete request of `bytes`, if it has one.
    pub(super) fn complete(&self, bytes: usize) -> Option<Charge> {
        let mut charge = self.slot().take()?;
        charge.expose(bytes as u64);
        charge.conceal();
        Some(charge)
    }

    fn slot(&self) -> MutexGuard<'_, Option<Charge>> {
        self.charge.lock().expect("no holder panics")
    }
}

/// A WebSocket's connection, which reads a large message only once it is charged. A refusal is an error of the kind
/// [`io::ErrorKind::OutOfMemory`].
pub(super) struct Metered<S> {
    pub(super) stream: S,
    /// The bytes that have been read of the incomplete message.
    pub(super) buffered_bytes: usize,
    arrival: Arrival,
    charging: Option<BoxFuture<'static, Result<(), Status>>>,
}

impl<S> Metered<S> {
    pub(super) fn new(stream: S, arrival: Arrival) -> Self {
        Self { stream, buffered_bytes: 0, arrival, charging: None }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Metered<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, buffered_bytes, arrival, charging } = self.get_mut();
        if charging.is_some() || arrival.is_due(*buffered_bytes) {
            let charged =
                ready!(charging.get_or_insert_with(|| Box::pin(arrival.clone().charge())).as_mut().poll(context));
            *charging = None;
            charged.map_err(|_| io::ErrorKind::OutOfMemory)?;
        }
        let before = into.filled().len();
        ready!(Pin::new(stream).poll_read(context, into))?;
        *buffered_bytes += into.filled().len() - before;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Metered<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
