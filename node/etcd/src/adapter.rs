//! Lets a Quorate member follow and vote in a running etcd cluster, until a Quorate leader commits its first entry.
//! That entry is the *switch*. `docs/internals/migration.md` has the rules and their safety argument.
//!
//! The [`Adapter`] is a state machine without I/O that wraps the member's [`Driver`]. It converts etcd's messages to
//! inputs of the replica, and the replica's replies to etcd's messages. Terms, votes and indexes are those of one Raft
//! group, so the replica needs no second log. A Quorate leader's own messages are never converted, so it never leads an
//! etcd.
//!
//! | File | Contents |
//! |---|---|
//! | `inbound.rs`, `outbound.rs` | the conversion of messages |
//! | `peers.rs` | which program each member runs |
//! | `campaign.rs` | when a Quorate member tries to become the leader |
//! | `relay.rs` | passing entries on to an etcd whose log is too short to win an election |
//! | `comparison.rs`, `hash_budget.rs` | comparing this member's state with etcd's, and how often |
//! | `throttle.rs` | slowing clients to the rate at which etcd applies |
//! | `unrelated.rs` | members and clusters that were forced or restored |

mod campaign;
mod comparison;
mod hash_budget;
mod inbound;
pub mod io;
mod outbound;
mod peers;
mod relay;
#[cfg(test)]
mod tests;
mod throttle;
mod unrelated;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_core::replica::{self, PeerMessage, Replica};
use quorate_core::store::StateHash;
use quorate_core::{Instant, NodeId};
use quorate_member::driver::Driver;
use quorate_member::driver::io::{Effects, Event};

use self::campaign::Campaign;
use self::comparison::Comparison;
pub use self::comparison::Verdict;
use self::inbound::Contexts;
use self::peers::Peers;
use self::relay::Relay;
pub use self::relay::Stalemate;
use self::throttle::Throttle;
pub use self::unrelated::is_left_behind;
use crate::etcd_dir::incarnation;
use crate::peer::{Program, Question, Version};

/// The settings of an [`Adapter`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Whether this member waits for etcd when there is no leader. It then campaigns only if the last etcd hands over
    /// its leadership, or if all voters run Quorate.
    pub forbids_unplanned_switch: bool,
    /// The value of etcd's `--max-learners`.
    pub learners_max: u32,
}

/// The progress of a member's migration from etcd.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Whether this member has applied the switch. From then on, etcd must be told that it was removed.
    pub is_switched: bool,
    /// The cluster's version, once an etcd has reported it. This member must present it as its own.
    pub cluster_version: Option<Version>,
    /// The program of each other member that has reported one.
    pub programs: BTreeMap<NodeId, Program>,
    /// The result of the last comparison with etcd's state.
    pub verdict: Verdict,
    /// Why this member has stopped following etcd and serving clients, if it has.
    pub halted: Option<String>,
}

/// The state machine that connects one member to etcd. See the [module documentation](self).
#[derive(Debug)]
pub struct Adapter {
    config: Config,
    peers: Peers,
    contexts: Contexts,
    campaign: Campaign,
    relay: Relay,
    throttle: Throttle,
    stalemate: Option<Stalemate>,
    comparison: Comparison,
    /// See [`Status::halted`].
    halted: Option<String>,
    /// The status as of the last turn.
    status: Status,
}

/// The driver and the buffers of one turn.
struct Turn<'a> {
    now: Instant,
    driver: &'a mut Driver,
    effects: &'a mut Effects,
    out: &'a mut Vec<io::Output>,
}

impl Turn<'_> {
    fn replica(&self) -> &Replica {
        self.driver.replica()
    }

    fn own(&self) -> NodeId {
        self.replica().raft().identity().member
    }

    fn election_timeout(&self) -> Duration {
        self.replica().config().raft.election_timeout
    }

    fn with_replica<R>(&mut self, step: impl FnOnce(&mut Replica, &mut Vec<replica::io::Output>) -> R) -> R {
        self.driver.step_replica(self.now, self.effects, step)
    }

    fn step(&mut self, input: replica::io::Input) {
        let now = self.now;
        self.with_replica(|replica, out| replica.handle(now, input, out));
    }

    fn receive(&mut self, from: NodeId, message: PeerMessage) {
        self.step(replica::io::Input::Receive { from, message });
    }
}

/// Returns whether the log of this member was begun by etcd, whether or not the cluster has switched since.
#[must_use]
pub fn has_moved_from_etcd(replica: &Replica) -> bool {
    let identity = replica.raft().identity();
    identity.incarnation == incarnation(identity.cluster, identity.member)
}

impl Adapter {
    /// Makes `replica` follow etcd, before its first step. `state_hash` is the hash of its applied state.
    ///
    /// `difference` is the last [`Verdict::difference`] before the restart.
    ///
    /// Returns `None` if the member's log does not come from etcd, or if the member has seen the switch without a
    /// difference. With a difference, the first turn repeats the switch, which asks for a rebuild.
    #[must_use]
    pub fn start(
        config: Config,
        replica: &mut Replica,
        state_hash: StateHash,
        difference: Option<&str>,
        now: Instant,
    ) -> Option<Self> {
        replica.start_following(state_hash, incarnation);
        // A rebuilt member has a new incarnation, and no longer has the state that differed.
        let difference = difference.filter(|_| has_moved_from_etcd(replica) && !replica.is_state_lost());
        replica.fence(difference.is_some(), &mut Vec::new());
        let lost = "its applied state is lost; remove this member, and add it again with an empty data directory";
        (replica.follows_etcd() || difference.is_some()).then(|| Self {
            config,
            peers: Peers::new(now),
            contexts: Contexts::default(),
            campaign: Campaign::new(replica, now),
            relay: Relay::default(),
            throttle: Throttle::default(),
            stalemate: None,
            comparison: Comparison::resume(difference, now),
            halted: replica.is_state_lost().then(|| lost.to_owned()),
            status: Status::default(),
        })
    }

    /// Returns the status as of the last turn. Once it says that the member has switched, the caller may drop the
    /// adapter and use the driver alone.
    #[must_use]
    pub fn status(&self) -> &Status {
        &self.status
    }

    /// Returns the stalemate that keeps the cluster from electing a leader, as of the last turn.
    #[must_use]
    pub fn stalemate(&self) -> Option<Stalemate> {
        self.stalemate
    }

    /// The latest time at which the next turn must run, apart from [`Driver::deadline`].
    #[must_use]
    pub fn deadline(&self) -> Instant {
        match self.status.is_switched {
            true => Instant::FAR,
            false => self
                .peers
                .deadline()
                .min(self.campaign.deadline())
                .min(self.comparison.deadline())
                .min(self.throttle.deadline()),
        }
    }

    /// Runs [`Driver::run_turn`] with `events`, and processes `inputs`. Appends the results to `effects` and `out`.
    pub fn run_turn(
        &mut self,
        now: Instant,
        driver: &mut Driver,
        (events, inputs): (&mut Vec<Event>, &mut Vec<io::Input>),
        (effects, out): (&mut Effects, &mut Vec<io::Output>),
    ) {
        if self.status.is_switched {
            inputs.clear();
            return driver.run_turn(now, events, effects);
        }
        if !driver.replica().follows_etcd() {
            inputs.clear(); // The member has restarted after the switch.
        }
        let (earlier_frames, earlier_stalemate) = (effects.frames.len(), self.stalemate);
        let turn = &mut Turn { now, driver, effects, out };
        events.retain(|event| self.admit(event, turn));
        for input in inputs.drain(..) {
            self.input(input, turn);
        }
        turn.driver.run_turn(now, events, turn.effects);
        if turn.replica().follows_etcd() {
            self.peers.survey(turn);
            self.forward_proposals(turn);
            self.run_campaign(turn);
            self.run_comparison(turn);
            self.relay.run(turn);
            self.stalemate = self.find_stalemate(turn);
        } else {
            self.switch(turn);
        }
        let is_fenced = self.halted.is_some() || self.comparison.has_difference();
        turn.with_replica(|replica, out| replica.fence(is_fenced, out));
        // The driver decides on its gate at the end of a turn, so it must see the steps above.
        turn.driver.run_turn(now, events, turn.effects);
        self.convert_frames(earlier_frames, turn);
        if self.stalemate != earlier_stalemate {
            turn.out.push(io::Output::Stalemate(self.stalemate));
        }
        self.report_status(turn);
    }

    /// Notes an event for the driver. Returns false if the adapter has answered it instead, or drops it.
    fn admit(&mut self, event: &Event, turn: &mut Turn<'_>) -> bool {
        match event {
            Event::Frame(_, bytes) if unrelated::is_removal_notice(bytes) => return false,
            Event::Frame(from, _) | Event::Input(replica::io::Input::PeerConnected { from }) => {
                self.peers.heard_quorate(*from, turn.now);
            }
            Event::Input(replica::io::Input::Restored { .. }) => self.comparison.state_replaced(turn),
            Event::Request(id, request) => {
                if let Some(answer) = self.answer_unsupported(request) {
                    turn.effects.responses.push((*id, answer));
                    return false;
                }
            }
            _ => {}
        }
        true
    }

    fn input(&mut self, input: io::Input, turn: &mut Turn<'_>) {
        match input {
            io::Input::Answer { from, question: Question::Version, answer } => {
                self.peers.answered(from, answer, turn.now)
            }
            io::Input::HistoryBytes(bytes) => self.set_history_bytes(bytes),
            io::Input::Found(lookup, run) => self.relay.found.push((lookup, run)),
            _ if self.halted.is_some() => {}
            io::Input::Message(message) => self.receive(message, turn),
            io::Input::Answer { from, question, answer } => self.answered(from, question, answer, turn),
            io::Input::Hashed(hash) => self.hashed(hash, turn),
            io::Input::Snapshot(chunk) => {
                let from = chunk.snapshot.member;
                self.peers.heard_etcd(from, turn.now);
                turn.receive(from, PeerMessage::Snapshot(chunk));
            }
            io::Input::Unsupported(reason) => self.halted = Some(reason),
        }
    }

    /// Handles the switch. The state hashes of the Quorate members cover only later entries, so they would not show a
    /// difference from etcd's state. A member with such a difference therefore asks the leader to rebuild it.
    fn switch(&mut self, turn: &mut Turn<'_>) {
        (self.halted, self.stalemate) = (None, None);
        if self.comparison.has_difference() {
            turn.step(replica::io::Input::Damaged);
        }
    }

    /// Returns the leader, if it is an etcd.
    fn etcd_leader(&self, turn: &Turn<'_>) -> Option<NodeId> {
        turn.replica().status().leader.filter(|leader| self.peers.is_etcd(*leader))
    }

    fn report_status(&mut self, turn: &mut Turn<'_>) {
        let (old, is_switched) = (&self.status, !turn.replica().follows_etcd());
        let (cluster_version, verdict) = (self.peers.cluster_version(), self.comparison.verdict());
        // Most turns change nothing, so compare before copying.
        if (old.is_switched, old.cluster_version) != (is_switched, cluster_version)
            || (&old.verdict, &old.halted) != (verdict, &self.halted)
            || old.programs.iter().map(|(id, program)| (*id, *program)).ne(self.peers.programs())
        {
            let (programs, verdict, halted) = (self.peers.programs().collect(), verdict.clone(), self.halted.clone());
            self.status = Status { is_switched, cluster_version, programs, verdict, halted };
            turn.out.push(io::Output::Changed(self.status.clone()));
        }
    }
}
