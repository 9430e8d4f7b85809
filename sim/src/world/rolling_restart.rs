//! A rolling restart of a healed cluster under load: each member is stopped gracefully once the previous one is ready.
//!
//! The oracle `rolling` demands that no call fails meanwhile, and that no member reports a missing leader, because clients
//! would end their watches.

use quorate_core::error::Error;
use quorate_node::lifecycle::{Admission, Gate};
use quorate_node::status::{Code, Status};

use super::World;
use crate::oracles::{Verdict, Violation};
use crate::plan::call::Rpc;
use crate::plan::swarm::{Stream, stream};
use crate::time::{MILLI, Nanos, SECOND};

/// The restart is skipped or ended if the members do not keep up with the clients for this long.
const SETTLING_MAX: Nanos = 5 * SECOND;

/// The progress of the rolling restart.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum RollingRestart {
    /// The run has not come that far.
    #[default]
    Pending,
    /// Member `next` is stopped as soon as all members are ready, unless `until` comes first.
    Settling { next: usize, began: Option<Nanos>, until: Nanos },
    /// `member` was told to stop in `epoch`, and has to be ready again by `until`.
    Restarting { member: usize, epoch: u64, began: Nanos, until: Nanos },
    /// The restart is complete, or the run has none.
    Over,
}

impl RollingRestart {
    /// When the first member was told to stop, if the restart is under way.
    fn began(self) -> Option<Nanos> {
        match self {
            Self::Settling { began, .. } => began,
            Self::Restarting { began, .. } => Some(began),
            Self::Pending | Self::Over => None,
        }
    }
}

impl World {
    /// Takes the next step of the rolling restart. Returns whether it is over.
    pub(super) fn roll_restarts(&mut self, now: Nanos) -> Result<bool, Violation> {
        use RollingRestart::{Over, Pending, Restarting, Settling};
        self.rolling_restart = match self.rolling_restart {
            Pending if self.has_rolling_restart() => Settling { next: 0, began: None, until: now + SETTLING_MAX },
            Settling { next, .. } if next == self.setup.members => Over,
            Settling { next: member, began, .. } if self.is_settled() => {
                let down = MILLI * (1 + stream(self.setup.seed, Stream::IdleRestart, 100 + member).below(300));
                let epoch = self.machines[member].epoch;
                self.stop_gracefully(now, member, down);
                Restarting { member, epoch, began: began.unwrap_or(now), until: now + self.recovery_time_max() }
            }
            Settling { until, .. } if now >= until => Over,
            Restarting { member, epoch, began, .. } if self.machines[member].epoch > epoch && self.is_ready(member) => {
                Settling { next: member + 1, began: Some(began), until: now + SETTLING_MAX }
            }
            Restarting { member, until, .. } if now >= until => {
                return Err(self.no_progress(Some(member), "it was told to restart"));
            }
            Pending => Over,
            waiting => waiting,
        };
        Ok(matches!(self.rolling_restart, Over))
    }

    /// A third of the runs whose clusters keep a quorum without any one member have a rolling restart.
    fn has_rolling_restart(&self) -> bool {
        let is_own_load = self.setup.script.is_none() && self.external.is_none();
        let is_static = self.setup.churn.is_none() && self.setup.members >= 3;
        // Loading a snapshot for seconds delays calls beyond their timeout, with or without a stop.
        let is_fast = self.setup.latencies.restore < SECOND;
        is_own_load && is_static && is_fast && stream(self.setup.seed, Stream::IdleRestart, 2).chance(1, 3)
    }

    fn is_ready(&self, member: usize) -> bool {
        self.machines[member].process.as_ref().is_some_and(|process| process.gate().is_healthy())
    }

    /// Whether all members are ready and sound, follow one leader, and have applied what they know to be committed.
    fn is_settled(&self) -> bool {
        let is_settled =
            |member: usize| self.is_ready(member) && self.machines[member].is_sound() && self.is_in_touch(member);
        (0..self.setup.members).all(is_settled)
    }

    /// `member` has failed a call that arrived at time `arrived`.
    pub(super) fn check_failure_in_rolling_restart(
        &self,
        member: usize,
        (rpc, arrived): (Rpc, Nanos),
        status: &Status,
    ) -> Verdict {
        if status.code == Code::Unavailable && self.rolling_restart.began().is_some_and(|began| arrived >= began) {
            let text = format!("member {member} fails a {rpc:?} during a rolling restart: {status}");
            return Err(Violation::new("rolling", text));
        }
        Ok(())
    }

    /// Checks what `member` would answer to a call that requires a leader.
    pub(super) fn check_leader_in_rolling_restart(&self, member: usize, gate: Gate) -> Verdict {
        if self.rolling_restart.began().is_some() && gate.admit(true) == Admission::Refuse(Error::NoLeader) {
            let text = format!("member {member} reports that there is no leader during a rolling restart");
            return Err(Violation::new("rolling", text));
        }
        Ok(())
    }
}
