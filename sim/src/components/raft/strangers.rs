//! How a member finds out whether an unknown disk belongs to its cluster.

use quorate_core::entry::RecoveryState::{self, Bootstrapping, Normal, Recovering};
use quorate_core::entry::{Entry, Payload};
use quorate_core::raft::restored::placeholder;
use quorate_core::raft::{Body, Input, Message, Output, Role, UNKNOWN_INCARNATION};
use quorate_core::rng::Rng;
use quorate_core::{Generation, Incarnation, Instant, LogIndex, Term};

use super::solo::{
    BACKUP, BEATS, Solo, TIMEOUT, answer, append, disk, entry, heartbeat, log, message, settings, voters,
};
use crate::components::Outcome;
use crate::components::replica::group::id;
use crate::plan::workload::caller::one_of;

/// An incarnation that does not fit the placeholder of [`BACKUP`].
const FOREIGN: Incarnation = Incarnation(1 << 50);

/// Returns the reply to a query of disk `to`. Its term carries the sender's name for the asker.
fn reply(from: usize, to: usize, recovery_state: RecoveryState, name: Incarnation, is_bootstrap_peer: bool) -> Message {
    let body = Body::BootstrapReply { to: disk(to), recovery_state, is_bootstrap_peer };
    Message { is_normal: recovery_state == Normal, ..message(from, name.0 >> 2, body) }
}

/// Starts one of `size` initial members, which has this name for the others. It is restored unless the name is unknown.
fn bootstrap(size: usize, name: Incarnation, rng: &mut Rng) -> Solo {
    let start = u64::from(name != UNKNOWN_INCARNATION);
    let mut log = log(voters([0]), start, start);
    log.config.voters.extend((1..size).map(|it| (id(it), name)));
    log.identity.recovery_state = Bootstrapping;
    Solo::start(settings(rng), log)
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
        // The oldest builds send their term instead of a name.
        (Incarnation((1 << 34) - 1), true),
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

/// A candidate counts and names a restored member that starts late, once that member has shown that it belongs.
pub(super) fn late_member(rng: &mut Rng) -> Outcome {
    let [has_entries, is_late_too, is_peer, knows_us] = [(); 4].map(|()| rng.chance(1, 2));
    let mut log = log(voters(0..2), 1, 1 + u64::from(has_entries));
    log.config.voters.extend(is_late_too.then_some(0).into_iter().chain([2]).map(|it| (id(it), placeholder(BACKUP))));
    let mut solo = Solo::start(settings(rng), log);
    for (from, to, is_bootstrap_peer) in [(1, disk(1), true), (2, disk(2), !has_entries), (2, FOREIGN, false)] {
        solo.receive(from, Message { incarnation: to, ..message(from, 1, Body::BootstrapQuery) });
        let expected = Body::BootstrapReply { to, recovery_state: Normal, is_bootstrap_peer };
        same!("the reply to member {from}", solo.sent(from), [expected]);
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
    let found = [solo.role() == Role::Leader, solo.raft.status().config == voters(0..3)];
    same!("leading, and naming all, after {reply}", found, [campaigns && is_valid && (is_peer || knows_us); 2]);
    Ok(())
}

/// An empty member asks again if a peer's disk changes. It is silent while it writes its decision, and campaigns early.
pub(super) fn new_cluster(rng: &mut Rng) -> Outcome {
    let (mut solo, latest) = (bootstrap(3, UNKNOWN_INCARNATION, rng), one_of(rng, &[1, 9]));
    let agreement = |from, to| reply(from, to, Bootstrapping, UNKNOWN_INCARNATION, false);
    solo.receive(1, agreement(1, 0));
    // None of these inputs shows whether the cluster exists.
    solo.receive(2, agreement(2, 8));
    solo.receive(5, reply(5, 0, Normal, FOREIGN, false));
    solo.receive(5, message(5, u64::MAX, heartbeat(0)));
    (0..3).for_each(|from| solo.step(Input::PeerConnected { from: id(from) }));
    solo.step(Input::Install { index: LogIndex(5), term: Term(1), config: voters(0..3), generation: Generation(1) });
    same!("the members that have not answered", (solo.raft.missing_initial_members(), solo.last()), (vec![id(2)], 0));
    solo.out.clear();
    solo.receive(1, message(latest, 0, Body::BootstrapQuery));
    solo.wake();
    let found = [solo.sent(1).contains(&Body::BootstrapQuery), solo.now == Instant(0)];
    same!("disk {latest} is asked again, and at once", found, [latest != 1; 2]);
    solo.is_disk_hung = true;
    solo.receive(1, agreement(latest, 0));
    solo.receive(2, agreement(2, 0));
    solo.now = solo.now + 3 * TIMEOUT;
    solo.out.clear();
    solo.hear(2, Body::BootstrapQuery);
    solo.receive(2, reply(2, 0, Normal, FOREIGN, false));
    solo.step(Input::PeerConnected { from: id(5) });
    require!(solo.out.is_empty() && solo.raft.deadline() == Instant::FAR, "{:?} precedes the decision", solo.out);
    solo.sync();
    same!("the name of member 1", solo.raft.status().config.voters[&id(1)], disk(latest));
    let deadline = solo.raft.deadline();
    require!((solo.now..solo.now + TIMEOUT).contains(&deadline), "the first election is at {deadline:?}");
    Ok(())
}

/// A restored member hears from one that has already started, while it waits for the last initial member.
pub(super) fn restored_cluster(rng: &mut Rng) -> Outcome {
    let (backup, delay) = (placeholder(BACKUP), one_of(rng, &[0, 3, 9]));
    let mut solo = bootstrap(5, backup, rng);
    (1..4).for_each(|from| solo.receive(from, reply(from, 0, Bootstrapping, backup, false)));
    (0..delay).for_each(|_| solo.wake());
    let name = one_of(rng, &[disk(0), backup, disk(8)]);
    let knows_earlier_disk = name == disk(8);
    let is_peer = !knows_earlier_disk && rng.chance(1, 2);
    solo.receive(3, reply(3, 0, Normal, name, is_peer));
    same!("an answer is withdrawn", solo.raft.missing_initial_members().contains(&id(3)), knows_earlier_disk);
    for _ in 0..if knows_earlier_disk { 2 * BEATS + 1 } else { 2 * BEATS - delay } {
        require!(solo.raft.waits_after_restore(), "a member with the name {name} starts at {:?}", solo.now);
        solo.wake();
    }
    let (status, own) = (solo.raft.status(), if name == backup && !is_peer { backup } else { disk(0) });
    same!("the state and the own name", (status.recovery_state, status.config.voters[&id(0)]), (Normal, own));

    // Earlier releases have placeholders of another form, and cannot admit a late member.
    let (mut solo, name) = (bootstrap(3, FOREIGN, rng), one_of(rng, &[FOREIGN, disk(8), UNKNOWN_INCARNATION]));
    solo.receive(1, reply(1, 0, Normal, name, false));
    let found = [solo.has_emitted(&Output::StartOver), solo.raft.deadline() == Instant::FAR];
    same!("a member with the name {name} starts over, and stops asking", found, [name == FOREIGN; 2]);
    Ok(())
}
