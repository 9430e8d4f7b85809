//! Reserves the ports of the members and the console.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use quorate_system::net::BACKLOG;
use quorate_system::process::is_portable;
use tokio::net::{TcpListener, TcpSocket};

use super::process::member_name;

/// The distance between the members' ports. It skips 2380 and 2381, which etcd users know as the peer and metrics ports.
pub(super) const PORT_STEP: u16 = 10;

/// Why a port cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum PortError {
    #[error(
        "port {port}, which {user} needs, is already in use.\n\
         Stop the program that listens on it ({} shows it), or choose another port with {flag}.\n\
         With {flag} 0, any free port is used.",
        show_listener(*.port)
    )]
    Busy { port: u16, user: String, flag: &'static str },
    #[error("--console-port {0} is also the port of {1}")]
    Overlap(u16, String),
    #[error("{user} cannot listen on {host}:{port}: {error}")]
    Other { host: Ipv4Addr, port: u16, user: String, error: io::Error },
}

/// The ports of a cluster.
pub(super) struct Ports {
    pub(super) members: Vec<Reservation>,
    pub(super) console: ConsolePort,
}

/// A member's port. The socket is bound but does not listen. The member can therefore listen on the port, but the kernel
/// does not assign it to an outgoing connection while the member is stopped.
pub(super) struct Reservation {
    pub(super) host: Ipv4Addr,
    pub(super) port: u16,
    /// The port that clients use.
    pub(super) advertised: u16,
    /// `None` if [`Reservation::hand_over`] had to close it.
    socket: Option<TcpSocket>,
}

impl Reservation {
    /// Moves the member to a free port, and returns a listener on the advertised port.
    pub(super) fn intercept(&mut self) -> io::Result<TcpListener> {
        let hidden = Self { advertised: self.advertised, ..bind(Ipv4Addr::LOCALHOST, 0)? };
        std::mem::replace(self, hidden).listen()
    }

    /// Lets the member bind its ports. On macOS, that ends the reservation, because two sockets cannot share an address there.
    pub(super) fn hand_over(&mut self) {
        if is_portable() {
            self.socket = None;
        }
    }

    fn listen(self) -> io::Result<TcpListener> {
        self.socket.expect("no member has this port").listen(BACKLOG)
    }
}

/// The console's listener and its port.
pub(super) struct ConsolePort {
    pub(super) port: u16,
    pub(super) listener: TcpListener,
}

impl Ports {
    /// Reserves the ports for `size` members and the console.
    pub(super) fn reserve(
        size: usize,
        first_port: u16,
        console_port: u16,
        is_exposed: bool,
    ) -> Result<Self, PortError> {
        let host = if is_exposed { Ipv4Addr::UNSPECIFIED } else { Ipv4Addr::LOCALHOST };
        let mut members = Vec::new();
        for (index, steps) in (0..size).zip(0..) {
            let port = if first_port == 0 { 0 } else { first_port + steps * PORT_STEP };
            let reservation =
                bind(host, port).map_err(|error| explain(error, host, port, member_name(index), "--port"))?;
            if reservation.port == console_port {
                return Err(PortError::Overlap(reservation.port, member_name(index)));
            }
            members.push(reservation);
        }
        let listen = |reserved: Reservation| Ok(ConsolePort { port: reserved.port, listener: reserved.listen()? });
        let console = bind(host, console_port).and_then(listen);
        let console =
            console.map_err(|error| explain(error, host, console_port, "the console".into(), "--console-port"));
        Ok(Self { members, console: console? })
    }
}

fn bind(host: Ipv4Addr, port: u16) -> io::Result<Reservation> {
    // With BSD's SO_REUSEADDR, a wildcard address and a specific one can share a port, so both must be checked.
    if is_portable() && port != 0 {
        let other = if host.is_unspecified() { Ipv4Addr::LOCALHOST } else { Ipv4Addr::UNSPECIFIED };
        if let Err(error) = bind_address(other, port)
            && error.kind() == io::ErrorKind::AddrInUse
        {
            return Err(error);
        }
    }
    bind_address(host, port)
}

fn bind_address(host: Ipv4Addr, port: u16) -> io::Result<Reservation> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::from((host, port)))?;
    let port = socket.local_addr()?.port();
    Ok(Reservation { host, port, advertised: port, socket: Some(socket) })
}

/// Returns the command that shows which program listens on `port`.
fn show_listener(port: u16) -> String {
    if is_portable() { format!("lsof -i :{port}") } else { format!("ss -ltnp 'sport = :{port}'") }
}

fn explain(error: io::Error, host: Ipv4Addr, port: u16, user: String, flag: &'static str) -> PortError {
    match error.kind() {
        io::ErrorKind::AddrInUse => PortError::Busy { port, user, flag },
        _ => PortError::Other { host, port, user, error },
    }
}
