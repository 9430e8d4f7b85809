//! Ends open connections whose other side has lost its access after the handshake, because its certificate was revoked
//! or its certificate authority (CA) was removed.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tracing::warn;

use crate::Stream;
use crate::chain::Purpose;
use crate::refusal::Refusal;
use crate::verifier::Verifier;

/// A configuration of rustls, with its verifier.
pub(crate) struct Verifying<C> {
    pub(crate) config: Arc<C>,
    /// `None` if the other side needs no certificate.
    pub(crate) verifier: Option<Arc<Verifier>>,
}

/// The configurations that replace the one of a handshake.
type Changes<C> = watch::Receiver<Arc<Verifying<C>>>;

/// Makes all reads and writes of `socket` fail once a later configuration refuses the other side's `chain`.
pub(crate) fn guard<C: Send + Sync + 'static>(
    socket: &mut Stream,
    chain: &[CertificateDer<'static>],
    purpose: Purpose,
    changes: Changes<C>,
) {
    let inner = std::mem::replace(socket, Box::new(tokio::io::empty()));
    let (chain, accepted_at) = (chain.to_vec(), UnixTime::now());
    *socket = Box::new(Revocable { socket: inner, chain, purpose, accepted_at, changes, refusal: None });
}

/// The socket below a TLS connection.
struct Revocable<C> {
    socket: Stream,
    chain: Vec<CertificateDer<'static>>,
    purpose: Purpose,
    accepted_at: UnixTime,
    changes: Changes<C>,
    refusal: Option<Refusal>,
}

impl<C> Revocable<C> {
    /// Returns the socket, unless the other side has lost its access.
    fn socket(&mut self) -> io::Result<Pin<&mut Stream>> {
        if self.refusal.is_none() && self.changes.has_changed().unwrap_or(false) {
            let verifier = self.changes.borrow_and_update().verifier.clone();
            self.refusal = verifier.and_then(|it| it.recheck(&self.chain, self.purpose, self.accepted_at).err());
            if let Some(refusal) = &self.refusal {
                warn!(
                    error = refusal.to_string(),
                    "closing a connection, because its certificate is no longer trusted"
                );
            }
        }
        match &self.refusal {
            Some(refusal) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, refusal.clone())),
            None => Ok(Pin::new(&mut self.socket)),
        }
    }
}

impl<C> AsyncRead for Revocable<C> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket()?.poll_read(context, into)
    }
}

impl<C> AsyncWrite for Revocable<C> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().socket()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().socket()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
