//! Reads while nobody writes: a member that follows the leader must answer a linearizable one within an election timeout.
//!
//! Each new entry tells followers what they lack and what is committed, which hides that nothing else does. So in some runs
//! all clients pause as soon as the faults have ended.

use quorate_core::entry::RecoveryState;
use quorate_core::{LogIndex, NodeId};

use super::World;
use super::event::Event;
use super::idle_restarts::Step;
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Verdict, Violation};
use crate::plan::swarm::{Stream, stream};
use crate::plan::workload::client::read_all;
use crate::time::{MILLI, Nanos, SECOND};
use crate::trace::Kind;

/// Nothing was committed for so long: the cluster is idle.
const IDLE: Nanos = SECOND;

impl World {
    /// Whether clients pause after the faults: in a third of the runs, unless members come, go or are rebuilt, or the reads
    /// would need a login.
    pub(super) fn may_be_quiet(&self) -> bool {
        let is_static =
            self.setup.churn.is_none() && self.machines.iter().all(|machine| !machine.damage.is_unreliable());
        let is_drawn = stream(self.setup.seed, Stream::IdleRestart, 1).chance(1, 3);
        is_drawn && is_static && !self.setup.policies.auth && self.external.is_none()
    }

    /// The client that would take a step with this event, if clients pause.
    pub(super) fn quiet_client(&self, event: &Event) -> Option<usize> {
        match event {
            _ if !self.final_phase.is_quiet() => None,
            Event::ClientStep { client } => Some(*client),
            Event::LockClientStep { link, .. } | Event::ControlPlaneStep { link, .. } => Some(*link),
            Event::ClientAction(number) => Some(self.setup.script.as_ref()?.get(*number)?.client),
            _ => None,
        }
    }

    /// Asks each member for a read, one after the other. True once all have answered, or if the cluster does not become idle.
    pub(super) fn read_while_quiet(&mut self, now: Nanos) -> Result<bool, Violation> {
        let step = self.idle_restarts.step;
        match step {
            Step::Settling { .. } if self.final_phase.is_late(now) => return Ok(true),
            Step::Settling { .. } if !self.is_idle(now) => {}
            Step::Settling { .. } => {
                let Some(member) = self.final_phase.next_target() else { return Ok(true) };
                self.final_phase.set_deadline(now + self.recovery_time_max());
                self.idle_restarts.step = Step::Connected(member);
                self.totals.idle_reads += 1;
            }
            Step::Connected(member) => self.await_contact(now, member)?,
            _ => self.await_read(now)?,
        }
        Ok(false)
    }

    /// Whether nothing was committed for a while. Leases that expire, for example, are written by the leader.
    pub(super) fn is_idle(&mut self, now: Nanos) -> bool {
        let committed = self.consensus.last_committed();
        if let Step::Settling { last, since } = &mut self.idle_restarts.step
            && *last != committed
        {
            (*last, *since) = (committed, now);
        }
        matches!(self.idle_restarts.step, Step::Settling { since, .. } if now >= since + IDLE)
    }

    /// Asks the member for a read as soon as it follows the leader.
    pub(super) fn await_contact(&mut self, now: Nanos, member: usize) -> Verdict {
        if self.is_in_touch(member) {
            self.idle_restarts.step = Step::Reading(member, now);
            self.send_probe_of(now, member, read_all());
        } else if self.final_phase.is_late(now) {
            return Err(self.no_progress(Some(member), "the cluster was idle"));
        }
        Ok(())
    }

    /// Waits for the answer of the member that was asked for a read.
    pub(super) fn await_read(&mut self, now: Nanos) -> Verdict {
        let Step::Reading(member, since) = self.idle_restarts.step else { return Ok(()) };
        // Of two voters, the leader steps down if it has not heard the other one for an election timeout. That may be just
        // now, and the time of the next election does not count.
        if self.leader().is_none() && !self.final_phase.is_late(now) {
            self.idle_restarts.step = Step::Reading(member, now);
        } else if now > since + self.idle_read_time_max() {
            let text = format!(
                "member {member} follows the leader of an idle cluster, and has not answered a linearizable read for {} ms",
                (now - since) / MILLI
            );
            self.trace.event(now, Kind::Fault, member, 0, &[], || text.clone());
            self.note(now, || TimelineEvent::Fault { text: text.clone(), members: 1 << member, until: now });
            return Err(Violation::new("idle", text));
        } else if !self.final_phase.is_probing() {
            // It was refused, for example since the leader has changed.
            self.send_probe_of(now, member, read_all());
        }
        Ok(())
    }

    /// A member has stored entries or a chunk of a snapshot that it lacked. The read may need that member, which takes as
    /// long as there is something left to store. So the time counts from the last such step.
    pub(super) fn extend_idle_read(&mut self, now: Nanos) {
        if let Step::Reading(_, since) = &mut self.idle_restarts.step
            && !self.final_phase.is_late(now)
        {
            *since = now;
        }
    }

    /// The member has answered.
    pub(super) fn idle_read_answered(&mut self) {
        self.idle_restarts.step = Step::Settling { last: LogIndex(0), since: 0 };
    }

    /// An election timeout, and what slow disks and appliers may add. The leader may have compacted its log meanwhile, and
    /// send a snapshot.
    fn idle_read_time_max(&self) -> Nanos {
        let latencies = &self.setup.latencies;
        let slowest = 10 * (latencies.turn + latencies.sync + latencies.apply + latencies.client) + latencies.restore;
        self.setup.knobs.election + slowest + 20 * MILLI
    }

    /// Whether the member follows the present leader and has applied everything that it knows to be committed.
    pub(super) fn is_in_touch(&self, member: usize) -> bool {
        let leader: Option<NodeId> = self.leader().and_then(|leader| self.machines[leader].id);
        self.machines[member].process.as_ref().is_some_and(|process| {
            let status = process.replica().raft().status();
            let is_following = status.leader.is_some() && status.leader == leader;
            is_following
                && status.recovery_state == RecoveryState::Normal
                && process.published().applied >= status.commit
        })
    }
}
