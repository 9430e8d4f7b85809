//! The rules for terms, votes, pre-votes and the election timer. (Raft thesis §3.3, §3.4, §3.6.1, §4.2, §9.6)

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_core::entry::{Configuration, RESTORED_LOG_START, RecoveryState};
use quorate_core::raft::{Body, Input, Message, Role};
use quorate_core::{Incarnation, Instant, LogIndex, NodeId, Term};
use quorate_etcd::etcd_dir;

use super::durability::Durability;
use super::restored::{self, LateMembers, fits, would_begin_second_history};
use super::step::{Step, is_quorum};
use super::succession::Succession;
use crate::oracles::rules::{Check, require};

#[derive(Clone, Debug, Default)]
pub(super) struct Election {
    /// Raft reports its real deadline only after its first step.
    is_started: bool,
    succession: Succession,
    /// The voters that have granted the current vote or pre-vote.
    grants: BTreeMap<NodeId, Incarnation>,
    /// The elections that the member has started since it last knew a leader.
    campaigns: u32,
    /// The timeouts that the member has let pass since it last knew a leader.
    skipped: u32,
    /// The last two election timeouts, in nanoseconds.
    timeouts: [u128; 2],
    /// The highest committed index that the member has acknowledged, and then lost in a rollback.
    lost: LogIndex,
    /// The leaders that a configuration has named, or that have answered the question about their cluster.
    identified: BTreeSet<Incarnation>,
    late_members: LateMembers,
}

/// The request that a member grants in a step.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Grant {
    None,
    PreVote,
    Vote,
    /// The member has granted a pre-vote, but refuses the vote because of its log.
    Withdrawn,
}

impl Election {
    pub(super) fn check(&mut self, step: &Step<'_>, owed: &mut Durability) -> Check {
        let Step { before, after, .. } = step;
        let is_started = std::mem::replace(&mut self.is_started, true);
        let has_leader =
            before.role == Role::Leader || (self.succession.has_leader(step) && !self.succession.is_resignation(step));
        let expects_vote = self.succession.expects_vote(step);
        let moved = self.succession.observe(step);
        step.policies.expect(
            step.raft.leader_timeout() == self.succession.timeout(step),
            "a member knows when it heard its leader",
        );
        if let Some((_, &Message { term, is_normal: true, body: Body::PreVote { last_index, last_term }, .. })) =
            step.received()
            && step.is_normal()
            && term >= after.term
            && self.is_recent(step, last_term, last_index)
        {
            self.succession.observe_grant(step);
        }
        if before.recovery_state == RecoveryState::Bootstrapping {
            return require(
                (after.term, after.last) == (before.term, before.last),
                "a bootstrapping member ignores leaders and candidates",
            );
        }
        let campaigns = after.role == Role::Candidate && after.term > before.term;
        self.campaigns += u32::from(campaigns);
        self.check_identification(step)?;
        self.late_members.observe(step);
        self.check_tally(step, campaigns, owed)?;
        if step.context.is_campaign_requested {
            require(
                (after.role != Role::Follower) == self.may_lead(step),
                "a member campaigns at the adapter's request if, and only if, it is a voter with an intact log",
            )?;
            check_pre_vote(step, self.succession.can_hear_quorum(step), owed);
        }
        // If a timer and a message share a step, the state in which the message was handled is unknown.
        if !step.is_timer_due() {
            let grant = step.received().map_or(Ok(Grant::None), |(from, message)| {
                self.check_message(step, from, message, (has_leader, expects_vote), owed)
            })?;
            self.check_timer(step, campaigns, grant, moved);
        } else if is_started
            && (before.role != Role::Leader || after.role != Role::Leader)
            && matches!(step.input, Input::Wake)
        {
            // A stream that opens in the same step ends the pre-vote again.
            if moved.is_none() {
                self.check_timeout(step, owed)?;
            }
            self.check_timer(step, campaigns, Grant::None, moved);
        }
        if let Some((_, &Body::Heartbeat { commit, .. })) = step.leaders_message()
            && commit > after.last
            && step.is_normal()
        {
            self.lost = self.lost.max(commit);
        }
        if after.leader.is_some() {
            (self.campaigns, self.skipped) = (0, 0);
        }
        Ok(())
    }

    fn check_identification(&mut self, step: &Step<'_>) -> Check {
        let Some((from, message)) = step.received().filter(|_| step.is_normal()) else { return Ok(()) };
        let is_from_etcd = || message.incarnation == etcd_dir::incarnation(step.raft.identity().cluster, from);
        let is_named = || {
            step.config.members().any(|named| named == (from, message.incarnation))
                || (step.context.follows_etcd && is_from_etcd())
        };
        if !self.identified.contains(&message.incarnation) {
            if is_named() || matches!(message.body, Body::BootstrapReply { .. }) {
                self.identified.insert(message.incarnation);
            } else {
                require(
                    step.leaders_message().is_none(),
                    "a member asks an unknown leader about its cluster before it follows",
                )?;
            }
        }
        require(!step.queries(from) || !is_named(), "a member trusts a leader that its log names, or that etcd knows")
    }

    fn may_lead(&self, step: &Step<'_>) -> bool {
        let (id, incarnation) = step.own();
        let votes_in = |config: &Configuration| {
            let mut names = [&config.voters, &config.outgoing].into_iter().filter_map(|set| set.get(&id));
            names.any(|named| *named == incarnation || fits(incarnation, *named))
        };
        let voted_before = step.raft.config_at(step.after.commit).is_some_and(|it| votes_in(&it));
        let is_voter = votes_in(&step.after.config) || (voted_before && !step.after.config.voters.contains_key(&id));
        let last = step.after.last;
        step.is_normal() && is_voter && last >= self.lost && !would_begin_second_history(step, last)
    }

    fn is_recent(&self, step: &Step<'_>, term: Term, index: LogIndex) -> bool {
        (term, index) >= step.log_end() && index >= self.lost && !would_begin_second_history(step, index)
    }

    fn check_timeout(&mut self, step: &Step<'_>, owed: &mut Durability) -> Check {
        step.policies.expect(step.after.leader.is_none(), "a member forgets a silent leader");
        if step.before.has_etcds_config {
            require(step.after.role == Role::Follower, "with etcd's configuration, a timeout starts no campaign")?;
        } else if step.after.role != Role::Follower {
            require(self.may_lead(step), "only a voter with an intact log campaigns")?;
        } else if self.may_lead(step) {
            self.skipped += 1;
            step.policies.expect(
                step.context.may_be_slow && self.skipped <= 3,
                "a voter campaigns after its timeout or the loss of its quorum, or after four timeouts if it is slow",
            );
        }
        check_pre_vote(step, self.succession.could_hear_quorum, owed);
        Ok(())
    }

    fn check_tally(&mut self, step: &Step<'_>, campaigns: bool, owed: &mut Durability) -> Check {
        let Step { before, after, .. } = step;
        if after.role == Role::Follower || (before.role, after.role) == (Role::Leader, Role::Leader) {
            return Ok(());
        }
        let role = if step.restarts_campaign() {
            self.grants.clear();
            Role::PreCandidate
        } else {
            before.role
        };
        let (mut transfer, mut is_answered) = (step.context.is_campaign_requested, false);
        if let Some((from, message)) = step.received().filter(|(_, message)| message.is_normal) {
            let answer = match (role, &message.body) {
                (Role::PreCandidate, Body::PreVoteReply { campaign, granted }) if *campaign == before.term.next() => {
                    Some(*granted)
                }
                (Role::Candidate, Body::VoteReply { to, granted })
                    if (message.term, *to) == (before.term, step.own().1) =>
                {
                    Some(*granted)
                }
                _ => None,
            };
            is_answered = answer.is_some();
            match answer {
                Some(true) => _ = self.grants.insert(from, message.incarnation),
                Some(false) => _ = self.grants.remove(&from),
                None => transfer = message.body == Body::TimeoutNow && message.term.next() == after.term,
            }
        }
        let has_own = role == Role::PreCandidate || owed.is_vote_durable();
        let has_granted = |voter: (NodeId, Incarnation)| {
            (has_own && voter == step.own()) || self.grants.get(&voter.0) == Some(&voter.1)
        };
        let electorate = self.late_members.electorate(step);
        let has_won = is_quorum(&electorate, has_granted);
        if campaigns {
            require(
                transfer || (role == Role::PreCandidate && has_won),
                "an election needs a quorum of pre-votes, or a transfer",
            )?;
            require(
                step.raft.vote() == Some(step.own().0) && after.leader.is_none(),
                "a candidate votes for itself, and follows no leader",
            )?;
            self.grants.clear();
            let (last_term, last_index) = step.log_end();
            ask_voters(step, &Body::Vote { last_index, last_term, transfer }, owed);
            Ok(())
        } else if after.role == Role::Leader {
            require(
                role == Role::Candidate && has_won,
                "a leader has the durable votes of a quorum of named incarnations and late members",
            )?;
            let may_differ =
                before.has_etcds_config || (before.start, before.last) == (RESTORED_LOG_START.0, RESTORED_LOG_START.0);
            require(
                after.config == electorate && (!may_differ || step.raft.config_index() == before.last.next()),
                "a leader's first entry names the members that could elect it, after a restore or a migration",
            )
        } else {
            // If a late member's grant overtakes its bootstrap reply, the grant counts from the next answer on.
            let must_advance = if is_answered { has_won } else { is_quorum(step.config, has_granted) };
            step.policies.expect(
                !must_advance && after.role == role,
                "a campaign advances when a quorum agrees, and otherwise waits for its timeout",
            );
            Ok(())
        }
    }

    fn check_message(
        &self,
        step: &Step<'_>,
        from: NodeId,
        message: &Message,
        (has_leader, expects_vote): (bool, bool),
        owed: &mut Durability,
    ) -> Result<Grant, &'static str> {
        let Step { before, after, .. } = step;
        let is_recent = |term, index| self.is_recent(step, term, index);
        let (is_later, is_stale) = (message.term > before.term, message.term < before.term);
        let (mut term, mut grant) = (before.term.max(message.term), Grant::None);
        match message.body {
            _ if step.queries(from) => term = before.term,
            Body::BootstrapQuery | Body::BootstrapReply { .. } => term = before.term,
            Body::PreVote { .. } | Body::Vote { .. } if !step.is_normal() => {
                term = before.term;
                require(
                    step.sent_to(from).next().is_none() && step.raft.vote() == before.vote,
                    "a recovering member does not vote",
                )?;
            }
            Body::PreVote { last_index, last_term } => {
                term = before.term;
                let granted = !is_stale && !has_leader && is_recent(last_term, last_index);
                grant = if granted { Grant::PreVote } else { Grant::None };
                let reply = Body::PreVoteReply { campaign: message.term.next(), granted };
                owed.expect(
                    step,
                    from,
                    reply,
                    "a pre-vote is granted if, and only if, no leader is heard and the log is up to date",
                );
            }
            Body::Vote { transfer: false, .. } if is_later && has_leader && !expects_vote => term = before.term,
            Body::Vote { last_index, last_term, .. } => {
                let is_free = is_later || before.vote.map_or(before.leader.is_none(), |vote| vote == from);
                let granted = !is_stale && is_free && is_recent(last_term, last_index);
                if granted {
                    grant = Grant::Vote;
                } else if expects_vote && !is_stale && is_free {
                    grant = Grant::Withdrawn;
                }
                let reply = Body::VoteReply { to: message.incarnation, granted };
                owed.expect(
                    step,
                    from,
                    reply,
                    "a vote is granted if, and only if, it is free and the log is up to date",
                );
            }
            Body::PreVoteReply { .. } if !is_later => return Ok(Grant::None),
            Body::Append { .. } | Body::Heartbeat { .. } if is_stale => {
                owed.expect(step, from, Body::Stale, "a stale leader is told the later term")
            }
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Commit { .. }
                if is_later || (!is_stale && before.leader.is_none()) =>
            {
                require(
                    (after.role, after.leader) == (Role::Follower, Some(from)),
                    "a member follows the leader of its term",
                )?;
            }
            Body::TimeoutNow
                if !is_stale && self.may_lead(step) && (!step.context.may_be_slow || after.term > term) =>
            {
                return require(
                    (after.role, after.term) == (Role::Candidate, term.next()),
                    "the target of a transfer campaigns at once",
                )
                .map(|()| Grant::None);
            }
            _ => {}
        }
        require(after.term == term, "a member adopts a later term, except from a pre-vote or a disruptive candidate")?;
        let has_left_term =
            after.role == Role::Follower && (after.leader.is_none() || step.leaders_message().is_some());
        require(term == before.term || has_left_term, "a later term ends a member's role, and its leader's")?;
        Ok(grant)
    }

    /// `moved` has the allowed deadlines if the step changes the time at which the leader is lost.
    fn check_timer(&mut self, step: &Step<'_>, campaigns: bool, grant: Grant, moved: Option<Range<Instant>>) {
        let Step { before, after, settings, .. } = step;
        if after.role == Role::Leader || after.recovery_state != before.recovery_state {
            return;
        }
        let (timeout, left) = (settings.election_timeout, step.raft.deadline().since(step.now));
        if campaigns {
            let timeout = timeout * (1 << self.campaigns.saturating_sub(2).min(2));
            // A sole voter can begin and end an election within one step, which is not counted.
            let is_in_time = left < 2 * timeout || after.config.voters.len() == 1;
            step.policies.expect(
                left >= timeout && is_in_time,
                "a candidate's timeout doubles in its third and fourth elections",
            );
        } else if grant == Grant::Withdrawn {
            let pause = settings.heartbeat + self.succession.deference(step);
            step.policies.expect(
                (pause..pause + settings.heartbeat / 4).contains(&left),
                "a member soon replaces a candidate whose log has become outdated since its pre-vote",
            );
        } else if let Some(allowed) = moved.filter(|_| grant != Grant::PreVote) {
            // A pre-vote that has begun early continues when the leader resigns.
            let is_pre_vote = step.received().is_some_and(|(_, it)| matches!(it.body, Body::PreVote { .. }));
            let has_role = after.role == Role::Follower || (is_pre_vote && after.role == before.role);
            step.policies.expect(
                allowed.contains(&step.raft.deadline()) && has_role,
                "a member campaigns soon after its leader is lost, and not before",
            );
        } else if grant == Grant::PreVote {
            let (role, deadline) = (after.role, step.raft.deadline());
            let is_right = match self.succession.after_grant(step) {
                Some(allowed) => role == Role::Follower && allowed.contains(&deadline),
                None => (role, deadline) == (before.role, before.deadline),
            };
            step.policies.expect(
                is_right,
                "a member yields unless it is the preferred pre-candidate, and waits only in a succession",
            );
        } else if step.restarts_campaign() && after.role == Role::PreCandidate {
            if self.succession.end(step).is_some() {
                step.policies
                    .expect(left == settings.heartbeat / 4, "a pre-vote is repeated quickly during a succession");
                return;
            }
            let next =
                self.succession.timeout(step).filter(|at| *at > step.now).unwrap_or(Instant::FAR).since(step.now);
            step.policies.expect(
                (settings.heartbeat.min(next)..=(settings.heartbeat + timeout / 2).min(next)).contains(&left),
                "a pre-vote is retried soon, but not at once",
            );
        } else if grant == Grant::Vote || step.is_timer_due() || after.role != before.role {
            step.policies.expect(self.timeouts != [left.as_nanos(); 2], "each election timeout is drawn at random");
            self.timeouts = [self.timeouts[1], left.as_nanos()];
            step.policies.expect(
                (timeout..2 * timeout).contains(&left),
                "the election timer restarts with one to two election timeouts",
            );
        } else {
            step.policies.expect(
                step.raft.deadline() == before.deadline,
                "only news of the leader or a granted vote moves an election",
            );
        }
    }
}

/// Checks the requests of a member that may have begun a pre-vote in this step.
fn check_pre_vote(step: &Step<'_>, can_win: bool, owed: &mut Durability) {
    if step.after.role != Role::PreCandidate {
        return;
    }
    let (last_term, last_index) = if can_win { step.log_end() } else { (Term(0), LogIndex(0)) };
    ask_voters(step, &Body::PreVote { last_index, last_term }, owed);
    restored::check_queries(step);
}

fn ask_voters(step: &Step<'_>, request: &Body, owed: &mut Durability) {
    let config = &step.after.config;
    for voter in config.voters.keys().chain(config.outgoing.keys()).filter(|id| **id != step.own().0) {
        owed.expect(
            step,
            *voter,
            request.clone(),
            "a campaign sends the end of its log to all incoming and outgoing voters",
        );
    }
}
