//! At the end of a run nobody writes any more, and followers restart. Once connected, each must answer a linearizable read
//! within an election timeout.
//!
//! A member hears the others before its own streams to them are open. So what it sends first is lost, its record among
//! that: no new entry tells it what is committed.

use quorate_core::LogIndex;
use quorate_core::rng::Rng;

use super::World;
use super::nemesis::CrashKind;
use super::reseed::reseeded;
use crate::devices::network::Network;
use crate::oracles::Violation;
use crate::time::{MILLI, Nanos};

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Until the cluster is idle: the last committed index, and since when it has been the last.
    Settling { last: LogIndex, since: Nanos },
    /// This member restarts. It hears the others, and they do not hear it, until it follows the leader or this time has
    /// come: the others may need it to elect one.
    Restarting(usize, Nanos),
    /// Its streams open at this time.
    Connecting(usize, Nanos),
    /// Until it follows the leader.
    Connected(usize),
    /// It was asked for a read at this time, or there has been a leader, and no member that catches up, since then.
    Reading(usize, Nanos),
}

/// The restarts of followers at the end of a run.
#[derive(Debug)]
pub(super) struct IdleRestarts {
    rng: Rng,
    left: u64,
    pub(super) step: Step,
}

impl IdleRestarts {
    pub(super) fn new(mut rng: Rng) -> Self {
        Self { left: 1 + rng.below(4), rng, step: Step::Settling { last: LogIndex(0), since: 0 } }
    }

    pub(super) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }
}

impl World {
    /// Restarts followers one after the other and asks each for a read. True once all have answered.
    pub(super) fn restart_while_idle(&mut self, now: Nanos) -> Result<bool, Violation> {
        let step = self.idle_restarts.step;
        match step {
            _ if self.idle_restarts.left == 0 => return Ok(true),
            Step::Settling { .. } if !self.is_idle(now) => {}
            Step::Settling { .. } => {
                let leader = self.leader();
                let mut followers = self.probe_targets();
                followers.retain(|member| Some(*member) != leader && self.machines[*member].process.is_some());
                if followers.is_empty() {
                    return Ok(true); // There is one voter, and no other could tell it anything.
                }
                let rng = &mut self.idle_restarts.rng;
                let member = followers[usize::try_from(rng.below(followers.len() as u64)).expect("few members")];
                let crash = if rng.chance(1, 4) { CrashKind::Power } else { CrashKind::Process };
                let down = 10 * MILLI + rng.below(2 * self.setup.knobs.election);
                self.idle_restarts.step = Step::Restarting(member, now + down + 2 * self.setup.knobs.election);
                self.final_phase.set_deadline(now + self.recovery_time_max());
                self.totals.idle_restarts += 1;
                self.for_each_other(member, |network, other| network.cut(member, other));
                self.kill(now, member, down, crash);
            }
            Step::Restarting(member, until) if now >= until || self.is_in_touch(member) => {
                let open_at = now + self.idle_restarts.rng.below(100 * MILLI);
                self.idle_restarts.step = Step::Connecting(member, open_at);
            }
            Step::Connecting(member, open_at) if now >= open_at => {
                self.for_each_other(member, |network, other| network.heal(member, other));
                self.idle_restarts.step = Step::Connected(member);
            }
            Step::Restarting(..) | Step::Connecting(..) => {}
            Step::Connected(member) => self.await_contact(now, member)?,
            Step::Reading(..) => self.await_read(now)?,
        }
        Ok(false)
    }

    fn for_each_other(&mut self, member: usize, mut act: impl FnMut(&mut Network, usize)) {
        (0..self.machines.len()).filter(|other| *other != member).for_each(|other| act(&mut self.network, other));
    }

    /// The restarted member has answered.
    pub(super) fn restarted_member_answered(&mut self) {
        self.idle_restarts.left -= 1;
        self.idle_read_answered();
    }
}
