//! Opens TCP ports, and accepts connections.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tracing::warn;

use super::{configure, resolve, split_host_port};

/// The requested length of a listener's queue. The kernel reduces it to `net.core.somaxconn`.
pub const BACKLOG: u32 = i32::MAX.unsigned_abs();

/// The pause after a failed accept. Accepting fails when file descriptors run out, so this waits for some to be closed.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The minimum interval between warnings about failed accepts.
const WARNING_INTERVAL: Duration = Duration::from_secs(5);

/// Listens on `host`. An empty host, `0.0.0.0` and `::` each mean all addresses of both families. A name means its first
/// address on this machine, preferring IPv4. `reuses_port` sets `SO_REUSEPORT`.
///
/// # Errors
/// The name does not resolve, or the address is in use or does not belong to this machine.
pub async fn listen(host: &str, port: u16, reuses_port: bool) -> io::Result<TcpListener> {
    let mut addresses = resolve(host, port).await?;
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let mut failure = ErrorKind::AddrNotAvailable.into();
    for address in addresses {
        let bind = if address.ip().is_unspecified() { bind_wildcard } else { bind };
        match bind(address, reuses_port) {
            Err(error) if error.kind() == ErrorKind::AddrNotAvailable => failure = error,
            result => return result,
        }
    }
    Err(failure)
}

/// Calls [`listen`] for an `address` of the form `host:port`.
///
/// # Errors
/// The address is malformed, or [`listen`] fails.
pub async fn listen_at(address: &str) -> io::Result<TcpListener> {
    let (host, port) = split_host_port(address)?;
    listen(host, port, false).await
}

/// Binds both families, or only IPv4 if the machine has no IPv6.
fn bind_wildcard(address: SocketAddr, reuses_port: bool) -> io::Result<TcpListener> {
    let port = address.port();
    let ipv4_only = || bind((Ipv4Addr::UNSPECIFIED, port).into(), reuses_port);
    bind((Ipv6Addr::UNSPECIFIED, port).into(), reuses_port).or_else(|error| match error.kind() {
        ErrorKind::AddrInUse if address.is_ipv6() => Err(error),
        // Differs from etcd: earlier releases needed a second URL for IPv6, and such configurations must still start.
        ErrorKind::AddrInUse => {
            ipv4_only().inspect(|_| warn!(port, "0.0.0.0 serves only IPv4, because the port is in use for IPv6"))
        }
        _ => ipv4_only(),
    })
}

fn bind(address: SocketAddr, reuses_port: bool) -> io::Result<TcpListener> {
    reserve(address, reuses_port)?.listen(BACKLOG)
}

/// Refuses connections to the port of `listener` until `pause` ends, and then listens on it again.
pub async fn pause_listening(listener: TcpListener, pause: impl Future<Output = ()>) -> TcpListener {
    /// The time between two attempts, if another program has taken the port.
    const RETRY_INTERVAL: Duration = Duration::from_secs(5);
    let (Ok(address), Ok(reuses_port)) = (listener.local_addr(), SockRef::from(&listener).reuse_port()) else {
        pause.await;
        return listener;
    };
    drop(listener);
    // While the port is bound, the system does not give it to an outgoing connection.
    let mut reserved = reserve(address, reuses_port);
    pause.await;
    loop {
        match reserved.and_then(|socket| socket.listen(BACKLOG)) {
            Ok(listener) => return listener,
            Err(error) => warn!(%address, %error, "cannot listen on the port again; retrying"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        reserved = reserve(address, reuses_port);
    }
}

/// Binds a socket that does not listen yet.
fn reserve(address: SocketAddr, reuses_port: bool) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() {
        SockRef::from(&socket).set_only_v6(false)?; // This overrides `net.ipv6.bindv6only`.
    }
    socket.set_reuseaddr(true)?;
    if reuses_port {
        socket.set_reuseport(true)?;
    }
    socket.bind(address)?;
    Ok(socket)
}

/// Returns the next connection and its source. An IPv4 client has an IPv4 address, even on a port for both families.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    let (stream, mut address) = until_accepted(|| listener.accept()).await;
    configure(&stream);
    address.set_ip(address.ip().to_canonical());
    (stream, address)
}

/// Calls `accept` until it succeeds, with a pause after each failure.
pub async fn until_accepted<T, F: Future<Output = io::Result<T>>>(accept: impl Fn() -> F) -> T {
    static WARNED_AT: Mutex<Option<Instant>> = Mutex::new(None);
    loop {
        match accept().await {
            Ok(accepted) => return accepted,
            // The client gave up while it was in the queue.
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => continue,
            Err(error) => {
                let mut warned_at = WARNED_AT.lock().expect("no holder panics");
                if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
                    *warned_at = Some(Instant::now());
                    warn!(error = error.to_string(), "cannot accept a connection");
                }
            }
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}
