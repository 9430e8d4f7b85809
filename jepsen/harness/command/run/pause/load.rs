//! A client that sends puts at a fixed rate, and records when each one ends.
//!
//! It behaves as etcd's Go client does. It takes the connected members in turn, and uses a member again only once it
//! answers. It sends a put to another member only if the put certainly did not reach the first one.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use crate::api::Method as _;
use crate::run::connection::{Connection, was_never_sent};

/// The timeout of a put, which is the default of etcdctl.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
const RECONNECT_INTERVAL: Duration = Duration::from_millis(100);
const KEYS: u64 = 10_000;
const VALUE: Bytes = Bytes::from_static(&[b'v'; 256]);

#[derive(Debug)]
pub(super) struct Load {
    /// Each member, and whether it is connected.
    members: Vec<(Connection, AtomicBool)>,
    /// The puts in the order in which they ended.
    puts: Mutex<Vec<Put>>,
}

#[derive(Clone, Debug)]
struct Put {
    sent: Instant,
    ended: Instant,
    /// Why the put failed, if it did.
    error: Option<String>,
}

/// What the client saw during one period.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Statistics {
    /// The longest time without an acknowledged put that overlaps the period.
    pub(super) pause: Duration,
    /// The latency of the slowest acknowledged put that was sent in the period.
    pub(super) slowest: Duration,
    pub(super) acknowledged: usize,
    /// The error of each failed put that was sent in the period.
    pub(super) errors: Vec<String>,
}

impl Load {
    pub(super) fn new(members: &[Connection]) -> Arc<Self> {
        let members = members.iter().map(|member| (member.clone(), AtomicBool::new(true))).collect();
        Arc::new(Self { members, puts: Mutex::default() })
    }

    /// Sends `rate` puts per second, without waiting for earlier ones, until the task is aborted.
    pub(super) async fn run(self: Arc<Self>, rate: u32) {
        let (mut ticks, mut tasks) = (interval(Duration::from_secs(1) / rate), JoinSet::new());
        for member in 0..self.members.len() {
            tasks.spawn(Arc::clone(&self).reconnect(member));
        }
        for number in 0..u64::MAX {
            ticks.tick().await;
            tasks.spawn(Arc::clone(&self).put(number));
            while tasks.try_join_next().is_some() {}
        }
    }

    async fn reconnect(self: Arc<Self>, member: usize) {
        let (connection, is_connected) = &self.members[member];
        let read = pb::RangeRequest { key: "ready".into(), serializable: true, ..Default::default() };
        loop {
            sleep(RECONNECT_INTERVAL).await;
            if !is_connected.load(Ordering::Relaxed) {
                let answer = connection.ask(read.clone(), TIMEOUT).await;
                is_connected.store(answer.is_ok(), Ordering::Relaxed);
            }
        }
    }

    async fn put(self: Arc<Self>, number: u64) {
        let sent = Instant::now();
        let error = match timeout(TIMEOUT, self.send(number)).await {
            Ok(result) => result.err().map(|status| status.message().to_owned()),
            Err(_) => Some("timed out".to_owned()),
        };
        let mut puts = self.puts.lock().expect("no holder panics");
        puts.push(Put { sent, ended: Instant::now(), error });
    }

    async fn send(&self, number: u64) -> Result<(), tonic::Status> {
        let put = pb::PutRequest { key: format!("load/{}", number % KEYS).into(), value: VALUE, ..Default::default() };
        let request = Bytes::from(put.encode_to_vec());
        loop {
            let connected: Vec<_> = self.members.iter().filter(|(_, it)| it.load(Ordering::Relaxed)).collect();
            let Some((connection, is_connected)) = connected.get(number as usize % connected.len().max(1)) else {
                sleep(RECONNECT_INTERVAL / 10).await;
                continue;
            };
            let Err(status) = connection.call(pb::PutRequest::PATH, request.clone()).await else { return Ok(()) };
            // A status that the server sent has no source.
            if std::error::Error::source(&status).is_some() {
                is_connected.store(false, Ordering::Relaxed);
            }
            if !was_never_sent(&status) {
                return Err(status);
            }
            // Another member is tried at once, but the same member only after a pause.
            if is_connected.load(Ordering::Relaxed) {
                sleep(RECONNECT_INTERVAL / 10).await;
            }
        }
    }

    /// Returns the statistics of a period that ended at least [`TIMEOUT`] ago.
    pub(super) fn statistics(&self, from: Instant, to: Instant) -> Statistics {
        Statistics::of(&self.puts.lock().expect("no holder panics"), from, to, Instant::now())
    }
}

impl Statistics {
    fn of(puts: &[Put], from: Instant, to: Instant, now: Instant) -> Self {
        let mut statistics = Self::default();
        let acknowledgements = puts.iter().filter(|put| put.error.is_none()).map(|put| put.ended);
        let mut previous = puts.first().map_or(from, |put| put.sent);
        for next in acknowledgements.chain([now]) {
            if next > from && previous < to {
                statistics.pause = statistics.pause.max(next - previous);
            }
            previous = next;
        }
        for put in puts.iter().filter(|put| (from..to).contains(&put.sent)) {
            if let Some(error) = &put.error {
                statistics.errors.push(error.clone());
            } else {
                statistics.acknowledged += 1;
                statistics.slowest = statistics.slowest.max(put.ended - put.sent);
            }
        }
        statistics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_not_ended_by_a_failed_put_or_by_the_end_of_the_period() {
        let (start, millis) = (Instant::now(), Duration::from_millis);
        let put = |sent, ended, error: Option<&str>| Put {
            sent: start + millis(sent),
            ended: start + millis(ended),
            error: error.map(str::to_owned),
        };
        let puts = [put(0, 10, None), put(20, 300, Some("no leader")), put(30, 700, None), put(710, 720, None)];
        let of = |from, to| Statistics::of(&puts, start + millis(from), start + millis(to), start + millis(2_000));
        let errors = vec!["no leader".to_owned()];
        assert_eq!(of(0, 100), Statistics { pause: millis(690), slowest: millis(670), acknowledged: 2, errors });
        assert_eq!(of(705, 715).pause, millis(20));
        assert_eq!(of(705, 800).pause, millis(1_280));
    }
}
