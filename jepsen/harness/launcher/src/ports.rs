//! Reserves loopback ports for servers.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

use crate::{Error, Result};

/// These ports are below the kernel's ephemeral range, so an outgoing connection cannot take one before its server does.
const PORTS: Range<u16> = 20_000..32_000;
const BLOCK_PORTS: u16 = 100;

/// Returns a loopback port on which nothing listens.
///
/// No other process that uses this function takes the port, even while its server is down. Ports are reserved in blocks,
/// and a block belongs to the process that has bound its first port for UDP.
pub fn free_port() -> Result<u16> {
    static BLOCKS: Mutex<Vec<(UdpSocket, Range<u16>)>> = Mutex::new(Vec::new());
    let mut blocks = BLOCKS.lock().expect("no holder panics");
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    loop {
        if let Some(port) = blocks.last_mut().and_then(|(_, unused)| unused.find(is_free)) {
            return Ok(port);
        }
        let take = |first| Some((UdpSocket::bind(("127.0.0.1", first)).ok()?, first..first + BLOCK_PORTS));
        match PORTS.step_by(BLOCK_PORTS.into()).find_map(take) {
            Some(block) => blocks.push(block),
            // A long run has used every block, so it reuses its oldest one.
            None => {
                let ports = |end: u16| end - BLOCK_PORTS..end;
                let oldest = blocks.iter().position(|(_, used)| ports(used.end).any(|port| is_free(&port)));
                let (lock, used) = blocks.remove(oldest.ok_or(Error::NoFreePort)?);
                blocks.push((lock, ports(used.end)));
            }
        }
    }
}

/// Returns `127.0.0.1:port` with a port from [`free_port`].
pub fn free_address() -> Result<String> {
    Ok(format!("127.0.0.1:{}", free_port()?))
}
