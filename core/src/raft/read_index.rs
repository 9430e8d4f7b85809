//! Linearizable reads: a leader proves, after a read was asked, that it still led. (Raft §8; thesis §6.4)
//!
//! A *round* is one heartbeat to everyone with a number never used before in the term. A read joins the next round to
//! begin, together with the commit index of that moment, and is ready when a quorum answered that round or a later
//! one. An answer to an earlier round proves nothing for it: it may have been sent before the read was asked.

use alloc::vec::Vec;

use super::progress::ProgressState;
use super::quorum::{agreed, is_quorum};
use super::{Body, Follower, Output, Raft, Round};
use crate::entry::RecoveryState;

impl Raft {
    /// [`super::Input::ReadIndex`]
    pub(super) fn read_index(&mut self, read: u64, out: &mut Vec<Output>) {
        match self.leader.as_mut() {
            Some(leader) => leader.reads.push(read),
            None => out.push(Output::ReadLost { read }),
        }
    }

    /// [`super::Input::FollowersReadIndex`]
    ///
    /// The follower's question proves as much as its answer to a heartbeat that began after the read was asked. If the
    /// two are a quorum, no other leader can have been elected by then.
    pub(super) fn followers_read_index(&mut self, read: u64, follower: Follower, out: &mut Vec<Output>) {
        let has_committed_in_term = self.leader.as_ref().is_some_and(|leader| self.commit >= leader.term_start);
        let agrees = |id, incarnation| {
            let has_asked = (id, incarnation) == (follower.member, follower.incarnation);
            self.is_self(id, incarnation) || (has_asked && self.counted(id, incarnation).is_some())
        };
        if has_committed_in_term && follower.term == self.term && is_quorum(self.log.config(), agrees) {
            reach!(ReadConfirmedByFollower);
            out.push(Output::ReadReady { read, index: self.commit });
        } else {
            self.read_index(read, out);
        }
    }

    /// Starts a round if reads wait for one and none is under way; more reads collect meanwhile.
    pub(super) fn start_waiting_reads(&mut self, out: &mut Vec<Output>) {
        let Some(leader) = &self.leader else { return };
        // Before an entry of its own term is committed a leader does not know what is. (thesis §6.4, step 1)
        if leader.rounds.is_empty() && !leader.reads.is_empty() && self.commit >= leader.term_start {
            self.start_round(out);
        }
    }

    /// Sends a heartbeat with a fresh round number to everyone.
    pub(super) fn start_round(&mut self, out: &mut Vec<Output>) {
        let header = self.header();
        let Some(leader) = self.leader.as_mut() else { return };
        leader.round += 1;
        let round = leader.round;
        let has_committed_in_term = self.commit >= leader.term_start;
        reach!(ReadWaitsForTerm if !has_committed_in_term && !leader.reads.is_empty());
        if has_committed_in_term && !leader.reads.is_empty() {
            let reads = core::mem::take(&mut leader.reads);
            leader.rounds.push_back(Round { round, index: self.commit, reads });
        }
        for (to, progress) in &mut leader.peers {
            let commit = progress.matched.min(self.commit);
            progress.sent_commit = progress.sent_commit.max(commit);
            if progress.mark.is_none() && progress.state == ProgressState::Replicate {
                progress.mark = Some((round, progress.last_sent()));
            }
            progress.matched_before.get_or_insert((round, progress.matched));
            out.push(Output::Send { to: *to, message: header.with(Body::Heartbeat { round, commit }) });
        }
        if let Some(transfer) = leader.transfer.as_mut() {
            transfer.is_timeout_now_sent = false; // It may have been lost: send it again.
        }
        self.confirm_reads(out);
    }

    /// Emits the reads whose round a quorum has answered.
    pub(super) fn confirm_reads(&mut self, out: &mut Vec<Output>) {
        let Some(leader) = &self.leader else { return };
        if leader.rounds.is_empty() {
            return;
        }
        assert!(self.recovery_state() == RecoveryState::Normal, "a leader that is not in state Normal");
        let confirmed = agreed(self.log.config(), |id, incarnation| match self.counted(id, incarnation) {
            Some(progress) => progress.round,
            None if self.is_self(id, incarnation) => leader.round,
            None => 0,
        });
        let leader = self.leader.as_mut().expect("just seen");
        while leader.rounds.front().is_some_and(|round| round.round <= confirmed) {
            let Round { index, reads, .. } = leader.rounds.pop_front().expect("just seen");
            out.extend(reads.into_iter().map(|read| Output::ReadReady { read, index }));
        }
    }
}
