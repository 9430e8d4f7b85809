//! Benchmarks the checkers: `cargo run --release --example speed`.
//!
//! Pass a number to check a history of that many operations incrementally, as it grows.

use std::fs;
use std::path::Path;
use std::time::Instant;

use quorate_core::command::Command;
use quorate_core::request::{KeyRange, PutRequest, RangeRequest};
use quorate_core::rng::Rng;
use quorate_core::{Blob, Revision, Ttl};
use quorate_jepsen::history::{History, Op, Response};
use quorate_jepsen::model::Model;
use quorate_jepsen::{linearize, witness};

fn main() {
    if let Some(operations) = std::env::args().nth(1) {
        return long_history(operations.parse().expect("a number of operations"));
    }
    for unknown in [0, 1] {
        let mut clients = Clients::new(unknown);
        (0..1_000_000 / CLIENTS).for_each(|_| clients.round());
        let began = Instant::now();
        let verdict = witness::check(&clients.history).map(|witness| witness.kv.revision());
        let took = began.elapsed();
        println!("witness: 1,000,000 operations, {unknown}% with an unknown outcome: {took:?}, {verdict:?}");
    }
    let testdata = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata");
    let mut logs: Vec<_> =
        fs::read_dir(testdata.join("jepsen")).expect("testdata").flatten().map(|e| e.path()).collect();
    logs.sort();
    let logs: Vec<_> = logs.iter().map(|log| fs::read_to_string(log).expect("a log")).collect();
    let began = Instant::now();
    for log in &logs {
        let calls = linearize::register::parse(log).expect("a Jepsen log");
        let _ = linearize::check(&linearize::register::Register, &calls, u64::MAX);
    }
    println!("linearize: {} Jepsen logs: {:?}", logs.len(), began.elapsed());
    for name in ["c10-ok", "c10-bad", "c50-ok", "c50-bad"] {
        let log = fs::read_to_string(testdata.join(format!("kv/{name}.txt"))).expect("a log");
        let calls = linearize::kv::parse(&log).expect("a kv log");
        let began = Instant::now();
        let verdict = linearize::check(&linearize::kv::Strings, &calls, u64::MAX).is_ok();
        println!("linearize: {name}: {:?}, linearizable: {verdict}", began.elapsed());
    }
}

/// Repeatedly checks and truncates a growing history, and prints the peak memory use.
fn long_history(operations: u64) {
    const BETWEEN_CHECKS: u64 = 10_000;
    let (mut clients, mut checker, began) = (Clients::new(0), witness::Checker::default(), Instant::now());
    for _ in 0..operations.div_ceil(BETWEEN_CHECKS) {
        (0..BETWEEN_CHECKS / CLIENTS).for_each(|_| clients.round());
        let witness = checker.check(&clients.history).expect("the model is linearizable");
        let oldest_revision = Revision(witness.kv.revision().0 - 1);
        clients.model.discard_before(oldest_revision);
        let watermarks = witness::Watermarks { oldest_revision, ..witness::Watermarks::NONE };
        checker.checkpoint(&mut clients.history, witness, &watermarks);
    }
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let memory = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap_or("unknown").trim();
    println!("witness: {operations} operations generated and checked: {:?}, peak memory: {memory}", began.elapsed());
}

const CLIENTS: u64 = 16;

/// Simulated clients that make 50% puts and 50% reads on 1,000 keys.
struct Clients {
    rng: Rng,
    model: Model,
    history: History,
    now: u64,
    unknown_percent: u64,
}

impl Clients {
    fn new(unknown_percent: u64) -> Self {
        Self { rng: Rng::new(1), model: Model::new(Ttl(0)), history: History::new(), now: 0, unknown_percent }
    }

    /// Makes one call per client. The calls are concurrent.
    fn round(&mut self) {
        let Self { rng, model, history, now, unknown_percent } = self;
        let started: Vec<_> = (0..CLIENTS)
            .map(|client| {
                let key = Blob::copy(format!("key{:04}", rng.below(1000)).as_bytes());
                let value = Blob::copy(&rng.next_u64().to_le_bytes());
                let op = if rng.chance(1, 2) {
                    let (lease, prev_kv, ignore_value, ignore_lease) = (None, rng.chance(1, 2), false, false);
                    Op::Put(PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease })
                } else {
                    Op::Range(RangeRequest::new(KeyRange::Key(key)))
                };
                *now += 1;
                (history.invoke(client, *now, op.clone()), op)
            })
            .collect();
        for (id, op) in started {
            *now += 1;
            let response = match op {
                Op::Put(put) => Response::of(model.apply(&Command::Put(put)).expect("a put succeeds")),
                Op::Range(range) => model.range(&range).ok().map(Response::Range),
                _ => None,
            };
            if rng.chance(*unknown_percent, 100) {
                history.unknown(id);
            } else {
                history.complete(id, *now, response.expect("an answer"));
            }
        }
    }
}
