//! Chooses the members for the faults that name a role, such as `leader`.
//!
//! These faults happen in the order of the schedule. A fault waits until its roles are filled, and the later ones keep their
//! distance from it.

use quorate_core::raft::Role as RaftRole;
use quorate_core::rng::Rng;

use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::plan::draw::one_of;
use crate::plan::schedule::Fault;
use crate::plan::schedule::aim::{Role, Target};

/// A fault is skipped if its roles stay empty for this long.
const WAIT_MAX: Nanos = 5 * SECOND;
/// The time between two looks at the members' roles.
const POLL_INTERVAL: Nanos = 10 * MILLI;

/// The state of [`Setup::aimed_faults`](crate::plan::swarm::Setup::aimed_faults).
#[derive(Debug)]
pub(crate) struct Aim {
    rng: Rng,
    /// How long the current fault has waited.
    waited: Nanos,
    /// The members that the latest fault has chosen.
    previous: Vec<usize>,
}

impl Aim {
    pub(crate) fn new(rng: Rng) -> Self {
        Self { rng, waited: 0, previous: Vec::new() }
    }

    /// Returns the faults to inject for aimed fault `number`, and schedules the next step. Returns none while the fault
    /// waits, and if it is skipped.
    pub(crate) fn take(&mut self, env: &mut Env, now: Nanos, number: usize) -> Vec<Fault> {
        let setup = env.setup.clone();
        let aimed = &setup.aimed_faults[number];
        let members = if env.is_healed { None } else { self.choose(env, &aimed.targets) };
        if members.is_none() && !env.is_healed && self.waited < WAIT_MAX {
            self.waited += POLL_INTERVAL;
            env.events.push(now + POLL_INTERVAL, queue::SCHEDULE, Event::AimedFault(number));
            return Vec::new();
        }
        if let Some(next) = setup.aimed_faults.get(number + 1) {
            env.events.push(now + next.at - aimed.at, queue::SCHEDULE, Event::AimedFault(number + 1));
        }
        (self.waited, self.previous) = (0, members.clone().unwrap_or_default());
        members.map(|members| aimed.faults(&members)).unwrap_or_else(|| {
            env.note_skipped_fault(now, &format_args!("{aimed}, whose roles were not filled in time"));
            Vec::new()
        })
    }

    /// Returns a different member for each target, or `None` if there are too few members with some role.
    fn choose(&mut self, env: &Env, targets: &[Target]) -> Option<Vec<usize>> {
        let candidates = Vec::from_iter(targets.iter().map(|target| self.candidates(env, *target)));
        // The narrowest target chooses first, so that `any` does not take the leader.
        let mut order = Vec::from_iter(0..targets.len());
        order.sort_by_key(|position| candidates[*position].len());
        let mut chosen = vec![None; targets.len()];
        for position in order {
            let free = candidates[position].iter().copied().filter(|member| !chosen.contains(&Some(*member)));
            // A leader that the previous fault has deposed is seldom the follower that the author means.
            let (spared, hit): (Vec<_>, Vec<_>) = free.partition(|member| !self.previous.contains(member));
            let free = [spared, hit].into_iter().find(|members| !members.is_empty())?;
            chosen[position] = Some(one_of(&mut self.rng, &free));
        }
        chosen.into_iter().collect()
    }

    fn candidates(&self, env: &Env, target: Target) -> Vec<usize> {
        let running = |is_meant: &dyn Fn(RaftRole, bool) -> bool| {
            let has_role = |member: &usize| {
                let (Some(id), Some(raft)) = (env.machines[*member].id, env.raft_of(*member)) else { return false };
                let status = raft.status();
                let is_voter = status.config.voters.contains_key(&id);
                (is_voter || status.config.learners.contains_key(&id)) && is_meant(status.role, is_voter)
            };
            env.members().into_iter().filter(has_role).collect()
        };
        match target {
            Target::Member(member) => vec![member],
            Target::Role(Role::Leader) => Vec::from_iter(env.leader()),
            Target::Role(Role::Follower) => running(&|role, is_voter| is_voter && role != RaftRole::Leader),
            Target::Role(Role::Learner) => running(&|_, is_voter| !is_voter),
            Target::Role(Role::Any) => running(&|_, _| true),
            Target::Role(Role::Same) => Vec::from_iter(self.previous.first().copied()),
        }
    }
}
