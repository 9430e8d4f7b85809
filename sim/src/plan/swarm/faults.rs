//! Generates the fault schedule: single faults of each class, and patterns of several faults.
//!
//! `whole_run.rs` draws the faults that need a whole run, and `plan/planned.rs` explains how to add a fault.

use quorate_core::entry::BASELINE;
use quorate_core::rng::Rng;

use super::draw::{self, pick, ppm};
use super::{Setup, Stream, stream, v2};
use crate::devices::disk::DiskOperation;
use crate::devices::network::LinkSelector;
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::plan::schedule::{Fault, Impairment, ScheduledFault};

/// Draws the faults of every enabled class. Each class has its own random stream, so enabling one class does not change
/// the faults of the others.
pub(super) fn draw_schedule(setup: &Setup) -> Vec<ScheduledFault> {
    let mut schedule = Vec::new();
    let Setup { classes, duration, .. } = *setup;
    let members = setup.machines();
    // The cluster gets a moment to start, and faults end some time before the run does.
    let (begin, end) = (SECOND / 2, duration - 3 * SECOND);
    let mut class = |number: usize, on: bool, mean: Nanos, draw: &dyn Fn(&mut Rng) -> Fault| {
        let rng = &mut stream(setup.seed, Stream::Schedule, number);
        let mean = mean * pick(rng, &[(1, 1), (2, 2), (1, 6)]);
        // Sometimes the first fault comes while the cluster bootstraps.
        let mut at = if rng.chance(1, 6) { rng.below(begin) } else { begin + rng.below(2 * mean) };
        while on && at < end {
            let at_micros = at / MICRO * MICRO;
            schedule.push(ScheduledFault { at: at_micros, fault: draw(rng).in_micros() });
            at += MILLI + rng.below(2 * mean);
        }
    };
    let member = |rng: &mut Rng| usize::try_from(rng.below(members as u64)).expect("few members");
    let down = |rng: &mut Rng| pick(rng, &[(2, 50), (2, 1_000), (1, 8_000)]) * MILLI / 100 * (1 + rng.below(100));
    class(1, classes.kill, 3 * SECOND, &|rng| Fault::Kill { member: member(rng), down: down(rng) });
    class(2, classes.power, 3 * SECOND, &|rng| Fault::Power { member: member(rng), down: down(rng) });
    class(3, classes.wipe, 6 * SECOND, &|rng| Fault::Wipe { member: member(rng), down: down(rng) });
    class(13, classes.log_bit_rot, 8 * SECOND, &|rng| Fault::LogBitRot { member: member(rng), down: down(rng) });
    let divergence_mean = if setup.churn.is_some() { SECOND } else { 2 * SECOND };
    class(40, classes.divergence, divergence_mean, &|rng| Fault::Divergence { member: member(rng) });
    class(4, classes.power, 12 * SECOND, &|rng| Fault::Blackout { down: down(rng) });
    class(5, classes.pause, 3 * SECOND, &|rng| Fault::Pause { member: member(rng), span: down(rng) });
    class(6, classes.partition, 4 * SECOND, &|rng| Fault::Partition {
        side: 1 + rng.below((1 << members) - 2),
        span: down(rng),
    });
    class(7, classes.partition, 4 * SECOND, &|rng| {
        let (from, to) = draw::link(rng, members);
        Fault::Cut { from, to, span: down(rng) }
    });
    class(8, classes.lossy_links, 6 * SECOND, &|rng| Fault::LossyLinks {
        links: LinkSelector::ALL,
        loss_ppm: pick(rng, &[(1, 0), (2, 50_000), (1, 300_000)]),
        duplicate_ppm: pick(rng, &[(1, 0), (1, 50_000), (1, 300_000)]),
        reorder_ppm: pick(rng, &[(1, 0), (1, 50_000), (1, 300_000)]),
        reorder_delay_max: pick(rng, &[(1, 10), (2, 500), (1, 5_000)]) * MILLI,
        span: 5 * down(rng),
    });
    class(9, classes.slow_disk, 5 * SECOND, &|rng| Fault::SlowDisk {
        member: member(rng),
        factor: pick(rng, &[(2, 20), (1, 500)]),
        span: down(rng),
    });
    class(15, classes.slow_disk, 8 * SECOND, &|rng| Fault::DiskStall { member: member(rng), span: down(rng) });
    class(16, classes.slow_apply, 4 * SECOND, &|rng| Fault::SlowApply {
        member: member(rng),
        factor: pick(rng, &[(2, 20), (1, 1_000)]),
        span: down(rng),
    });
    class(17, classes.disk_error, 4 * SECOND, &|rng| Fault::DiskError {
        member: member(rng),
        operation: pick(rng, &[(3, DiskOperation::Sync), (2, DiskOperation::Write), (3, DiskOperation::Read)]),
    });
    class(18, classes.disk_full, 6 * SECOND, &|rng| Fault::DiskFull {
        member: member(rng),
        room: pick(rng, &[(2, 0), (1, 1_000), (1, 20_000)]),
        span: down(rng),
    });
    class(19, classes.crash_point, 3 * SECOND, &|rng| Fault::CrashPoint {
        member: member(rng),
        changes: u32::try_from(pick(rng, &[(2, 10), (1, 100)]) * rng.below(10) / 10).expect("few changes"),
        power: rng.chance(1, 2),
        down: down(rng),
    });
    class(20, classes.throttle, 8 * SECOND, &|rng| Fault::Throttle {
        links: LinkSelector::ALL,
        bandwidth: pick(rng, &[(1, 20_000), (2, 200_000)]),
        queue: pick(rng, &[(1, 20), (1, 500)]) * MILLI,
        span: down(rng),
    });
    class(10, classes.clock, 5 * SECOND, &|rng| Fault::ClockRate { member: member(rng), ppm: ppm(rng) });
    class(42, classes.clock, 5 * SECOND, &|rng| Fault::WallClock { member: member(rng), by: wall_jump(rng) });
    class(567, v2::is_drawn(setup.seed), SECOND, &|rng| Fault::WallClock {
        member: member(rng),
        by: v2::wall_jump(rng),
    });
    class(12, classes.disrupt_leaders, 4 * SECOND, &|rng| Fault::DisruptLeaders {
        after: pick(rng, &[(2, 5), (2, 100), (1, 3_000)]) * MILLI,
        span: 2 * SECOND + 8 * down(rng),
    });
    class(11, classes.transfer, 3 * SECOND, &|rng| Fault::Transfer { member: member(rng) });
    // Half of the faults of links affect only some links.
    let rng = &mut stream(setup.seed, Stream::Schedule, 41);
    for scheduled in &mut schedule {
        if let Fault::LossyLinks { links, .. } | Fault::Throttle { links, .. } = &mut scheduled.fault
            && rng.chance(1, 2)
        {
            *links = draw::links(rng, members);
        }
    }
    // In half of the seeds of this class, leaders are disrupted during the whole run.
    let rng = &mut stream(setup.seed, Stream::Schedule, 14);
    if classes.disrupt_leaders && rng.chance(1, 2) {
        let after = pick(rng, &[(1, 1), (1, 10), (1, 100)]) * MILLI;
        schedule.push(ScheduledFault { at: begin, fault: Fault::DisruptLeaders { after, span: end - begin } });
    }
    if classes.disrupt_transitions {
        schedule.push(ScheduledFault { at: 0, fault: Fault::DisruptTransitions { span: end } });
    }
    let patterns =
        [swizzles, flaps, rolling_restarts, upgrades, state_bit_rots, lost_states, isolated_leaders, stragglers];
    for pattern in patterns {
        schedule.append(&mut pattern(setup, begin, end));
    }
    schedule.sort_by_key(|fault| fault.at);
    schedule
}

/// A jump of a wall clock in seconds, in either direction: a small correction, or a wrong setting.
fn wall_jump(rng: &mut Rng) -> i64 {
    let far = pick(rng, &[(3, 10), (1, 100_000)]);
    rng.below(2 * far + 1).cast_signed() - far.cast_signed()
}

fn micros(rng: &mut Rng, below: Nanos) -> Nanos {
    rng.below(below) / MICRO * MICRO
}

fn shuffled(rng: &mut Rng, members: usize) -> Vec<usize> {
    let mut order: Vec<usize> = (0..members).collect();
    for n in (1..members).rev() {
        order.swap(n, usize::try_from(rng.below(n as u64 + 1)).expect("few members"));
    }
    order
}

/// Members are cut off one by one, and come back one by one in another order. (FoundationDB: swizzle-clogging)
fn swizzles(setup: &Setup, begin: Nanos, end: Nanos) -> Vec<ScheduledFault> {
    let (rng, mut faults) = (&mut stream(setup.seed, Stream::Schedule, 30), Vec::new());
    let mut at = begin + micros(rng, 10 * SECOND);
    while setup.classes.swizzle && at < end {
        let gap = setup.knobs.election / 10 * (1 + rng.below(20));
        let chosen = 1 + usize::try_from(rng.below(setup.machines() as u64)).expect("few members");
        let (out, back) = (shuffled(rng, setup.machines()), shuffled(rng, setup.machines()));
        for (n, member) in out.into_iter().take(chosen).enumerate() {
            let leaves = at + n as u64 * gap;
            let returns = at + (chosen as u64 + back[member] as u64) * gap;
            let span = (returns - leaves + micros(rng, gap)) / MICRO * MICRO;
            faults.push(ScheduledFault {
                at: leaves / MICRO * MICRO,
                fault: Fault::Partition { side: 1 << member, span },
            });
        }
        at += 2 * chosen as u64 * gap + micros(rng, 20 * SECOND);
    }
    faults.retain(|fault| fault.at < end);
    faults
}

/// New leaders are cut off, for a while or during the whole run.
fn isolated_leaders(setup: &Setup, begin: Nanos, end: Nanos) -> Vec<ScheduledFault> {
    let (rng, mut faults) = (&mut stream(setup.seed, Stream::Schedule, 45), Vec::new());
    let mut at = begin + micros(rng, 5 * SECOND);
    let is_whole_run = rng.chance(1, 2);
    while setup.classes.isolate_leaders && at < end {
        let after = setup.knobs.election * pick(rng, &[(2, 1), (1, 4)]);
        let span = if is_whole_run { end - at } else { 10 * setup.knobs.election + micros(rng, 10 * SECOND) };
        faults
            .push(ScheduledFault { at: at / MICRO * MICRO, fault: Fault::IsolateLeaders { after, span }.in_micros() });
        at += span + micros(rng, 10 * SECOND);
    }
    faults
}

/// Impairs at most a minority of the members until the others have been healed and have made progress.
fn stragglers(setup: &Setup, _begin: Nanos, end: Nanos) -> Vec<ScheduledFault> {
    let rng = &mut stream(setup.seed, Stream::Schedule, 33);
    if !setup.classes.straggler {
        return Vec::new();
    }
    let count = 1 + usize::try_from(rng.below((setup.members as u64 - 1) / 2)).expect("few members");
    let chosen = shuffled(rng, setup.members).into_iter().take(count);
    let impairments = [
        (1, Impairment::Down),
        (1, Impairment::Isolated),
        (1, Impairment::Deaf),
        (1, Impairment::Mute),
        (1, Impairment::Slow),
    ];
    let straggler =
        |member| ScheduledFault { at: end, fault: Fault::Straggler { member, impairment: pick(rng, &impairments) } };
    chosen.map(straggler).collect()
}

/// One direction of a link is cut again and again for a while.
fn flaps(setup: &Setup, begin: Nanos, end: Nanos) -> Vec<ScheduledFault> {
    let (rng, mut faults) = (&mut stream(setup.seed, Stream::Schedule, 31), Vec::new());
    let mut at = begin + micros(rng, 10 * SECOND);
    while setup.classes.flap && at < end {
        let (from, to) = draw::link(rng, setup.machines());
        let period = setup.knobs.election / 10 * (1 + rng.below(20));
        let until = (at + 5 * SECOND).min(end);
        while at < until {
            let span = period / 4 + micros(rng, period / 2);
            faults.push(ScheduledFault {
                at: at / MICRO * MICRO,
                fault: Fault::Cut { from, to, span: span / MICRO * MICRO },
            });
            at += period;
        }
        at += micros(rng, 15 * SECOND);
    }
    faults
}

/// All members are restarted, one after the other.
fn rolling_restarts(setup: &Setup, begin: Nanos, end: Nanos) -> Vec<ScheduledFault> {
    let (rng, mut faults) = (&mut stream(setup.seed, Stream::Schedule, 32), Vec::new());
    let mut at = begin + micros(rng, 20 * SECOND);
    while setup.classes.rolling_restart && at < end {
        let (down, pause) = (MILLI * (1 + rng.below(1_000)), setup.knobs.election / 10 * (1 + rng.below(60)));
        for member in shuffled(rng, setup.machines()) {
            faults.push(ScheduledFault { at: at / MICRO * MICRO, fault: Fault::Kill { member, down } });
            at += down + pause;
        }
        at += micros(rng, 30 * SECOND);
    }
    faults.retain(|fault| fault.at < end);
    faults
}

/// Restarts members one by one with a build that supports the baseline or the next feature level. Some upgrades stop
/// halfway, and are later resumed. Others are rolled back, even after the last member.
fn upgrades(setup: &Setup, begin: Nanos, end: Nanos) -> Vec<ScheduledFault> {
    let (rng, mut faults) = (&mut stream(setup.seed, Stream::Upgrade, 0), Vec::new());
    let (mut at, mut level) = (begin + micros(rng, 20 * SECOND), setup.first_level().0);
    let rollbacks = &mut stream(setup.seed, Stream::Upgrade, 1);
    while setup.classes.upgrade && at < end {
        let (down, pause) = (MILLI * (1 + rng.below(1_000)), setup.knobs.election / 10 * (1 + rng.below(60)));
        let order = shuffled(rng, setup.machines());
        let is_complete = rng.chance(1, 2);
        let upgraded = if is_complete { order.len() } else { draw_below(rng, order.len()) };
        let is_rolled_back = if is_complete { rollbacks.chance(1, 2) } else { rng.chance(1, 2) };
        let next = BASELINE.0.max(level + 1);
        let upgrade = order[..upgraded].iter().map(|member| (*member, next));
        let rollback = order[..upgraded].iter().map(|member| (*member, level)).filter(|_| is_rolled_back);
        for (member, level) in upgrade.chain(rollback) {
            faults.push(ScheduledFault { at: at / MICRO * MICRO, fault: Fault::Upgrade { member, level, down } });
            at += down + pause;
        }
        level = if is_complete && !is_rolled_back { next } else { level };
        at += micros(rng, 20 * SECOND);
    }
    faults.retain(|fault| fault.at < end);
    faults
}

/// Scrubs find damage. Members that were started together scrub together, so more than one may find some.
fn state_bit_rots(setup: &Setup, begin: Nanos, end: Nanos) -> Vec<ScheduledFault> {
    let (rng, mut faults) = (&mut stream(setup.seed, Stream::Schedule, 43), Vec::new());
    let mut at = begin + micros(rng, 10 * SECOND);
    while setup.classes.state_bit_rot && at < end {
        let gap = pick(rng, &[(1, MILLI), (2, 100 * MILLI)]);
        let found = pick(rng, &[(1, 1), (2, 2)]);
        for (n, member) in (0..).zip(shuffled(rng, setup.machines()).into_iter().take(found)) {
            faults.push(ScheduledFault { at: at / MICRO * MICRO + n * gap, fault: Fault::StateBitRot { member } });
        }
        at += SECOND + micros(rng, 20 * SECOND);
    }
    faults
}

/// Members lose their applied state, one or more within a short time, since machines may share the cause. Some are
/// asked to lead before they have a state again. In a third of the cases a minority loses its disks just before, and
/// still counts as reachable when the next member loses its state.
fn lost_states(setup: &Setup, begin: Nanos, end: Nanos) -> Vec<ScheduledFault> {
    let (rng, mut faults) = (&mut stream(setup.seed, Stream::Schedule, 44), Vec::new());
    let mut at = begin + SECOND + micros(rng, 10 * SECOND);
    while setup.classes.lose_state && at < end {
        let gap = pick(rng, &[(1, MILLI), (2, 100 * MILLI), (1, 2 * SECOND)]);
        let states = pick(rng, &[(2, 1), (2, 2), (1, 3)]);
        let members = shuffled(rng, setup.machines());
        let disks = if rng.chance(1, 3) { (members.len() - 1) / 2 } else { 0 };
        if let Some(member) = members.last().copied().filter(|_| disks > 0) {
            faults.push(ScheduledFault { at: (at - SECOND / 2) / MICRO * MICRO, fault: Fault::Transfer { member } });
        }
        for (n, member) in (0..).zip(members.into_iter().take(disks + states)) {
            let longest = pick(rng, &[(2, 50), (1, 5_000)]);
            let down = MILLI * (1 + rng.below(longest));
            let lost = at / MICRO * MICRO + n * gap;
            let is_disk = n < disks as u64;
            let fault = if is_disk { Fault::Wipe { member, down } } else { Fault::LoseState { member, down } };
            faults.push(ScheduledFault { at: lost, fault });
            if rng.chance(1, 2) {
                let asked = lost + down + micros(rng, 2 * SECOND);
                faults.push(ScheduledFault { at: asked, fault: Fault::Transfer { member } });
            }
        }
        at += SECOND + micros(rng, 15 * SECOND);
    }
    faults.retain(|fault| fault.at < end);
    faults
}

fn draw_below(rng: &mut Rng, count: usize) -> usize {
    usize::try_from(rng.below(count as u64)).expect("few members")
}
