//! Members that follow etcd's log, and their switch to a Quorate leader. The trial sends the etcd leader's messages.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::command::{Command, Origin};
use quorate_core::entry::{Entry, Payload, Recovered, RecoveryState};
use quorate_core::operation::{Operation, Provenance};
use quorate_core::raft::{Body, Message};
use quorate_core::replica::io::Request;
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::request::{Member, MemberChange};
use quorate_core::rng::Rng;
use quorate_core::store::{Members, StateHash};
use quorate_core::{ClusterId, FeatureLevel, Incarnation, Instant, LogIndex, NodeId, Revision, Term, v2};

use super::SECOND;
use super::events::SHORT_LOG;
use super::group::{APPLIES, Group, body, config, empty_log, id, proposal, put, record, v2_command};
use crate::components::{Outcome, below};
use crate::plan::addresses::CLUSTER;

/// The etcd leader, which is the last of five voters.
const ETCD: usize = 4;

fn derive(_: ClusterId, member: NodeId) -> Incarnation {
    Incarnation(member.0 << 8)
}

fn entry(index: u64, operation: impl Into<Operation>) -> Entry {
    let index = LogIndex(index);
    Entry { term: Term(1), index, payload: Payload::Command(proposal(Provenance::Followed(index), operation)) }
}

fn add_learner(member: usize) -> Command {
    let member = Member { is_learner: true, ..record(member) };
    Command::Members(MemberChange::Add { member, learners_max: 9, strict: false })
}

fn converted_log(member: usize) -> Recovered {
    let names: Vec<_> = (0..=ETCD).map(|it| derive(CLUSTER, id(it))).collect();
    empty_log(member, &names, RecoveryState::Normal)
}

/// A member follows etcd unless its data rules that out. It campaigns only with its state and a recent configuration.
pub(super) fn start(rng: &mut Rng) -> Outcome {
    let (mut log, mut hash, mut level) = (converted_log(0), StateHash::NotStarted, FeatureLevel(0));
    let (changes, commit): (Vec<u64>, _) = ((1..=3).filter(|_| rng.chance(1, 3)).collect(), rng.below(4));
    log.entries = (1..=3).map(|it| entry(it, if changes.contains(&it) { add_learner(5) } else { put(1) })).collect();
    log.hard_state.commit = LogIndex(commit);
    let (obstacle, is_lost, is_transfer) = (rng.below(14), rng.chance(1, 3), rng.chance(1, 2));
    let origin = Origin { member: id(1), incarnation: Incarnation(1), sequence: 1 };
    let native = Entry { payload: Payload::Command(proposal(Provenance::Quorate(origin), put(1))), ..entry(4, put(1)) };
    match obstacle {
        0 => log.identity.incarnation = Incarnation(1),
        1 => log.identity.recovery_state = RecoveryState::Recovering,
        2 => hash = 1_u64.into(),
        3 => level = v2::LEVEL,
        4 => log.entries.push(entry(4, v2_command())),
        5 => (log.entries[2].payload, log.hard_state.commit) = (Payload::Empty, LogIndex(3)),
        6 => log.entries.push(native),
        _ => {}
    }
    // The records have one more member than the log's configuration.
    let records = Arc::new(Members::new((0..=ETCD + 1).map(record), []));
    let replica = Replica::new(config(SECOND, rng), log, LogIndex(0), &[], records, Instant(0));
    let replica = replica.with_state(Revision(1), Vec::new(), level);
    let mut replica = if is_lost { replica.without_state() } else { replica };
    replica.start_following(hash, derive);
    let follows = obstacle > 6 || (obstacle == 6 && !is_lost);
    same!("the member follows etcd with obstacle {obstacle}", replica.follows_etcd(), follows);
    if follows {
        let mut group = Group::default();
        group.add(replica);
        group.nodes[0].holds = APPLIES;
        // etcd appends a change only after the previous one is committed.
        let commit = changes.windows(2).map(|pair| pair[0]).fold(commit, u64::max);
        let is_recent = changes.iter().all(|it| *it > commit);
        let result = group.call(0, |replica, out| replica.try_switch(Instant(0), is_transfer, out));
        same!("a switch with changes at {changes:?}", (result, group.status(0).commit.0), (is_recent, commit));
        let votes = group.count(0, |it| matches!(body(it), Some(Body::Vote { .. })));
        let pre_votes = group.count(0, |it| matches!(body(it), Some(Body::PreVote { .. })));
        let asked = if is_recent && !is_lost { ETCD + 1 } else { 0 };
        same!("the requests for votes", (votes, pre_votes), if is_transfer { (asked, 0) } else { (0, asked) });
    }
    Ok(())
}

/// A put goes to etcd at most once. After the switch it goes to the new leader, unless a snapshot may hide its result.
pub(super) fn switch(rng: &mut Rng) -> Outcome {
    let (mut group, mut puts, laggard) = (Group::default(), Vec::new(), 3);
    let founders = Command::Members(MemberChange::Bootstrap((0..=ETCD).map(record).collect()));
    for member in 0..ETCD {
        let mut config = config(SECOND, rng);
        config.raft.catchup_bytes = SHORT_LOG;
        let mut replica = Replica::new(config, converted_log(member), LogIndex(0), &[], Arc::default(), group.now);
        replica.start_following(StateHash::NotStarted, derive);
        group.add(replica);
        let entries = vec![entry(1, founders.clone()), entry(2, add_learner(5))];
        let body = Body::Append { prev_index: LogIndex(0), prev_term: Term(0), entries, commit: LogIndex(2) };
        let append = Message { term: Term(1), incarnation: derive(CLUSTER, id(ETCD)), is_normal: true, body };
        group.receive(member, ETCD, PeerMessage::Raft(append));
        same!("the learners after etcd has added one", group.status(member).config.learners.len(), 1);

        let count = below(rng, 3);
        puts.extend((0..count).map(|_| (group.request(member, Request::Command(put(1).into())), member != laggard)));
        let replica = &mut group.nodes[member].replica;
        let taken = replica.take_proposals_for_etcd();
        let bytes = taken.iter().map(|it| it.len() as u64).sum();
        same!("the proposals for etcd and their memory", (taken.len(), replica.memory_for_clients().0), (count, bytes));
        replica.stream_opened(id(ETCD));
        same!("the repeated proposals for etcd", replica.take_proposals_for_etcd().len(), 0);
        puts.push((group.request(member, Request::Command(put(1).into())), true));
    }
    group.nodes.iter_mut().for_each(|node| node.holds = APPLIES);
    group.nodes[laggard].is_isolated = true;
    group.call(0, |replica, out| replica.try_switch(Instant(0), true, out));
    group.run(Duration::ZERO);
    same!("the commit index before the switch is applied", group.status(0).commit, LogIndex(3));
    group.nodes[1].replica.take_proposals_for_etcd();
    let first = below(rng, 3);
    (0..3).for_each(|it| group.resume((first + it) % 3));
    group.resume(laggard);
    group.send_snapshot(laggard)?;
    group.run(SECOND);
    for (request, succeeds) in puts {
        same!("put {request} succeeds", group.answer(request).map(|it| it.is_ok()), succeeds.then_some(true));
    }
    let follows = |replica: &Replica| replica.follows_etcd() || replica.raft().has_etcds_config();
    same!("a member that still follows etcd", group.nodes.iter().position(|it| follows(&it.replica)), None);
    same!("the leader's memory", group.nodes[0].replica.memory_for_clients(), (0, 0));
    Ok(())
}
