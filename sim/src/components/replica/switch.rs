//! Members that follow etcd's log, and their switch to a Quorate leader. The test sends the etcd leader's messages.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::command::{Command, Origin};
use quorate_core::entry::{Entry, Payload, Recovered, RecoveryState};
use quorate_core::error::Error;
use quorate_core::operation::{Operation, Provenance};
use quorate_core::raft::Role::{Candidate, Follower, PreCandidate};
use quorate_core::raft::{Body, Message};
use quorate_core::replica::{PeerMessage, Replica};
use quorate_core::request::{Member, MemberChange};
use quorate_core::rng::Rng;
use quorate_core::store::{Members, StateHash};
use quorate_core::{
    BootId, ClusterId, FeatureLevel, Incarnation, Instant, LogIndex, NodeId, RequestId, Revision, Term, v2,
};

use super::steps::{ONE, SHORT_LOG, THREE, TWO, config, proposal, put, v2_command};
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{SECOND, command, record, recovered};
use crate::components::in_memory::replica::{APPLIES, Cluster, body};
use crate::plan::draw::one_of;

/// The etcd leader, which is the last of five voters.
const ETCD: NodeId = NodeId(5);
const LEARNER: NodeId = NodeId(6);

/// A sign in a member's data that its cluster has already switched.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Evidence {
    OwnIncarnation,
    LostDisk,
    StateHash,
    FeatureLevel,
    V2Command,
    CommittedEmptyEntry,
    /// The last entry is a proposal of a Quorate member. It counts only on a member that has lost its state.
    NativeProposal,
}

const EVIDENCE: [Evidence; 7] = [
    Evidence::OwnIncarnation,
    Evidence::LostDisk,
    Evidence::StateHash,
    Evidence::FeatureLevel,
    Evidence::V2Command,
    Evidence::CommittedEmptyEntry,
    Evidence::NativeProposal,
];

fn derive(_: ClusterId, member: NodeId) -> Incarnation {
    Incarnation(member.0 << 8)
}

fn name(member: NodeId) -> Incarnation {
    derive(ClusterId(1), member)
}

fn entry(index: u64, operation: impl Into<Operation>) -> Entry {
    let index = LogIndex(index);
    Entry { term: Term(1), index, payload: Payload::Command(proposal(Provenance::Followed(index), operation)) }
}

fn add_learner() -> Command {
    let member = Member { is_learner: true, ..record(LEARNER.0) };
    Command::Members(MemberChange::Add { member, learners_max: 9, strict: false })
}

fn converted_log(member: NodeId) -> Recovered {
    let voters = (1..=ETCD.0).map(NodeId).map(|it| (it, name(it))).collect();
    recovered(member, name(member), voters, RecoveryState::Normal)
}

fn start_following(cluster: &mut Cluster, log: Recovered, rng: &mut Rng) {
    let (member, mut config) = (log.identity.member, config(SECOND, rng));
    config.raft.catchup_bytes = SHORT_LOG;
    cluster.start_replica(config, log);
    cluster[member].replica.start_following(StateHash::NotStarted, derive);
}

fn message(incarnation: Incarnation, term: u64, body: Body) -> PeerMessage {
    PeerMessage::Raft(Message { term: Term(term), incarnation, is_normal: true, body })
}

/// Asks [`ONE`] to campaign, and returns whether it accepts the request.
fn try_switch(cluster: &mut Cluster, is_transfer: bool) -> bool {
    let now = cluster.now;
    let is_accepted = cluster.call(ONE, |process, out| process.replica.try_switch(now, is_transfer, out));
    cluster.deliver();
    is_accepted
}

/// A member follows etcd unless its data rules that out. It campaigns only with its state and a recent configuration.
pub(super) fn start(rng: &mut Rng) -> Outcome {
    let (mut log, mut hash, mut level) = (converted_log(ONE), StateHash::NotStarted, FeatureLevel(0));
    let (changes, commit): (Vec<u64>, _) = ((1..=3).filter(|_| rng.chance(1, 3)).collect(), rng.below(4));
    log.entries = (1..=3).map(|it| entry(it, if changes.contains(&it) { add_learner() } else { put(1) })).collect();
    log.hard_state.commit = LogIndex(commit);
    let (evidence, is_lost) = (rng.chance(1, 2).then(|| one_of(rng, &EVIDENCE)), rng.chance(1, 3));
    match evidence {
        Some(Evidence::OwnIncarnation) => log.identity.incarnation = Incarnation(1),
        Some(Evidence::LostDisk) => log.identity.recovery_state = RecoveryState::Recovering,
        Some(Evidence::StateHash) => hash = 1_u64.into(),
        Some(Evidence::FeatureLevel) => level = v2::LEVEL,
        Some(Evidence::V2Command) => log.entries.push(entry(4, v2_command())),
        Some(Evidence::CommittedEmptyEntry) => {
            (log.entries[2].payload, log.hard_state.commit) = (Payload::Empty, LogIndex(3));
        }
        Some(Evidence::NativeProposal) => {
            let origin = Provenance::Quorate(Origin { member: TWO, boot_id: BootId(1), sequence: 1 });
            log.entries.push(Entry { payload: Payload::Command(proposal(origin, put(1))), ..entry(4, put(1)) });
        }
        None => {}
    }
    // The records have one more member than the log's configuration.
    let records = Arc::new(Members::new((1..=LEARNER.0).map(record), []));
    let replica = Replica::new(config(SECOND, rng), log.clone(), LogIndex(0), &[], records, Instant(0));
    let replica = replica.with_state(Revision(1), Vec::new(), level, Default::default());
    let mut replica = if is_lost { replica.without_state() } else { replica };
    replica.start_following(hash, derive);
    let follows = evidence.is_none_or(|it| it == Evidence::NativeProposal && !is_lost);
    same!("the member follows etcd despite {evidence:?}", replica.follows_etcd(), follows);
    if !follows {
        return Ok(());
    }

    let (mut cluster, is_transfer) = (Cluster::default(), rng.chance(1, 2));
    cluster.start_replica(replica.config().clone(), log);
    cluster[ONE].replica = replica;
    cluster[ONE].holds = APPLIES;
    // etcd appends a change only after the previous one is committed.
    let commit = changes.windows(2).map(|pair| pair[0]).fold(commit, u64::max);
    let is_recent = changes.iter().all(|it| *it > commit);
    same!("a switch with changes at {changes:?}", try_switch(&mut cluster, is_transfer), is_recent);
    same!("the commit index with changes at {changes:?}", cluster.status(ONE).commit.0, commit);
    let votes = cluster[ONE].count(|it| matches!(body(it), Some(Body::Vote { .. })));
    let pre_votes = cluster[ONE].count(|it| matches!(body(it), Some(Body::PreVote { .. })));
    let asked = if is_recent && !is_lost { 5 } else { 0 };
    same!("the requests for votes", (votes, pre_votes), if is_transfer { (asked, 0) } else { (0, asked) });
    Ok(())
}

/// A member that follows etcd accepts any etcd of its cluster as its leader. It campaigns on request, if it may lead.
pub(super) fn campaign(rng: &mut Rng) -> Outcome {
    let [is_learner, is_rolled_back, is_transfer] = [(); 3].map(|()| rng.chance(1, 3));
    let (mut cluster, mut log) = (Cluster::default(), converted_log(ONE));
    (log.start_index, log.start_term, log.hard_state.term) = (LogIndex(2), Term(1), Term(1));
    if is_learner {
        log.config.learners.extend(log.config.voters.remove_entry(&ONE));
    }
    start_following(&mut cluster, log, rng);
    cluster.run(2 * SECOND);
    same!("the role without a request", cluster.status(ONE).role, Follower);

    let unlisted = NodeId(7);
    let heartbeat = Body::Heartbeat { round: 1, commit: LogIndex(2 + u64::from(is_rolled_back)) };
    cluster.receive(ONE, unlisted, message(Incarnation(9), 1, heartbeat.clone()));
    same!("the leader after a heartbeat of another cluster", cluster.status(ONE).leader, None);
    cluster.receive(ONE, unlisted, message(name(unlisted), 1, heartbeat));
    same!("the leader after a heartbeat of a new etcd", cluster.status(ONE).leader, Some(unlisted));

    try_switch(&mut cluster, is_transfer);
    let (may_lead, role) = (!is_learner && !is_rolled_back, if is_transfer { Candidate } else { PreCandidate });
    same!("the role after a request", cluster.status(ONE).role, if may_lead { role } else { Follower });
    if rng.chance(1, 2) {
        let request = Body::Vote { last_index: LogIndex(3), last_term: Term(1), transfer: false };
        cluster.receive(ONE, TWO, message(name(TWO), 7, request));
        same!(
            "the member has given up its leader, and votes",
            cluster[ONE].replica.raft().vote() == Some(TWO),
            may_lead
        );
    }
    cluster.run(2 * SECOND);
    same!("the role after a failed campaign", cluster.status(ONE).role, Follower);
    Ok(())
}

/// A put goes to etcd at most once. After the switch it goes to the new leader, unless a snapshot may hide its result.
pub(super) fn switch(rng: &mut Rng) -> Outcome {
    let (mut cluster, laggard) = (Cluster::default(), NodeId(4));
    let (mut answered, mut hidden) = (Vec::new(), Vec::new());
    for member in [ONE, TWO, THREE, laggard] {
        join_etcd(&mut cluster, member, rng)?;
        let sent_to_etcd = propose_to_etcd(&mut cluster, member, rng)?;
        if member == laggard { &mut hidden } else { &mut answered }.extend(sent_to_etcd);
        answered.push(cluster.request(member, command(put(1))));
        cluster[member].holds = APPLIES;
    }
    cluster.cut_off.insert(laggard);
    try_switch(&mut cluster, true);
    cluster.run(Duration::ZERO);
    same!("the commit index before the switch is applied", cluster.status(ONE).commit, LogIndex(3));
    cluster[TWO].replica.take_proposals_for_etcd();
    for member in one_of(rng, &[[ONE, TWO, THREE], [TWO, THREE, ONE], [THREE, ONE, TWO]]) {
        cluster.resume(member);
    }
    cluster.resume(laggard);
    cluster.send_snapshot(laggard)?;
    cluster.run(SECOND);

    for put in answered {
        same!("put {put} after the switch", cluster.outcome(put), Some(Ok(())));
    }
    for put in hidden {
        same!("put {put}, which etcd may have committed", cluster.outcome(put), Some(Err(Error::Timeout)));
    }
    for (id, member) in &cluster.members {
        require!(
            !member.replica.follows_etcd() && !member.replica.raft().has_etcds_config(),
            "{id} still follows etcd"
        );
    }
    same!("the leader's memory", cluster[ONE].replica.memory_for_clients(), (0, 0));
    Ok(())
}

/// Starts a member, and lets etcd commit the initial members and a learner on it.
fn join_etcd(cluster: &mut Cluster, member: NodeId, rng: &mut Rng) -> Outcome {
    start_following(cluster, converted_log(member), rng);
    let founders = Command::Members(MemberChange::Bootstrap((1..=ETCD.0).map(record).collect()));
    let entries = vec![entry(1, founders), entry(2, add_learner())];
    let append = Body::Append { prev_index: LogIndex(0), prev_term: Term(0), entries, commit: LogIndex(2) };
    cluster.receive(member, ETCD, message(name(ETCD), 1, append));
    same!("the learners after etcd has added one", cluster.status(member).config.learners.len(), 1);
    Ok(())
}

/// Submits up to two puts, which etcd drops. The member does not repeat them when its stream to etcd reopens.
fn propose_to_etcd(cluster: &mut Cluster, member: NodeId, rng: &mut Rng) -> Outcome<Vec<RequestId>> {
    let puts: Vec<_> = (0..rng.below(3)).map(|_| cluster.request(member, command(put(1)))).collect();
    let replica = &mut cluster[member].replica;
    let taken = replica.take_proposals_for_etcd();
    same!("the proposals for etcd", taken.len(), puts.len());
    same!("their memory", replica.memory_for_clients().0, taken.iter().map(|it| it.len() as u64).sum::<u64>());
    replica.stream_opened(ETCD);
    same!("the repeated proposals for etcd", replica.take_proposals_for_etcd().len(), 0);
    Ok(puts)
}
