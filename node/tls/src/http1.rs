//! The client side of HTTP/1.1, with or without TLS.

use std::error::Error;

use hyper::body::Body;
pub use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use quorate_system::task;
use tokio::task::JoinHandle;

use crate::Stream;

/// Starts HTTP/1.1 on `stream`, and returns the sender of requests with the task that drives the connection. The task
/// ends once the sender and its response are dropped. The caller sets the `Host` header and all deadlines.
///
/// # Errors
/// The connection cannot be set up. Nothing has been sent in that case.
pub async fn start<B>(stream: TokioIo<Stream>) -> hyper::Result<(SendRequest<B>, JoinHandle<()>)>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let (sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    // The request or the response's body reports any error of the connection.
    Ok((sender, task::spawn(async { drop(connection.await) })))
}
