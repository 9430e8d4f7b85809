//! The scenario in which one member has too little memory for the index.

use quorate_core::request::{DeleteRangeRequest, KeyRange};
use quorate_jepsen::history::Op;

use super::bench::{Bench, PROGRESS_TIME_MAX};
use crate::devices::name::Name;
use crate::devices::time::SECOND;
use crate::env::member::sizes::Memory;
use crate::oracles::{Oracle, Verdict};

const LIMIT_BYTES: u64 = 20_000;

/// The other members keep taking writes. The small one stays near its limit, and returns once the keys are compacted.
pub(super) fn outgrown(bench: &mut Bench) -> Verdict {
    let small = if bench.rng.chance(1, 2) { bench.leader()? } else { bench.served_member() };
    bench.world.env.set_memory(bench.now, small, Memory { bytes: None, index_bytes: Some(LIMIT_BYTES) });
    bench.healthy.retain(|member| *member != small);
    bench.note(format!("the index of {small} may take {LIMIT_BYTES} bytes", small = Name(small)));
    let check = |bench: &Bench| match bench.process(small).published().view.index_bytes() {
        bytes if bytes < LIMIT_BYTES / 2 * 3 => Ok(()),
        bytes => Err(Oracle::Memory.suspicion(format!("the index of {small} has {bytes} bytes", small = Name(small)))),
    };
    for number in 0..60 + bench.rng.below(100) {
        bench.perform("a write", |it| Op::Put(it.put(&format!("long/{number:-<600}"), 0)))?;
        check(bench)?;
    }
    let delete = DeleteRangeRequest { range: KeyRange::From("long/".into()), prev_kv: false };
    bench.perform("a delete", |_| Op::DeleteRange(delete.clone()))?;
    bench.write_pause = Some(SECOND);
    bench.retry("the return of the small member", PROGRESS_TIME_MAX, |it| {
        let process = it.process(small);
        check(it).map(|()| (process.gate().is_healthy() && process.published().view.keys() <= 1).then_some(()))
    })?;
    bench.write_pause = None;
    bench.sleep(SECOND)
}
