//! A rolling restart of a healed cluster under load. Each member is stopped gracefully once the previous one is ready.
//!
//! The oracle `rolling` requires that no call fails meanwhile. It also requires that no member reports a missing
//! leader, because clients would end their watches.

use quorate_core::error::Error;
use quorate_member::lifecycle::{Admission, Gate};
use quorate_member::rpc::Rpc;
use quorate_member::status::{Code, Status};

use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::Env;
use crate::oracles::{Oracle, Verdict};
use crate::plan::swarm::{Stream, stream};

/// The restart is skipped or ended if the members do not keep up with the clients for this long.
const SETTLING_MAX: Nanos = 5 * SECOND;

/// The progress of the rolling restart.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum RollingRestart {
    /// The restart has not begun.
    #[default]
    Pending,
    /// Member `next` is stopped as soon as all members are ready, unless `until` comes first.
    Settling { next: usize, began: Option<Nanos>, until: Nanos },
    /// `member` was told to stop in `epoch` at the time `stopped`, and has to become ready again.
    Restarting { member: usize, epoch: u64, began: Nanos, stopped: Nanos },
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

    /// Takes the next step of the rolling restart. Returns whether it is over.
    pub(crate) fn step(&mut self, env: &mut Env, now: Nanos) -> bool {
        use RollingRestart::{Over, Pending, Restarting, Settling};
        *self = match *self {
            Pending if has_rolling_restart(env) => Settling { next: 0, began: None, until: now + SETTLING_MAX },
            Settling { next, .. } if next == env.setup.members => Over,
            // The last fault can still end a leader's term for one election timeout.
            Settling { began: None, until, .. } if now + SETTLING_MAX < until + env.setup.knobs.election => *self,
            Settling { next: member, began, .. } if is_settled(env) => {
                let down = MILLI * (1 + stream(env.setup.seed, Stream::IdleRestart, 100 + member).below(300));
                let epoch = env.machines[member].epoch;
                env.stop_gracefully(now, member, down);
                Restarting { member, epoch, began: began.unwrap_or(now), stopped: now }
            }
            Settling { until, .. } if now >= until => Over,
            Restarting { member, epoch, began, .. } if env.machines[member].epoch > epoch && is_ready(env, member) => {
                Settling { next: member + 1, began: Some(began), until: now + SETTLING_MAX }
            }
            // The clients may write faster than the member catches up. It must serve once they have stopped.
            Restarting { stopped, .. } if now >= stopped + env.stall_timeout => Over,
            Pending => Over,
            waiting => waiting,
        };
        matches!(self, Over)
    }

    /// Checks the error with which `member` has failed a call that arrived at time `arrived`.
    pub(crate) fn check_failure(&self, member: usize, (rpc, arrived): (Rpc, Nanos), status: &Status) -> Verdict {
        if status.code == Code::Unavailable && self.began().is_some_and(|began| arrived >= began) {
            let text = format!("{member} fails a {rpc:?} during a rolling restart: {status}", member = Name(member));
            return Err(Oracle::Rolling.suspicion(text));
        }
        Ok(())
    }

    /// Checks what `member` would answer to a call that requires a leader.
    pub(crate) fn check_leader(&self, member: usize, gate: Gate) -> Verdict {
        if self.began().is_some() && gate.admit(true) == Admission::Refuse(Error::NoLeader) {
            let text =
                format!("{member} reports that there is no leader during a rolling restart", member = Name(member));
            return Err(Oracle::Rolling.suspicion(text));
        }
        Ok(())
    }
}

/// Whether this run has a rolling restart. A third of the runs do, if the cluster keeps a quorum without any one
/// member.
fn has_rolling_restart(env: &Env) -> bool {
    let is_own_load = env.setup.script.is_none() && !env.is_embedded;
    let is_static = env.setup.churn.is_none() && env.setup.members >= 3;
    is_own_load && is_static && stream(env.setup.seed, Stream::IdleRestart, 2).chance(1, 3)
}

fn is_ready(env: &Env, member: usize) -> bool {
    env.machines[member].process.as_ref().is_some_and(|process| process.gate().is_healthy())
}

/// Whether all members are ready and sound, follow one leader, hold every committed entry, and have applied what they know
/// to be committed.
pub(super) fn is_settled(env: &Env) -> bool {
    let statuses = || (0..env.setup.members).filter_map(|member| env.raft_of(member)).map(|raft| raft.status());
    // A member that has just installed a snapshot has applied all that it knows of, but may need another one.
    let holds_committed = statuses().map(|it| it.last).min() >= statuses().map(|it| it.commit).max();
    let is_settled =
        |member: usize| is_ready(env, member) && env.machines[member].is_sound() && env.is_in_touch(member);
    holds_committed && (0..env.setup.members).all(is_settled)
}
