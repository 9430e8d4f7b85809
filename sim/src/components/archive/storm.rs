//! A few minutes of archiving with short intervals, under dense faults of the storage and of the members.

use std::time::Duration;

use quorate_core::Revision;
use quorate_core::rng::Rng;
use quorate_member::archive::{Config, Job, ReadError, Target, read_timelines, state_at};

use super::cluster::{Cluster, MEMBERS, date};
use super::oracle::check_export;
use crate::components::{Outcome, below};
use crate::devices::bucket::Condition;
use crate::devices::time::{MILLI, SECOND};
use crate::oracles::class::Suspicion;
use crate::plan::draw::one_of;

const STEPS: u32 = 400;
/// After the faults, the archive must recover within this many writes, one per 10 seconds.
const RECOVERY_WRITES: u32 = 100;

const CONDITIONS: [Condition; 17] = [
    Condition::Down,
    Condition::Hung,
    Condition::Slow(SECOND),
    Condition::SlowToList(20 * SECOND),
    Condition::SlowHeads(20 * SECOND),
    Condition::Locked,
    Condition::Unreadable("heads"),
    Condition::Unreadable("/base/"),
    Condition::Unreadable("/log/"),
    Condition::Full,
    Condition::HeadsOnly,
    Condition::WriteOnce,
    Condition::Unmounted,
    Condition::Flaky,
    Condition::Flaky,
    Condition::Inconsistent,
    Condition::Inconsistent,
];

pub(crate) fn run(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::new(draw_config(rng), Rng::new(rng.next_u64()));
    let conditions = [(); 3].map(|()| one_of(rng, &CONDITIONS));
    if rng.chance(1, 2) {
        cluster.bucket.condition = conditions[0];
    }
    for _ in 0..STEPS {
        match rng.below(100) {
            0..4 => cluster.bucket.condition = one_of(rng, &conditions),
            4..8 => cluster.bucket.condition = Condition::Healthy,
            8..11 => cluster.elect(below(rng, MEMBERS)),
            11..13 => {
                let member = below(rng, MEMBERS);
                cluster.restart(member);
                cluster.elect(member);
            }
            13 => lose_objects(&mut cluster, rng),
            14 => _ = cluster.refusal_of(one_of(rng, &[Job::Base, Job::Expire(date(cluster.now, 0))])),
            15 => check_any_state(&mut cluster, rng)?,
            16..50 => cluster.write(),
            _ => {}
        }
        cluster.run_until(cluster.now + one_of(rng, &[2, 100, 500, 1_000]) * MILLI);
    }
    check_any_state(&mut cluster, rng)?;
    check_recovery(&mut cluster)
}

fn draw_config(rng: &mut Rng) -> Config {
    let mut config = Config::new(Duration::from_secs(1));
    config.segment_interval = Duration::from_secs(1);
    config.base_interval = Duration::from_secs(one_of(rng, &[10, 60]));
    config.base_pause = Duration::from_secs(3);
    config.check_interval = Duration::from_secs(8);
    config.retention = one_of(rng, &[None, Some(5), Some(40)]).map(Duration::from_secs);
    config.object_bytes = one_of(rng, &[2_000, 64 << 10]);
    config.merged_segments = 3;
    config.page_names = one_of(rng, &[4, 50]);
    config
}

/// Removes the objects of one kind: any one of them, or all.
fn lose_objects(cluster: &mut Cluster, rng: &mut Rng) {
    let mut names = cluster.names(one_of(rng, &["/base/", "/log/", "/log/"]));
    if !names.is_empty() && rng.chance(3, 4) {
        names = vec![names.swap_remove(below(rng, names.len()))];
    }
    cluster.bucket.objects.0.retain(|name, _| !names.contains(name));
}

/// An export of any revision or time has the keys of its revision, or is refused. One object may be unreadable.
fn check_any_state(cluster: &mut Cluster, rng: &mut Rng) -> Outcome {
    let (newest, now) = (cluster.server.store.view().revision(), cluster.now);
    let mut objects = cluster.bucket.objects.clone();
    let segments = cluster.names("/log/");
    objects.1.extend(segments.get(below(rng, 2 * segments.len() + 1)).cloned());
    for timeline in read_timelines(&mut objects).unwrap_or_default() {
        let mut targets = vec![(Target::Revision(newest), newest)];
        let revision = Revision(1 + rng.below(newest.0.unsigned_abs()).cast_signed());
        targets.push((Target::Revision(revision), revision));
        for _ in 0..4 {
            let time = date(rng.below(now + 1), 0);
            targets.extend(state_at(&timeline, time, &mut objects).map(|point| (Target::Time(time), point.revision)));
        }
        let (target, revision) = one_of(rng, &targets);
        match check_export(&timeline, &mut objects, target, revision) {
            Err(error) if error.is::<ReadError>() => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

/// With a healthy storage, the leader must archive the newest state again.
fn check_recovery(cluster: &mut Cluster) -> Outcome {
    cluster.bucket.condition = Condition::Healthy;
    let mut refusal = String::new();
    for _ in 0..RECOVERY_WRITES {
        cluster.load(1, 10 * SECOND);
        let newest = cluster.server.store.view().revision();
        let objects = &mut cluster.bucket.objects;
        for timeline in read_timelines(objects).unwrap_or_default() {
            match check_export(&timeline, objects, Target::Revision(newest), newest) {
                Err(error) if error.is::<ReadError>() => refusal = error.to_string(),
                outcome => return outcome,
            }
        }
    }
    Err(Suspicion(format!("the archive has not recovered: {refusal}; the leader reports {:?}", cluster.report()))
        .into())
}
