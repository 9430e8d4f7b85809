//! One HTTP/2 connection to an endpoint. It never reconnects by itself. It counts as open only after the server has
//! sent its first frame, because the kernel also accepts connections for a process that is stopped.

mod error;

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http_body_util::BodyExt as _;
use http_body_util::combinators::MapErr;
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_tls::{Connector, HandshakeError, Stream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};

use crate::go;

pub(crate) use self::error::{AddressError, ConnectError, PrefaceFault};

/// Sends calls over one connection. Clones share it.
#[derive(Clone, Debug)]
pub struct Channel {
    requests: SendRequest<Body>,
    url: http::Uri,
}

/// The keepalive settings, which apply while calls are in flight.
#[derive(Clone, Copy, Debug)]
pub struct Pings {
    /// The interval between pings.
    pub interval: Duration,
    /// The timeout for the response to a ping.
    pub timeout: Duration,
}

impl Channel {
    /// Connects, and waits for the SETTINGS frame that an HTTP/2 server must send first.
    ///
    /// # Errors
    /// The reason for the failure, in grpc-go's words.
    pub async fn connect(mut connector: Connector, url: http::Uri, pings: Pings) -> Result<Self, ConnectError> {
        let socket = connector.call(url.clone()).await.map_err(|error| {
            let address = url.authority().map_or("", http::uri::Authority::as_str).to_owned();
            ConnectError::Dial { address, error }
        })?;
        let (sender, greeting) = oneshot::channel();
        let fault = Arc::new(OnceLock::new());
        let socket = Greeted { socket: socket.into_inner(), received: 0, greeting: Some(sender), fault: fault.clone() };
        let failed = |error: &(dyn std::error::Error + 'static)| ConnectError::Preface {
            reason: root_cause(error),
            fault: fault.get().cloned(),
        };
        let (requests, connection) = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            // h2 derives its limit on unread small frames from this window. With the default, it closes the connection when
            // the output of a watch is 13,000 events behind. The window of each stream still bounds memory.
            .initial_connection_window_size(1 << 30)
            .keep_alive_interval(pings.interval)
            .keep_alive_timeout(pings.timeout)
            .handshake(TokioIo::new(socket))
            .await
            .map_err(|error| failed(&error))?;
        let mut connection = Box::pin(connection);
        tokio::select! {
            biased;
            ended = &mut connection => return Err(match ended {
                Ok(()) => failed(&io::Error::from(io::ErrorKind::UnexpectedEof)),
                Err(error) => failed(&error),
            }),
            _ = greeting => {}
        }
        tokio::spawn(connection);
        Ok(Self { requests, url })
    }
}

impl Service<http::Request<Body>> for Channel {
    type Response = http::Response<MapErr<Incoming, fn(hyper::Error) -> Status>>;
    type Error = Status;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Status>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let mut url = self.url.clone().into_parts();
        url.path_and_query = request.uri().path_and_query().cloned();
        *request.uri_mut() = http::Uri::from_parts(url).expect("a URL with another path is one");
        let answer = self.requests.try_send_request(request);
        Box::pin(async move {
            match answer.await {
                Ok(response) => Ok(response.map(|body| body.map_err(lost as fn(hyper::Error) -> Status))),
                Err(failure) => Err(quorate_client::grpc::send_failure(failure, lost)),
            }
        })
    }
}

/// The status for a broken connection or a reset stream.
fn lost(error: hyper::Error) -> Status {
    Status::unavailable(format!("error reading from server: {}", root_cause(&error)))
}

fn root<'a>(mut error: &'a (dyn std::error::Error + 'static)) -> &'a (dyn std::error::Error + 'static) {
    while let Some(deeper) = error.source() {
        error = deeper;
    }
    error
}

/// Go's message for the innermost error.
pub(crate) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    let cause = root(error);
    match cause.downcast_ref::<io::Error>() {
        Some(error) if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".to_owned(),
        Some(error) => go::system_error(error),
        None => cause.to_string(),
    }
}

/// The offset of the type in an HTTP/2 frame header, after three bytes of length.
const TYPE: usize = 3;
const SETTINGS: u8 = 4;

/// A socket that signals when the start of the server's first frame has arrived.
struct Greeted {
    socket: Stream,
    /// The number of bytes received before the frame's type.
    received: usize,
    greeting: Option<oneshot::Sender<()>>,
    /// The known cause of a failed read.
    fault: Arc<OnceLock<PrefaceFault>>,
}

impl AsyncRead for Greeted {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(cx, buffer)).inspect_err(|error| {
            if let Some(error) = HandshakeError::of(error) {
                self.fault.get_or_init(|| PrefaceFault::Tls(error));
            }
        })?;
        if self.greeting.is_some() {
            let bytes = &buffer.filled()[before..];
            match bytes.get(TYPE - self.received) {
                Some(&SETTINGS) => drop(self.greeting.take().map(|greeting| greeting.send(()))),
                Some(_) => {
                    _ = self.fault.set(PrefaceFault::OtherProtocol);
                    return Poll::Ready(Err(io::Error::other("the first frame is not SETTINGS")));
                }
                None => self.received += bytes.len(),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Greeted {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}
