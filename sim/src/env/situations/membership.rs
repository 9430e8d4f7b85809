//! Notes what happens to members that have missed a change of the membership, and to learners that stay learners.

use quorate_core::entry::RecoveryState;
use quorate_core::raft::{Body, Message, Raft};
use quorate_core::replica::PeerMessage;
use quorate_core::{FeatureLevel, Term};

use super::Situation;
use crate::env::Env;
use crate::env::frames::Summary;

/// The state in which a learner was first seen after its admission.
#[derive(Clone, Copy, Debug)]
pub(super) struct Admitted {
    term: Term,
    epoch: u64,
    level: FeatureLevel,
}

impl Env {
    /// Compares each learner with its state after its admission.
    pub(in crate::env) fn note_old_learners(&mut self) {
        for machine in &self.machines {
            let (Some(id), Some(process)) = (machine.id, &machine.process) else { continue };
            if !process.replica().is_listed_as_learner() || process.status().recovery_state != RecoveryState::Normal {
                continue;
            }
            let level = process.published().view.feature_level();
            let current = Admitted { term: process.status().term, epoch: machine.epoch, level };
            let first = *self.situations.learners.entry(id).or_insert(current);
            self.situations.note_if(current.term > first.term, Situation::LearnerAfterElection);
            self.situations.note_if(current.epoch > first.epoch, Situation::LearnerAfterRestart);
            self.situations.note_if(current.level > first.level, Situation::LearnerAfterRaise);
        }
    }

    /// Notes the situations that a frame shows when it arrives.
    pub(crate) fn note_arrival(&mut self, (from, to): (usize, usize), summary: &Summary) {
        if self.setup.churn.is_none() {
            return;
        }
        let (member, situation) = match summary {
            Summary::Short(PeerMessage::Raft(Message { body, .. })) => match body {
                Body::PreVote { .. } | Body::Vote { .. } => (from, Situation::LaggardCampaigns),
                Body::PreVoteReply { .. } | Body::VoteReply { .. } => (from, Situation::LaggardVotes),
                Body::Refused { .. } | Body::HeartbeatReply { .. } => (from, Situation::LaggardAnswers),
                _ => return,
            },
            Summary::Chunk(_) => {
                let machine = &self.machines[to];
                let is_old = machine.id.is_some_and(|id| self.situations.learners.contains_key(&id));
                let is_learner = machine.process.as_ref().is_some_and(|it| it.replica().is_listed_as_learner());
                self.situations.note_if(is_old && is_learner, Situation::LearnerSnapshot);
                (to, Situation::LaggardSnapshot)
            }
            _ => return,
        };
        if !self.situations.is_reached[situation as usize] && self.has_missed_change(member) {
            self.situations.note(situation);
        }
    }

    /// Whether `member` was admitted, and another member has committed a later configuration with other voters or learners.
    fn has_missed_change(&self, member: usize) -> bool {
        let Some(own) = self.raft_of(member).filter(|it| it.status().recovery_state == RecoveryState::Normal) else {
            return false;
        };
        let is_ahead = |other: &Raft| {
            let (ours, theirs) = (&own.status().config, &other.status().config);
            let is_same =
                || ours.voters.keys().eq(theirs.voters.keys()) && ours.learners.keys().eq(theirs.learners.keys());
            own.config_index() < other.config_index() && other.config_index() <= other.status().commit && !is_same()
        };
        (0..self.machines.len()).filter_map(|other| self.raft_of(other)).any(is_ahead)
    }
}
