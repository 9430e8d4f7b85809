//! Opens TCP connections.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use rustix::io::Errno;
use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::configure;
use super::http_proxy::{HttpProxy, ProxyVariable};
use super::resolve::{LOOKUP_TIMEOUT, LookupError, resolve_within};

/// How long the addresses of a host have to accept a connection by default.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The head start of one address over the next. (RFC 8305)
const ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of addresses that one dial tries at the same time.
const ATTEMPTS_MAX: usize = 16;
/// The head start of a direct connection over one through an HTTP proxy. It allows for one lost SYN packet.
const PROXY_DELAY: Duration = Duration::from_millis(1200);
/// How long the proxy has after a refusal. That usually comes from the host itself, but may come from a firewall.
const PROXY_TIMEOUT_AFTER_REFUSAL: Duration = Duration::from_millis(500);

/// Connects to `host` with the default [`Dialer`].
///
/// # Errors
/// See [`Dialer::dial`].
pub async fn dial(host: &str, port: u16) -> io::Result<TcpStream> {
    Dialer::default().dial(host, port).await
}

/// Returns whether `error` means that the process or the system has no file descriptor left.
#[must_use]
pub fn is_out_of_files(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// The settings for outgoing connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dialer {
    /// How long to wait for the addresses of a name. The default is 30 s.
    pub lookup_timeout: Duration,
    /// How long to wait for a connection once the addresses are known. The default is 30 s.
    pub connect_timeout: Duration,
    /// The source address for destinations of the same family. By default, the kernel chooses it.
    pub source: Option<IpAddr>,
}

impl Default for Dialer {
    fn default() -> Self {
        Self { lookup_timeout: LOOKUP_TIMEOUT, connect_timeout: CONNECT_TIMEOUT, source: None }
    }
}

impl Dialer {
    /// Resolves `host`, and connects to the first of its addresses that answers.
    ///
    /// # Errors
    /// The name does not [resolve](super::resolve()), all addresses fail, or the time runs out.
    pub async fn dial(self, host: &str, port: u16) -> io::Result<TcpStream> {
        let addresses = resolve_within(host, port, self.lookup_timeout).await?;
        timeout(self.connect_timeout, self.race(alternate_families(addresses))).await?
    }

    /// Connects as [`dial`](Self::dial) does. If that fails or is slow, also tries the HTTP proxy in `variable`, unless
    /// `NO_PROXY` excludes the host.
    ///
    /// # Errors
    /// Neither route works.
    pub async fn dial_or_tunnel(self, host: &str, port: u16, variable: ProxyVariable) -> io::Result<TcpStream> {
        // Differs from etcd: Go uses only the proxy. Earlier releases ignored the variables, so that rule would cut off
        // the members of a cluster whose environment happens to contain them.
        let mut direct = pin!(self.dial(host, port));
        let Some(url) = variable.url_for(host, port) else { return direct.await };
        let mut tunnel = pin!(async { HttpProxy::parse(&url)?.tunnel(self, host, port).await });
        let both = |direct: io::Error, tunnel: io::Error| {
            let both = io::Error::new(direct.kind(), format!("{direct}; through {}: {tunnel}", variable.name()));
            match direct.get_ref() {
                Some(inner) if inner.is::<LookupError>() => io::Error::new(direct.kind(), LookupError(both)),
                _ if direct.kind() == ErrorKind::ConnectionRefused || is_out_of_files(&direct) => direct,
                _ => both,
            }
        };
        tokio::select! {
            result = &mut direct => match result {
                Ok(stream) => Ok(stream),
                Err(direct) if direct.kind() == ErrorKind::ConnectionRefused => {
                    timeout(PROXY_TIMEOUT_AFTER_REFUSAL, tunnel).await.ok().and_then(Result::ok).ok_or(direct)
                }
                Err(direct) => tunnel.await.map_err(|tunnel| both(direct, tunnel)),
            },
            result = async { sleep(PROXY_DELAY).await; tunnel.as_mut().await } => match result {
                Ok(stream) => Ok(stream),
                Err(tunnel) => direct.await.map_err(|direct| both(direct, tunnel)),
            },
        }
    }

    /// Starts on the next address whenever an attempt fails or has had its head start.
    async fn race(self, addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
        let (mut waiting, mut attempts, mut failure) = (addresses.into_iter(), JoinSet::new(), None);
        loop {
            if attempts.len() < ATTEMPTS_MAX
                && let Some(address) = waiting.next()
            {
                attempts.spawn(self.connect(address));
            }
            let Ok(ended) = timeout(ADDRESS_DELAY, attempts.join_next()).await else { continue };
            match ended.transpose()? {
                Some(Ok(stream)) => return Ok(stream),
                // A refusal tells the user more than the error of a family that this machine lacks.
                Some(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => failure = Some(error),
                Some(Err(error)) => failure = failure.or(Some(error)),
                None => return Err(failure.unwrap_or_else(|| ErrorKind::AddrNotAvailable.into())),
            }
        }
    }

    async fn connect(self, address: SocketAddr) -> io::Result<TcpStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
        if let Some(source) = self.source.filter(|source| source.is_ipv4() == address.is_ipv4()) {
            socket.bind((source, 0).into())?;
        }
        let stream = socket.connect(address).await?;
        // If nothing listens on a local port, the kernel may choose it as the source, and connect the socket to itself.
        // Reset that connection, because TIME_WAIT would keep the port's owner from starting.
        if stream.peer_addr().ok() == Some(stream.local_addr()?) {
            SockRef::from(&stream).set_linger(Some(Duration::ZERO))?;
            return Err(Errno::CONNREFUSED.into());
        }
        configure(&stream);
        Ok(stream)
    }
}

/// Reorders `addresses` so that a broken family delays the other by only one attempt. The first address stays first.
fn alternate_families(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    for next in 1..addresses.len() {
        let was_ipv4 = addresses[next - 1].is_ipv4();
        let Some(offset) = addresses[next..].iter().position(|address| address.is_ipv4() != was_ipv4) else { break };
        addresses[next..=next + offset].rotate_right(1);
    }
    addresses
}

#[cfg(test)]
mod tests {
    use super::super::{accept, listen};
    use super::*;

    #[test]
    fn families_alternate_and_keep_their_order() {
        let addresses = ["[::1]:1", "[::1]:2", "[::1]:3", "[::1]:4", "127.0.0.1:5", "127.0.0.1:6"];
        let ordered = alternate_families(addresses.map(|text| text.parse().unwrap()).to_vec());
        assert_eq!(ordered.iter().map(SocketAddr::port).collect::<Vec<_>>(), [1, 5, 2, 6, 3, 4]);
    }

    #[tokio::test]
    async fn a_connection_has_its_source_and_keepalive_at_both_ends() {
        let listener = listen("127.0.0.1", 0, false).await.unwrap();
        let dialer = Dialer { source: Some([127, 0, 0, 9].into()), ..Dialer::default() };
        let dialled = dialer.dial("127.0.0.1", listener.local_addr().unwrap().port()).await.unwrap();
        let (accepted, from) = accept(&listener).await;
        assert_eq!(Some(from.ip()), dialer.source);
        for stream in [dialled, accepted] {
            assert!(SockRef::from(&stream).keepalive().unwrap() && stream.nodelay().unwrap());
        }
    }
}
