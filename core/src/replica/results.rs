//! Keeps snapshots from skipping the results of clients' proposals. `docs/internals/requests.md` lists the limits.
//!
//! A member learns the result of a proposal only by applying its entry, because a snapshot contains effects but no
//! results. A *proposer* is another member that has proposed a client's command within the last request timeout. Two
//! rules let it apply that entry:
//!
//! - The leader defers a proposer's commands until the proposer can continue from the leader's log. Each snapshot that
//!   the proposer needs therefore precedes them.
//! - Every member keeps the entries that a proposer lacks, because any of them can become the leader. The leader knows
//!   the proposer's match index, and the others know its applied index from the state hashes that it sends.
//!
//! Behind a [bottleneck](super::bottleneck), the leader uses the same queues for the commands of all clients, including its own.

mod removals;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::Replica;
use super::io::Output;
use super::proposal::{WAITING_BYTES_MAX, reserve};
use crate::entry::{Entry, Payload};
use crate::error::Error;
use crate::format::codec;
use crate::operation::Provenance;
use crate::operation::encoding::clients_origin;
use crate::{Blob, Instant, LogIndex, NodeId, RequestId};

/// A leader's own command may overtake this many of its clients' deferred commands. The store tolerates a few more.
pub(super) const OVERTAKEN_MAX: u64 = 1_000;

/// The other members that may be waiting for results, and this member's proposals that may have lost theirs.
#[derive(Clone, Debug, Default)]
pub(super) struct Results {
    proposers: BTreeMap<NodeId, Proposer>,
    /// The total size of all deferred commands.
    deferred_bytes: u64,
    /// This process's last sequence number at the time when it last installed a snapshot.
    before_snapshot: u64,
    /// The committed and unapplied entries of the proposals up to `before_snapshot`, in log order.
    doubtful: VecDeque<(LogIndex, Provenance)>,
}

crate::at_rest! {
    Results {
        temporary: deferred_bytes, doubtful;
        parts: proposers;
        lasting: before_snapshot;
    }
}

#[derive(Clone, Debug, Default)]
struct Proposer {
    /// The time by which the member's known requests have timed out.
    until: Instant,
    /// The index of the member's latest proposal, or the index that it will get.
    last: LogIndex,
    /// The commands that this leader has deferred, in order of arrival, each with the time at which it is dropped.
    deferred: VecDeque<(Instant, Blob)>,
}

crate::at_rest! {
    Proposer {
        temporary: deferred;
        lasting: until, last;
    }
}

impl Results {
    /// Returns the total size of all deferred commands.
    pub(super) fn deferred_bytes(&self) -> u64 {
        self.deferred_bytes
    }

    fn oldest_deferred(&self, member: NodeId) -> Option<&Blob> {
        self.proposers.get(&member)?.deferred.front().map(|(_, command)| command)
    }

    /// Removes the oldest deferred command of `member`, and returns it with its deadline.
    fn take_deferred(&mut self, member: NodeId) -> Option<(Instant, Blob)> {
        let (deadline, command) = self.proposers.get_mut(&member)?.deferred.pop_front()?;
        self.deferred_bytes -= command.len() as u64;
        Some((deadline, command))
    }

    /// Undoes [`Self::take_deferred`].
    fn return_deferred(&mut self, member: NodeId, deadline: Instant, command: Blob) {
        self.deferred_bytes += command.len() as u64;
        self.proposers.entry(member).or_default().deferred.push_front((deadline, command));
    }

    /// Drops the deferred commands, because this member is no longer the leader. Their proposers resubmit them.
    pub(super) fn demote(&mut self, member: NodeId) {
        self.proposers.remove(&member);
        self.proposers.values_mut().for_each(|proposer| proposer.deferred.clear());
        self.deferred_bytes = 0;
    }

    /// Records that a snapshot may contain the effects of this process's proposals up to `sequence`.
    pub(super) fn snapshot_installed(&mut self, sequence: u64) {
        self.before_snapshot = sequence;
    }
}

impl Replica {
    /// Queues a command that was forwarded to this leader. Defers it if its proposer may need a snapshot, or if the window
    /// is full. In the first case, drops it if too many bytes are deferred.
    pub(super) fn admit_forwarded(&mut self, command: Blob) {
        let follower = clients_origin(&command).and_then(|it| Some((it, self.raft.match_index(it.member)?)));
        let Some((origin, matched)) = follower else {
            self.proposals.hold_for_log(command, &self.raft);
            return;
        };
        let is_in_log = matched >= self.raft.log_start();
        let is_window_full = self.is_window_full();
        let has_room = self.results.deferred_bytes < WAITING_BYTES_MAX.min(self.raft.unsettled_bytes_max() / 2);
        let proposer = self.results.proposers.entry(origin.member).or_default();
        proposer.until = self.now + self.config.request_timeout;
        if is_in_log && !is_window_full && proposer.deferred.is_empty() {
            proposer.last = self.proposals.hold_for_log(command, &self.raft);
            self.unsynced.add(origin, proposer.last);
        } else if has_room || (is_in_log && is_window_full) {
            self.defer(origin.member, command);
        }
    }

    /// Keeps a command of `member` out of the log, for at most as long as its client may wait.
    pub(super) fn defer(&mut self, member: NodeId, command: Blob) {
        reach!(ProposalDeferred);
        self.results.deferred_bytes += command.len() as u64;
        let proposer = self.results.proposers.entry(member).or_default();
        proposer.until = self.now + self.config.request_timeout;
        proposer.deferred.push_back((proposer.until, command));
    }

    /// Returns whether this leader has deferred commands of its own clients.
    #[doc(hidden)]
    #[must_use]
    pub fn defers_own_writes(&self) -> bool {
        self.results.oldest_deferred(self.member).is_some()
    }

    /// Returns whether this leader lacks the memory for another command of this size. The commands that wait for the window
    /// count as if they were in the log.
    #[doc(hidden)]
    #[must_use]
    pub fn is_backlog_full(&self, command_bytes: usize) -> bool {
        let queued_bytes = if self.is_window_full() { self.results.deferred_bytes } else { 0 };
        self.raft.is_log_full(queued_bytes, reserve(command_bytes))
    }

    /// Queues the deferred commands that may enter the log, in order of arrival, and forgets everything that has timed out.
    /// It needs no timer, because a leader takes a step at every heartbeat.
    pub(super) fn run_proposers(&mut self) {
        while let Some(member) = self.next_to_release(|command| !self.is_window_full() && self.fits_log(command)) {
            self.release_deferred(member);
        }
        self.results.proposers.retain(|_, proposer| self.now < proposer.until);
    }

    fn fits_log(&self, command: &Blob) -> bool {
        !self.raft.is_log_full(0, reserve(command.len()))
    }

    /// Returns the member with the oldest deferred command that has timed out or may enter the log.
    fn next_to_release(&self, has_room: impl Fn(&Blob) -> bool) -> Option<NodeId> {
        let due = self.results.proposers.iter().filter_map(|(member, proposer)| {
            let (deadline, command) = proposer.deferred.front()?;
            let must_wait = self.is_behind_log(*member) || !has_room(command);
            (self.now >= *deadline || !must_wait).then_some((*deadline, *member))
        });
        due.min().map(|(_, member)| member)
    }

    /// Queues the oldest deferred command of `member`, or drops it if it has timed out. The window alone never drops a member's
    /// last command, because a follower refuses large writes after a timeout, until it has applied that write or a later one.
    /// [Removals](removals) are not dropped either, while their allowance lasts.
    fn release_deferred(&mut self, member: NodeId) {
        let Some((deadline, command)) = self.results.take_deferred(member) else { return };
        let is_only_late = self.capacity.has_bottleneck() && !self.is_behind_log(member) && self.fits_log(&command);
        let is_last = self.results.oldest_deferred(member).is_none();
        if self.now < deadline || (is_only_late && (is_last || self.admit_removal(&command))) {
            self.hold_deferred(member, command);
        }
    }

    fn hold_deferred(&mut self, member: NodeId, command: Blob) {
        self.results.proposers.entry(member).or_default().last = self.proposals.hold_for_log(command, &self.raft);
    }

    /// Queues deferred commands in spite of the window, until this leader's next proposal overtakes fewer than `count` of its
    /// own. The store would take older ones for duplicates.
    pub(super) fn release_overtaken_writes(&mut self, count: u64) {
        let last = self.proposals.last_sequence();
        while let Some(command) = self.results.oldest_deferred(self.member)
            && let Some(Provenance::Quorate(origin)) = codec::decode_prefix(command)
            && origin.sequence + count <= last
            && let Some(member) = self.next_to_release(|_| true)
        {
            self.release_deferred(member);
        }
    }

    /// Returns whether `member` lacks entries that this leader has compacted.
    fn is_behind_log(&self, member: NodeId) -> bool {
        self.raft.match_index(member).is_some_and(|matched| matched < self.raft.log_start())
    }

    /// Notes which members wait for the results of these newly committed entries.
    pub(super) fn note_proposers(&mut self, entries: &[Entry]) {
        let (leader, until) = (self.raft.status().leader, self.now + self.config.request_timeout);
        for entry in entries {
            let Payload::Command(command) = &entry.payload else { continue };
            let Some(origin) = clients_origin(command) else { continue };
            if origin.member == self.member {
                if origin.sequence <= self.results.before_snapshot {
                    self.results.doubtful.push_back((entry.index, Provenance::Quorate(origin)));
                }
            } else if Some(origin.member) != leader || entry.index <= self.raft.committed_early() {
                // The leader needs no protection if it has committed the entry before this member.
                let proposer = self.results.proposers.entry(origin.member).or_default();
                (proposer.until, proposer.last) = (until, proposer.last.max(entry.index));
            }
        }
    }

    /// Returns the index after which the log must keep its entries for proposers, if there is one.
    ///
    /// A follower keeps entries even for a proposer that has all its results. Otherwise it could compact entries that a
    /// lagging proposer lacks, just before it learns of that member's next proposal.
    pub(super) fn needed_by_proposers(&self) -> Option<LogIndex> {
        let needed = |(member, proposer): (&NodeId, &Proposer)| {
            if !self.leads() {
                return Some(self.pace.applied_by(*member));
            }
            self.raft.match_index(*member).filter(|matched| *matched < proposer.last || !proposer.deferred.is_empty())
        };
        self.results.proposers.iter().filter(|(_, proposer)| self.now < proposer.until).filter_map(needed).min()
    }

    /// Fails the requests whose entries were applied without a result. The store has skipped such an entry as a
    /// duplicate, because a snapshot contained the first copy.
    pub(super) fn fail_skipped_proposals(&mut self, out: &mut Vec<Output>) {
        while let Some(&(index, provenance)) = self.results.doubtful.front()
            && index <= self.applied
        {
            self.results.doubtful.pop_front();
            if let Some(id) = self.proposals.applied(provenance) {
                self.fail_as_unknown(id, out);
            }
        }
    }

    /// Tells the client of request `id` that the outcome is unknown, without waiting for the timeout. A request that is
    /// already overdue gets its usual error later in this step.
    pub(super) fn fail_as_unknown(&mut self, id: RequestId, out: &mut Vec<Output>) {
        if self.waiting.arrival(id).is_some_and(|arrived| self.now < arrived + self.config.request_timeout) {
            self.respond(id, Err(Error::Timeout), out);
        }
    }
}
