//! Tests keep-alives and leadership while appliers and disks are stalled.

use quorate_core::command::Command;
use quorate_core::error::Error;
use quorate_core::raft::Body;
use quorate_core::replica::io::{Request, Response};
use quorate_core::replica::{Config, PeerMessage};
use quorate_core::request::{Alarm, AlarmKind, Lease};
use quorate_core::{LeaseId, NodeId, RequestId, Ttl};

use crate::support::{self, APPLIES, Cluster, MILLI, SIGNS_OF_LAG, put};

const ID: LeaseId = LeaseId(7);
const MEMBERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// Returns a cluster that has granted lease [`ID`], and takes checkpoints at this interval in seconds.
fn with_lease(ttl: i64, checkpoint_interval: u32) -> Cluster {
    let config = |member| Config { lease_checkpoint: checkpoint_interval * 1000 * MILLI, ..support::config(member) };
    let mut cluster = Cluster::with(3, config).elected();
    cluster.perform(grant(ttl));
    cluster
}

fn grant(ttl: i64) -> Command {
    Command::LeaseGrant(Lease { id: ID, ttl: Ttl(ttl) })
}

fn kept_alive(ttl: Option<i64>) -> Result<Response, Error> {
    Ok(Response::KeptAlive(ttl.map(Ttl)))
}

impl Cluster {
    /// Runs a command through a follower, and checks that it is answered.
    fn perform(&mut self, command: Command) {
        assert!(self.answer_after(self.follower(), support::command(command), 10 * MILLI).is_some());
    }

    /// Sends a keep-alive and delivers messages, without letting time pass.
    fn keep_alive(&mut self, at: NodeId) -> RequestId {
        let id = self.ask(at, Request::KeepAlive(ID));
        self.deliver();
        id
    }

    #[track_caller]
    fn renew_at_once(&mut self, at: NodeId, ttl: i64) {
        let id = self.keep_alive(at);
        assert_eq!(self.answer(id), Some(&kept_alive(Some(ttl))));
    }

    /// Stalls the applier of `at`, and commits an unrelated put that it cannot apply.
    fn stall_applier(&mut self, at: NodeId) {
        self[at].holds = APPLIES;
        self.ask(at, put("k", "v"));
        self.run(10 * MILLI);
    }

    fn stall_disks(&mut self) {
        self.members.values_mut().for_each(|member| member.slow_disk = true);
    }

    fn resume_disks(&mut self) {
        MEMBERS.into_iter().for_each(|at| self.resume_disk(at));
    }

    fn has_lease(&self) -> bool {
        self.members.values().all(|member| !member.store.leases().is_empty())
    }
}

#[test]
fn stalled_appliers_and_disks_delay_no_keep_alive_and_cause_no_election() {
    let mut cluster = with_lease(2, 300);
    let (leader, term) = (cluster.leader(), cluster[NodeId(1)].replica.status().term);
    MEMBERS.into_iter().for_each(|at| cluster.stall_applier(at));
    cluster.stall_disks();
    for at in MEMBERS.into_iter().cycle().take(12) {
        cluster.ask(at, put("k", "v"));
        cluster.run(1000 * MILLI);
        cluster.renew_at_once(at, 2);
    }
    cluster.resume_disks();
    MEMBERS.into_iter().for_each(|at| cluster.resume(at));
    cluster.run(1900 * MILLI);
    assert!(cluster.has_lease());
    assert_eq!((cluster.leader(), cluster[leader].replica.status().term), (leader, term));
    cluster.run(200 * MILLI);
    assert!(!cluster.has_lease());
}

#[test]
fn a_keep_alive_reflects_the_grants_and_revocations_that_a_faster_member_has_acknowledged() {
    let revoke = || Command::LeaseRevoke(ID);
    let mut cluster = with_lease(60, 300);
    let leader = cluster.leader();
    for (commands, ttl) in [(vec![revoke()], None), (vec![grant(30)], Some(30)), (vec![revoke(), grant(9)], Some(9))] {
        cluster.stall_applier(leader);
        commands.into_iter().for_each(|command| cluster.perform(command));
        let id = cluster.keep_alive(leader);
        assert_eq!(cluster.answer(id), None);
        cluster.resume(leader);
        assert_eq!(cluster.answer(id), Some(&kept_alive(ttl)));
    }
    cluster.stall_applier(leader);
    cluster.perform(grant(50)); // It fails, because the lease exists.
    cluster.renew_at_once(leader, 9);
}

#[test]
fn a_lease_does_not_expire_while_its_keep_alive_waits_for_a_revocation_that_fails() {
    let alarm = Alarm { kind: AlarmKind::Corrupt, member: NodeId(9) };
    // The keep-alive times out after 7 s.
    for (wait, answer) in [(5000, kept_alive(Some(2))), (7500, Err(Error::Timeout))] {
        let mut cluster = with_lease(2, 300);
        let leader = cluster.leader();
        cluster.stall_applier(leader);
        cluster.lose(SIGNS_OF_LAG);
        for command in [Command::RaiseAlarm(alarm), Command::LeaseRevoke(ID), Command::ClearAlarm(alarm)] {
            cluster.perform(command);
        }
        let id = cluster.keep_alive(leader);
        cluster.run(wait * MILLI);
        cluster.resume(leader);
        assert_eq!(cluster.answer(id), Some(&answer));
        cluster.run(1400 * MILLI);
        assert!(cluster.has_lease());
        cluster.run(700 * MILLI);
        assert!(!cluster.has_lease());
    }
}

#[test]
fn a_keep_alive_that_arrives_just_in_time_keeps_its_lease_while_the_quorum_responds() {
    let mut cluster = with_lease(2, 300);
    let leader = cluster.leader();
    cluster.run(1980 * MILLI);
    cluster.cut_off.insert(leader);
    let id = cluster.keep_alive(leader);
    cluster.run(200 * MILLI);
    assert_eq!(cluster.answer(id), None);
    cluster.cut_off.clear();
    cluster.run(200 * MILLI);
    assert_eq!(cluster.answer(id), Some(&kept_alive(Some(2))));
}

#[test]
fn a_keep_alive_waits_until_the_clearing_of_a_checkpoint_is_committed_but_not_until_it_is_applied() {
    let mut cluster = with_lease(3, 1);
    cluster.lose(SIGNS_OF_LAG);
    let leader = cluster.leader();
    cluster.stall_applier(leader);
    cluster.run(1500 * MILLI);
    cluster.stall_disks();
    let id = cluster.keep_alive(leader);
    cluster.run(4000 * MILLI);
    assert_eq!(cluster.answer(id), None);
    cluster.resume_disks();
    assert_eq!(cluster.answer(id), Some(&kept_alive(Some(3))));
    cluster.run(2900 * MILLI);
    assert!(cluster.has_lease());
}

#[test]
fn a_new_leader_renews_a_checkpointed_lease_before_its_applier_has_caught_up() {
    let mut cluster = with_lease(20, 5);
    let (old, new) = (cluster.leader(), cluster.follower());
    cluster.stall_applier(new);
    cluster.run(16_000 * MILLI);
    cluster.ask(old, Request::Transfer(new));
    cluster.run(10 * MILLI);
    assert_eq!(cluster.leader(), new);
    cluster.renew_at_once(old, 20);
    // The timers start while the applied state still has a checkpoint of 5 s.
    cluster.resume(new);
    cluster.run(19_900 * MILLI);
    assert!(cluster.has_lease());
}

#[test]
fn a_keep_alive_that_a_leadership_transfer_blocks_is_not_retried_without_a_delay() {
    let mut cluster = with_lease(20, 1);
    let (leader, target) = (cluster.leader(), cluster.follower());
    cluster.run(1500 * MILLI);
    cluster.cut_off.insert(target);
    cluster.ask(leader, Request::Transfer(target));
    let id = cluster.ask(leader, Request::KeepAlive(ID));
    let mut heartbeats = 0;
    cluster.deliver_unless(|_, message| {
        heartbeats +=
            u32::from(matches!(message, PeerMessage::Raft(raft) if matches!(raft.body, Body::Heartbeat { .. })));
        false
    });
    assert_eq!((heartbeats, cluster.answer(id)), (2, None));
    cluster.run(1200 * MILLI);
    assert_eq!(cluster.answer(id), Some(&kept_alive(Some(20))));
}
