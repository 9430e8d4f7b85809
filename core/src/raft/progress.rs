//! What the leader knows of a follower. (Raft figure 2, nextIndex and matchIndex; thesis §10.2.1; etcd: package
//! tracker)

use alloc::collections::{BTreeSet, VecDeque};

use super::Config;
use crate::{FeatureLevel, Incarnation, Instant, LogIndex};

/// How the leader sends entries to a follower. (etcd: StateProbe, StateReplicate, StateSnapshot)
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProgressState {
    /// It is not known where the logs agree. One append is sent at a time, and none while `waiting` for its answer.
    Probe {
        /// An append is under way. The answer to a heartbeat ends the wait, too, because the append may be lost.
        waiting: bool,
    },
    /// The logs agree. Appends follow each other without waiting, within the limits of what may be in flight.
    Replicate,
    /// The follower needs entries that the log no longer has. It is sent a snapshot, and no appends until that has
    /// ended.
    Snapshot,
}

/// What the leader knows of one follower; all of it concerns one incarnation of the follower's disk.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The incarnation that was heard last (before any was heard: the configured one).
    pub(super) incarnation: Incarnation,
    /// That incarnation said that it is in state Normal: its votes and acknowledgements count. Once true it stays true.
    pub(super) is_normal: bool,
    /// The log of this incarnation is durable and equal to the leader's up to here. Falls only with a reset.
    pub(super) matched: LogIndex,
    /// The next entry to send. `matched < next`
    pub(super) next: LogIndex,
    /// How to send it.
    pub(super) state: ProgressState,
    /// Appends in flight: the last index of each and its bytes. Indexes ascend, within `matched + 1 .. next`.
    inflight: VecDeque<(LogIndex, u64)>,
    /// The sum of their bytes.
    inflight_bytes: u64,
    /// The last heartbeat round that it has answered.
    pub(super) round: u64,
    /// The last heartbeat round with which it said that its applied state is damaged.
    pub(super) damaged_round: Option<u64>,
    /// The highest feature level that it supports, as it said with the last round.
    pub(super) feature_level_max: Option<FeatureLevel>,
    /// A heartbeat round, and the last index sent before it. If the follower has received less when it answers that
    /// round, appends were lost.
    pub(super) mark: Option<(u64, LogIndex)>,
    /// A heartbeat round, and `matched` when that round began. See [`super::rollback`].
    pub(super) matched_before: Option<(u64, LogIndex)>,
    /// This incarnation has lost entries that it had acknowledged: it does not count, and is to be excluded.
    pub(super) is_rolled_back: bool,
    /// The last commit index that it was sent.
    pub(super) sent_commit: LogIndex,
    /// When it was last heard; before that, when this leadership (or its membership) began.
    pub(super) heard: Instant,
    /// It was heard in this leadership.
    pub(super) is_heard: bool,
    /// A snapshot is being sent to it: no other one is started.
    pub(super) is_sending_snapshot: bool,
    /// Log entries after this index are kept for it, from the start of a snapshot until it has caught up.
    pub(super) kept_after: Option<LogIndex>,
    /// Bytes of the snapshot that it has stored so far.
    pub(super) snapshot_bytes: u64,
    /// No incarnation but the configured one was heard in this leadership.
    is_configured: bool,
    /// How often everything above started over, for another incarnation or after a rollback.
    pub(super) resets: u64,
    /// Incarnations that are known to have ended, see [`Progress::note_incarnation`].
    ended: BTreeSet<Incarnation>,
    /// Other incarnations heard in this leadership. It is not known whether they came before the present one.
    unordered: BTreeSet<Incarnation>,
    /// The first heartbeat round that began after this incarnation was first heard. If it answers that round, it is the
    /// latest incarnation.
    pub(super) first_round: u64,
    /// The commit index when this incarnation was known to be the latest. Once it has that entry, it has caught up.
    pub(super) catch_up_index: Option<LogIndex>,
}

impl Progress {
    /// Whether it was heard within an election timeout. (etcd: RecentActive)
    pub(super) fn is_recently_active(&self, now: Instant, config: &Config) -> bool {
        now < self.heard + config.election_timeout
    }

    /// A follower at the start of a leadership, or one that was just configured. `next` is the first index to try.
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
            matched_before: None,
            is_rolled_back: false,
            sent_commit: LogIndex(0),
            heard: now,
            is_heard: false,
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

    /// Notes that `incarnation` of the follower's disk was heard. False if that incarnation is known to have ended. An
    /// incarnation other than the last one starts with nothing. `round` is the latest heartbeat round, `next` the first
    /// index to try.
    ///
    /// Messages overtake each other, so an incarnation that is heard for the first time is not always a later one. Two
    /// facts help:
    /// - Every answer to this leadership comes from the configured incarnation or a later one, because the
    ///   configuration was there first.
    /// - An incarnation that answers a round which began after it was first heard is later than all that were heard
    ///   before.
    ///
    /// Until one of these decides, the leader believes what an incarnation says, but only for that incarnation.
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

    /// Forgets what the follower has acknowledged, and probes its log again from `next`.
    pub(super) fn forget_match(&mut self, next: LogIndex) {
        (self.matched, self.mark, self.resets) = (LogIndex(0), None, self.resets + 1);
        if self.state != ProgressState::Snapshot {
            self.become_probe(next);
        }
    }

    /// The follower answered heartbeat `round`, and supports feature levels up to `level`. `commit` is the leader's
    /// commit index.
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

    /// The follower's log is durable and equal to ours up to `index`. Our log starts after `start` and ends with
    /// `last`.
    pub(super) fn append_accepted(&mut self, index: LogIndex, start: LogIndex, last: LogIndex) {
        let is_news = index > self.matched;
        if is_news {
            self.matched = index;
            while self.inflight.front().is_some_and(|(last, _)| *last <= index) {
                let (_, bytes) = self.inflight.pop_front().expect("just seen");
                self.inflight_bytes -= bytes;
            }
        }
        self.next = self.next.max(self.matched.next());
        match self.state {
            // A probe carries an entry if there is one, so an answer that says nothing new is an old one. If it counted
            // as the probe's answer, every duplicate would cause all appends in flight to be sent again.
            ProgressState::Probe { .. } if is_news || (index == self.matched && self.next > last) => {
                self.become_replicate(self.matched);
            }
            ProgressState::Snapshot if self.matched >= start && self.matched > LogIndex(0) => {
                self.become_replicate(self.matched);
            }
            _ => {}
        }
    }

    /// The leader has applied the log up to `applied`. Stops keeping the entries that the follower has, and stops keeping
    /// any once it has caught up. Until then it needs the entries that were written while its snapshot was sent.
    pub(super) fn release_kept_entries(&mut self, applied: LogIndex) {
        self.kept_after = self.kept_after.filter(|_| self.matched < applied).map(|kept| kept.max(self.matched));
    }

    /// The follower's log does not agree with ours at `prev`, but may agree at `hint`.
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
                // It had acknowledged that entry, and an old copy of its disk does not have it: it will refuse again.
                self.state = ProgressState::Probe { waiting: prev <= self.matched && prev > LogIndex(0) };
            }
            _ => reach!(StaleRefusal), // It answers an append that something later has replaced.
        }
    }

    /// With its answer to heartbeat `round` the follower said that its log equals ours up to `received`, durable or
    /// not. If appends that were sent before that heartbeat are missing, they are sent again.
    pub(super) fn resend_lost_appends(&mut self, round: u64, received: LogIndex) {
        if let ProgressState::Probe { waiting } = &mut self.state {
            *waiting = false;
        }
        let Some((_, sent)) = self.mark.filter(|(mark, _)| *mark <= round) else { return };
        self.mark = None;
        if self.state == ProgressState::Replicate && received < sent {
            reach!(AppendsLost);
            // All that was sent after `received` and before the heartbeat is lost, or so late that it does not matter.
            let agreed = received.max(self.matched);
            while self.inflight.back().is_some_and(|(last, _)| *last > agreed) {
                let (_, bytes) = self.inflight.pop_back().expect("just seen");
                self.inflight_bytes -= bytes;
            }
            self.next = agreed.next();
        }
    }

    /// Sends nothing but a snapshot from now on. Entries after `applied` are kept meanwhile. True if sending a snapshot
    /// has to be started for that.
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

    /// Sending a snapshot has ended. The follower has installed it up to `index`, or not at all.
    pub(super) fn snapshot_ended(&mut self, index: Option<LogIndex>) {
        self.is_sending_snapshot = false;
        reach!(SnapshotFailed if index.is_none());
        if index.is_none() {
            self.kept_after = None;
        }
        if self.state == ProgressState::Snapshot {
            self.become_probe(index.unwrap_or_default().max(self.matched).next());
            // After a failure the next attempt waits until the follower is heard.
            self.state = ProgressState::Probe { waiting: index.is_none() };
        }
    }

    /// Notes an append that was sent: entries up to `last`, `bytes` together.
    pub(super) fn append_sent(&mut self, last: LogIndex, bytes: u64) {
        match &mut self.state {
            ProgressState::Probe { waiting } => *waiting = true,
            ProgressState::Replicate => {
                self.inflight.push_back((last, bytes));
                self.inflight_bytes += bytes;
                self.next = last.next();
            }
            ProgressState::Snapshot => unreachable!("no append is sent beside a snapshot"),
        }
    }

    /// The last index sent.
    pub(super) fn last_sent(&self) -> LogIndex {
        LogIndex(self.next.0 - 1)
    }

    /// Whether no more may be in flight. One append always may.
    pub(super) fn is_full(&self, messages_max: u64, bytes_max: u64) -> bool {
        self.inflight.len() as u64 >= messages_max.max(1)
            || (self.inflight_bytes >= bytes_max && !self.inflight.is_empty())
    }

    fn become_replicate(&mut self, matched: LogIndex) {
        self.clear_inflight();
        self.state = ProgressState::Replicate;
        self.next = matched.next();
    }

    fn become_probe(&mut self, next: LogIndex) {
        self.clear_inflight();
        self.state = ProgressState::Probe { waiting: false };
        self.next = next;
    }

    fn clear_inflight(&mut self) {
        self.mark = None;
        self.inflight.clear();
        self.inflight_bytes = 0;
    }

    /// O(messages in flight).
    pub(super) fn check_deep(&self, last: LogIndex) {
        assert!(self.matched < self.next, "matched {} >= next {}", self.matched, self.next);
        assert!(self.next <= last.next(), "next {} beyond last {last}", self.next);
        let bytes = self.inflight.iter().map(|(_, bytes)| *bytes).sum::<u64>();
        assert!(bytes == self.inflight_bytes, "{} bytes in flight, not {bytes}", self.inflight_bytes);
        assert!(self.inflight.iter().all(|(last, _)| *last > self.matched && *last < self.next), "{:?}", self.inflight);
        assert!(!self.ended.contains(&self.incarnation), "incarnation {} has ended", self.incarnation);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: LogIndex = LogIndex(0);
    const LAST: LogIndex = LogIndex(9);

    #[test]
    fn an_acknowledgement_that_tells_nothing_new_does_not_end_a_probe() {
        // A former bug: it did, and all appends in flight were sent again. On links that duplicate messages their
        // refusals began the next probe, and so on for ever.
        let mut progress = Progress::new(Incarnation(1), LogIndex(6), Instant(0));
        progress.append_accepted(LogIndex(5), START, LAST);
        assert_eq!((progress.state, progress.next), (ProgressState::Replicate, LogIndex(6)));
        progress.append_sent(LogIndex(6), 1);
        progress.append_sent(LogIndex(7), 1);
        progress.append_refused(LogIndex(6), LogIndex(5));
        assert_eq!((progress.state, progress.next), (ProgressState::Probe { waiting: false }, LogIndex(6)));
        progress.append_sent(LogIndex(6), 1);
        progress.append_accepted(LogIndex(5), START, LAST);
        assert_eq!(progress.state, ProgressState::Probe { waiting: true }, "an old answer");
        progress.append_accepted(LogIndex(6), START, LAST);
        assert_eq!((progress.state, progress.next), (ProgressState::Replicate, LogIndex(7)));
        progress.check_deep(LAST);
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
