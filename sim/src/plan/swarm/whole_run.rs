//! Draws the faults that [need a whole run](Fault::needs_whole_run).

use quorate_core::rng::Rng;

use super::{Setup, Stream, membership, pick, requests, stream};
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::plan::draw::{below, one_of};
use crate::plan::schedule::{Ailment, Fault, Storage};

/// Draws the faults that need a whole run, in the order of their times.
pub(super) fn draw(setup: &Setup) -> Vec<(Nanos, Fault)> {
    let (mut faults, classes) = (outage(setup), setup.classes);
    let mut add = |number: usize, per_1000_seconds: u64, draw: &dyn Fn(&mut Rng) -> Fault| {
        let Some(pause_max) = (2_000 * SECOND).checked_div(per_1000_seconds) else { return };
        let rng = &mut stream(setup.seed, Stream::Schedule, 7_300 + number);
        let mut at = rng.below(pause_max);
        while at < setup.calm_from() {
            faults.push((at / MICRO * MICRO, draw(rng)));
            at += MILLI + rng.below(pause_max);
        }
    };
    let span = |rng: &mut Rng| (500 + rng.below(5_000)) * MILLI;
    let (restarts, breaks) = setup.proxy.map_or((0, 0), |proxy| (proxy.restarts, proxy.breaks));
    add(0, 300, &|rng| {
        use Storage::{Down, Flaky, Full, HeadsOnly, Hung, Inconsistent, Locked, Slow, Unreadable, WriteOnce};
        let rare = one_of(rng, &[Inconsistent, Full, WriteOnce, Unreadable, HeadsOnly]);
        let weights = [(2, Down), (2, Hung), (2, Slow), (2, Locked), (4, Flaky), (6, rare)];
        Fault::Bucket { condition: pick(rng, &weights), span: span(rng) }
    });
    add(1, 30, &|rng| Fault::LoseObject { position: below(rng, 1_000) });
    add(2, 2 * restarts, &|rng| Fault::RestartProxy { down: rng.below(1_000) * MILLI });
    add(3, breaks, &|rng| Fault::BreakProxy { member: below(rng, setup.machines()) });
    add(4, 200 * u64::from(classes.throttle), &|rng| Fault::BlackHole {
        member: below(rng, setup.machines()),
        span: span(rng),
    });
    add(5, 300 * u64::from(classes.slow_disk), &|rng| Fault::SlowCompaction { span: span(rng) });
    add(7, 150 * u64::from(classes.kill), &|rng| Fault::Reconfigure {
        member: below(rng, setup.machines()),
        variant: below(rng, 1_000),
    });
    add(8, 300 * u64::from(classes.slow_apply), &|rng| memory(below(rng, setup.machines()), span(rng), rng));
    add(9, 300 * u64::from(classes.throttle), &|rng| uplink(below(rng, setup.machines()), span(rng), rng));
    faults.extend(lasting_conditions(setup).into_iter().map(|condition| (0, condition)));
    if stream(setup.seed, Stream::Extremes, 10).chance(1, 4) {
        faults.push((0, Fault::HugeEntries { span: setup.calm_from() }));
    }
    faults.extend(requests::draw(setup));
    faults.extend(membership::draw(setup));
    faults.retain(|(_, fault)| setup.lack_for(*fault).is_none());
    faults.sort_by_key(|(at, _)| *at);
    faults
}

/// Draws an amount of memory at which the index of a short run may be small, tight or too large.
fn memory(member: usize, span: Nanos, rng: &mut Rng) -> Fault {
    Fault::Memory { member, mebibytes: one_of(rng, &[32, 36, 48, 64, 96, 192]), span }
}

fn uplink(member: usize, span: Nanos, rng: &mut Rng) -> Fault {
    Fault::Uplink { member, bandwidth: one_of(rng, &[5_000, 20_000, 80_000, 400_000]), span }
}

/// Draws the ways in which the machines differ from the start of the run.
fn lasting_conditions(setup: &Setup) -> Vec<Fault> {
    let (rng, classes, span) = (&mut stream(setup.seed, Stream::Schedule, 7_400), setup.classes, setup.duration);
    let mut conditions = Vec::new();
    for member in 0..setup.machines() {
        if classes.transfer && rng.chance(1, 2) {
            conditions.push(Fault::Prioritize { member, priority: 1 + rng.below(2) });
        }
        if classes.slow_apply && rng.chance(1, 3) {
            conditions.push(memory(member, span, rng));
        }
        if classes.throttle && rng.chance(1, 3) {
            conditions.push(uplink(member, span, rng));
        }
    }
    conditions
}

/// Gives the largest possible minority an ailment. Without failover clients, the leader becomes slow.
fn outage(setup: &Setup) -> Vec<(Nanos, Fault)> {
    use Ailment::{
        Deaf, Down, Hung, HungApplier, HungSyncs, Isolated, Mute, OutOfMemory, Paused, RestartedAlone, SlowApplier,
        SlowSyncs,
    };
    let (rng, has_clients) = (&mut stream(setup.seed, Stream::Schedule, 96), setup.requires_failover);
    let first = if has_clients && rng.chance(1, 2) { below(rng, setup.members) } else { 0 };
    let places = (first..first + (setup.members - 1) / 2).filter(|_| setup.has_outage());
    let strike = |place: usize| {
        let ailment = match (place == first && !has_clients) || rng.chance(1, 4) {
            true if !has_clients && rng.chance(1, 2) => one_of(rng, &[SlowSyncs, SlowApplier]),
            true => one_of(rng, &[HungSyncs, HungApplier, Hung]),
            false => one_of(rng, &[Paused, RestartedAlone, Down, Isolated, Deaf, Mute, OutOfMemory, OutOfMemory]),
        };
        (0, Fault::Outage { place: place % setup.members, ailment })
    };
    places.map(strike).collect()
}
