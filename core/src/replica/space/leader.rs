//! The leader's part: it collects the followers' reports, and decides whether a quorum has room.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::{Follower, IndexMessage, Room, SpaceReport, SpaceVerdict};
use crate::replica::io::Output;
use crate::replica::{PeerMessage, Replica};
use crate::{Instant, NodeId};

/// The followers that lack room.
#[derive(Clone, Debug, Default)]
pub(in crate::replica) struct Reports {
    followers: BTreeMap<NodeId, Expiries>,
    /// When the verdict that no quorum has room is repeated.
    next_announcement: Instant,
}

crate::at_rest! {
    Reports {
        temporary: followers;
        lasting: next_announcement;
    }
}

/// The times at which a follower's latest messages expire.
#[derive(Clone, Copy, Debug, Default)]
struct Expiries {
    report: Instant,
    snapshot_request: Instant,
}

impl Reports {
    pub(in crate::replica) fn contains(&self, follower: NodeId) -> bool {
        self.followers.contains_key(&follower)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.followers.is_empty()
    }
}

impl Replica {
    /// Handles [`PeerMessage::SpaceReport`].
    pub(in crate::replica) fn on_space_report(&mut self, from: NodeId, report: SpaceReport, out: &mut Vec<Output>) {
        let expiry = self.now + self.space_ttl();
        let Some(leading) = self.leading.as_mut().filter(|_| self.raft.match_index(from).is_some()) else { return };
        if report == SpaceReport::Recovered {
            leading.reports.followers.remove(&from);
            return self.raft.set_room(from, false, false);
        }
        let expiries = leading.reports.followers.entry(from).or_default();
        expiries.report = expiry;
        let wants_snapshot = self.now < expiries.snapshot_request;
        self.send_verdict(from, out);

        // No decision may count on a short member, which could soon step aside. A voter stays while no quorum has room.
        let is_paused = report == SpaceReport::Aside;
        let stays = !is_paused && self.verdict().lacks_room && self.status.config.voters.contains_key(&from);
        self.raft.set_room(from, !stays, is_paused);
        if is_paused && !wants_snapshot && self.is_sending_snapshot(from) {
            self.give_up_snapshot(from, "the follower is short of disk space or memory", out);
        }
    }

    /// Handles [`IndexMessage::WantSnapshot`].
    pub(super) fn on_want_snapshot(&mut self, from: NodeId, out: &mut Vec<Output>) {
        self.send_index_size(from, out);
        let expiry = self.now + self.space_ttl();
        let Some(expiries) = self.leading.as_mut().and_then(|it| it.reports.followers.get_mut(&from)) else { return };
        expiries.snapshot_request = expiry;
        if self.raft.is_paused(from) && self.raft.match_index(from).is_some_and(|matched| matched < self.applied) {
            self.send_snapshot(from, out);
        }
    }

    /// Tells a follower the sizes of a snapshot, so that it need not run out of room to find that they are too large.
    pub(in crate::replica) fn announce_snapshot(&self, to: NodeId, out: &mut Vec<Output>) {
        if self.space.own.disk.store_bytes > 0 {
            self.send_verdict(to, out);
        }
        self.send_index_size(to, out);
    }

    /// Expires the followers' reports, and tells all members whether a quorum has room.
    pub(super) fn lead_space(&mut self, out: &mut Vec<Output>) {
        reach!(AsideMemberLeads if self.is_aside());
        self.space.follower = Follower::default();
        let Some(leading) = &mut self.leading else { return };
        leading.reports.followers.retain(|follower, expiries| {
            let has_expired = self.now >= expiries.report;
            if has_expired {
                reach!(SpaceReportExpired);
                self.raft.set_room(*follower, false, false);
            }
            !has_expired
        });
        let verdict = self.verdict();
        let is_new = verdict.lacks_room != self.space.verdict.is_some_and(|(earlier, _)| earlier.lacks_room);
        self.space.verdict = verdict.lacks_room.then(|| (verdict, self.now + self.space_ttl()));
        let next_announcement = self.now + self.renewal_interval();
        if let Some(leading) = &mut self.leading
            && (is_new || verdict.lacks_room && self.now >= leading.reports.next_announcement)
        {
            leading.reports.next_announcement = next_announcement;
            self.peers().into_iter().for_each(|to| self.send_verdict(to, out));
        }
    }

    fn verdict(&self) -> SpaceVerdict {
        let Self { space, raft, .. } = self;
        let has_reported = |id| self.leading.as_ref().is_some_and(|leading| leading.reports.contains(id));
        let has_room = |id| if id == self.member { space.room() == Room::Enough } else { !has_reported(id) };
        // A new leader keeps its predecessor's verdict until the reports have arrived. A silent voter may be down.
        let is_confirmed = || {
            let heard = raft.recently_active_members();
            self.is_leader_settled() && raft.is_active_quorum(|id| heard.contains(&id) && has_room(id))
        };
        let lacks_room = !raft.is_active_quorum(has_room) && raft.is_active_quorum(|_| true)
            || space.verdict.is_some_and(|(earlier, _)| earlier.lacks_room) && !is_confirmed();
        SpaceVerdict { lacks_room, is_needed: lacks_room, store_bytes: space.own.disk.store_bytes }
    }

    fn send_verdict(&self, to: NodeId, out: &mut Vec<Output>) {
        out.push(Output::Send { to, message: PeerMessage::SnapshotSaving(self.space.own.disk.saved_bytes) });
        out.push(Output::Send { to, message: PeerMessage::SpaceVerdict(self.verdict()) });
    }

    pub(super) fn send_index_size(&self, to: NodeId, out: &mut Vec<Output>) {
        if let Some(index) = self.space.own.index.filter(|_| self.leads()) {
            out.push(Output::Send { to, message: PeerMessage::Index(IndexMessage::Size(index.bytes)) });
        }
    }
}
