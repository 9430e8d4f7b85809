//! One step of Raft, and the definitions that several rules share.

use std::collections::BTreeMap;

use quorate_core::entry::{Configuration, Entry, Payload, Record, RecoveryState};
use quorate_core::raft::eviction::Reader;
use quorate_core::raft::succession::Streams;
use quorate_core::raft::{Body, Config, Input, Message, Output, Raft, Role, Status};
use quorate_core::{Incarnation, Instant, LogIndex, NodeId, Term};

use crate::oracles::rules::Policies;

/// The facts about a step that only the replica knows.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Context {
    /// The member may have a reason to leave elections to the others.
    pub(crate) may_be_slow: bool,
    /// The member follows etcd, and has not applied the switch.
    pub(crate) follows_etcd: bool,
    /// The adapter for etcd has started this step, to request a campaign.
    pub(crate) is_campaign_requested: bool,
}

/// A member's state before a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Before {
    pub(crate) term: Term,
    pub(crate) vote: Option<NodeId>,
    pub(crate) role: Role,
    pub(crate) leader: Option<NodeId>,
    pub(crate) recovery_state: RecoveryState,
    pub(crate) start: LogIndex,
    pub(crate) commit: LogIndex,
    pub(crate) last: LogIndex,
    pub(crate) durable: LogIndex,
    pub(crate) config_index: LogIndex,
    /// Whether the member follows etcd, and its log has no configuration of a Quorate leader.
    pub(crate) has_etcds_config: bool,
    pub(crate) deadline: Instant,
    /// The transport's report that the step handles.
    pub(crate) streams: Option<(NodeId, Streams)>,
    /// Whether the log has the entry that precedes the input's entries, or that ends the input's snapshot.
    pub(crate) has_position: bool,
    /// The first of the input's entries that the log lacks.
    pub(crate) first_new: Option<LogIndex>,
}

impl Before {
    pub(super) fn new(raft: &Raft, input: &Input) -> Self {
        let Status { term, role, leader, recovery_state, commit, last, .. } = *raft.status();
        let (has_position, first_new) = match input {
            Input::Receive {
                message: Message { body: Body::Append { prev_index, prev_term, entries, .. }, .. },
                ..
            } => {
                let first_new = entries.iter().find(|entry| !has_entry(raft, entry.index, entry.term));
                (has_entry(raft, *prev_index, *prev_term), first_new.map(|entry| entry.index))
            }
            Input::Install { index, term, .. } => (has_entry(raft, *index, *term), None),
            _ => (false, None),
        };
        let (vote, start, config_index, deadline) =
            (raft.vote(), raft.log_start(), raft.config_index(), raft.deadline());
        Self {
            term,
            vote,
            role,
            leader,
            recovery_state,
            start,
            commit,
            last,
            durable: raft.durable(),
            config_index,
            has_etcds_config: raft.has_etcds_config(),
            deadline,
            streams: raft.reported_streams(),
            has_position,
            first_new,
        }
    }
}

/// A finished step. Raft first runs its expired timers, and then handles the input.
pub(crate) struct Step<'a> {
    pub(crate) now: Instant,
    pub(crate) policies: &'a Policies,
    pub(crate) settings: &'a Config,
    pub(crate) context: Context,
    pub(crate) input: &'a Input,
    pub(crate) before: Before,
    /// The configuration before the step.
    pub(crate) config: &'a Configuration,
    /// The instance after the step.
    pub(crate) raft: &'a Raft,
    pub(crate) after: &'a Status,
    pub(crate) outputs: &'a [Output],
}

impl Step<'_> {
    pub(crate) fn own(&self) -> (NodeId, Incarnation) {
        (self.raft.identity().member, self.raft.identity().incarnation)
    }

    pub(crate) fn received(&self) -> Option<(NodeId, &Message)> {
        if let Input::Receive { from, message } = self.input { Some((*from, message)) } else { None }
    }

    pub(super) fn sent(&self) -> impl Iterator<Item = (NodeId, &Message)> {
        self.outputs
            .iter()
            .filter_map(|it| if let Output::Send { to, message } = it { Some((*to, message)) } else { None })
    }

    pub(super) fn sent_to(&self, peer: NodeId) -> impl Iterator<Item = &Body> {
        self.sent().filter(move |(to, _)| *to == peer).map(|(_, message)| &message.body)
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &Record> {
        self.outputs.iter().flat_map(|it| if let Output::Persist { records, .. } = it { &records[..] } else { &[] })
    }

    /// Returns the index after which the member is reading entries for `reader`, because they are not in memory.
    pub(super) fn reads_after(&self, reader: Reader) -> Option<LogIndex> {
        let is_on_disk =
            |index: &LogIndex| *index > self.raft.log_start() && *index <= self.after.commit.min(self.raft.durable());
        let first =
            self.raft.awaited_by(reader).filter(|index| is_on_disk(index) && self.raft.entry(*index).is_none())?;
        Some(LogIndex(first.0 - 1))
    }

    pub(super) fn reports_change(&self) -> bool {
        matches!(self.outputs.last(), Some(Output::Changed(_)))
    }

    pub(super) fn is_timer_due(&self) -> bool {
        self.now >= self.before.deadline
    }

    /// Returns whether a member that does not lead ends its campaign in this step, and may begin another.
    pub(super) fn restarts_campaign(&self) -> bool {
        self.is_timer_due() || self.context.is_campaign_requested
    }

    pub(super) fn is_normal(&self) -> bool {
        self.before.recovery_state == RecoveryState::Normal
    }

    /// Returns whether the member checks the sender's cluster, instead of handling its message.
    pub(super) fn queries(&self, sender: NodeId) -> bool {
        self.sent_to(sender).any(|body| matches!(body, Body::BootstrapQuery))
    }

    /// Returns the input if it is a message from the leader that the member follows after this step.
    pub(super) fn leaders_message(&self) -> Option<(NodeId, &Body)> {
        let (from, message) = self.received()?;
        let is_leaders = matches!(message.body, Body::Append { .. } | Body::Heartbeat { .. } | Body::Commit { .. });
        // A timeout makes the member forget its leader, and its pre-vote may query the sender as a late member.
        let is_handled = self.is_timer_due() || !self.queries(from);
        (is_leaders && message.term == self.after.term && self.after.leader == Some(from) && is_handled)
            .then_some((from, &message.body))
    }

    /// Returns the term and the index of the last entry, which order logs by how up to date they are.
    pub(super) fn log_end(&self) -> (Term, LogIndex) {
        (term_at(self.raft, self.after.last).unwrap_or_default(), self.after.last)
    }
}

pub(super) fn term_at(raft: &Raft, index: LogIndex) -> Option<Term> {
    raft.entry(index).map(|entry| entry.term).or_else(|| raft.term_at(index))
}

/// Returns whether the log has this entry, or has compacted its index.
pub(super) fn has_entry(raft: &Raft, index: LogIndex, term: Term) -> bool {
    index < raft.log_start() || term_at(raft, index) == Some(term)
}

/// Returns the size with which an entry counts against Raft's limits.
pub(crate) fn size(entry: &Entry) -> u64 {
    32 + match &entry.payload {
        Payload::Empty => 0,
        Payload::Command(command) => command.len() as u64,
        Payload::Config(config) => 16 * config.members().count() as u64,
    }
}

pub(super) fn is_majority(
    voters: &BTreeMap<NodeId, Incarnation>,
    agrees: impl Fn((NodeId, Incarnation)) -> bool,
) -> bool {
    2 * voters.iter().filter(|(id, incarnation)| agrees((**id, **incarnation))).count() > voters.len()
}

pub(crate) fn is_quorum(config: &Configuration, agrees: impl Fn((NodeId, Incarnation)) -> bool) -> bool {
    is_majority(&config.voters, &agrees) && (config.outgoing.is_empty() || is_majority(&config.outgoing, &agrees))
}
