//! The rules for the phases of a process. (`docs/internals/members.md`)

use std::time::Duration;

use quorate_core::error::Error;
use quorate_core::raft::Role;
use quorate_core::replica::Replica;
use quorate_core::replica::stall::Verdict;
use quorate_core::{Instant, Term};
use quorate_member::lifecycle::{Admission, Phase, StreamKind, handover_timeout};

use super::{Check, Policies, require};
use crate::env::member::Process;

/// The time between GOAWAY and the end of the streams.
const DRAIN_TIME: Duration = Duration::from_millis(50);
/// The manual's limit on the time for which a full member refuses connections.
const PORT_PAUSE_MAX: Duration = Duration::from_secs(7);

#[derive(Debug, Default)]
pub(super) struct Lifecycle {
    /// The phase after the previous turn, and the time at which it began.
    phase: Option<(Phase, Instant)>,
    /// Whether the member knew a leader after the previous turn.
    had_leader: bool,
    /// When the member lost its leader, unless it knows one or has never known one. After a suspicion, this is the time
    /// at which the leader would have timed out.
    leader_lost: Option<Instant>,
    /// The term and the time of the latest election that the adapter for etcd may have started. The member may have
    /// heard a leader and accepted its handover within that turn.
    handover: Option<(Term, Instant)>,
    ports_paused_since: Option<Instant>,
}

fn has_verdict(replica: &Replica, verdict: Verdict) -> bool {
    replica.stall().is_some_and(|stall| stall.verdict == verdict)
}

fn has_stepped_aside(replica: &Replica) -> bool {
    replica.is_aside() || has_verdict(replica, Verdict::Leave)
}

impl Lifecycle {
    /// Checks a process after a turn of its driver.
    pub(super) fn check(&mut self, now: Instant, process: &Process, policies: &Policies) -> Check {
        let (replica, phase) = (process.replica(), process.gate().phase());
        self.check_gate(now, process, policies)?;
        self.check_absence(process)?;
        self.check_ports(now, process, policies);
        let ended = self.phase.take_if(|(earlier, _)| *earlier != phase);
        let (_, since) = *self.phase.get_or_insert((phase, now));
        let has_successor = replica.status().role != Role::Leader && replica.status().leader.is_some();
        let handover = handover_timeout(replica.config().raft.election_timeout);
        if let Some((Phase::HandingOver | Phase::Leaving, began)) = ended {
            policies.expect(has_successor || now >= began + handover, "a stopping leader waits for its successor");
        }
        let limit = match phase {
            Phase::HandingOver | Phase::Leaving if has_successor => Duration::ZERO,
            Phase::HandingOver | Phase::Leaving => handover,
            Phase::Draining => DRAIN_TIME,
            Phase::Closing => replica.config().request_timeout,
            _ => return Ok(()),
        };
        policies
            .expect(now < since + limit && process.deadline() <= since + limit, "each phase of a stop ends in time");
        Ok(())
    }

    /// Checks that a member that steps aside leaves and returns as in a restart.
    fn check_absence(&self, process: &Process) -> Check {
        let (gate, before) = (process.gate(), self.phase.map(|(phase, _)| phase));
        require(
            !process.replica().is_aside() || gate.turns_clients_away() || gate.phase() == Phase::HandingOver,
            "a member that has stepped aside turns its clients away",
        )?;
        require(
            gate.phase() != Phase::Starting || !gate.turns_clients_away() || has_stepped_aside(process.replica()),
            "a member stays away only while it is full or stalled",
        )?;
        match gate.phase() {
            Phase::Starting => require(
                matches!(before, None | Some(Phase::Starting | Phase::Closing)),
                "a member drains its clients before it starts again",
            ),
            Phase::Serving => require(
                before <= Some(Phase::Serving) || has_verdict(process.replica(), Verdict::Stay),
                "a member that has drained catches up before it serves, unless it is stalled and needed",
            ),
            _ => Ok(()),
        }
    }

    fn check_ports(&mut self, now: Instant, process: &Process, policies: &Policies) {
        if !process.gate().pauses_ports() {
            self.ports_paused_since = None;
            return;
        }
        let due = *self.ports_paused_since.get_or_insert(now) + PORT_PAUSE_MAX;
        policies.expect(
            has_stepped_aside(process.replica()) && now < due && process.deadline() <= due,
            "only a member that has stepped aside pauses its ports, and it reopens them in time",
        );
    }

    fn check_gate(&mut self, now: Instant, process: &Process, policies: &Policies) -> Check {
        let (replica, gate) = (process.replica(), process.gate());
        let (has_leader, timeout) = (replica.status().leader.is_some(), replica.config().raft.election_timeout);
        if std::mem::replace(&mut self.had_leader, has_leader) != has_leader {
            self.leader_lost = (!has_leader).then(|| replica.raft().leader_timeout().map_or(now, |at| at.max(now)));
            if !has_leader && replica.raft().is_leader_stalled() {
                self.leader_lost = Some(now + 2 * timeout);
            }
        }
        let status = replica.status();
        if replica.follows_etcd()
            && status.role == Role::Candidate
            && self.handover.is_none_or(|(term, _)| term < status.term)
        {
            self.handover = Some((status.term, now));
        }
        // A stall does not concern a member that has yet to serve.
        let is_away = (replica.is_aside() || gate.turns_clients_away()) && gate.phase() == Phase::Starting;
        let ending = gate.interruption(StreamKind::Endless, true);
        if replica.is_diverged() || is_away || replica.is_removed() || gate.phase() >= Phase::Closing {
            return require(
                !gate.is_healthy() && ending == Some(Error::Stopped),
                "a member that is diverged, aside, removed or closing ends its streams",
            );
        }
        require(
            !replica.restores().is_paused() || (!gate.is_healthy() && ending == Some(Error::PausedForRestore)),
            "a member that is paused for a restore ends its streams",
        )?;
        if gate.phase() != Phase::Serving {
            return require(!gate.is_healthy(), "a starting or stopping member is not healthy");
        }
        let may_wait = !has_leader && self.handover.is_some_and(|(_, at)| now < at + timeout);
        let expected = match self.leader_lost {
            _ if has_leader => Admission::Serve,
            Some(lost) if now < lost + timeout => Admission::Wait,
            _ => Admission::Refuse(Error::NoLeader),
        };
        policies.expect(
            (gate.admit(true) == expected || (may_wait && gate.admit(true) == Admission::Wait))
                && gate.admit(false) == Admission::Serve,
            "a call that requires a leader waits for one election timeout",
        );
        let may_end = !has_leader && self.leader_lost.is_none_or(|lost| now >= lost + 3 * timeout);
        policies.expect(
            may_end || ending != Some(Error::NoLeader),
            "a stream that requires a leader survives three election timeouts without one",
        );
        Ok(())
    }
}
