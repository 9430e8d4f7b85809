//! Bootstrap of a new cluster, and recovery and readmission of a member that lost its disk, with their safety
//! arguments.
//!
//! Raft assumes that a member never forgets a vote or an acknowledgement. A disk that was wiped, replaced or damaged
//! does forget. So votes and acknowledgements do not count per member, but per *incarnation* of its disk, which is
//! identified by a random [`Incarnation`]. A configuration *names* (lists) one incarnation per voter. To *count* means
//! to count towards a quorum. A vote, an acknowledgement or an answer to a heartbeat counts only if it comes from the
//! incarnation that the latest configuration of the counting member names, *and* if that incarnation reports that it is
//! in state [`RecoveryState::Normal`].
//!
//! A member that starts without a log goes through these states (as in Viewstamped Replication, a recovering member
//! does not take part in decisions):
//!
//! 1. [`RecoveryState::Bootstrapping`]: it asks all other initial members whether the cluster is new.
//! 2. If the cluster is new, the member becomes Normal. If it is not, the member has lost its disk and becomes
//!    [`RecoveryState::Recovering`]: it follows the leader and stores the log, but it does not vote and does not count.
//! 3. Once it has caught up, the leader readmits it: it appends a configuration that names the new incarnation.
//! 4. When the member knows that this configuration is committed, it becomes Normal.
//!
//! # Bootstrap
//!
//! A member that finds no log cannot know whether the cluster is new or its own disk was lost. So it only sends a
//! [`Body::BootstrapQuery`] to every other initial member. This member, the *asker*, decides once each of them has
//! answered its *current* incarnation. There are three kinds of answer:
//!
//! - The other member is Bootstrapping, too, or it was when it first heard of this incarnation (`is_bootstrap_peer`).
//!   That member has therefore never acted together with an earlier incarnation of the asker.
//! - The other member is Normal and is not a bootstrap peer. Then an earlier incarnation of the asker has, or may have,
//!   taken part in the cluster. The asker becomes Recovering.
//! - The other member is Recovering. It has no information about the past, so it is skipped. At most a minority may be
//!   skipped, and only if a Normal member agrees or the asker was restored. Otherwise the Recovering member is the
//!   last trace of a cluster whose other disks are missing.
//!
//! If no answer was of the second kind, the asker becomes Normal. A member that has died or was removed never answers.
//! So an empty asker becomes Recovering, which is always safe, if it still hears a leader after [`LEADER_WAIT`].
//!
//! **Why that is safe.** Suppose that an earlier incarnation of the asker helped to commit or to elect anything. It did
//! so in a quorum of members. Unless a majority of disks were lost, one member of that quorum never lost its own disk.
//! That member acted before the asker's current incarnation began, so it was not Bootstrapping when it first heard of
//! that incarnation. It is neither Bootstrapping nor Recovering now. So its answer is of the second kind.
//!
//! Two members may leave their bootstrap with different incarnations for a third one, whose disk was wiped meanwhile.
//! By the argument above these two incarnations never both count: either the earlier one never acted with another
//! member, or the later one is Recovering and does not count in any quorum. The first entry of every log is a
//! configuration, so from then on the two members agree.
//!
//! **A restored cluster.** A cluster that was made from a snapshot file bootstraps on top of the one state that all its
//! members were given ([`RESTORED_LOG_START`]). It begins with a majority, as described below, because these disks were
//! created deliberately. `restored.rs` explains how its members recognize each other, and how a late one joins. A
//! member that was restored alone, or from another backup, stays Bootstrapping, because it would otherwise mistake the
//! last index of its state for a position in the log of the others. An empty member that hears from a restored one
//! becomes Recovering.
//!
//! **Beginning with a majority** ([`Raft::begin_with_majority`]). The asker stops waiting for silent members once a
//! majority, including itself, has agreed for [`MAJORITY_WAIT`] election timeouts. It names the silent members by an
//! incarnation that no disk has, so they do not count until they are readmitted like a member with a lost disk. Every
//! quorum of the new cluster is a majority made of members that were present, each with one incarnation, so any two
//! quorums share one. But the argument above no longer holds, because the only member that knows of an earlier cluster
//! may be silent. With three members of which one has never started, a single lost disk is enough: the two empty
//! members begin a new cluster, and the data on the third is abandoned.
//!
//! Members can begin with different majorities. If each made the members outside its own Recovering, fewer than a
//! majority might become Normal, and no leader could ever readmit the others. So a member does not answer them while its
//! term is 0, which is as safe as a lost message. A higher term follows a successful pre-vote, so a majority is Normal by
//! then. It must not agree either, because it may have missed an election, and the asker may have lost its disk since.
//!
//! **How long members remember.** A member knows the incarnations of its bootstrap as long as its log starts at index
//! 0, or at [`RESTORED_LOG_START`]. Two kinds of log start at the latter position. One is the log of a restored
//! cluster, in which no member created the entry at that position. The other is a log that was compacted up to its very
//! first entry, which is a configuration in every log. In both cases the configuration at the start of the log names
//! the incarnations that bootstrapped.
//!
//! **A single initial member** has nobody to ask. But other members may have joined since, and its disk may be a
//! replacement. In that case the others are trying to reach it, so it listens for at least [`LISTEN_MIN`]. Any peer
//! that sends it a message or opens a stream to it ([`super::Input::PeerConnected`]) shows that the cluster is not new.
//! If the member was suspended meanwhile, such a message may still be waiting for it, so it starts to listen again. If
//! it is cut off from all of them, it bootstraps a second cluster, because nothing on its disk or in its settings tells
//! it not to. An operator who replaces its disk must therefore specify that the cluster exists
//! (`--initial-cluster-state existing`).
//!
//! # Readmission
//!
//! A Recovering incarnation `b` of member `m` follows the leader and stores the log, but it does not count. Once it has
//! caught up, a leader appends an entry `r`, a configuration that names `b`. When `b` knows that `r` is committed, it
//! durably becomes Normal. Call `a` the incarnation (or incarnations) of `m` before `b`.
//!
//! **Claim**: no committed entry is ever lost, and no term ever has two leaders, although messages of `a` may arrive at
//! any later time, and may count at members whose log lacks `r`.
//!
//! *The quorum of `r`, Q2, does not contain `m`.* The leader that counts this quorum has `r` in its log, so `a` does
//! not count for it; and `b` is not Normal before `r` is committed. Let `r` be of term `t`.
//!
//! *A late vote.* Suppose that a vote of `a` helps candidate C in term `s`, in a quorum Q1 that contains `m`. Besides
//! `m`, Q1 contains at least a majority minus one. Q2 contains a majority, all of them voters other than `m`. The sum
//! of these two numbers exceeds the number of voters other than `m`. So Q1 and Q2 share a member X other than `m`.
//! - `s > t`: X acknowledged `r` in term `t` and voted later, in term `s`. So C's log is at least as up to date as X's,
//!   and by Raft's leader completeness it contains `r`. (The induction over terms that proves leader completeness uses
//!   only quorums that share such an X.) So C's configuration names `b`, and C does not count the vote of `a`.
//! - `s = t`: C is the leader of `t` itself. It was elected before it wrote `r`, and `b` could vote for another
//!   candidate in that same term. *Therefore `b` uses up its vote of the term in which it becomes Normal*: it votes for
//!   itself without campaigning. In any later term the case above applies.
//! - `s < t`: the vote elects a leader of an earlier term, as any late message may. X has moved on to `t`, so this
//!   leader commits nothing that the leader of `t` lacks.
//!
//! *A late acknowledgement.* Suppose that an acknowledgement of `a` helps the leader of term `s` to commit entry `e`,
//! in a quorum Q1 that contains `m`.
//! - `s > t`: that leader has `r`, as above, and does not count `a`.
//! - `s = t`: both entries are in the one log of that leader. If `e` is before `r`, committing `r` has committed `e`.
//!   If `e` is after `r`, the leader's configuration names `b` by then, and the leader does not count `a`.
//! - `s < t`: the leader of `t` was elected by a quorum that shares a member with Q1. That is a member other than `m`,
//!   or it is `a`, which acknowledged `e` before it voted. So the leader of `t` has `e` before `r`, and every log with
//!   `r` has `e`. A quorum of a later term that shares only `b` with Q1 elects a candidate that is at least as up to
//!   date as `b`, whose log contains `r`.
//!
//! *A late answer to a heartbeat.* Suppose that an answer of `a` completes a round of term `s` that confirms a read,
//! although a leader of a later term has been elected. If no member of Q1 other than `m` knew of that leader, then `m`
//! voted for it, as an incarnation before `a`. That contradicts the first case above.
//!
//! Readmissions are ordered by the log. They happen one at a time, and only after an entry of the leader's own term is
//! committed. So the argument repeats for each of them in turn.
//!
//! With two voters a lost disk is never readmitted, because the other voter alone is not a quorum. That is intended,
//! and the member's status shows that it is still Recovering.
//!
//! # Changes of membership
//!
//! (See [`super::membership`].) Let `c1, c2, ...` be the configurations in the order of the log. Each is appended only
//! when the one before is committed, by a leader that has committed an entry of its own term. Raft's induction (§6)
//! requires one property of any two consecutive configurations: *a quorum of the one and a quorum of the other share an
//! incarnation that has not forgotten anything*.
//! - *A learner is added, removed or named*: the voters and their incarnations stay the same, and any two quorums share
//!   one.
//! - *`c` becomes joint*: its outgoing voters are those of `c` with the same incarnations, and a quorum of the joint
//!   configuration contains a majority of them.
//! - *The joint configuration is left*: the same holds for its incoming voters.
//! - *An incarnation is readmitted*: this is the claim above. It never happens in a joint configuration, so both
//!   configurations have a single set of voters.
//!
//! An incarnation gets a vote in two places only. One is a readmission. The other is step 3 of a change of membership,
//! which takes over the incarnation that a readmission has named for the learner. So an incarnation that no
//! configuration has named never counts. As long as the learner's incarnation is [`super::UNKNOWN_INCARNATION`], no
//! disk has it. If the learner's disk is lost after it was named and before it is promoted, the named incarnation is
//! silent, and its successor is Recovering like any other.
//!
//! A learner becomes Normal before it has a vote. That is safe, because a newly named incarnation uses up its vote of
//! that term, as above, and remembers all its later promises. A new member starts in state Recovering, without a
//! bootstrap, because the cluster is not new and the member has taken no part in it.
//!
//! A member's ID is never used again. So a removed member appears in no later configuration, whatever it believes and
//! however late its messages are. It does not disrupt a leader, because it cannot win a pre-vote while the voters hear
//! from that leader.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use super::name::Name;
use super::progress::Progress;
use super::quorum::is_quorum;
use super::restored::placeholder_of;
use super::{Body, Input, Message, Output, Raft};
use crate::entry::{Configuration, Identity, Payload, RESTORED_LOG_START, Record, RecoveryState};
use crate::{Incarnation, Instant, LogIndex, NodeId, Term, WriteId};

/// The minimum time for which a single initial member listens for peers before it bootstraps a cluster. Members of an
/// existing cluster try to reach it several times within this period.
const LISTEN_MIN: Duration = Duration::from_millis(600);
/// The interval at which a single initial member wakes up while it listens for peers.
const LISTEN_INTERVAL: Duration = Duration::from_millis(100);
/// If a listening member wakes up more than this late, it assumes that it was suspended and restarts the listening
/// period.
const LISTEN_DELAY_MAX: Duration = Duration::from_millis(150);

/// The number of election timeouts that a majority of the initial members waits for the rest, when it is allowed to
/// start without them.
const MAJORITY_WAIT: u32 = 2;
/// The number of election timeouts for which a member continues its bootstrap after it has first heard a leader.
const LEADER_WAIT: u32 = 10;

/// The state of a member that is finding out whether its cluster is new.
#[derive(Clone, Debug, Default)]
pub(super) struct Bootstrap {
    /// The initial members that have answered, each with its incarnation and whether it agrees that the cluster is new.
    /// A member that does not agree is Recovering and has no information.
    answers: BTreeMap<NodeId, (Incarnation, bool)>,
    /// The time of the next bootstrap attempt, which resends the queries.
    pub(super) deadline: Instant,
    /// The end of the period in which a single initial member listens for peers.
    listen_until: Option<Instant>,
    /// Whether a majority of the initial members is enough to start the cluster. Otherwise all of them must answer.
    needs_majority: bool,
    /// The time since which a majority has agreed that the cluster is new.
    majority_since: Option<Instant>,
    /// When the first heartbeat arrived.
    led_since: Option<Instant>,
    /// Whether a Normal member has agreed, so the cluster has already started.
    has_started: bool,
    /// Whether a Normal member names this restored member by its placeholder.
    is_late: bool,
    /// Whether a member that names this member by its placeholder has entries.
    lacks_entries: bool,
    /// The restored members that have started since this member's bootstrap, and that still have a placeholder.
    pub(super) late_members: BTreeMap<NodeId, Incarnation>,
}

/// A change of the recovery state that takes effect once `write` is durable.
#[derive(Clone, Debug)]
pub(super) struct StateChange {
    write: WriteId,
    recovery_state: RecoveryState,
    /// The cluster's first configuration, if this change completes a bootstrap.
    bootstrap_config: Option<Configuration>,
}

impl Raft {
    /// Runs the bootstrap timer. Queries the initial members that have not agreed yet, and completes the bootstrap if
    /// enough of them have.
    pub(super) fn continue_bootstrap(&mut self, out: &mut Vec<Output>) {
        if self.state_change.is_some() || self.now < self.bootstrap.deadline {
            return;
        }
        if !self.log.config().voters.contains_key(&self.id()) {
            // A member that was added later has nothing to bootstrap. It receives the log from the leader.
            self.change_recovery_state(RecoveryState::Recovering, None);
            return;
        }
        if self.has_single_voter() && !self.has_listened() {
            return;
        }
        self.bootstrap.deadline = self.now + self.config.heartbeat;
        let answers = &self.bootstrap.answers;
        let needs_normal = self.needs_normal_answer();
        let has_agreed = |id: &NodeId| !needs_normal && answers.get(id).is_some_and(|(_, agrees)| *agrees);
        let ids: Vec<NodeId> =
            self.log.config().voters.keys().copied().filter(|id| *id != self.id() && !has_agreed(id)).collect();
        for to in ids {
            self.send(to, Body::BootstrapQuery, out);
        }
        self.decide_bootstrap();
    }

    /// Returns whether a Recovering member shows that a cluster exists, and no Normal member has confirmed that this
    /// empty member took part in its bootstrap.
    fn needs_normal_answer(&self) -> bool {
        !self.bootstrap.has_started && !self.is_restored() && self.bootstrap.answers.values().any(|(_, agrees)| !agrees)
    }

    /// Returns whether a single initial member has listened for peers long enough without being suspended. If not,
    /// starts or continues the listening period.
    fn has_listened(&mut self) -> bool {
        let was_suspended = self.now > self.bootstrap.deadline + LISTEN_DELAY_MAX;
        let until = match self.bootstrap.listen_until {
            Some(until) if !was_suspended && self.now >= until => return true,
            Some(until) if !was_suspended => until,
            _ => self.now + LISTEN_MIN.max(self.config.election_timeout * 3 / 5),
        };
        self.bootstrap.listen_until = Some(until);
        self.bootstrap.deadline = until.min(self.now + LISTEN_INTERVAL);
        false
    }

    /// Allows a new cluster to start once a majority of its initial members agree, instead of waiting for all of them.
    ///
    /// This can lose data. If a member that has not answered holds the log of an existing cluster, that log is
    /// abandoned. The module documentation in `raft/recovery.rs` explains the risk.
    pub fn begin_with_majority(&mut self) {
        self.bootstrap.needs_majority = true;
    }

    /// Returns the initial members that have not answered this member's bootstrap query. The result is empty unless
    /// this member is bootstrapping.
    #[must_use]
    pub fn missing_initial_members(&self) -> Vec<NodeId> {
        if self.recovery_state() != RecoveryState::Bootstrapping {
            return Vec::new();
        }
        let is_missing = |id: &NodeId| *id != self.id() && !self.bootstrap.answers.contains_key(id);
        self.log.config().voters.keys().copied().filter(is_missing).collect()
    }

    /// Returns whether the sender of a [`Body::BootstrapReply`] was restored from the same snapshot file as this
    /// member, and still lists this member with the placeholder incarnation from that restore.
    fn is_awaited(&self, message: &Message) -> bool {
        // The restored configuration lists all other members with the same placeholder incarnation.
        let mut others = self.log.config().voters.keys().filter(|id| **id != self.id());
        let name = Name::in_reply(message);
        others.next().is_some_and(|other| name != Name::UNKNOWN && name == self.named_incarnation(*other))
    }

    /// Returns whether this member was restored from a snapshot file and is still bootstrapping.
    #[must_use]
    pub fn waits_after_restore(&self) -> bool {
        self.recovery_state() == RecoveryState::Bootstrapping && self.is_restored()
    }

    /// Returns whether the log starts at [`RESTORED_LOG_START`]. During bootstrap, this means that the member was
    /// restored from a snapshot file.
    fn is_restored(&self) -> bool {
        self.log.start() == RESTORED_LOG_START.0
    }

    /// Stops the bootstrap if `input` comes from a peer that is not an initial member, or from a leader after
    /// [`LEADER_WAIT`]. Both show that the cluster already exists.
    pub(super) fn note_peer_contact(&mut self, input: &Input) {
        let mut is_left_behind = false;
        let from = match input {
            Input::PeerConnected { from } => *from,
            Input::Receive { from, message } if message.is_plausible() => match message.body {
                Body::BootstrapQuery | Body::BootstrapReply { .. } => return,
                Body::Heartbeat { .. } if self.recovery_state() == RecoveryState::Bootstrapping => {
                    let since = *self.bootstrap.led_since.get_or_insert(self.now);
                    is_left_behind = self.now >= since + self.config.election_timeout * LEADER_WAIT;
                    *from
                }
                _ => *from,
            },
            _ => return,
        };
        // A new cluster consists only of its initial members, so contact from one of them proves nothing.
        if from != self.id() && (is_left_behind || !self.log.config().voters.contains_key(&from)) {
            self.note_existing_cluster();
        }
    }

    /// Stops the bootstrap, because the cluster already exists. A step must follow.
    pub(crate) fn note_existing_cluster(&mut self) {
        if self.recovery_state() != RecoveryState::Bootstrapping || self.state_change.is_some() {
            return;
        }
        if !self.is_restored() {
            self.change_recovery_state(RecoveryState::Recovering, None);
        } else if self.has_single_voter() {
            // Stay in state Bootstrapping. There is no other initial member to query.
            self.bootstrap.deadline = Instant::FAR;
        }
    }

    /// Handles [`Body::BootstrapQuery`].
    pub(super) fn on_bootstrap_query(&mut self, from: NodeId, incarnation: Incarnation, out: &mut Vec<Output>) {
        if self.recovery_state() == RecoveryState::Bootstrapping {
            if self.state_change.is_some() {
                return; // The state is about to change. The sender will repeat its query.
            }
            if self.bootstrap.answers.get(&from).is_some_and(|(known, _)| *known != incarnation) {
                reach!(OtherIncarnationAsks);
                // The recorded answer is from a different incarnation of the sender. Query it again, because only a
                // fresh answer shows which incarnation is current.
                self.bootstrap.answers.remove(&from);
                self.bootstrap.deadline = self.now;
            }
        }
        if self.term == Term(0) && self.bootstrap_peers.get(&from) == Some(&super::UNKNOWN_INCARNATION) {
            return; // Another member's majority may need the sender.
        }
        let is_bootstrap_peer = self.bootstrap_peers.get(&from) == Some(&incarnation)
            || (self.has_only_restored_state() && self.awaits(from, incarnation));
        let recovery_state = self.recovery_state();
        let body = Body::BootstrapReply { to: incarnation, recovery_state, is_bootstrap_peer };
        let message = self.named_incarnation(from).add_to(self.header().with(body));
        out.push(Output::Send { to: from, message });
    }

    /// Handles [`Body::BootstrapReply`].
    pub(super) fn on_bootstrap_reply(&mut self, from: NodeId, message: &Message, out: &mut Vec<Output>) {
        let Body::BootstrapReply { to, recovery_state, is_bootstrap_peer } = message.body else { return };
        if self.recovery_state() == RecoveryState::Normal {
            self.note_late_member(from, message);
            return self.on_leader_answer(from, message, out);
        }
        let is_bootstrapping = self.recovery_state() == RecoveryState::Bootstrapping && self.state_change.is_none();
        if !is_bootstrapping || to != self.incarnation() || !self.log.config().voters.contains_key(&from) {
            return;
        }
        let incarnation = message.incarnation;
        match recovery_state {
            RecoveryState::Bootstrapping if self.has_other_state(from, message) => return,
            RecoveryState::Bootstrapping if !self.is_restored() && Name::in_reply(message).is_known() => {
                // The sender names this member by a placeholder, so it was restored.
                return self.change_recovery_state(RecoveryState::Recovering, None);
            }
            RecoveryState::Bootstrapping => _ = self.bootstrap.answers.insert(from, (incarnation, true)),
            RecoveryState::Normal if is_bootstrap_peer || self.is_named_after_restore(from, message) => {
                self.bootstrap.has_started = true;
                self.bootstrap.is_late |= self.is_awaited(message);
                self.bootstrap.lacks_entries |= self.is_awaited(message) && !is_bootstrap_peer;
                self.bootstrap.answers.insert(from, (incarnation, true));
            }
            RecoveryState::Normal if self.is_restored() && self.is_awaited(message) => {
                self.bootstrap.deadline = Instant::FAR;
                return out.push(Output::StartOver);
            }
            // The restored state is not part of that cluster's log, so this member must not join. Removing its data
            // directory loses only the restored state, and lets it rejoin as Recovering.
            RecoveryState::Normal if self.is_restored() => {
                if self.knows_earlier_disk(from, message) {
                    // The wait for missing answers begins again, so it does not end while the sender is reachable.
                    self.bootstrap.answers.remove(&from);
                    self.bootstrap.majority_since = None;
                }
                return;
            }
            RecoveryState::Normal => {
                reach!(LostDiskRecognized);
                return self.change_recovery_state(RecoveryState::Recovering, None);
            }
            // Keep any answer that the sender gave before it lost its disk, because that answer is still valid.
            RecoveryState::Recovering => {
                reach!(RecoveringSkipped);
                self.bootstrap.answers.entry(from).or_insert((incarnation, false));
            }
        }
        self.decide_bootstrap();
    }

    /// Completes the bootstrap if a majority agrees that the cluster is new and all initial members have answered. If a
    /// majority is enough, missing answers delay this only by [`MAJORITY_WAIT`] election timeouts.
    fn decide_bootstrap(&mut self) {
        let (own, is_restored) = (self.id(), self.is_restored());
        let config = self.log.config();
        let answers = &self.bootstrap.answers;
        let agreeing = 1 + answers.values().filter(|(_, agrees)| *agrees).count();
        // A late restored member needs no majority of the initial members, some of which may have been removed.
        let may_finish = self.bootstrap.is_late || agreeing > config.voters.len() / 2;
        if self.state_change.is_some() || !may_finish || self.needs_normal_answer() {
            self.bootstrap.majority_since = None;
            return;
        }
        let all = config.voters.keys().all(|id| *id == own || answers.contains_key(id));
        let since = *self.bootstrap.majority_since.get_or_insert(self.now);
        let has_waited = self.now >= since + self.config.election_timeout * MAJORITY_WAIT;
        if !all && !(has_waited && (self.bootstrap.needs_majority || is_restored)) {
            return;
        }
        reach!(BootstrapWithoutAll if agreeing <= answers.len());
        reach!(BootstrapWithMajority if !all);
        let incarnation = |(id, named): (&NodeId, &Incarnation)| match answers.get(id) {
            Some((incarnation, _)) => (*id, *incarnation),
            None if *id == own && self.bootstrap.lacks_entries => (own, placeholder_of(self.incarnation())),
            None => (*id, if *id == own { self.incarnation() } else { *named }),
        };
        let voters = config.voters.iter().map(incarnation).collect();
        let config = Configuration { voters, ..config.clone() };
        self.change_recovery_state(RecoveryState::Normal, Some(config));
    }

    /// Writes a new recovery state to the log. [`Self::apply_state_change`] makes it effective once the write is
    /// durable.
    fn change_recovery_state(&mut self, recovery_state: RecoveryState, bootstrap_config: Option<Configuration>) {
        assert!(self.state_change.is_none(), "two changes of the recovery state at once");
        assert!(self.recovery_state() != RecoveryState::Normal, "a running member must not leave state Normal");
        if let Some(config) = &bootstrap_config {
            let config = config.clone();
            let index = self.log.start();
            let term = self.log.term(index).expect("the compaction point's term is kept");
            self.records.push(Record::Compact { index, term, config });
        }
        self.records.push(Record::Identity(Identity { recovery_state, ..self.identity.clone() }));
        self.state_change = Some(StateChange { write: self.next_write, recovery_state, bootstrap_config });
    }

    /// Makes a pending change of the recovery state effective if its write is durable.
    pub(super) fn apply_state_change(&mut self) {
        let Some(change) = self.state_change.take_if(|change| change.write <= self.persisted) else { return };
        self.identity.recovery_state = change.recovery_state;
        self.reset_election_deadline();
        if let Some(config) = change.bootstrap_config {
            self.bootstrap_peers = config.voters.clone();
            self.log.set_initial(config);
            self.shorten_first_election();
        }
    }

    /// Moves a recovering member to state Normal once a committed configuration lists its current incarnation.
    pub(super) fn finish_recovery(&mut self) {
        if self.recovery_state() != RecoveryState::Recovering
            || self.state_change.is_some()
            || self.commit < self.log.start()
        {
            return;
        }
        let (index, config) = self.log.config_at(self.commit);
        let is_named = config.members().any(|member| member == (self.id(), self.incarnation()));
        // The initial configuration is not a readmission, because it comes from this member's own settings.
        let is_initial =
            *index == LogIndex(0) || (*index, self.log.start()) == (RESTORED_LOG_START.0, RESTORED_LOG_START.0);
        if is_initial || !is_named {
            return;
        }
        if self.vote.is_none() {
            // Use up this term's vote, because an earlier incarnation may already have voted in this term.
            reach!(VoteWithheld);
            self.record_vote(self.id());
        }
        self.change_recovery_state(RecoveryState::Normal, None);
    }

    /// On the leader, readmits member `id` by appending a configuration with its current incarnation. Does nothing if
    /// that incarnation is already listed or has not caught up, or if no configuration change is allowed now.
    pub(super) fn readmit_recovered_member(&mut self, id: NodeId) {
        let Some(leader) = &self.leader else { return };
        let Some(progress) = leader.peers.get(&id) else { return };
        let config = self.log.config();
        let incarnation = progress.incarnation;
        let sets = [&config.voters, &config.learners];
        if sets.iter().all(|set| set.get(&id).is_none_or(|configured| *configured == incarnation)) {
            return;
        }
        let is_caught_up = progress.catch_up_index.is_some_and(|index| progress.matched >= index);
        let is_settled = self.log.config_index() <= self.commit && config.outgoing.is_empty();
        reach!(ReadmissionWaits if !is_caught_up);
        if !is_caught_up || !is_settled || self.commit < leader.term_start || leader.transfer.is_some() {
            return;
        }
        reach!(Readmitted);
        let mut config = config.clone();
        for set in [&mut config.voters, &mut config.learners] {
            if let Some(configured) = set.get_mut(&id) {
                *configured = incarnation;
            }
        }
        self.append_new(Payload::Config(config));
    }

    /// Sets whether this member's applied state is damaged or lost. While it is, the member reports the damage to the
    /// leader with each heartbeat reply.
    pub fn set_state_damaged(&mut self, is_damaged: bool) {
        self.is_state_damaged = is_damaged;
    }

    /// Returns the recently active members of the latest configuration that reported damaged state with their last
    /// heartbeat reply, or that were rolled back. Each item is the member ID, its incarnation and the heartbeat round
    /// of the report. The result is empty unless this member is the leader.
    pub fn members_with_damaged_state(&self) -> impl Iterator<Item = (NodeId, Incarnation, u64)> {
        let peers = self.leader.iter().flat_map(|leader| &leader.peers);
        peers.filter_map(|(id, progress)| {
            let round = progress.damaged_round.filter(|round| progress.is_normal && *round >= progress.round)?;
            let incarnation = progress.incarnation;
            let is_member = self.log.config().members().any(|member| member == (*id, incarnation));
            (is_member && progress.is_recently_active(self.now, &self.config)).then_some((*id, incarnation, round))
        })
    }

    /// Returns the number of the next heartbeat round, or 0 if this member is not the leader.
    #[must_use]
    pub fn next_heartbeat_round(&self) -> u64 {
        self.leader.as_ref().map_or(0, |leader| leader.round + 1)
    }

    /// Returns whether a quorum that does not include `id` can take entries and has answered heartbeat round `since`
    /// or a later one. Returns false unless this member is the leader.
    #[must_use]
    pub fn has_quorum_without(&self, id: NodeId, since: u64) -> bool {
        self.leader.is_some()
            && is_quorum(self.log.config(), |other, incarnation| {
                let is_heard =
                    |progress: &Progress| progress.can_take_entries(self.now, &self.config) && progress.round >= since;
                other != id
                    && (self.is_self(other, incarnation) || self.counted(other, incarnation).is_some_and(is_heard))
            })
    }

    /// Returns whether the voters other than `id` could form a quorum if all of them were available.
    #[must_use]
    pub fn is_quorum_possible_without(&self, id: NodeId) -> bool {
        is_quorum(self.log.config(), |other, _| other != id)
    }
}
