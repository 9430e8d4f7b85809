//! State hash comparison. A member has *diverged* if its hash differs from the hash that a majority of voters has at
//! the same log index.
//!
//! Every member sends its hash to the others at each index that is a multiple of [`HASH_INTERVAL`]. In addition, the
//! leader periodically asks all members for their hash at its applied index, so that divergence is also detected
//! quickly in a cluster with few writes.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use crate::entry::Configuration;
use crate::store::HASH_INTERVAL;
use crate::{Incarnation, LogIndex, NodeId};

/// The maximum number of compared hashes that are kept per member. It also limits [`StateHashes::wanted`].
const KEPT: usize = 64;
/// The number of most recently applied entries whose hashes are kept, in case another member asks for them.
const RECENT: usize = 1024;

type History = BTreeMap<LogIndex, u64>;
/// Pairs of a log index and the state hash at that index.
pub(super) type Hashes = Vec<(LogIndex, u64)>;

/// The recent state hashes of this member and of its peers.
#[derive(Clone, Debug, Default)]
pub(super) struct StateHashes {
    /// This member's hashes for the most recently applied entries, without gaps.
    recent: VecDeque<(LogIndex, u64)>,
    /// This member's hashes at the indexes that were chosen for comparison.
    ours: History,
    /// The hashes received from each other member, with the incarnation that sent them.
    theirs: BTreeMap<NodeId, (Incarnation, History)>,
    /// The index below which hashes may have been dropped from `ours`. Hashes below this index are sent only if a
    /// member explicitly asks for a reply.
    floor: LogIndex,
    /// The indexes for which other members sent a hash before this member had applied them. This member sends its own
    /// hash once it reaches each index.
    wanted: BTreeSet<LogIndex>,
}

/// A disagreement that the state hash comparison has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Divergence {
    /// This member's state differs from the majority's.
    Own { index: LogIndex, ours: u64, theirs: u64 },
    /// This member's state matches the majority's, but the given member's state does not.
    Other { member: NodeId, incarnation: Incarnation },
    /// The hashes of all voters are known, and no hash has a majority.
    NoMajority,
}

impl StateHashes {
    /// Records the hashes of newly applied entries, and returns the hashes to send to the other members.
    pub(super) fn applied(&mut self, hashes: &[(LogIndex, u64)]) -> Hashes {
        let mut sent = Hashes::new();
        for &(index, hash) in hashes {
            if self.recent.len() == RECENT {
                self.recent.pop_front();
            }
            self.recent.push_back((index, hash));
            let is_wanted = self.wanted.remove(&index);
            if is_wanted || index.0.is_multiple_of(HASH_INTERVAL) {
                sent.push((index, hash));
            }
        }
        self.keep(&sent);
        sent
    }

    /// Returns the index and hash of the last entry that was applied since the start or the last snapshot restore.
    pub(super) fn last(&self) -> Option<(LogIndex, u64)> {
        self.recent.back().copied()
    }

    /// Chooses the last applied entry for a comparison, and returns its index and hash. Returns `None` if no entry has
    /// been applied since the start or the last snapshot restore.
    pub(super) fn pick_last(&mut self) -> Option<(LogIndex, u64)> {
        let last = self.last()?;
        self.keep(&[last]);
        Some(last)
    }

    /// Records another member's hashes, and returns this member's hashes at the same indexes. Hashes that were sent
    /// before are omitted unless `wants_reply` is true.
    pub(super) fn received(
        &mut self,
        from: NodeId,
        incarnation: Incarnation,
        hashes: &[(LogIndex, u64)],
        wants_reply: bool,
    ) -> Hashes {
        let theirs = self.theirs.entry(from).or_default();
        if theirs.0 != incarnation {
            *theirs = (incarnation, History::new());
        }
        theirs.1.extend(hashes.iter().copied());
        while theirs.1.len() > KEPT {
            theirs.1.pop_first();
        }
        let mut sent = Hashes::new();
        for &(index, _) in hashes {
            if let Some(&hash) = self.ours.get(&index) {
                sent.extend(wants_reply.then_some((index, hash)));
                continue;
            }
            if index < self.floor && !wants_reply {
                continue; // Already sent. Replying again would start an endless exchange between members.
            }
            let first = self.recent.front().map_or(LogIndex(0), |(first, _)| *first);
            let at = index.0.checked_sub(first.0).and_then(|at| usize::try_from(at).ok());
            match at.and_then(|at| self.recent.get(at)) {
                Some(&hash) => sent.push(hash),
                None if self.recent.back().is_none_or(|(last, _)| index > *last) => {
                    reach!(HashWanted);
                    self.wanted.insert(index);
                    if self.wanted.len() > KEPT {
                        self.wanted.pop_first();
                    }
                }
                None => {}
            }
        }
        self.keep(&sent);
        sent
    }

    /// Discards this member's hashes, because a snapshot has replaced the state that they describe.
    pub(super) fn discard_own(&mut self) {
        self.ours.clear();
        self.recent.clear();
    }

    /// Discards the hashes from `member`, because its state was or will be replaced.
    pub(super) fn discard(&mut self, member: NodeId) {
        self.theirs.remove(&member);
    }

    /// Returns whether every other voter's hash at `index` is known. `member` is this member's ID.
    pub(super) fn is_complete(&self, member: NodeId, config: &Configuration, index: LogIndex) -> bool {
        let mut others = config.voters.iter().filter(|(id, _)| **id != member);
        others.all(|(id, incarnation)| self.hash_of(*id, *incarnation, index).is_some())
    }

    /// Returns the divergence at the latest index that shows one. `member` is this member's ID. Always returns `None`
    /// in a joint configuration.
    ///
    /// Once all voters agree at an index, the hashes at earlier indexes are dropped.
    pub(super) fn divergence(&mut self, member: NodeId, config: &Configuration) -> Option<Divergence> {
        if !config.outgoing.is_empty() {
            return None;
        }
        let majority = config.voters.len() / 2 + 1;
        let mut agreed = None;
        for (&index, &ours) in self.ours.iter().rev() {
            let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
            for (voter, incarnation) in &config.voters {
                let hash = if *voter == member { Some(ours) } else { self.hash_of(*voter, *incarnation, index) };
                if let Some(hash) = hash {
                    *counts.entry(hash).or_default() += 1;
                }
            }
            let is_complete = counts.values().sum::<usize>() == config.voters.len();
            match counts.iter().find(|(_, count)| **count >= majority) {
                Some((&theirs, _)) if theirs != ours => return Some(Divergence::Own { index, ours, theirs }),
                Some(_) => {
                    let has_diverged = |id: NodeId, incarnation: Incarnation| {
                        self.hash_of(id, incarnation, index).is_some_and(|hash| hash != ours)
                    };
                    let mut others = config.voters.iter().chain(&config.learners).filter(|(id, _)| **id != member);
                    if let Some((&member, &incarnation)) = others.find(|(id, it)| has_diverged(**id, **it)) {
                        return Some(Divergence::Other { member, incarnation });
                    }
                    if is_complete {
                        agreed = Some(index);
                        break;
                    }
                }
                None if is_complete => return Some(Divergence::NoMajority),
                None => {}
            }
        }
        if let Some(agreed) = agreed {
            self.ours.retain(|&index, _| index >= agreed);
            self.floor = self.floor.max(agreed);
            for (_, history) in self.theirs.values_mut() {
                history.retain(|&index, _| index >= agreed);
            }
        }
        None
    }

    /// Adds hashes to `ours`, and drops the oldest hashes beyond [`KEPT`].
    fn keep(&mut self, sent: &[(LogIndex, u64)]) {
        self.ours.extend(sent.iter().copied());
        while self.ours.len() > KEPT {
            let dropped = self.ours.pop_first().map_or(LogIndex(0), |(index, _)| index);
            self.floor = self.floor.max(dropped.next());
        }
    }

    /// Returns the hash that this incarnation of `member` sent for `index`, if any.
    fn hash_of(&self, member: NodeId, incarnation: Incarnation, index: LogIndex) -> Option<u64> {
        let (known, history) = self.theirs.get(&member)?;
        history.get(&index).copied().filter(|_| *known == incarnation)
    }
}

#[cfg(test)]
mod tests {
    use std::vec;

    use super::*;

    const INCARNATION: Incarnation = Incarnation(1);
    const AT: LogIndex = LogIndex(128);

    fn voters(count: u64) -> Configuration {
        Configuration { voters: (1..=count).map(|id| (NodeId(id), INCARNATION)).collect(), ..Default::default() }
    }

    /// Returns the divergence that member 1 finds among `count` voters. The first hash is its own, and the remaining
    /// hashes belong to the other members.
    fn divergence(count: u64, hashes: &[u64]) -> Option<Divergence> {
        let mut all = StateHashes::default();
        all.applied(&[(AT, hashes[0])]);
        for (id, hash) in (2..).zip(&hashes[1..]) {
            all.received(NodeId(id), INCARNATION, &[(AT, *hash)], false);
        }
        all.divergence(NodeId(1), &voters(count))
    }

    #[test]
    fn only_members_outside_the_majority_have_diverged() {
        let other = |id| Some(Divergence::Other { member: NodeId(id), incarnation: INCARNATION });
        assert_eq!(divergence(3, &[7, 8]), None, "one against one decides nothing");
        assert_eq!(divergence(3, &[7, 8, 8]), Some(Divergence::Own { index: AT, ours: 7, theirs: 8 }));
        assert_eq!(divergence(3, &[8, 7, 8]), other(2));
        assert_eq!(divergence(3, &[8, 8, 8]), None);
        assert_eq!(divergence(3, &[7, 8, 9]), Some(Divergence::NoMajority));
        assert_eq!(divergence(2, &[7, 8]), Some(Divergence::NoMajority));
        assert_eq!(divergence(4, &[7, 7, 8, 8]), Some(Divergence::NoMajority));
        assert_eq!(divergence(4, &[7, 7, 8]), None, "the fourth may decide");
        assert_eq!(divergence(5, &[7, 7, 8, 7]), other(3), "whatever the hash of the fifth is");
    }

    #[test]
    fn members_that_agree_stop_sending_hashes() {
        let mut members: Vec<StateHashes> = (0..3).map(|_| StateHashes::default()).collect();
        let entries: Hashes = (1..=600).map(|index| (LogIndex(index), index)).collect();
        let mut queue = VecDeque::new();
        let send = |queue: &mut VecDeque<_>, from: usize, sent: Hashes| {
            for to in (0..3).filter(|to| *to != from && !sent.is_empty()) {
                queue.push_back((from, to, sent.clone()));
            }
        };
        for (from, member) in members.iter_mut().enumerate() {
            let sent = member.applied(&entries);
            send(&mut queue, from, sent);
        }
        let mut received = 0;
        while let Some((from, to, sent)) = queue.pop_front() {
            received += 1;
            assert!(received < 1_000, "they send each other {sent:?} for ever");
            let answer = members[to].received(NodeId(from as u64 + 1), INCARNATION, &sent, false);
            assert_eq!(members[to].divergence(NodeId(to as u64 + 1), &voters(3)), None);
            send(&mut queue, to, answer);
            // Deliver a delayed duplicate of a message that was sent before the voters agreed.
            if received == 6 {
                send(&mut queue, from, sent);
            }
        }
    }

    #[test]
    fn only_hashes_of_configured_incarnations_count() {
        let mut hashes = StateHashes::default();
        hashes.applied(&[(AT, 7)]);
        hashes.received(NodeId(9), INCARNATION, &[(AT, 8)], false);
        hashes.received(NodeId(8), INCARNATION, &[(AT, 8)], false);
        hashes.received(NodeId(2), INCARNATION, &[(AT, 8)], false);
        hashes.received(NodeId(3), Incarnation(2), &[(AT, 8)], false);
        assert_eq!(hashes.divergence(NodeId(1), &voters(3)), None);
        hashes.received(NodeId(3), INCARNATION, &[(AT, 8)], false);
        assert!(hashes.divergence(NodeId(1), &voters(3)).is_some());
        let joint = Configuration { outgoing: voters(1).voters, ..voters(3) };
        assert_eq!(hashes.divergence(NodeId(1), &joint), None, "joint configurations are not judged");
    }

    #[test]
    fn a_learner_can_diverge_and_is_no_part_of_the_majority() {
        let config = Configuration { learners: BTreeMap::from([(NodeId(9), INCARNATION)]), ..voters(1) };
        let mut voter = StateHashes::default();
        voter.applied(&[(AT, 7)]);
        voter.received(NodeId(9), INCARNATION, &[(AT, 8)], false);
        assert_eq!(
            voter.divergence(NodeId(1), &config),
            Some(Divergence::Other { member: NodeId(9), incarnation: INCARNATION })
        );
        let mut learner = StateHashes::default();
        learner.applied(&[(AT, 8)]);
        learner.received(NodeId(1), INCARNATION, &[(AT, 7)], false);
        let wrong = Divergence::Own { index: AT, ours: 8, theirs: 7 };
        assert_eq!(learner.divergence(NodeId(9), &config), Some(wrong));
    }

    #[test]
    fn a_received_hash_is_answered_once_and_when_its_index_is_applied() {
        let hash = |index: u64| (LogIndex(index), index * 10);
        let mut hashes = StateHashes::default();
        assert_eq!(hashes.applied(&[hash(127), hash(128), hash(129)]), [hash(128)]);
        let theirs = [(LogIndex(127), 1), (LogIndex(128), 1), (LogIndex(131), 1), (LogIndex(5), 1)];
        assert_eq!(hashes.received(NodeId(2), INCARNATION, &theirs, false), [hash(127)], "128 was sent, 5 is not kept");
        assert_eq!(hashes.received(NodeId(3), INCARNATION, &theirs, false), vec![]);
        assert_eq!(hashes.received(NodeId(3), INCARNATION, &theirs, true), [hash(127), hash(128)], "if asked, again");
        assert_eq!(hashes.pick_last(), Some(hash(129)));
        assert_eq!(hashes.applied(&[hash(130), hash(131)]), [hash(131)]);
    }

    /// If one voter is missing, agreement never drops any hashes. If all voters are present, it drops old hashes. In
    /// both cases, delayed and duplicate hashes must not cause an endless exchange of replies.
    #[test]
    fn late_and_repeated_hashes_are_not_answered_for_ever() {
        for members in [3, 5] {
            let mut all: Vec<StateHashes> = (0..members).map(|_| StateHashes::default()).collect();
            let mut queue = Vec::new();
            for round in 0..100 {
                let sent: Hashes = (1..=HASH_INTERVAL).map(|n| (LogIndex(round * HASH_INTERVAL + n), n)).collect();
                for (id, hashes) in (1..).map(NodeId).zip(&mut all) {
                    queue.push((id, hashes.applied(&sent), false));
                    queue.extend(hashes.pick_last().map(|hash| (id, std::vec![hash], true)));
                }
            }
            let first = queue.len();
            let mut messages = 0;
            while let Some((from, sent, wants_reply)) = queue.pop() {
                messages += 1;
                assert!(messages <= first * members, "{messages} messages for {first}");
                for (id, hashes) in (1..).map(NodeId).zip(&mut all).filter(|(id, _)| *id != from) {
                    let reply = hashes.received(from, INCARNATION, &sent, wants_reply);
                    let _ = hashes.divergence(id, &voters(members as u64 + 1));
                    queue.extend((!reply.is_empty()).then_some((id, reply, false)));
                }
            }
        }
    }
}
