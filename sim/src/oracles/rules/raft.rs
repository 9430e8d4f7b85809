//! Passes each step of Raft to the rules for elections, followers, leaders and durability.

use quorate_core::entry::Configuration;
use quorate_core::raft::offer::Offer;
use quorate_core::raft::{Config, Input, Output, Raft, Role};
use quorate_core::{Instant, LogIndex, NodeId};

use super::{Breach, Check, Policies, require};

mod description;
mod durability;
mod election;
mod flow;
mod follower;
mod leader;
mod membership;
mod offers;
mod peers;
mod rare_inputs;
mod reads;
mod restored;
mod step;
mod succession;
#[cfg(test)]
mod tests;

use step::Before;
pub(crate) use step::size;
pub(super) use step::{Context, Step, is_quorum};

/// The history of one Raft instance, as far as the rules depend on it.
#[derive(Clone, Debug)]
pub(super) struct RaftRules {
    settings: Config,
    /// The configuration after the previous step.
    config: Configuration,
    /// The configuration in the latest report. A configuration that is adopted from etcd is reported by the next step.
    reported_config: Configuration,
    /// The step in progress.
    current: Option<(Instant, Input, Before)>,
    /// The context of the latest step.
    context: Context,
    /// The member starts with at least this commit index, although its status does not show that until its first step.
    first_commit: LogIndex,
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
            reported_config: raft.status().config.clone(),
            current: None,
            context: Context::default(),
            first_commit: LogIndex(0),
            durability: durability::Durability::new(raft, applied),
            election: election::Election::default(),
            follower: follower::Follower::new(raft),
            leader: None,
        }
    }

    /// Requires a member that has taken no step yet to treat the entries up to `index` as committed.
    pub(super) fn assume_committed(&mut self, index: LogIndex) {
        self.first_commit = index;
        self.follower.assume_matching(index);
    }

    /// Records the state before a step.
    pub(super) fn begin(&mut self, now: Instant, raft: &Raft, input: &Input, context: Context) {
        let mut before = Before::new(raft, input);
        before.commit = before.commit.max(self.first_commit);
        // etcd's configuration changes between steps, when the member applies a change. That must end a campaign.
        let adopted = before.has_etcds_config.then(|| raft.config_at(before.start)).flatten();
        if let Some(config) = adopted.filter(|config| *config != self.config) {
            (self.config, before.role) = (config, Role::Follower);
        }
        (self.current, self.context) = (Some((now, input.clone(), before)), context);
    }

    /// Records an offer that is addressed to this process.
    pub(super) fn observe_offer(&mut self, raft: &Raft, from: NodeId, offer: Offer) {
        self.follower.offers.observe(raft, from, offer);
    }

    /// Checks an offer that the member has made since its last step.
    pub(super) fn check_offer(&mut self, raft: &Raft, to: NodeId, offer: Offer, answers_read: bool) -> Check {
        self.leader.as_mut().ok_or("only a leader makes offers")?.check_offer(raft, to, offer, answers_read)
    }

    /// Checks the step that has just ended against Raft's rules, and then with `also`.
    pub(super) fn finish(
        &mut self,
        raft: &Raft,
        outputs: &[Output],
        also: impl FnOnce(&Step<'_>) -> Check,
    ) -> Result<(), Breach> {
        let (now, input, before) = self.current.take().expect("a step has begun");
        let (settings, config, after) = (self.settings.clone(), std::mem::take(&mut self.config), raft.status());
        let (input, context, policies) = (&input, self.context, &Policies::default());
        let step =
            Step { now, policies, settings: &settings, context, input, before, config: &config, raft, after, outputs };
        let verdict = policies.judge(self.check(&step).and_then(|()| also(&step)), |rule| {
            format!("{rule}{}", description::describe(&step))
        });
        self.sampler.observe(&step);
        if step.reports_change() {
            self.reported_config.clone_from(&after.config);
        }
        let may_differ = step.reports_change() || step.before.config_index != raft.config_index();
        self.config = if may_differ { after.config.clone() } else { config };
        verdict
    }

    fn check(&mut self, step: &Step<'_>) -> Check {
        let Step { before, after, .. } = step;
        let may_have_new_config = before.has_etcds_config || before.config_index != step.raft.config_index();
        let is_same = (before.term, before.role, before.leader, before.recovery_state)
            == (after.term, after.role, after.leader, after.recovery_state)
            && (!may_have_new_config || self.reported_config == after.config);
        require(is_same || step.reports_change(), "each change of the status is reported")?;
        require(
            !before.has_etcds_config || step.records().next().is_some() || *step.config == after.config,
            "a member reports the configuration that it has adopted from etcd",
        )?;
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
