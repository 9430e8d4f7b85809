//! Log compaction, and snapshots for followers that need compacted entries. (Raft §7)

use alloc::vec::Vec;

use super::message::{is_plausible_index, is_plausible_term};
use super::progress::Progress;
use super::{Output, Raft, Role};
use crate::entry::{Configuration, Record, RecoveryState};
use crate::{Generation, LogIndex, NodeId, Term};

/// The base limit on the applied entries kept for a follower that catches up from a snapshot, as a multiple of
/// [`super::Config::catchup_bytes`]. [`KEPT_SNAPSHOTS_MAX`] adds to this limit.
const KEPT_CATCHUPS_MAX: u64 = 4;
/// The extra bytes of entries kept for a follower, as a multiple of the snapshot bytes that it has stored so far.
/// Without this allowance, a large snapshot would be outdated by the time it arrives if clients keep writing. A
/// snapshot that arrives at less than half the rate at which the log grows would not let the follower catch up anyway.
const KEPT_SNAPSHOTS_MAX: u64 = 2;
/// The lowest limit on the applied entries kept for the results of other members' proposals, in bytes. It has room for a
/// full batch of proposals, however small [`super::Config::catchup_bytes`] is.
const KEPT_FOR_RESULTS_BYTES_MIN: u64 = 8 << 20;

impl Raft {
    /// Returns the index after which compaction keeps the entries, because other members must apply them to get the
    /// results of their proposals.
    #[must_use]
    pub fn kept_for_results(&self) -> Option<LogIndex> {
        self.kept_for_results
    }

    pub(crate) fn keep_for_results(&mut self, after: Option<LogIndex>) {
        self.kept_for_results = after;
    }

    /// Handles [`super::Input::Applied`], and compacts the log if it has grown beyond its limits.
    pub(super) fn applied(&mut self, index: LogIndex, durable: LogIndex) {
        if index < self.log.start() {
            return; // The report is about a state that a snapshot has since replaced.
        }
        assert!(index <= self.emitted, "applied {index}, but only {} was emitted", self.emitted);
        assert!(durable <= index, "durable applied index {durable} > applied {index}");
        if self.log.durable() < index {
            // The report predates a snapshot too, because nothing is applied after a snapshot until its record is
            // durable.
            return;
        }
        self.log.set_applied(index);
        for progress in self.leader.iter_mut().flat_map(|leader| leader.peers.values_mut()) {
            progress.release_kept_entries(index);
        }
        let config = &self.config;
        // Keep the entries that follow a snapshot until its receiver has caught up, unless the receiver is inactive or
        // the entries take too much space. A running transfer counts as activity, so a follower that pauses briefly
        // does not have to start over. A transfer that makes no progress is aborted elsewhere.
        let is_active = |it: &Progress| it.is_sending_snapshot || it.is_recently_active(self.now, config);
        let catchups = config.catchup_bytes.saturating_mul(KEPT_CATCHUPS_MAX);
        let bytes_max = |it: &Progress| catchups.saturating_add(it.snapshot_bytes.saturating_mul(KEPT_SNAPSHOTS_MAX));
        let peers = self.leader.iter().flat_map(|leader| leader.peers.values());
        let is_short = index.0 - self.log.start().0 <= self.kept_entries_max();
        let served = peers.filter(|it| is_active(it) && is_short && self.log.applied_bytes() <= bytes_max(it));
        let limit = served.filter_map(|progress| progress.kept_after).fold(durable, LogIndex::min);
        reach!(LogKeptForSnapshot if limit < durable);
        let unneeded = self.kept_for_results.map_or(limit, |kept| kept.min(limit));
        let usual = self.log.compaction_point(config.catchup_entries, config.catchup_bytes, unneeded);
        // The entries that are kept for results have a limit too. A follower's is lower, because it knows less exactly
        // which entries are needed, and so keeps some even in a healthy cluster.
        let results_bytes = if self.role == Role::Leader { catchups } else { config.catchup_bytes };
        let forced = self.log.compaction_point(u64::MAX, results_bytes.max(KEPT_FOR_RESULTS_BYTES_MIN), limit);
        let Some(point) = usual.max(forced) else { return };
        self.log.compact(point);
        let term = self.log.term(point).expect("the compaction point's term is kept");
        let config = self.log.config_at(point).1.clone();
        self.records.push(Record::Compact { index: point, term, config });
    }

    /// Handles [`super::Input::Install`]. Replaces the log with the snapshot, unless the snapshot is invalid or
    /// obsolete or the log already contains its last entry.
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
            // The log already contains the snapshot's last entry. Keep the log, because this member may have
            // acknowledged later entries.
            if self.role != Role::Follower {
                // Stop campaigning, because this member may not be a voter in the newly committed configuration.
                self.become_follower(self.term, None, out);
            }
            self.commit = index;
            self.received = self.received.max(index);
            out.push(Output::DiscardSnapshot { generation });
        } else {
            reach!(SnapshotReplacesLog if self.log.last() > self.log.start());
            if term == self.term {
                // The current leader created the snapshot's last entry, so the entries that match its log are committed.
                // Apply them first, because the snapshot lacks their results. An applier that is behind by more than the
                // memory limit skips the rest.
                self.commit = self.received.min(index);
                self.emit_committed(out);
            }
            // Stop campaigning, because this member may not be a voter in the snapshot's configuration.
            self.become_follower(term.max(self.term), None, out);
            // Dropping the log is safe. Each entry is either committed and covered by the snapshot, or conflicts with
            // the committed log and can never be committed.
            self.log.restore(index, term, config.clone(), self.next_write);
            self.records.push(Record::Snapshot { index, term, config, generation });
            (self.commit, self.settled, self.emitted) = (index, index, index);
            self.received = self.received.max(index);
            self.hold(self.next_write, Output::Restore { index, generation });
        }
        if let Some(leader) = self.leader_id.filter(|id| *id != self.id()) {
            self.acknowledge(leader, self.commit, out); // Committed entries always match the leader's log.
        }
    }

    /// Handles [`super::Input::SnapshotProgress`].
    pub(super) fn snapshot_progress(&mut self, to: NodeId, bytes: u64) {
        if let Some(progress) = self.leader.as_mut().and_then(|leader| leader.peers.get_mut(&to)) {
            progress.snapshot_bytes = progress.snapshot_bytes.saturating_add(bytes);
        }
    }

    /// Handles [`super::Input::SnapshotSent`].
    pub(super) fn snapshot_sent(&mut self, to: NodeId, index: Option<LogIndex>) {
        let last = self.log.last();
        let Some(progress) = self.leader.as_mut().and_then(|leader| leader.peers.get_mut(&to)) else { return };
        progress.snapshot_ended(index.filter(|index| *index <= last));
    }
}
