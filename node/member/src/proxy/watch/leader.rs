//! Finds out whether the cluster has a leader, for clients whose streams must end without one.
//!
//! The monitor keeps a stream open that its member ends when it has no leader. That says little about the cluster: the
//! member may be stopping, starting or cut off, or an election may be under way. So the leader counts as lost only
//! after every member has been tried, and for longer than an election takes.

use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_core::Instant;
use quorate_core::error::Error;

use super::timers::Timer;
use super::{ClientId, Connect, NEVER, Purpose, UpstreamId, Watches};
use crate::status::Status;

/// The leader is lost only after this many failed attempts in a row. Clusters have fewer members than this.
const FAILURES_MIN: u32 = 8;

/// The leader is lost no earlier than this after a member has reported that it has none. Members wait as long with
/// the default election timeout.
const ELECTION_TIME: Duration = Duration::from_secs(3);

/// If no member answers at all, the leader is lost after this long.
const UNREACHABLE_TIME: Duration = Duration::from_secs(10);

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(100);

/// How long an attempt waits for its member.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The monitor moves to the next member after this long, because a member that hangs does not end the stream.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct LeaderMonitor {
    pub(super) is_lost: bool,
    upstream: Option<UpstreamId>,
    /// The current attempt has not been accepted yet.
    is_waiting: bool,
    turn: u64,
    failures: u32,
    /// When the leader counts as lost, unless an attempt succeeds.
    deadline: Option<Instant>,
}

impl Watches {
    pub(super) fn monitor_timer(&mut self) {
        self.disconnect(self.leader.upstream);
        if self.leader.is_waiting {
            return self.monitor_failed(None);
        }
        self.leader.turn += 1;
        // etcd sends its response headers only together with a first response.
        let create = pb::WatchCreateRequest { key: "\0".into(), start_revision: NEVER, ..Default::default() };
        let connect = Connect { turn: self.leader.turn, token: None, requires_leader: true, create };
        self.leader.upstream = Some(self.connect(Purpose::LeaderMonitor, connect));
        self.leader.is_waiting = true;
        self.timers.set(Timer::LeaderMonitor, self.now + ANSWER_TIMEOUT);
    }

    /// If a member has accepted the monitor's stream, it has a leader. The monitor does not wait for the answer to its
    /// create request: with authentication that is a refusal, which a busy member may take seconds to confirm.
    pub(super) fn monitor_accepted(&mut self, upstream: UpstreamId) {
        if matches!(self.upstreams.get(&upstream), Some(Purpose::LeaderMonitor)) {
            self.leader = LeaderMonitor { upstream: Some(upstream), turn: self.leader.turn, ..Default::default() };
            self.timers.set(Timer::LeaderMonitor, self.now + RENEWAL_INTERVAL);
        }
    }

    /// A member has refused or ended the monitor's stream because of a restore. A paused cluster has a leader.
    pub(super) fn monitor_paused(&mut self) {
        self.leader = LeaderMonitor { turn: self.leader.turn, ..Default::default() };
        self.timers.set(Timer::LeaderMonitor, self.now + ANSWER_TIMEOUT);
    }

    /// The monitor's stream has ended with `status`, or timed out (`None`).
    pub(super) fn monitor_failed(&mut self, status: Option<&Status>) {
        let has_no_leader = status == Some(&Error::NoLeader.into());
        let deadline = self.now + if has_no_leader { ELECTION_TIME } else { UNREACHABLE_TIME };
        let leader = &mut self.leader;
        let deadline = leader.deadline.map_or(deadline, |earlier| earlier.min(deadline));
        (leader.deadline, leader.is_waiting) = (Some(deadline), false);
        leader.failures = leader.failures.saturating_add(1);
        self.timers.set(Timer::LeaderMonitor, self.now + PAUSE);
        if !leader.is_lost && leader.failures >= FAILURES_MIN && self.now >= deadline {
            leader.is_lost = true;
            let affected = self.clients.iter().filter(|(_, client)| client.requires_leader);
            for client in affected.map(|(&id, _)| id).collect::<Vec<ClientId>>() {
                self.end_client(client, Error::NoLeader.into());
            }
        }
    }
}
