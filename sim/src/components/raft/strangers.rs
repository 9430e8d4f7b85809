//! How a member finds out whether an unknown disk belongs to its cluster.

use quorate_core::entry::RecoveryState::{self, Bootstrapping, Normal, Recovering};
use quorate_core::entry::{Entry, Payload};
use quorate_core::raft::restored::placeholder;
use quorate_core::raft::{Body, Input, Message, Output, Role, UNKNOWN_INCARNATION};
use quorate_core::rng::Rng;
use quorate_core::{Generation, Incarnation, Instant, LogIndex, Term};

use super::solo::{BACKUP, Solo, TIMEOUT, answer, append, disk, entry, heartbeat, id, log, message, settings, voters};
use crate::components::Outcome;
use crate::plan::draw::one_of;

/// An incarnation that does not fit the placeholder of [`BACKUP`].
const FOREIGN: Incarnation = Incarnation(1 << 50);

/// Returns the reply to a query of disk `to`. Its term carries the sender's name for the asker.
fn reply(from: usize, to: usize, recovery_state: RecoveryState, name: Incarnation, is_bootstrap_peer: bool) -> Message {
    let body = Body::BootstrapReply { to: disk(to), recovery_state, is_bootstrap_peer };
    Message { is_normal: recovery_state == Normal, ..message(from, name.0 >> 2, body) }
}

/// A member asks a leader with an unknown disk for its own name, and then follows it, ignores it or stops.
pub(super) fn unknown_leader(rng: &mut Rng) -> Outcome {
    let (start, entries, is_awaited) = (rng.below(3), rng.below(2), rng.chance(1, 4));
    let (mut log, committed) = (log(voters(0..3), start, start + entries), rng.below(entries + 1));
    (log.hard_state.term, log.hard_state.commit) = (Term(2), LogIndex(start + committed));
    log.config.voters.extend(is_awaited.then_some((id(0), placeholder(BACKUP))));
    let mut solo = Solo::start(settings(rng), log);
    let ((leader, listed), term) = (one_of(rng, &[(1, disk(1)), (5, UNKNOWN_INCARNATION)]), 1 + rng.below(3));
    let names = [
        (disk(0), true),
        (FOREIGN, false),
        (Incarnation((1 << 34) - 1), false),
        (Incarnation(1 << 34), false),
        (placeholder(BACKUP), is_awaited || (start, entries) == (1, 0)),
    ];
    // Members that have bootstrapped apart have the same name for each other.
    let (name, is_ours) = if rng.chance(1, 3) { (listed, committed == 0 && start < 2) } else { one_of(rng, &names) };
    let asks = |solo: &mut Solo| {
        solo.receive(leader, message(9, term, heartbeat(0)));
        solo.sent(leader) == [Body::BootstrapQuery]
    };
    require!(asks(&mut solo), "an unknown leader is not asked");
    for (from, to, state) in [(8, 0, Normal), (9, 8, Normal), (9, 0, Recovering)] {
        solo.receive(leader, reply(from, to, state, name, false));
        require!(solo.out.is_empty() && asks(&mut solo), "the reply of {state:?} disk {from} to disk {to} counts");
    }
    let may_be_removed = (leader, term) == (5, 1);
    for must_stop in [!is_ours && !may_be_removed, false] {
        solo.receive(leader, reply(9, 0, Normal, name, false));
        let stops = solo.has_emitted(&Output::OtherCluster { leader: id(leader) });
        same!("the member stops if {leader} names it {name} in term {term}", stops, must_stop);
    }
    same!("a leader with the name {name} is asked again", asks(&mut solo), !is_ours);

    let last = solo.last();
    let removal = Entry { payload: Payload::Config(voters(0..2)), ..entry(last + 1, 4) };
    solo.receive(2, message(2, 4, append((last, last.min(1)), vec![removal], 0)));
    solo.hear(2, heartbeat(0));
    same!("the reply to a leader that removes itself", solo.sent(2).pop(), Some(answer(1, last + 1, last + 1)));
    Ok(())
}

/// A member that a leader does not list follows it if its log is empty, and starts over if no commit has counted on it.
pub(super) fn unlisted_member(rng: &mut Rng) -> Outcome {
    let (entries, is_listed_here) = (rng.below(3), rng.chance(1, 2));
    let (mut log, committed) = (log(voters(0..3), 0, entries), rng.below(entries + 1));
    (log.hard_state.term, log.hard_state.commit) = (Term(2), LogIndex(committed));
    log.config.voters.extend((!is_listed_here).then_some((id(0), UNKNOWN_INCARNATION)));
    let mut solo = Solo::start(settings(rng), log);
    solo.receive(1, message(9, 3, heartbeat(0)));
    solo.receive(1, reply(9, 0, Normal, UNKNOWN_INCARNATION, false));
    let found = [Output::StartOver, Output::OtherCluster { leader: id(1) }].map(|it| solo.out.contains(&it));
    let was_counted = is_listed_here && committed > 0;
    let expected = [entries > 0 && !was_counted, was_counted];
    same!("starting over, and stopping, with {committed} of {entries} entries committed", found, expected);
    Ok(())
}

/// A member does not answer the query of a Normal member that it has removed, even before the removal is committed.
pub(super) fn removed_member(rng: &mut Rng) -> Outcome {
    let (is_removed, is_normal) = (rng.chance(1, 2), rng.chance(2, 3));
    let mut solo = Solo::start(settings(rng), log(voters(0..3), 0, 1));
    let change = Entry { payload: Payload::Config(voters(0..if is_removed { 2 } else { 3 })), ..entry(2, 4) };
    solo.receive(1, message(1, 4, append((1, 1), vec![change], rng.below(3))));
    solo.receive(2, Message { is_normal, ..message(2, 1, Body::BootstrapQuery) });
    let is_answered = solo.sent(2).iter().any(|body| matches!(body, Body::BootstrapReply { .. }));
    same!(
        "answering a member that is removed: {is_removed}, Normal: {is_normal}",
        is_answered,
        !(is_removed && is_normal)
    );
    Ok(())
}

/// A candidate counts and names a restored member that starts late, once that member has shown that it belongs.
pub(super) fn late_member(rng: &mut Rng) -> Outcome {
    let [has_entries, is_late_too, is_peer, knows_us] = [(); 4].map(|()| rng.chance(1, 2));
    let mut log = log(voters(0..2), 1, 1 + u64::from(has_entries));
    log.config.voters.extend(is_late_too.then_some(0).into_iter().chain([2]).map(|it| (id(it), placeholder(BACKUP))));
    let mut solo = Solo::start(settings(rng), log);
    for (from, to, is_bootstrap_peer) in [(1, disk(1), true), (2, disk(2), !has_entries), (2, FOREIGN, false)] {
        solo.receive(from, Message { incarnation: to, ..message(from, 1, Body::BootstrapQuery) });
        let expected = Body::BootstrapReply { to, recovery_state: Normal, is_bootstrap_peer };
        same!("the reply to {from:?}", solo.sent(from), [expected]);
    }
    solo.wake();
    let campaigns = has_entries || !is_late_too;
    let query = |to| Output::Send { to: id(to), message: message(0, 1, Body::BootstrapQuery) };
    same!("the queried members", [0, 1, 2].map(|to| solo.out.contains(&query(to))), [false, false, campaigns]);
    let flaw = one_of(rng, &[(FOREIGN, 0, Normal), (disk(2), 8, Normal), (disk(2), 0, Bootstrapping)]);
    let is_valid = rng.chance(2, 3);
    let (incarnation, to, state) = if is_valid { (disk(2), 0, Normal) } else { flaw };
    let reply = reply(2, to, state, if knows_us { disk(0) } else { disk(8) }, is_peer);
    let pre_vote = message(2, 1, Body::PreVoteReply { campaign: Term(2), granted: true });
    for message in [reply.clone(), pre_vote, message(2, 2, Body::VoteReply { to: disk(0), granted: true })] {
        solo.receive(2, Message { incarnation, ..message });
    }
    let found = [solo.role() == Role::Leader, solo.status().config == voters(0..3)];
    same!("leading, and naming all, after {reply}", found, [campaigns && is_valid && (is_peer || knows_us); 2]);
    Ok(())
}

/// Starts the first of three initial members on an empty disk.
fn start_empty(rng: &mut Rng, term: Term) -> Solo {
    let mut log = log(voters([0]), 0, 0);
    log.hard_state.term = term;
    log.config.voters.extend([1, 2].map(|it| (id(it), UNKNOWN_INCARNATION)));
    log.identity.recovery_state = Bootstrapping;
    Solo::start(settings(rng), log)
}

/// Returns the reply of an empty member to a query of disk `to`.
fn agreement(from: usize, to: usize) -> Message {
    reply(from, to, Bootstrapping, UNKNOWN_INCARNATION, false)
}

/// An empty member that hears a leader, but gets no answers, gives up its bootstrap after ten election timeouts.
pub(super) fn left_behind(rng: &mut Rng) -> Outcome {
    let mut solo = start_empty(rng, Term(0));
    for timeouts in 0..=10_u32 {
        solo.now = Instant(0) + timeouts * TIMEOUT;
        solo.receive(1, message(1, 1, heartbeat(0)));
        let expected = if timeouts < 10 { Bootstrapping } else { Recovering };
        same!("the state after {timeouts} election timeouts", solo.status().recovery_state, expected);
    }
    Ok(())
}

/// A member that has started with a majority answers the missing member only after an election, because another member's majority
/// may still need that member.
pub(super) fn missing_member(rng: &mut Rng) -> Outcome {
    let mut solo = start_empty(rng, Term(0));
    solo.begin_with_majority();
    solo.receive(1, agreement(1, 0));
    solo.now = solo.now + 3 * TIMEOUT;
    solo.receive(1, agreement(1, 0));
    same!("the state after the wait for the missing member", solo.status().recovery_state, Normal);
    let is_answered = |solo: &mut Solo| {
        solo.receive(2, Message { is_normal: false, ..message(2, 0, Body::BootstrapQuery) });
        solo.sent(2).iter().any(|it| matches!(it, Body::BootstrapReply { .. }))
    };
    require!(!is_answered(&mut solo), "the missing member gets an answer before the first election");
    solo.receive(1, message(1, 1, heartbeat(0)));
    require!(is_answered(&mut solo), "the missing member gets no answer after the first election");
    Ok(())
}

/// An empty member asks again if a peer's disk changes. It is silent while it writes its decision, and campaigns early.
pub(super) fn new_cluster(rng: &mut Rng) -> Outcome {
    let mut solo = start_empty(rng, Term(1));
    let latest = one_of(rng, &[1, 9]);
    solo.receive(1, agreement(1, 0));
    // None of these inputs shows whether the cluster exists.
    solo.receive(2, agreement(2, 8));
    solo.receive(5, reply(5, 0, Normal, FOREIGN, false));
    solo.receive(5, message(5, u64::MAX, heartbeat(0)));
    (0..3).for_each(|from| solo.step(Input::PeerConnected { from: id(from) }));
    solo.step(Input::Install { index: LogIndex(5), term: Term(1), config: voters(0..3), generation: Generation(1) });
    same!("the members that have not answered", (solo.missing_initial_members(), solo.last()), (vec![id(2)], 0));
    solo.out.clear();
    solo.receive(1, message(latest, 0, Body::BootstrapQuery));
    solo.wake();
    let found = [solo.sent(1).contains(&Body::BootstrapQuery), solo.now == Instant(0)];
    same!("disk {latest} is asked again, and at once", found, [latest != 1; 2]);
    solo.slow_disk = true;
    solo.receive(1, agreement(latest, 0));
    solo.receive(2, agreement(2, 0));
    solo.now = solo.now + 3 * TIMEOUT;
    solo.out.clear();
    solo.hear(2, Body::BootstrapQuery);
    solo.receive(2, reply(2, 0, Normal, FOREIGN, false));
    solo.step(Input::PeerConnected { from: id(5) });
    require!(solo.out.is_empty() && solo.deadline() == Instant::FAR, "{:?} precedes the decision", solo.out);
    solo.sync();
    same!("the incarnation of the first member", solo.status().config.voters[&id(1)], disk(latest));
    let deadline = solo.deadline();
    suspect_unless!((solo.now..solo.now + TIMEOUT).contains(&deadline), "the first election is at {deadline:?}");
    Ok(())
}
