//! Passes entries on to an etcd whose log is too short to win an election.
//!
//! If the leader dies while a Quorate member is ahead of the remaining etcd, the etcd cannot get that member's vote,
//! and the Quorate members may have no majority. The member therefore [archives](crate::archive) etcd's entries,
//! and sends the missing ones as appends in the term of its own last entry. Its log is a prefix of the log of that
//! term's leader, so the leader could have sent the same appends. The answers count towards nothing.

use std::collections::BTreeMap;

use prost::Message as _;
use quorate_core::raft::Raft;
use quorate_core::{Instant, LogIndex, NodeId, Term};

use super::Turn;
use super::io::Output;
use crate::archive::{Lookup, Position, Run};
use crate::etcd_dir::RawEntry;
use crate::peer::{Kind, Message};

/// The data after which an append ends. (etcd: maxSizePerMsg)
const APPEND_BYTES: usize = 1 << 20;
/// A transfer without progress may start again after half an election timeout. That time doubles at most this often.
const DOUBLINGS_MAX: u32 = 4;

/// An etcd cannot win an election, because its log is behind this member's and this member cannot send it the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stalemate {
    /// This member does not have the originals of all the entries that this etcd lacks.
    #[error("etcd member {:x} lacks entries whose originals this member does not have", .0.0)]
    MissingEntries(NodeId),
    /// This etcd ignores the entries, because it is in a later term than the last of them.
    #[error("etcd member {:x} lacks entries, but refuses them because it is in a later term", .0.0)]
    LaterTerm(NodeId),
    /// This etcd seems to have a new log. The cluster may have been restored from a backup, and must not get older entries.
    #[error("etcd member {:x} seems to have a new log, and may have been restored from a backup", .0.0)]
    NewLog(NodeId),
    /// All voters run, but no etcd asks for this member's vote, so it cannot find out which entries this etcd lacks.
    #[error("etcd member {:x} asks for no votes, probably because it has not received a change of members", .0.0)]
    NoCandidate(NodeId),
}

impl Stalemate {
    /// The steps that end a stalemate.
    pub const WAY_OUT: &str = "start the etcd that led last; if that does not help or is impossible, run quorate on a \
                               majority of the voters without --forbid-unplanned-switch, which causes the switch";
}

/// The transfers since an etcd leader was last heard.
#[derive(Debug, Default)]
pub(super) struct Relay {
    /// The results of lookups that have arrived in this turn.
    pub(super) found: Vec<(Lookup, Option<Run>)>,
    transfers: BTreeMap<NodeId, Transfer>,
    /// The etcd members whose last transfer was impossible.
    pub(super) blocked: BTreeMap<NodeId, Stalemate>,
    /// An etcd that has shown a sign of a restore, until a leader has committed as much as this member. No etcd gets
    /// entries meanwhile, because the logs of a restored cluster look like outdated ones once it has had a leader.
    pub(super) maybe_restored: Option<NodeId>,
}

/// The transfer to one etcd. It has at most one lookup or one append in flight.
#[derive(Debug)]
struct Transfer {
    lookup: Lookup,
    /// This member's commit index when the transfer began.
    commit: LogIndex,
    step: Step,
    /// The time of the last step.
    stepped: Instant,
    /// The number of times that the transfer has started again since the etcd last accepted an append.
    restarts: u32,
}

#[derive(Debug)]
enum Step {
    Reading,
    /// The entries between the index `after` and the start of `rest` are in flight.
    Sending {
        after: u64,
        rest: Run,
    },
    Failed,
}

/// Returns whether the log has the translation of `raw`. An index and a term identify an entry. (Raft §5.3)
fn is_in_log(raw: &RawEntry, raft: &Raft) -> bool {
    raw.index > raft.log_start().0 && raft.term_at(LogIndex(raw.index)) == Some(Term(raw.term))
}

impl Transfer {
    /// Sends the first entries of `rest`.
    fn send(&mut self, mut rest: Run, turn: &mut Turn<'_>) {
        let Lookup { etcd, ours, .. } = self.lookup;
        let mut append = Message::new(Kind::Append, turn.own().0, etcd.0, ours.term);
        (append.index, append.log_term, append.commit) = (rest.after.index, rest.after.term, self.commit.0);
        let mut bytes = 0;
        let is_last = |entry: &RawEntry| {
            bytes += entry.encoded_len();
            bytes >= APPEND_BYTES
        };
        let count = rest.entries.iter().position(is_last).map_or(rest.entries.len(), |at| at + 1);
        rest.after = rest.position_after(count);
        append.entries = rest.entries.drain(..count).collect();
        (self.step, self.stepped) = (Step::Sending { after: append.index, rest }, turn.now);
        turn.out.push(Output::Send(append));
    }

    /// Returns the lookup of the entries after `theirs`.
    fn read_after(&mut self, theirs: Position) -> Lookup {
        (self.lookup.theirs, self.step) = (theirs, Step::Reading);
        self.lookup
    }
}

impl Relay {
    /// Handles a message from the leader: ends all transfers, and archives the entries that Raft has accepted.
    pub(super) fn keep(&mut self, message: Message, turn: &mut Turn<'_>) {
        let raft = turn.replica().raft();
        self.transfers.clear();
        self.blocked.clear();
        if message.commit >= raft.status().commit.0 {
            self.maybe_restored = None;
        }
        let mut run = Run::new(Position::new(message.log_term, message.index), message.entries);
        let Some(last) = run.entries.iter().rposition(|raw| is_in_log(raw, raft)) else { return };
        run.entries.truncate(last + 1);
        turn.out.push(Output::Archive(run));
    }

    /// Starts a transfer to the candidate `etcd`, if its log ends at `theirs` and is behind this member's log. `its_term` is
    /// its current term.
    pub(super) fn pass_on(&mut self, (etcd, its_term): (NodeId, Term), theirs: Position, turn: &mut Turn<'_>) {
        let (raft, status) = (turn.replica().raft(), turn.replica().raft().status());
        let Some((index, term)) = raft.last_possible_match(status.last, status.term) else { return };
        let ours = Position::new(term.0, index.0);
        if ours <= theirs {
            self.blocked.remove(&etcd);
            return;
        }
        if its_term > term {
            // It would ignore the append, and no leader of a later term has sent these entries.
            self.blocked.insert(etcd, Stalemate::LaterTerm(etcd));
            return;
        }
        if let Some(restored) = self.maybe_restored {
            self.blocked.insert(etcd, Stalemate::NewLog(restored));
            return;
        }
        let pause = |restarts: u32| turn.election_timeout() / 2 * (1 << restarts.min(DOUBLINGS_MAX));
        let restarts = match self.transfers.get(&etcd) {
            Some(it) if matches!(it.step, Step::Reading) || turn.now < it.stepped + pause(it.restarts) => return,
            Some(it) => it.restarts + 1,
            None => 0,
        };
        let (lookup, commit) = (Lookup { etcd, theirs, ours }, status.commit);
        self.transfers.insert(etcd, Transfer { lookup, commit, step: Step::Reading, stepped: turn.now, restarts });
        turn.out.push(Output::Find(lookup));
    }

    /// Handles an etcd's reply to entries that were passed on. If its log differs before them, starts again earlier.
    pub(super) fn answered(&mut self, reply: &Message, turn: &mut Turn<'_>) {
        let Some(transfer) = self.transfers.get_mut(&NodeId(reply.from)) else { return };
        let Step::Sending { after, rest } = &mut transfer.step else { return };
        if reply.reject && reply.index == *after && reply.reject_hint < reply.index {
            turn.out.push(Output::Find(transfer.read_after(Position::new(reply.log_term, reply.reject_hint))));
        } else if !reply.reject && reply.index >= rest.after.index {
            let rest = std::mem::take(rest);
            transfer.restarts = 0;
            if rest.after == transfer.lookup.ours {
                self.transfers.remove(&NodeId(reply.from));
            } else if rest.entries.is_empty() {
                turn.out.push(Output::Find(transfer.read_after(rest.after)));
            } else {
                transfer.send(rest, turn);
            }
        }
    }

    /// Continues the transfers whose lookups have ended.
    pub(super) fn run(&mut self, turn: &mut Turn<'_>) {
        for (lookup, run) in self.found.drain(..) {
            let awaits = |it: &&mut Transfer| it.lookup == lookup && matches!(it.step, Step::Reading);
            let Some(transfer) = self.transfers.get_mut(&lookup.etcd).filter(awaits) else { continue };
            if let Some(run) = run {
                self.blocked.remove(&lookup.etcd);
                transfer.send(run, turn);
            } else {
                self.blocked.insert(lookup.etcd, Stalemate::MissingEntries(lookup.etcd));
                (transfer.step, transfer.stepped) = (Step::Failed, turn.now);
            }
        }
    }
}
