//! A member whose disk has room for only one copy of the store.

use quorate_core::entry::RecoveryState;
use quorate_core::raft::Body;
use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::space::{Measurement, Room};
use quorate_core::request::Alarm;
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, NodeId};

use super::steps::{ONE, SHORT_LOG, THREE, TWO, put};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{MILLI, SECOND, command};
use crate::components::in_memory::replica::{CHUNKS, Cluster, body};
use crate::plan::draw::one_of;

const MARGIN_MIB: u64 = 128;
/// The size of the store until member 3 falls behind.
const OLD_STORE_MIB: u64 = 300;
const SMALL_DISK_MIB: u64 = 500;
const AMPLE_DISK_MIB: u64 = 5_000;
/// The time in which all members must have noticed a second failure, in steps of 100 ms.
const NOTICE_STEPS: u64 = 35;

/// What else goes wrong while member 3 is out of service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    CutOff(NodeId),
    Short(NodeId),
    Restart(NodeId),
    /// The store grows beyond the small disk.
    Growth,
}

struct Site {
    cluster: Cluster,
    store_mib: u64,
    /// The size of the disk of member 3.
    disk_mib: u64,
    /// The troubles that last.
    troubles: Vec<Trouble>,
    rebuilds: u64,
}

impl Site {
    /// Returns a site whose member 3 has stepped aside, because it needs a snapshot that does not fit beside its store.
    fn with_member_aside(rng: &mut Rng) -> Outcome<Self> {
        let cluster = Cluster::elect(3, SECOND, rng, |_, it| it.raft.catchup_bytes = SHORT_LOG);
        let store_mib = 200 + rng.below(170);
        let mut site = Self { cluster, store_mib, disk_mib: SMALL_DISK_MIB, troubles: Vec::new(), rebuilds: 0 };
        site.cluster[THREE].may_differ = true;
        site.run(1);
        site.cluster.leave_behind(THREE, 6, 1_000);
        site.run(10);
        require!(site.cluster[THREE].replica.is_aside(), "the member takes a snapshot that does not fit");
        Ok(site)
    }

    /// Returns whether members 1 and 2 would attribute an exclusion of member 3 to its lack of room.
    fn is_exclusion_for_room(&self) -> [bool; 2] {
        let alarm = Alarm::excluding(THREE, self.cluster[THREE].replica.raft().identity().incarnation);
        [ONE, TWO].map(|id| self.cluster[id].replica.is_exclusion_for_room(alarm))
    }

    fn measurement(&self, id: NodeId) -> Measurement {
        let store_mib = match (id, self.rebuilds) {
            (THREE, 0) => OLD_STORE_MIB,
            (THREE, _) if self.cluster[id].store.view().keys() == 0 => 0,
            _ if self.troubles.contains(&Trouble::Growth) && self.rebuilds == 0 => SMALL_DISK_MIB - MARGIN_MIB + 1,
            _ => self.store_mib,
        };
        let (room, free_mib) = match id {
            THREE => (Room::Enough, self.disk_mib - store_mib),
            _ if self.troubles.contains(&Trouble::Short(id)) => (Room::Short, MARGIN_MIB - 1),
            _ => (Room::Enough, AMPLE_DISK_MIB),
        };
        Measurement {
            room,
            free_bytes: free_mib << 20,
            needed_bytes: MARGIN_MIB << 20,
            store_bytes: store_mib << 20,
            replaceable_bytes: Some(store_mib << 20),
            ..Measurement::default()
        }
    }

    /// Measures the disks every 100 ms. Member 3 asks about its exclusion once per second, as its driver does.
    fn run(&mut self, steps: u64) {
        let is_cut_off = |id: &NodeId| self.troubles.contains(&Trouble::CutOff(*id));
        self.cluster.cut_off = [ONE, TWO].into_iter().filter(is_cut_off).collect();
        for step in 1..=steps {
            for id in [ONE, TWO, THREE] {
                self.cluster.step(id, Input::DiskMeasured(self.measurement(id)));
            }
            self.cluster.run(100 * MILLI);
            let member = &self.cluster[THREE];
            let named = (THREE, member.replica.raft().identity().incarnation);
            let tells = |id| !self.cluster.cut_off.contains(&id) && self.cluster[id].store.view().excludes(named);
            let is_told = step % 10 == 0 && member.replica.wants_rebuild() && (tells(ONE) || tells(TWO));
            if is_told || member.count(|it| *it == Output::Excluded) > 0 {
                self.rebuilds += 1;
                self.cluster.rebuild(THREE, Incarnation(100 + self.rebuilds));
            }
        }
    }
}

fn draw_trouble(rng: &mut Rng) -> Trouble {
    let other = one_of(rng, &[ONE, TWO]);
    let restart = Trouble::Restart(one_of(rng, &[other, THREE]));
    one_of(rng, &[Trouble::CutOff(other), Trouble::Short(other), restart, Trouble::Growth])
}

/// Member 3 needs a snapshot that does not fit beside its store. Further failures begin at any stage of its way
/// back, and end one at a time.
pub(super) fn second_failure(rng: &mut Rng) -> Outcome {
    let mut site = Site::with_member_aside(rng)?;
    site.run(60);
    same!("the rebuilds after a brief shortage", site.rebuilds, 0);
    site.run(rng.below(50));

    let troubles = Vec::from_iter((0..=rng.below(3)).map(|_| draw_trouble(rng)));
    for &trouble in &troubles {
        match trouble {
            Trouble::Restart(id) => site.cluster.restart(id),
            lasting => site.troubles.push(lasting),
        }
    }
    let earlier = site.rebuilds;
    site.run(NOTICE_STEPS);
    // Only a silent failure takes time to notice.
    let is_silent = troubles.iter().any(|it| matches!(it, Trouble::CutOff(_)));
    let earlier = if is_silent { site.rebuilds } else { earlier };
    while !site.troubles.is_empty() {
        site.run(150);
        require!(site.rebuilds == earlier, "the member gives up its copy despite {:?} of {troubles:?}", site.troubles);
        site.troubles.pop();
    }

    site.run(250);
    same!("the rebuilds", site.rebuilds, 1);
    same!("the member's recovery state", site.cluster.status(THREE).recovery_state, RecoveryState::Normal);
    let id = site.cluster.ask(THREE, command(put(5_000)));
    site.run(5);
    same!("the answer of the rebuilt member", site.cluster.outcome(id), Some(Ok(())));
    let [own, others] = [THREE, ONE].map(|id| site.cluster[id].store.view());
    same!("the state and the alarms", (own.state_hash(), own.alarms().count()), (others.state_hash(), 0));
    Ok(())
}

/// Member 3 asks for its exclusion, but its requests are lost. Its disk then grows, so it must stop asking.
pub(super) fn room_in_time(rng: &mut Rng) -> Outcome {
    let mut site = Site::with_member_aside(rng)?;
    site.cluster[THREE].holds = |it| matches!(body(it), Some(Body::Damaged { .. }));
    site.run(150);
    suspect_unless!(!site.cluster[THREE].held.is_empty(), "a member without room does not ask for its exclusion");

    // An installed snapshot would end the requests in any case.
    site.cluster[ONE].holds = CHUNKS;
    site.disk_mib = AMPLE_DISK_MIB;
    site.run(1);
    site.cluster[THREE].held.clear();
    site.run(3 + rng.below(5));
    require!(site.cluster[THREE].held.is_empty(), "a member that has room again asks for its exclusion");

    site.cluster.resume(THREE);
    site.cluster.resume(ONE);
    site.run(100);
    same!("the rebuilds", site.rebuilds, 0);
    suspect_unless!(!site.cluster[THREE].replica.is_aside(), "a member that has room again stays out of service");
    diverge_after_notice(&mut site)
}

/// Member 3 diverges while the others still have its notice. They must not take its exclusion for a lack of room.
fn diverge_after_notice(site: &mut Site) -> Outcome {
    suspect_unless!(site.is_exclusion_for_room() == [true; 2], "the notice of a rebuild expires early");
    site.cluster[THREE].hash_error = 1;
    site.cluster.submit(ONE, put(1));
    site.cluster.run(SECOND);
    same!("whether the exclusion of a diverged member only makes room", site.is_exclusion_for_room(), [false; 2]);
    Ok(())
}

/// Member 3 asks for its exclusion, but its requests are lost. It then finds damage, which the others must not take for a lack of room.
pub(super) fn damaged_after_all(rng: &mut Rng) -> Outcome {
    let mut site = Site::with_member_aside(rng)?;
    site.cluster[THREE].loses = |it| matches!(body(it), Some(Body::Damaged { .. }));
    site.run(150);
    suspect_unless!(site.is_exclusion_for_room() == [true; 2], "a member without room does not announce its rebuild");
    site.cluster.step(THREE, Input::Damaged);
    site.run(1 + rng.below(10));
    same!("whether the rebuild of a damaged member only makes room", site.is_exclusion_for_room(), [false; 2]);
    Ok(())
}
