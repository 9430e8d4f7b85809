//! Compares how the streams of the JSON gateway are divided into HTTP chunks. Some clients parse each chunk as one message.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::cluster::{Cluster, Implementation, Options, Setup};

/// The time limit for all calls to one server.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Each stream is opened this many times, because timing decides which messages are ready together.
const ROUNDS: usize = 10;

/// The contents of a chunk.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Chunk {
    /// This many complete messages.
    Messages(usize),
    /// A message that begins or ends in another chunk.
    Partial,
}

/// Returns whether each of Quorate's streams has the same kinds of chunks as etcd's. Prints any difference.
pub(super) async fn check(setup: &Setup) -> anyhow::Result<bool> {
    let observe = async |implementation| {
        let cluster = Cluster::start(setup, implementation, Options::default()).await?;
        let seen = tokio::time::timeout(TIMEOUT, streams(cluster.client_address(0))).await;
        seen.with_context(|| format!("a JSON stream of {implementation:?} has stalled"))?
    };
    let (reference, ours) = tokio::try_join!(observe(Implementation::Etcd), observe(Implementation::Quorate))?;
    for (name, own, other) in [("etcd", &reference, &ours), ("Quorate", &ours, &reference)] {
        for (path, chunk) in own.difference(other) {
            println!("the framing of /v3/{path} differs: only {name} sends a chunk with {chunk:?}");
        }
    }
    Ok(reference == ours)
}

/// Returns the kinds of chunks that occur on each stream of the server at `address`.
async fn streams(address: &str) -> anyhow::Result<BTreeSet<(&'static str, Chunk)>> {
    let large = "dmFs".repeat(15_000);
    for (key, value) in [("YQ==", "dg=="), ("Yg==", &large), ("Yg==", &large), ("Yg==", &large)] {
        post(address, "kv/put", &format!(r#"{{"key":"{key}","value":"{value}"}}"#)).await?;
    }
    post(address, "lease/grant", r#"{"ID":1,"TTL":600}"#).await?;
    post(address, "election/campaign", &format!(r#"{{"name":"ZQ==","lease":1,"value":"{large}"}}"#)).await?;
    let watch = |key| format!(r#"{{"create_request":{{"key":"{key}","start_revision":1}}}}"#);
    // The path, the body, and the number of messages to read.
    let calls = [
        ("watch", [watch("YQ=="), watch("YQ=="), watch("Yg==")].concat(), 6),
        ("lease/keepalive", r#"{"ID":1}"#.repeat(10), 10),
        ("election/observe", r#"{"name":"ZQ=="}"#.to_owned(), 1),
        ("maintenance/snapshot", String::new(), usize::MAX),
    ];
    let mut seen = BTreeSet::new();
    for (path, body, wanted) in calls.iter().cycle().take(ROUNDS * calls.len()) {
        let (mut response, mut messages) = (post(address, path, body).await?, 0);
        while messages < *wanted
            && let Some(chunk) = next_chunk(&mut response).await.context(*path)?
        {
            messages += chunk.iter().filter(|byte| **byte == b'\n').count();
            let values: Result<Vec<Value>, _> = serde_json::Deserializer::from_slice(&chunk).into_iter().collect();
            // etcd sends the line break after a large message in a chunk of its own, and clients skip that chunk.
            if chunk != b"\n" {
                seen.insert((*path, values.map_or(Chunk::Partial, |values| Chunk::Messages(values.len()))));
            }
        }
    }
    Ok(seen)
}

/// Sends a request, and reads the head of its response. An HTTP library would hide the boundaries of the chunks.
async fn post(address: &str, path: &str, body: &str) -> anyhow::Result<BufReader<TcpStream>> {
    let mut socket = BufReader::new(TcpStream::connect(address).await?);
    // On a reusable connection, Go discards the unread messages of the request as soon as the response begins.
    let headers = format!("Host: {address}\r\nConnection: close\r\nContent-Length: {}", body.len());
    let request = format!("POST /v3/{path} HTTP/1.1\r\n{headers}\r\n\r\n{body}");
    socket.write_all(request.as_bytes()).await?;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && socket.read_line(&mut head).await? > 0 {}
    ensure!(head.starts_with("HTTP/1.1 200"), "/v3/{path} has failed: {head}");
    Ok(socket)
}

/// Returns the next chunk, or `None` at the end of the response.
async fn next_chunk(response: &mut BufReader<TcpStream>) -> anyhow::Result<Option<Vec<u8>>> {
    let mut line = String::new();
    response.read_line(&mut line).await?;
    let mut chunk = vec![0; usize::from_str_radix(line.trim_end(), 16).context("the response is not chunked")?];
    response.read_exact(&mut chunk).await?;
    response.read_line(&mut line).await?;
    Ok(Some(chunk).filter(|chunk| !chunk.is_empty()))
}
