//! Linearizable reads: after a restart, and through followers.

use quorate_core::entry::{Entry, HardState, Payload, Recovered, RecoveryState};
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Input, Output, Request, Response};
use quorate_core::{BootId, Incarnation, LogIndex, NodeId, Term};

use crate::support::{APPLIES, Cluster, SECOND, config, recovered};

const ONLY: NodeId = NodeId(1);

/// (etcd#3879: old values were read while the log was still replayed.)
#[test]
fn after_a_restart_reads_wait_until_the_log_is_applied() {
    let voters = [(ONLY, Incarnation(1))].into();
    let entries = (1..=3).map(|index| Entry { term: Term(1), index: LogIndex(index), payload: Payload::Empty });
    let log = Recovered {
        hard_state: HardState { term: Term(1), vote: Some(ONLY), commit: LogIndex(3) },
        entries: entries.collect(),
        ..recovered(ONLY, Incarnation(1), voters, RecoveryState::Normal)
    };
    let mut cluster = Cluster::default();
    cluster.start_replica(config(1), log);
    cluster[ONLY].holds = APPLIES;
    cluster.run(5 * SECOND);
    assert_eq!(cluster.status(ONLY).commit, LogIndex(4), "the first entry of its term is committed too");
    let read = cluster.ask(ONLY, Request::ReadIndex);
    for index in (1..=4).map(LogIndex) {
        assert_eq!(cluster.answer(read), None, "{index} is not applied");
        let entries = vec![cluster[ONLY].replica.raft().entry(index).expect("it is in the log").clone()];
        cluster[ONLY].held = vec![Output::Apply { entries }];
        cluster.release(ONLY);
    }
    assert_eq!(cluster.answer(read), Some(&Ok(Response::Readable)));
}

/// What a leader of so many members sends when a follower of this term and incarnation asks for a read index.
fn answer_to(members: u64, change: impl Fn(&mut Term, &mut Incarnation)) -> PeerMessage {
    let mut cluster = Cluster::with(members, config).elected();
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let raft = cluster[follower].replica.raft();
    let (mut term, mut incarnation) = (raft.status().term, raft.identity().incarnation);
    change(&mut term, &mut incarnation);
    cluster.messages.clear();
    let message = PeerMessage::FollowersReadIndex { read: 1, boot_id: BootId(9), term, incarnation };
    cluster.step(leader, Input::Receive { from: follower, message });
    cluster.messages.pop_front().expect("an answer, or a question to the others").2
}

#[test]
fn a_leader_needs_no_heartbeat_if_it_and_the_follower_that_asks_are_a_quorum() {
    let is_answered = |message| matches!(message, PeerMessage::ReadIndexReply { read: 1, index: Some(_), .. });
    assert!(is_answered(answer_to(3, |_, _| {})));
    assert!(!is_answered(answer_to(5, |_, _| {})), "two of five");
    assert!(!is_answered(answer_to(3, |term, _| term.0 += 1)), "there may be another leader");
    assert!(!is_answered(answer_to(3, |_, incarnation| incarnation.0 += 4)), "it may have forgotten a vote");
}
