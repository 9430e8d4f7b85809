//! Watchers of all keys that a benchmark writes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes};
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use quorate_api::etcdserverpb::WatchCreateRequest;
use tokio::task::JoinSet;

use crate::deadline::bounded;
use crate::http2::{Connection, Received};
use crate::requests::watch;

const WATCHERS: usize = 200;
const CONNECTIONS: usize = 8;

/// A set of watchers, which run until they are dropped.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    events: Arc<AtomicU64>,
    tasks: JoinSet<io::Result<()>>,
}

impl Watchers {
    /// Opens the watchers, and returns once every watch has been created.
    ///
    /// # Errors
    /// A connection was closed.
    pub(crate) async fn open(endpoints: &[String]) -> io::Result<Self> {
        let mut watchers = Self::default();
        for i in 0..CONNECTIONS {
            let mut connection = Connection::open(&endpoints[i % endpoints.len()]).await?;
            for number in 0..WATCHERS / CONNECTIONS {
                let (key, range_end) = (Bytes::from_static(b"bench/"), Bytes::from_static(b"bench0"));
                let request = watch(WatchCreateRequest { key, range_end, ..Default::default() });
                connection.open_stream(number, "/etcdserverpb.Watch/Watch", &request);
            }
            let (mut received, mut created) = (Vec::new(), 0);
            while created < WATCHERS / CONNECTIONS {
                bounded(connection.receive(&mut received)).await?;
                created += received.drain(..).count();
            }
            let events = Arc::clone(&watchers.events);
            watchers.tasks.spawn(async move {
                loop {
                    connection.receive(&mut received).await?;
                    let mut count = 0;
                    for received in received.drain(..) {
                        match received {
                            Received::Message(_, message) => count += events_of(message),
                            Received::End(_) => return Err(io::ErrorKind::UnexpectedEof.into()),
                        }
                    }
                    events.fetch_add(count, Ordering::Relaxed);
                }
            });
        }
        Ok(watchers)
    }

    /// Returns the number of events received so far.
    pub(crate) fn events(&self) -> u64 {
        self.events.load(Ordering::Relaxed)
    }
}

/// Counts the events of a response without decoding them.
fn events_of(mut response: Bytes) -> u64 {
    const EVENTS: u32 = 11;
    let mut count = 0;
    while response.has_remaining() {
        let Ok((tag, wire_type)) = decode_key(&mut response) else { break };
        count += u64::from(tag == EVENTS && wire_type == WireType::LengthDelimited);
        if skip_field(wire_type, tag, &mut response, DecodeContext::default()).is_err() {
            break;
        }
    }
    count
}
