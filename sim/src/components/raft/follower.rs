//! A follower's log and replies, for valid and invalid messages.

use std::collections::BTreeMap;

use quorate_core::entry::{Configuration, Entry, Payload};
use quorate_core::raft::{Body, Config, Input, Message, Output};
use quorate_core::rng::Rng;
use quorate_core::{Generation, LogIndex, Term};

use self::Event::{Append, Apply, Heartbeat, Snapshot};
use super::solo::{PLAUSIBLE_MAX, Solo, accepted, answer, append, between, entry, heartbeat};
use super::solo::{log, message, refused, settings, voters};
use crate::components::Outcome;
use crate::plan::workload::caller::one_of;

/// The term at each index of a log, including index 0 and compacted entries.
type Terms = BTreeMap<u64, u64>;

#[derive(Clone, Copy)]
enum Event {
    Heartbeat,
    Apply,
    Snapshot,
    Append,
}

const DISCARD: Output = Output::DiscardSnapshot { generation: Generation(1) };

fn end(terms: &Terms) -> u64 {
    terms.len() as u64 - 1
}

fn prefix(terms: &Terms, last: u64) -> Terms {
    terms.range(..=last).map(|(index, term)| (*index, *term)).collect()
}

fn install(index: u64, term: u64, config: Configuration) -> Input {
    Input::Install { index: LogIndex(index), term: Term(term), config, generation: Generation(1) }
}

/// Successive leaders send arbitrary parts of their logs, and snapshots, to a follower whose applier lags.
pub(super) fn follow(rng: &mut Rng) -> Outcome {
    let (backlog_max, is_damaged) = (between(rng, 1, 3), rng.chance(1, 5));
    let settings = Config { inflight_bytes_max: backlog_max, catchup_entries: rng.below(3), ..settings(rng) };
    let mut solo = Solo::start(settings, log(voters(0..3), 0, 0));
    solo.set_state_damaged(is_damaged);
    let (mut leader, mut term, mut committed) = (Terms::from([(0, 0)]), 1, 0);
    let (mut own, mut received, mut commit, mut applied) = (leader.clone(), 0, 0, 0);
    for step in 0..40 {
        if step == 0 || rng.chance(1, 6) {
            (leader, term, received) = (prefix(&leader, between(rng, committed, end(&leader))), term + 1, commit);
            solo.receive(1, message(1, term, Body::Commit { commit: LogIndex(0) }));
        }
        leader.insert(end(&leader) + 1, term);
        committed = end(&leader).min(committed + rng.below(2));
        let mut is_backlogged = commit - applied > backlog_max && !is_damaged;
        let mut replies = Vec::new();
        match one_of(rng, &[Heartbeat, Apply, Snapshot, Snapshot, Append, Append, Append, Append]) {
            Heartbeat => {
                solo.hear(1, heartbeat(committed.min(received)));
                commit = committed.min(received);
                replies.extend(is_damaged.then_some(Body::Damaged { round: 1 }));
                replies.push(answer(1, received, if is_backlogged { applied } else { received }));
            }
            Apply => {
                solo.apply();
                applied = commit;
            }
            Snapshot => {
                let index = committed.saturating_sub(rng.below(2));
                solo.step(install(index, leader[&index], voters(0..3)));
                let is_known = own.get(&index) == leader.get(&index);
                same!("the snapshot at {index} is discarded by {own:?}", solo.out.contains(&DISCARD), is_known);
                if !is_known {
                    (own, applied, is_backlogged) = (prefix(&leader, index), index, false);
                }
                (commit, received) = (commit.max(index), received.max(index));
                replies.extend((!is_backlogged).then(|| accepted(commit)));
            }
            Append => {
                let prev = between(rng, commit.saturating_sub(2), end(&leader).min(end(&own) + 2));
                let last = between(rng, prev, end(&leader));
                let entries = (prev + 1..=last).map(|index| entry(index, leader[&index])).collect();
                solo.hear(1, append((prev, leader[&prev]), entries, committed));
                if own.get(&prev) == leader.get(&prev) {
                    if own.get(&last) != leader.get(&last) {
                        own = prefix(&leader, last);
                    }
                    received = received.max(last);
                    commit = committed.min(received);
                    replies.extend((!is_backlogged).then(|| accepted(last.max(commit))));
                } else {
                    let hint = own.range(..prev).rfind(|(_, term)| **term <= leader[&prev]);
                    replies.extend(hint.map(|(index, term)| refused(prev, (*index, *term))));
                }
            }
        }
        same!("the replies of {own:?} to {leader:?}", solo.sent(1), replies);
        if step % 4 == 0 {
            send_malformed(&mut solo, (end(&own), own[&end(&own)]), term)?;
            contradict_commit(&mut solo, &own, term)?;
        }
        same!("the last and the commit index", (solo.last(), solo.status().commit.0), (end(&own), commit));
        let start = solo.log_start().0;
        for (&index, &term) in own.range(start.saturating_sub(1)..) {
            let found = solo.entry(LogIndex(index)).map(|it| it.term.0);
            same!("the term at {index}", found, (index > start).then_some(term));
            let has_config = solo.config_at(LogIndex(index)).is_some();
            same!("a snapshot at {index} has a configuration", has_config, (start..=commit).contains(&index));
        }
    }
    Ok(())
}

/// A message that no correct leader sends must not even restart the election timer.
fn send_malformed(solo: &mut Solo, last: (u64, u64), term: u64) -> Outcome {
    let (next, deadline) = (last.0 + 1, solo.deadline());
    let appends = [
        (last, vec![entry(next + 1, term)]),
        (last, vec![entry(next, term + 1)]),
        (last, vec![entry(next, 0)]),
        (last, vec![entry(next, term), entry(next + 1, term - 1)]),
        (last, vec![Entry { payload: Payload::Config(voters([])), ..entry(next, term) }]),
        ((0, term), vec![]),
        ((next, 0), vec![]),
        ((next, term + 1), vec![]),
        ((PLAUSIBLE_MAX + 1, term), vec![]),
        ((PLAUSIBLE_MAX, term), vec![entry(PLAUSIBLE_MAX + 1, term)]),
    ];
    let mut messages = Vec::from(appends.map(|(prev, entries)| (1, message(1, term, append(prev, entries, 0)))));
    for body in [append(last, vec![], 0), heartbeat(0), Body::Commit { commit: LogIndex(next) }, Body::TimeoutNow] {
        let senders = [(0, term + 1), (1, PLAUSIBLE_MAX + 1), (2, term)];
        messages.extend(senders.map(|(from, term)| (from, message(from, term, body.clone()))));
        messages.push((1, Message { is_normal: false, ..message(1, term, body) }));
    }
    for (from, message) in messages {
        solo.receive(from, message.clone());
        require!(solo.out.is_empty() && solo.deadline() == deadline, "{message} causes {:?}", solo.out);
    }
    for (index, term, size) in [(next, 0, 3), (next, PLAUSIBLE_MAX + 1, 3), (PLAUSIBLE_MAX + 1, 1, 3), (next, term, 0)]
    {
        solo.step(install(index, term, voters(0..size)));
        require!(solo.has_emitted(&DISCARD), "a snapshot at {index}@{term} with {size} voters is accepted");
    }
    Ok(())
}

/// No append or snapshot replaces a committed entry, or follows it with an earlier term.
fn contradict_commit(solo: &mut Solo, own: &Terms, term: u64) -> Outcome {
    let commit = solo.status().commit.0;
    if commit < 2 || own[&commit] == term {
        return Ok(());
    }
    solo.hear(1, append((commit, term), vec![], 0));
    solo.hear(1, append((commit - 1, 1), vec![entry(commit, 1), entry(commit + 1, 1)], 0));
    if commit > solo.log_start().0 {
        solo.hear(1, append((commit - 1, own[&(commit - 1)]), vec![entry(commit, term)], 0));
    }
    require!(solo.out.is_empty(), "a conflict with committed entry {commit} causes {:?}", solo.out);
    solo.step(install(commit, term, voters(0..3)));
    require!(solo.has_emitted(&DISCARD), "a snapshot replaces committed entry {commit}");
    Ok(())
}
