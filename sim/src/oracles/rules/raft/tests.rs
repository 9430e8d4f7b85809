use quorate_core::entry::RecoveryState;
use quorate_core::raft::{Body, Message};
use quorate_core::{FeatureLevel, Incarnation, NodeId, Term, WriteId};

use super::*;
use crate::components::in_memory::fixtures::recovered;

fn first_of_three() -> (Raft, RaftRules) {
    let settings = Config {
        append_bytes_max: 1000,
        inflight_messages_max: 4,
        inflight_bytes_max: 4000,
        catchup_entries: 100,
        catchup_bytes: 10_000,
        feature_level_max: FeatureLevel(0),
        ..Config::new(1)
    };
    let voters = (1..=3).map(|id| (NodeId(id), Incarnation(id))).collect();
    let recovered = recovered(NodeId(1), Incarnation(1), voters, RecoveryState::Normal);
    let raft = Raft::new(settings.clone(), recovered, LogIndex(0), Instant(0));
    let rules = RaftRules::new(&raft, settings, LogIndex(0));
    (raft, rules)
}

#[test]
fn an_election_and_a_read_pass_but_not_if_a_step_loses_its_outputs() {
    let from_second = |term, body| Input::Receive {
        from: NodeId(2),
        message: Message { term: Term(term), incarnation: Incarnation(2), is_normal: true, body },
    };
    let first = LogIndex(1);
    let inputs = [
        Input::Wake,
        Input::Wake,
        from_second(0, Body::PreVoteReply { campaign: Term(1), granted: true }),
        Input::Persisted { write: WriteId(1) },
        from_second(1, Body::VoteReply { to: Incarnation(1), granted: true }),
        Input::Persisted { write: WriteId(2) },
        from_second(1, Body::Accepted { matched: first }),
        Input::ReadIndex { read: 7 },
        from_second(1, Body::HeartbeatReply { round: 2, received: first, matched: first, level: FeatureLevel(0) }),
        Input::Wake,
        from_second(0, Body::Heartbeat { round: 1, commit: first }),
        Input::Transfer { to: Some(NodeId(2)) },
    ];
    let ((mut raft, mut rules), mut now) = (first_of_three(), Instant(0));
    for input in inputs {
        now = if input == Input::Wake { raft.deadline() } else { now };
        let mut outputs = Vec::new();
        rules.begin(now, &raft, &input, Context::default());
        raft.step(now, input, &mut outputs);
        assert_eq!(rules.clone().finish(&raft, &[], |_| Ok(())).is_ok(), outputs.is_empty(), "without {outputs:?}");
        rules.finish(&raft, &outputs, |_| Ok(())).unwrap();
        rules.try_rare_inputs(now, &raft).unwrap();
    }
    assert_eq!((raft.status().role, raft.status().commit), (Role::Leader, first));
}
