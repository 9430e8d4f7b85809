//! The writes that a leader keeps out of its log for a while.
//!
//! It defers a follower's writes while that member [needs a snapshot](super::results), and all clients' writes while the
//! window of a [bottleneck](super::bottleneck) is full. The writes of each member keep their order.
//!
//! A write of the leader's own clients gets its sequence number only when it leaves the queue. The leader's own commands, such
//! as lease expiries, can therefore overtake any number of them, without the store taking those for duplicates.
//!
//! A leader with slow links defers the writes of all members in the same queues. It keeps the writes that only remove
//! keys, and appends them at their timeout or before a transfer. In a transfer, they overtake the other deferred
//! writes, which the members submit to the next leader. A follower's write that is overtaken by more than 1,024 of its
//! proposals times out without an effect.
//!
//! The leader does not defer the reports that a follower proposes for itself, such as an alarm. They overtake that
//! follower's deferred writes, with the same limit.

mod removals;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::Replica;
use super::client_write::ClientWrite;
use super::io::Output;
use super::proposal::reserve;
use super::queue::{Queue, WAITING_BYTES_MAX, Write};
use crate::operation::encoding::clients_origin;
use crate::{Blob, Instant, NodeId};

/// The deferred writes of each member that has some.
#[derive(Clone, Debug, Default)]
pub(super) struct Deferred {
    queues: BTreeMap<NodeId, Queue<DeferredWrite>>,
}

crate::at_rest! {
    Deferred {
        temporary: queues;
    }
}

#[derive(Clone, Debug)]
struct DeferredWrite {
    /// The time by which its client has received a timeout.
    deadline: Instant,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    /// A proposal of another member, or one that this member had sent to an earlier leader.
    Encoded(Blob),
    Own(ClientWrite),
}

impl Write for DeferredWrite {
    fn bytes(&self) -> u64 {
        match &self.content {
            Content::Encoded(command) => command.len() as u64,
            Content::Own(write) => write.bytes(),
        }
    }
}

impl Deferred {
    /// Returns the total size of the deferred writes.
    pub(super) fn bytes(&self) -> u64 {
        self.queues.values().map(Queue::bytes).sum()
    }

    pub(super) fn bytes_of(&self, member: NodeId) -> u64 {
        self.queues.get(&member).map_or(0, Queue::bytes)
    }

    pub(super) fn has_writes_of(&self, member: NodeId) -> bool {
        self.queues.contains_key(&member)
    }

    fn push_back(&mut self, member: NodeId, write: DeferredWrite) {
        self.queues.entry(member).or_default().push_back(write);
    }

    fn push_front(&mut self, member: NodeId, write: DeferredWrite) {
        self.queues.entry(member).or_default().push_front(write);
    }

    fn pop_front(&mut self, member: NodeId) -> Option<DeferredWrite> {
        let queue = self.queues.get_mut(&member)?;
        let write = queue.pop_front();
        if queue.is_empty() {
            self.queues.remove(&member);
        }
        write
    }

    /// Returns the oldest write of each member.
    fn fronts(&self) -> impl Iterator<Item = (NodeId, &DeferredWrite)> {
        self.queues.iter().filter_map(|(member, queue)| Some((*member, queue.front()?)))
    }

    pub(super) fn check_deep(&self) {
        for queue in self.queues.values() {
            assert!(!queue.is_empty(), "a member without deferred writes has a queue");
            queue.check_deep();
        }
    }
}

impl Replica {
    /// Returns this leader's deferred writes. A follower has none.
    pub(super) fn deferred(&self) -> &Deferred {
        static NONE: Deferred = Deferred { queues: BTreeMap::new() };
        self.leading.as_ref().map_or(&NONE, |leading| &leading.deferred)
    }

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
        self.results.note_request(origin.member, self.now + self.config.request_timeout);
        let has_room = || self.deferred().bytes() < WAITING_BYTES_MAX.min(self.raft.unsettled_bytes_max() / 2);
        if is_in_log && !is_window_full && !self.deferred().has_writes_of(origin.member) {
            let index = self.proposals.hold_for_log(command, &self.raft);
            self.results.note_entry(origin.member, index);
            self.leading.iter_mut().for_each(|leading| leading.unsynced.add(origin, index));
        } else if (is_in_log && is_window_full) || has_room() {
            self.defer(origin.member, Content::Encoded(command));
        }
    }

    /// Defers the proposals that this member has resubmitted to itself, if it begins to lead with a window that they exceed.
    pub(super) fn defer_resubmitted(&mut self) {
        if self.is_window_full() {
            for command in self.proposals.take_held() {
                self.defer(self.member, Content::Encoded(command));
            }
        }
    }

    /// Returns the size of the deferred writes that wait for the window, and not for a snapshot.
    pub(super) fn bytes_behind_window(&self) -> u64 {
        let queues = self.deferred().queues.iter().filter(|(member, _)| !self.is_behind_log(**member));
        queues.map(|(_, queue)| queue.bytes()).sum()
    }

    /// Defers a write of this leader's own client.
    pub(super) fn defer_own(&mut self, write: ClientWrite) {
        self.defer(self.member, Content::Own(write));
    }

    /// Keeps a write of `member` out of the log, for at most as long as its client may wait.
    fn defer(&mut self, member: NodeId, content: Content) {
        reach!(ProposalDeferred);
        let deadline = self.now + self.config.request_timeout;
        let leading = self.leading.as_mut().expect("only a leader defers writes");
        leading.deferred.push_back(member, DeferredWrite { deadline, content });
    }

    /// Returns whether this leader has deferred writes of its own clients.
    #[must_use]
    pub fn defers_own_writes(&self) -> bool {
        self.deferred().has_writes_of(self.member)
    }

    /// Returns whether this leader lacks the memory for another command of this size. The commands that wait for the window
    /// count as if they were in the log.
    #[must_use]
    pub fn is_backlog_full(&self, command_bytes: usize) -> bool {
        let queued_bytes = if self.is_window_full() { self.deferred().bytes() } else { 0 };
        self.raft.is_log_full(queued_bytes, reserve(command_bytes))
    }

    /// Queues the deferred writes that may enter the log, in order of arrival, and drops those that have timed out. It needs no
    /// timer, because a leader takes a step at every heartbeat.
    ///
    /// The window alone never drops a member's last write, because a follower refuses large writes after a timeout, until it
    /// has applied that write or a later one. [Removals](removals) are not dropped either, while their allowance lasts.
    pub(super) fn run_deferred(&mut self, out: &mut Vec<Output>) {
        while let Some((member, write)) = self.take_deferred(|it, write| !it.is_window_full() && it.fits_log(write)) {
            let is_only_late = self.has_bottleneck() && !self.is_behind_log(member) && self.fits_log(&write);
            let is_last = !self.deferred().has_writes_of(member);
            if self.now < write.deadline || (is_only_late && (is_last || self.admit_removal(&write))) {
                self.release(member, write, out);
            }
        }
    }

    /// Removes the oldest write that has timed out, or that may enter the log because it `has_room`.
    fn take_deferred(&mut self, has_room: impl Fn(&Self, &DeferredWrite) -> bool) -> Option<(NodeId, DeferredWrite)> {
        let is_due = |(member, write): &(NodeId, &DeferredWrite)| {
            self.now >= write.deadline || (!self.is_behind_log(*member) && has_room(self, write))
        };
        let (member, _) = self.deferred().fronts().filter(is_due).min_by_key(|(_, write)| write.deadline)?;
        Some((member, self.leading.as_mut()?.deferred.pop_front(member)?))
    }

    /// Queues `write` for the log.
    fn release(&mut self, member: NodeId, write: DeferredWrite, out: &mut Vec<Output>) {
        match write.content {
            Content::Encoded(command) => {
                let index = self.proposals.hold_for_log(command, &self.raft);
                self.results.note_entry(member, index);
            }
            Content::Own(write) => {
                if let Some((_, command)) = self.number(write, out) {
                    self.proposals.hold_for_log(command, &self.raft);
                }
            }
        }
    }

    /// Keeps `write` out of this leader's log for good. Its member submits it to the next leader if its client still waits.
    fn withhold(&mut self, write: DeferredWrite, out: &mut Vec<Output>) {
        if let Content::Own(write) = write.content
            && self.waiting.contains(write.id())
        {
            self.number(write, out);
        }
    }

    /// Handles the writes that were `deferred` when this member lost the leadership.
    pub(super) fn keep_for_next_leader(&mut self, mut deferred: Deferred, out: &mut Vec<Output>) {
        while let Some(write) = deferred.pop_front(self.member) {
            self.withhold(write, out);
        }
    }

    fn fits_log(&self, write: &DeferredWrite) -> bool {
        !self.raft.is_log_full(0, reserve(usize::try_from(write.bytes()).unwrap_or(usize::MAX)))
    }

    /// Returns whether `member` lacks entries that this leader has compacted.
    fn is_behind_log(&self, member: NodeId) -> bool {
        self.raft.match_index(member).is_some_and(|matched| matched < self.raft.log_start())
    }
}
