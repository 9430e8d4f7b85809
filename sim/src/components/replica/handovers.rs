//! A leader that hands over because it cannot commit.

use quorate_core::NodeId;
use quorate_core::replica::HandoverReason;
use quorate_core::rng::Rng;

use super::steps::{ONE, THREE, TWO, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::SECOND;
use crate::components::in_memory::replica::{Cluster, NOTHING, TRANSFERS};

/// The leader repeats a failed handover. In a later term, it hands over again if it is stuck at another index.
pub(super) fn stuck_commit(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(5, SECOND, rng, |_, _| {});
    fail_handovers(&mut cluster)?;
    cluster.appoint(TWO)?;
    cluster.appoint(ONE)?;
    fail_handovers(&mut cluster)
}

/// Lets only one follower sync a put until two handovers have failed, and then ends all faults.
fn fail_handovers(cluster: &mut Cluster) -> Outcome {
    cluster.cut_off.extend([NodeId(4), NodeId(5)]);
    cluster.run(2 * SECOND);
    cluster[THREE].slow_disk = true;
    cluster[ONE].loses = TRANSFERS;
    cluster.submit(ONE, put(1));
    for attempt in ["the first handover", "the second handover"] {
        let earlier = cluster[ONE].replica.last_handover();
        cluster.wait_for(attempt, |cluster| cluster[ONE].replica.last_handover() != earlier)?;
        let reason = cluster[ONE].replica.last_handover().map(|it| it.reason);
        same!("the reason for {attempt}", reason, Some(HandoverReason::NoCommit));
    }
    cluster.cut_off.clear();
    cluster.resume_disk(THREE);
    cluster.run(7 * SECOND);
    cluster[ONE].loses = NOTHING;
    Ok(())
}
