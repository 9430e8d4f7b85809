//! Connects a call's [`Share`] of the memory budget to the bodies of its replies.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use axum::http::{Request, Response};
use futures_util::TryFutureExt as _;
use quorate_client::Boxed;
use quorate_member::budget::{Builder, Charge, Client, Refused};
use quorate_member::proxy::share::Share;
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;

use super::Proxy;
use super::messages::Messages;
use super::upstream::Attempt;
use crate::grpc::{Format, metering};

/// The longest wait for memory. A paused stream on a busy connection can keep its share indefinitely.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// The [`Share`] of one call. Clones are the same share.
#[derive(Clone)]
pub(super) struct CallShare(Arc<Mutex<Share>>);

impl Proxy {
    /// Starts the account of a call. See [`Share::new`].
    pub(super) fn share(&self, client: &Client, format: &Format, is_read: bool, request: Option<Charge>) -> CallShare {
        let builder = Builder { budget: &self.resources.budget, client, copies: format.copies() };
        CallShare(Arc::new(Mutex::new(Share::new(builder, is_read, request))))
    }

    /// Charges each large message in the request of a streaming call while it arrives.
    pub(super) fn charged(&self, request: axum::extract::Request) -> axum::extract::Request {
        metering::charge_request(request, self.resources.clone(), self.send_bytes_max)
    }
}

impl CallShare {
    fn lock(&self) -> MutexGuard<'_, Share> {
        self.0.lock().expect("no holder panics")
    }

    /// Fails unless a reply of `bytes` may be received now.
    pub(super) fn admit(&self, bytes: usize) -> Result<(), Status> {
        let is_admitted = self.lock().admit(bytes as u64)?;
        if is_admitted { Ok(()) } else { Err(Status::resource_exhausted("the reply waits for the proxy's memory")) }
    }

    /// Makes a call with `send`, and repeats it if its reply was abandoned for lack of memory.
    pub(super) async fn call<T, F>(&self, send: impl Fn() -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        loop {
            let result = send().await;
            if !self.lock().is_abandoned() {
                return result;
            }
            self.wait().await?;
        }
    }

    /// Returns the charge for a reply of `bytes` that is in memory, for example because it has come from the cache.
    pub(super) async fn settle(&self, bytes: usize) -> Result<Charge, Status> {
        self.lock().cover(bytes as u64)?;
        self.wait().await?;
        Ok(self.lock().take_charge().expect("the reply is covered"))
    }

    /// Returns the charge for a read of `bytes` that has not been sent yet.
    pub(super) async fn reserve(&self, bytes: usize) -> Result<Charge, Status> {
        self.call(|| async { self.admit(bytes) }).await?;
        self.settle(bytes).await
    }

    async fn wait(&self) -> Result<(), Status> {
        let Some(ticket) = self.lock().take_ticket()? else { return Ok(()) };
        let result = tokio::time::timeout(WAIT_MAX, ticket).await.unwrap_or(Err(Refused));
        Ok(self.lock().resume(result)?)
    }

    /// Returns `member` as a service whose replies are charged to this share. A reply of more than `bytes_max` bytes is not
    /// charged, because the caller will refuse it.
    pub(super) fn charging(&self, member: Attempt, bytes_max: usize) -> Charging {
        Charging { member, share: self.clone(), bytes_max }
    }
}

/// An attempt at a call whose reply is charged before it is received.
pub(super) struct Charging {
    member: Attempt,
    share: CallShare,
    bytes_max: usize,
}

impl Service<Request<Body>> for Charging {
    type Response = Response<Messages<Body>>;
    type Error = Status;
    type Future = Boxed<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, context: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), Status>> {
        self.member.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (share, bytes_max) = (self.share.clone(), self.bytes_max);
        let admit = move |bytes| if bytes > bytes_max { Ok(()) } else { share.admit(bytes) };
        Box::pin(self.member.call(request).map_ok(|response| response.map(|body| Messages::checked_by(body, admit))))
    }
}
