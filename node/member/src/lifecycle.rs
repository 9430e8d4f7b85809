//! Decides when a member starts serving clients, and orders the steps of its shutdown.
//!
//! The [driver](crate::driver::Driver) runs this state machine, so the server and the simulator make the same decisions.
//! Both read them from the member's [`Gate`].
//!
//! ```text
//!     ┌─────────────── out of room, or stalled ──────────────┐
//!     ▼                                                      │
//! Starting ──► Serving ──► HandingOver ──► Draining ──► Closing ──► Leaving ──► Stopped
//!     └────────────────────────── stopped while starting ─────────────┘
//! ```
//!
//! # Start
//!
//! A member starts with the state of its last flush, or with no state. That state may lack keys that the member has
//! served before, and authentication may be disabled in it. The disk does not show how far the member had got, because
//! the commit index is written lazily and the disk may be new or an old copy. The member therefore serves nothing until
//! a quorum has confirmed a read index and the member has applied the log up to that index.
//!
//! A new member, or a member with a new disk, also waits until its vote counts. Operators stop the next member as soon as
//! this one reports ready, and the cluster would otherwise lose its quorum.
//!
//! # Out of room
//!
//! A member that [steps aside](quorate_core::replica::space) drains its clients as for a stop, and then starts again in
//! the same process. The start waits until the member has room, and has caught up.
//!
//! # Stalled
//!
//! A member whose [disk hangs](quorate_core::replica::stall) leaves and returns in the same way. If the others lose their
//! quorum meanwhile, it cannot catch up, and resumes with the state that it has. That state is no older than any that it
//! has served, because the process is the same.

use std::time::Duration;

use quorate_core::error::Error;
use quorate_core::raft::Role;
use quorate_core::reach;
use quorate_core::replica::Replica;
use quorate_core::replica::stall::{Stage, Stall, Verdict};
use quorate_core::{Instant, LogIndex, RequestId, Term};

mod gate;
#[cfg(test)]
pub(crate) mod tests;

pub use gate::{Admission, Gate, Phase, StreamKind};
use gate::{Leadership, Restores};

/// The read index requests of a starting member count up from this ID, and those of clients from 1. Each attempt needs a
/// new ID, because the replica would otherwise keep the attempts that timed out.
pub(crate) const START_READ: RequestId = RequestId(1 << 63);

/// The time between GOAWAY and the end of the streams. A client must see GOAWAY first, or it would open its streams
/// again on the same connection, with a token that this process is about to forget.
const GOAWAY_LEAD: Duration = Duration::from_millis(50);

/// A member that steps aside refuses connections for this long. A load balancer then tries another member at once, whereas
/// it needs several health checks to notice an open port that does not serve. HAProxy's default checks take up to 6 s.
const PORT_PAUSE: Duration = Duration::from_secs(7);

/// Streams that require a leader end after this many election timeouts without one. (etcd)
const LEADERLESS_TIMEOUTS_MAX: u32 = 3;

/// The longest time that a call waits for [`Admission::Serve`]. It equals the timeout of a request to consensus.
#[must_use]
pub fn admission_timeout(election_timeout: Duration) -> Duration {
    Duration::from_secs(5) + 2 * election_timeout
}

/// The longest time that a stopping leader waits for its successor.
#[must_use]
pub fn handover_timeout(election_timeout: Duration) -> Duration {
    election_timeout.min(Duration::from_millis(900))
}

/// The steps of startup and shutdown, each with the condition that it waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Waits for a read index. `ask_at` is the time of the next request, or `None` while one is outstanding.
    CatchingUp { ask_at: Option<Instant> },
    /// Waits until the log is durable up to `commit`.
    Storing { commit: LogIndex },
    /// A learner waits until it has answered more than `heartbeats`. The answer tells the leader what is durable here, so
    /// the learner can be promoted as soon as it is ready.
    Acknowledging { heartbeats: u64 },
    /// Waits until the member's name and client URLs are in its record. `record_due` limits only the wait for the record
    /// itself, and is `None` once it has passed.
    Publishing { record_due: Option<Instant> },
    /// Waits until the member's vote counts, unless it is meant to be a learner. The wait is limited, because a member that
    /// cannot keep up with the leader is not promoted, but can serve.
    AwaitingVote { until: Instant },
    /// See [`Phase::Serving`].
    Serving,
    /// See [`Phase::HandingOver`].
    HandingOver { until: Instant },
    /// See [`Phase::Draining`].
    Draining { until: Instant },
    /// See [`Phase::Closing`].
    Closing { until: Instant },
    /// See [`Phase::Leaving`].
    Leaving { until: Instant },
    /// See [`Phase::Stopped`].
    Stopped,
}

/// The start and the stop of one process.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    step: Step,
    /// Set once the member is told to stop: how long it waits for another leader.
    handover_timeout: Option<Duration>,
    /// The last term in which the member tried to hand its leadership over.
    handover_term: Option<Term>,
    /// No client is connected any more.
    are_clients_gone: bool,
    /// The cluster has excluded this incarnation.
    is_excluded: bool,
    is_diverged: bool,
    is_removed: bool,
    is_aside: bool,
    /// The member has served in this process, and nothing but a stall has kept it from doing so since.
    has_served: bool,
    stall: Option<Stall>,
    restores: Restores,
    /// The end of the [`PORT_PAUSE`], while it lasts.
    ports_paused_until: Option<Instant>,
    leadership: Leadership,
    /// When `leadership` changes next unless a leader is found.
    leadership_due: Instant,
}

quorate_core::at_rest! {
    Lifecycle {
        temporary: handover_timeout, are_clients_gone, is_excluded, is_diverged, is_aside, stall, ports_paused_until;
        lasting: step, has_served, handover_term, restores, is_removed, leadership, leadership_due;
    }
}

impl Lifecycle {
    /// The lifecycle of a member that starts now.
    pub(crate) fn new(replica: &Replica) -> Self {
        Self {
            step: Step::CatchingUp { ask_at: Some(replica.deadline()) },
            handover_timeout: None,
            handover_term: None,
            are_clients_gone: false,
            is_excluded: false,
            is_diverged: replica.is_diverged(),
            is_removed: false,
            is_aside: false,
            has_served: false,
            stall: None,
            restores: Restores::NONE,
            ports_paused_until: None,
            leadership: Leadership::Lost,
            leadership_due: Instant::FAR,
        }
    }

    pub(crate) fn gate(&self) -> Gate {
        let phase = match self.step {
            Step::CatchingUp { .. }
            | Step::Storing { .. }
            | Step::Acknowledging { .. }
            | Step::Publishing { .. }
            | Step::AwaitingVote { .. } => Phase::Starting,
            Step::Serving => Phase::Serving,
            Step::HandingOver { .. } => Phase::HandingOver,
            Step::Draining { .. } => Phase::Draining,
            Step::Closing { .. } => Phase::Closing,
            Step::Leaving { .. } => Phase::Leaving,
            Step::Stopped => Phase::Stopped,
        };
        let Self { leadership, is_diverged, is_removed, is_aside, restores, .. } = *self;
        let is_stopping = self.handover_timeout.is_some();
        let pauses_ports = self.ports_paused_until.is_some();
        let stall = self.stall.map(|stall| stall.stage);
        Gate { phase, leadership, is_diverged, is_removed, is_aside, stall, is_stopping, pauses_ports, restores }
    }

    /// When [`Lifecycle::advance`] is due at the latest.
    pub(crate) fn deadline(&self) -> Instant {
        let step = match self.step {
            Step::CatchingUp { ask_at: due } | Step::Publishing { record_due: due } => due.unwrap_or(Instant::FAR),
            Step::AwaitingVote { until }
            | Step::HandingOver { until }
            | Step::Draining { until }
            | Step::Closing { until }
            | Step::Leaving { until } => until,
            Step::Storing { .. } | Step::Acknowledging { .. } | Step::Serving | Step::Stopped => Instant::FAR,
        };
        step.min(self.leadership_due).min(self.ports_paused_until.unwrap_or(Instant::FAR))
    }

    /// Whether a read index request of the start is outstanding.
    pub(crate) fn is_reading(&self) -> bool {
        self.step == Step::CatchingUp { ask_at: None }
    }

    /// Returns whether the driver has to request a read index now, under a new ID from [`START_READ`] on.
    pub(crate) fn begin_read(&mut self, now: Instant) -> bool {
        let Step::CatchingUp { ask_at } = &mut self.step else { return false };
        ask_at.take_if(|at| now >= *at).is_some()
    }

    /// Takes the answer to the read index request of the start.
    pub(crate) fn read_answered(&mut self, now: Instant, answer: Result<(), Error>, replica: &Replica) {
        if !self.is_reading() {
            return;
        }
        self.step = match answer {
            Ok(()) => Step::Storing { commit: replica.raft().status().commit },
            // A member whose state is wrong or lost, or that is out of room, refuses at once. Without a pause it would spin.
            Err(Error::Stopped) => Step::CatchingUp { ask_at: Some(now + replica.config().raft.heartbeat) },
            Err(_) => Step::CatchingUp { ask_at: Some(now) },
        };
    }

    pub(crate) fn stop(&mut self, handover_timeout: Duration) {
        self.handover_timeout.get_or_insert(handover_timeout);
    }

    pub(crate) fn clients_gone(&mut self) {
        self.are_clients_gone = true;
    }

    pub(crate) fn excluded(&mut self) {
        self.is_excluded = true;
    }

    /// Takes all steps that are due at `now`. Returns whether consensus has to transfer the leadership.
    pub(crate) fn advance(&mut self, now: Instant, replica: &Replica) -> bool {
        self.is_diverged = self.is_excluded || replica.is_diverged();
        self.is_removed = replica.is_removed();
        self.follow_absence(replica);
        self.restores = Restores::of(replica.restores());
        self.ports_paused_until.take_if(|until| now >= *until || !self.is_aside);
        self.follow_leadership(now, replica);
        let handover_term = self.handover_term;
        while let Some(next) = self.next_step(now, replica) {
            self.step = next;
        }
        self.handover_term != handover_term
    }

    /// Notes whether the member is out of room or stalled.
    fn follow_absence(&mut self, replica: &Replica) {
        let has_other_cause = replica.is_aside() || self.is_diverged || self.is_removed;
        self.has_served = (self.has_served || self.step == Step::Serving) && !has_other_cause;
        // A starting member may take long to load a snapshot.
        self.stall = replica.stall().filter(|stall| self.has_served || stall.stage == Stage::Log);
        self.is_aside = replica.is_aside() || self.stall_verdict() == Some(Verdict::Leave);
    }

    /// Returns what a stall means for the clients that the member has or had.
    fn stall_verdict(&self) -> Option<Verdict> {
        self.stall.filter(|_| self.has_served).map(|stall| stall.verdict)
    }

    fn follow_leadership(&mut self, now: Instant, replica: &Replica) {
        let timeout = replica.config().raft.election_timeout;
        (self.leadership, self.leadership_due) = match self.leadership {
            _ if replica.status().leader.is_some() => (Leadership::Known, Instant::FAR),
            // A new connection soon brings such a leader back, and etcd would not have lost it.
            Leadership::Known if replica.raft().is_leader_stalled() => {
                reach!(StalledLeaderLost);
                (Leadership::Changing, now + LEADERLESS_TIMEOUTS_MAX * timeout)
            }
            // A member that detects a death early may have to wait for the election timeouts of the other voters.
            Leadership::Known => {
                (Leadership::Changing, replica.raft().leader_timeout().unwrap_or(now).max(now) + timeout)
            }
            _ if now < self.leadership_due => return,
            Leadership::Changing => (Leadership::Missing, now + (LEADERLESS_TIMEOUTS_MAX - 1) * timeout),
            Leadership::Missing | Leadership::Lost => (Leadership::Lost, Instant::FAR),
        };
    }

    fn next_step(&mut self, now: Instant, replica: &Replica) -> Option<Step> {
        let (raft, request_timeout) = (replica.raft(), replica.config().request_timeout);
        let has_successor = || replica.status().role != Role::Leader && replica.status().leader.is_some();
        let awaiting_vote = Step::AwaitingVote { until: now + request_timeout };
        let (config, is_stopping) = (&replica.config().raft, self.handover_timeout.is_some());
        let restart = Step::CatchingUp { ask_at: Some(now + config.heartbeat) };
        match self.step {
            _ if is_stopping && self.gate().phase == Phase::Starting => {
                Some(Step::Leaving { until: self.hand_over(now, replica) })
            }
            _ if self.stall_verdict() == Some(Verdict::Stay) && self.gate().phase == Phase::Starting => {
                Some(Step::Serving)
            }
            Step::Storing { .. } | Step::Acknowledging { .. } | Step::Publishing { .. } | Step::AwaitingVote { .. }
                if self.is_aside =>
            {
                Some(restart)
            }
            // The store is empty, and nothing keeps clients away from it yet.
            Step::Storing { .. } if replica.is_about_to_await_restore() => None,
            // Clients may have seen the store's revisions in a lost cluster.
            Step::Storing { .. } if replica.is_about_to_bump() => None,
            Step::Storing { commit } if raft.durable() >= commit => {
                Some(Step::Acknowledging { heartbeats: raft.heartbeats_answered() })
            }
            Step::Acknowledging { heartbeats } if !raft.is_learner() || raft.heartbeats_answered() > heartbeats => {
                Some(Step::Publishing { record_due: Some(now + request_timeout) })
            }
            Step::Publishing { .. } if replica.is_published() => Some(awaiting_vote),
            // Only a leader that was started with `--initial-cluster-state new` creates the records of the initial members.
            // If all were restarted with `existing` before that, the cluster must still serve.
            Step::Publishing { record_due: Some(due) } if now >= due => {
                Some(if replica.has_record() { Step::Publishing { record_due: None } } else { awaiting_vote })
            }
            // The record may still appear during the wait for the vote.
            Step::AwaitingVote { .. } if replica.has_record() && !replica.is_published() => {
                Some(Step::Publishing { record_due: None })
            }
            Step::AwaitingVote { until }
                if now >= until || raft.is_settled_voter() || replica.is_listed_as_learner() =>
            {
                Some(Step::Serving)
            }
            Step::Serving if is_stopping => Some(Step::HandingOver { until: self.hand_over(now, replica) }),
            Step::Serving if self.is_aside => {
                self.ports_paused_until = Some(now + PORT_PAUSE);
                Some(Step::Draining { until: now + GOAWAY_LEAD })
            }
            Step::HandingOver { until } if now >= until || has_successor() => {
                Some(Step::Draining { until: now + GOAWAY_LEAD })
            }
            // By this deadline consensus has answered every request of the calls in flight, or timed it out.
            Step::Draining { until } if now >= until || self.are_clients_gone => Some(Step::Closing {
                until: now + if is_stopping { request_timeout } else { config.election_timeout / 2 },
            }),
            Step::Closing { until } if !is_stopping => (now >= until).then_some(restart),
            Step::Closing { until } if now >= until || self.are_clients_gone => {
                Some(Step::Leaving { until: self.hand_over(now, replica) })
            }
            Step::Leaving { until } if now >= until || has_successor() => Some(Step::Stopped),
            _ => None,
        }
    }

    /// Starts to hand the leadership over if the member leads, once per term. Returns until when to wait for a successor.
    fn hand_over(&mut self, now: Instant, replica: &Replica) -> Instant {
        let status = replica.status();
        let can_hand_over = status.role == Role::Leader && status.config.voters.len() > 1;
        if !can_hand_over || self.handover_term == Some(status.term) {
            return now;
        }
        self.handover_term = Some(status.term);
        now + self.handover_timeout.unwrap_or_default()
    }
}
