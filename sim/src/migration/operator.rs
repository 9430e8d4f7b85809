//! The operator, who performs the steps of the plan and then brings the cluster to one program.
//!
//! A switch ends the plan early, whether or not it was planned. The operator sees the true state of the cluster.

mod drills;
mod ending;
mod stalemate;
mod trials;
mod writes;

use std::collections::VecDeque;

use quorate_core::NodeId;
use quorate_core::command::Command;
use quorate_core::request::MemberChange;
use quorate_core::rng::Rng;

use self::drills::Drill;
use self::writes::Puts;
use super::counts::Count;
use super::guest::Input;
use super::machine::{Member, Software};
use super::oracles::{MARKER, has_difference};
use super::scene::Scene;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::event::{Event, queue};
use crate::env::migration::Timer;
use crate::oracles::{Oracle, Verdict, Violation};
use crate::plan::draw::one_of;
use crate::plan::migration::{Plan, Program, Step, place, removal};

/// The time between two looks at the cluster.
const POLL: Nanos = 200 * MILLI;
/// The time after the last fault within which a step must finish.
const STEP_TIMEOUT: Nanos = 60 * SECOND;

pub(crate) struct Operator {
    steps: VecDeque<Step>,
    /// The time at which the current step began, once it has.
    since: Option<Nanos>,
    drill: Drill,
    /// Whether the operator has given up on etcd before a switch.
    is_stalemate: bool,
    pub(super) puts: Puts,
    rng: Rng,
    is_done: bool,
}

/// The result of one look at the cluster.
enum Progress {
    Done,
    /// Look again after this time.
    After(Nanos),
}

impl Progress {
    fn once(is_done: bool) -> Self {
        if is_done { Self::Done } else { Self::After(POLL) }
    }
}

impl Operator {
    /// Unless `is_calm`, the operator skips the steps that need a healthy cluster, because a schedule has added faults.
    pub(crate) fn new(plan: &Plan, is_calm: bool, rng: Rng) -> Self {
        let adapt = |step: &Step| match *step {
            Step::TimedSwitch(id) if !is_calm => Some(Step::Replace { id, is_graceful: true }),
            Step::SingleFailure | Step::Maintenance | Step::Flood(_) | Step::Differ(_) | Step::WriteUntranslatable
                if !is_calm =>
            {
                None
            }
            _ => Some(step.clone()),
        };
        let steps = plan.steps.iter().filter_map(adapt).collect();
        Self {
            steps,
            since: None,
            drill: Drill::default(),
            is_stalemate: false,
            puts: Puts::default(),
            rng,
            is_done: false,
        }
    }
}

impl Scene<'_> {
    /// Continues the current step, and schedules the next look at the cluster.
    pub(super) fn run_operator(&mut self) -> Verdict {
        self.tend_members();
        self.exceed_quota();
        self.resolve_stalemate()?;
        let (now, step) = (self.now(), self.operator.steps.front().cloned());
        let is_new = self.operator.since.is_none();
        if is_new {
            self.note(|| step.as_ref().map_or("ends the migration".into(), |step| format!("{step:?}")));
        }
        let since = *self.operator.since.get_or_insert(now);
        if now > since.max(self.faults.over_at) + STEP_TIMEOUT {
            let text = format!("the operator is stuck at {step:?}, with members {:?}", self.members());
            return match self.plan.goes_back && self.checks.switch.at.is_none() {
                true => Err(Oracle::WayBack.suspicion(text)),
                false => Err(Oracle::Liveness.suspicion(text)),
            };
        }
        let progress = match step {
            Some(step) => self.continue_step(step, is_new)?,
            None => self.end_migration(),
        };
        let delay = match progress {
            Progress::After(delay) => delay,
            Progress::Done => {
                self.operator.is_done = self.operator.steps.pop_front().is_none();
                (self.operator.since, self.operator.drill) = (None, Drill::default());
                0
            }
        };
        match self.operator.is_done {
            true => self.env.events.push(now, queue::NEMESIS, Event::FinalPhaseStep),
            false => self.after(delay, Timer::Operator),
        }
        Ok(())
    }

    fn continue_step(&mut self, step: Step, is_new: bool) -> Result<Progress, Violation> {
        match step {
            Step::Wait(time) if is_new => return Ok(Progress::After(time)),
            _ if self.operator.drill.is_running() => return self.continue_drill(),
            _ if self.checks.switch.at.is_some() => {}
            Step::Wait(_) => {}
            Step::Propose(change) => self.propose(change),
            Step::Change(change) if self.has_effect(&change) => {}
            Step::Change(change) => {
                self.propose(change);
                return Ok(Progress::After(2 * POLL));
            }
            Step::AwaitServing(id) => {
                if !is_new && self.member(id).runs_etcd() && self.member(id).program == Program::Quorate {
                    self.input(id, Input::Stop); // A fault has delayed the first start of this etcd.
                }
                return Ok(Progress::once(self.is_ready(id)));
            }
            Step::Replace { id, is_graceful } => self.replace(id, is_graceful),
            Step::TimedSwitch(id) => return Ok(self.begin_timed_switch(id)),
            Step::SingleFailure => return Ok(self.begin_single_failure()),
            Step::Maintenance => return Ok(self.begin_maintenance()),
            Step::Flood(id) => return Ok(self.begin_flood(id)),
            Step::Force(id) => return Ok(self.force_canary(id)),
            Step::StallAppliers(time) => {
                for id in self.running(|_, member| !member.runs_etcd()) {
                    self.env.machines[place(id)].applier_stalled_until = self.now() + time;
                }
                self.faults.over_at = self.faults.over_at.max(self.now() + time);
            }
            Step::DeafenEtcds => self.cut_from_etcds(None, 10 * MILLI),
            Step::OutrunEtcds => {
                let until = self.now() + 20 * MILLI;
                for id in self.running(|_, member| member.runs_etcd()) {
                    self.env.machines[place(id)].syncs_stalled_until = until;
                    self.env.disturbances.prolong(place(id), until);
                    self.call_put(id, "k0");
                }
            }
            Step::MuteAtSwitch(role) => self.faults.role_to_mute = Some(role),
            Step::KillEtcds(down) => {
                self.running(|_, member| member.runs_etcd()).into_iter().for_each(|id| self.kill(id, false, down));
                self.faults.over_at = self.faults.over_at.max(self.now() + down);
            }
            Step::Differ(id) => return Ok(self.make_differ(id)),
            Step::WriteUntranslatable => return Ok(self.write_untranslatable()),
        }
        Ok(Progress::Done)
    }

    /// Starts the members that were added, and removes those that were meant to be refused.
    fn tend_members(&mut self) {
        for id in self.members() {
            if matches!(self.sites[place(id)].software, Software::None) && self.env.machines[place(id)].id.is_none() {
                self.start(id);
            }
        }
        let stranger = self.checks.state.members.iter().map(|it| it.id).find(|id| self.ids().all(|own| own != *id));
        if let Some(id) = stranger {
            self.propose(removal(id));
        }
    }

    /// Returns the members that have a record and a machine.
    fn members(&self) -> Vec<NodeId> {
        self.ids().filter(|id| self.checks.state.members.get(*id).is_some()).collect()
    }

    fn voters(&self) -> Vec<NodeId> {
        self.ids().filter(|id| self.checks.state.members.get(*id).is_some_and(|it| !it.is_learner)).collect()
    }

    /// Returns the running member that leads the term of the last committed entry, if it still thinks so.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let (id, _) = self.checks.log.leader(self.checks.last_commit.1)?;
        self.member(id).leader().filter(|leader| *leader == id)
    }

    /// Returns whether member `id` serves with the program that it is meant to run.
    fn is_ready(&self, id: NodeId) -> bool {
        let member = self.member(id);
        member.is_serving() && member.runs_etcd() == (member.program == Program::Etcd)
    }

    fn has_effect(&self, change: &MemberChange) -> bool {
        let members = &self.checks.state.members;
        match change {
            MemberChange::Add { member, .. } => members.get(member.id).is_some(),
            MemberChange::Promote { id, .. } => members.get(*id).is_some_and(|member| !member.is_learner),
            MemberChange::Remove { id, .. } => members.is_removed(*id),
            other => unreachable!("no plan has {other:?}"),
        }
    }

    /// Returns a random voter that serves. Until the switch, it is an etcd.
    fn pick_voter(&mut self) -> Option<NodeId> {
        let mut voters = self.voters();
        voters.retain(|id| self.is_ready(*id) && self.member(*id).runs_etcd() == self.checks.switch.at.is_none());
        (!voters.is_empty()).then(|| one_of(&mut self.operator.rng, &voters))
    }

    fn propose(&mut self, change: MemberChange) {
        if let Some(to) = self.pick_voter() {
            self.write(to, Command::Members(change));
        }
    }

    fn replace(&mut self, id: NodeId, is_graceful: bool) {
        self.sites[place(id)].program = Program::Quorate;
        let down = self.operator.rng.below(2 * SECOND);
        match (self.member(id).runs_etcd(), is_graceful) {
            (true, true) => self.input(id, Input::Stop),
            (true, false) => self.kill(id, false, down),
            (false, _) => {}
        }
    }

    fn make_differ(&mut self, id: NodeId) -> Progress {
        let is_noticed = self.member(id).following().is_some_and(has_difference);
        if self.checks.state.differing.is_none() && self.is_settled() {
            self.checks.state.differing = Some(id);
            let damage = &mut self.env.machines[place(id)].damage;
            (damage.differs_from_etcd, damage.may_be_excluded) = (true, true);
        }
        if self.checks.state.differing.is_some() && !is_noticed {
            self.call_put(id, MARKER);
        }
        if is_noticed && self.checks.state.fenced.replace(id).is_none() {
            self.kill(id, false, POLL);
            return Progress::After(2 * POLL);
        }
        self.checks.counts.add(Count::Differences, u64::from(is_noticed));
        Progress::once(is_noticed)
    }

    fn write_untranslatable(&mut self) -> Progress {
        if self.checks.log.untranslatable.is_none()
            && self.is_settled()
            && let Some(to) = self.pick_voter()
        {
            self.input(to, Input::V2Put);
        }
        let is_halted = |member: Member<'_>| member.following().is_some_and(|it| it.halted.is_some());
        let is_done =
            self.members().iter().map(|id| self.member(*id)).all(|it| it.program == Program::Etcd || is_halted(it));
        self.checks.counts.add(Count::Halts, u64::from(is_done));
        Progress::once(is_done)
    }
}
