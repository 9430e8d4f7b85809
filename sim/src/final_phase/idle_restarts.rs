//! Restarts followers at the end of a run, when no client writes. After it reconnects, each follower must answer a
//! linearizable read within an election timeout.
//!
//! A restarted member receives from its peers before its own streams to them are open. Its first messages are therefore
//! lost, including its member record, and no new entry tells it what is committed.

use quorate_core::rng::Rng;

use super::idle_reads::{IdleReads, Step};
use super::probe::Probe;
use crate::devices::network::Network;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MILLI, Nanos};
use crate::env::Env;
use crate::env::machine::CrashKind;
use crate::oracles::{Oracles, Violation};

/// The remaining restarts of followers.
#[derive(Debug)]
pub(crate) struct IdleRestarts {
    rng: Rng,
    left: u64,
}

impl IdleRestarts {
    pub(super) fn new(mut rng: Rng) -> Self {
        Self { left: 1 + rng.below(4), rng }
    }

    pub(super) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    /// Restarts followers one after the other, and reads from each. Returns true once all have answered.
    pub(crate) fn step(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        probe: &mut Probe,
        idle_reads: &mut IdleReads,
        now: Nanos,
    ) -> Result<bool, Violation> {
        let step = idle_reads.step;
        match step {
            _ if self.left == 0 => return Ok(true),
            Step::Settling { .. } if !idle_reads.is_idle(oracles, now) => {}
            Step::Settling { .. } => {
                let leader = env.leader();
                let mut followers = oracles.probe_targets(env);
                followers.retain(|member| Some(*member) != leader && env.machines[*member].process.is_some());
                if followers.is_empty() {
                    return Ok(true); // A single voter has no follower to restart.
                }
                let rng = &mut self.rng;
                let member = followers[usize::try_from(rng.below(followers.len() as u64)).expect("few members")];
                let crash = if rng.chance(1, 4) { CrashKind::Power } else { CrashKind::Process };
                let down = 10 * MILLI + rng.below(2 * env.setup.knobs.election);
                idle_reads.step = Step::Restarting(member, now + down + 2 * env.setup.knobs.election);
                probe.set_deadline(oracles.deadline(env, now));
                env.totals.idle_restarts += 1;
                for_each_other(env, member, |network, other| network.cut(member, other));
                env.kill(now, member, down, crash);
            }
            Step::Restarting(member, until) if now >= until || env.is_in_touch(member) => {
                let open_at = now + self.rng.below(100 * MILLI);
                idle_reads.step = Step::Connecting(member, open_at);
            }
            Step::Connecting(member, open_at) if now >= open_at => {
                for_each_other(env, member, |network, other| network.heal(member, other));
                idle_reads.step = Step::Connected(member);
            }
            Step::Restarting(..) | Step::Connecting(..) => {}
            Step::Connected(member) => idle_reads.await_contact(env, oracles, probe, now, member)?,
            Step::Reading(..) => idle_reads.await_read(env, oracles, probe, now)?,
        }
        Ok(false)
    }

    /// Moves on to the next restart, after the restarted member has answered.
    pub(crate) fn read_answered(&mut self, idle_reads: &mut IdleReads) {
        self.left -= 1;
        idle_reads.read_answered();
    }
}

fn for_each_other(env: &mut Env, member: usize, mut act: impl FnMut(&mut Network, usize)) {
    (0..env.machines.len()).filter(|other| *other != member).for_each(|other| act(&mut env.network, other));
}
