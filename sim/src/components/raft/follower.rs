//! A follower's log and replies, for valid and invalid messages.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::entry::{Configuration, Entry, Payload, RecoveryState};
use quorate_core::raft::{Body, Config, Input, Message, Output};
use quorate_core::rng::Rng;
use quorate_core::{FeatureLevel, Generation, LogIndex, Term};

use super::solo::{PLAUSIBLE_MAX, Solo, accepted, answer, append, between, disk, entry, heartbeat};
use super::solo::{log, message, named, refused, settings, voters};
use crate::components::replica::group::id;
use crate::components::{Outcome, below};

/// The term at each index of a log, including index 0 and compacted entries.
type Terms = BTreeMap<u64, u64>;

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
    solo.raft.set_state_damaged(is_damaged);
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
        match rng.below(8) {
            0 => {
                solo.hear(1, heartbeat(committed.min(received)));
                commit = committed.min(received);
                replies.extend(is_damaged.then_some(Body::Damaged { round: 1 }));
                replies.push(answer(1, received, if is_backlogged { applied } else { received }));
            }
            1 => {
                solo.apply();
                applied = commit;
            }
            2 | 3 => {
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
            _ => {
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
        same!("the last and the commit index", (solo.last(), solo.raft.status().commit.0), (end(&own), commit));
        let start = solo.raft.log_start().0;
        for (&index, &term) in own.range(start.saturating_sub(1)..) {
            let found = solo.raft.entry(LogIndex(index)).map(|it| it.term.0);
            same!("the term at {index}", found, (index > start).then_some(term));
            let has_config = solo.raft.config_at(LogIndex(index)).is_some();
            same!("a snapshot at {index} has a configuration", has_config, (start..=commit).contains(&index));
        }
    }
    Ok(())
}

/// A message that no correct leader sends must not even restart the election timer.
fn send_malformed(solo: &mut Solo, last: (u64, u64), term: u64) -> Outcome {
    let (next, deadline) = (last.0 + 1, solo.raft.deadline());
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
        require!(solo.out.is_empty() && solo.raft.deadline() == deadline, "{message} causes {:?}", solo.out);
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
    let commit = solo.raft.status().commit.0;
    if commit < 2 || own[&commit] == term {
        return Ok(());
    }
    solo.hear(1, append((commit, term), vec![], 0));
    solo.hear(1, append((commit - 1, 1), vec![entry(commit, 1), entry(commit + 1, 1)], 0));
    if commit > solo.raft.log_start().0 {
        solo.hear(1, append((commit - 1, own[&(commit - 1)]), vec![entry(commit, term)], 0));
    }
    require!(solo.out.is_empty(), "a conflict with committed entry {commit} causes {:?}", solo.out);
    solo.step(install(commit, term, voters(0..3)));
    require!(solo.has_emitted(&DISCARD), "a snapshot replaces committed entry {commit}");
    Ok(())
}

/// A follower with a hung disk merges the acknowledgements that wait for one write, and holds at most 4,096 replies.
pub(super) fn hold(rng: &mut Rng) -> Outcome {
    let mut solo = Solo::start(settings(rng), log(voters(0..3), 0, 9));
    solo.is_disk_hung = true;
    let mut highest = 0;
    for _ in 0..6 {
        let prev = between(rng, 1, 9);
        solo.receive(1, message(1, 2, append((prev, 1), vec![], 0)));
        highest = highest.max(prev);
    }
    solo.hear(1, append((9, 1), vec![entry(10, 2)], 0));
    for replies in [vec![], vec![accepted(highest)], vec![accepted(10)]] {
        same!("the acknowledgements of one write", solo.sent(1), replies);
        solo.sync();
    }
    let input = Input::Receive { from: id(1), message: message(1, 3, heartbeat(0)) };
    solo.step(input.clone());
    // `Solo::step` would check all held replies each time.
    (1..4_100).for_each(|_| solo.raft.step(solo.now, input.clone(), &mut solo.out));
    solo.sync();
    same!("the heartbeats and their replies", (solo.raft.heartbeats_answered(), solo.sent(1).len()), (4_100, 4_096));
    Ok(())
}

/// The text of a message, which logs and traces show, has the message's kind and all its numbers.
pub(super) fn text(rng: &mut Rng) -> Outcome {
    let [a, b, c] = [100, 200, 300].map(|base| base + rng.below(90));
    let (last_index, last_term, to, flag) = (LogIndex(a), Term(b), disk(0), rng.chance(1, 2));
    let config = Configuration { learners: named(flag.then_some(5)), ..voters(0..below(rng, 4)) };
    let pairs: Vec<_> = config.voters.iter().map(|(id, disk)| format!("{id}:i{disk}")).collect();
    let learners = if flag { format!("learners{{6:i{}}}", disk(5)) } else { String::new() };
    let listed = format!("[7@{b} empty, 8@{b} voters{{{}}}{learners}]", pairs.join(" "));
    let entries = [(7, Payload::Empty), (8, Payload::Config(config))];
    let entries = entries.map(|(index, payload)| Entry { payload, ..entry(index, b) });
    let level = FeatureLevel(flag.into());
    let numbers = |text: &str| -> BTreeSet<u64> {
        text.split(|it: char| !it.is_ascii_digit()).filter_map(|it| it.parse().ok()).filter(|it| *it > 0).collect()
    };
    for body in [
        Body::BootstrapQuery,
        Body::BootstrapReply { to, recovery_state: RecoveryState::Normal, is_bootstrap_peer: flag },
        Body::PreVote { last_index, last_term },
        Body::PreVoteReply { campaign: last_term, granted: flag },
        Body::Vote { last_index, last_term, transfer: flag },
        Body::VoteReply { to, granted: flag },
        Body::HeartbeatReply { round: b, received: LogIndex(c), matched: last_index, level },
        Body::Commit { commit: last_index },
        Body::Damaged { round: a },
        append((a, b), entries.into(), c),
        accepted(a),
        refused(c, (a, b)),
        heartbeat(a),
    ] {
        let (fields, is_normal) = (format!("{body:?} {}", disk(1)), rng.chance(1, 2));
        let text = Message { is_normal, ..message(1, 0, body) }.to_string();
        let kind = fields.split(' ').next();
        same!("the kind and numbers of {text}", (text.split(' ').next(), numbers(&text)), (kind, numbers(&fields)));
        let parts = ["uncounted", "transfer", "level", &listed].map(|part| text.contains(part));
        let is = |name| kind == Some(name);
        same!(
            "the parts of {text}",
            parts,
            [!is_normal, flag && is("Vote"), flag && is("HeartbeatReply"), is("Append")]
        );
    }
    Ok(())
}
