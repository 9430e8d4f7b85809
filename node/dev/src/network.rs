//! The network between the members, which can be partitioned without root privileges.
//!
//! Peer URLs have the form `unix://m2:2380`, which names a socket file in the member's working directory. Each member
//! has its own working directory. There, the member listens on the socket with its own name, and the parent listens on
//! the sockets of all other members and relays each connection. The parent therefore knows both ends of a connection
//! without parsing it:
//!
//! ```text
//! m1 ──► peers/m1/m2:2380 (parent) ──► peers/m2/m2:2380 (m2)
//! ```
//!
//! Unix sockets have two more advantages over TCP. A web page cannot reach them, and the member IDs, which are derived
//! from the peer URLs, do not depend on `--port`.

use std::io;
use std::path::PathBuf;

use quorate_system::task;
use tokio::io::{BufReader, copy_buf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;

use super::process::member_name;

const BUFFER_BYTES: usize = 64 << 10;

/// The relays between all pairs of members.
pub(super) struct Network {
    /// For each member, whether it is cut off from all others.
    partitioned: watch::Sender<Vec<bool>>,
}

/// One direction between two members.
#[derive(Clone)]
struct Link {
    from: usize,
    to: usize,
    partitioned: watch::Receiver<Vec<bool>>,
}

/// Returns the peer URL of the member with this index.
pub(super) fn peer_url(member: usize) -> String {
    format!("unix://{}", socket_name(member))
}

/// Returns the working directory of the member with this index, relative to the parent's.
pub(super) fn working_directory(member: usize) -> PathBuf {
    PathBuf::from("peers").join(member_name(member))
}

fn socket_name(member: usize) -> String {
    format!("{}:2380", member_name(member))
}

impl Network {
    /// Creates the members' working directories below the current directory, and starts the relays. The paths are
    /// relative because the path of a socket cannot exceed 107 bytes.
    pub(super) fn start(size: usize) -> io::Result<Self> {
        let partitioned = watch::Sender::new(vec![false; size]);
        for from in 0..size {
            std::fs::create_dir_all(working_directory(from))?;
            for to in (0..size).filter(|to| *to != from) {
                let listener = UnixListener::bind(working_directory(from).join(socket_name(to)))?;
                task::spawn(Link { from, to, partitioned: partitioned.subscribe() }.accept(listener));
            }
        }
        Ok(Self { partitioned })
    }

    pub(super) fn is_partitioned(&self, member: usize) -> bool {
        self.partitioned.borrow()[member]
    }

    pub(super) fn set_partitioned(&self, member: usize, is_partitioned: bool) {
        self.partitioned.send_modify(|members| members[member] = is_partitioned);
    }
}

impl Link {
    async fn accept(self, listener: UnixListener) {
        loop {
            let (dialler, _) = quorate_system::net::until_accepted(|| listener.accept()).await;
            task::spawn(self.clone().relay(dialler));
        }
    }

    /// Relays one connection until a member closes it.
    ///
    /// A partition discards data but leaves the connection open, so the members have to detect it by timeouts, as in a
    /// real network. The connection is closed when the partition heals, because it has lost data.
    async fn relay(mut self, mut dialler: UnixStream) {
        let destination = working_directory(self.to).join(socket_name(self.to));
        // This variable keeps the destination's end open during the partition.
        let mut acceptor = None;
        let forward =
            async { copy_until_closed(&mut dialler, acceptor.insert(UnixStream::connect(destination).await?)).await };
        tokio::select! {
            biased;
            () = self.until_cut(true) => {}
            _ = forward => return,
        }
        let mut sink = tokio::io::sink();
        tokio::select! {
            () = self.until_cut(false) => {}
            _ = tokio::io::copy(&mut dialler, &mut sink) => {}
        }
    }

    /// Waits until the link is cut, or until it is whole if `is_cut` is false.
    async fn until_cut(&mut self, is_cut: bool) {
        let (from, to) = (self.from, self.to);
        // This fails only while the parent exits.
        let _ = self.partitioned.wait_for(|members| (members[from] || members[to]) == is_cut).await;
    }
}

/// Copies in both directions until either side closes. Waiting for both would leak a connection each time a member gives
/// up on a paused member and dials again.
async fn copy_until_closed(left: &mut UnixStream, right: &mut UnixStream) -> io::Result<u64> {
    let ((from_left, mut to_left), (from_right, mut to_right)) = (left.split(), right.split());
    let [mut from_left, mut from_right] = [from_left, from_right].map(|it| BufReader::with_capacity(BUFFER_BYTES, it));
    tokio::select! {
        copied = copy_buf(&mut from_left, &mut to_right) => copied,
        copied = copy_buf(&mut from_right, &mut to_left) => copied,
    }
}
