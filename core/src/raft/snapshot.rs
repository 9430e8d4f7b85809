//! Compaction of the log, and snapshots for followers that need entries from before its start. (Raft §7)

use alloc::vec::Vec;

use super::message::{is_plausible_index, is_plausible_term};
use super::progress::Progress;
use super::{Output, Raft, Role};
use crate::entry::{Configuration, Record, RecoveryState};
use crate::{Generation, LogIndex, NodeId, Term};

/// For a follower that catches up through a snapshot, at most this many times [`super::Config::catchup_bytes`] are kept...
const KEPT_CATCHUPS_MAX: u64 = 4;
/// ...and this many times the bytes of the snapshot that it has stored so far. Without the latter, a large snapshot
/// would never be of use while clients write. One that arrives at less than half the rate at which the log grows is of
/// no use anyway.
const KEPT_SNAPSHOTS_MAX: u64 = 2;

impl Raft {
    /// [`super::Input::Applied`]
    pub(super) fn applied(&mut self, index: LogIndex, durable: LogIndex) {
        if index < self.log.start() {
            return; // This is about a state that a snapshot has replaced meanwhile.
        }
        assert!(index <= self.emitted, "applied {index}, but only {} was emitted", self.emitted);
        assert!(durable <= index, "applied durably {durable} > applied {index}");
        if self.log.durable() < index {
            return; // Likewise, since nothing is applied on top of a snapshot before that is durable.
        }
        self.log.set_applied(index);
        for progress in self.leader.iter_mut().flat_map(|leader| leader.peers.values_mut()) {
            progress.release_kept_entries(index);
        }
        let config = &self.config;
        // Entries after a snapshot are kept until its receiver has caught up, unless it is gone or memory runs short.
        // Sending a snapshot is given up when it makes no progress; until then a follower that pauses for a moment need
        // not start over.
        let is_active = |it: &Progress| it.is_sending_snapshot || it.is_recently_active(self.now, config);
        let catchups = config.catchup_bytes.saturating_mul(KEPT_CATCHUPS_MAX);
        let bytes_max = |it: &Progress| catchups.saturating_add(it.snapshot_bytes.saturating_mul(KEPT_SNAPSHOTS_MAX));
        let peers = self.leader.iter().flat_map(|leader| leader.peers.values());
        let served = peers.filter(|it| is_active(it) && self.log.applied_bytes() <= bytes_max(it));
        let limit = served.filter_map(|progress| progress.kept_after).fold(durable, LogIndex::min);
        reach!(LogKeptForSnapshot if limit < durable);
        let Some(point) = self.log.compaction_point(config.catchup_entries, config.catchup_bytes, limit) else {
            return;
        };
        self.log.compact(point);
        let term = self.log.term(point).expect("the compaction point's term is kept");
        let config = self.log.config_at(point).1.clone();
        self.records.push(Record::Compact { index: point, term, config });
    }

    /// [`super::Input::Install`]
    pub(super) fn install(
        &mut self,
        (index, term): (LogIndex, Term),
        config: Configuration,
        generation: Generation,
        out: &mut Vec<Output>,
    ) {
        let is_valid = index > LogIndex(0)
            && term > Term(0)
            && is_plausible_term(term)
            && is_plausible_index(index)
            && !config.voters.is_empty();
        let is_bootstrapping = self.recovery_state() == RecoveryState::Bootstrapping;
        if !is_valid || is_bootstrapping || self.role == Role::Leader || index <= self.commit {
            out.push(Output::DiscardSnapshot { generation });
        } else if self.log.term(index) == Some(term) {
            reach!(SnapshotAfterLog);
            // The log arrived first. It stays, because entries after the snapshot may have been acknowledged.
            if self.role != Role::Follower {
                // By the configuration that is committed now this member may have no vote.
                self.become_follower(self.term, None, out);
            }
            self.commit = index;
            self.received = self.received.max(index);
            out.push(Output::DiscardSnapshot { generation });
        } else {
            reach!(SnapshotReplacesLog if self.log.last() > self.log.start());
            // A candidate gives up: by the snapshot's configuration it may have no vote.
            self.become_follower(term.max(self.term), None, out);
            // Each entry that is dropped is committed and in the snapshot, or it differs from a committed one and will
            // never be committed.
            self.log.restore(index, term, config.clone(), self.next_write);
            self.records.push(Record::Snapshot { index, term, config, generation });
            (self.commit, self.emitted) = (index, index);
            self.received = self.received.max(index);
            self.hold(self.next_write, Output::Restore { index, generation });
        }
        if let Some(leader) = self.leader_id.filter(|id| *id != self.id()) {
            self.acknowledge(leader, self.commit, out); // The leader has every committed entry.
        }
    }

    /// [`super::Input::SnapshotProgress`]
    pub(super) fn snapshot_progress(&mut self, to: NodeId, bytes: u64) {
        if let Some(progress) = self.leader.as_mut().and_then(|leader| leader.peers.get_mut(&to)) {
            progress.snapshot_bytes = progress.snapshot_bytes.saturating_add(bytes);
        }
    }

    /// [`super::Input::SnapshotSent`]
    pub(super) fn snapshot_sent(&mut self, to: NodeId, index: Option<LogIndex>) {
        let last = self.log.last();
        let Some(progress) = self.leader.as_mut().and_then(|leader| leader.peers.get_mut(&to)) else { return };
        progress.snapshot_ended(index.filter(|index| *index <= last));
    }
}
