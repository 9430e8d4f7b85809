//! Months of archiving with the default intervals. Three archivers share one store, because consensus would take too long.
//!
//! This file plans each day's load and faults. `archive/cluster.rs` runs the members, and `archive/oracle.rs` checks them.
//! No clock stays wrong for more than five hours.

use std::time::Duration;

use quorate_core::rng::Rng;
use quorate_member::archive::Config;

use self::cluster::{Cluster, MEMBERS};
use self::oracle::{Oracle, WrongClock};
use super::{Outcome, below};
use crate::devices::bucket::Condition;
use crate::devices::time::{Nanos, SECOND};
use crate::plan::draw::one_of;

mod cluster;
pub(super) mod deposed;
pub(super) mod names;
mod oracle;
pub(super) mod policy;
pub(super) mod scenes;
pub(super) mod storage;
pub(super) mod storm;
pub(super) mod unrecorded;

const MINUTE: Nanos = 60 * SECOND;
const HOUR: Nanos = 60 * MINUTE;
const DAY: Nanos = 24 * HOUR;
/// On this day, each upload interval has a write.
const BUSY_DAY: u64 = 340;

#[derive(Clone, Copy)]
enum Event {
    Write,
    Election,
    /// A member crashes, replays its log, and may become the leader.
    Restart,
    /// A member's clock is ahead by this many seconds from now on.
    Clock(usize, i64),
    Storage(Condition),
    /// One of the latest objects stays unreadable for the rest of the day.
    Unreadable,
}

pub(crate) fn run(days: u64, rng: &mut Rng) -> Outcome {
    let mut config = Config::new(Duration::from_secs(1));
    config.retention = Some(Duration::from_nanos(DAY * one_of(rng, &[3, 7, 30, 3_650])));
    // With small pages and parts, a listing that grows with the archive soon takes many requests.
    (config.page_names, config.object_bytes) = (50, 16 << 10);
    let (mut cluster, mut oracle) = (Cluster::new(config, Rng::new(rng.next_u64())), Oracle::default());
    for day in 0..days {
        let mut events = Vec::from_iter(writes(day, rng).into_iter().map(|at| (at, Event::Write)));
        if day > 0 && day != BUSY_DAY {
            add_faults(day, &mut events, &cluster, &mut oracle, rng);
        }
        events.sort_by_key(|(at, _)| *at);
        for &(at, event) in &events {
            cluster.run_until(day * DAY + at);
            perform(event, &mut cluster, &mut oracle, rng).map_err(|error| format!("on day {day}: {error}"))?;
        }
        // The leader rightly reports each read that fails, so its fault ends before it must have recovered.
        cluster.run_until((day + 1) * DAY - 10 * MINUTE);
        let unreadable = std::mem::take(&mut cluster.bucket.objects.1);
        cluster.run_until((day + 1) * DAY);
        cluster.bucket.objects.1 = unreadable;
        let faults = events.iter().filter(|(_, event)| !matches!(event, Event::Write));
        let faults = Vec::from_iter(faults.map(|(at, _)| day * DAY + at));
        oracle.check_day(&mut cluster, &faults, rng).map_err(|error| format!("on day {day}: {error}"))?;
        cluster.bucket.objects.1.clear();
    }
    Ok(())
}

/// Returns the times of a day's writes. The last hour is free, so that the archive catches up.
fn writes(day: u64, rng: &mut Rng) -> Vec<Nanos> {
    match rng.below(8) {
        _ if day == BUSY_DAY => burst(0, 23 * 900).collect(),
        0 if day % 2 == 1 => Vec::new(),
        kind => burst(rng.below(22 * HOUR), if kind == 1 { 150 } else { 0 })
            .chain((0..30).map(|_| rng.below(23 * HOUR)))
            .collect(),
    }
}

fn burst(start: Nanos, writes: u64) -> impl Iterator<Item = Nanos> {
    (0..writes).map(move |number| start + number * 4 * SECOND)
}

fn add_faults(day: u64, events: &mut Vec<(Nanos, Event)>, cluster: &Cluster, oracle: &mut Oracle, rng: &mut Rng) {
    // The faults of one day start close together, often among writes.
    let start = rng.below(15 * HOUR);
    let soon = |rng: &mut Rng| start + rng.below(MINUTE);
    events.extend((0..one_of(rng, &[0, 15])).map(|_| (soon(rng), Event::Write)));
    for event in [Event::Election, Event::Election, Event::Restart, Event::Unreadable] {
        if rng.chance(1, 5) {
            events.push((soon(rng) + one_of(rng, &[0, 0, HOUR]), event));
        }
    }
    if rng.chance(1, 4) {
        use Condition::{Down, Flaky, Full, Hung, Locked, WriteOnce};
        let faults = [
            (Flaky, 5 * HOUR),
            (Flaky, HOUR),
            (Down, HOUR),
            (Hung, MINUTE),
            (Locked, HOUR),
            (Full, 5 * HOUR),
            (WriteOnce, HOUR),
        ];
        let ((condition, span), at) = (one_of(rng, &faults), soon(rng));
        events.extend([(at, Event::Storage(condition)), (at + span, Event::Storage(Condition::Healthy))]);
    }
    // The clocks are right in every second quarter, so that all wrong dates expire.
    if day % 180 < 90 && day.is_multiple_of(4) && rng.chance(1, 2) {
        let member = if rng.chance(2, 3) { cluster.leader } else { below(rng, MEMBERS) };
        let ahead = one_of(rng, &[30, 7_200, 200_000, 1_000_000_000]) * one_of(rng, &[1, -1]);
        let (at, span) = (soon(rng), one_of(rng, &[5 * SECOND, 10 * MINUTE, 5 * HOUR]));
        events.extend([(at, Event::Clock(member, ahead)), (at + span, Event::Clock(member, 0))]);
        // The archive shows a correction only with the next change.
        events.push((at + span + rng.below(HOUR), Event::Write));
        oracle.wrong_clocks.push(WrongClock { period: day * DAY + at..day * DAY + at + span, ahead });
    }
}

fn perform(event: Event, cluster: &mut Cluster, oracle: &mut Oracle, rng: &mut Rng) -> Outcome {
    match event {
        Event::Write => {
            cluster.write();
            oracle.writes.push(cluster.now);
        }
        Event::Election => {
            cluster.elect(below(rng, MEMBERS));
            oracle.elections.push(cluster.now);
        }
        Event::Restart => {
            let member = below(rng, MEMBERS);
            cluster.restart(member);
            oracle.restarts.push((cluster.now, oracle.writes.len()));
            if member == cluster.leader || rng.chance(1, 2) {
                cluster.elect(member);
            }
        }
        Event::Clock(member, ahead) => cluster.set_clock(member, ahead),
        Event::Storage(condition) => {
            oracle::check_failures(cluster)?;
            cluster.bucket.condition = condition;
            cluster.refused_since.clear();
        }
        Event::Unreadable => {
            let (objects, directory) = (&mut cluster.bucket.objects, one_of(rng, &["/base/", "/log/"]));
            objects
                .1
                .extend(objects.0.keys().rev().filter(|name| name.contains(directory)).nth(below(rng, 2)).cloned());
        }
    }
    Ok(())
}
