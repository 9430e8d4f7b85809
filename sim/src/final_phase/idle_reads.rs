//! `idle`: while no client writes, a member that follows the leader must answer a linearizable read within an election
//! timeout.
//!
//! Each new entry tells followers what they lack and what is committed, which would hide a missing retry or heartbeat.
//! In some runs all clients therefore pause as soon as the faults have ended.

use quorate_core::LogIndex;

use super::probe::Probe;
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracle, Oracles, Verdict, Violation};
use crate::plan::swarm::{Stream, stream};
use crate::plan::workload::client::read_all;

/// The cluster is idle if nothing was committed for this long.
const IDLE: Nanos = SECOND;

/// The progress of one member's read, and of the restart that precedes it in `idle_restarts.rs`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    /// Waiting for the cluster to become idle. The last committed index has been `last` since `since`.
    Settling { last: LogIndex, since: Nanos },
    /// This member restarts. It receives messages but cannot send any, until it follows the leader or this time has
    /// come. The time limit exists because the others may need its vote to elect a leader.
    Restarting(usize, Nanos),
    /// The member's outgoing streams open at this time.
    Connecting(usize, Nanos),
    /// Waiting for the member to follow the leader.
    Connected(usize),
    /// The member was sent a read. The time limit counts from this time, which moves forward while it has no connection
    /// to a leader, or a member is catching up.
    Reading(usize, Nanos),
}

/// Reads from one member at a time while the cluster is idle.
#[derive(Debug)]
pub(crate) struct IdleReads {
    pub(super) step: Step,
}

impl IdleReads {
    pub(super) fn new() -> Self {
        Self { step: Step::Settling { last: LogIndex(0), since: 0 } }
    }

    /// Reads from each member in turn. Returns true once all have answered, or if the cluster does not become idle.
    pub(crate) fn read_while_quiet(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        now: Nanos,
    ) -> Result<bool, Violation> {
        let step = self.step;
        match step {
            Step::Settling { .. } if probe.is_late(now) => return Ok(true),
            Step::Settling { .. } if !self.is_idle(oracles, now) => {}
            Step::Settling { .. } => {
                let Some(member) = probe.next_target() else { return Ok(true) };
                probe.set_deadline(oracles.deadline(env, now));
                self.step = Step::Connected(member);
                env.totals.idle_reads += 1;
            }
            Step::Connected(member) => self.await_contact(env, oracles, probe, now, member)?,
            _ => self.await_read(env, oracles, probe, now)?,
        }
        Ok(false)
    }

    /// Whether nothing was committed for a while. The leader also writes without clients, for example when leases
    /// expire.
    pub(crate) fn is_idle(&mut self, oracles: &Oracles, now: Nanos) -> bool {
        let committed = oracles.consensus.last_committed();
        if let Step::Settling { last, since } = &mut self.step
            && *last != committed
        {
            (*last, *since) = (committed, now);
        }
        matches!(self.step, Step::Settling { since, .. } if now >= since + IDLE)
    }

    /// Sends the member a read as soon as it follows the leader.
    pub(crate) fn await_contact(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        now: Nanos,
        member: usize,
    ) -> Verdict {
        if env.is_in_touch(member) {
            self.step = Step::Reading(member, now);
            probe.send(env, oracles, now, member, read_all());
        } else if probe.is_late(now) {
            return Err(oracles.no_progress(env, Some(member), "the cluster was idle"));
        }
        Ok(())
    }

    /// Checks that the pending read is not overdue, and retries it if it was refused.
    pub(crate) fn await_read(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        now: Nanos,
    ) -> Verdict {
        let Step::Reading(member, since) = self.step else { return Ok(()) };
        // With two voters, the leader steps down if it has not heard from the other voter for an election timeout. That
        // may happen just now, so the time without a leader does not count. Dialling has its own limits, in `member/links`.
        // Frames that a fault has delayed are still a part of it. An old report of a shortage makes the leader withhold entries.
        let is_connected =
            env.leader().is_some_and(|leader| env.has_dialled(member, leader) && env.are_linked(now, member, leader));
        if !is_connected && !probe.is_late(now) {
            self.step = Step::Reading(member, now);
        } else if now > since + idle_read_time_max(env) {
            let text = format!(
                "{member} follows the leader of an idle cluster, but has not answered a linearizable read for {} ms",
                (now - since) / MILLI,
                member = Name(member)
            );
            env.trace.event(now, Kind::Fault, member, 0, &[], || text.clone());
            env.recorder.note(now, || TimelineEvent::Fault { text: text.clone(), members: 1 << member, until: now });
            return Err(Oracle::Idle.suspicion(text));
        } else if !probe.is_probing() {
            // The read was refused, for example because the leader changed.
            probe.send(env, oracles, now, member, read_all());
        }
        Ok(())
    }

    /// Restarts the time limit of the pending read, because a member has stored entries or a snapshot chunk that it
    /// lacked. The read may need that member for its quorum.
    pub(crate) fn observe_catch_up(&mut self, probe: &Probe, now: Nanos) {
        if let Step::Reading(_, since) = &mut self.step
            && !probe.is_late(now)
        {
            *since = now;
        }
    }

    /// Waits for the cluster to be idle again, after a member has answered.
    pub(crate) fn read_answered(&mut self) {
        self.step = Step::Settling { last: LogIndex(0), since: 0 };
    }
}

/// Whether clients pause after the faults. They do in a third of the runs, unless the membership changes, a member
/// is being rebuilt, or the reads would need a login.
pub(crate) fn may_be_quiet(env: &Env) -> bool {
    let is_static = env.setup.churn.is_none() && env.machines.iter().all(|machine| !machine.damage.is_unreliable());
    let is_drawn = stream(env.setup.seed, Stream::IdleRestart, 1).chance(1, 3);
    // Failover clients never pause, so the cluster would not become idle.
    is_drawn && is_static && !env.setup.policies.auth && !env.is_embedded && !env.setup.has_failover_clients
}

/// Returns the time limit of a read: an election timeout, plus the delays of slow disks and appliers. The leader
/// may also have compacted its log and have to send a snapshot.
fn idle_read_time_max(env: &Env) -> Nanos {
    let latencies = &env.setup.latencies;
    let slowest = 10 * (latencies.turn + latencies.sync + latencies.apply + latencies.client) + latencies.restore;
    env.setup.knobs.election + slowest + 20 * MILLI
}
