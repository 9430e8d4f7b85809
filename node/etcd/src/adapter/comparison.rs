//! Compares this member's state with etcd's, because Raft does not show that both apply an entry alike.
//!
//! A *round* hashes the local history, and asks one etcd for its hash at the same revision. If that differs, it asks
//! the others too, because that etcd may be the one that is wrong. [`HashBudget`] limits the rounds.
//!
//! The members are compared with the leader's on a timer of their own, because that costs etcd almost nothing.

use std::collections::BTreeSet;

use quorate_core::request::Member;
use quorate_core::store::KvHash;
use quorate_core::{Instant, LogIndex, NodeId, Revision};

use super::hash_budget::HashBudget;
use super::io::Output;
use super::{Adapter, Turn};
use crate::peer::{Answer, Question};

/// The shortest pause between two rounds, in election timeouts. It is 1 if the round had no result.
const PAUSE_TIMEOUTS: u32 = 5;
/// The pause is also this many times the duration of the round, up to [`ROUND_TIMEOUTS_MAX`], to limit the local hashing.
const PAUSE_FACTOR: u32 = 20;
/// The time after which an unanswered round is abandoned, in election timeouts.
const ROUND_TIMEOUTS_MAX: u32 = 300;
/// The most committed entries that a member may still have to apply when it starts a round.
const LAG_MAX: u64 = 1000;
/// The number of election timeouts for which the members must differ in the same way. One round may only see a change
/// that the leader has not applied yet.
const MEMBER_TIMEOUTS: u32 = 10;

/// The result of the last comparison with etcd's state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// No comparison has finished since the member started without a known difference, or installed a snapshot.
    #[default]
    Unknown,
    /// An etcd has the same history up to this revision.
    Equal(Revision),
    /// The states differ, as the text describes. The member acknowledges entries, but neither serves nor campaigns.
    Different(String),
}

impl Verdict {
    /// Returns the description of a difference. The caller must store it durably, for [`Adapter::start`].
    #[must_use]
    pub fn difference(&self) -> Option<&str> {
        match self {
            Self::Different(text) => Some(text),
            Self::Unknown | Self::Equal(_) => None,
        }
    }
}

/// The ID of each member, and whether it is a learner.
type Roles = BTreeSet<(NodeId, bool)>;

/// A difference between this member's members and the leader's, which the last rounds have all seen.
#[derive(Debug)]
struct Mismatch {
    roles: (Roles, Roles),
    since: Instant,
    /// This member's commit index in the last round.
    commit: LogIndex,
}

/// The comparisons of one applied state.
#[derive(Debug)]
pub(super) struct Comparison {
    history: Verdict,
    /// The hash that an etcd has last confirmed. It is not asked for again.
    confirmed: Option<KvHash>,
    members: Option<Mismatch>,
    /// Set once the members have differed for [`MEMBER_TIMEOUTS`].
    members_verdict: Option<Verdict>,
    round: Option<Round>,
    /// The time at which the next round starts, or the current one is abandoned.
    due: Instant,
    members_due: Instant,
    budget: HashBudget,
}

#[derive(Debug)]
struct Round {
    started: Instant,
    /// This member's hash, once it is computed.
    own: Option<KvHash>,
    /// The etcd members to ask. The last one has been asked.
    etcds: Vec<NodeId>,
    /// The time of the request that is in flight.
    asked: Option<Instant>,
    /// An etcd with a different hash, and that hash.
    differing: Option<(NodeId, u32)>,
}

impl Comparison {
    fn new(now: Instant) -> Self {
        Self {
            history: Verdict::Unknown,
            confirmed: None,
            members: None,
            members_verdict: None,
            round: None,
            due: now,
            members_due: now,
            budget: HashBudget::default(),
        }
    }

    /// Continues with a `difference` from before a restart. It lasts until both the history and the members are equal,
    /// because it may be in either.
    pub(super) fn resume(difference: Option<&str>, now: Instant) -> Self {
        let verdict = difference.map(|text| Verdict::Different(text.to_owned()));
        Self { history: verdict.clone().unwrap_or_default(), members_verdict: verdict, ..Self::new(now) }
    }

    /// Forgets the results after a snapshot. The time that etcd has spent on them still counts.
    pub(super) fn state_replaced(&mut self, turn: &Turn<'_>) {
        self.end_round(None, turn);
        *self = Self { budget: std::mem::take(&mut self.budget), ..Self::new(turn.now) };
    }

    pub(super) fn deadline(&self) -> Instant {
        self.due.min(self.members_due)
    }

    pub(super) fn verdict(&self) -> &Verdict {
        self.members_verdict.as_ref().unwrap_or(&self.history)
    }

    pub(super) fn has_difference(&self) -> bool {
        matches!(self.verdict(), Verdict::Different(_))
    }

    /// Returns whether `etcd` is computing a hash for this member. A new request does not count, because an etcd that
    /// lags refuses it at once.
    pub(super) fn is_hashing(&self, etcd: NodeId, turn: &Turn<'_>) -> bool {
        let round = self.round.as_ref().filter(|round| round.etcds.last() == Some(&etcd));
        let refusal_time = turn.replica().config().raft.heartbeat / 2;
        round.and_then(|round| round.asked).is_some_and(|asked| turn.now.since(asked) >= refusal_time)
    }

    /// Asks the next etcd for its hash, or ends the round if none is left.
    fn ask_next(&mut self, turn: &mut Turn<'_>) {
        let Some(Round { own: Some(own), etcds, differing, asked, .. }) = &mut self.round else { return };
        if let Some(&to) = etcds.last() {
            *asked = Some(turn.now);
            return turn.out.push(Output::Ask { to, question: Question::HashKv(own.revision) });
        }
        let verdict = differing.map(|(etcd, theirs)| {
            let KvHash { hash, revision, .. } = own;
            Verdict::Different(format!(
                "the history up to revision {revision} has hash {hash} here, but {theirs} on etcd member {:x}",
                etcd.0
            ))
        });
        self.end_round(verdict, turn);
    }

    fn end_round(&mut self, verdict: Option<Verdict>, turn: &Turn<'_>) {
        let Some(round) = self.round.take() else { return };
        if let Some(sent) = round.asked {
            self.budget.charge(sent, turn.now);
        }
        let timeout = turn.election_timeout();
        let shortest = if verdict.is_some() { PAUSE_TIMEOUTS * timeout } else { timeout };
        self.due =
            turn.now + (PAUSE_FACTOR * turn.now.since(round.started)).clamp(shortest, ROUND_TIMEOUTS_MAX * timeout);
        if let Some(verdict) = verdict {
            self.confirmed = round.own.filter(|_| matches!(verdict, Verdict::Equal(_)));
            self.history = verdict;
        }
    }

    fn compare_hash(&mut self, from: NodeId, revision: Revision, answer: Option<Answer>, turn: &mut Turn<'_>) {
        let Some(round) = &mut self.round else { return };
        let Some(own) = round.own.filter(|own| own.revision == revision) else { return };
        if round.etcds.pop_if(|asked| *asked == from).is_none() {
            return;
        }
        if let Some(sent) = round.asked.take() {
            self.budget.charge(sent, turn.now);
        }
        match answer {
            Some(Answer::HashKv { hash, compacted }) if compacted == own.compacted && hash == own.hash => {
                return self.end_round(Some(Verdict::Equal(revision)), turn);
            }
            Some(Answer::HashKv { hash, compacted }) if compacted == own.compacted => {
                round.differing = Some((from, hash))
            }
            _ => {} // That etcd lags, or has compacted since.
        }
        self.ask_next(turn);
    }

    fn compare_members(&mut self, theirs: &[Member], turn: &Turn<'_>) {
        let role = |member: &Member| (member.id, member.is_learner);
        let ours: Roles = turn.replica().members().iter().map(role).collect();
        let theirs: Roles = theirs.iter().map(role).collect();
        let before = self.members.take();
        let Some(&(member, _)) = ours.symmetric_difference(&theirs).next() else { return self.members_verdict = None };
        let (roles, replica) = ((ours, theirs), turn.replica());
        // If this member lags, the difference may be a change that it has not applied yet.
        let before = before.filter(|it| it.roles == roles && it.commit <= replica.applied_index());
        let since = before.map_or(turn.now, |it| it.since);
        if turn.now >= since + MEMBER_TIMEOUTS * turn.election_timeout() {
            let text = format!("the record of member {:x} differs from etcd's; check --max-learners", member.0);
            self.members_verdict = Some(Verdict::Different(text));
        }
        self.members = Some(Mismatch { roles, since, commit: replica.raft().status().commit });
    }
}

impl Adapter {
    pub(super) fn set_history_bytes(&mut self, bytes: u64) {
        self.comparison.budget.history_bytes = Some(bytes);
    }

    /// Starts the comparisons that are due, if this member has caught up.
    pub(super) fn run_comparison(&mut self, turn: &mut Turn<'_>) {
        if turn.now < self.comparison.deadline() {
            return;
        }
        let (replica, timeout) = (turn.replica(), turn.election_timeout());
        let lag = replica.raft().status().commit.0 - replica.applied_index().0;
        // A fenced member never finishes starting, but must notice when the difference is gone.
        let has_started = !turn.driver.gate().holds_connections() || self.comparison.has_difference();
        let leader = self.etcd_leader(turn).filter(|_| has_started && lag <= LAG_MAX && self.halted.is_none());
        let comparison = &mut self.comparison;
        if turn.now >= comparison.members_due {
            comparison.members_due = turn.now + leader.map_or(timeout / 4, |_| PAUSE_TIMEOUTS * timeout);
            turn.out.extend(leader.map(|to| Output::Ask { to, question: Question::Members }));
        }
        if turn.now < comparison.due {
            return;
        }
        comparison.end_round(None, turn);
        let is_equal = matches!(comparison.history, Verdict::Equal(_));
        let Some(leader) = leader.filter(|_| comparison.budget.begin_round(is_equal, turn.now)) else {
            return comparison.due = turn.now + timeout / 4;
        };
        // The leader is asked last, because it has the most work.
        let etcds = [leader].into_iter().chain(self.peers.etcds().filter(|id| *id != leader)).collect();
        self.comparison.round = Some(Round { started: turn.now, own: None, etcds, asked: None, differing: None });
        self.comparison.due = turn.now + ROUND_TIMEOUTS_MAX * timeout;
        turn.out.push(Output::Hash);
    }

    /// Handles [`super::Input::Hashed`].
    pub(super) fn hashed(&mut self, own: KvHash, turn: &mut Turn<'_>) {
        let comparison = &mut self.comparison;
        let Some(round) = comparison.round.as_mut().filter(|round| round.own.is_none()) else { return };
        round.own = Some(own);
        if comparison.confirmed == Some(own) {
            comparison.end_round(Some(Verdict::Equal(own.revision)), turn);
        } else if own.revision == own.compacted {
            // At that revision, etcd answers with the hash that it computed before the compaction.
            comparison.end_round(None, turn);
        } else {
            comparison.ask_next(turn);
        }
    }

    /// Handles the result of [`Question::HashKv`] or [`Question::Members`].
    pub(super) fn compare(&mut self, from: NodeId, question: Question, answer: Option<Answer>, turn: &mut Turn<'_>) {
        match (question, answer) {
            (Question::HashKv(revision), answer) => self.comparison.compare_hash(from, revision, answer, turn),
            (_, Some(Answer::Members(members))) => self.comparison.compare_members(&members, turn),
            _ => {}
        }
    }
}
