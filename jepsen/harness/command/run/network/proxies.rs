//! Routes every connection to a member's peer port through a proxy, which can hold back the data between two members.
//!
//! The proxy never drops data, because TCP does not either: after a partition everything is delivered, unless a member has
//! closed the connection. The proxy identifies the sender of a connection by the process that owns its socket.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_launcher::free_port;
use quorate_launcher::sockets;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{Addresses, Links};

/// The proxies of all members. Dropping it stops them.
#[derive(Debug, Default)]
pub(crate) struct Proxies {
    state: State,
    tasks: JoinSet<()>,
}

#[derive(Clone, Debug, Default)]
struct State {
    links: Arc<watch::Sender<Links>>,
    /// The process of each member.
    processes: Arc<Mutex<BTreeMap<usize, u32>>>,
}

impl Proxies {
    pub(super) fn set(&self, links: Links) {
        self.state.links.send_replace(links);
    }

    pub(super) fn started(&self, member: usize, process: u32) {
        self.state.processes.lock().expect("no holder panics").insert(member, process);
    }

    /// Reserves the ports of a new member, and starts a proxy in front of its peer port.
    pub(super) async fn add(&mut self, member: usize) -> anyhow::Result<Addresses> {
        let (client, port) = (free_port()?, free_port()?);
        let proxy = TcpListener::bind(("127.0.0.1", free_port()?)).await?;
        let addresses = Addresses {
            client: format!("127.0.0.1:{client}"),
            peer: format!("127.0.0.1:{port}"),
            advertised: proxy.local_addr()?.to_string(),
        };
        self.tasks.spawn(self.state.clone().serve(proxy, member, port));
        Ok(addresses)
    }
}

impl State {
    /// Passes connections that `listener` accepts on to `member`, which listens at `port`.
    async fn serve(self, listener: TcpListener, member: usize, port: u16) {
        let Ok(own) = listener.local_addr() else { return };
        while let Ok((stream, from)) = listener.accept().await {
            let state = self.clone();
            tokio::spawn(async move {
                // Close a connection from an unknown sender, because it could bypass a partition.
                let Some(sender) = state.sender(from.port(), own.port()) else { return };
                let Ok(inner) = TcpStream::connect(("127.0.0.1", port)).await else { return };
                let _ = (stream.set_nodelay(true), inner.set_nodelay(true)); // Without it they are only slower.
                let (read, write) = stream.into_split();
                let (inner_read, inner_write) = inner.into_split();
                let links = state.links.subscribe();
                tokio::join!(
                    pass(read, inner_write, (sender, member), links.clone()),
                    pass(inner_read, write, (member, sender), links),
                );
            });
        }
    }

    /// Returns the member that has connected port `from` to port `to`.
    fn sender(&self, from: u16, to: u16) -> Option<usize> {
        let inode = sockets::inode(from, to)?;
        let processes = self.processes.lock().expect("no holder panics").clone();
        processes.into_iter().find(|(_, process)| sockets::owns(*process, inode)).map(|(member, _)| member)
    }
}

/// Copies bytes in one direction until the connection ends.
async fn pass(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    link: (usize, usize),
    mut links: watch::Receiver<Links>,
) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let read = from.read(&mut buffer).await.unwrap_or(0);
        let delay = links.borrow().get(&link).map_or(Duration::ZERO, |link| link.delay);
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        // The end of a connection does not pass a partition either.
        let is_open = |links: &Links| !links.get(&link).is_some_and(|link| link.is_cut);
        if links.wait_for(is_open).await.is_err() {
            return;
        }
        if read == 0 || to.write_all(&buffer[..read]).await.is_err() {
            let _ = to.shutdown().await;
            return;
        }
    }
}
