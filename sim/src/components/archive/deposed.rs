//! A leader that has a successor, but has not stepped down yet. Two clusters with one seed play the two sides.

use quorate_core::rng::Rng;
use quorate_member::archive::Job;

use super::cluster::{Cluster, date};
use super::scenes::aged;
use super::{DAY, HOUR, MINUTE};
use crate::components::Outcome;
use crate::devices::bucket::Condition;
use crate::devices::time::{MILLI, Nanos, SECOND};

/// A leader without a quorum steps down within two election timeouts, not counting the time for which it is paused.
const STEP_DOWN_TIME: Nanos = 2 * SECOND;
const TICK: Nanos = 100 * MILLI;

/// Lets `span` pass with as many turns as the server's archiver gets.
pub(super) fn run_ticks(cluster: &mut Cluster, span: Nanos) {
    for _ in 0..span / TICK {
        cluster.run_until(cluster.now + TICK);
    }
}

/// Runs `former` until it would step down. It must neither report a gap nor add an object to its successor's archive.
fn check_until_step_down(former: &mut Cluster, successor: &Cluster, rng: &mut Rng) -> Outcome {
    former.bucket.objects = successor.bucket.objects.clone();
    run_ticks(former, STEP_DOWN_TIME / 2);
    if rng.chance(1, 2) {
        former.pause(MINUTE);
    }
    run_ticks(former, STEP_DOWN_TIME / 2);
    let added = Vec::from_iter(former.names("").into_iter().filter(|it| !successor.bucket.objects.0.contains_key(it)));
    require!(added.is_empty(), "the former leader has uploaded {added:?}");
    let report = former.report();
    require!(report.gaps == 0 && report.forked.is_none(), "the former leader reports {report:?}");
    Ok(())
}

pub(crate) fn searching_leader(rng: &mut Rng) -> Outcome {
    let [mut former, mut successor] = [rng.next_u64(); 2].map(|seed| {
        // The archive ends before the new leader's backlog, so that leader waits for its predecessor's last upload.
        let mut cluster = aged(0, seed);
        cluster.bucket.condition = Condition::Down;
        cluster.load(30, SECOND);
        cluster.restart(0);
        cluster.bucket.condition = Condition::Healthy;
        cluster.elect(0);
        cluster
    });
    if rng.chance(1, 2) {
        // The successor's head then names a witness that the former leader does not know.
        successor.restart(1);
    }
    successor.elect(1);
    successor.load(3, HOUR);
    run_ticks(&mut former, rng.below(3 * SECOND));
    check_until_step_down(&mut former, &successor, rng)?;

    // A member that keeps leading has no successor, so the later states are those of a copy.
    run_ticks(&mut former, 10 * SECOND);
    let report = former.report();
    require!(report.is_current && report.timeline != successor.report().timeline, "the fork gives {report:?}");
    Ok(())
}

pub(crate) fn paused_leader(rng: &mut Rng) -> Outcome {
    let [mut former, mut successor] = [rng.next_u64(); 2].map(|seed| aged(4, seed));
    successor.elect(1);
    successor.load(4 * (2 + rng.below(7)), 6 * HOUR);
    // The pause may interrupt a survey, or the expiry that follows it.
    same!("the refusal of an expiry", former.refusal_of(Job::Expire(date(former.now, 0))), None);
    former.run_until(former.now + MILLI);
    former.run_until(former.now + rng.below(10 * MILLI));
    former.pause(8 * DAY);
    check_until_step_down(&mut former, &successor, rng)
}
