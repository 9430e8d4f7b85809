//! The entries and snapshots that a leader sends to member 1, while member 2 completes its quorum.

use quorate_core::raft::{Body, Config, Input, Output, Rollback};
use quorate_core::rng::Rng;
use quorate_core::{Generation, LogIndex, Term};

use super::solo::{
    BEATS, ENTRY_BYTES, PLAUSIBLE_MAX, Solo, accepted, answer, between, disk, refused, settings, voters,
};
use crate::components::Outcome;
use crate::components::replica::group::id;
use crate::plan::workload::caller::one_of;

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
        let (index, last, round) = (between(rng, matched - 1, sent), solo.last(), solo.round());
        match rng.below(7) {
            0 => solo.propose(between(rng, 1, 3)),
            1 | 2 => {
                solo.hear(1, accepted(index));
                (matched, is_probing) = (matched.max(index), is_probing && index <= matched);
            }
            3 => {
                solo.hear(1, refused(index, (index - 1, 2)));
                if index > matched && !is_probing {
                    (sent, is_probing) = (matched, true);
                }
            }
            4 | 5 => {
                solo.beat(1, 2);
                solo.hear(1, answer(round, matched, matched));
                same!("the appends after an outdated reply", appends(&mut solo), [0; 0]);
                sent = index.max(matched);
                solo.hear(1, answer(round + 1, sent, matched));
            }
            _ => {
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
                same!("the damaged members", solo.raft.members_with_damaged_state().next(), None);
            }
        }
        let end = solo.last().min(matched + if is_probing { 1 } else { size.max(1) });
        same!("the appends in a window of {size} after {matched}", appends(&mut solo), Vec::from_iter(sent..end));
        same!("the match index", solo.raft.match_indexes().next().map(|it| it.index.0), Some(matched));
        sent = end;
    }
    Ok(())
}

/// Transfers fail or become outdated until one succeeds. The leader keeps entries only while the receiver can use them.
pub(super) fn snapshot(rng: &mut Rng) -> Outcome {
    let (to, request) = (id(1), Output::NeedsSnapshot { to: id(1) });
    let settings = Config { inflight_messages_max: 1, catchup_entries: 0, catchup_bytes: ENTRY_BYTES, ..settings(rng) };
    let mut solo = Solo::lead(settings, voters(0..3));
    let lag = |solo: &mut Solo| {
        solo.beat(1, 2);
        solo.hear(1, answer(solo.round(), 3, 3));
        solo.has_emitted(&request)
    };
    write(&mut solo, 2);
    require!(lag(&mut solo), "a follower that lacks compacted entries gets no snapshot");
    for _ in 0..rng.below(4) {
        require!(!lag(&mut solo), "two transfers run at once");
        let (base, parts, silence) = (solo.last(), rng.below(3), one_of(rng, &[0, BEATS - 1, BEATS]));
        solo.beat(silence, 2);
        (0..parts).for_each(|_| solo.step(Input::SnapshotProgress { to, bytes: ENTRY_BYTES / 2 }));
        same!("the start of the log at its limit", write(&mut solo, 4 + parts), base);
        let is_outdated = rng.chance(1, 2);
        if is_outdated {
            same!("the start of the log beyond its limit", write(&mut solo, 1), solo.last());
        }
        let index = if is_outdated { Some(base) } else { one_of(rng, &[None, Some(solo.last() + 1)]) };
        solo.step(Input::SnapshotSent { to, index: index.map(LogIndex) });
        same!("the start of the log after a useless transfer", solo.apply(), solo.last());
        let is_prompt = is_outdated && silence < BEATS;
        same!("a transfer follows {index:?} after {silence} heartbeats", solo.has_emitted(&request), is_prompt);
        same!("a transfer follows the next reply", lag(&mut solo), !is_prompt);
    }
    let (base, later) = (solo.last(), rng.below(4));
    write(&mut solo, later);
    if rng.chance(1, 3) {
        solo.hear(1, accepted(base));
        same!("the appends after an early reply", appends(&mut solo), Vec::from_iter((later > 0).then_some(base)));
        solo.step(Input::SnapshotSent { to, index: Some(LogIndex(base)) });
    } else {
        solo.step(Input::SnapshotSent { to, index: Some(LogIndex(base)) });
        same!("the probes after a snapshot", appends(&mut solo), [base]);
    }
    solo.hear(1, accepted(2));
    require!(solo.out.is_empty(), "an outdated report causes {:?}", solo.out);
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
        same!("the rollback after the reply to round {round}", solo.raft.last_rollback(), expected);
    }
    same!("the match index", solo.raft.match_indexes().next().map(|it| (it.index.0, it.resets)), Some((0, 1)));
    solo.hear(1, refused(last, (found, 2)));
    same!("the probes after {rollback:?}", appends(&mut solo), [last, found]);
    solo.propose(1);
    solo.beat(1, 1);
    let damaged = (size == 3).then_some((id(1), disk(1), 3));
    same!("the damaged member of {size}", solo.raft.members_with_damaged_state().next(), damaged);
    same!("the follower counts among {size}", solo.raft.status().commit.0 > last, size == 2);
    Ok(())
}
