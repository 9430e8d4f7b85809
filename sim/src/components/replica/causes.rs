//! Several causes at a time that keep a member from serving or leading. They begin and end in any order, and the effect of
//! each must last until the cause itself has ended.

use quorate_core::NodeId;
use quorate_core::raft::succession::Streams;
use quorate_core::replica::io::{Input, Request};
use quorate_core::replica::space::{IndexUsage, Measurement, Room};
use quorate_core::rest::{Leftovers, Rest};
use quorate_core::rng::Rng;

use super::steps::{ONE, TWO, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{MILLI, SECOND, command};
use crate::components::in_memory::replica::{APPLIES, Cluster};
use crate::plan::draw::one_of;

const INDEX_LIMIT_BYTES: u64 = 64 << 20;
/// The time in which a member must react to its room, and to a hung applier, in steps of 500 ms.
const REACTION_STEPS: u32 = 10;
const HANDOVER_STEPS: u32 = 40;

/// What is wrong with member 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Causes {
    disk: Room,
    index: Room,
    is_applier_hung: bool,
    /// Another follower is down, which leaves a quorum with room only in a cluster of five.
    is_peer_down: bool,
}

struct Site {
    cluster: Cluster,
    causes: Causes,
}

impl Site {
    /// Measures the disk and the index of member 1 twice per second, while a client writes.
    fn run(&mut self, steps: u32) {
        for _ in 0..steps {
            let bytes = match self.causes.index {
                Room::Enough => INDEX_LIMIT_BYTES / 2,
                Room::Short => INDEX_LIMIT_BYTES + 1,
                Room::Full => 2 * INDEX_LIMIT_BYTES,
            };
            let index = IndexUsage { bytes, limit_bytes: INDEX_LIMIT_BYTES, ..IndexUsage::default() };
            self.cluster.step(ONE, Input::IndexMeasured(index));
            self.cluster
                .step(ONE, Input::DiskMeasured(Measurement { room: self.causes.disk, ..Measurement::default() }));
            self.cluster.submit(TWO, put(1));
            self.cluster.run(500 * MILLI);
        }
    }

    fn change(&mut self, causes: Causes) {
        let was_hung = std::mem::replace(&mut self.causes, causes).is_applier_hung;
        if causes.is_applier_hung {
            self.cluster[ONE].holds = APPLIES;
        } else {
            self.cluster.resume(ONE);
        }
        self.cluster.cut_off.clear();
        let last = NodeId(self.cluster.members.len() as u64);
        self.cluster.cut_off.extend(causes.is_peer_down.then_some(last));
        self.run(if causes.is_applier_hung && !was_hung { HANDOVER_STEPS } else { REACTION_STEPS });
    }

    fn check(&mut self) -> Outcome {
        let causes @ Causes { disk, index, is_applier_hung, .. } = self.causes;
        let status = self.cluster[ONE].replica.space_status();
        let expected = (disk != Room::Enough, index != Room::Enough);
        same!("the shortages with {causes:?}", (status.is_short, status.lacks_memory), expected);
        let is_full = disk == Room::Full || index == Room::Full;
        same!("whether a member with {causes:?} is aside", status.state.is_aside(), is_full);
        let is_unfit = expected != (false, false) || is_applier_hung;
        suspect_unless!(!is_unfit || self.cluster.find_leader() != Some(ONE), "a member with {causes:?} leads");

        let write = self.cluster.request(TWO, command(put(5_000)));
        let read = self.cluster.request(ONE, Request::ReadIndex);
        self.run(1);
        same!("a put beside a member with {causes:?}", self.cluster.outcome(write), Some(Ok(())));
        let has_read = self.cluster.outcome(read) == Some(Ok(()));
        same!("whether a member with {causes:?} serves a read", has_read, !is_full && !is_applier_hung);
        Ok(())
    }
}

/// The first leader gets several causes at once, which then change one at a time.
pub(super) fn overlap(rng: &mut Rng) -> Outcome {
    let size = one_of(rng, &[3, 5]);
    let mut site = Site { cluster: Cluster::elect(size, SECOND, rng, |_, _| {}), causes: Causes::default() };
    if rng.chance(1, 2) {
        site.cluster[ONE].replica.set_leader_priority(1);
        (2..=size)
            .for_each(|peer| site.cluster.step(ONE, Input::Streams { peer: NodeId(peer), streams: Streams::OPEN }));
    }
    let draw = |rng: &mut Rng| Causes {
        disk: one_of(rng, &[Room::Enough, Room::Short, Room::Full]),
        index: one_of(rng, &[Room::Enough, Room::Short, Room::Full]),
        is_applier_hung: rng.chance(1, 4),
        is_peer_down: size == 5 && rng.chance(1, 2),
    };
    site.change(draw(rng));
    site.check()?;
    for _ in 0..4 {
        let (old, new) = (site.causes, draw(rng));
        let changes = [
            Causes { disk: new.disk, ..old },
            Causes { index: new.index, ..old },
            Causes { is_applier_hung: new.is_applier_hung, is_peer_down: new.is_peer_down, ..old },
        ];
        site.change(one_of(rng, &changes));
        site.check()?;
    }
    site.change(Causes::default());
    site.check()?;
    site.cluster.run(10 * SECOND);
    for (id, member) in &site.cluster.members {
        let mut found = Leftovers::default();
        member.replica.leftovers(&mut found);
        require!(found.is_empty(), "member {id} keeps {found:?} after all causes have ended");
    }
    Ok(())
}
