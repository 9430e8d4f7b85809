//! Gives rare inputs to a copy of a member's Raft instance, and checks the same rules on that copy.
//!
//! Some rules apply only if a rare input meets a brief state, such as an election timeout during a joint configuration.
//! A run reaches the state often, so a copy can supply the input. The copy's outputs are dropped, and the run is not
//! affected.

use quorate_core::entry::{Entry, Payload, RecoveryState};
use quorate_core::raft::restored::{self, is_placeholder};
use quorate_core::raft::succession::Streams;
use quorate_core::raft::{Body, Input, Message, Raft, Role, TargetMembership};
use quorate_core::rng::Rng;
use quorate_core::{Generation, Incarnation, Instant, LogIndex, NodeId, Term};

use super::RaftRules;
use super::restored::NAME_SHIFT;
use super::step::{Context, Step, term_at};
use crate::oracles::rules::Breach;

/// Follows the line that names a broken rule.
const ON_A_COPY: &str =
    "\n  The check gave this input to a copy of the member, so the timeline does not have this step.\n";

type Member = (NodeId, Incarnation);

/// Chooses the steps after which a copy is made.
#[derive(Clone, Debug)]
pub(super) struct Sampler {
    rng: Rng,
    is_due: bool,
}

impl Sampler {
    pub(super) fn new(seed: u64) -> Self {
        Self { rng: Rng::new(seed), is_due: false }
    }

    pub(super) fn observe(&mut self, step: &Step<'_>) {
        // A copy includes the log, so copies of long logs are rarer.
        let entries = step.after.last.0 - step.raft.log_start().0;
        let one_in = if step.reports_change() { 2 + entries / 256 } else { 2048 + 2 * entries };
        self.is_due = self.rng.chance(1, one_in) && step.after.recovery_state != RecoveryState::Bootstrapping;
    }
}

struct Trial {
    rules: RaftRules,
    raft: Raft,
    now: Instant,
    is_disk_stalled: bool,
}

impl RaftRules {
    /// Runs the trials, if the last step was chosen for them.
    pub(crate) fn try_rare_inputs(&mut self, now: Instant, raft: &Raft) -> Result<(), Breach> {
        if !self.sampler.is_due {
            return Ok(());
        }
        let rng = &mut Rng::new(self.sampler.rng.next_u64());
        let disk = |named| if is_placeholder(named) { restored::incarnation(named, 1 << 16) } else { named };
        let others = self.config.members().filter(|(id, _)| *id != raft.identity().member);
        let others: Vec<_> = others.map(|(id, named)| (id, disk(named))).collect();
        let Some(&peer) = others.get(rng.below(others.len().max(1) as u64) as usize) else { return Ok(()) };
        let mut trial = Trial { rules: self.clone(), raft: raft.clone(), now, is_disk_stalled: false };
        if raft.status().role == Role::Leader {
            trial.disturb_leader(peer, &others, rng)?;
        } else if raft.status().commit > LogIndex(0) && rng.chance(1, 2) {
            trial.change_leader(peer, rng)?;
        } else {
            trial.offer_snapshot(rng)?;
        }
        trial.change_streams(peer, rng)?;
        trial.request_vote(peer, rng)?;
        trial.wait()?;
        if rng.chance(1, 2) {
            trial.elect(&others, rng)?;
        }
        trial.request_vote(peer, rng)?;
        trial.request_vote(others[0], rng)?;
        let (stranger, term) = ((peer.0, new_incarnation(rng)), trial.raft.status().term.next());
        trial.receive(stranger, term, true, Body::Commit { commit: LogIndex(0) })?;
        trial.raft.check_deep();
        Ok(())
    }
}

impl Trial {
    /// Checks one step, and the sync of its writes.
    fn step(&mut self, input: Input) -> Result<(), Breach> {
        let (mut outputs, is_sync) = (Vec::new(), matches!(input, Input::Persisted { .. }));
        let earlier = self.rules.durability.last_write();
        let context = Context { is_campaign_requested: false, ..self.rules.context };
        self.rules.begin(self.now, &self.raft, &input, context);
        self.raft.step(self.now, input, &mut outputs);
        self.rules
            .finish(&self.raft, &outputs, |_| Ok(()))
            .map_err(|breach| Breach { text: breach.text.replacen('\n', ON_A_COPY, 1), ..breach })?;
        let write = self.rules.durability.last_write();
        if is_sync || self.is_disk_stalled || write == earlier { Ok(()) } else { self.step(Input::Persisted { write }) }
    }

    fn wait(&mut self) -> Result<(), Breach> {
        self.now = self.now.max(self.raft.deadline());
        self.step(Input::Wake)
    }

    fn receive(&mut self, (from, incarnation): Member, term: Term, is_normal: bool, body: Body) -> Result<(), Breach> {
        self.step(Input::Receive { from, message: Message { term, incarnation, is_normal, body } })
    }

    /// Asks for a pre-vote and a vote, with a term and a log that are close to the member's own.
    fn request_vote(&mut self, candidate: Member, rng: &mut Rng) -> Result<(), Breach> {
        let (status, transfer) = (self.raft.status(), rng.chance(1, 2));
        let mut near = |number: u64| (number + rng.below(3)).saturating_sub(1);
        let last_term = Term(near(term_at(&self.raft, status.last).unwrap_or_default().0));
        let (term, last_index) = (Term(near(status.term.0)), LogIndex(near(status.last.0)));
        self.receive(candidate, term, true, Body::PreVote { last_index, last_term })?;
        self.receive(candidate, term, true, Body::Vote { last_index, last_term, transfer })
    }

    /// Sometimes reports random changes of the streams with the leader and with `other`, which also asks for pre-votes.
    fn change_streams(&mut self, other: Member, rng: &mut Rng) -> Result<(), Breach> {
        let status = self.raft.status();
        let Some(leader) = status.leader.filter(|_| status.role == Role::Follower && rng.chance(1, 2)) else {
            return Ok(());
        };
        let (term, last_index) = (status.term, status.last);
        let last_term = term_at(&self.raft, last_index).unwrap_or_default();
        for peer in [leader, other.0] {
            let election_timeout = Some(self.rules.settings.election_timeout * (1 + rng.below(3) as u32) / 2);
            self.report(peer, Streams { election_timeout, ..Streams::OPEN })?;
            self.report(peer, Streams { election_timeout, is_stalled: rng.chance(1, 4), ..Streams::OPEN })?;
        }
        for _ in 0..8 {
            let peer = if rng.chance(3, 4) { leader } else { other.0 };
            let [has_dialled, has_accepted, has_failed] = [(); 3].map(|()| rng.chance(1, 2));
            match rng.below(8) {
                0 | 1 => self.report(peer, Streams::DEAD)?,
                2 | 3 => self.report(peer, Streams { has_dialled, has_accepted, has_failed, ..Streams::DEAD })?,
                4 => self.step(Input::PeerConnected { from: peer })?,
                5 => {
                    let term = Term(term.0.saturating_sub(rng.chance(1, 4).into()));
                    self.receive(other, term, true, Body::PreVote { last_index, last_term })?;
                }
                _ => {
                    self.now =
                        self.raft.deadline().clamp(self.now, self.now + self.rules.settings.election_timeout / 2);
                    self.step(Input::Wake)?;
                }
            }
        }
        Ok(())
    }

    fn report(&mut self, peer: NodeId, streams: Streams) -> Result<(), Breach> {
        self.raft.report_streams(peer, streams);
        self.step(Input::Wake)
    }

    /// Sometimes installs a snapshot that ends at an uncommitted entry, or that conflicts with one.
    fn offer_snapshot(&mut self, rng: &mut Rng) -> Result<(), Breach> {
        let status = self.raft.status();
        let index = status.commit.next();
        let Some(own) = term_at(&self.raft, index).filter(|_| rng.chance(1, 3)) else { return Ok(()) };
        let term = if rng.chance(1, 2) { own } else { status.term.next() };
        self.step(Input::Install { index, term, config: status.config.clone(), generation: Generation(0) })
    }

    /// Appends a configuration from a new leader, which another leader may replace while it is being written.
    fn change_leader(&mut self, leader: Member, rng: &mut Rng) -> Result<(), Breach> {
        let (status, own) = (self.raft.status().clone(), self.raft.identity().member);
        let (prev_index, commit, mut config) = (status.commit, status.commit, status.config);
        let prev_term = term_at(&self.raft, prev_index).unwrap_or_default();
        if rng.chance(1, 2) {
            config.outgoing = config.voters.clone();
        }
        let demoted = config.voters.remove_entry(&own);
        config.learners.extend(demoted.filter(|_| config.outgoing.is_empty()));
        config.learners.remove(&leader.0);
        config.voters.extend([leader]);
        let append = |term, payload| Body::Append {
            prev_index,
            prev_term,
            entries: vec![Entry { term, index: commit.next(), payload }],
            commit,
        };
        let mut term = status.term.next();
        self.is_disk_stalled = true;
        self.receive(leader, term, true, append(term, Payload::Config(config)))?;
        let write = self.rules.durability.last_write();
        if rng.chance(1, 3) {
            term = term.next();
            self.receive(leader, term, true, append(term, Payload::Empty))?;
        }
        self.is_disk_stalled = false;
        self.step(Input::Persisted { write })?;
        let outdated = Body::Append {
            prev_index: LogIndex(0),
            prev_term: Term(0),
            entries: Vec::new(),
            commit: LogIndex(commit.0 + rng.below(2)),
        };
        self.receive(leader, term, true, outdated)
    }

    /// Lets most members grant the current pre-vote, and then the vote.
    fn elect(&mut self, others: &[Member], rng: &mut Rng) -> Result<(), Breach> {
        for voter in others.iter().chain(others) {
            self.answer_query(*voter, rng)?;
            let (status, granted) = (self.raft.status(), rng.chance(7, 8));
            let body = match status.role {
                Role::PreCandidate => Body::PreVoteReply { campaign: status.term.next(), granted },
                Role::Candidate => Body::VoteReply { to: self.raft.identity().incarnation, granted },
                Role::Follower | Role::Leader => break,
            };
            self.receive(*voter, status.term, true, body)?;
        }
        self.acknowledge(others, true)
    }

    /// Lets a member that has a placeholder answer: with no entries, as a follower, or from an earlier restore.
    fn answer_query(&mut self, member: Member, rng: &mut Rng) -> Result<(), Breach> {
        if !self.raft.status().config.members().any(|(id, named)| id == member.0 && is_placeholder(named)) {
            return Ok(());
        }
        let (to, is_bootstrap_peer) = (self.raft.identity().incarnation, rng.chance(1, 3));
        let named = if rng.chance(1, 2) { to } else { new_incarnation(rng) };
        let reply = Body::BootstrapReply { to, recovery_state: RecoveryState::Normal, is_bootstrap_peer };
        self.receive(member, Term(named.0 >> NAME_SHIFT), true, reply)
    }

    /// Lets `members` answer the latest heartbeat with all entries, while the member leads.
    fn acknowledge(&mut self, members: &[Member], is_normal: bool) -> Result<(), Breach> {
        let (last, level) = (self.raft.status().last, self.rules.settings.feature_level_max);
        for member in members {
            let Some(round) = self.raft.next_heartbeat_round().checked_sub(1) else { break };
            self.receive(
                *member,
                self.raft.status().term,
                is_normal,
                Body::HeartbeatReply { round, received: last, matched: last, level },
            )?;
        }
        Ok(())
    }

    /// Starts a transfer that times out, removes a member while others are excluded, or adds a member or a new disk.
    fn disturb_leader(&mut self, peer: Member, others: &[Member], rng: &mut Rng) -> Result<(), Breach> {
        match rng.below(3) {
            0 => {
                self.step(Input::Transfer { to: Some(peer.0) })?;
                for _ in 0..2 {
                    self.acknowledge(others, true)?;
                    self.now = self.now + self.rules.settings.election_timeout * 2 / 3;
                    self.step(Input::Propose { commands: vec!["".into()] })?;
                }
            }
            1 => {
                let excluded = others.iter().copied().filter(|_| rng.chance(1, 2)).collect();
                let removed = if rng.chance(1, 2) { peer.0 } else { self.raft.identity().member };
                let voters = others.iter().map(|(id, _)| *id).filter(|id| *id != removed).collect();
                self.step(Input::SetMembership(TargetMembership {
                    voters,
                    removed: [removed].into(),
                    excluded,
                    ..TargetMembership::default()
                }))?;
                (0..rng.below(4)).try_for_each(|_| self.acknowledge(others, true))?;
            }
            _ => {
                let id = if rng.chance(1, 3) { peer.0 } else { NodeId(rng.next_u64()) };
                self.step(Input::SetMembership(TargetMembership {
                    voters: [id].into(),
                    ..TargetMembership::default()
                }))?;
                let mut disk = new_incarnation(rng);
                for _ in 0..5 {
                    disk = if rng.chance(1, 4) { new_incarnation(rng) } else { disk };
                    let is_named = self.raft.status().config.members().any(|member| member == (id, disk));
                    self.acknowledge(&[(id, disk)], is_named)?;
                    self.acknowledge(others, true)?;
                    self.wait()?;
                }
            }
        }
        Ok(())
    }
}

/// Returns an incarnation that is no placeholder of a restored member.
fn new_incarnation(rng: &mut Rng) -> Incarnation {
    Incarnation(rng.next_u64() >> 1)
}
