//! Turns a member's events into metrics and log lines.

mod applied;
mod restores;
mod transfers;

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quorate_core::entry::RecoveryState;
use quorate_core::{NodeId, raft, replica, restore};
use quorate_etcd::go::format_duration;
use quorate_member::applier::Figures;
use tracing::{error, info, warn};

use self::applied::AppliedReporter;
use self::restores::RestoreReporter;
pub(super) use self::restores::announce_awaited_restore;
use crate::peer::Directory;
use crate::runtime::Observer;
use crate::telemetry::logging;
use crate::telemetry::metrics::{Metrics, observe};
use crate::telemetry::slow::{SYNC_MAX, SlowLimits, Throttle};

/// The server's [`Observer`].
pub(super) struct Reporter {
    member: NodeId,
    metrics: Arc<Metrics>,
    directory: Arc<Directory>,
    heartbeat: Duration,
    late_heartbeats: Throttle,
    /// The last leader, role and recovery state that were logged.
    logged: Mutex<(Option<NodeId>, raft::Role, Option<RecoveryState>)>,
    /// The last leader that this member knew, even if that leader is lost.
    last_leader: Mutex<Option<NodeId>>,
    applied: Mutex<AppliedReporter>,
    restores: Mutex<RestoreReporter>,
}

impl Reporter {
    pub(super) fn new(
        member: NodeId,
        metrics: Arc<Metrics>,
        directory: Arc<Directory>,
        heartbeat: Duration,
        slow: SlowLimits,
        restores: &restore::State,
    ) -> Self {
        Self {
            member,
            applied: Mutex::new(AppliedReporter::new(&metrics, slow)),
            restores: Mutex::new(RestoreReporter::new(restores)),
            metrics,
            directory,
            heartbeat,
            late_heartbeats: Throttle::default(),
            logged: Mutex::new((None, raft::Role::Follower, None)),
            last_leader: Mutex::default(),
        }
    }

    fn is_leader(&self) -> bool {
        self.logged.lock().expect("no holder panics").1 == raft::Role::Leader
    }
}

impl Observer for Reporter {
    fn changed(&self, status: &raft::Status) {
        let mut logged = self.logged.lock().expect("no holder panics");
        let (member, term) = (format!("{:x}", self.member.0), status.term.0);
        if status.leader != logged.0 {
            match (logged.0, status.leader) {
                (_, Some(leader)) => {
                    if self.last_leader.lock().expect("no holder panics").replace(leader) != Some(leader) {
                        self.metrics.leader_changes.inc();
                    }
                    let readable = format!("the leader of term {term} is {:x}", leader.0);
                    info!(readable, "raft.node: {member} elected leader {:x} at term {term}", leader.0);
                }
                (Some(leader), None) => {
                    let readable = format!("lost the leader {:x} in term {term}", leader.0);
                    info!(readable, "raft.node: {member} lost leader {:x} at term {term}", leader.0);
                }
                (None, None) => {}
            }
        }
        if status.role != logged.1 {
            let role = match status.role {
                raft::Role::Follower => "follower",
                raft::Role::PreCandidate => "pre-candidate",
                raft::Role::Candidate => "candidate",
                raft::Role::Leader => "leader",
            };
            let readable = format!("this member became {role} in term {term}");
            info!(readable, "{member} became {role} at term {term}");
        }
        if Some(status.recovery_state) != logged.2 {
            info!(recovery_state = format!("{:?}", status.recovery_state), "this member's recovery state changed");
        }
        *logged = (status.leader, status.role, Some(status.recovery_state));
    }

    fn syncing(&self, began: Instant) {
        self.metrics.recent_syncs.begin(began);
    }

    fn synced(&self, write: Duration, sync: Duration, written_bytes: u64) {
        observe(&self.metrics.wal_write, write);
        observe(&self.metrics.wal_fsync, sync);
        self.metrics.recent_syncs.add(Instant::now(), sync);
        self.metrics.wal_write_bytes.set(i64::try_from(written_bytes).unwrap_or(i64::MAX));
        if sync > SYNC_MAX {
            // Syncs run one at a time, so this line needs no rate limit.
            let (took, expected_duration) = (format_duration(sync), format_duration(SYNC_MAX));
            warn!(took, expected_duration, "slow fdatasync");
        }
    }

    fn applier_reported(&self, took: Duration, counts: &Figures, reports: &[replica::io::Input]) {
        let is_leader = || self.is_leader();
        self.applied.lock().expect("no holder panics").turn(&self.metrics, took, counts, reports, is_leader);
        self.restores.lock().expect("no holder panics").turn(reports);
        for report in reports {
            if let replica::io::Input::Receive { from, message: replica::PeerMessage::SnapshotAck { .. } } = report {
                warn!(to = %from, "canceled a snapshot transfer because it kept too much old data on disk");
            }
        }
    }

    fn transfer_reported(&self, report: &replica::TransferReport) {
        transfers::measure(&self.metrics, report);
        transfers::log(report);
    }

    fn compacted(&self) {
        self.applied.lock().expect("no holder panics").compacted(&self.metrics);
    }

    fn delayed(&self, by: Duration) {
        if by <= self.heartbeat || !self.is_leader() || !self.directory.has_others() {
            return;
        }
        self.metrics.late_heartbeats.inc();
        if let Some(omitted) = self.late_heartbeats.admit(Instant::now()) {
            warn!(
                heartbeat_interval = format_duration(self.heartbeat),
                expected_duration = format_duration(2 * self.heartbeat),
                exceeded_duration = format_duration(by - self.heartbeat),
                omitted,
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
            );
        }
    }

    fn diverged(&self, why: &str) {
        error!("{why}");
    }

    fn rolled_back(&self, raft::Rollback { member, acknowledged, found }: raft::Rollback) {
        let who = if member == self.member { "this member" } else { "a follower" };
        warn!(
            member_id = format!("{:x}", member.0),
            acknowledged_index = acknowledged.0,
            found_index = found.0,
            "{who} has lost log entries that it had acknowledged, probably because its disk was restored from an old \
             image; it is rebuilt from the other members. If it stays behind, restart the leader"
        );
    }

    fn repaired(&self) {
        info!("a snapshot has replaced this member's diverged state; serving clients again");
    }

    // Failed proposals are counted in `Server::request`, which knows whether a request is a proposal.
    fn answered(&self, _: bool) {}

    fn malformed(&self, from: NodeId, error: &str) {
        let peer = format!("{:x}", from.0);
        self.metrics.peer_received_failures.with_label_values(&[&peer]).inc();
        warn!(peer, error, "received a malformed message from a peer");
    }

    fn removed(&self) {
        self.directory.note_own_removal();
    }

    fn fatal(&self, reason: &str) -> ! {
        tracing::error!(error = reason, "this member cannot go on");
        logging::flush();
        std::process::exit(1)
    }
}
