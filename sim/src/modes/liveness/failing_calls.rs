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
/// The first put times out after 7 s, and the leader leaves after four seconds with failures.
const DEPARTURE_TIME_MAX: Nanos = 20 * SECOND;
/// The favourite's second probation takes 40 s.
const RETURN_TIME: Nanos = 50 * SECOND;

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
    await_leader(bench, "the thin favourite's handover", DEPARTURE_TIME_MAX, |leader| leader != favourite)?;
    let successor = bench.leader()?;
    let term = bench.process(successor).status().term;
    bench.sleep(RETURN_TIME)?;
    bench.flood.value_bytes = None;
    bench.healthy = everyone;
    bench.check_elections(term, 0)
}

/// All uplinks are slow. An operator undoes the leader's experiment, which that leader must not repeat at once.
fn returning_leader(bench: &mut Bench) -> Verdict {
    let first = bench.leader()?;
    choke(bench, &bench.healthy.clone());
    await_leader(bench, "the handover of a slow leader", HANDOVER_TIME_MAX, |leader| leader != first)?;
    let id = bench.process(first).replica().raft().identity().member;
    // A transfer times out while the former leader's uplink still carries its entries.
    bench.retry("move-leader on a slow link", 20 * SECOND, |it| {
        let leader = it.leader()?;
        if leader != first {
            it.world.env.with_process(it.now, leader, |process| process.transfer(id));
            it.sleep(2 * SECOND)?;
        }
        Ok((leader == first).then_some(()))
    })?;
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
