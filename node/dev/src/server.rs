//! The parts of the server that the parent uses.
//!
//! The server passes them in, because its released `program::main` includes `quorate dev`, and so depends on this package.

use std::sync::OnceLock;

use axum::Router;
use bytes::Bytes;
use quorate_member::rpc::Rpc;
use quorate_system::task;
use tokio::net::TcpListener;

static SERVER: OnceLock<Server> = OnceLock::new();

/// Functions and files of the server in this executable.
pub struct Server {
    /// Returns an error message if a member would not start with these flags.
    pub check_flags: fn(&[String]) -> Result<(), String>,
    /// Serves the console and these routes, and protects them from other web sites.
    pub serve_console: fn(TcpListener, Router) -> task::Boxed,
    /// Converts a request of the JSON gateway to protobuf. Returns `None` if it is malformed.
    pub json_to_protobuf: fn(Rpc, &[u8]) -> Option<Bytes>,
    /// The console's style sheets.
    pub console_style: &'static str,
    /// The console's logo, as SVG.
    pub console_logo: &'static str,
}

impl Server {
    pub(crate) fn install(self) {
        SERVER.get_or_init(|| self);
    }

    pub(crate) fn get() -> &'static Self {
        SERVER.get().expect("`run` installs the server first")
    }
}
