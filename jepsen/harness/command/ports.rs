//! Ports for servers.

use std::net::{TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

use anyhow::Context as _;

/// Below those that the kernel gives to clients.
const PORTS: Range<u16> = 20_000..32_000;
const BLOCK_PORTS: u16 = 100;

/// A free loopback port. No other run takes it, not even while its server is down: a block of ports belongs to the process
/// that has bound the first of them for UDP.
pub(crate) fn free_port() -> anyhow::Result<u16> {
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
            // A long run has had them all: it begins again with its oldest block.
            None => {
                let ports = |end: u16| end - BLOCK_PORTS..end;
                let oldest = blocks.iter().position(|(_, used)| ports(used.end).any(|port| is_free(&port)));
                let (lock, used) = blocks.remove(oldest.context("no loopback port is free")?);
                blocks.push((lock, ports(used.end)));
            }
        }
    }
}
