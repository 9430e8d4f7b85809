//! Leader election, including pre-vote, check quorum and leadership transfer. A member that has recently heard from a
//! leader ignores vote requests. (Raft §5.2, §5.4.1; Raft thesis §3.10, §4.2.3, §6.2, §9.6)

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::time::Duration;

use super::quorum::is_quorum;
use super::{Body, Fitness, Leader, Message, Output, Raft, Role, Transfer};
use crate::entry::{Configuration, Payload, RecoveryState};
use crate::{Incarnation, LogIndex, NodeId, Term};

/// The number of consecutive elections that have the usual timeout. Later ones take longer, because they would never
/// finish if a voter needs more than the timeout to sync its vote.
const PROMPT_CAMPAIGNS: u32 = 2;
/// The most times that a candidate's timeout doubles.
const CAMPAIGN_DOUBLINGS_MAX: u32 = 2;

impl Raft {
    /// Runs the timers that have expired. This is called at the start of every step.
    pub(super) fn tick(&mut self, out: &mut Vec<Output>) {
        match self.role {
            _ if self.recovery_state() == RecoveryState::Bootstrapping => self.continue_bootstrap(out),
            Role::Leader => self.tick_leader(out),
            _ if self.now < self.election_deadline => {}
            _ => self.seek_election(out),
        }
    }

    /// Starts a pre-vote if this member may campaign, and otherwise restarts the election timer.
    fn seek_election(&mut self, out: &mut Vec<Output>) {
        if self.has_etcds_config() {
            self.forget_leader();
        } else if self.skips_campaign() {
            self.skipped_campaigns += 1;
            self.forget_leader();
        } else if self.is_promotable() && self.rollbacks.allows_leader(self.log.last()) {
            self.pre_campaign(out);
        } else {
            reach!(NotPromotable);
            self.forget_leader();
        }
    }

    /// Handles an election timeout on a member that must not campaign.
    fn forget_leader(&mut self) {
        self.leader_id = None;
        self.role = Role::Follower;
        self.reset_election_deadline();
    }

    /// Runs the leader's timers: the transfer timeout, check quorum and the heartbeat.
    fn tick_leader(&mut self, out: &mut Vec<Output>) {
        let leader = self.leader.as_mut().expect("the leader role implies leader state");
        if leader.transfer.as_ref().is_some_and(|transfer| self.now >= transfer.deadline) {
            reach!(TransferTimesOut);
            leader.transfer = None;
        }
        if self.now < leader.heartbeat_deadline {
            return;
        }
        leader.heartbeat_deadline = self.now + self.config.heartbeat;
        let must_have_quorum = self.now >= leader.quorum_deadline;
        self.drop_removed_peers();
        if must_have_quorum && !self.has_heard_quorum() {
            reach!(CheckQuorum);
            // A leader that has lost contact with a quorum steps down, so that its clients do not wait forever.
            // (Raft thesis §6.2)
            self.become_follower(self.term, None, out);
            // If the network has only stalled, the pre-vote follows the last heartbeats, and shows that they are outdated.
            return self.seek_election(out);
        }
        self.start_round(out);
    }

    /// Returns whether the leader and the voters that it has heard from within the election timeout form a quorum.
    fn has_heard_quorum(&self) -> bool {
        is_quorum(self.log.config(), |id, incarnation| {
            self.is_self(id, incarnation)
                || self.counted(id, incarnation).is_some_and(|it| it.is_recently_active(self.now, &self.config))
        })
    }

    /// Returns whether this member may become the leader. It must be in state Normal, and it must be a voter in the
    /// latest configuration or, while that is uncommitted, in the committed configuration.
    ///
    /// The second case is needed when only this member has the entry that removes it. Members with shorter logs cannot
    /// win its vote, so it must be elected and replicate that entry itself. (Raft thesis §4.2.2) It does not apply if the
    /// entry names another incarnation of this member, because only another leader can readmit this one.
    pub(super) fn is_promotable(&self) -> bool {
        let names_us = |config: &Configuration| {
            let sets = [&config.voters, &config.outgoing];
            sets.iter().any(|set| set.get(&self.id()).is_some_and(|incarnation| self.is_own_name(*incarnation)))
        };
        let config = self.log.config();
        let is_leaving = self.log.config_index() > self.commit && !config.voters.contains_key(&self.id());
        let is_voter = names_us(config) || (is_leaving && names_us(&self.log.config_at(self.commit).1));
        is_voter && self.recovery_state() == RecoveryState::Normal && !self.would_begin_second_history(self.log.last())
    }

    /// Starts a pre-vote, which checks whether this member could win an election. (Raft thesis §9.6)
    pub(super) fn pre_campaign(&mut self, out: &mut Vec<Output>) {
        self.role = Role::PreCandidate;
        self.leader_id = None;
        self.votes.clear();
        self.votes.insert(self.id(), (self.incarnation(), true));
        self.election_deadline = self.now + self.pre_vote_timeout();
        self.query_late_members(out);
        // The request still shows that a leader has resigned. With an empty log, no voter waits for this member to win.
        let (last_index, last_term) =
            if self.ignores_quorum() { (LogIndex(0), Term(0)) } else { (self.log.last(), self.log.last_term()) };
        self.request_votes(&Body::PreVote { last_index, last_term }, out);
        self.tally_votes(out);
    }

    /// Starts an election in the next term. `transfer` is true if the leader requested the election. (Raft §5.2)
    pub(super) fn campaign(&mut self, transfer: bool, out: &mut Vec<Output>) {
        assert!(self.is_promotable(), "member {} campaigns but is not promotable", self.id());
        self.set_term(self.term.next());
        self.record_vote(self.id());
        self.role = Role::Candidate;
        self.leader_id = None;
        self.votes.clear();
        self.reset_election_deadline();
        self.campaigns = self.campaigns.saturating_add(1);
        let doublings = self.campaigns.saturating_sub(PROMPT_CAMPAIGNS).min(CAMPAIGN_DOUBLINGS_MAX);
        self.election_deadline = self.now + self.election_deadline.since(self.now).saturating_mul(1 << doublings);
        // The requests are held until our own vote is durable. Otherwise this member could restart and vote for another
        // candidate in the same term.
        let body = Body::Vote { last_index: self.log.last(), last_term: self.log.last_term(), transfer };
        self.request_votes(&body, out);
    }

    /// Sends a vote or pre-vote request to all other voters, including the outgoing voters of a joint configuration.
    fn request_votes(&mut self, body: &Body, out: &mut Vec<Output>) {
        let config = self.log.config();
        let mut ids: Vec<NodeId> = config.voters.keys().chain(config.outgoing.keys()).copied().collect();
        ids.sort_unstable();
        ids.dedup();
        ids.retain(|id| *id != self.id());
        for to in ids {
            self.send_after_vote(to, body.clone(), out);
        }
    }

    /// Starts an election if a quorum has granted pre-votes, or becomes the leader if a quorum has granted votes. A
    /// candidate's own vote counts only once it is durable.
    pub(super) fn tally_votes(&mut self, out: &mut Vec<Output>) {
        if matches!(self.role, Role::Follower | Role::Leader) {
            return;
        }
        if self.role == Role::Candidate && self.vote_write <= self.persisted {
            self.votes.insert(self.id(), (self.incarnation(), true));
        }
        let votes = &self.votes;
        let is_granted =
            |id: NodeId, incarnation: Incarnation| votes.get(&id).is_some_and(|vote| *vote == (incarnation, true));
        let has_won = is_quorum(&self.config_with_late_members(), is_granted);
        match self.role {
            Role::PreCandidate if has_won => self.campaign(false, out),
            Role::Candidate if has_won => self.become_leader(out),
            _ => {}
        }
    }

    /// Becomes the leader of the current term and appends a first entry. Committing that entry also commits the entries
    /// of earlier terms. (Raft §8)
    fn become_leader(&mut self, out: &mut Vec<Output>) {
        assert!(self.leader.is_none(), "elected twice in term {}", self.term);
        self.role = Role::Leader;
        self.leader_id = Some(self.id());
        self.succession.leader = self.leader_id;
        (self.campaigns, self.skipped_campaigns) = (0, 0);
        self.votes.clear();
        self.leader = Some(Box::new(Leader {
            peers: BTreeMap::new(),
            removed: BTreeMap::new(),
            target: None,
            term_start: self.log.last().next(),
            heartbeat_deadline: self.now + self.config.heartbeat,
            quorum_deadline: self.now + self.config.election_timeout,
            round: 0,
            rounds: VecDeque::new(),
            reads: Vec::new(),
            read_load: Default::default(),
            offers: BTreeMap::new(),
            transfer: None,
            committed_bytes: 0,
        }));
        self.sync_peers();
        // Members may have bootstrapped with different incarnations in their configurations. The first entry of a
        // cluster's log is therefore the leader's configuration, which all members adopt.
        let is_first_entry = self.log.config_index() == LogIndex(0) || self.has_only_restored_state();
        reach!(BootstrapConfig if is_first_entry);
        // Members that follow etcd may also have different configurations, because each has applied its own part of the
        // log.
        let is_first_entry = is_first_entry || self.has_etcds_config();
        let config = self.config_with_late_members();
        let first =
            if is_first_entry || config != *self.log.config() { Payload::Config(config) } else { Payload::Empty };
        self.append_new(first);
        self.start_round(out);
    }

    /// Returns whether this member is the leader or has heard from one that is not lost yet. If so, it grants no
    /// pre-votes and ignores elections other than leadership transfers. (Raft thesis §4.2.3)
    fn has_leader(&self) -> bool {
        self.role == Role::Leader || self.succession.has_contact(self.now)
    }

    /// Returns whether a candidate's log is at least as up-to-date as this member's log (Raft §5.4.1). If this member
    /// was rolled back, the candidate's log must also reach the committed index that this member lost.
    fn is_up_to_date(&self, last_index: LogIndex, last_term: Term) -> bool {
        (last_term, last_index) >= (self.log.last_term(), self.log.last())
            && self.rollbacks.allows_leader(last_index)
            && !self.would_begin_second_history(last_index)
    }

    /// Returns whether this member may grant votes. It does not have to be a voter in its own configuration, because it
    /// may not have received the entry that promotes it yet. (Raft thesis §4.2.2)
    fn may_vote(&self) -> bool {
        self.recovery_state() == RecoveryState::Normal
    }

    /// Handles [`Body::PreVote`]. `term` is the sender's current term, so the sender would campaign in `term + 1`.
    pub(super) fn on_pre_vote(
        &mut self,
        from: NodeId,
        term: Term,
        last_index: LogIndex,
        last_term: Term,
        out: &mut Vec<Output>,
    ) {
        if !self.may_vote() {
            return;
        }
        self.note_resignation(from, term);
        let campaign = term.next();
        let granted = campaign > self.term && !self.has_leader() && self.is_up_to_date(last_index, last_term);
        reach!(PreVoteRefused if !granted);
        if granted {
            self.yield_to(from, last_term, last_index);
        }
        self.send_after_vote(from, Body::PreVoteReply { campaign, granted }, out);
    }

    /// Handles [`Body::PreVoteReply`].
    pub(super) fn on_pre_vote_reply(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
        campaign: Term,
        granted: bool,
        out: &mut Vec<Output>,
    ) {
        if self.role == Role::PreCandidate && campaign == self.term.next() {
            self.votes.insert(from, (incarnation, granted));
            self.tally_votes(out);
        }
    }

    /// Returns whether to ignore a vote request from a higher term. An ignored request does not update this member's
    /// term.
    pub(super) fn is_election_refused(&self, transfer: bool) -> bool {
        self.recovery_state() != RecoveryState::Normal
            || (self.has_leader() && !transfer && !self.succession.expects_vote(self.now))
    }

    /// Handles [`Body::Vote`]. The caller has already moved to the message's term if that was higher. `was_expected`
    /// is whether this member had recently granted a pre-vote.
    pub(super) fn on_vote(
        &mut self,
        from: NodeId,
        message: &Message,
        last_index: LogIndex,
        last_term: Term,
        was_expected: bool,
        out: &mut Vec<Output>,
    ) {
        if !self.may_vote() {
            return;
        }
        let is_free = match self.vote {
            Some(vote) => vote == from,
            None => self.leader_id.is_none(),
        };
        let is_current = message.term == self.term;
        let granted = is_current && is_free && self.is_up_to_date(last_index, last_term);
        reach!(VoteRefusedForLog if is_current && is_free && !granted);
        reach!(VoteRefusedForOther if is_current && !is_free);
        reach!(VoteRepeated if granted && self.vote.is_some());
        if granted {
            if self.vote.is_none() {
                self.record_vote(from);
            }
            self.reset_election_deadline();
        } else if was_expected && is_current && is_free {
            self.replace_outdated_candidate();
        }
        // Hold the reply until the vote is durable. Otherwise this member could crash, forget the vote and help to
        // elect a second leader in the same term.
        self.send_after_vote(from, Body::VoteReply { to: message.incarnation, granted }, out);
    }

    /// Handles a [`Body::VoteReply`] from the current term.
    pub(super) fn on_vote_reply(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
        to: Incarnation,
        granted: bool,
        out: &mut Vec<Output>,
    ) {
        if self.role == Role::Candidate && to == self.incarnation() {
            self.votes.insert(from, (incarnation, granted));
            self.tally_votes(out);
        }
    }

    /// Handles [`super::Input::Transfer`]. The transfer is aborted if it takes longer than an election timeout.
    pub(super) fn start_transfer(&mut self, to: Option<NodeId>) {
        let to = self.successor(to);
        let deadline = self.now + self.config.election_timeout;
        if let (Some(to), Some(leader)) = (to, self.leader.as_mut()) {
            leader.transfer = Some(Transfer { to, deadline, is_timeout_now_sent: false });
        }
    }

    /// Returns `wanted` if it can take over the leadership. For `None`, returns the successor with the longest log.
    fn successor(&self, wanted: Option<NodeId>) -> Option<NodeId> {
        let candidates = self.successors().filter(|(id, _)| wanted.is_none_or(|wanted| wanted == *id));
        candidates.max_by_key(|&(id, matched)| (matched, id)).map(|(id, _)| id)
    }

    /// Returns the target of this leader's running transfer.
    #[must_use]
    pub fn transfer_target(&self) -> Option<NodeId> {
        Some(self.leader.as_ref()?.transfer.as_ref()?.to)
    }

    /// Tells the transfer target to campaign once it has all of the leader's entries. (Raft thesis §3.10)
    pub(super) fn send_timeout_now(&mut self, out: &mut Vec<Output>) {
        let last = self.log.last();
        let Some(leader) = self.leader.as_mut() else { return };
        let Some(transfer) = leader.transfer.as_mut().filter(|transfer| !transfer.is_timeout_now_sent) else { return };
        let to = transfer.to;
        match leader.peers.get(&to) {
            Some(progress) if progress.matched == last => transfer.is_timeout_now_sent = true,
            Some(_) => return,
            None => {
                leader.transfer = None;
                return;
            }
        }
        self.send(to, Body::TimeoutNow, out);
    }

    /// Handles a [`Body::TimeoutNow`] from the current term by starting an election without a pre-vote.
    pub(super) fn on_timeout_now(&mut self, from: NodeId, out: &mut Vec<Output>) {
        if self.fitness == Fitness::Resigned {
            return;
        }
        let may_lead = self.is_promotable() && self.rollbacks.allows_leader(self.log.last());
        if self.role != Role::Leader && self.leader_id.is_none_or(|id| id == from) && may_lead {
            reach!(TransferCampaign);
            self.campaign(true, out);
        }
    }

    /// Becomes a follower in `term`, which must not be lower than the current term. `leader_id` is the leader of that
    /// term, if it is known. A leader that steps down fails its pending reads.
    pub(super) fn become_follower(&mut self, term: Term, leader_id: Option<NodeId>, out: &mut Vec<Output>) {
        if term > self.term {
            self.set_term(term);
            self.leader_id = None;
        }
        if let Some(leader) = self.leader.take() {
            reach!(LeaderSteppedDown);
            reach!(ReadsLost if !leader.reads.is_empty() || !leader.rounds.is_empty());
            for read in leader.rounds.into_iter().flat_map(|round| round.reads).chain(leader.reads) {
                out.push(Output::ReadLost { read });
            }
            self.leader_id = None;
            self.received = self.commit; // Only committed entries are known to match the next leader's log.
        }
        if self.role != Role::Follower {
            self.role = Role::Follower;
            self.votes.clear();
            self.reset_election_deadline();
        }
        if let Some(id) = leader_id {
            assert!(self.leader_id.is_none_or(|known| known == id), "two leaders in term {}: {id}", self.term);
            self.leader_id = Some(id);
            (self.campaigns, self.skipped_campaigns) = (0, 0);
            self.hear_leader();
        }
    }

    /// Moves the first election of a new cluster forward by one election timeout, because there is no leader to disrupt
    /// yet. A single voter campaigns immediately.
    pub(super) fn shorten_first_election(&mut self) {
        let timeout = self.config.election_timeout;
        self.election_deadline = match self.log.config().voters.len() {
            1 => self.now,
            _ => self.election_deadline - timeout,
        };
    }

    /// Shortens the first wait after a restart to two heartbeat intervals plus its random part. A pre-vote does not disturb
    /// a leader that exists. (etcd: `--initial-election-tick-advance`)
    pub(crate) fn advance_election(&mut self) {
        if self.vote.is_some() || self.log.last() > self.log.start() {
            let early = self.now + self.config.heartbeat * 2 + self.jitter(self.config.election_timeout);
            self.election_deadline = self.election_deadline.min(early);
        }
    }

    /// Restarts the election timer with a random duration in `[T, 2T)`, where T is the election timeout. (Raft §5.2)
    pub(super) fn reset_election_deadline(&mut self) {
        self.election_deadline = self.now + self.config.election_timeout + self.jitter(self.config.election_timeout);
    }

    /// Returns a random duration below `limit`.
    pub(super) fn jitter(&mut self, limit: Duration) -> Duration {
        Duration::from_nanos(self.rng.below(u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX).max(1)))
    }
}
