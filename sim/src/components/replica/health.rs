//! The repair of members whose state has diverged, is damaged or is lost.

use quorate_core::NodeId;
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::raft::Body;
use quorate_core::replica::io::{Input, Output, Request};
use quorate_core::rng::Rng;

use self::Defect::{Damaged, Diverged, Fenced, Lost};
use super::steps::{ONE, SHORT_LOG, THREE, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{SECOND, command};
use crate::components::in_memory::replica::{Cluster, FORWARDS, HASHES, NOTHING, body};
use crate::plan::workload::caller::one_of;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Defect {
    Diverged,
    Damaged,
    Lost,
    Fenced,
}

/// Gives a member a defect. A divergence shows only after the next entry.
fn inflict(cluster: &mut Cluster, member: NodeId, defect: Defect) {
    cluster.allow_divergence();
    match defect {
        Diverged => cluster[member].hash_error = member.0,
        Damaged => cluster.step(member, Input::Damaged),
        Lost => cluster.lose_state(member),
        Fenced => cluster.call(member, |process, out| process.replica.fence(true, out)),
    }
}

/// A snapshot repairs each defect that the leader has not heard of, and no exclusion follows.
pub(super) fn repair(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, it| it.raft.catchup_bytes = SHORT_LOG);
    for _ in 0..3 {
        let defect = one_of(rng, &[Diverged, Damaged, Lost, Fenced]);
        cluster[THREE].journal.clear();
        suffer_unnoticed(&mut cluster, defect)?;
        cluster.send_snapshot(THREE)?;
        cluster[THREE].loses = NOTHING;
        for leader in [ONE, THREE, ONE] {
            cluster.appoint(leader)?;
            cluster.run(SECOND / 2);
            same!("a put after the repair of {defect:?}", cluster.submit(THREE, put(1)), None);
            same!("the leader after the repair of {defect:?}", cluster.leader(), leader);
        }
        let repairs = cluster[THREE].count(|it| *it == Output::Repaired);
        same!("the reported repairs of {defect:?}", repairs, usize::from(matches!(defect, Diverged | Lost)));
        let alarm = cluster.commands(ONE).find(|it| matches!(it, Command::RaiseAlarm(_)));
        same!("an alarm after the repair of {defect:?}", alarm, None);
    }
    Ok(())
}

/// Gives [`THREE`] a defect whose reports are lost. Only a damaged member continues to serve.
fn suffer_unnoticed(cluster: &mut Cluster, defect: Defect) -> Outcome {
    cluster[THREE].loses = |it| HASHES(it) || FORWARDS(it) || matches!(body(it), Some(Body::Damaged { .. }));
    let waiting_put = matches!(defect, Diverged | Fenced).then(|| cluster.request(THREE, command(put(1))));
    inflict(cluster, THREE, defect);
    cluster.submit(ONE, put(1));
    cluster.run(SECOND / 2);
    if let Some(put) = waiting_put {
        same!("a waiting put if {defect:?}", cluster.outcome(put), Some(Err(Error::Stopped)));
    }
    let read = cluster.request(THREE, Request::ReadIndex);
    let expected = if defect == Damaged { Ok(()) } else { Err(Error::Stopped) };
    same!("a read if {defect:?}", cluster.outcome(read), Some(expected));
    Ok(())
}
