//! Passes each step of Raft to the rules for elections, followers, leaders and durability.

use quorate_core::entry::Configuration;
use quorate_core::raft::{Config, Input, Output, Raft, Role};
use quorate_core::{Instant, LogIndex};

use super::{Check, abridged, require};

mod durability;
mod election;
mod flow;
mod follower;
mod leader;
mod membership;
mod peers;
mod rare_inputs;
mod reads;
mod step;
#[cfg(test)]
mod tests;

use step::Before;
pub(super) use step::{Step, is_quorum};

/// The history of one Raft instance, as far as the rules depend on it.
#[derive(Clone, Debug)]
pub(super) struct RaftRules {
    settings: Config,
    /// The configuration after the previous step.
    config: Configuration,
    /// The step in progress.
    current: Option<(Instant, Input, Before)>,
    durability: durability::Durability,
    election: election::Election,
    follower: follower::Follower,
    leader: Option<leader::Leader>,
    sampler: rare_inputs::Sampler,
}

impl RaftRules {
    pub(super) fn new(raft: &Raft, settings: Config, applied: LogIndex) -> Self {
        Self {
            sampler: rare_inputs::Sampler::new(settings.seed),
            settings,
            config: raft.status().config.clone(),
            current: None,
            durability: durability::Durability::new(raft, applied),
            election: election::Election::default(),
            follower: follower::Follower::new(raft),
            leader: None,
        }
    }

    /// Records the state before a step. A member that `may_be_slow` may leave elections to the others.
    pub(super) fn begin(&mut self, now: Instant, raft: &Raft, input: &Input, may_be_slow: bool) {
        self.election.may_be_slow = may_be_slow;
        self.current = Some((now, input.clone(), Before::new(raft, input)));
    }

    /// Checks the step that has just ended against Raft's rules, and then with `also`.
    pub(super) fn finish(
        &mut self,
        raft: &Raft,
        outputs: &[Output],
        also: impl FnOnce(&Step<'_>) -> Check,
    ) -> Result<(), String> {
        let (now, input, before) = self.current.take().expect("a step has begun");
        let (settings, config, after) = (self.settings.clone(), std::mem::take(&mut self.config), raft.status());
        let step = Step { now, settings: &settings, input: &input, before, config: &config, raft, after, outputs };
        self.check(&step).and_then(|()| also(&step)).map_err(|rule| {
            let (input, outputs) = (abridged(&input), abridged(&outputs));
            format!("{rule}: at {now:?}, {input} leads from {before:?} to {after:?} with {outputs}")
        })?;
        self.sampler.observe(&step);
        self.config = if step.reports_change() { after.config.clone() } else { config };
        Ok(())
    }

    fn check(&mut self, step: &Step<'_>) -> Check {
        let Step { before, after, .. } = step;
        let is_same = (before.term, before.role, before.leader, before.recovery_state)
            == (after.term, after.role, after.leader, after.recovery_state)
            && (before.config_index == step.raft.config_index() || *step.config == after.config);
        require(is_same || step.reports_change(), "each change of the status is reported")?;
        self.durability.check_writes(step)?;
        self.election.check(step, &mut self.durability)?;
        self.follower.check(step, &mut self.durability)?;
        self.durability.check_messages(step)?;
        membership::check_recovery(step, &self.durability)?;
        if after.role == Role::Leader {
            return self.leader.get_or_insert_with(|| leader::Leader::new(step)).check(step);
        }
        self.leader.take().map_or(Ok(()), |leader| leader.check_step_down(step))?;
        leader::check_refusals(step)
    }
}
