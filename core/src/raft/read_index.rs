//! Linearizable reads with the read index protocol. The leader confirms that it was still the leader at some point
//! after the read was requested. (Raft §8; Raft thesis §6.4)
//!
//! A *round* is one heartbeat to every follower, with a number that is unique within the term. A read joins the next
//! round that starts, and its read index is the commit index at that time. The read is confirmed once a quorum has
//! answered that round or a later one. Replies to earlier rounds do not count, because they may have been sent before
//! the read was requested.
//!
//! A follower may have committed further entries (see [`super::offer`]). The read index then rises to cover them, and
//! the read waits until the leader has committed them too.

use alloc::vec::Vec;

use super::quorum::{agreed, is_quorum};
use super::{Body, Follower, Output, Raft, Round};
use crate::entry::RecoveryState;
use crate::knob::Knob;

/// Reads start no further round while this many rounds have unconfirmed reads.
const ROUNDS_MAX: usize = 64;

impl Raft {
    /// Handles [`super::Input::ReadIndex`] by queueing the read for the next heartbeat round.
    pub(super) fn read_index(&mut self, read: u64, out: &mut Vec<Output>) {
        match self.leader.as_mut() {
            Some(leader) => leader.reads.push(read),
            None => out.push(Output::ReadLost { read }),
        }
    }

    /// Handles [`super::Input::FollowersReadIndex`]. The read needs no heartbeat round if the request proves the
    /// leadership, and no follower can be ahead of the commit index.
    pub(super) fn followers_read_index(&mut self, read: u64, follower: Follower, out: &mut Vec<Output>) {
        if self.is_confirmed_by(follower) && self.offered_index() <= self.commit {
            reach!(ReadConfirmedByFollower);
            out.push(Output::ReadReady { read, index: self.commit });
        } else {
            self.read_index(read, out);
        }
    }

    /// Returns whether a follower's read index request proves that this member led when the read began.
    ///
    /// The request shows that the follower was still in this term after the read began, just as a heartbeat reply
    /// would. If the leader and the follower form a quorum, no other leader can have been elected by then.
    pub(super) fn is_confirmed_by(&self, follower: Follower) -> bool {
        let has_committed_in_term = self.leader.as_ref().is_some_and(|leader| self.commit >= leader.term_start);
        let agrees = |id, incarnation| {
            let has_asked = (id, incarnation) == (follower.member, follower.incarnation);
            self.is_self(id, incarnation) || (has_asked && self.counted(id, incarnation).is_some())
        };
        has_committed_in_term && follower.term == self.term && is_quorum(self.log.config(), agrees)
    }

    /// Starts a heartbeat round for the queued reads. Under a heavy load, they wait until the earlier rounds are over.
    pub(super) fn start_waiting_reads(&mut self, out: &mut Vec<Output>) {
        let oldest = self.leader.as_ref().and_then(|leader| leader.rounds.front());
        if oldest.is_some_and(|round| round.offered > round.index) {
            self.confirm_reads(out); // This step may have committed the offered entries.
        }
        let Some(leader) = self.leader.as_mut().filter(|leader| !leader.reads.is_empty()) else { return };
        let may_overlap = leader.rounds.len() < Knob::ReadRounds.or(ROUNDS_MAX) && leader.read_load.is_light(self.now);
        // A leader's commit index may be stale until it commits an entry of its own term. (Raft thesis §6.4, step 1)
        if (leader.rounds.is_empty() || may_overlap) && self.commit >= leader.term_start {
            leader.read_load.add(self.now, leader.peers.len());
            self.start_round(out);
        }
    }

    /// Starts a new heartbeat round by sending a heartbeat to every follower. Queued reads join the round if the leader
    /// has committed an entry of its own term.
    pub(super) fn start_round(&mut self, out: &mut Vec<Output>) {
        let (header, offered) = (self.header(), self.offered_index());
        let Some(leader) = self.leader.as_mut() else { return };
        leader.round += 1;
        let round = leader.round;
        let has_committed_in_term = self.commit >= leader.term_start;
        reach!(ReadWaitsForTerm if !has_committed_in_term && !leader.reads.is_empty());
        if has_committed_in_term && !leader.reads.is_empty() {
            let reads = core::mem::take(&mut leader.reads);
            leader.rounds.push_back(Round { round, index: self.commit, offered, reads });
        }
        for (to, progress) in &mut leader.peers {
            let commit = progress.matched.min(self.commit);
            progress.sent_commit = progress.sent_commit.max(commit);
            progress.round_started(round, self.now, &self.config);
            progress.matched_before.get_or_insert((round, progress.matched));
            out.push(Output::Send { to: *to, message: header.with(Body::Heartbeat { round, commit }) });
        }
        if let Some(transfer) = leader.transfer.as_mut() {
            transfer.is_timeout_now_sent = false; // Resend `TimeoutNow` in case it was lost.
        }
        self.confirm_reads(out);
    }

    /// Emits [`Output::ReadReady`] for the reads of each round that a quorum has answered, once their index is
    /// committed.
    pub(super) fn confirm_reads(&mut self, out: &mut Vec<Output>) {
        let Some(leader) = &self.leader else { return };
        if leader.rounds.is_empty() {
            return;
        }
        assert!(self.recovery_state() == RecoveryState::Normal, "the leader is not in state Normal");
        let confirmed = agreed(self.log.config(), |id, incarnation| match self.counted(id, incarnation) {
            Some(progress) => progress.round,
            None if self.is_self(id, incarnation) => leader.round,
            None => 0,
        });
        while let Some(round) = self.leader.as_ref().and_then(|leader| leader.rounds.front())
            && round.round <= confirmed
        {
            // The leader forgets offers that it has committed, so it assumes that they were used before the round.
            let index =
                round.index.max(round.offered.min(self.commit)).max(self.offered_before(round.round, round.offered));
            if index > self.commit {
                return;
            }
            let leader = self.leader.as_mut().expect("checked above");
            let Round { reads, .. } = leader.rounds.pop_front().expect("checked above");
            out.extend(reads.into_iter().map(|read| Output::ReadReady { read, index }));
        }
    }
}
