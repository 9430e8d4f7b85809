//! The only initial member of a cluster, which listens for former peers before it bootstraps.

use quorate_core::LogIndex;
use quorate_core::entry::RecoveryState;
use quorate_core::raft::Raft;
use quorate_core::rng::Rng;

use super::solo::{TIMEOUT, disk, id, named, settings};
use crate::components::Outcome;
use crate::components::in_memory::Cluster;
use crate::components::in_memory::fixtures::{MILLI, recovered};

/// The time during which the process is suspended does not count, because no peer can reach it then.
pub(super) fn suspended(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::<Raft>::default();
    cluster.start_raft(settings(rng), recovered(id(0), disk(0), named([0]), RecoveryState::Bootstrapping), LogIndex(0));
    cluster.run((100 + rng.below(400) as u32) * MILLI);
    cluster.now = cluster.now + 5 * TIMEOUT;
    cluster.run(TIMEOUT / 2);
    same!("the state soon after a suspension", cluster.status(id(0)).recovery_state, RecoveryState::Bootstrapping);
    cluster.run(TIMEOUT);
    same!("the state after listening", cluster.status(id(0)).recovery_state, RecoveryState::Normal);
    Ok(())
}
