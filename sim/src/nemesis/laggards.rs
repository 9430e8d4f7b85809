//! Makes a member miss changes of the membership. When it returns, the leader is often gone, so the member votes and campaigns
//! with its outdated configuration. Otherwise it catches up, perhaps from a snapshot with members that it has never heard of.

use quorate_core::entry::Configuration;
use quorate_core::raft::{Role, Status};
use quorate_core::rng::Rng;

use super::faults::strike_later;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MICRO, MILLI, Nanos};
use crate::env::Env;
use crate::plan::draw::one_of;
use crate::plan::schedule::Fault;

/// The state of [`Fault::LagMembers`].
#[derive(Debug)]
pub(crate) struct Laggards {
    rng: Rng,
    /// Members are left behind until this time.
    until: Nanos,
    /// The earliest time for the next laggard. The previous one has had time to catch up by then.
    next: Nanos,
    /// The configuration of the latest leader.
    config: Configuration,
}

impl Laggards {
    pub(super) fn new(rng: Rng) -> Self {
        Self { rng, until: 0, next: 0, config: Configuration::default() }
    }

    pub(super) fn reseed(&mut self, sample: u64) {
        self.rng = reseeded(&self.rng, sample);
    }

    pub(super) fn begin(&mut self, now: Nanos, span: Nanos) {
        self.until = self.until.max(now + span);
    }

    /// A request to change the membership has reached machine `asked`. A member that is left behind now misses the
    /// new record too, but many requests are refused.
    pub(crate) fn observe_request(&mut self, env: &mut Env, now: Nanos, asked: usize) {
        if now < self.until && self.rng.chance(1, 4) {
            self.leave_behind(env, now, asked);
        }
    }

    /// Leaves a member behind if the leader on machine `member` has just appended a configuration with other members.
    pub(crate) fn observe_status(&mut self, env: &mut Env, now: Nanos, member: usize, status: &Status) {
        if status.role != Role::Leader {
            return;
        }
        let before = std::mem::replace(&mut self.config, status.config.clone());
        let (voters, learners) = (status.config.voters.keys(), status.config.learners.keys());
        let is_same = before.voters.keys().eq(voters) && before.learners.keys().eq(learners);
        if !is_same && !before.voters.is_empty() {
            self.leave_behind(env, now, member);
        }
    }

    /// Cuts off or kills a member other than the leader and the one that was `asked` for the change.
    fn leave_behind(&mut self, env: &mut Env, now: Nanos, asked: usize) {
        let Some(leader) = env.leader().filter(|_| (self.next..self.until).contains(&now)) else { return };
        let Some(config) = env.raft_of(leader).map(|raft| &raft.status().config) else { return };
        // The change needs both of two voters.
        let voters = config.voters.keys().filter(|_| config.voters.len() > 2);
        let members = voters.chain(config.learners.keys()).filter_map(|id| env.machine_of(*id));
        let spare =
            Vec::from_iter(members.filter(|it| ![leader, asked].contains(it) && env.machines[*it].is_running()));
        if spare.is_empty() {
            return;
        }
        let (rng, election) = (&mut self.rng, env.setup.knobs.election);
        let member = one_of(rng, &spare);
        // A long absence spans several changes.
        let pause = env.setup.churn.map_or(0, |churn| churn.pause);
        let span = election + one_of(rng, &[0, 2, 6]) * pause + rng.below(election);
        let absences = [
            Fault::Partition { side: 1 << member, span },
            Fault::Kill { member, down: span },
            // The member still reaches the others, and they hear its campaigns.
            Fault::Cut { from: leader, to: member, span },
        ];
        strike_later(env, now + MICRO, one_of(rng, &absences));
        if now + span < self.until && rng.chance(2, 3) {
            let down = election + rng.below(2 * election);
            let departures = [Fault::Kill { member: leader, down }, Fault::Partition { side: 1 << leader, span: down }];
            strike_later(env, now + span - MILLI, one_of(rng, &departures));
        }
        self.next = now + span + 2 * election;
    }
}
