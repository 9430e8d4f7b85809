//! The scenarios in which slow uplinks make calls fail for longer than one handover.

use quorate_core::replica::HandoverReason;

use super::bench::Bench;
use super::flood::{CLIENTS, VALUE_BYTES};
use super::placement::{HANDOVER_TIME_MAX, await_leader, choke};
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::oracles::{Oracle, Verdict};
use crate::plan::draw::one_of;

/// The pause of each client between two puts.
const THINK_TIME: Nanos = 2_500 * MILLI;
/// A leader tolerates failures in three seconds out of 32. Each client can fail twice in that time.
const FAILURES_MAX: u64 = 2 * CLIENTS as u64;

pub(super) fn run(bench: &mut Bench) -> Verdict {
    if bench.rng.chance(2, 3) { thin_favourite(bench) } else { returning_leader(bench) }
}

/// A favourite with a thin uplink takes over while all clients use one follower. That follower refuses puts after each timeout,
/// so the leader's backlog keeps draining. The favourite must leave, and must not return while the load lasts.
fn thin_favourite(bench: &mut Bench) -> Verdict {
    let (first, members) = (bench.leader()?, bench.healthy.len());
    let favourite = (first + 1) % members;
    // Without refusals, each put would take this long, which is more than the request timeout.
    let latency = one_of(&mut bench.rng, &[7_200, 7_600, 8_000, 9_000]) * MILLI;
    let uplink = (CLIENTS * VALUE_BYTES * (members - 1)) as u64 * SECOND / (latency + THINK_TIME);
    bench.world.env.network.limit_uplink(favourite, Some(uplink));
    bench.world.env.with_process(bench.now, favourite, |process| process.set_leader_priority(1));
    bench.note(format!("{} has a priority, and can send {uplink} bytes/s", Name(favourite)));
    await_leader(bench, "the favourite's takeover", HANDOVER_TIME_MAX, |leader| leader == favourite)?;

    let everyone = std::mem::replace(&mut bench.healthy, vec![first]);
    (bench.flood.in_flight, bench.flood.think_time) = (Some(CLIENTS), Some(THINK_TIME));
    bench.flood.value_bytes = Some(VALUE_BYTES);
    bench.sleep(45 * SECOND)?;
    let (before, term, has_left) = (bench.flood.failures, bench.term(), bench.leader()? != favourite);
    bench.sleep(32 * SECOND)?;
    bench.flood.value_bytes = None;
    bench.healthy = everyone;
    let failures = bench.flood.failures - before;
    if failures > FAILURES_MAX {
        return Err(Oracle::Liveness.suspicion(format!("{failures} puts fail because of the favourite's uplink")));
    }
    bench.check_elections(term, u64::from(!has_left))
}

/// All uplinks are slow. An operator undoes the leader's experiment, which that leader must not repeat at once.
fn returning_leader(bench: &mut Bench) -> Verdict {
    let first = bench.leader()?;
    choke(bench, &bench.healthy.clone());
    await_leader(bench, "the handover of a slow leader", HANDOVER_TIME_MAX, |leader| leader != first)?;
    bench.sleep(SECOND)?;
    let (id, successor) = (bench.process(first).replica().raft().identity().member, bench.leader()?);
    bench.world.env.with_process(bench.now, successor, |process| process.transfer(id));
    await_leader(bench, "move-leader on a slow link", 10 * SECOND, |leader| leader == first)?;
    let last_handover = |it: &Bench| it.process(first).replica().last_handover();
    let experiment = last_handover(bench);
    bench.sleep(25 * SECOND)?;
    bench.flood.value_bytes = None;
    match last_handover(bench) {
        Some(again) if Some(again) != experiment && again.reason == HandoverReason::SlowLink => {
            Err(Oracle::Load.suspicion(format!("{} repeats its experiment without a pause", Name(first))))
        }
        _ => Ok(()),
    }
}
