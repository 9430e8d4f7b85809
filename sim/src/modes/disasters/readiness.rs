//! The readiness trial: when a member begins to serve, and when it stops.

use quorate_core::Instant;
use quorate_core::command::Command;
use quorate_core::entry::RecoveryState;
use quorate_core::replica::io::Request;
use quorate_core::request::Alarm;
use quorate_core::rng::Rng;
use quorate_member::peer::Identity;

use super::Outcome;
use super::cluster::{TIMEOUT, TrialCluster};
use crate::devices::time::{MILLI, SECOND};
use crate::env::member::Actions;
use crate::oracles::memory;

/// A new cluster waits for all of its members. A member stops serving when it is excluded, and a stopping leader begins
/// its handover at once.
pub(super) fn run(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    cluster.provision(3);
    (0..2).try_for_each(|member| cluster.start(member, None))?;
    for _ in 0..40 {
        cluster.now += SECOND;
        cluster.run_for(20 * MILLI)?;
    }
    same!(
        "the state without the third member",
        cluster.process(0).status().recovery_state,
        RecoveryState::Bootstrapping
    );
    memory::check_reads(0, cluster.process(0)).map_err(|violation| violation.description().to_owned())?;
    cluster.start(2, None)?;
    cluster.await_serving()?;
    cluster.run_for(SECOND)?;
    let (leader, now, mut actions) = (cluster.leader()?, Instant(cluster.now), Actions::default());
    if rng.chance(1, 2) {
        cluster.process(leader).stop();
        cluster.process(leader).turn(now, &mut actions);
        suspect_unless!(!actions.frames.is_empty(), "a stopping leader does not contact a successor");
        return Ok(());
    }
    let follower = (leader + 1) % 3;
    let Identity { member, incarnation, .. } = cluster.process(follower).identity();
    cluster.process(leader).submit(Request::Command(Command::RaiseAlarm(Alarm::excluding(member, incarnation)).into()));
    require!(cluster.run_until(TIMEOUT, |it| it.nodes[follower].is_excluded)?, "a member ignores its exclusion");
    require!(!cluster.serves(follower), "an excluded member serves");
    Ok(())
}
