//! Listening sockets: TCP ports and Unix sockets.

use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use quorate_member::url::Address;
use quorate_system::net;
use quorate_tls::Stream;
use rustix::net::RecvFlags;
use tokio::io::Interest;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// The address of a connected client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemoteAddress {
    /// A TCP address.
    Tcp(SocketAddr),
    /// A local client on a Unix socket.
    Unix,
}

impl RemoteAddress {
    /// Returns the name of a client that has neither a user nor a certificate.
    pub(crate) fn client_name(self) -> String {
        match self {
            Self::Tcp(address) => format!("ip:{}", address.ip().to_canonical()),
            Self::Unix => "local".to_owned(),
        }
    }
}

impl fmt::Display for RemoteAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix => f.write_str("@"), // (Go's text for a socket without a name)
        }
    }
}

/// A listening socket.
pub enum Listener {
    /// A TCP port.
    Tcp(TcpListener),
    /// A unix socket and its file.
    Unix(UnixListener, SocketFile),
}

impl From<TcpListener> for Listener {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

/// The file of a unix socket, removed when this is dropped.
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0); // The file may already be gone.
    }
}

impl Listener {
    /// Binds `address`. If `reuses_port` is set, other processes that set `SO_REUSEPORT` may listen on the same TCP
    /// port.
    ///
    /// # Errors
    /// Fails if the address is in use or does not belong to this machine.
    pub async fn bind(address: &Address, reuses_port: bool) -> io::Result<Self> {
        match address {
            Address::Tcp { host, port } => net::listen(host, *port, reuses_port).await.map(Self::Tcp),
            Address::Unix(path) => {
                let listener = bind_unix(path.as_ref()).await?;
                Ok(Self::Unix(listener, SocketFile(path.into())))
            }
        }
    }

    /// Returns the local address, for log lines.
    #[must_use]
    pub fn address(&self) -> String {
        match self {
            Self::Tcp(listener) => listener.local_addr().map_or_else(|_| String::new(), |address| address.to_string()),
            Self::Unix(_, file) => file.0.display().to_string(),
        }
    }

    /// Makes a TCP port refuse connections until `pause` ends.
    pub(super) async fn pause(self, pause: impl Future<Output = ()>) -> Self {
        match self {
            Self::Tcp(listener) => Self::Tcp(net::pause_listening(listener, pause).await),
            Self::Unix(..) => self,
        }
    }

    /// Waits for a connection, and closes it.
    pub(crate) async fn await_caller(&self) {
        self.accept().await;
    }

    pub(super) async fn accept(&self) -> (Accepted, RemoteAddress) {
        match self {
            Self::Tcp(listener) => {
                let (stream, address) = net::accept(listener).await;
                (Accepted::Tcp(stream), RemoteAddress::Tcp(address))
            }
            Self::Unix(listener, _) => {
                (Accepted::Unix(net::until_accepted(|| listener.accept()).await.0), RemoteAddress::Unix)
            }
        }
    }
}

/// Binds a Unix socket. Replaces a stale socket left by a killed process, but not a socket in use or any other file.
async fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    if path.metadata().is_ok_and(|file| file.file_type().is_socket())
        && let Err(error) = UnixStream::connect(path).await
        && error.kind() == io::ErrorKind::ConnectionRefused
    {
        std::fs::remove_file(path)?;
    }
    UnixListener::bind(path)
}

/// A new connection.
pub(super) enum Accepted {
    Tcp(TcpStream),
    Unix(UnixStream),
}

impl Accepted {
    /// Peeks at the first byte from the client. Returns `None` if the client closes the connection first.
    pub(super) async fn first_byte(&self) -> io::Result<Option<u8>> {
        let mut first = [0];
        let read = match self {
            Self::Tcp(stream) => stream.peek(&mut first).await?,
            Self::Unix(stream) => {
                let mut peek = || Ok(rustix::net::recv(stream, &mut first[..], RecvFlags::PEEK)?.1);
                stream.async_io(Interest::READABLE, &mut peek).await?
            }
        };
        Ok((read > 0).then_some(first[0]))
    }

    pub(super) fn into_stream(self, is_from_peer: bool) -> Stream {
        match self {
            Self::Tcp(stream) if is_from_peer => Box::new(net::PeerSocket::new(stream)),
            Self::Tcp(stream) => Box::new(stream),
            Self::Unix(stream) => Box::new(stream),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_stale_unix_socket_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let address = Address::Unix(path.display().to_string());
        let bind = || Listener::bind(&address, false);
        // Dropping std's listener leaves the file, as a killed process does.
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let listener = bind().await.unwrap();
        assert_eq!(bind().await.err().unwrap().kind(), io::ErrorKind::AddrInUse);
        drop(listener);
        assert!(!path.exists(), "the file goes with the listener");
        std::fs::write(&path, "precious").unwrap();
        assert_eq!(bind().await.err().unwrap().kind(), io::ErrorKind::AddrInUse);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
    }

    #[tokio::test]
    async fn a_paused_port_refuses_connections_and_then_accepts_them_again() {
        let listener = Listener::bind(&Address::Tcp { host: "127.0.0.1".to_owned(), port: 0 }, false).await.unwrap();
        let address: SocketAddr = listener.address().parse().unwrap();
        let connect = || tokio::net::TcpSocket::new_v4().unwrap().connect(address);
        let _open = (connect().await.unwrap(), listener.accept().await);
        let refused = async { assert_eq!(connect().await.unwrap_err().kind(), io::ErrorKind::ConnectionRefused) };
        let listener = listener.pause(refused).await;
        let client = connect().await.unwrap();
        assert_eq!(listener.accept().await.1, RemoteAddress::Tcp(client.local_addr().unwrap()));
    }

    #[tokio::test]
    async fn a_port_can_be_shared_by_those_who_say_so() {
        let any = Address::Tcp { host: "127.0.0.1".to_owned(), port: 0 };
        let Listener::Tcp(first) = Listener::bind(&any, true).await.unwrap() else { unreachable!("a TCP address") };
        let taken = Address::Tcp { host: "127.0.0.1".to_owned(), port: first.local_addr().unwrap().port() };
        assert!(Listener::bind(&taken, false).await.is_err());
        assert!(Listener::bind(&taken, true).await.is_ok());
    }
}
