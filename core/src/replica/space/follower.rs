//! A follower's part: it finds its way to the leader's state, and reports its room.

use alloc::vec::Vec;
use core::time::Duration;

use super::room::{LeaderSizes, RESERVE_BYTES, Resource};
use super::state::Way;
use super::{IndexMessage, Room, Space, SpaceReport, SpaceVerdict, State};
use crate::entry::RecoveryState;
use crate::replica::io::Output;
use crate::replica::{PeerMessage, Replica};
use crate::{Instant, NodeId};

/// If the leader does not answer, the pause between reports is one part in this many of its silence, up to the limit below.
const SILENCE_PART: u32 = 4;
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// The pause after a snapshot that did not fit. It doubles up to this many times for snapshots that had seemed to fit.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(5);
const SNAPSHOT_DOUBLINGS_MAX: u32 = 6;

/// A follower's state, and its exchange with the leader.
#[derive(Clone, Debug, Default)]
pub(super) struct Follower {
    pub(super) state: State,
    /// These sizes are forgotten together with the verdict.
    sizes: LeaderSizes,
    pub(super) refusal: Option<Refusal>,
    /// The number of snapshots that have filled the disk since one was installed.
    failed_snapshots: u32,
    /// The latest report to the current leader, unless the shortage has ended.
    reported: Option<Reported>,
    /// When the next [`IndexMessage`] is due.
    next_request: Instant,
}

crate::at_rest! {
    Follower {
        temporary: state, refusal, reported;
        lasting: sizes, failed_snapshots, next_request;
    }
}

/// A snapshot that did not fit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Refusal {
    pub(super) lacking: Resource,
    /// If the snapshot seems to fit, the member tries again at this time, or once this many bytes are free.
    retry_at: Instant,
    retry_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
struct Reported {
    report: SpaceReport,
    repeat_at: Instant,
    /// The time of the oldest report that the leader has not answered.
    unanswered_since: Option<Instant>,
}

impl Follower {
    pub(super) fn is_at_rest(&self) -> bool {
        self.state == State::Following && self.reported.is_none()
    }

    pub(super) fn leader_changed(&mut self) {
        self.reported = None;
    }
}

impl Space {
    pub(in crate::replica) fn snapshot_installed(&mut self) {
        self.follower.refusal = None;
        self.follower.failed_snapshots = 0;
    }

    /// Returns the free space with which the member takes the snapshot that it has refused for its disk, or else 0.
    pub(super) fn bytes_for_refused_snapshot(&self) -> u64 {
        let refusal = self.follower.refusal.filter(|refusal| refusal.lacking == Resource::Disk);
        refusal.map_or(0, |refusal| refusal.retry_bytes.max(self.own.snapshot_bytes(self.follower.sizes)))
    }

    fn refuse_snapshot(&mut self, lacking: Resource, now: Instant, pause: Duration) {
        let follower = &mut self.follower;
        if follower.refusal.is_none() {
            reach!(SnapshotUnfit);
            let retry_at = now + pause;
            let retry_bytes = self.own.disk.free_bytes.saturating_add(RESERVE_BYTES);
            follower.refusal = Some(Refusal { lacking, retry_at, retry_bytes });
            follower.state = State::Aside { since: now };
        }
    }

    /// Refuses an incoming snapshot that will not fit, or ends a refusal.
    fn check_snapshot(&mut self, is_receiving: bool, now: Instant) {
        let free_bytes = self.own.disk.free_bytes;
        if let Some(refusal) = &mut self.follower.refusal {
            // The failure of a snapshot can precede the measurement that shows its cause.
            refusal.retry_bytes = refusal.retry_bytes.min(free_bytes.saturating_add(RESERVE_BYTES));
        }
        match (self.own.lacking_for_snapshot(self.follower.sizes), &mut self.follower.refusal) {
            (Some(lacking), Some(refusal)) => refusal.lacking = lacking,
            (Some(lacking), None) if is_receiving => self.refuse_snapshot(lacking, now, SNAPSHOT_PAUSE),
            (None, Some(refusal)) if now >= refusal.retry_at || free_bytes >= refusal.retry_bytes => {
                self.follower.refusal = None;
            }
            _ => {}
        }
    }
}

impl Replica {
    /// Handles [`PeerMessage::SpaceVerdict`].
    pub(in crate::replica) fn on_space_verdict(&mut self, from: NodeId, verdict: SpaceVerdict) {
        if self.remote_leader() == Some(from) {
            self.space.verdict = Some((verdict, self.now + self.space_ttl()));
            self.space.follower.sizes.store_bytes = verdict.store_bytes;
            if let Some(reported) = &mut self.space.follower.reported {
                reported.unanswered_since = None;
            }
        }
    }

    /// Handles [`PeerMessage::SnapshotSaving`].
    pub(in crate::replica) fn on_snapshot_saving(&mut self, from: NodeId, bytes: u64) {
        if self.remote_leader() == Some(from) {
            self.space.follower.sizes.saved_bytes = bytes;
        }
    }

    /// Handles [`IndexMessage::Size`].
    pub(super) fn on_index_size(&mut self, from: NodeId, bytes: u64) {
        if self.remote_leader() == Some(from) {
            self.space.follower.sizes.index_bytes = Some(bytes);
        }
    }

    /// Abandons the incoming snapshot for lack of space, and takes no other for a while.
    pub(in crate::replica) fn reject_snapshot(&mut self, out: &mut Vec<Output>) {
        self.abandon_snapshot("the disk is full", out);
        let failures = self.space.follower.failed_snapshots;
        self.space.follower.failed_snapshots = SNAPSHOT_DOUBLINGS_MAX.min(failures + 1);
        self.space.refuse_snapshot(Resource::Disk, self.now, SNAPSHOT_PAUSE * (1 << failures));
    }

    /// Takes the next transition, and reports to the leader.
    pub(super) fn follow_space(&mut self, out: &mut Vec<Output>) {
        let now = self.now;
        let awaits_verdict = self.space.room() != Room::Enough || self.status.leader.is_none();
        if (self.is_leader_silent() || !awaits_verdict) && self.space.verdict.take_if(|(_, end)| now >= *end).is_some()
        {
            self.space.follower.sizes = LeaderSizes::default();
        }
        self.space.check_snapshot(self.is_receiving_snapshot(), now);

        let state = self.space.state().next(self.best_way(), &self.space.own, now, self.config.raft.election_timeout);
        self.space.follower.state = state;
        if !state.takes_entries() {
            self.refuse_waiting(out);
        }
        // A receiver has no deadline while the applier works for it.
        if !state.takes_snapshots() && self.receiver_deadline() != Instant::FAR {
            self.abandon_snapshot("this member is short of disk space or memory", out);
        }
        if let Some(leader) = self.remote_leader().filter(|_| !self.follows_etcd()) {
            self.report_room(leader, out);
            self.request_way_back(leader, out);
        }
    }

    fn best_way(&self) -> Way {
        let Space { own, follower: Follower { state, sizes, refusal, .. }, .. } = &self.space;
        if self.space.room() != Room::Full {
            return Way::Log;
        }
        let Some((verdict, expiry)) = self.space.verdict else {
            // Only the leader knows whether the quorum needs this member.
            let awaits_answer = *state == State::Following && !self.is_leader_silent();
            return if awaits_answer { Way::Log } else { Way::None };
        };
        if *state == State::Fetching && self.receiver.is_some() {
            return Way::Snapshot;
        }
        // The member's own compaction may still end the shortage.
        let is_compacting = own.index.is_some_and(|index| index.is_compacting);
        let may_replace = !state.takes_entries() && !is_compacting && own.has_memory_for(*sizes);
        let snapshot_fits = refusal.is_none() && own.lacking_for_snapshot(*sizes).is_none();
        // A leader with the same state sends no snapshot, so a member that the quorum needs must not wait for one.
        let may_wait = !verdict.lacks_room || sizes.store_bytes != own.disk.store_bytes;
        let has_copy = self.status.recovery_state == RecoveryState::Normal;
        let is_verdict_current = self.now < expiry && self.status.leader.is_some();

        if may_replace && snapshot_fits && may_wait && (own.disk.room != Room::Full || own.has_disk_for(*sizes)) {
            Way::Snapshot
        } else if verdict.lacks_room {
            if refusal.is_none() && own.can_catch_up(*sizes) { Way::Log } else { Way::None }
        } else if may_replace && !snapshot_fits && own.has_disk_for(*sizes) && has_copy && is_verdict_current {
            Way::Rebuild
        } else {
            Way::None
        }
    }

    /// Returns for how long the leader has not answered this member's reports.
    fn leader_silence(&self) -> Duration {
        let since = self.space.follower.reported.and_then(|reported| reported.unanswered_since);
        since.map_or(Duration::ZERO, |since| self.now.since(since))
    }

    /// Returns whether no verdict is to be expected.
    fn is_leader_silent(&self) -> bool {
        self.leader_silence() >= self.space_ttl() || self.follows_etcd()
    }

    /// Sends a report if it has changed or is due.
    fn report_room(&mut self, leader: NodeId, out: &mut Vec<Output>) {
        let report = match self.space.room() {
            Room::Enough => SpaceReport::Recovered,
            _ if self.space.state().takes_entries() => SpaceReport::Short,
            _ => SpaceReport::Aside,
        };
        let earlier = self.space.follower.reported;
        let is_due = match earlier {
            Some(earlier) => earlier.report != report || self.now >= earlier.repeat_at,
            None => report != SpaceReport::Recovered,
        };
        if !is_due {
            return;
        }
        let backoff = if self.is_leader_silent() { self.leader_silence() / SILENCE_PART } else { Duration::ZERO };
        self.space.follower.reported = (report != SpaceReport::Recovered).then(|| Reported {
            report,
            repeat_at: self.now + backoff.min(REPORT_INTERVAL_MAX).max(self.config.raft.heartbeat),
            unanswered_since: earlier.and_then(|earlier| earlier.unanswered_since).or(Some(self.now)),
        });
        out.push(Output::Send { to: leader, message: PeerMessage::SpaceReport(report) });
    }

    /// Lets a full member ask for a snapshot, or for the size that it needs to choose its way.
    fn request_way_back(&mut self, leader: NodeId, out: &mut Vec<Output>) {
        if self.space.room() != Room::Full || self.is_leader_silent() || self.now < self.space.follower.next_request {
            return;
        }
        self.space.follower.next_request = self.now + self.renewal_interval();
        let request = match self.space.state() {
            State::Fetching => IndexMessage::WantSnapshot,
            _ => IndexMessage::WantSize,
        };
        out.push(Output::Send { to: leader, message: PeerMessage::Index(request) });
    }
}
