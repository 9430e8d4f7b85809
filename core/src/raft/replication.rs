//! Log replication: appends, heartbeats and the commit rule. (Raft §5.3, §5.4.2; Raft thesis §10.2)

use alloc::vec::Vec;

use super::eviction::Reader;
use super::progress::{Progress, ProgressState};
use super::quorum::agreed;
use super::{Body, Message, Output, Raft, Role};
use crate::entry::{Entry, Payload, Record, RecoveryState};
use crate::{Blob, Incarnation, LogIndex, NodeId, Term};

impl Raft {
    /// Handles [`super::Input::Propose`].
    pub(super) fn propose(&mut self, commands: Vec<Blob>, out: &mut Vec<Output>) {
        if self.leader.as_ref().is_none_or(|leader| leader.transfer.is_some()) {
            out.push(Output::Rejected { commands });
            return;
        }
        for command in commands {
            self.append_new(Payload::Command(command));
        }
    }

    /// Appends a new entry to the leader's log. It is sent to the followers at the end of the step.
    pub(super) fn append_new(&mut self, payload: Payload) {
        assert!(self.role == Role::Leader, "only leaders create entries");
        let is_config = matches!(payload, Payload::Config(_));
        self.append(Entry { term: self.term, index: self.log.last().next(), payload });
        if is_config {
            self.sync_peers();
        }
    }

    /// Appends `entry` to the in-memory log and to the current step's write. The two copies share the command's bytes.
    fn append(&mut self, entry: Entry) {
        self.records.push(Record::Entry(entry.clone()));
        self.log.append(entry, self.next_write);
    }

    /// On the leader, sends each follower its missing entries, up to the in-flight limits, and any new commit index.
    /// Requests a snapshot for a follower whose next entry has been compacted, and a read if it has been evicted.
    pub(super) fn send_appends(&mut self, out: &mut Vec<Output>) {
        let header = self.header();
        let Some(leader) = self.leader.as_mut() else { return };
        let config = &self.config;
        for (to, progress) in &mut leader.peers {
            if progress.is_paused {
                continue;
            }
            let send = |body| Output::Send { to: *to, message: header.with(body) };
            loop {
                let is_new = progress.next <= self.log.last();
                let is_due = match progress.state {
                    ProgressState::Snapshot => false,
                    ProgressState::Probe { waiting } => !waiting,
                    ProgressState::Replicate => {
                        is_new && !progress.is_full(config.inflight_messages_max, config.inflight_bytes_max)
                    }
                };
                reach!(WindowFull if is_new && !is_due && progress.state == ProgressState::Replicate);
                if !is_due {
                    break;
                }
                let prev_index = LogIndex(progress.next.0 - 1);
                let Some(prev_term) = self.log.term(prev_index) else {
                    // The follower needs a snapshot. Skip it if it is inactive or removed, because the transfer would
                    // hold back log compaction and block other transfers for no benefit.
                    let is_wanted = progress.is_recently_active(self.now, config) && !leader.removed.contains_key(to);
                    reach!(SnapshotNeeded if is_wanted);
                    if is_wanted && progress.become_snapshot(self.log.applied()) {
                        out.push(Output::NeedsSnapshot { to: *to });
                    }
                    break;
                };
                let (entries, bytes) = self.log.slice(progress.next, config.append_bytes_max);
                if is_new && entries.is_empty() {
                    let room = progress.room(config);
                    self.eviction.want(Reader::Follower(*to), &self.log, progress.next, self.settled, room);
                    break;
                }
                progress.append_sent(LogIndex(prev_index.0 + entries.len() as u64), bytes);
                progress.sent_commit = self.commit;
                out.push(send(Body::Append { prev_index, prev_term, entries, commit: self.commit }));
            }
            if progress.state == ProgressState::Replicate && progress.sent_commit < self.commit {
                progress.sent_commit = self.commit;
                out.push(send(Body::Commit { commit: self.commit }));
            }
        }
    }

    /// Accepts `from` as the leader of the current term and restarts the election timer. Returns false if the term
    /// already has a different leader, in which case the message must be ignored.
    fn follow_leader(&mut self, from: NodeId, out: &mut Vec<Output>) -> bool {
        if self.role == Role::Leader || self.leader_id.is_some_and(|id| id != from) {
            return false; // The message is invalid, because a term has at most one leader.
        }
        self.become_follower(self.term, Some(from), out);
        true
    }

    /// Handles a [`Body::Append`] from the current term.
    pub(super) fn on_append(
        &mut self,
        from: NodeId,
        prev: (LogIndex, Term),
        entries: Vec<Entry>,
        commit: LogIndex,
        out: &mut Vec<Output>,
    ) {
        if !is_well_formed(self.term, prev, &entries) || !self.follow_leader(from, out) {
            return;
        }
        let (prev_index, prev_term) = prev;
        let last_new = LogIndex(prev_index.0 + entries.len() as u64);
        // Compacted entries need no consistency check. They are committed, so they match the leader's log.
        if prev_index >= self.log.start() && self.log.term(prev_index) != Some(prev_term) {
            if prev_index <= self.commit {
                return; // The message is invalid, because committed entries never conflict.
            }
            reach!(AppendRefused);
            let hint_index = self.log.find_by_term(LogIndex(prev_index.0 - 1), prev_term);
            let hint_term = self.log.term(hint_index).unwrap_or_default();
            self.send_after_vote(from, Body::Refused { prev_index, hint_index, hint_term }, out);
            return;
        }
        if !self.merge(entries) {
            return;
        }
        self.received = self.received.max(last_new);
        self.commit = self.commit.max(commit.min(self.received));
        self.acknowledge(from, last_new.max(self.commit.min(self.log.durable())), out);
    }

    /// Appends the entries that are not in the log yet, after truncating the log at the first conflict. Returns false,
    /// without changing the log, if no valid leader could have sent them.
    fn merge(&mut self, entries: Vec<Entry>) -> bool {
        let is_known =
            |entry: &Entry| entry.index <= self.log.start() || self.log.term(entry.index) == Some(entry.term);
        let known = entries.iter().take_while(|entry| is_known(entry)).count();
        reach!(AppendRepeated if known > 0 && known == entries.len());
        let Some(first) = entries.get(known) else { return true };
        let before = self.log.term(LogIndex(first.index.0 - 1));
        if first.index <= self.commit || before.is_none_or(|before| first.term < before) {
            return false; // Committed entries never conflict, and terms never decrease along a log.
        }
        if first.index <= self.log.last() {
            reach!(EntriesTruncated);
            // Truncate only at a real conflict. A delayed append must not remove the matching entries that follow it.
            // (Raft figure 2, AppendEntries step 3)
            self.log.truncate(first.index);
        }
        for entry in entries.into_iter().skip(known) {
            self.append(entry);
        }
        true
    }

    /// Tells the leader that this log matches up to `index`. The message is held until those entries and the current
    /// term are durable.
    pub(super) fn acknowledge(&mut self, leader: NodeId, index: LogIndex, out: &mut Vec<Output>) {
        if self.is_backlogged() {
            return; // A later heartbeat reply acknowledges the entries.
        }
        let write = self.log.write_of(index).map_or(self.vote_write, |write| write.max(self.vote_write));
        self.send_after(write, leader, Body::Accepted { matched: index }, out);
    }

    /// Handles a [`Body::Heartbeat`] from the current term.
    pub(super) fn on_heartbeat(&mut self, from: NodeId, round: u64, commit: LogIndex, out: &mut Vec<Output>) {
        if !self.follow_leader(from, out) {
            return;
        }
        self.early.heartbeat_received(round);
        self.check_own_rollback(commit);
        self.commit = self.commit.max(commit.min(self.received));
        let received = self.received;
        let matched = received.min(self.log.durable());
        // Reads rely on this reply to acknowledge all early commits.
        let owed = self.log.applied().max(self.committed_early());
        let matched = if self.is_backlogged() { matched.min(owed) } else { matched };
        let level = self.config.feature_level_max;
        if self.is_state_damaged {
            self.send_after_vote(from, Body::Damaged { round }, out);
        }
        self.send_after_vote(from, Body::HeartbeatReply { round, received, matched, level }, out);
        self.heartbeats_answered += 1;
    }

    /// Handles a [`Body::Commit`] from the current term.
    pub(super) fn on_commit(&mut self, from: NodeId, commit: LogIndex, out: &mut Vec<Output>) {
        if self.follow_leader(from, out) {
            self.commit = self.commit.max(commit.min(self.received));
        }
    }

    /// On the leader, handles a follower's reply from the current term. Ignores replies that refer to entries or
    /// heartbeat rounds that do not exist yet.
    pub(super) fn on_follower_reply(&mut self, from: NodeId, message: &Message, out: &mut Vec<Output>) {
        let (start, last, commit, next) = (self.log.start(), self.log.last(), self.commit, self.log.last().next());
        let Some(leader) = self.leader.as_mut() else { return };
        let Some(progress) = leader.peers.get_mut(&from) else { return };
        let is_possible = match message.body {
            Body::Accepted { matched } => matched <= last,
            Body::HeartbeatReply { round, received, matched, .. } => {
                matched <= received && received <= last && round <= leader.round
            }
            Body::Damaged { round } => round <= leader.round,
            _ => true,
        };
        if !is_possible
            || !progress.note_incarnation(message.incarnation, message.is_normal, leader.round, next, self.now)
        {
            return;
        }
        reach!(RecoveringUncounted if !message.is_normal);
        match message.body {
            Body::Accepted { matched } => {
                progress.append_accepted(matched, start, last);
                progress.release_kept_entries(self.log.applied());
            }
            Body::Refused { prev_index, hint_index, hint_term } => {
                progress.append_refused(prev_index, self.log.find_by_term(hint_index, hint_term));
            }
            Body::HeartbeatReply { round, received, matched, level } => {
                progress.heartbeat_answered(round, level, commit);
                if matched > progress.matched {
                    progress.append_accepted(matched, start, last);
                }
                progress.release_kept_entries(self.log.applied());
                progress.resend_lost_appends(round, received);
                progress.note_received(round, received, self.now);
                leader.offers.entry(from).and_modify(|offered| offered.heartbeat_answered(progress));
                self.check_follower_rollback(from, round, received);
                self.confirm_reads(out);
            }
            Body::Damaged { round } => progress.damaged_round = progress.damaged_round.max(Some(round)),
            _ => unreachable!("only follower replies are dispatched here"),
        }
        self.advance_commit();
        self.readmit_recovered_member(from);
    }

    /// On the leader, advances the commit index to the highest index that is durable on a quorum, if that entry is from
    /// the current term. Entries from earlier terms are committed only indirectly. (Raft §5.4.2, figure 8)
    pub(super) fn advance_commit(&mut self) {
        if self.role != Role::Leader {
            return;
        }
        let matched = |id, incarnation| match self.counted(id, incarnation) {
            Some(progress) => progress.matched.0,
            None if self.is_self(id, incarnation) => self.log.durable().0,
            None => 0,
        };
        let index = LogIndex(agreed(self.log.config(), matched));
        let index = index.max(self.acknowledged_offer());
        if index <= self.commit {
            return;
        }
        let is_own_term = self.log.term(index) == Some(self.term);
        reach!(EarlierTermWaits if !is_own_term);
        if is_own_term {
            let leader = self.leader.as_mut().expect("the leader role implies leader state");
            leader.committed_bytes += self.log.bytes_between(self.commit, index);
            self.commit = index;
        }
    }

    /// Returns the progress of follower `id` if it counts towards quorums. That requires that `incarnation` is the one
    /// that replied last, is in state Normal and has not been rolled back. Returns `None` for the leader itself, and on
    /// a member that is not the leader.
    pub(super) fn counted(&self, id: NodeId, incarnation: Incarnation) -> Option<&Progress> {
        let progress = self.leader.as_ref()?.peers.get(&id)?;
        (progress.is_normal && !progress.is_rolled_back && progress.incarnation == incarnation).then_some(progress)
    }

    /// Returns whether `id` and `incarnation` identify this member, and this member is in state Normal.
    pub(super) fn is_self(&self, id: NodeId, incarnation: Incarnation) -> bool {
        id == self.id() && incarnation == self.incarnation() && self.recovery_state() == RecoveryState::Normal
    }
}

/// Returns whether a correct leader of `term` could have sent `entries` after `prev`. Indexes must be contiguous, terms
/// must not decrease or exceed `term`, and each configuration must have a voter.
fn is_well_formed(term: Term, prev: (LogIndex, Term), entries: &[Entry]) -> bool {
    let (mut index, mut before) = prev;
    let is_position = (index == LogIndex(0)) == (before == Term(0));
    if !is_position || before > term {
        return false;
    }
    entries.iter().all(|entry| {
        let fits = entry.index == index.next() && entry.term >= before && entry.term <= term && entry.term > Term(0);
        (index, before) = (entry.index, entry.term);
        fits && !matches!(&entry.payload, Payload::Config(config) if config.voters.is_empty())
    })
}
