//! A cluster whose feature level is too low to record its timeline, so that each leader must find it among the heads.

use std::time::Duration;

use quorate_core::FeatureLevel;
use quorate_core::archive::LEVEL;
use quorate_core::rng::Rng;
use quorate_member::archive::Config;

use super::MINUTE;
use super::cluster::Cluster;
use super::deposed::run_ticks;
use crate::components::Outcome;
use crate::devices::bucket::UNREADABLE_HEAD;
use crate::devices::time::SECOND;

pub(crate) fn run(rng: &mut Rng) -> Outcome {
    unreadable_head(&mut new_cluster(rng))?;
    restarting_witness(&mut new_cluster(rng))
}

fn new_cluster(rng: &mut Rng) -> Cluster {
    let mut cluster = Cluster::starting(Config::new(Duration::from_secs(1)), Rng::new(rng.next_u64()));
    cluster.raise_level(FeatureLevel(LEVEL.0 - 1));
    cluster
}

/// An unreadable head may be the cluster's own, so the leader retries it for 20 seconds before it begins a timeline.
fn unreadable_head(cluster: &mut Cluster) -> Outcome {
    cluster.bucket.objects.0.insert(UNREADABLE_HEAD.to_owned(), "unread".into());
    run_ticks(cluster, 19 * SECOND);
    let names = cluster.names("");
    suspect_unless!(names == [UNREADABLE_HEAD], "the leader gives up on a head early, and the archive has {names:?}");
    cluster.load(1, MINUTE);
    let report = cluster.report();
    suspect_unless!(report.is_current, "an unreadable head blocks the archive: {report:?}");
    Ok(())
}

/// The head's witness is a follower, which restarts until the store has forgotten that boot.
fn restarting_witness(cluster: &mut Cluster) -> Outcome {
    cluster.write_through(1);
    cluster.run_until(MINUTE);
    let timeline = cluster.timeline().id();
    for _ in 0..10 {
        cluster.restart(1);
        cluster.write_through(1);
        cluster.run_until(cluster.now + 10 * SECOND);
    }
    cluster.elect(2);
    cluster.load(1, MINUTE);
    let report = cluster.report();
    suspect_unless!(report.timeline == Some(timeline), "the next leader does not recognize its head: {report:?}");
    Ok(())
}
