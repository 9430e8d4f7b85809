//! Makes HTTP requests to the JSON gateway and for metrics.

use quorate_cli::failure::Failure;
use quorate_doctor::Page;
use tokio::io::{self, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::deadline::bounded;

/// Sends one request on a new connection. Copies the response to `output` without decoding it, and returns its size.
///
/// # Errors
/// The connection failed, or the status is not 200.
pub(super) async fn request(
    endpoint: &str,
    method_and_path: &str,
    body: &str,
    output: &mut (impl AsyncWrite + Unpin),
) -> io::Result<u64> {
    const OK: &[u8] = b"HTTP/1.1 200";
    let mut stream = BufReader::with_capacity(256 << 10, TcpStream::connect(endpoint).await?);
    let headers = format!("Host: {endpoint}\r\nConnection: close\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{method_and_path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).await?;
    let mut status = [0; OK.len()];
    stream.read_exact(&mut status).await?;
    if status != OK {
        return Err(io::Error::other(String::from_utf8_lossy(&status)));
    }
    io::copy_buf(&mut stream, output).await
}

/// Returns the value of a member's gauge that has no labels.
pub(super) async fn gauge(endpoint: &str, name: &str) -> Result<u64, Failure> {
    let mut page = Vec::new();
    let failed = |reason: &dyn std::fmt::Display| Failure::error(format!("{endpoint}: cannot read {name}: {reason}"));
    bounded(request(endpoint, "GET /metrics", "", &mut page)).await.map_err(|error| failed(&error))?;
    let value = Page { text: String::from_utf8_lossy(&page).into_owned(), date: None }.metric(name);
    value.map(|value| value as u64).ok_or_else(|| failed(&"the member has no such metric"))
}
