//! Snapshot transfers over broken links.

use quorate_core::command::Command;
use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::{PeerMessage, SnapshotChunk, SnapshotId, TransferStage};
use quorate_core::request::{DeleteRangeRequest, KeyRange};
use quorate_core::rng::Rng;

use super::steps::{NANO, ONE, SHORT_LOG, THREE, TWO};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::SECOND;
use crate::components::in_memory::replica::{CHUNKS, Cluster, Filter, RESTORES};
use crate::plan::draw::one_of;

/// Selects all chunks except the first one, which has no rows and also serves as a probe.
const ROWS: Filter = |it| chunk(it).is_some_and(|it| it.sequence > 0);
const WRITES: Filter = |it| matches!(it, Output::WriteSnapshot { .. });
const SENDER_ENDS: Filter = |it| matches!(it, Output::DropSnapshot { .. });
const RECEIVER_ABANDONS: Filter = |it| matches!(it, Output::AbandonSnapshot { .. });

fn chunk(output: &Output) -> Option<&SnapshotChunk> {
    if let Output::Send { message: PeerMessage::Snapshot(chunk), .. } = output { Some(chunk) } else { None }
}

fn begin_transfer(rng: &mut Rng) -> Outcome<Cluster> {
    hold_only_chunk(Cluster::elect(3, SECOND, rng, |_, it| it.raft.catchup_bytes = SHORT_LOG))
}

/// Makes [`THREE`] need a snapshot whose rows fit in one chunk, and runs until the leader holds that chunk.
fn hold_only_chunk(mut cluster: Cluster) -> Outcome<Cluster> {
    cluster.leave_behind(THREE, 6, 1_000);
    cluster[ONE].holds = ROWS;
    for _ in 0..100 {
        if !cluster[ONE].held.is_empty() {
            return Ok(cluster);
        }
        cluster.run(cluster[ONE].replica.deadline().since(cluster.now));
    }
    Err("the leader sends no snapshot".into())
}

/// Takes the chunks that the leader holds, so that they are lost.
fn intercept(cluster: &mut Cluster) -> Vec<SnapshotChunk> {
    cluster[ONE].held.drain(..).filter_map(|it| chunk(&it).cloned()).collect()
}

/// Both sides give up a transfer that makes no progress, but they wait much longer if the link may only be slow.
pub(super) fn fail(rng: &mut Rng) -> Outcome {
    let mut losing = begin_transfer(rng)?;
    losing.run(20 * SECOND);
    require!(losing[ONE].count(SENDER_ENDS) > 0, "the sender persists although only its probes arrive");

    let mut broken = begin_transfer(rng)?;
    broken.cut_off.insert(THREE);
    broken.run(30 * SECOND);
    same!("the sides that give up if nothing arrives", given_up(&broken), [true; 2]);

    let mut slow = begin_transfer(rng)?;
    slow[ONE].holds = CHUNKS;
    slow.run(299 * SECOND);
    same!("the sides that give up early if only heartbeats arrive", given_up(&slow), [false; 2]);
    slow.run(2 * SECOND);
    same!("the sides that give up after five minutes", given_up(&slow), [true; 2]);

    let hands_over = [losing, broken, slow].iter().any(|it| it[ONE].replica.last_handover().is_some());
    require!(!hands_over, "the leader hands over because of a follower's link");
    Ok(())
}

/// The disk fills up although no measurement has predicted it, so only time can end the follower's refusal.
pub(super) fn full_disk(rng: &mut Rng) -> Outcome {
    let mut cluster = begin_transfer(rng)?;
    cluster[THREE].holds = WRITES;
    cluster.resume(ONE);
    cluster[THREE].held.clear();
    cluster.resume(THREE);
    cluster.step(THREE, Input::SnapshotOutOfSpace);
    cluster.run(4 * SECOND);
    require!(cluster[THREE].replica.is_aside(), "a follower that cannot store its snapshot stays in service");
    same!("the snapshots during the pause", cluster[THREE].count(RESTORES), 0);
    cluster.run(30 * SECOND);
    same!("the state after the pause", cluster[THREE].store.applied(), cluster[ONE].store.applied());
    Ok(())
}

/// A new leader with a longer log catches the follower up while the follower writes its last chunk.
pub(super) fn overtaken(rng: &mut Rng) -> Outcome {
    let mut cluster = hold_only_chunk(Cluster::elect(3, SECOND, rng, |member, it| {
        if member == ONE {
            it.raft.catchup_bytes = SHORT_LOG;
        }
    }))?;
    cluster[THREE].holds = WRITES;
    cluster.resume(ONE);
    cluster.appoint(TWO)?;
    cluster.wait_for("the catch-up", |cluster| cluster[THREE].store.applied() == cluster[TWO].store.applied())?;
    cluster.resume(THREE);
    same!("the abandoned snapshots", cluster[THREE].count(RECEIVER_ABANDONS), 1);
    same!("the restored snapshots", cluster[THREE].count(RESTORES), 0);
    let stage = TransferStage::Failed("this member has caught up through the log");
    let is_reported =
        cluster[THREE].journal.iter().any(|(_, it)| matches!(it, Output::Transfer(report) if report.stage == stage));
    require!(is_reported, "the follower does not report why it has abandoned its snapshot");
    Ok(())
}

/// Returns whether the sender and the receiver have given up a transfer.
fn given_up(cluster: &Cluster) -> [bool; 2] {
    [cluster[ONE].count(SENDER_ENDS) > 0, cluster[THREE].count(RECEIVER_ABANDONS) > 0]
}

/// A chunk is repeated only after a probe has overtaken it. A follower that restarts gets a new snapshot.
pub(super) fn resend(rng: &mut Rng) -> Outcome {
    let mut cluster = begin_transfer(rng)?;
    let mut sent = intercept(&mut cluster).remove(0);
    for _ in 0..rng.below(3) {
        let late_duplicate = PeerMessage::SnapshotAck { snapshot: sent.snapshot, sequence: 0, installed: None };
        cluster.receive(ONE, THREE, late_duplicate);
        cluster.run(SECOND - NANO);
        same!("the chunks that are repeated without a probe", intercept(&mut cluster).len(), 0);
        cluster.run(NANO);
        suspect_unless!(intercept(&mut cluster) == [sent.clone()], "a lost chunk is not repeated once");
    }
    if rng.chance(1, 2) {
        sent = restart_receiver(&mut cluster, sent)?;
    }

    // The follower continues the transfer even if it has given up on its leader.
    cluster.cut_off.insert(THREE);
    cluster.run(one_of(rng, &[SECOND / 2, 5 * SECOND / 2]));
    cluster.cut_off.clear();
    cluster[ONE].journal.clear();
    cluster[THREE].holds = RESTORES;
    cluster.receive(THREE, ONE, PeerMessage::Snapshot(sent.clone()));
    same!("the restores after the last chunk", cluster[THREE].held.len(), 1);
    cluster.run(SECOND);
    same!("the chunks with rows during the restore", cluster[ONE].count(ROWS), 0);
    let (snapshot, writes) = (SnapshotId { number: u64::MAX, ..sent.snapshot }, cluster[THREE].count(WRITES));
    let next = SnapshotChunk { snapshot, sequence: 0, index: sent.index.next(), rows: Vec::new(), last: false, ..sent };
    cluster.receive(THREE, ONE, PeerMessage::Snapshot(next));
    require!(cluster[THREE].count(WRITES) == writes, "another snapshot is stored during the restore");
    cluster.resume(THREE);
    same!("the released snapshots", cluster[ONE].count(SENDER_ENDS), 1);
    same!("the restored state", cluster[THREE].store.hash(), cluster[ONE].store.hash());
    Ok(())
}

/// Delivers a chunk after its receiver has restarted, and returns the chunk of the transfer that follows.
fn restart_receiver(cluster: &mut Cluster, sent: SnapshotChunk) -> Outcome<SnapshotChunk> {
    let earlier = sent.snapshot;
    cluster.restart(THREE);
    cluster.run(SECOND / 2);
    cluster.receive(THREE, ONE, PeerMessage::Snapshot(sent));
    cluster.wait_for("a new snapshot", |cluster| !cluster[ONE].held.is_empty())?;
    let sent = intercept(cluster).remove(0);
    require!(sent.snapshot != earlier, "two transfers have the ID {earlier:?}");
    Ok(sent)
}

/// Clients outdate a snapshot while its follower is loading the previous snapshot. The leader replaces it with a current one.
pub(super) fn slow_restore(rng: &mut Rng) -> Outcome {
    let mut cluster = begin_transfer(rng)?;
    outdate_snapshot(&mut cluster);
    cluster[THREE].holds = RESTORES;
    cluster.resume(ONE);
    cluster.wait_for("the second snapshot", |cluster| cluster[ONE].count(SENDER_ENDS) > 0)?;
    cluster.run(SECOND / 2);
    outdate_snapshot(&mut cluster);
    cluster.run(one_of(rng, &[SECOND / 4, 3 * SECOND]));
    cluster.resume(THREE);
    cluster.wait_for("the catch-up", |cluster| cluster[THREE].store.applied() == cluster[ONE].store.applied())?;
    same!("the snapshots that the follower has loaded", cluster[THREE].count(RESTORES), 2);
    Ok(())
}

/// Appends more entries than the leader keeps for the receiver of a snapshot. The state stays small enough for one read, because
/// the leader also checks the snapshot at each further read.
fn outdate_snapshot(cluster: &mut Cluster) {
    let missing = DeleteRangeRequest { range: KeyRange::Key(vec![1; 1_000].into()), prev_kv: false };
    for _ in 0..60 {
        cluster.submit(ONE, Command::DeleteRange(missing.clone()));
    }
}

/// The chunks per round trip double.
pub(super) fn window(rng: &mut Rng) -> Outcome {
    let is_lossy = rng.chance(1, 2);
    let rounds = transfer_in_rounds(20, is_lossy, rng)?;
    suspect_unless!(is_lossy || rounds.len() <= 6, "the chunks per round trip are {rounds:?}");
    Ok(())
}

/// The window stops growing at 64 chunks, because the receiver would take a later chunk for a sign of lost ones.
pub(super) fn widest_window(rng: &mut Rng) -> Outcome {
    let rounds = transfer_in_rounds(200, false, rng)?;
    require!(rounds.iter().all(|chunks| *chunks <= 64), "the chunks per round trip are {rounds:?}");
    Ok(())
}

/// Transfers a snapshot of this many `values`, and reorders the chunks of each round trip. Returns the numbers of those chunks.
fn transfer_in_rounds(values: usize, is_lossy: bool, rng: &mut Rng) -> Outcome<Vec<usize>> {
    /// Each value fills a chunk.
    const VALUE_BYTES: usize = 16 << 10;
    const MISSED_VALUES: usize = 20;
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, it| it.raft.catchup_bytes = SHORT_LOG);
    cluster.submit_puts(values - MISSED_VALUES, VALUE_BYTES);
    cluster.leave_behind(THREE, MISSED_VALUES, VALUE_BYTES);
    cluster[ONE].holds = ROWS;
    cluster.wait_for("a snapshot", |cluster| !cluster[ONE].held.is_empty())?;
    let mut rounds = Vec::new();
    while cluster[THREE].count(RESTORES) == 0 {
        require!(rounds.len() < 500, "the snapshot does not arrive");
        cluster.run(SECOND / 5);
        let mut chunks = intercept(&mut cluster);
        rounds.push(chunks.len());
        while !chunks.is_empty() {
            let next = chunks.swap_remove(rng.below(chunks.len() as u64) as usize);
            if !(is_lossy && rng.chance(1, 8)) {
                cluster.receive(THREE, ONE, PeerMessage::Snapshot(next));
            }
        }
    }
    same!("the transfers", cluster[ONE].count(SENDER_ENDS), 1);
    same!("the restored state", cluster[THREE].store.hash(), cluster[ONE].store.hash());
    Ok(rounds)
}
