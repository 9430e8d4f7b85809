//! Writes while some members have no room.

use quorate_core::command::Command;
use quorate_core::entry::RecoveryState;
use quorate_core::error::Error;
use quorate_core::raft::Body;
use quorate_core::replica::io::Input;
use quorate_core::replica::space::{Measurement, Room};
use quorate_core::request::{
    Compare, CompareResult, CompareTarget, KeyRange, Member, MemberChange, PutRequest, RequestOp, TxnRequest,
};
use quorate_core::rng::Rng;
use quorate_core::{Incarnation, NodeId};

use super::steps::{ONE, THREE, TWO, config, put};
use crate::components::in_memory::fixtures::{MILLI, SECOND, command, record, recovered};
use crate::components::in_memory::replica::{Cluster, body};
use crate::components::{Outcome, below};

fn guarded(put: PutRequest) -> Command {
    let (range, target) = (KeyRange::Key(put.key.clone()), CompareTarget::Value("1".into()));
    let compare = vec![Compare { range, result: CompareResult::Equal, target }];
    Command::Txn(TxnRequest { compare, success: vec![RequestOp::Put(put)], failure: Vec::new() })
}

/// Clients write until they are refused. kube-apiserver then records a compaction.
pub(super) fn small_writes(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(1, SECOND, rng, |_, _| {});
    let small_write_bytes = (129 + rng.below(8)) << 10;
    let disk = Measurement { room: Room::Short, small_write_bytes, ..Measurement::default() };
    cluster.step(ONE, Input::DiskMeasured(disk));
    let mut perform = |request| {
        let id = cluster.ask(ONE, command(request));
        cluster.run(50 * MILLI);
        cluster.answer(id).map(|answer| answer.clone().map(drop))
    };
    let (accepted, refused) = (Some(Ok(())), Some(Err(Error::NoSpace)));
    let copy = PutRequest { ignore_value: true, ..PutRequest::new("k", "") };
    for large in [Command::Put(PutRequest::new("k", vec![0; 5_000])), Command::Put(copy.clone()), guarded(copy)] {
        same!("the answer to a write that may be large", &perform(large), &refused);
    }
    let answers =
        Vec::from_iter((0..50).map(|_| perform(Command::Put(PutRequest::new("k", vec![0; below(rng, 200)])))));
    same!("the first and the last answer to small puts", (&answers[0], &answers[49]), (&accepted, &refused));
    same!("the record of a compaction", perform(guarded(PutRequest::new("compact_rev_key", "123456789"))), accepted);
    Ok(())
}

/// A learner and the largest minority of the voters run out of room, while a client keeps writing.
pub(super) fn full_minority(rng: &mut Rng) -> Outcome {
    let size = 1 + 2 * rng.below(3);
    let (mut cluster, learner) = (Cluster::elect(size, SECOND, rng, |_, _| {}), NodeId(size + 1));
    let member = Member { is_learner: true, ..record(learner.0) };
    cluster.submit(ONE, Command::Members(MemberChange::Add { member, learners_max: 1, strict: false }));
    let voters = (1..=size).map(|id| (NodeId(id), Incarnation(0))).collect();
    let log = recovered(learner, Incarnation(learner.0), voters, RecoveryState::Recovering);
    cluster.start_replica(config(SECOND, rng), log);
    cluster.step(learner, Input::Wake);
    cluster.run(3 * SECOND);
    let disk = Measurement { room: if rng.chance(1, 2) { Room::Short } else { Room::Full }, ..Measurement::default() };
    (size / 2 + 2..=learner.0).for_each(|id| cluster.step(NodeId(id), Input::DiskMeasured(disk)));
    for _ in 0..20 {
        let id = cluster.ask(NodeId(1 + rng.below(size / 2 + 1)), command(put(5_000)));
        cluster.run(500 * MILLI);
        same!("the answer to a put while a quorum has room", cluster.outcome(id), Some(Ok(())));
    }
    same!("whether the learner has stepped aside", cluster[learner].replica.is_aside(), disk.room == Room::Full);
    Ok(())
}

/// A member that has stepped aside wins an election, because the only other voter does not campaign.
pub(super) fn aside_leader(rng: &mut Rng) -> Outcome {
    let mut cluster = Cluster::elect(3, SECOND, rng, |_, _| {});
    cluster.step(TWO, Input::DiskMeasured(Measurement { room: Room::Full, ..Measurement::default() }));
    cluster.run(3 * SECOND);
    require!(cluster[TWO].replica.is_aside(), "a full member does not step aside");
    cluster[THREE].loses = |it| matches!(body(it), Some(Body::PreVote { .. }));
    cluster.cut_off.insert(ONE);
    // It lets the others campaign first, and tries to hand over soon after its election.
    let deadline = cluster.now + 15 * SECOND;
    while cluster.find_leader().is_none() && cluster.now < deadline {
        cluster.run(100 * MILLI);
    }
    same!("the leader", cluster.find_leader(), Some(TWO));
    require!(!cluster[TWO].replica.is_aside(), "the leader is out of service");
    cluster.cut_off.clear();
    cluster.run(5 * SECOND);
    require!(cluster.leader() != TWO, "a full member keeps the leadership");
    same!("the answer to a put", cluster.submit(THREE, put(5_000)), None);
    Ok(())
}
