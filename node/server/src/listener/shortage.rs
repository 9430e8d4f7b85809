//! Reports connections that are refused or closed for lack of memory, to their clients and in the log.

use std::io;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use quorate_member::memory::Hold;
use quorate_member::status::Status;
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::Semaphore;
use tracing::warn;

use super::RemoteAddress;
use super::cork::Corked;
use super::frame::{GOAWAY, PREFACE, SETTINGS, frame};
use super::socket::Accepted;
use crate::telemetry::metrics::refusals::{Limit, count_refusal};

/// Each explanation holds a permit for this long. Other refused connections are only closed, which makes gRPC clients back off.
const EXPLANATION_TIME: Duration = Duration::from_secs(1);
static EXPLANATIONS: Semaphore = Semaphore::const_new(64);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Counts a connection that was refused or closed, and logs some of them.
pub(super) fn report(address: RemoteAddress) {
    static NEXT_LINE: Mutex<Option<Instant>> = Mutex::new(None);
    count_refusal(Limit::Memory);
    let (mut next, now) = (NEXT_LINE.lock().expect("no holder panics"), Instant::now());
    if *next <= Some(now) {
        *next = Some(now + LOG_INTERVAL);
        warn!(remote_addr = %address, "closing connections of the client that holds the most memory; on a member, run quoratectl top");
    }
}

/// Closes a connection that was not admitted. A client without TLS receives `status` first.
pub(super) fn refuse(stream: Accepted, address: RemoteAddress, status: Status) {
    report(address);
    let Ok(permit) = EXPLANATIONS.try_acquire() else { return };
    crate::task::spawn(async move {
        let explained = tokio::time::timeout(EXPLANATION_TIME, explain(stream, &status.message));
        let _ = tokio::join!(explained, tokio::time::sleep(EXPLANATION_TIME)); // The client may have gone.
        drop(permit);
    });
}

/// Tells the client the reason if its connection is dropped for lack of memory.
pub(super) struct Farewell<'a, S: AsyncWrite + Unpin>(pub(super) Corked<S>, pub(super) &'a Hold);

impl<S: AsyncWrite + Unpin> Drop for Farewell<'_, S> {
    fn drop(&mut self) {
        /// Any call may have taken effect, so clients must not repeat one by themselves.
        const LAST_STREAM: u32 = u32::MAX >> 1;
        if let Some(shortage) = self.1.revocation() {
            self.0.try_send_last(&goaway(LAST_STREAM, &format!("{shortage}, and this client holds the most")));
        }
    }
}

fn goaway(last_stream: u32, why: &str) -> Vec<u8> {
    const ENHANCE_YOUR_CALM: u32 = 11;
    frame(GOAWAY, 0, 0, &[&last_stream.to_be_bytes()[..], &ENHANCE_YOUR_CALM.to_be_bytes(), why.as_bytes()].concat())
}

async fn explain(stream: Accepted, why: &str) -> io::Result<()> {
    let (mut stream, mut start) = (stream.into_stream(false), [0; 3]);
    stream.read_exact(&mut start).await?;
    let answer = if PREFACE.starts_with(&start) {
        [frame(SETTINGS, 0, 0, &[]), goaway(0, why)].concat()
    } else if start.iter().all(u8::is_ascii_uppercase) {
        format!("HTTP/1.1 429 Too Many Requests\r\nconnection: close\r\n\r\n{why}\n").into_bytes()
    } else {
        return Ok(());
    };
    stream.write_all(&answer).await?;
    stream.shutdown().await?;
    // Closing a socket with unread input resets the connection, which can discard the answer.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.map(drop)
}
