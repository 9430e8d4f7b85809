//! Snapshot transfers over slow and broken links.

use std::time::Duration;

use quorate_core::Term;
use quorate_core::replica::io::Output;
use quorate_core::replica::{ChunkAck, HandoverReason, PeerMessage, SnapshotChunk, SnapshotId};
use quorate_core::rng::Rng;

use super::group::{Filter, Group, put};
use super::{NANO, SECOND};
use crate::components::Outcome;
use crate::plan::workload::caller::one_of;

/// The size of the values, and the limit on the applied entries in a log.
const VALUE_BYTES: usize = 16_000;
const CHUNKS: Filter = |it| chunk(it).is_some();
const ABANDONS: Filter = |it| matches!(it, Output::AbandonSnapshot { .. });

fn chunk(output: &Output) -> Option<&SnapshotChunk> {
    if let Output::Send { message: PeerMessage::Snapshot(chunk), .. } = output { Some(chunk) } else { None }
}

/// Makes member 2 need a snapshot with this many values, and runs until the leader holds one of the selected outputs.
fn begin(values: usize, election: Duration, holds: Filter, rng: &mut Rng) -> Outcome<Group> {
    let mut group = Group::elect(3, election, rng, |_, it| it.raft.catchup_bytes = VALUE_BYTES as u64);
    group.nodes[2].is_isolated = true;
    (0..values).for_each(|_| _ = group.submit(0, put(VALUE_BYTES)));
    (group.nodes[2].is_isolated, group.nodes[0].holds) = (false, holds);
    for _ in 0..100 {
        if !group.nodes[0].held.is_empty() {
            return Ok(group);
        }
        group.run(group.nodes[0].replica.deadline().since(group.now));
    }
    Err("the leader sends no snapshot".into())
}

/// Chunks grow on a fast link and shrink on a slow one. The leader keeps more entries the more the follower has stored.
pub(super) fn pace(rng: &mut Rng) -> Outcome {
    let mut group = begin(36, SECOND, CHUNKS, rng)?;
    let (index, round_trip) = (group.status(0).commit, Duration::from_millis(rng.below(200)));
    let (target, mut limit, mut stored) = (SECOND / 4 + 2 * round_trip, 64 << 10, 0);
    for sequence in 0..one_of(rng, &[1, 2, 6, 6]) {
        let sent = group.nodes[0].held.first().and_then(chunk).ok_or("the next chunk is not sent")?;
        let sizes: Vec<_> = sent.rows.iter().map(|(key, value)| key.len() + value.len()).collect();
        let bytes: usize = sizes.iter().sum();
        let is_full = bytes >= limit || sent.last || sequence == 0;
        require!(is_full && bytes - sizes.last().unwrap_or(&0) < limit, "a chunk has {bytes} bytes, not {limit}");
        if sent.last || sequence == 5 {
            return Ok(());
        }
        let times = [round_trip, target - NANO, target, 2 * target, 2 * target + NANO, 3 * target];
        let took = if sequence == 0 { round_trip } else { one_of(rng, &times) };
        group.run(took);
        group.nodes[0].held.truncate(1); // The probes are lost.
        group.release(0);
        stored += bytes;
        if took < target {
            limit = limit.max(2 * bytes);
        } else if took > 2 * target {
            limit = (limit / 2).max(64 << 10);
        }
    }
    let allowed = 4 + 2 * stored / VALUE_BYTES;
    for (puts, is_kept) in [(allowed - 2, true), (3, false)] {
        (0..puts).for_each(|_| _ = group.submit(0, put(VALUE_BYTES)));
        same!("the log is kept after {stored} bytes", group.nodes[0].replica.raft().log_start() <= index, is_kept);
    }
    Ok(())
}

/// Both sides give up a transfer that makes no progress, and a leader that cannot read its rows hands over.
pub(super) fn fail(rng: &mut Rng) -> Outcome {
    let (kind, election) = (rng.below(4), 5 * SECOND);
    if kind == 0 {
        let mut group = begin(3, election, |it| matches!(it, Output::ReadSnapshot { .. }), rng)?;
        group.nodes[1].loses = CHUNKS;
        let due = group.now + 60 * SECOND;
        group.run(61 * SECOND);
        let handover = group.nodes[0].replica.last_handover().map(|it| (it.at, it.reason));
        same!("the handover", handover, Some((due, HandoverReason::SlowRead)));
        return Ok(());
    }
    let mut group = begin(3, election, |it| chunk(it).is_some_and(|it| it.sequence > 0), rng)?;
    let (fault, sender, receiver) = match kind {
        1 => ("only probes arrive", 16..=16, None),
        2 => ("only heartbeats arrive", 300..=300, Some(300)),
        _ => ("nothing arrives", 20..=21, Some(30)),
    };
    if kind > 1 {
        (group.nodes[0].holds, group.nodes[2].is_isolated) = (CHUNKS, kind == 3);
    }
    let start = group.now;
    group.run(Duration::from_secs(sender.end() + 10));
    let first = |member, filter| group.times(member, start, filter).first().map(Duration::as_secs);
    let dropped = first(0, |it| matches!(it, Output::DropSnapshot { .. }));
    require!(dropped.is_some_and(|it| sender.contains(&it)), "if {fault}, the sender gives up after {dropped:?} s");
    same!("the receiver's timeout if {fault}", first(2, ABANDONS), receiver);
    same!("the handover if {fault}", group.nodes[0].replica.last_handover(), None);
    Ok(())
}

/// A follower stores only the next chunk from its leader, and abandons a snapshot that its log has overtaken.
pub(super) fn receive(rng: &mut Rng) -> Outcome {
    let mut group = begin(3, SECOND, CHUNKS, rng)?;
    let template = group.nodes[0].held.first().and_then(chunk).ok_or("no chunk is sent")?.clone();
    let part = |number, sequence| {
        let snapshot = SnapshotId { number, ..template.snapshot };
        SnapshotChunk { snapshot, sequence, index: template.index.next(), last: sequence == 1, ..template.clone() }
    };
    let offer = |group: &mut Group, from, chunk| {
        group.nodes[1].journal.clear();
        group.receive(1, from, PeerMessage::Snapshot(chunk));
        let reactions = group.nodes[1].journal.iter().filter_map(|(_, output)| match output {
            Output::WriteSnapshot { .. } => Some("write"),
            Output::AbandonSnapshot { .. } => Some("abandon"),
            Output::Send { message: PeerMessage::SnapshotAck { installed: Some(_), .. }, .. } => Some("installed"),
            Output::Send { message: PeerMessage::SnapshotAck { sequence, .. }, .. } => {
                Some(if ChunkAck::from(*sequence) == ChunkAck::StartOver { "restart" } else { "stored" })
            }
            _ => None,
        });
        reactions.collect::<Vec<_>>().join(" ")
    };
    group.nodes[1].holds = |it| matches!(it, Output::WriteSnapshot { .. });
    let stale = SnapshotChunk { term: Term(template.term.0 - 1), ..part(7, 0) };
    same!("a chunk of an earlier term", offer(&mut group, 0, stale), "");
    same!("a chunk from a follower", offer(&mut group, 2, part(7, 0)), "");
    same!("the first chunk", offer(&mut group, 0, part(7, 0)), "write");
    same!("a chunk during a write", offer(&mut group, 0, part(7 + rng.below(2), rng.below(2))), "");
    group.release(1);
    same!("a chunk after a gap", offer(&mut group, 0, part(7 + rng.below(2), 2)), "restart");
    let obsolete = SnapshotChunk { index: template.index, ..part(8, 0) };
    same!("an obsolete snapshot", offer(&mut group, 0, obsolete), "installed");
    group.run(SECOND);
    same!("a repeated chunk", offer(&mut group, 0, part(7, 0)), "stored");
    let (ending, heard) = (rng.below(3), group.now);
    if ending == 0 {
        same!("the last chunk", offer(&mut group, 0, part(7, 1)), "write");
    }
    group.submit(0, put(1));
    group.release(1);
    if ending == 1 {
        same!("an overtaken chunk", offer(&mut group, 0, part(7, 1)), "abandon installed");
    }
    let wait = if ending == 2 { 30 * SECOND } else { Duration::ZERO };
    group.run(wait);
    same!("the end of an overtaken snapshot", group.times(1, heard, ABANDONS), [wait]);
    Ok(())
}

/// A chunk is repeated only after a probe has overtaken it. A follower that restarts gets a new snapshot.
pub(super) fn resend(rng: &mut Rng) -> Outcome {
    let mut group = begin(3, SECOND, |it| chunk(it).is_some_and(|it| it.sequence > 0), rng)?;
    let take = |group: &mut Group| Vec::from_iter(group.nodes[0].held.drain(..).filter_map(|it| chunk(&it).cloned()));
    let mut sent = take(&mut group).remove(0);
    for _ in 0..rng.below(3) {
        group.receive(0, 2, PeerMessage::SnapshotAck { snapshot: sent.snapshot, sequence: 0, installed: None });
        group.run(SECOND - NANO);
        same!("the chunks that are repeated without a probe", take(&mut group).len(), 0);
        group.run(NANO);
        require!(take(&mut group) == [sent.clone()], "a lost chunk is not repeated once");
    }
    if rng.chance(1, 2) {
        group.restart(2, true, |_| {});
        group.run(SECOND / 2);
        group.receive(2, 0, PeerMessage::Snapshot(sent.clone()));
        group.wait_for("a new snapshot", |group| !group.nodes[0].held.is_empty())?;
        let earlier = std::mem::replace(&mut sent, take(&mut group).remove(0));
        require!(sent.snapshot != earlier.snapshot, "two transfers have the ID {:?}", sent.snapshot);
    }
    // The follower continues the transfer even if it has given up on its leader.
    group.nodes[2].is_isolated = true;
    group.run(one_of(rng, &[1, 5]) * SECOND / 2);
    group.nodes[2].is_isolated = false;
    group.nodes[2].holds = |it| matches!(it, Output::Restore { .. });
    let stored = group.now;
    group.receive(2, 0, PeerMessage::Snapshot(sent));
    same!("the restores after the last chunk", group.nodes[2].held.len(), 1);
    group.run(SECOND);
    same!("the probes during the restore", group.times(0, stored, CHUNKS), [SECOND]);
    group.resume(2);
    same!("the released snapshots", group.times(0, stored, |it| matches!(it, Output::DropSnapshot { .. })).len(), 1);
    same!("the restored state", group.nodes[2].store.hash(), group.nodes[0].store.hash());
    Ok(())
}
