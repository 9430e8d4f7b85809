//! A follower's linearizable reads in one round trip, with more than three voters. See `docs/internals/polls.md`.
//!
//! A *poll* is a read index request that goes to all voters at once. The leader answers with a [`Claim`], and the others
//! with a [`Ballot`].

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bincode::{Decode, Encode};

use super::io::Output;
use super::observer::Observation;
use super::{PeerMessage, Replica};
use crate::load::Load;
use crate::raft::poll::{Ballot, Claim};
use crate::{BootId, Instant, NodeId};

/// With fewer voters, a follower's request proves the leadership by itself.
const VOTERS_MIN: usize = 4;
/// After late ballots, a member asks only its leader for this many election timeouts.
const PAUSE_TIMEOUTS: u32 = 10;

/// A question or an answer in a poll.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PollMessage {
    /// The ID of the read index request.
    pub read: u64,
    /// The process that asks.
    pub boot_id: BootId,
    /// The question or the answer.
    pub body: PollBody,
}

/// The content of a [`PollMessage`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum PollBody {
    /// Asks the leader. It may answer with an ordinary read index instead.
    WantClaim,
    /// Asks another voter.
    WantBallot,
    /// The leader's answer.
    Claim(Claim),
    /// Another voter's answer.
    Ballot(Ballot),
}

/// This member's polls.
#[derive(Clone, Debug, Default)]
pub(super) struct Polls {
    /// The polls for which reads wait, by request ID.
    open: BTreeMap<u64, Poll>,
    /// The questions that recent reads would have needed, with one poll each.
    load: Load,
    paused_until: Instant,
}

crate::at_rest! {
    Polls {
        temporary: open;
        lasting: load, paused_until;
    }
}

#[derive(Clone, Debug, Default)]
struct Poll {
    claim: Option<Claim>,
    ballots: BTreeMap<NodeId, Ballot>,
    /// When this member asks its leader instead. It is set from the arrival of the claim until then.
    ballots_due: Option<Instant>,
}

impl Polls {
    pub(super) fn deadline(&self) -> Instant {
        self.open.values().filter_map(|poll| poll.ballots_due).min().unwrap_or(Instant::FAR)
    }
}

impl Replica {
    /// Sends request `read`, which has `count` new reads, as a poll. Returns false if the caller must ask `leader` instead.
    pub(super) fn start_poll(&mut self, leader: NodeId, read: u64, count: usize, out: &mut Vec<Output>) -> bool {
        let voters = &self.status.config.voters;
        if voters.len() < VOTERS_MIN || !self.level.has_baseline() {
            return false;
        }
        // Under a heavy load, heartbeat rounds are cheaper, because all followers share them.
        let is_light = self.polls.load.is_light(self.now);
        self.polls.load.add(self.now, count * (voters.len() - 1));
        if !is_light || self.now < self.polls.paused_until {
            return false;
        }
        let boot_id = self.config.boot_id;
        send(leader, PollMessage { read, boot_id, body: PollBody::WantClaim }, out);
        for &voter in voters.keys().filter(|id| ![leader, self.member].contains(id)) {
            send(voter, PollMessage { read, boot_id, body: PollBody::WantBallot }, out);
        }
        let ballots = BTreeMap::from_iter(self.raft.ballot().map(|own| (self.member, own)));
        self.polls.open.insert(read, Poll { ballots, ..Poll::default() });
        true
    }

    /// Handles [`PeerMessage::Poll`].
    pub(super) fn on_poll_message(&mut self, from: NodeId, message: PollMessage, out: &mut Vec<Output>) {
        let PollMessage { read, boot_id, body } = message;
        let is_own = boot_id == self.config.boot_id; // P2
        let poll = self.polls.open.get_mut(&read).filter(|_| is_own); // P1
        match (body, poll) {
            // On a congested link, only the ordinary answer overtakes the entries.
            (PollBody::WantClaim, _) => match self.raft.claim().filter(|_| !self.raft.is_congested(from)) {
                Some(claim) => send(from, PollMessage { read, boot_id, body: PollBody::Claim(claim) }, out),
                None => self.on_read_index(from, (read, boot_id), None, out),
            },
            (PollBody::WantBallot, _) => {
                if let Some(ballot) = self.raft.ballot() {
                    send(from, PollMessage { read, boot_id, body: PollBody::Ballot(ballot) }, out);
                }
            }
            (PollBody::Claim(claim), Some(poll @ Poll { claim: None, .. })) => {
                poll.claim = Some(claim);
                poll.ballots_due = Some(self.now + self.config.raft.heartbeat);
                self.tally_poll(read, out);
            }
            (PollBody::Ballot(ballot), Some(poll)) => {
                poll.ballots.insert(from, ballot);
                self.tally_poll(read, out);
            }
            (PollBody::Claim(_) | PollBody::Ballot(_), _) => {}
        }
    }

    /// Confirms the reads of request `read` if its claim is proven.
    fn tally_poll(&mut self, read: u64, out: &mut Vec<Output>) {
        let Some(Poll { claim: Some(claim), ballots, .. }) = self.polls.open.get(&read) else { return };
        if claim.is_proven_by(ballots) {
            let index = claim.index;
            self.notify(Observation::Polled { read, index });
            self.on_read_index_reply(read, self.config.boot_id, Some(index), out);
        }
    }

    /// Forgets the polls for which no read waits. If ballots are late, repeats the request to the leader alone, because that
    /// member may reach more voters.
    pub(super) fn run_polls(&mut self) {
        self.polls.open.retain(|read, _| self.reads.awaits(*read));
        if self.now >= self.polls.deadline() {
            self.polls.open.values_mut().for_each(|poll| poll.ballots_due = None);
            self.polls.paused_until = self.now + self.config.raft.election_timeout.saturating_mul(PAUSE_TIMEOUTS);
            self.notify(Observation::BallotsLate);
            self.reads.stop_waiting();
        }
    }
}

fn send(to: NodeId, message: PollMessage, out: &mut Vec<Output>) {
    out.push(Output::Send { to, message: PeerMessage::Poll(message) });
}
