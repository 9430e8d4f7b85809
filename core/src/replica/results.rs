//! Keeps snapshots from skipping the results of clients' proposals.
//!
//! A member learns the result of a proposal only by applying its entry, because a snapshot contains effects but no
//! results. A *proposer* is another member that has proposed a client's command within the last request timeout. Two
//! rules let it apply that entry:
//!
//! - The leader [defers](super::deferred) a proposer's commands until the proposer can continue from the leader's log. Each snapshot that
//!   the proposer needs therefore precedes them.
//! - Every member keeps the entries that a proposer lacks, because any of them can become the leader. The leader knows
//!   the proposer's match index, and the others know its applied index from the state hashes that it sends.
//!
//! A member stops keeping entries one request timeout after it has committed the proposer's last write. It also limits
//! their size. A follower keeps up to 32 MiB of applied entries, and a leader four times as much.
//!
//! A snapshot can still skip a result in these cases:
//!
//! - The proposer stays behind for longer than the request timeout, or by more than the size limit.
//! - The leader changes while the proposer is behind the new leader's log. The new leader can lack the entries if it
//!   has just restarted or installed a snapshot, or if it compacted them before the proposer's first write in a request
//!   timeout.
//! - The proposer's applier is behind by more than its queue can hold when the snapshot arrives.
//! - The leader is etcd.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use super::Replica;
use super::io::Output;
use crate::entry::{Entry, Payload};
use crate::error::Error;
use crate::operation::Provenance;
use crate::operation::encoding::clients_origin;
use crate::{Instant, LogIndex, NodeId, RequestId};

/// The other members that may be waiting for results, and this member's proposals that may have lost theirs.
#[derive(Clone, Debug, Default)]
pub(super) struct Results {
    proposers: BTreeMap<NodeId, Proposer>,
    /// This process's last sequence number at the time when it last installed a snapshot.
    before_snapshot: u64,
    /// The committed and unapplied entries of the proposals up to `before_snapshot`, in log order.
    doubtful: VecDeque<(LogIndex, Provenance)>,
}

crate::at_rest! {
    Results {
        temporary: doubtful;
        lasting: proposers, before_snapshot;
    }
}

#[derive(Clone, Debug, Default)]
struct Proposer {
    /// The time by which the member's known requests have timed out.
    until: Instant,
    /// The index of the member's latest proposal, or the index that it will get.
    last: LogIndex,
}

impl Results {
    /// Records that a client of `member` waits until this time.
    pub(super) fn note_request(&mut self, member: NodeId, until: Instant) {
        self.proposers.entry(member).or_default().until = until;
    }

    /// Records that a proposal of `member` will get this index.
    pub(super) fn note_entry(&mut self, member: NodeId, index: LogIndex) {
        self.proposers.entry(member).or_default().last = index;
    }

    /// Forgets the proposers whose requests have timed out.
    pub(super) fn expire(&mut self, now: Instant) {
        self.proposers.retain(|_, proposer| now < proposer.until);
    }

    /// Records that a snapshot may contain the effects of this process's proposals up to `sequence`.
    pub(super) fn snapshot_installed(&mut self, sequence: u64) {
        self.before_snapshot = sequence;
    }
}

impl Replica {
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
            self.raft
                .match_index(*member)
                .filter(|matched| *matched < proposer.last || self.deferred().has_writes_of(*member))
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
