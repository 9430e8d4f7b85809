//! The rules for a leader's heartbeats, commit index, transfers and resignation. (Raft thesis §3.6, §3.10, §6.2)

use quorate_core::entry::Payload;
use quorate_core::raft::offer::Offer;
use quorate_core::raft::{Body, Input, Output, Raft, Role};
use quorate_core::{Instant, LogIndex, NodeId};

use super::membership::Changes;
use super::offers::Made;
use super::peers::Peers;
use super::reads::Reads;
use super::step::{Step, term_at};
use crate::oracles::rules::{Check, require};

/// The history of one term of leadership.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    elected: Instant,
    /// The index of the term's first entry.
    first: LogIndex,
    next_heartbeat: Instant,
    round: u64,
    peers: Peers,
    reads: Reads,
    offers: Made,
    changes: Changes,
    /// The target and the deadline of a transfer, and the round in which the target was last told to campaign.
    transfer: Option<(NodeId, Instant, Option<u64>)>,
}

impl Leader {
    pub(super) fn new(step: &Step<'_>) -> Self {
        Self {
            elected: step.now,
            first: step.before.last.next(),
            next_heartbeat: step.now,
            round: 0,
            peers: Peers::default(),
            reads: Reads::default(),
            offers: Made::default(),
            changes: Changes::default(),
            transfer: None,
        }
    }

    /// Checks a step after which the member leads.
    pub(super) fn check(&mut self, step: &Step<'_>) -> Check {
        let Step { before, after, .. } = step;
        require(after.leader == Some(step.own().0), "a leader reports itself as the leader")?;
        require(after.last >= self.first.max(before.last), "a leader begins its term with an entry, and only appends")?;
        step.policies
            .expect(!self.has_lost_quorum(step), "a leader steps down after an election timeout without a quorum");
        if step.now >= self.next_heartbeat {
            (self.next_heartbeat, self.round) = (step.now + step.settings.heartbeat, self.round + 1);
            Peers::check_round(step, self.round);
            self.reads.observe_round(self.round, before.commit >= self.first);
        }
        let replier = self.peers.check(step, self.round)?;
        self.check_commit(step, replier.is_some())?;
        let has_committed = after.commit >= self.first;
        self.offers.observe(step);
        if self.reads.check(step, &self.peers, &self.offers, self.round, replier.is_some(), has_committed)? {
            self.round += 1;
            Peers::check_round(step, self.round);
        }
        step.policies.expect(
            step.raft.next_heartbeat_round() == self.round + 1,
            "a round starts at each heartbeat interval and for waiting reads, and only then",
        );
        // The rules for reads need the member's real round, even if it differs from the model's.
        self.round = step.raft.next_heartbeat_round().saturating_sub(1);
        self.check_transfer(step)?;
        let deadline = self.transfer.map_or(Instant::FAR, |(_, until, _)| until).min(self.next_heartbeat);
        step.policies
            .expect(step.raft.deadline() == deadline, "a leader wakes for its next heartbeat, and to abort a transfer");
        if before.role == Role::Leader {
            self.changes.check(step, &self.peers, replier, has_committed && self.transfer.is_none())?;
        }
        require(!is_removed(step), "a leader steps down once its removal is committed")
    }

    pub(super) fn check_offer(&mut self, raft: &Raft, to: NodeId, offer: Offer, answers_read: bool) -> Check {
        require(self.transfer.is_none(), "a leader makes no offer during a transfer")?;
        self.offers.check(raft, &self.peers, to, offer, answers_read)
    }

    fn has_lost_quorum(&self, step: &Step<'_>) -> bool {
        step.now >= self.next_heartbeat.max(self.elected + step.settings.election_timeout)
            && !self.peers.is_quorum(step, true, |peer| peer.is_active(step))
    }

    fn check_commit(&self, step: &Step<'_>, is_reply: bool) -> Check {
        let is_stored = |index| {
            self.peers.is_quorum(step, step.raft.durable() >= index, |peer| peer.matched >= index)
                || self.offers.is_acknowledged(step.raft, index)
        };
        let commit = step.after.commit;
        if commit > step.before.commit {
            let is_own = term_at(step.raft, commit) == Some(step.after.term);
            require(
                is_own && is_stored(commit),
                "a leader commits only an entry of its term that a quorum has synced",
            )?;
        }
        let has_news = commit < step.after.last && (is_reply || matches!(step.input, Input::Persisted { .. }));
        step.policies.expect(
            !has_news || !is_stored(commit.next().max(self.first)),
            "a leader commits as soon as a quorum has synced",
        );
        Ok(())
    }

    fn check_transfer(&mut self, step: &Step<'_>) -> Check {
        self.transfer.take_if(|(_, until, _)| step.now >= *until);
        match step.input {
            Input::Transfer { to } => {
                let voters = step.config.voters.iter().filter(|(id, _)| to.is_none_or(|to| to == **id));
                let voters = voters.filter(|(id, _)| !step.raft.is_paused(**id) && step.raft.can_take_entries(**id));
                let active = voters.filter_map(|(id, it)| {
                    Some((self.peers.counted((*id, *it)).filter(|it| it.is_active(step))?.matched, *id))
                });
                let until = step.now + step.settings.election_timeout;
                self.transfer = active.max().map(|(_, id)| (id, until, None)).or(self.transfer);
            }
            Input::Propose { .. } if self.transfer.is_some() => check_refusals(step)?,
            Input::Propose { commands } => {
                let is_appended = commands.iter().zip(step.before.last.0 + 1..).all(|(command, index)| {
                    step.raft
                        .entry(LogIndex(index))
                        .is_some_and(|entry| matches!(&entry.payload, Payload::Command(it) if it == command))
                });
                require(is_appended, "a leader appends proposals in order, except during a transfer")?;
            }
            _ => {}
        }
        let due = self.transfer.as_mut().and_then(|(to, _, told)| {
            let has_all = self.peers.get(*to)?.matched == step.after.last;
            (has_all && told.replace(self.round) != Some(self.round)).then_some(*to)
        });
        step.policies.expect(
            told_to_campaign(step) == due,
            "a transfer's target is told to campaign once per round, as soon as it has all entries",
        );
        Ok(())
    }

    /// Checks the step that ends the leadership.
    pub(super) fn check_step_down(self, step: &Step<'_>) -> Check {
        if step.after.term == step.before.term {
            require(step.after.leader.is_none(), "a member that has stepped down reports no leader")?;
            if !self.has_lost_quorum(step) {
                step.policies.expect(
                    is_removed(step),
                    "a leader steps down only for a later term, a lost quorum or its removal",
                );
                step.policies.expect(told_to_campaign(step).is_some(), "a removed leader tells a voter to campaign");
                let announces =
                    |body: &Body| matches!(body, Body::Commit { commit } if *commit >= step.raft.config_index());
                step.policies.expect(
                    !step.sent().any(|(_, message)| announces(&message.body)),
                    "a removed leader leaves it to its successor to announce the removal",
                );
            }
        }
        self.reads.check_step_down(step)
    }
}

fn is_removed(step: &Step<'_>) -> bool {
    let config = &step.after.config;
    step.raft.config_index() <= step.after.commit
        && config.outgoing.is_empty()
        && !config.voters.contains_key(&step.own().0)
}

fn told_to_campaign(step: &Step<'_>) -> Option<NodeId> {
    step.sent().find(|(_, message)| matches!(message.body, Body::TimeoutNow)).map(|(to, _)| to)
}

/// Checks that a member that cannot serve the input returns it.
pub(super) fn check_refusals(step: &Step<'_>) -> Check {
    match *step.input {
        Input::Propose { .. } => {
            let is_rejected = step.outputs.iter().any(|output| matches!(output, Output::Rejected { .. }));
            require(
                is_rejected && step.after.last == step.before.last,
                "proposals are rejected by a follower, and during a transfer",
            )
        }
        Input::ReadIndex { read } | Input::FollowersReadIndex { read, .. } => {
            require(step.outputs.contains(&Output::ReadLost { read }), "a follower refuses to confirm a read")
        }
        _ => Ok(()),
    }
}
