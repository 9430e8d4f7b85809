//! Members that meet the wrong storage, or the right one without their disks.

use futures_util::FutureExt as _;
use quorate_core::ClusterId;
use quorate_core::archive::LEVEL;
use quorate_core::rng::Rng;
use quorate_member::archive::{FirstStart, Obstacle, Reply, first_start};

use super::MINUTE;
use super::cluster::{CLUSTER, MEMBERS};
use super::scenes::aged;
use crate::components::{Outcome, below};
use crate::devices::bucket::{Bucket, Condition, Objects};
use crate::devices::name::Name;
use crate::plan::draw::one_of;

fn start(cluster: ClusterId, bucket: &mut Bucket, is_running: bool, rng: &mut Rng) -> FirstStart {
    let storage = async |action| {
        let reply = bucket.accept(&action, rng).and_then(|(_, fate)| bucket.carry_out(action, fate));
        reply.unwrap_or_else(|| Reply::failed("no reply"))
    };
    first_start(cluster, storage, async || is_running).now_or_never().expect("the bucket answers at once")
}

pub(crate) fn empty_member(rng: &mut Rng) -> Outcome {
    let (mut cluster, other) = (aged(0, rng.next_u64()), ClusterId(CLUSTER.0 + 1));
    let (timeline, is_claimed) = (cluster.timeline().id(), rng.chance(2, 3));
    let bucket = &mut cluster.bucket;
    bucket.objects.0.retain(|name, _| is_claimed || !name.contains("/clusters/"));
    for _ in 0..40 {
        bucket.condition = one_of(rng, &[Condition::Healthy, Condition::Flaky, Condition::Down, Condition::Hung]);
        let (id, is_running) = (one_of(rng, &[CLUSTER, other]), rng.chance(1, 3));
        let expected = match (id == CLUSTER, is_claimed) {
            (false, true) => FirstStart::Bootstrap,
            _ if is_running => FirstStart::Rejoin,
            (true, true) => FirstStart::AwaitRestore(Obstacle::History(timeline)),
            (_, false) => FirstStart::AwaitRestore(Obstacle::Unclaimed(timeline)),
        };
        let found = start(id, bucket, is_running, rng);
        let is_excused = match found {
            FirstStart::Blocked(Obstacle::Unreadable(_)) => !is_running,
            FirstStart::Rejoin => is_running,
            _ => false,
        };
        let is_right = found == expected || (is_excused && bucket.condition != Condition::Healthy);
        require!(is_right, "{:?} storage gives {found:?}, not {expected:?}", bucket.condition);
    }

    // A leader claims the timeline of an earlier release.
    cluster.bucket.condition = Condition::Healthy;
    cluster.elect(1);
    cluster.load(1, MINUTE);
    let bucket = &mut cluster.bucket;
    same!("another cluster's start", start(other, bucket, false, rng), FirstStart::Bootstrap);
    bucket.objects.1 = bucket.objects.0.keys().cloned().collect();
    same!("the start beside a timeline in cold storage", start(CLUSTER, bucket, false, rng), FirstStart::Bootstrap);
    Ok(())
}

pub(crate) fn unshared(rng: &mut Rng) -> Outcome {
    let (mut cluster, stray) = (aged(0, rng.next_u64()), 1 + below(rng, MEMBERS - 1));
    cluster.raise_level(LEVEL);
    cluster.load(1, MINUTE);
    suspect_unless!(cluster.run_followers(60).is_empty(), "a follower misses a shared archive");

    // The stray storage is empty, or has the timeline as a former leader has left it, perhaps with a damaged head.
    let has_head = rng.chance(1, 2);
    let mut objects = if has_head { cluster.bucket.objects.clone() } else { Objects::default() };
    if has_head && rng.chance(1, 2) {
        objects.0.extend(cluster.names("heads/").into_iter().map(|name| (name, "damaged".into())));
    }
    cluster.stray = Some((stray, objects));
    cluster.elect(cluster.leader);
    // The pauses between lookups double, so the report can take twice the tolerated delay.
    require!(cluster.run_followers(if has_head { 90 } else { 10 }) == [stray], "{} is not reported", Name(stray));
    cluster.run_followers(60);
    cluster.costs.requests = 0;
    cluster.run_followers(600);
    suspect_unless!(
        cluster.costs.requests <= 25,
        "the members send {} requests in ten minutes",
        cluster.costs.requests
    );

    cluster.stray = None;
    suspect_unless!(cluster.run_followers(65).is_empty(), "the report outlasts its cause");
    Ok(())
}
