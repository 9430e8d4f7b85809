//! Every leadership transfer starts here. Nothing in it affects safety.
//!
//! This file gathers the [`Facts`] from the parts that measure, passes them to the [`Policy`], and carries out its
//! [`Decision`]. Only a leader whose removal commits chooses its successor elsewhere, because it must do so within the same
//! step of Raft.

mod attempts;
mod facts;
mod policy;
mod reason;

use alloc::vec::Vec;
use core::time::Duration;

use self::facts::{Candidate, Decision, Facts, News};
use self::policy::Policy;
pub use self::reason::{Handover, HandoverReason};
use super::bottleneck::period;
use super::io::{Output, Response};
use super::priority::{PriorityMessage, validity};
use super::{Config, PeerMessage, Replica};
use crate::error::Error;
use crate::{Instant, NodeId, RequestId, raft};

#[derive(Clone, Debug)]
pub(super) struct Handovers {
    policy: Policy,
    next_check: Instant,
    /// The earliest time for the next [`PeerMessage::CallsFail`].
    next_report: Instant,
    last: Option<Handover>,
    /// The client's request for the transfer in progress, and its target.
    requested: Option<(RequestId, NodeId)>,
}

crate::at_rest! {
    Handovers {
        temporary: requested;
        lasting: policy, next_check, next_report, last;
    }
}

impl Handovers {
    pub(super) fn new(member: NodeId, config: &Config) -> Self {
        let policy = Policy::new(member, config.raft.election_timeout);
        Self { policy, next_check: Instant(0), next_report: Instant(0), last: None, requested: None }
    }

    /// Forgets the request `id`, and returns whether it was for a transfer.
    pub(super) fn forget(&mut self, id: RequestId) -> bool {
        self.requested.take_if(|(requested, _)| *requested == id).is_some()
    }
}

impl Replica {
    /// Returns this process's latest attempt to transfer the leadership. It is meant for logging.
    #[must_use]
    pub fn last_handover(&self) -> Option<Handover> {
        self.handovers.last
    }

    /// Returns whether this member leads, and calls keep failing because its links cannot carry the writes.
    #[must_use]
    pub fn is_choked(&self) -> bool {
        self.has_bottleneck() && self.handovers.policy.was_choked(self.now)
    }

    /// Returns the throughput of the previous leader, if it has announced one `within` that time.
    pub(super) fn predecessors_throughput(&self, within: Duration) -> Option<u64> {
        let (throughput, at) = self.handovers.policy.latest_throughput()?;
        (self.now < at + within).then_some(throughput)
    }

    /// Updates the measurements, and hands the leadership over if the policy decides so. It needs no timer, because heartbeats
    /// cause steps on all members.
    pub(super) fn run_handover(&mut self, out: &mut Vec<Output>) {
        self.observe_own_pace();
        if self.now < self.handovers.next_check {
            return;
        }
        self.handovers.next_check = self.now + self.config.raft.heartbeat;
        self.handovers.policy.observe(self.now, self.status.leader, self.leader_since);
        self.volunteer(out);
        let Some(leading) = &mut self.leading else { return };
        leading.volunteers.observe(self.now, self.leader_since, &self.raft, &self.config.raft);
        self.observe_followers(out);
        self.measure_links(out);
        self.consult(Policy::decide, out);
    }

    /// Handles [`Input::StepDown`](super::io::Input::StepDown).
    pub(super) fn step_down(&mut self, out: &mut Vec<Output>) {
        self.consult(Policy::stop, out);
    }

    /// Handles [`super::io::Request::Transfer`]. Only one client's transfer can be in progress at a time.
    pub(super) fn move_leader(&mut self, id: RequestId, to: NodeId, out: &mut Vec<Output>) {
        if !self.leads() {
            self.respond(id, Err(Error::NotLeader), out);
        } else if to == self.member {
            self.respond(id, Ok(Response::Transferred), out);
        } else if !self.status.config.voters.contains_key(&to) {
            self.respond(id, Err(Error::BadLeaderTransferee), out);
        } else if self.handovers.requested.is_some() {
            self.respond(id, Err(Error::TimeoutLeaderTransfer), out);
        } else {
            self.handovers.requested = Some((id, to));
            self.consult(|policy, facts| policy.move_to(facts, to), out);
        }
    }

    /// Answers the client that waits for a transfer, because `leader` has been elected.
    pub(super) fn finish_move(&mut self, leader: NodeId, out: &mut Vec<Output>) {
        if let Some((id, to)) = self.handovers.requested.take() {
            self.respond(
                id,
                if leader == to { Ok(Response::Transferred) } else { Err(Error::TimeoutLeaderTransfer) },
                out,
            );
        }
    }

    /// Handles [`PeerMessage::Priority`].
    pub(super) fn on_priority_message(&mut self, from: NodeId, message: PriorityMessage) {
        match (message, &mut self.leading) {
            (PriorityMessage::Volunteer(volunteer), Some(leading)) => {
                leading.volunteers.hear(self.now, from, volunteer)
            }
            (PriorityMessage::Volunteer(_), None) => {}
            (PriorityMessage::Yielding { to, count }, _) => self.hear(from, News::Yielded { to, count }),
        }
    }

    /// Lets the leader know that a client's call has timed out, or was refused because of an earlier timeout.
    pub(super) fn note_failed_call(&mut self, out: &mut Vec<Output>) {
        let election_timeout = self.config.raft.election_timeout;
        // The leader is not to blame for a call that has waited for its predecessor, or for this member's disk.
        let is_leaders = self.now >= self.leader_since + self.config.request_timeout
            && self.pace.is_prompt(self.now, election_timeout);
        if !is_leaders || self.now < self.handovers.next_report {
            return;
        }
        self.handovers.next_report = self.now + period(election_timeout);
        match self.remote_leader() {
            Some(to) if self.level.has_baseline() => out.push(Output::Send { to, message: PeerMessage::CallsFail }),
            Some(_) => {}
            None => self.on_calls_fail(self.member),
        }
    }

    /// Handles [`PeerMessage::Choked`].
    pub(super) fn on_choked(&mut self, from: NodeId, streak: u32) {
        self.hear(from, News::Choked { streak });
    }

    /// Handles [`PeerMessage::Throughput`].
    pub(super) fn on_throughput(&mut self, from: NodeId, bytes_per_second: u64) {
        self.hear(from, News::Throughput(bytes_per_second));
    }

    fn hear(&mut self, from: NodeId, news: News) {
        self.handovers.policy.hear(self.now, self.status.term, from, news);
    }

    /// Puts a `question` to the policy if this member leads, and starts the transfer that it decides on.
    fn consult(&mut self, question: impl FnOnce(&mut Policy, &Facts) -> Option<Decision>, out: &mut Vec<Output>) {
        let Some(facts) = self.facts() else { return };
        let Some(Decision { to, reason, news }) = question(&mut self.handovers.policy, &facts) else { return };
        reach!(LeaderWithoutState if self.is_state_lost());
        for Candidate { id, .. } in facts.candidates {
            out.extend(news.iter().map(|news| Output::Send { to: id, message: encode(*news) }));
        }
        if reason.is_fault() {
            self.pace.resign(self.now, self.config.raft.election_timeout);
        }
        self.handovers.last = Some(Handover { at: self.now, to, reason });
        if self.has_bottleneck() && !facts.is_transferring {
            self.propose_removals(out);
        }
        self.consensus(raft::Input::Transfer { to: Some(to) }, out);
    }

    fn facts(&self) -> Option<Facts> {
        let Self { now, raft, config: Config { raft: config, .. }, .. } = self;
        let leading = self.leading.as_ref()?;
        let candidates = raft.successors().map(|(id, matched)| Candidate {
            id,
            is_damaged: raft.members_with_damaged_state().any(|(damaged, ..)| damaged == id),
            lacks_room: leading.reports.contains(id),
            is_overloaded: raft.is_overloaded(id),
            offer: leading.volunteers.offer(*now, id, raft, config),
            applied: self.pace.applied_by(id),
            succession: raft.priority(id),
            matched,
        });
        let bottleneck = leading.bottleneck.as_ref();
        let [log_lag, apply_lag, commit_lag] = self.pace.lags(*now, config.election_timeout);
        let needs_other_leader = self.needs_other_leader();
        Some(Facts {
            now: *now,
            term: self.status.term,
            commit: raft.status().commit,
            priority: self.candidacy.priority(),
            is_settled: *now >= self.leader_since + validity(config.election_timeout) && raft.is_config_settled(),
            is_transferring: raft.transfer_target().is_some(),
            is_diverged: needs_other_leader && self.exclusion.is_diverged(),
            is_damaged: needs_other_leader && !self.exclusion.is_diverged(),
            lacks_room: self.must_yield_for_space(),
            log_lag,
            apply_lag,
            commit_lag,
            is_read_stuck: self.is_read_stuck(),
            is_busy: bottleneck.is_some_and(|it| it.is_busy()),
            throughput: bottleneck.and_then(|it| it.throughput()),
            throughput_max: bottleneck.and_then(|it| it.throughput_max(*now, raft.uncommitted_bytes())),
            workload: leading.workload.bytes_per_second(),
            is_choked: bottleneck.is_some_and(|it| it.is_choked()),
            candidates: candidates.collect(),
        })
    }
}

fn encode(news: News) -> PeerMessage {
    match news {
        News::Yielded { to, count } => PeerMessage::Priority(PriorityMessage::Yielding { to, count }),
        News::Choked { streak } => PeerMessage::Choked { streak },
        News::Throughput(bytes_per_second) => PeerMessage::Throughput { bytes_per_second },
    }
}
