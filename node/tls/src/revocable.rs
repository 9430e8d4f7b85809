//! Ends open connections whose other side has a certificate that was revoked after the handshake.

use std::collections::BTreeSet;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tracing::warn;

use crate::Stream;
use crate::certificate::Certificate;
use crate::refusal::Refusal;

/// The serial numbers in the revocation lists that are currently in use.
pub(crate) type Revoked = watch::Receiver<BTreeSet<Vec<u8>>>;

/// Makes all reads and writes of `socket` fail once a certificate of `chain` is revoked.
pub(crate) fn guard(socket: &mut Stream, chain: &[CertificateDer<'_>], mut revoked: Revoked) {
    let serials = chain.iter().filter_map(|der| Some(Certificate::parse(der).ok()?.serial().to_vec())).collect();
    // The lists may have changed during the handshake.
    revoked.mark_changed();
    let inner = std::mem::replace(socket, Box::new(tokio::io::empty()));
    *socket = Box::new(Revocable { socket: inner, serials, revoked, refusal: None });
}

/// The socket below a TLS connection.
struct Revocable {
    socket: Stream,
    /// The serial numbers of the other side's chain.
    serials: Vec<Vec<u8>>,
    revoked: Revoked,
    refusal: Option<Refusal>,
}

impl Revocable {
    /// Returns the socket, unless the other side has lost its access.
    fn socket(&mut self) -> io::Result<Pin<&mut Stream>> {
        if self.refusal.is_none() && self.revoked.has_changed().unwrap_or(false) {
            let revoked = self.revoked.borrow_and_update();
            if let Some(serial) = self.serials.iter().find(|serial| revoked.contains(*serial)) {
                warn!(serial = hex::encode(serial), "closing a connection, because its certificate has been revoked");
                self.refusal = Some(Refusal::Revoked(hex::encode(serial)));
            }
        }
        match &self.refusal {
            Some(refusal) => Err(io::Error::new(io::ErrorKind::ConnectionAborted, refusal.clone())),
            None => Ok(Pin::new(&mut self.socket)),
        }
    }
}

impl AsyncRead for Revocable {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().socket()?.poll_read(context, into)
    }
}

impl AsyncWrite for Revocable {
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
