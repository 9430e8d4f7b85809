//! Decides when a follower has lost its leader, and which of the followers campaigns then. Nothing here affects safety,
//! because it only moves timers and abandons pre-votes. `docs/internals/failover.md` has that argument, and the limits.
//!
//! Below, H is the heartbeat interval and T is the election timeout.
//!
//! # Detecting a dead process
//!
//! A stream counts as open only after the peer's first message, so a proxy that accepts a connection and closes it
//! counts as a failure to dial. Errors of DNS or certificates do not count. A follower *suspects* a peer if all of
//! these conditions hold:
//!
//! | Condition | Otherwise the cause may be |
//! |---|---|
//! | The peer is its leader, and the follower is not following etcd. | another member's failure |
//! | No stream that the peer dialled is open. | a restarted proxy in front of the leader, or stale DNS |
//! | No stream that the follower dialled is open. | a restarted proxy in front of the follower |
//! | Dialling has failed. | connections that a firewall has reset |
//! | Streams in both directions were open less than T/2 ago. | one fault on a link that works in one direction only |
//!
//! The leader is lost H/2 later. Two events end the suspicion, before or after that time. The member then abandons its
//! pre-vote, and waits until T after the leader's last message:
//!
//! - A message from the leader arrives.
//! - A stream to or from any peer opens. If a proxy that carries all links restarts, two followers may reconnect to
//!   each other before they reconnect to the leader. They must not elect one of themselves then.
//!
//! If the leader returns after a quorum has granted a pre-vote, the candidate's new term deposes it anyway. A member
//! therefore considers vote requests for T after such a grant, so that the election can finish. If the leader has
//! appended entries meanwhile, the member must refuse its vote, and campaigns itself after H.
//!
//! # Stalls of the network
//!
//! A leader steps down after T without a quorum. If the network has only stalled, its last heartbeats still arrive, and
//! would make the followers wait for another T. The leader therefore asks for pre-votes at once, and a follower that
//! gets such a request loses that leader.
//!
//! A path that drops large packets stops one connection, while heartbeats continue on another. After about two seconds,
//! the receiver ignores that peer's heartbeats and votes, so that they do not maintain a leader that cannot commit.
//!
//! # Avoiding a split vote
//!
//! The candidates are ordered during the *succession*, which lasts for 5H after the leader is lost, or for T/2 if that
//! is shorter:
//!
//! - A *pre-candidate*, which is a member that asks for pre-votes, repeats its request every H/4, because the voters
//!   lose the leader at slightly different times.
//! - A follower that grants a pre-vote postpones its own campaign until after the succession.
//! - A pre-candidate that grants a pre-vote to a *preferred* member abandons and postpones its own campaign. The more
//!   recent log is preferred, then the former leader of the term, then the shorter election timeout, and then the lower
//!   ID.
//! - A member with a longer election timeout than other connected voters campaigns later, by the longest of the shorter
//!   timeouts. The lost leader does not count.
//!
//! With two survivors and an ordered link, the preferred member's request arrives before its grant, so only one of them
//! becomes a candidate. With more survivors a split vote is unlikely, and costs another timeout.
//!
//! The order never makes a member refuse a vote. After the succession, and until a member has heard the leader of its
//! term, the timeouts are random as in Raft, and yielding only ends the current pre-vote. A preferred candidate that
//! cannot win, because it receives nothing or its disk hangs, therefore delays the others until at most T after the
//! succession began.

use alloc::collections::{BTreeMap, BTreeSet};
use core::cmp::Reverse;
use core::time::Duration;

use super::quorum::is_quorum;
use super::{Body, Message, Raft, Role};
use crate::{Instant, LogIndex, NodeId, Term};

/// The maximum duration of a succession, in heartbeat intervals.
const SUCCESSION_HEARTBEATS: u32 = 5;

/// The state of the streams between this member and one peer. A stream is open once the peer has sent its hello.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Streams {
    /// Whether a stream that this member has dialled is open.
    pub has_dialled: bool,
    /// Whether a stream that the peer has dialled is open.
    pub has_accepted: bool,
    /// Whether an attempt to dial the peer has failed since a stream last opened.
    pub has_failed: bool,
    /// Whether the peer's urgent frames or its bulk frames have stopped arriving, while the other kind continues.
    pub is_stalled: bool,
    /// The election timeout that the peer has announced on an open stream.
    pub election_timeout: Option<Duration>,
}

crate::at_rest! {
    Streams {
        temporary: is_stalled;
        lasting: has_dialled, has_accepted, has_failed, election_timeout;
    }
}

impl Streams {
    /// The streams of a healthy link.
    pub const OPEN: Self = Self { has_dialled: true, has_accepted: true, has_failed: false, ..Self::DEAD };
    /// The streams to a process that has exited.
    pub const DEAD: Self =
        Self { has_dialled: false, has_accepted: false, has_failed: true, is_stalled: false, election_timeout: None };

    fn is_two_way(self) -> bool {
        self.has_dialled && self.has_accepted
    }
}

/// A member's evidence that its leader is alive or dead.
#[derive(Clone, Debug, Default)]
pub(super) struct Succession {
    /// `None` unless this member has heard from the leader of its term.
    contact: Option<Contact>,
    /// The member that has won this term, even if it is lost or has stepped down.
    pub(super) leader: Option<NodeId>,
    /// The peers that have an open stream.
    streams: BTreeMap<NodeId, Streams>,
    /// The leader whose link has lost at least one of its two directions, and when. A stream that opens clears this.
    broken: Option<(NodeId, Instant)>,
    /// Until this time, a pre-vote that this member has granted may lead to a vote request.
    vote_expected_until: Instant,
    /// The report for the next step.
    report: Option<(NodeId, Streams)>,
}

crate::at_rest! {
    Succession {
        temporary: report;
        parts: streams;
        lasting: contact, leader, broken, vote_expected_until;
    }
}

#[derive(Clone, Copy, Debug)]
struct Contact {
    /// One election timeout after the leader's last message, or when the leader asked for a pre-vote.
    timeout: Instant,
    /// The time from which the leader counts as lost. It is before `timeout` while the leader is suspected.
    lost: Instant,
}

impl Succession {
    pub(super) fn forget_contact(&mut self) {
        (self.contact, self.leader, self.vote_expected_until) = (None, None, Instant(0));
    }

    /// Returns whether this member considers vote requests even if its leader is back. The candidate's term deposes that
    /// leader anyway, so a refusal would leave the cluster without one.
    pub(super) fn expects_vote(&self, now: Instant) -> bool {
        now < self.vote_expected_until
    }

    /// Returns whether this member has heard from a leader that is not lost yet.
    pub(super) fn has_contact(&self, now: Instant) -> bool {
        self.contact.is_some_and(|contact| now < contact.lost)
    }
}

impl Raft {
    /// Makes the next step handle a change of the streams between this member and `peer`.
    pub fn report_streams(&mut self, peer: NodeId, streams: Streams) {
        self.succession.report = Some((peer, streams));
    }

    /// Returns the report that the next step will handle.
    #[must_use]
    pub fn reported_streams(&self) -> Option<(NodeId, Streams)> {
        self.succession.report
    }

    /// Returns whether to ignore a message because of [`Streams::is_stalled`]. Entries prove that their own path works,
    /// and a later term keeps no leader in its role.
    pub(crate) fn is_stalled(&self, peer: NodeId, message: &Message) -> bool {
        self.succession.streams.get(&peer).is_some_and(|streams| streams.is_stalled)
            && message.term <= self.term
            && !matches!(&message.body, Body::Append { entries, .. } if !entries.is_empty())
    }

    /// Returns whether the leader of this term is alive, but is ignored because its link has stalled.
    #[must_use]
    pub fn is_leader_stalled(&self) -> bool {
        self.succession.leader.and_then(|id| self.succession.streams.get(&id)).is_some_and(|streams| streams.is_stalled)
    }

    /// Returns the peers that are ignored because their links have stalled.
    pub(crate) fn stalled_peers(&self) -> impl Iterator<Item = NodeId> {
        self.succession.streams.iter().filter(|(_, streams)| streams.is_stalled).map(|(id, _)| *id)
    }

    /// Returns whether every quorum has a peer that is ignored, so that this member cannot win an election.
    pub(super) fn ignores_quorum(&self) -> bool {
        !is_quorum(self.log.config(), |voter, _| self.stalled_peers().all(|peer| peer != voter))
    }

    /// Returns the peers to which this member has a stream that has not stalled.
    pub(crate) fn linked_peers(&self) -> BTreeSet<NodeId> {
        self.succession.streams.iter().filter(|(_, streams)| !streams.is_stalled).map(|(id, _)| *id).collect()
    }

    /// Ranks `peer` as a successor. Operators give a member a longer election timeout to keep it from leading.
    pub(crate) fn priority(&self, peer: NodeId) -> Reverse<Duration> {
        let announced = self.succession.streams.get(&peer).and_then(|streams| streams.election_timeout);
        Reverse(announced.unwrap_or(self.config.election_timeout))
    }

    /// Returns for how long this member leaves the succession to connected voters with a shorter election timeout. Each
    /// of them asks for a pre-vote at least once within its timeout.
    fn deference(&self) -> Duration {
        let Succession { streams, leader, .. } = &self.succession;
        let shorter = streams.iter().filter_map(|(id, streams)| {
            let timeout = streams.election_timeout.filter(|timeout| *timeout < self.config.election_timeout)?;
            (Some(*id) != *leader && self.log.config().voters.contains_key(id)).then_some(timeout)
        });
        shorter.max().unwrap_or_default()
    }

    /// Returns the time at which the leader of this term is lost without a suspicion.
    #[must_use]
    pub fn leader_timeout(&self) -> Option<Instant> {
        self.succession.contact.map(|contact| contact.timeout)
    }

    /// Restarts the election timer after a message from the leader.
    pub(super) fn hear_leader(&mut self) {
        let timeout = self.now + self.config.election_timeout;
        self.succession.leader = self.leader_id;
        self.set_contact(Contact { timeout, lost: timeout });
    }

    /// Loses the leader at once if it is the `candidate` that asks for a pre-vote in `term`, because it has stepped down.
    pub(super) fn note_resignation(&mut self, candidate: NodeId, term: Term) {
        let has_resigned = self.succession.leader == Some(candidate) && term >= self.term;
        if has_resigned && self.succession.has_contact(self.now) && self.has_succession() {
            self.set_contact(Contact { timeout: self.now, lost: self.now });
        }
    }

    /// Campaigns soon, because the old leader's entries have arrived between a candidate's pre-vote and its election.
    /// That candidate has deposed the leader, and probably cannot win.
    pub(super) fn replace_outdated_candidate(&mut self) {
        let pause = self.config.heartbeat + self.deference();
        self.election_deadline = self.now + pause + self.jitter(self.succession_interval());
    }

    fn set_contact(&mut self, contact: Contact) {
        self.succession.contact = Some(contact);
        let spread = if self.has_succession() { self.succession_interval() } else { self.config.election_timeout };
        self.election_deadline = contact.lost + self.deference() + self.jitter(spread);
    }

    /// Suspects the leader, or ends a suspicion, if the report for this step calls for that.
    pub(super) fn handle_streams(&mut self) {
        let Some((peer, streams)) = self.succession.report.take() else { return };
        let earlier = self.succession.streams.remove(&peer).unwrap_or_default();
        if streams.has_dialled || streams.has_accepted {
            self.succession.streams.insert(peer, streams);
        }
        if (streams.has_dialled && !earlier.has_dialled) || (streams.has_accepted && !earlier.has_accepted) {
            return self.end_suspicion();
        }
        if self.leader_id != Some(peer) || !self.has_succession() {
            return;
        }
        // By default, a stall has already outlasted an election timeout. The leader's timeout counts, because with a longer
        // one this member would wait until a new connection has hidden the stall.
        let overdue = self.now + self.priority(peer).0 / 2;
        if let Some(contact) = self.succession.contact.filter(|it| streams.is_stalled && it.lost > overdue) {
            self.set_contact(Contact { lost: overdue, ..contact });
        }
        if earlier.is_two_way() && !streams.is_two_way() {
            self.succession.broken = Some((peer, self.now));
        }
        let is_sudden = |(id, at)| id == peer && self.now < at + self.config.election_timeout / 2;
        let lost = self.now + self.config.heartbeat / 2;
        if streams == Streams::DEAD
            && self.succession.broken.is_some_and(is_sudden)
            && let Some(contact) = self.succession.contact.filter(|contact| lost < contact.lost)
        {
            self.set_contact(Contact { lost, ..contact });
        }
    }

    /// Restores the full election timeout because a stream has opened, so the leader may be about to reconnect.
    pub(super) fn end_suspicion(&mut self) {
        self.succession.broken = None;
        if let Some(Contact { timeout, lost }) = self.succession.contact
            && lost.max(self.now) < timeout
        {
            self.abandon_pre_vote();
            self.set_contact(Contact { timeout, lost: timeout });
        }
    }

    /// Returns the time after which a pre-vote that starts now is repeated. A pre-vote does not disrupt other members,
    /// so it can be retried sooner than an election.
    pub(super) fn pre_vote_timeout(&mut self) -> Duration {
        if self.succession_end().is_some() {
            return self.succession_interval();
        }
        let pause = self.config.heartbeat + self.jitter(self.config.election_timeout / 2);
        let second_succession = self.leader_timeout().filter(|timeout| *timeout > self.now);
        second_succession.map_or(pause, |start| pause.min(start.since(self.now)))
    }

    /// Leaves the election, and the rest of any succession, to `candidate`, whose pre-vote this member has granted. A
    /// better pre-candidate does not yield.
    pub(super) fn yield_to(&mut self, candidate: NodeId, last_term: Term, last_index: LogIndex) {
        if !self.has_succession() {
            return;
        }
        self.succession.vote_expected_until = self.now + self.config.election_timeout;
        let rank = |id| (self.succession.leader == Some(id), self.priority(id), Reverse(id));
        let own = (self.log.last_term(), self.log.last(), rank(self.id()));
        if self.role == Role::Follower || (last_term, last_index, rank(candidate)) > own {
            self.abandon_pre_vote();
            if let Some(end) = self.succession_end() {
                self.election_deadline = end + self.deference() + self.jitter(self.config.election_timeout / 2);
            }
        }
    }

    fn abandon_pre_vote(&mut self) {
        if self.role == Role::PreCandidate {
            self.role = Role::Follower;
            self.votes.clear();
        }
    }

    /// Returns the end of the succession, or `None` if none is in progress. After a suspicion, a second succession begins
    /// at the election timeout, because the other voters may lose the leader only then.
    fn succession_end(&self) -> Option<Instant> {
        let contact = self.succession.contact.filter(|_| self.has_succession())?;
        let lost = if self.now < contact.timeout { contact.lost } else { contact.timeout };
        let span = self.config.heartbeat.saturating_mul(SUCCESSION_HEARTBEATS).min(self.config.election_timeout / 2);
        (lost..lost + span).contains(&self.now).then_some(lost + span)
    }

    /// Returns false while this member follows etcd, whose members have their own timers.
    fn has_succession(&self) -> bool {
        self.etcd_incarnation.is_none()
    }

    fn succession_interval(&self) -> Duration {
        self.config.heartbeat / 4
    }
}
