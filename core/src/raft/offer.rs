//! Lets a follower commit entries before its leader does, if the two are a quorum.
//!
//! `docs/internals/early-commit.md` has the safety argument. Labels such as L1 name its conditions.
//!
//! # Reads while syncs hang
//!
//! The leader still returns a read index while an offer is open and syncs hang:
//!
//! - If its own syncs hang, it has already synced the offered entries (L1), and commits them once a follower
//!   acknowledges them.
//! - If the holder's syncs hang, the third voter acknowledges the entries, even if the holder has died.
//! - If syncs hang on the third voter, on both followers or on all members, a running holder answers the read's round
//!   (R2). If the holder died after it had acknowledged the entries, or after the offer lapsed, the offer is closed.
//!
//! A voter that reports an unfinished sync, lacks disk space, has an overloaded link or is catching up stops all new
//! offers (L5). The open offers then lapse, and the cluster runs plain Raft.

use bincode::{Decode, Encode};

use super::progress::{Progress, ProgressState};
use super::quorum::is_quorum;
use super::{Follower, Raft};
use crate::knob::Knob;
use crate::{BootId, Incarnation, Instant, LogIndex, NodeId, Term};

/// An offer lapses after at least this many heartbeat rounds.
const LAPSE_ROUNDS_MIN: u64 = 4;
/// Each round that is in flight for reads extends an offer by one round, up to this total. Otherwise frequent reads would
/// end the offer during the follower's sync.
const LAPSE_ROUNDS_MAX: u64 = 16;

/// The leader's permission for one process of a follower to commit entries as soon as it has synced them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Offer {
    /// The leader's term.
    pub term: Term,
    /// The leader's log is durable up to this index.
    pub index: LogIndex,
    /// The heartbeat round that ends the permission.
    pub lapse_round: u64,
    /// The receiver's incarnation.
    pub incarnation: Incarnation,
    /// The receiver's process.
    pub boot_id: BootId,
}

/// The leader's record of all its offers to one follower. It outlives a reset of the follower's [`Progress`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Offered {
    index: LogIndex,
    lapse_round: u64,
    /// [`Progress::resets`] at the time of the offers.
    resets: u64,
    /// [`Progress::resends`] at the time of the offers.
    resends: u64,
    /// Whether the holder answered the round of the lapse while it had the entries.
    has_lapsed: bool,
}

impl Offered {
    /// Returns whether the holder may have lost entries since the offers. (R3)
    fn is_doubted(&self, holder: &Progress) -> bool {
        (holder.resets, holder.resends) != (self.resets, self.resends)
    }

    /// Returns whether the holder's replies acknowledge its early commits up to `index`. (R3)
    fn is_intact(&self, holder: &Progress, index: LogIndex) -> bool {
        let has_entries = !self.is_doubted(holder) && holder.received.is_none_or(|last| last >= index);
        has_entries || (self.has_lapsed && holder.resets == self.resets)
    }

    /// Records a heartbeat reply of the holder.
    pub(super) fn heartbeat_answered(&mut self, holder: &Progress) {
        let has_entries = !self.is_doubted(holder) && holder.received >= Some(self.index);
        self.has_lapsed |= has_entries && holder.round >= self.lapse_round;
    }
}

/// A follower's early commits in the current term.
#[derive(Clone, Debug, Default)]
pub(super) struct EarlyCommit {
    /// The latest offer.
    offer: Option<Offer>,
    /// The latest heartbeat round that this process has received.
    round: u64,
    /// An upper bound for the entries that this member has committed early, also before a restart.
    index: LogIndex,
}

impl EarlyCommit {
    /// Returns the state of a starting member whose log is known to match the leader's up to `received`.
    pub(super) fn after_restart(received: LogIndex) -> Self {
        Self { index: received, ..Self::default() }
    }

    pub(super) fn heartbeat_received(&mut self, round: u64) {
        self.round = self.round.max(round);
    }
}

impl Progress {
    /// Records the `received` index of a reply to heartbeat `round`. Starts to time the sync of those entries, unless an
    /// earlier sync is unfinished.
    pub(super) fn note_received(&mut self, round: u64, received: LogIndex, now: Instant) {
        if round >= self.round {
            self.received = (!self.may_overtake(round)).then_some(received);
        }
        if self.syncing.0 <= self.matched {
            self.syncing = (received, now);
        }
    }
}

impl Raft {
    /// Offers the durable entries up to `wanted` to process `boot_id` of follower `to`. The caller sends the result.
    /// Returns `None` if those entries are committed, or if this member may not offer them.
    pub(crate) fn offer(&mut self, to: NodeId, boot_id: BootId, wanted: LogIndex) -> Option<Offer> {
        let index = wanted.min(self.log.durable()); // L1
        if index <= self.commit || !self.may_offer(to) {
            return None;
        }
        let leader = self.leader.as_mut()?;
        let holder @ &Progress { incarnation, resets, resends, .. } = leader.peers.get(&to)?;
        let lapse_round = leader.round
            + (Knob::OfferLapseRounds.or(LAPSE_ROUNDS_MIN) + leader.rounds.len() as u64).min(LAPSE_ROUNDS_MAX);
        leader.offers.retain(|_, offered| offered.index > self.commit);
        let offered =
            leader.offers.entry(to).or_insert(Offered { index, lapse_round, resets, resends, has_lapsed: false });
        reach!(OfferDoubted if offered.is_doubted(holder));
        if offered.is_doubted(holder) {
            return None;
        }
        (offered.index, offered.lapse_round) = (offered.index.max(index), offered.lapse_round.max(lapse_round));
        offered.has_lapsed = false;
        Some(Offer { term: self.term, index: offered.index, lapse_round: offered.lapse_round, incarnation, boot_id })
    }

    /// Returns an offer whose index is a read index for the request that `follower` has just made, if open offers delay
    /// the ordinary answer. (R5) Those offers show that the cluster has the required feature level.
    pub(crate) fn offer_for_read(&mut self, follower: Follower, boot_id: BootId) -> Option<Offer> {
        let wanted = self.offered_index();
        if wanted <= self.commit || !self.is_confirmed_by(follower) {
            return None;
        }
        self.offer(follower.member, boot_id, wanted)
    }

    /// Returns whether this member leads, and conditions L2 to L5 hold.
    fn may_offer(&self, to: NodeId) -> bool {
        let Some(leader) = &self.leader else { return false };
        let config = self.log.config();
        let is_receiver = |id, incarnation| id == to && self.counted(id, incarnation).is_some();
        let mut voters = config.voters.iter().filter_map(|(id, incarnation)| self.counted(*id, *incarnation));
        self.commit >= leader.term_start
            && is_quorum(config, |id, incarnation| self.is_self(id, incarnation) || is_receiver(id, incarnation))
            && self.is_config_settled()
            && leader.transfer.is_none()
            && voters.all(|it| self.keeps_up(it) || !it.is_recently_active(self.now, &self.config))
    }

    /// Returns whether a follower can be expected to acknowledge the whole log soon.
    pub(super) fn keeps_up(&self, progress: &Progress) -> bool {
        let (received, since) = progress.syncing;
        let is_stalled = progress.matched < received && self.now >= since + self.config.heartbeat;
        let is_all_sent = progress.state == ProgressState::Replicate && progress.next > self.log.last();
        is_all_sent && !is_stalled && !progress.is_paused && !progress.is_overloaded()
    }

    /// Returns an upper bound for the entries that this leader's followers have committed early. It may omit entries
    /// that the leader has committed too. (R1)
    pub(super) fn offered_index(&self) -> LogIndex {
        self.offered_before(u64::MAX, self.log.last())
    }

    /// Returns an upper bound for the entries up to `limit` that followers had committed early when heartbeat `round`
    /// began. It may omit entries that the leader has committed too.
    pub(super) fn offered_before(&self, round: u64, limit: LogIndex) -> LogIndex {
        let Some(leader) = &self.leader else { return LogIndex(0) };
        let bounds = leader.offers.iter().map(|(id, offered)| {
            let index = offered.index.min(limit);
            let is_intact = |it: &&Progress| offered.is_intact(it, index);
            let has_answered = |it: &&Progress| it.round >= round.min(offered.lapse_round); // R2
            leader.peers.get(id).filter(is_intact).filter(has_answered).map_or(index, |it| it.matched.min(index))
        });
        bounds.max().unwrap_or_default()
    }

    /// Returns the last offered entry that the offer's holder has acknowledged. That entry is committed, even if a later
    /// configuration needs other voters. (R6)
    pub(super) fn acknowledged_offer(&self) -> LogIndex {
        let Some(leader) = &self.leader else { return LogIndex(0) };
        let acknowledged = leader.offers.iter().filter_map(|(id, offered)| {
            leader.peers.get(id).filter(|it| it.resets == offered.resets).map(|it| it.matched.min(offered.index))
        });
        acknowledged.max().unwrap_or_default()
    }

    /// Keeps an offer that is addressed to this process. A step must follow.
    pub(crate) fn accept_offer(&mut self, from: NodeId, offer: Offer) {
        let is_current = offer.term == self.term && self.leader_id == Some(from); // F1
        let is_newer = |held: Offer| (offer.index, offer.lapse_round) > (held.index, held.lapse_round);
        if is_current && offer.incarnation == self.incarnation() && self.early.offer.is_none_or(is_newer) {
            self.early.offer = Some(offer);
        }
    }

    /// On a follower, commits the offered entries that are durable.
    pub(super) fn commit_offered(&mut self) {
        reach!(OfferLapsed if self.early.offer.is_some_and(|it| it.index > self.commit && it.lapse_round <= self.early.round));
        let Some(offer) = self.early.offer.filter(|it| self.early.round < it.lapse_round) else { return }; // F5
        let index = offer.index.min(self.received).min(self.log.durable()); // F2, F3
        // A backlogged follower would have to acknowledge the entries, and would then get even more.
        if index > self.commit && self.leader_id.is_some() && !self.is_backlogged() {
            (self.commit, self.early.index) = (index, self.early.index.max(index));
        }
    }

    /// Returns an upper bound for the entries that this follower has committed before the current leader did.
    pub(crate) fn committed_early(&self) -> LogIndex {
        self.early.index
    }
}
