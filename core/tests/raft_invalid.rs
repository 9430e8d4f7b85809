//! Well-formed messages that contradict Raft's guarantees. A member ignores them.

use quorate_core::entry::{Entry, Payload, RecoveryState};
use quorate_core::raft::{Body, Input, Message, Output, Raft};
use quorate_core::{Incarnation, Instant, LogIndex, NodeId, Term};

use crate::support::{config, recovered};

fn receive(raft: &mut Raft, from: u64, body: Body) -> Vec<Output> {
    let message = Message { term: Term(2), incarnation: Incarnation(from), is_normal: true, body };
    let mut out = Vec::new();
    raft.step(Instant(0), Input::Receive { from: NodeId(from), message }, &mut out);
    out
}

/// Returns a request to append and commit the first entry of the log, which has the given term.
fn first_entry(term: u64) -> Body {
    let entries = vec![Entry { term: Term(term), index: LogIndex(1), payload: Payload::Empty }];
    Body::Append { prev_index: LogIndex(0), prev_term: Term(0), entries, commit: LogIndex(1) }
}

/// Returns member 1, which follows member 2 in term 2 and has committed one entry of term 1.
fn follower() -> Raft {
    let voters = (1..=3).map(|id| (NodeId(id), Incarnation(id))).collect();
    let log = recovered(NodeId(1), Incarnation(1), voters, RecoveryState::Normal);
    let mut raft = Raft::new(config(1).raft, log, LogIndex(0), Instant(0));
    receive(&mut raft, 2, first_entry(1));
    assert_eq!(raft.status().commit, LogIndex(1));
    raft
}

#[test]
fn a_second_leader_of_the_same_term_is_ignored() {
    let mut raft = follower();
    assert_eq!(receive(&mut raft, 3, Body::Heartbeat { round: 1, commit: LogIndex(0) }), []);
    assert_eq!(receive(&mut raft, 3, first_entry(1)), []);
    assert_eq!(raft.status().leader, Some(NodeId(2)));
}

#[test]
fn an_append_that_conflicts_with_a_committed_entry_is_ignored() {
    let mut raft = follower();
    assert_eq!(receive(&mut raft, 2, first_entry(2)), []);
    let after = Body::Append { prev_index: LogIndex(1), prev_term: Term(2), entries: vec![], commit: LogIndex(1) };
    assert_eq!(receive(&mut raft, 2, after), []);
    assert_eq!(raft.entry(LogIndex(1)).map(|entry| entry.term), Some(Term(1)));
}
