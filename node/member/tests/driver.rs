//! Tests of a single member's driver, for inputs that the simulator does not produce.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_core::entry::{Configuration, Identity, Recovered, RecoveryState};
use quorate_core::format::codec;
use quorate_core::replica::{Config, PeerMessage, Replica};
use quorate_core::{BootId, ClusterId, Incarnation, Instant, LogIndex, NodeId, Term, raft};
use quorate_member::driver::Driver;
use quorate_member::driver::io::{Effects, Event};
use quorate_member::lifecycle::Phase;
use quorate_member::quorum_info::QuorumInfo;

/// Returns member 1 of three voters, with an empty log.
fn replica(recovery_state: RecoveryState) -> Replica {
    let config = Config::new(raft::Config::new(1), BootId(1000));
    let voters = (1..=3).map(|id| (NodeId(id), Incarnation(id))).collect();
    let identity = Identity { cluster: ClusterId(1), member: NodeId(1), incarnation: Incarnation(1), recovery_state };
    let log = Recovered::new(identity, Configuration { voters, ..Configuration::default() });
    Replica::new(config, log, LogIndex(0), &[], Arc::default(), Instant(0))
}

/// Returns a heartbeat of member 2.
fn heartbeat() -> Bytes {
    let body = raft::Body::Heartbeat { round: 1, commit: LogIndex(0) };
    let message = raft::Message { term: Term(1), incarnation: Incarnation(2), is_normal: true, body };
    codec::encode(&PeerMessage::Raft(message)).into()
}

#[test]
fn a_malformed_frame_is_reported_and_later_frames_are_processed() {
    let mut driver = Driver::new(replica(RecoveryState::Normal));
    let frame = heartbeat();
    let mut events = vec![Event::Frame(NodeId(3), frame.slice(..frame.len() - 1)), Event::Frame(NodeId(2), frame)];
    let mut effects = Effects::default();
    driver.run_turn(Instant(0), &mut events, &mut effects);
    assert!(matches!(effects.malformed[..], [(NodeId(3), _)]), "{:?}", effects.malformed);
    assert_eq!(driver.replica().status().leader, Some(NodeId(2)));
}

#[test]
fn only_a_member_in_state_normal_reports_the_active_configurations() {
    let active = |recovery_state| QuorumInfo::of(replica(recovery_state).raft()).active_configs();
    assert_eq!(active(RecoveryState::Normal), [[NodeId(1), NodeId(2), NodeId(3)]]);
    assert!(active(RecoveryState::Recovering).is_empty());
    assert!(active(RecoveryState::Bootstrapping).is_empty());
}

#[test]
fn a_late_answer_to_the_read_of_the_start_does_not_undo_a_stop() {
    let mut driver = Driver::new(replica(RecoveryState::Normal));
    let mut effects = Effects::default();
    driver.run_turn(Instant(0), &mut Vec::new(), &mut effects);
    driver.stop(Duration::ZERO);
    driver.clients_gone();
    // The read index request of the start times out after seven seconds.
    let mut gates = (1..=10).map(|seconds| {
        driver.run_turn(Instant(0) + Duration::from_secs(seconds), &mut Vec::new(), &mut effects);
        driver.gate().phase()
    });
    assert_eq!(gates.by_ref().nth(5), Some(Phase::Stopped));
    assert!(gates.all(|phase| phase == Phase::Stopped));
}
