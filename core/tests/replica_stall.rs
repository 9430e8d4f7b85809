//! Tests when a member whose log or applier hangs decides to send its clients away.

use quorate_core::error::Error;
use quorate_core::replica::io::{Output, Request};
use quorate_core::replica::stall::{LEVEL, Stage, Stall, Verdict};
use quorate_core::replica::{Config, PeerMessage};
use quorate_core::{FeatureLevel, NodeId};

use crate::support::{APPLIES, Cluster, MILLI, SECOND, config, put, record};

fn elected(level: FeatureLevel) -> Cluster {
    let of_level = |id| {
        let mut config = Config { initial_members: (1..=3).map(record).collect(), ..config(id) };
        config.raft.feature_level_max = level;
        config.request_timeout = 7 * SECOND;
        config
    };
    Cluster::with(3, of_level).elected()
}

fn verdict(cluster: &Cluster, member: NodeId) -> Option<Verdict> {
    cluster[member].replica.stall().map(|stall| stall.verdict)
}

#[test]
fn a_leader_or_a_follower_leaves_within_six_seconds_and_fails_its_waiting_calls() {
    for (stage, leads) in [(Stage::Log, true), (Stage::Log, false), (Stage::Apply, true), (Stage::Apply, false)] {
        let mut cluster = elected(LEVEL);
        let (leader, follower, healthy) = cluster.three();
        let hung = if leads { leader } else { follower };
        cluster[hung].slow_disk = stage == Stage::Log;
        cluster[hung].holds = APPLIES;
        cluster.ask(healthy, put("k", "v"));
        cluster.run(4900 * MILLI);
        assert_eq!(verdict(&cluster, hung), None);
        let read = cluster.ask(hung, Request::ReadIndex);
        cluster.run(1100 * MILLI);
        assert_eq!(cluster[hung].replica.stall(), Some(Stall { stage, verdict: Verdict::Leave }));
        cluster.run(1100 * MILLI);
        assert_eq!(cluster.answer(read), Some(&Err(Error::Stopped)));

        cluster.run(30 * SECOND);
        assert_eq!(verdict(&cluster, hung), Some(Verdict::Leave), "an idle cluster keeps it away");
        cluster.resume_disk(hung);
        cluster.resume(hung);
        cluster.run(3 * SECOND);
        assert_eq!(verdict(&cluster, hung), None);
    }
}

#[test]
fn the_last_member_to_apply_a_slow_write_does_not_leave() {
    let mut cluster = elected(LEVEL);
    let (leader, other, last) = cluster.three();
    cluster.members.values_mut().for_each(|member| member.holds = APPLIES);
    cluster.ask(leader, put("k", "v"));
    cluster.run(20 * SECOND);
    assert_eq!([leader, other, last].map(|id| verdict(&cluster, id)), [Some(Verdict::Stay); 3]);
    cluster.resume(leader);
    cluster.resume(other);
    cluster.run(4 * SECOND);
    assert_eq!(verdict(&cluster, last), Some(Verdict::Pending));
}

#[test]
fn a_member_that_applies_slow_writes_in_one_batch_does_not_leave_while_the_others_apply_them_singly() {
    let mut cluster = elected(LEVEL);
    let (leader, other, batching) = cluster.three();
    cluster.members.values_mut().for_each(|member| member.holds = APPLIES);
    for _ in 0..12 {
        cluster.ask(leader, put("k", "v"));
    }
    for _ in 0..12 {
        cluster.run(800 * MILLI);
        assert_ne!(verdict(&cluster, batching), Some(Verdict::Leave));
        for member in [leader, other] {
            let later = cluster[member].held.split_off(1);
            cluster.release(member);
            cluster[member].held.extend(later);
        }
    }
    cluster.run(6 * SECOND);
    assert_eq!(verdict(&cluster, batching), Some(Verdict::Leave));
}

#[test]
fn members_of_an_older_build_are_not_asked() {
    let mut cluster = elected(FeatureLevel(LEVEL.0 - 1));
    let (leader, hung, _) = cluster.three();
    cluster[hung].slow_disk = true;
    cluster.ask(leader, put("k", "v"));
    cluster.run(20 * SECOND);
    assert_eq!(verdict(&cluster, hung), Some(Verdict::Stay));
    assert_eq!(cluster[hung].count(|it| matches!(it, Output::Send { message: PeerMessage::AreYouWell, .. })), 0);
}
