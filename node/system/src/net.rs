//! Listens, resolves and dials for the server, the proxies and `quoratectl`.
//!
//! Deployments of etcd rely on the behavior of Go's `net` package, which differs from that of Rust's standard library.
//! `docs/reference/network.md` has the main rules. Clippy forbids the standard functions in the packages that use
//! this module.

mod dial;
mod hosts;
mod http_proxy;
mod listen;
mod lookups;
mod peer_socket;
mod resolve;

use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

pub use self::dial::{Dialer, dial, is_out_of_files};
pub use self::http_proxy::ProxyVariable;
pub use self::listen::pause_listening;
pub use self::listen::{BACKLOG, accept, listen, listen_at, until_accepted};
pub use self::peer_socket::PeerSocket;
pub use self::resolve::{LookupError, names_of, resolve};
pub use crate::address::{split_host_port, without_zone};
use crate::platform;

/// The idle time before the first TCP keepalive probe, and the interval between probes. (Go)
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// A connection is closed after this many unanswered probes. (Go)
const KEEPALIVE_PROBES: u32 = 9;

/// A socket accepts writes while it holds less unsent data than this. By default, a full socket accepts nothing until a
/// third of a buffer of up to 4 MiB has drained. A slow reader would then seem to have stopped, and a ping would wait
/// behind the whole buffer.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Sets the options of an accepted or dialled connection. Errors are ignored, because the connection works without them.
fn configure(stream: &TcpStream) {
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    let _ = socket.set_tcp_nodelay(true);
    let _ = socket.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_PROBES));
    let _ = platform::limit_unsent_bytes(&socket, UNSENT_BYTES_MAX);
}
