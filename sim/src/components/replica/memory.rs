//! Members whose index outgrows their memory.

use quorate_core::NodeId;
use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::replica::io::Input;
use quorate_core::replica::space::{IndexUsage, Measurement};
use quorate_core::request::{PutRequest, RequestOp, TxnRequest};
use quorate_core::rng::Rng;
use quorate_member::memory::Limits;

use super::steps::{ONE, SHORT_LOG, THREE, TWO};
use crate::components::in_memory::fixtures::{MILLI, SECOND, command};
use crate::components::in_memory::replica::{Cluster, RESTORES};
use crate::components::{Outcome, below, succeeds};
use crate::plan::draw::one_of;

const LIMIT_BYTES: u64 = 16_000;

struct Site {
    cluster: Cluster,
    small: Vec<NodeId>,
}

impl Site {
    /// Lets the members compact and measure their indexes, once per 100 ms.
    fn run(&mut self, steps: u32) -> Outcome {
        for _ in 0..steps {
            for id in Vec::from_iter(self.cluster.members.keys().copied()) {
                let member = &mut *self.cluster[id];
                let (view, slice) = (member.store.view(), member.store.compact_slice(&member.rows, 64, None));
                member.rows.write(&slice.writes);
                let index_bytes = LIMIT_BYTES * if self.small.contains(&id) { 1 } else { 100 };
                let index = Limits { memory_bytes: 0, index_bytes }.index_usage(&view);
                require!(index.bytes < index_bytes / 4 * 5, "{id:?} is out of memory: {index:?}");
                let disk = Measurement { store_bytes: view.logical_bytes(), ..Measurement::default() };
                self.cluster.step(id, Input::DiskMeasured(disk));
                self.cluster.step(id, Input::IndexMeasured(index));
            }
            self.cluster.run(100 * MILLI);
        }
        Ok(())
    }

    fn perform(&mut self, at: NodeId, request: Command) -> Outcome<Result<(), Error>> {
        let id = self.cluster.ask(at, command(request));
        for _ in 0..30 {
            self.run(1)?;
            if let Some(answer) = self.cluster.answer(id) {
                return Ok(answer.clone().map(drop));
            }
        }
        Err("a request gets no answer".into())
    }
}

fn rewrite() -> Command {
    let success = (1..=12).map(|key| RequestOp::Put(PutRequest::new(vec![key], "v"))).collect();
    Command::Txn(TxnRequest { compare: Vec::new(), success, failure: Vec::new() })
}

/// A client rewrites a few keys until the history is twice too large for some members. An operator then compacts it,
/// or adds memory.
pub(super) fn outgrow(rng: &mut Rng) -> Outcome {
    let (size, count) = one_of(rng, &[(1, 1), (3, 1), (3, 1), (3, 2), (3, 3), (5, 2)]);
    let mut large = Vec::from_iter((1..=size).map(NodeId));
    let small = Vec::from_iter((0..count).map(|_| large.swap_remove(below(rng, large.len()))));
    let (at, lacks_quorum) = (large.first().copied().unwrap_or(ONE), 2 * count > size);
    let mut site = Site { cluster: Cluster::elect(size, SECOND, rng, |_, _| {}), small };
    for _ in 0..70 {
        if let Err(error) = site.perform(at, rewrite())? {
            let is_full = site.cluster[at].store.view().index_bytes() > LIMIT_BYTES;
            require!(error == Error::NoSpace && lacks_quorum && is_full, "a write fails with {error:?}");
        }
    }
    if !lacks_quorum && rng.chance(1, 2) {
        // The remaining members have no room meanwhile, which must leave no alarm behind.
        let leader = site.cluster.leader();
        site.cluster.cut_off.extend(large.iter().find(|id| **id != leader));
        site.run(30)?;
        site.cluster.cut_off.clear();
        site.run(30)?;
    }
    let view = site.cluster[at].store.view();
    same!("the number of alarms", view.alarms().count(), 0);
    if rng.chance(1, 4) {
        site.small.clear();
    } else {
        succeeds("the compaction", site.perform(at, Command::Compact { revision: view.revision() })?)?;
    }
    site.run(40)?;
    (1..=size).try_for_each(|id| succeeds("a write after the compaction", site.perform(NodeId(id), rewrite())?))
}

/// A member with a small index needs a snapshot while the leader's index is large.
pub(super) fn refuse_snapshot(rng: &mut Rng) -> Outcome {
    let index = |mib: u64, limit_mib: u64| {
        Input::IndexMeasured(IndexUsage { bytes: mib << 20, limit_bytes: limit_mib << 20, ..IndexUsage::default() })
    };
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, it| it.raft.catchup_bytes = SHORT_LOG);
    cluster.step(ONE, index(80 + rng.below(100), 1_000));
    cluster.step(THREE, index(1, 64));
    cluster.leave_behind(THREE, 6, 1_000);
    let state = |cluster: &Cluster| (cluster[THREE].count(RESTORES), cluster[THREE].replica.is_aside());
    cluster.run(10 * SECOND);
    same!("the restores, and whether the member is aside", state(&cluster), (0, true));
    cluster.step(ONE, index(rng.below(64), 1_000));
    cluster.run(5 * SECOND);
    same!("the restores, and whether the member stays aside", state(&cluster), (1, false));

    // Large values add little to the index, so they must not keep a member away that the quorum needs.
    cluster.step(ONE, Input::DiskMeasured(Measurement { store_bytes: 1 << 30, ..Measurement::default() }));
    cluster.step(ONE, index(68, 1_000));
    cluster.step(THREE, index(67, 64));
    for is_needed in [false, true] {
        cluster.cut_off.extend(is_needed.then_some(TWO));
        cluster.run(5 * SECOND);
        same!("the restores, and whether a member at its limit is aside", state(&cluster), (1, !is_needed));
    }
    Ok(())
}
