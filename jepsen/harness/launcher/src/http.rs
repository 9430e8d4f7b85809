//! Fetches a page from a server that may be starting or stopping.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

/// Sends a GET request over HTTP/1.1 to `host:port`, and returns the raw status line, headers and body. Fails if the
/// server is silent for `timeout`.
pub fn http_get(address: &str, path: &str, timeout: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
