//! Decides when a follower has lost its leader, and which of the followers campaigns then. Nothing here affects safety,
//! because it only moves timers and abandons pre-votes. `docs/internals/failover.md` explains each rule.

use alloc::collections::BTreeMap;
use core::cmp::Reverse;
use core::time::Duration;

use super::{Raft, Role};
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
}

impl Streams {
    /// The streams of a healthy link.
    pub const OPEN: Self = Self { has_dialled: true, has_accepted: true, has_failed: false };
    /// The streams to a process that has exited.
    pub const DEAD: Self = Self { has_dialled: false, has_accepted: false, has_failed: true };

    fn is_two_way(self) -> bool {
        self.has_dialled && self.has_accepted
    }
}

/// A member's evidence that its leader is alive or dead.
#[derive(Clone, Debug, Default)]
pub(super) struct Succession {
    /// `None` unless this member has heard from the leader of its term.
    contact: Option<Contact>,
    /// The peers that have an open stream.
    streams: BTreeMap<NodeId, Streams>,
    /// The leader whose link has lost at least one of its two directions, and when. A stream that opens clears this.
    broken: Option<(NodeId, Instant)>,
    /// Until this time, a pre-vote that this member has granted in a succession may lead to a vote request.
    vote_expected_until: Instant,
    /// The report for the next step.
    report: Option<(NodeId, Streams)>,
}

#[derive(Clone, Copy, Debug)]
struct Contact {
    /// One election timeout after the leader's last message.
    timeout: Instant,
    /// The time from which the leader counts as lost. It is before `timeout` while the leader is suspected.
    lost: Instant,
}

impl Succession {
    pub(super) fn forget_contact(&mut self) {
        (self.contact, self.vote_expected_until) = (None, Instant(0));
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
    #[doc(hidden)]
    pub fn report_streams(&mut self, peer: NodeId, streams: Streams) {
        self.succession.report = Some((peer, streams));
    }

    /// Returns the report that the next step will handle.
    #[doc(hidden)]
    #[must_use]
    pub fn reported_streams(&self) -> Option<(NodeId, Streams)> {
        self.succession.report
    }

    /// Returns the time of the last message from the leader of this term, plus one election timeout.
    #[doc(hidden)]
    #[must_use]
    pub fn leader_timeout(&self) -> Option<Instant> {
        self.succession.contact.map(|contact| contact.timeout)
    }

    /// Restarts the election timer after a message from the leader.
    pub(super) fn hear_leader(&mut self) {
        let timeout = self.now + self.config.election_timeout;
        self.set_contact(Contact { timeout, lost: timeout });
    }

    fn set_contact(&mut self, contact: Contact) {
        self.succession.contact = Some(contact);
        let spread = if self.has_succession() { self.succession_interval() } else { self.config.election_timeout };
        self.election_deadline = contact.lost + self.jitter(spread);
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

    /// Leaves the rest of the succession to `candidate`, whose pre-vote this member has granted, unless this member is
    /// a better pre-candidate.
    pub(super) fn yield_to(&mut self, candidate: NodeId, last_term: Term, last_index: LogIndex) {
        let Some(end) = self.succession_end() else { return };
        self.succession.vote_expected_until = self.now + self.config.election_timeout;
        let own = (self.log.last_term(), self.log.last(), Reverse(self.id()));
        if self.role == Role::Follower || (last_term, last_index, Reverse(candidate)) > own {
            self.abandon_pre_vote();
            self.election_deadline = end + self.jitter(self.config.election_timeout / 2);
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
