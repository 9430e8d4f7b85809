//! The leader's view of each follower's log, and flow control for appends. (Raft figure 2, nextIndex and matchIndex;
//! Raft thesis §10.2.1; etcd: package tracker)

use alloc::collections::{BTreeSet, VecDeque};
use core::time::Duration;

use super::Config;
use super::congestion::can_congest;
use crate::{FeatureLevel, Incarnation, Instant, LogIndex};

/// How the leader sends entries to a follower. (etcd: StateProbe, StateReplicate, StateSnapshot)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProgressState {
    /// The leader does not know where the logs match. It sends one append at a time and waits for the reply.
    Probe {
        /// Whether an append is outstanding. The reply to a later heartbeat also clears this flag, if it shows that
        /// the append was lost.
        waiting: bool,
    },
    /// The logs match. The leader pipelines appends, up to the in-flight limits.
    Replicate,
    /// The follower needs entries that have been compacted. The leader sends a snapshot, and pauses appends until the
    /// transfer ends or the follower acknowledges enough of the log.
    Snapshot,
}

impl crate::rest::Temporary for ProgressState {
    fn is_clear(&self) -> bool {
        *self == Self::Replicate
    }
}

/// The leader's replication state for one follower. It applies to one incarnation of the follower's disk, and is reset
/// when a different incarnation replies.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The incarnation that replied most recently. Before the first reply, this is the incarnation in the
    /// configuration.
    pub(super) incarnation: Incarnation,
    /// Whether this incarnation has reported state Normal, which its replies need to count towards quorums. Once true,
    /// it stays true for this incarnation.
    pub(super) is_normal: bool,
    /// The match index. The follower's log is durable and matches the leader's log up to this index. It decreases only
    /// when the progress is reset.
    pub(super) matched: LogIndex,
    /// The index of the next entry to send. `matched < next`
    pub(super) next: LogIndex,
    /// The replication mode for this follower.
    pub(super) state: ProgressState,
    /// The unacknowledged appends, each as its last index and its size in bytes. The indexes ascend and are within
    /// `matched + 1 .. next`.
    inflight: VecDeque<(LogIndex, u64)>,
    /// The total size of the appends in `inflight`, in bytes.
    inflight_bytes: u64,
    /// The latest heartbeat round that the follower has answered.
    pub(super) round: u64,
    /// The latest heartbeat round in which the follower reported damaged state or was known to be rolled back.
    pub(super) damaged_round: Option<u64>,
    /// The highest feature level that the follower supports, as reported in its reply to `round`.
    pub(super) feature_level_max: Option<FeatureLevel>,
    /// A heartbeat round, and the last index sent before that round started. If the follower's reply to that round
    /// reports a lower index, appends were lost.
    mark: Option<(u64, LogIndex)>,
    /// When the round in `mark` started.
    marked_at: Instant,
    /// The size of the entries in the outstanding probe, in bytes.
    probe_bytes: u64,
    /// The latest heartbeat round that started while the link was congested (see [`super::congestion`]), or 0.
    pub(super) congested_round: u64,
    /// Whether the latest heartbeat in `mark`, or the one before it, has waited behind entries for a long time.
    is_queue_long: bool,
    /// Whether a reply has cleared `mark` since the last round started.
    is_mark_answered: bool,
    /// The shortest time from a round in `mark` to the first round after its reply. It reflects the follower's distance.
    pub(super) least_delay: Option<Duration>,
    /// A heartbeat round, and the value of `matched` when that round started. It is used to detect a rollback (see
    /// [`super::rollback`]).
    pub(super) matched_before: Option<(u64, LogIndex)>,
    /// Whether this incarnation has lost entries that it had acknowledged. If so, it does not count towards quorums and
    /// is due to be excluded.
    pub(super) is_rolled_back: bool,
    /// The last matching index in the reply to `round`, unless that heartbeat may have overtaken entries.
    pub(super) received: Option<LogIndex>,
    /// How many times the leader has gone back to entries that it had already sent.
    pub(super) resends: u64,
    /// An index that the follower has received, and when it reported that. Its sync is over once `matched` reaches it.
    pub(super) syncing: (LogIndex, Instant),
    /// The latest commit index sent to the follower.
    pub(super) sent_commit: LogIndex,
    /// When the leader last heard from the follower. Before the first reply, this is when the progress was created.
    pub(super) heard: Instant,
    /// Whether the follower has replied in the leader's current term.
    pub(super) is_heard: bool,
    /// Whether the follower takes no entries and no snapshot, because it lacks disk space.
    pub(super) is_paused: bool,
    /// Whether the follower is paused, or may soon be.
    pub(super) is_out_of_room: bool,
    /// Whether a snapshot transfer to the follower is running. Only one runs at a time.
    pub(super) is_sending_snapshot: bool,
    /// Compaction keeps the entries after this index for the follower. It is set from the start of a snapshot transfer
    /// until the follower has caught up.
    pub(super) kept_after: Option<LogIndex>,
    /// The number of bytes of the snapshot that the follower has stored so far.
    pub(super) snapshot_bytes: u64,
    /// Whether `incarnation` is still the one from the configuration, because no other incarnation has replied in this
    /// term.
    is_configured: bool,
    /// How many times the match index was reset, because of a new incarnation or a rollback.
    pub(super) resets: u64,
    /// The incarnations that are known to have been superseded. Their messages are ignored (see
    /// [`Progress::note_incarnation`]).
    ended: BTreeSet<Incarnation>,
    /// Other incarnations that replied in this term and may be older or newer than `incarnation`.
    unordered: BTreeSet<Incarnation>,
    /// The first heartbeat round that started after `incarnation` first replied. An answer to this round or a later one
    /// proves that it is the newest incarnation.
    pub(super) first_round: u64,
    /// The leader's commit index at the time when `incarnation` was proven to be the newest. The follower has caught up
    /// once `matched` reaches this index.
    pub(super) catch_up_index: Option<LogIndex>,
}

crate::at_rest! {
    Progress if is_heard {
        temporary: state, inflight, inflight_bytes, probe_bytes, is_queue_long, is_rolled_back, is_paused,
            is_out_of_room, is_sending_snapshot, kept_after, unordered;
        lasting: incarnation, is_normal, matched, next, round, damaged_round, feature_level_max, mark, marked_at,
            congested_round, is_mark_answered, least_delay, matched_before, received, resends, syncing, sent_commit,
            heard, is_heard, snapshot_bytes, is_configured, resets, ended, first_round, catch_up_index;
    }
}

impl Progress {
    /// Returns whether the follower has replied within the election timeout. A new progress also counts as active for
    /// that long. (etcd: RecentActive)
    pub(super) fn is_recently_active(&self, now: Instant, config: &Config) -> bool {
        now < self.heard + config.election_timeout
    }

    /// Returns whether a decision may count on the follower to store further entries. Removals, promotions, exclusions
    /// and handovers all use this definition.
    pub(super) fn can_take_entries(&self, now: Instant, config: &Config) -> bool {
        self.is_recently_active(now, config) && !self.is_out_of_room
    }

    /// Creates the progress of a follower whose log is unknown, after an election or a configuration change. Probing
    /// starts at index `next`.
    pub(super) fn new(incarnation: Incarnation, next: LogIndex, now: Instant) -> Self {
        Self {
            incarnation,
            is_normal: false,
            matched: LogIndex(0),
            next,
            state: ProgressState::Probe { waiting: false },
            inflight: VecDeque::new(),
            inflight_bytes: 0,
            round: 0,
            damaged_round: None,
            feature_level_max: None,
            mark: None,
            marked_at: now,
            probe_bytes: 0,
            congested_round: 0,
            is_queue_long: false,
            is_mark_answered: false,
            least_delay: None,
            matched_before: None,
            is_rolled_back: false,
            received: None,
            resends: 0,
            syncing: (LogIndex(0), now),
            sent_commit: LogIndex(0),
            heard: now,
            is_heard: false,
            is_paused: false,
            is_out_of_room: false,
            is_sending_snapshot: false,
            kept_after: None,
            snapshot_bytes: 0,
            is_configured: true,
            resets: 0,
            ended: BTreeSet::new(),
            unordered: BTreeSet::new(),
            first_round: 1,
            catch_up_index: None,
        }
    }

    /// Records a reply from `incarnation`. Returns false if the reply must be ignored because that incarnation has been
    /// superseded.
    ///
    /// If the incarnation differs from the previous one, the progress is reset and probing restarts at `next`. `round`
    /// is the leader's latest heartbeat round.
    ///
    /// Messages can be reordered, so an incarnation that replies for the first time is not necessarily newer. The
    /// leader orders incarnations with two rules:
    /// - Every reply in this term comes from the configured incarnation or a newer one, because the configuration
    ///   predates the request.
    /// - If an incarnation answers a round that started after its first reply, it is newer than all incarnations that
    ///   replied before it.
    ///
    /// Until one of these rules applies, the leader accepts each incarnation's replies but credits them only to that
    /// incarnation.
    pub(super) fn note_incarnation(
        &mut self,
        incarnation: Incarnation,
        is_normal: bool,
        round: u64,
        next: LogIndex,
        now: Instant,
    ) -> bool {
        if incarnation != self.incarnation {
            if self.ended.contains(&incarnation) {
                reach!(OldIncarnationHeard);
                return false;
            }
            let (mut ended, mut unordered) = (core::mem::take(&mut self.ended), core::mem::take(&mut self.unordered));
            if self.is_configured { &mut ended } else { &mut unordered }.insert(self.incarnation);
            unordered.remove(&incarnation);
            reach!(NewIncarnationHeard);
            let is_sending_snapshot = self.is_sending_snapshot;
            *self = Self {
                is_configured: false,
                resets: self.resets + 1,
                ended,
                unordered,
                is_sending_snapshot,
                kept_after: self.kept_after,
                snapshot_bytes: self.snapshot_bytes,
                first_round: round + 1,
                ..Self::new(incarnation, next, now)
            };
            if is_sending_snapshot {
                reach!(SnapshotToOldIncarnation);
                self.state = ProgressState::Snapshot;
            }
        }
        self.is_normal |= is_normal;
        self.heard = now;
        self.is_heard = true;
        true
    }

    /// Resets the match index to 0 and probes the follower's log again from `next`. A running snapshot transfer
    /// continues.
    pub(super) fn forget_match(&mut self, next: LogIndex) {
        (self.matched, self.mark, self.resets) = (LogIndex(0), None, self.resets + 1);
        if self.state != ProgressState::Snapshot {
            self.become_probe(next);
        }
    }

    /// Records the follower's reply to heartbeat `round`, in which it reported support for feature levels up to
    /// `level`. `commit` is the leader's commit index.
    pub(super) fn heartbeat_answered(&mut self, round: u64, level: FeatureLevel, commit: LogIndex) {
        if round >= self.round {
            self.feature_level_max = Some(level);
        }
        self.round = self.round.max(round);
        if self.catch_up_index.is_none() && self.round >= self.first_round {
            self.catch_up_index = Some(commit);
            self.ended.append(&mut self.unordered);
        }
    }

    /// Records that the follower's log is durable and matches the leader's log up to `index`. `start` is the leader's
    /// compaction point and `last` is its last index. (etcd: MaybeUpdate)
    pub(super) fn append_accepted(&mut self, index: LogIndex, start: LogIndex, last: LogIndex) {
        let is_news = index > self.matched;
        if is_news {
            self.matched = index;
            while self.inflight.front().is_some_and(|(last, _)| *last <= index) {
                let (_, bytes) = self.inflight.pop_front().expect("checked above");
                self.inflight_bytes -= bytes;
            }
        }
        self.next = self.next.max(self.matched.next());
        match self.state {
            // A heartbeat reply reports only the entries that the follower knows to match. If their successors are
            // compacted, the probe continues, because it may find a later match and avoid a snapshot.
            ProgressState::Probe { .. } if self.matched < start && start < self.next => {}
            // A probe carries an entry if there is one to send, so a reply that does not advance the match index is
            // stale. If it ended the probe, every duplicate reply would cause all in-flight appends to be resent.
            ProgressState::Probe { .. } if is_news || (index == self.matched && self.next > last) => {
                self.become_replicate(self.matched);
            }
            ProgressState::Snapshot if self.matched >= start && self.matched > LogIndex(0) => {
                self.become_replicate(self.matched);
            }
            _ => {}
        }
    }

    /// Allows compaction of the entries that the follower has acknowledged. Once the follower reaches `applied`, the
    /// leader's applied index, no entries are kept for it. Until then it needs the entries that were appended during
    /// its snapshot transfer.
    pub(super) fn release_kept_entries(&mut self, applied: LogIndex) {
        self.kept_after = self.kept_after.filter(|_| self.matched < applied).map(|kept| kept.max(self.matched));
    }

    /// Handles the rejection of an append whose previous index was `prev`. `hint` is the highest index at which the
    /// logs may match. (etcd: MaybeDecrTo)
    pub(super) fn append_refused(&mut self, prev: LogIndex, hint: LogIndex) {
        match self.state {
            ProgressState::Replicate if prev > self.matched => {
                reach!(PipelineRefused);
                self.become_probe(self.matched.next());
            }
            ProgressState::Probe { .. } if prev.next() == self.next => {
                reach!(ProbeGoesBack);
                let next = LogIndex(prev.0.max(1)).min(hint.next()).max(self.matched.next());
                self.become_probe(next);
                // If the follower rejects an entry that it had acknowledged, its disk was rolled back. Wait for a
                // heartbeat reply, because an immediate retry would be rejected again.
                self.state = ProgressState::Probe { waiting: prev <= self.matched && prev > LogIndex(0) };
            }
            _ => reach!(StaleRefusal), // The rejection is for an append that has been superseded.
        }
    }

    /// Notes which appends precede the heartbeat of `round`, and whether appends are delaying an earlier heartbeat.
    pub(super) fn round_started(&mut self, round: u64, now: Instant, config: &Config) {
        let (sent, bytes) = match self.state {
            ProgressState::Replicate => (self.last_sent(), self.inflight_bytes),
            ProgressState::Probe { waiting: true } => (self.next, self.probe_bytes),
            ProgressState::Probe { waiting: false } | ProgressState::Snapshot => return,
        };
        let delay = now.since(self.marked_at);
        if core::mem::take(&mut self.is_mark_answered) {
            self.least_delay = Some(self.least_delay.map_or(delay, |least| least.min(delay)));
        }
        // A leader that has had a queue since its election has never seen the distance alone.
        let distance = self.least_delay.unwrap_or_default().min(config.election_timeout);
        // The wait for a bundle and the wait for the next round can each add a heartbeat interval.
        let explained = distance + 2 * config.heartbeat;
        let is_late = delay >= explained.max(config.election_timeout / 4);
        self.is_queue_long = can_congest(bytes) && (is_late || (self.is_queue_long && self.mark.is_some()));
        if self.mark.is_none() {
            (self.mark, self.marked_at) = (Some((round, sent)), now);
        } else if can_congest(bytes) && now >= self.marked_at + config.heartbeat {
            self.congested_round = round;
        }
    }

    /// Returns whether the link is [overloaded](super::congestion).
    pub(super) fn is_overloaded(&self) -> bool {
        self.is_queue_long && can_congest(self.inflight_bytes)
    }

    /// Uses the follower's reply to heartbeat `round` to detect lost appends. `received` is the index up to which the
    /// follower's log matches, including entries that are not durable yet. If entries sent before that heartbeat are
    /// missing, a probe begins with the first of them, or a paused probe is resumed.
    pub(super) fn resend_lost_appends(&mut self, round: u64, received: LogIndex) {
        let Some((_, sent)) = self.mark.filter(|(mark, _)| *mark <= round && !self.may_overtake(round)) else { return };
        (self.mark, self.is_mark_answered) = (None, true);
        if let ProgressState::Probe { waiting } = &mut self.state
            && received < self.next
        {
            *waiting = false;
        }
        let agreed = received.max(self.matched);
        if self.state == ProgressState::Replicate && agreed < sent {
            reach!(AppendsLost);
            // The follower will refuse the appends that are still in flight. A probe ignores those refusals, which would
            // otherwise cause a second resend.
            self.become_probe(agreed.next());
        }
    }

    /// Pauses appends until the follower has a snapshot, and keeps the entries after `applied` for it. Returns true if
    /// the caller must start a snapshot transfer, and false if one is already running.
    pub(super) fn become_snapshot(&mut self, applied: LogIndex) -> bool {
        self.clear_inflight();
        self.state = ProgressState::Snapshot;
        self.kept_after = Some(self.kept_after.map_or(applied, |kept| kept.max(applied)));
        let is_started = !core::mem::replace(&mut self.is_sending_snapshot, true);
        if is_started {
            self.snapshot_bytes = 0;
        }
        is_started
    }

    /// Records the end of a snapshot transfer. `index` is the last index of the installed snapshot, or `None` if the
    /// transfer failed.
    pub(super) fn snapshot_ended(&mut self, index: Option<LogIndex>) {
        self.is_sending_snapshot = false;
        reach!(SnapshotFailed if index.is_none());
        if index.is_none() {
            self.kept_after = None;
        }
        if self.state == ProgressState::Snapshot {
            self.become_probe(index.unwrap_or_default().max(self.matched).next());
            // After a failure, wait for a heartbeat reply before trying again.
            self.state = ProgressState::Probe { waiting: index.is_none() };
        }
    }

    /// Records that an append was sent. `last` is the index of its last entry, and `bytes` is the size of its entries.
    pub(super) fn append_sent(&mut self, last: LogIndex, bytes: u64) {
        match &mut self.state {
            ProgressState::Probe { waiting } => (*waiting, self.probe_bytes) = (true, bytes),
            ProgressState::Replicate => {
                self.inflight.push_back((last, bytes));
                self.inflight_bytes += bytes;
                self.next = last.next();
            }
            ProgressState::Snapshot => unreachable!("appends are paused in state Snapshot"),
        }
    }

    /// Returns the index just before `next`. In state `Replicate`, this is the last index sent.
    fn last_sent(&self) -> LogIndex {
        LogIndex(self.next.0 - 1)
    }

    /// Returns whether the in-flight window is full. At least one append is always allowed, whatever the limits are.
    pub(super) fn is_full(&self, messages_max: u64, bytes_max: u64) -> bool {
        self.inflight.len() as u64 >= messages_max.max(1)
            || (self.inflight_bytes >= bytes_max && !self.inflight.is_empty())
    }

    /// Returns roughly how many bytes of entries can be sent before the follower has to reply.
    pub(super) fn room(&self, config: &Config) -> u64 {
        let messages_max = if self.state == ProgressState::Replicate { config.inflight_messages_max } else { 1 };
        let messages = messages_max.saturating_sub(self.inflight.len() as u64);
        let bytes = config.inflight_bytes_max.saturating_sub(self.inflight_bytes);
        bytes.min(messages.saturating_mul(config.append_bytes_max)).max(config.append_bytes_max)
    }

    fn become_replicate(&mut self, matched: LogIndex) {
        self.clear_inflight();
        self.state = ProgressState::Replicate;
        self.next = matched.next();
    }

    fn become_probe(&mut self, next: LogIndex) {
        self.resends += 1;
        self.clear_inflight();
        self.state = ProgressState::Probe { waiting: false };
        self.next = next;
    }

    fn clear_inflight(&mut self) {
        self.mark = None;
        self.probe_bytes = 0;
        self.inflight.clear();
        self.inflight_bytes = 0;
    }

    /// Asserts the invariants of this progress, given the leader's last index. The time is linear in the number of
    /// in-flight appends.
    pub(super) fn check_deep(&self, last: LogIndex) {
        assert!(self.matched < self.next, "matched {} >= next {}", self.matched, self.next);
        assert!(self.next <= last.next(), "next {} beyond last {last}", self.next);
        let bytes = self.inflight.iter().map(|(_, bytes)| *bytes).sum::<u64>();
        assert!(bytes == self.inflight_bytes, "{} bytes in flight, not {bytes}", self.inflight_bytes);
        assert!(
            self.inflight.iter().all(|(last, _)| *last > self.matched && *last < self.next),
            "in-flight appends out of range: {:?}",
            self.inflight
        );
        assert!(!self.ended.contains(&self.incarnation), "current incarnation {} is superseded", self.incarnation);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: LogIndex = LogIndex(0);
    const LAST: LogIndex = LogIndex(9);

    #[test]
    fn a_growing_delay_is_an_overload_but_a_long_distance_is_not() {
        let config = Config::new(1);
        for (delays_ms, expected) in [([100, 400], true), ([400, 400], false), ([400, 700], true)] {
            let (mut progress, mut now) = (Progress::new(Incarnation(1), LogIndex(6), Instant(0)), Instant(0));
            progress.append_accepted(LogIndex(5), START, LAST);
            progress.append_sent(LogIndex(6), crate::raft::congestion::CONGESTED_BYTES_MIN);
            progress.round_started(1, now, &config);
            for (round, delay) in (1..).zip(delays_ms) {
                progress.resend_lost_appends(round, LogIndex(6));
                now = now + Duration::from_millis(delay);
                progress.round_started(round + 1, now, &config);
            }
            assert_eq!(progress.is_overloaded(), expected, "{delays_ms:?}");
        }
    }

    #[test]
    fn a_loss_that_a_heartbeat_and_a_refusal_both_reveal_is_repaired_once() {
        let mut progress = Progress::new(Incarnation(1), LogIndex(6), Instant(0));
        progress.append_accepted(LogIndex(5), START, LAST);
        progress.append_sent(LogIndex(7), 100);
        progress.round_started(1, Instant(0), &Config::new(1));
        progress.append_sent(LogIndex(8), 100);
        progress.resend_lost_appends(1, LogIndex(5));
        assert_eq!(progress.next, LogIndex(6));
        progress.append_sent(LogIndex(8), 200);
        progress.append_refused(LogIndex(7), LogIndex(5));
        assert_eq!(progress.resends, 1);
    }

    #[test]
    fn an_acknowledgement_that_tells_nothing_new_does_not_end_a_probe() {
        // If a stale acknowledgement ended the probe, all in-flight appends would be resent. On a link that duplicates
        // messages, their rejections would start another probe, and the cycle would never end.
        let mut progress = Progress::new(Incarnation(1), LogIndex(6), Instant(0));
        progress.append_accepted(LogIndex(5), START, LAST);
        assert_eq!((progress.state, progress.next), (ProgressState::Replicate, LogIndex(6)));
        progress.append_sent(LogIndex(6), 1);
        progress.append_sent(LogIndex(7), 1);
        progress.append_refused(LogIndex(6), LogIndex(5));
        assert_eq!((progress.state, progress.next), (ProgressState::Probe { waiting: false }, LogIndex(6)));
        progress.append_sent(LogIndex(6), 1);
        progress.append_accepted(LogIndex(5), START, LAST);
        assert_eq!(
            progress.state,
            ProgressState::Probe { waiting: true },
            "a stale acknowledgement does not end the probe"
        );
        progress.append_accepted(LogIndex(6), START, LAST);
        assert_eq!((progress.state, progress.next), (ProgressState::Replicate, LogIndex(7)));
        progress.check_deep(LAST);
    }

    #[test]
    fn an_acknowledgement_of_compacted_entries_does_not_hide_a_later_match() {
        let mut progress = Progress::new(Incarnation(1), LogIndex(9), Instant(0));
        progress.append_sent(LogIndex(9), 1);
        progress.append_accepted(LogIndex(4), LogIndex(5), LAST);
        progress.append_refused(LogIndex(8), LogIndex(5));
        assert_eq!((progress.state, progress.next), (ProgressState::Probe { waiting: false }, LogIndex(6)));
    }

    #[test]
    fn a_probe_without_an_entry_ends_with_an_answer_that_tells_nothing_new() {
        let mut progress = Progress::new(Incarnation(1), LogIndex(6), Instant(0));
        progress.append_accepted(LogIndex(5), START, LogIndex(5));
        progress.append_refused(LogIndex(6), LogIndex(5));
        assert_eq!(progress.state, ProgressState::Probe { waiting: false });
        progress.append_accepted(LogIndex(5), START, LogIndex(5));
        assert_eq!((progress.state, progress.next), (ProgressState::Replicate, LogIndex(6)));
    }
}
