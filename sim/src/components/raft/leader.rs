//! The entries and snapshots that a leader sends to member 1, while member 2 completes its quorum.

use quorate_core::raft::{Body, Config, Input, Output, Rollback};
use quorate_core::rng::Rng;
use quorate_core::{Generation, LogIndex, Term};

use self::Event::{Accept, Answer, Nonsense, Propose, Refuse};
use super::solo::{
    BEATS, ENTRY_BYTES, PLAUSIBLE_MAX, Solo, accepted, answer, between, disk, id, refused, settings, voters,
};
use crate::components::Outcome;
use crate::plan::workload::caller::one_of;

/// A proposal, or a reply of member 1.
#[derive(Clone, Copy)]
enum Event {
    Propose,
    Accept,
    Refuse,
    Answer,
    Nonsense,
}

/// Takes all outputs, and returns the index before each append to member 1.
fn appends(solo: &mut Solo) -> Vec<u64> {
    let prev = |body| if let Body::Append { prev_index, .. } = body { Some(prev_index.0) } else { None };
    solo.sent(1).into_iter().filter_map(prev).collect()
}

/// Commits and applies entries, and returns the index up to which the log is then compacted.
fn write(solo: &mut Solo, count: u64) -> u64 {
    solo.propose(count);
    solo.confirm(2);
    solo.apply()
}

/// The leader keeps its window full, and resends an entry only if a reply shows that it was lost.
pub(super) fn window(rng: &mut Rng) -> Outcome {
    let size = between(rng, 0, 4);
    let (inflight_messages_max, inflight_bytes_max) = one_of(rng, &[(size, 1 << 20), (64, size * ENTRY_BYTES)]);
    let settings = Config { append_bytes_max: 1, inflight_messages_max, inflight_bytes_max, ..settings(rng) };
    let mut solo = Solo::lead(settings, voters(0..3));
    let (mut matched, mut sent, mut is_probing) = (3, 3, false);
    for _ in 0..50 {
        let (index, round) = (between(rng, matched - 1, sent), solo.round());
        match one_of(rng, &[Propose, Accept, Accept, Refuse, Answer, Answer, Nonsense]) {
            Propose => solo.propose(between(rng, 1, 3)),
            Accept => {
                solo.hear(1, accepted(index));
                (matched, is_probing) = (matched.max(index), is_probing && index <= matched);
            }
            Refuse => {
                solo.hear(1, refused(index, (index - 1, 2)));
                if index > matched && !is_probing {
                    (sent, is_probing) = (matched, true);
                }
            }
            Answer => {
                solo.beat(1, 2);
                solo.hear(1, answer(round, matched, matched));
                same!("the appends after an outdated reply", appends(&mut solo), [0; 0]);
                sent = index.max(matched);
                solo.hear(1, answer(round + 1, sent, matched));
            }
            Nonsense => send_impossible(&mut solo, matched, sent)?,
        }
        let end = solo.last().min(matched + if is_probing { 1 } else { size.max(1) });
        same!("the appends in a window of {size} after {matched}", appends(&mut solo), Vec::from_iter(sent..end));
        same!("the match index", solo.match_indexes().next().map(|it| it.index.0), Some(matched));
        sent = end;
    }
    Ok(())
}

/// Delivers replies that no correct follower sends, and a snapshot. The leader must ignore them.
fn send_impossible(solo: &mut Solo, matched: u64, sent: u64) -> Outcome {
    let (last, round) = (solo.last(), solo.round());
    for impossible in [
        accepted(last + 1),
        answer(round, last - 1, last),
        answer(round, last + 1, last),
        answer(round + 1, last, last),
        refused(PLAUSIBLE_MAX + 1, (matched, 2)),
        refused(sent, (PLAUSIBLE_MAX + 1, 2)),
        Body::Damaged { round: round + 1 },
    ] {
        solo.hear(1, impossible);
    }
    let (index, generation) = (LogIndex(last + 1), Generation(1));
    solo.step(Input::Install { index, term: Term(2), config: voters(0..3), generation });
    same!("the damaged members", solo.members_with_damaged_state().next(), None);
    Ok(())
}

/// Lets member 1 answer a heartbeat with its short log, and returns whether the leader then starts a transfer.
fn starts_transfer(solo: &mut Solo) -> bool {
    solo.beat(1, 2);
    solo.hear(1, answer(solo.round(), 3, 3));
    solo.has_emitted(&Output::NeedsSnapshot { to: id(1) })
}

/// One transfer runs at a time, and a failed one is repeated. The leader keeps entries only while the receiver needs them.
pub(super) fn snapshot(rng: &mut Rng) -> Outcome {
    let settings = Config { inflight_messages_max: 1, catchup_entries: 0, catchup_bytes: ENTRY_BYTES, ..settings(rng) };
    let mut solo = Solo::lead(settings, voters(0..3));
    write(&mut solo, 2);
    require!(starts_transfer(&mut solo), "a follower that lacks compacted entries gets no snapshot");
    for _ in 0..rng.below(4) {
        require!(!starts_transfer(&mut solo), "two transfers run at once");
        let base = solo.last();
        same!("the start of the log during a transfer", write(&mut solo, 2), base);
        // The transfer fails, or the leader writes so much that the snapshot is useless when it arrives.
        let index = one_of(rng, &[None, Some(LogIndex(base))]);
        if index.is_some() {
            require!(write(&mut solo, 50) > base, "the log grows without limit during a transfer");
        }
        solo.step(Input::SnapshotSent { to: id(1), index });
        same!("the start of the log after a useless transfer", solo.apply(), solo.last());
        require!(starts_transfer(&mut solo), "no transfer follows the result {index:?}");
    }

    let base = solo.last();
    write(&mut solo, rng.below(4));
    solo.step(Input::SnapshotSent { to: id(1), index: Some(LogIndex(base)) });
    same!("the probes after a snapshot", appends(&mut solo), [base]);
    let mut abandoned = solo.clone();
    abandoned.beat(BEATS, 2);
    same!("the start of the log with a silent receiver", abandoned.apply(), solo.last());
    for index in base..=solo.last() {
        solo.hear(1, accepted(index));
        same!("the start of the log while the receiver catches up", solo.apply(), index);
    }
    same!("the start of the log after the receiver has caught up", write(&mut solo, 1), solo.last());
    Ok(())
}

/// The first reply that can prove a rollback restarts the follower's replication. A dispensable follower stops counting.
pub(super) fn rollback(rng: &mut Rng) -> Outcome {
    let (size, count) = (one_of(rng, &[2, 3]), rng.below(3));
    let mut solo = Solo::lead(Config { append_bytes_max: 2 * ENTRY_BYTES, ..settings(rng) }, voters(0..size));
    solo.propose(count);
    same!("the appends for {count} entries", appends(&mut solo).len(), usize::from(count > 0));
    solo.confirm(1);
    solo.wake();
    let (last, found) = (solo.last(), between(rng, 2, solo.last() - 1));
    let rollback = Rollback { member: id(1), acknowledged: LogIndex(last), found: LogIndex(found) };
    for (round, expected) in [(1, None), (2, Some(rollback))] {
        solo.hear(1, answer(round, found, found));
        same!("the rollback after the reply to round {round}", solo.last_rollback(), expected);
    }
    same!("the match index", solo.match_indexes().next().map(|it| (it.index.0, it.resets)), Some((0, 1)));
    solo.hear(1, refused(last, (found, 2)));
    same!("the probes after {rollback:?}", appends(&mut solo), [last, found]);
    solo.propose(1);
    solo.beat(1, 1);
    let damaged = (size == 3).then_some((id(1), disk(1), 3));
    same!("the damaged member of {size}", solo.members_with_damaged_state().next(), damaged);
    same!("the follower counts among {size}", solo.status().commit.0 > last, size == 2);
    Ok(())
}
