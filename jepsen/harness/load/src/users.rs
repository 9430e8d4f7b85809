//! The simulated clients of a benchmark. Each waits for the response to its call before it makes the next one.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_api::etcdserverpb::request_op::Request;
use quorate_api::etcdserverpb::{PutRequest, RangeRequest, TxnResponse};
use quorate_core::rng::Rng;
use tokio::time::{Instant, sleep};

use crate::bench::{KEYS, key, value};
use crate::http2::{Connection, Received};
use crate::report::Op;
use crate::requests::{found, guarded};

/// One user.
#[derive(Debug)]
pub(crate) struct User {
    op: Op,
    rng: Rng,
    /// The key that this user writes in guarded txns.
    own: Bytes,
    /// The key's mod revision, as this user last saw it.
    revision: i64,
    begun: Instant,
    is_answered: bool,
}

impl User {
    pub(crate) fn new(op: Op, number: u64) -> Self {
        let (rng, own) = (Rng::new(number + 1), key(number % KEYS));
        Self { op, rng, own, revision: 0, begun: Instant::now(), is_answered: false }
    }

    /// Starts the user's next call.
    fn call(&mut self, connection: &mut Connection, number: usize, now: Instant) {
        (self.begun, self.is_answered) = (now, false);
        let any = key(self.rng.below(KEYS));
        let range = |key, serializable| RangeRequest { key, serializable, ..Default::default() };
        match self.op {
            Op::Put | Op::Watch => {
                let value = value(&mut self.rng);
                connection.call(number, "/etcdserverpb.KV/Put", &PutRequest { key: any, value, ..Default::default() });
            }
            Op::Get => connection.call(number, "/etcdserverpb.KV/Range", &range(any, false)),
            Op::SerializableGet => connection.call(number, "/etcdserverpb.KV/Range", &range(any, true)),
            Op::Txn => {
                let put = PutRequest { key: self.own.clone(), value: value(&mut self.rng), ..Default::default() };
                let expected = TargetUnion::ModRevision(self.revision);
                let request = guarded(self.own.clone(), CompareTarget::Mod, expected, Request::RequestPut(put));
                connection.call(number, "/etcdserverpb.KV/Txn", &request);
            }
        }
    }

    fn answered(&mut self, answer: Bytes) {
        self.is_answered = true;
        if self.op == Op::Txn {
            let answer = TxnResponse::decode(answer).expect("the server answers a transaction with a TxnResponse");
            self.revision = match answer.succeeded {
                true => answer.header.map_or(0, |h| h.revision),
                false => found(answer).map_or(0, |kv| kv.mod_revision),
            };
        }
    }
}

/// Lets `users` share a connection until `end`. Returns the latencies in microseconds, and how many calls failed.
///
/// # Errors
/// The connection was closed.
pub(crate) async fn run(mut connection: Connection, mut users: Vec<User>, end: Instant) -> io::Result<(Vec<u32>, u64)> {
    let (mut latencies, mut errors) = (Vec::new(), 0);
    let (mut received, mut waiting, mut now) = (Vec::new(), users.len(), Instant::now());
    for (number, user) in users.iter_mut().enumerate() {
        user.call(&mut connection, number, now);
    }
    while waiting > 0 {
        connection.receive(&mut received).await?;
        now = Instant::now();
        let failed = errors;
        for received in received.drain(..) {
            match received {
                Received::Message(number, answer) => users[number].answered(answer),
                Received::End(number) => {
                    let user = &mut users[number];
                    if user.is_answered {
                        latencies.push(u32::try_from((now - user.begun).as_micros()).unwrap_or(u32::MAX));
                    } else {
                        errors += 1;
                    }
                    if now < end {
                        user.call(&mut connection, number, now);
                    } else {
                        waiting -= 1;
                    }
                }
            }
        }
        if errors > failed {
            sleep(Duration::from_millis(10)).await;
        }
    }
    Ok((latencies, errors))
}
