//! Compares a cluster on unequal links with the same cluster whose leader never hands over because of its links.

use quorate_core::knob::Knob;

use super::bench::Bench;
use super::flood::{CLIENTS, LOAD, VALUE_BYTES};
use crate::devices::name::Name;
use crate::devices::network::{LinkSelector, Quality};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::modes::report::Recording;
use crate::oracles::panics::{catch_panic, on_own_thread};
use crate::oracles::{Oracle, Verdict, Violation};
use crate::plan::draw::one_of;

const DURATION: Nanos = 100 * SECOND;
/// If calls fail anyway, all of them may fail for this long while another leader is tried.
const EXPERIMENT_TIME: Nanos = 15 * SECOND;

/// With its handovers, a cluster fails no more puts than without them, apart from a quarter and one experiment. If no put
/// would fail, the leader stays. Otherwise the last leader is not slower than the first, and there are at most three elections:
/// one experiment, the way back, and one for a failed transfer.
pub(super) fn unequal_links(bench: &mut Bench) -> Verdict {
    let (seed, members, term) = (bench.world.env.setup.seed, bench.world.env.setup.members, bench.term());
    let first = bench.leader()?;
    let uplinks = run_load(bench)?;
    let failures = bench.flood.failures;
    let (verdict, baseline) = on_own_thread(move || {
        let mut control = Bench::new(seed, &[members], Recording::default());
        Knob::ChokedPeriods.set(u32::MAX);
        (catch_panic(|| control.start().and_then(|()| run_load(&mut control).map(drop))), control.flood.failures)
    });
    verdict?;
    bench.note(format!("{failures} puts have failed, and {baseline} without handovers"));
    let (allowed, elections_max) = match baseline {
        0 => (0, 0),
        _ => (baseline + baseline / 4 + bench.flood.failures_max(EXPERIMENT_TIME), 3),
    };
    if failures > allowed {
        return Err(Oracle::Liveness
            .suspicion(format!("{failures} puts fail with handovers, but only {baseline} without them")));
    }
    let last = bench.leader()?;
    if uplinks[last] < uplinks[first] {
        return Err(Oracle::Liveness.suspicion(format!(
            "{last} leads, although {first} has a faster uplink",
            last = Name(last),
            first = Name(first)
        )));
    }
    bench.check_elections(term, elections_max)
}

/// Draws each member's uplink and distance and the kind of load, and runs that load. Returns the uplinks, of which any two
/// are equal or clearly differ.
fn run_load(bench: &mut Bench) -> Result<Vec<u64>, Violation> {
    let mut uplinks = Vec::new();
    let members = bench.healthy.len();
    let leader = bench.leader()?;
    for member in 0..members {
        // The share of the load that this member could lead. The first leader can seldom carry much more than all of it.
        let percents: &[u64] = if member == leader { &[40, 70, 70, 130] } else { &[25, 40, 70, 130, 400] };
        let uplink = LOAD * one_of(&mut bench.rng, percents) / 100 * (members as u64 - 1);
        uplinks.push(uplink);
        let delay_min = one_of(&mut bench.rng, &[0, 0, 10 * MILLI, 60 * MILLI]);
        let network = &mut bench.world.env.network;
        network.limit_uplink(member, Some(uplink));
        network.degrade(LinkSelector { from: Some(member), to: None }, Quality { delay_min, ..Quality::PERFECT });
        bench.note(format!(
            "{member} can send {uplink} bytes/s, with {} ms of delay",
            delay_min / MILLI,
            member = Name(member)
        ));
    }
    bench.flood.in_flight = one_of(&mut bench.rng, &[None, None, Some(4), Some(10), Some(CLIENTS)]);
    bench.note(
        bench
            .flood
            .in_flight
            .map_or(format!("clients write {LOAD} bytes/s"), |count| format!("{count} puts stay in flight")),
    );
    bench.flood.value_bytes = Some(VALUE_BYTES);
    bench.sleep(DURATION)?;
    bench.flood.value_bytes = None;
    bench.sleep(bench.flood.timeout())?;
    Ok(uplinks)
}
