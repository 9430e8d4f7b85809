//! Restored clusters whose members start late, crash, or were given the wrong data. `RESTORE_SEEDS` sets the number
//! of generated runs.

use quorate_core::entry::Entry;
use quorate_core::raft::restored;
use quorate_core::rng::Rng;

use super::*;

const BACKUP: u64 = 0x1234_5678;
const OTHER_BACKUP: u64 = 0x8765_4321;
const SETTLE: Duration = Duration::from_secs(20);

/// Returns the disk of member `id` of `size` after its `attempt`th restore.
fn disk(id: u64, size: u64, backup: u64, attempt: u64) -> Recovered {
    let placeholder = restored::placeholder(backup);
    let own = restored::incarnation(placeholder, u32::try_from(1000 * attempt + id).unwrap());
    let mut disk = new_disk(id, own.0, &Vec::from_iter(1..=size), RecoveryState::Bootstrapping, true);
    disk.config.voters.values_mut().filter(|named| **named != own).for_each(|named| *named = placeholder);
    disk
}

impl World {
    /// Returns a cluster of three, of which the members `ids` have started and committed a write.
    fn restored(ids: [u64; 2], attempt: u64) -> Self {
        let mut world = Self::default();
        ids.into_iter().for_each(|id| world.start(disk(id, 3, BACKUP, attempt)));
        assert!(world.commits());
        world
    }

    /// Returns whether a write is committed once the members have settled.
    fn commits(&mut self) -> bool {
        self.run(SETTLE);
        let Some(leader) = self.find_leader() else { return false };
        let last = self.raft(leader.0).status().last;
        self.step(leader, Input::Propose { commands: vec![Blob::from("a")] });
        self.run(1000 * MILLI);
        self.raft(leader.0).status().commit > last
    }
}

#[test]
fn a_late_member_completes_a_quorum() {
    for lost in [1, 2] {
        let mut world = World::restored([1, 2], 1);
        let lost = world.stop(lost);
        world.start(disk(3, 3, BACKUP, 1));
        assert!(world.commits());
        assert!(world.stop(3).entries.starts_with(&lost.entries));
    }
}

#[test]
fn a_member_that_is_restored_again_stays_out_if_anyone_knows_its_first_disk() {
    let mut world = World::restored([1, 2], 1);
    let unaware = world.stop(1);
    world.start(disk(3, 3, BACKUP, 1));
    assert!(world.commits());
    world.stop(3);
    world.run(SETTLE);
    world.start(unaware);
    world.start(disk(3, 3, BACKUP, 2));
    world.run(SETTLE);
    assert_eq!(world.recovery_state(3), RecoveryState::Bootstrapping);
}

#[test]
fn a_member_of_an_earlier_cluster_from_the_same_backup_gives_no_quorum() {
    for partner in [1, 2] {
        let former = World::restored([partner, 3], 1).stop(3);
        let mut world = World::restored([1, 2], 2);
        assert!(world.commits());
        world.stop(2);
        world.start(former.clone());
        assert!(!world.commits());
        assert_eq!(world.stop(3).entries, former.entries);
    }
}

#[test]
fn a_late_member_begins_no_second_history_with_a_member_that_was_restored_again() {
    for is_cut_off in [false, true] {
        let mut world = World::restored([1, 2], 1);
        let lost = world.stop(2);
        world.run(SETTLE);
        world.start(disk(2, 3, BACKUP, 2));
        world.start(disk(3, 3, BACKUP, 1));
        let first = world.raft(1).identity().incarnation;
        // Member 1 answers, but is slow to campaign.
        for _ in 0..200 {
            world.now = world.now + 100 * MILLI;
            (1..=3).for_each(|id| world.step(NodeId(id), Input::Wake));
            world.deliver_unless(|(_, to), message| {
                message.incarnation == first
                    && (matches!(message.body, Body::PreVote { .. }) || (is_cut_off && to == NodeId(2)))
            });
        }
        assert_eq!(world.raft(3).status().last, LogIndex(1));
        assert!(is_cut_off || world.recovery_state(2) == RecoveryState::Bootstrapping);
        assert!(world.commits());
        assert!(world.stop(3).entries.starts_with(&lost.entries));
    }
}

/// The leaders and the committed entries of a run so far.
#[derive(Default)]
struct History {
    leaders: BTreeMap<Term, NodeId>,
    committed: BTreeMap<LogIndex, Entry>,
}

impl History {
    fn check(&mut self, world: &mut World, wrong: &BTreeSet<NodeId>, seed: u64) {
        for (id, raft) in &mut world.members {
            let gives_up = raft.journal.drain(..).any(|(_, output)| START_OVER(&output) || OTHER_CLUSTER(&output));
            assert!(!gives_up, "seed {seed}: member {id} gives up");
            let status = raft.status();
            assert!(
                !wrong.contains(id) || status.recovery_state != RecoveryState::Normal,
                "seed {seed}: wrong data counts"
            );
            if status.role == Role::Leader {
                assert_eq!(self.leaders.entry(status.term).or_insert(*id), id, "seed {seed}: two leaders");
            }
            for entry in (1..=status.commit.0).filter_map(|index| raft.entry(LogIndex(index))) {
                assert_eq!(self.committed.entry(entry.index).or_insert_with(|| entry.clone()), entry, "seed {seed}");
            }
        }
    }
}

/// Starts and crashes members, and loses and reorders messages. Then a random majority with the right data must commit.
fn run_seed(seed: u64) {
    let mut rng = Rng::new(seed);
    let size = 3 + rng.below(3);
    let (mut world, mut history) = (World::default(), History::default());
    let mut down: BTreeMap<u64, Recovered> = (1..=size).map(|id| (id, disk(id, size, BACKUP, 1))).collect();
    let wrong: BTreeSet<NodeId> = (1..=(size - 1) / 2).filter(|_| rng.chance(1, 4)).map(NodeId).collect();
    for &NodeId(id) in &wrong {
        let empty = new_disk(id, id << 50, &Vec::from_iter(1..=size), RecoveryState::Bootstrapping, false);
        down.insert(id, if rng.chance(1, 2) { empty } else { disk(id, size, OTHER_BACKUP, 1) });
    }
    let (calm, loss) = (20 + rng.below(200), rng.below(4));
    for turn in 0..rng.below(2000) {
        world.now = world.now + 30 * MILLI;
        let id = 1 + rng.below(size);
        if rng.chance(1, calm) {
            match down.remove(&id) {
                Some(disk) => world.start(disk),
                None => _ = down.insert(id, world.stop(id)),
            }
        } else if rng.chance(1, 20) {
            world.step(NodeId(id), Input::Propose { commands: vec![turn.to_string().into_bytes().into()] });
        }
        (1..=size).for_each(|id| world.step(NodeId(id), Input::Wake));
        for (from, to, message) in std::mem::take(&mut world.messages) {
            if rng.chance(1, 3) {
                world.messages.push_back((from, to, message));
            } else if !rng.chance(loss, 10) {
                world.step(to, Input::Receive { from, message });
            }
        }
        history.check(&mut world, &wrong, seed);
    }
    down.extend(std::mem::take(&mut world.members).into_iter().map(|(id, member)| (id.0, member.log)));
    let mut right: Vec<Recovered> = down.into_values().filter(|disk| !wrong.contains(&disk.identity.member)).collect();
    for _ in 0..=size / 2 {
        world.start(right.swap_remove(usize::try_from(rng.below(right.len() as u64)).unwrap()));
    }
    // A late member that has heard of entries waits for them, although they may be uncommitted.
    if world.members.values().all(|member| member.log.entries.is_empty()) {
        right.into_iter().filter(|disk| !disk.entries.is_empty()).for_each(|disk| world.start(disk));
    }
    assert!(world.commits(), "seed {seed}: a majority does not commit");
    history.check(&mut world, &wrong, seed);
}

#[test]
fn any_majority_with_the_same_backup_commits_and_loses_nothing() {
    (0..std::env::var("RESTORE_SEEDS").map_or(100, |seeds| seeds.parse().unwrap())).for_each(run_seed);
}
