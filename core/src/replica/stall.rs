//! Sends the clients of a member away while its disk hangs, provided that the other voters can serve them.
//!
//! A member whose log or applier makes no progress asks the other voters whether they work. It leaves once a quorum of them
//! has kept saying so, and it serves again as soon as no quorum does, because it can still renew leases and answer serializable
//! reads. A member that is late itself does not answer, so nobody leaves if all disks hang, or if one write is slow everywhere.
//! Appliers batch entries differently, so an answer counts against an applier only if it covers the entries of its batch.
//!
//! The member's role does not matter here: a leader also hands over (`pace.rs`). Safety does not depend on any of this.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

use super::io::Output;
use super::lag::lag_max;
use super::{PeerMessage, Replica};
use crate::entry::RecoveryState;
use crate::{FeatureLevel, Instant, LogIndex, NodeId};

/// The level from which all members understand [`PeerMessage::AreYouWell`].
pub const LEVEL: FeatureLevel = FeatureLevel(11);

/// A member has stalled after this many *periods* without progress, which together are [`lag_max`]. It is *late* after one.
const STALL_PERIODS: u32 = 5;
/// A quorum's answers expire after this many periods, so that they outlast an election among the others.
const EXPIRY_PERIODS: u32 = 3;
/// A stall ends when the member has not been late for this many periods. Otherwise each slow sync would end it.
const RECOVERY_PERIODS: u32 = 2;

/// The part of a member that makes no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Writes to the log do not complete.
    Log,
    /// Committed entries are not applied.
    Apply,
}

/// What a stalled member does with its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The others have a healthy quorum, so the member sends its clients away.
    Leave,
    /// No healthy quorum answers, so the member serves as well as it can.
    Stay,
    /// A quorum has only just begun to answer, so nothing changes yet.
    Pending,
}

/// The condition of a member whose log or applier has made no progress for too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub struct Stall {
    pub stage: Stage,
    pub verdict: Verdict,
}

/// This member's progress, and its exchange with the others while it is late.
#[derive(Clone, Debug, Default)]
pub(super) struct Stalls {
    log: Progress,
    apply: Progress,
    /// The last entry that the applier's current batch may have.
    batch_end: LogIndex,
    episode: Option<Episode>,
}

crate::at_rest! {
    Stalls {
        temporary: episode;
        lasting: log, apply, batch_end;
    }
}

/// The progress of one stage.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    done: u64,
    /// Since when the stage has had work, but has completed none.
    waits_since: Option<Instant>,
}

/// A time in which this member is late again and again.
#[derive(Clone, Debug)]
struct Episode {
    stage: Stage,
    /// When the member was last late.
    late_at: Instant,
    has_stalled: bool,
    next_question: Instant,
    /// The voters that have answered since the latest question.
    answers: BTreeSet<NodeId>,
    quorum: Option<Quorum>,
}

/// An unbroken series of answers from a healthy quorum.
#[derive(Clone, Copy, Debug)]
struct Quorum {
    first: Instant,
    latest: Instant,
    clients: Clients,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Clients {
    Served,
    /// The calls in flight have until this time to finish.
    Draining(Instant),
    Gone,
}

impl Progress {
    /// Records that the stage has completed its work up to `done`, of that up to `goal`.
    fn observe(&mut self, now: Instant, done: u64, goal: u64) {
        let earlier = self.waits_since.filter(|_| done == self.done);
        *self = Self { done, waits_since: (done < goal).then(|| earlier.unwrap_or(now)) };
    }

    fn waited(self, now: Instant) -> Duration {
        self.waits_since.map_or(Duration::ZERO, |since| now.since(since))
    }
}

impl Episode {
    fn new(stage: Stage, now: Instant) -> Self {
        Self { stage, late_at: now, has_stalled: false, next_question: now, answers: BTreeSet::new(), quorum: None }
    }
}

impl Replica {
    /// Returns this member's condition if its log or its applier has stalled.
    #[must_use]
    pub fn stall(&self) -> Option<Stall> {
        let episode = self.stalls.episode.as_ref().filter(|episode| episode.has_stalled)?;
        let verdict = match episode.quorum.map(|quorum| quorum.clients) {
            None => Verdict::Stay,
            Some(Clients::Served) => Verdict::Pending,
            Some(Clients::Draining(_) | Clients::Gone) => Verdict::Leave,
        };
        Some(Stall { stage: episode.stage, verdict })
    }

    /// Measures this member's progress, asks the others while it is late, and decides on its clients. It needs no timer,
    /// because heartbeats or elections cause steps on all members.
    pub(super) fn run_stall(&mut self, out: &mut Vec<Output>) {
        self.observe_progress();
        let (now, period) = (self.now, self.stall_period());
        let Some(episode) = &mut self.stalls.episode else { return };
        episode.quorum.take_if(|quorum| now >= quorum.latest + EXPIRY_PERIODS * period);
        if now >= episode.next_question && self.level.active() >= LEVEL {
            episode.next_question = now + period / 2;
            episode.answers.clear();
            let config = &self.status.config;
            let voters = BTreeSet::from_iter(config.voters.keys().chain(config.outgoing.keys()).copied());
            let others = voters.into_iter().filter(|voter| *voter != self.member);
            out.extend(others.map(|to| Output::Send { to, message: PeerMessage::AreYouWell }));
        }
        let Some(Quorum { first, latest, clients }) = &mut episode.quorum else { return };
        let has_lasted = *latest >= *first + (STALL_PERIODS - 1) * period;
        match *clients {
            Clients::Served if episode.has_stalled && has_lasted => {
                *clients = Clients::Draining(now + self.config.raft.election_timeout);
            }
            // Clients retry these calls elsewhere, instead of waiting for their timeouts.
            Clients::Draining(until) if now >= until => {
                *clients = Clients::Gone;
                self.refuse_waiting(out);
            }
            _ => {}
        }
    }

    /// Handles [`PeerMessage::AreYouWell`].
    pub(super) fn on_are_you_well(&self, from: NodeId, out: &mut Vec<Output>) {
        let Stalls { log, apply, .. } = &self.stalls;
        let waited = log.waited(self.now).max(apply.waited(self.now)).max(self.pace.commit_waited(self.now));
        let is_in_service = self.status.leader.is_some()
            && self.status.recovery_state == RecoveryState::Normal
            && !self.is_diverged()
            && !self.is_aside();
        if is_in_service && waited < self.stall_period() && self.stall().is_none() {
            out.push(Output::Send { to: from, message: PeerMessage::Well { applied: self.applied } });
        }
    }

    /// Handles [`PeerMessage::Well`].
    pub(super) fn on_well(&mut self, from: NodeId, applied: LogIndex) {
        let Some(episode) = &mut self.stalls.episode else { return };
        if episode.stage == Stage::Apply && applied < self.stalls.batch_end {
            return; // The voter is still busy with the same entries.
        }
        episode.answers.insert(from);
        if self.raft.is_quorum_of(&episode.answers) {
            let first = Quorum { first: self.now, latest: self.now, clients: Clients::Served };
            episode.quorum.get_or_insert(first).latest = self.now;
        }
    }

    /// Begins, continues or ends an episode.
    fn observe_progress(&mut self) {
        let (now, period) = (self.now, self.stall_period());
        let (persisted, issued) = self.raft.writes();
        // The applier gets only durable entries, so it is not to blame for a log that hangs.
        let due = self.raft.status().commit.min(self.raft.durable());
        // A member with a diverged or lost state applies nothing, and serves no clients anyway.
        let applied = if self.is_diverged() { due } else { self.applied };
        let Stalls { log, apply, batch_end, episode } = &mut self.stalls;
        log.observe(now, persisted.0, issued.0);
        apply.observe(now, applied.0, due.0);
        if apply.waited(now) < period {
            *batch_end = due;
        }

        let waited = log.waited(now).max(apply.waited(now));
        if waited < period {
            episode.take_if(|episode| now >= episode.late_at + RECOVERY_PERIODS * period);
            return;
        }
        let stage = if log.waited(now) >= period { Stage::Log } else { Stage::Apply };
        let episode = episode.get_or_insert_with(|| Episode::new(stage, now));
        episode.stage = stage;
        episode.late_at = now;
        episode.has_stalled |= waited >= STALL_PERIODS * period;
    }

    fn stall_period(&self) -> Duration {
        lag_max(self.config.raft.election_timeout) / STALL_PERIODS
    }
}
