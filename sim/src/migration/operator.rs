//! The operator, who performs the steps of the plan and then brings the cluster to one program.
//!
//! A switch ends the plan early, whether or not it was planned. The operator sees the true state of the cluster.

mod drills;
mod ending;
mod stalemate;
mod trials;

use std::collections::VecDeque;

use quorate_core::NodeId;
use quorate_core::auth::ROOT;
use quorate_core::request::MemberChange;
use quorate_core::rng::Rng;

use self::drills::Drill;
use self::ending::Ending;
use super::call::Request;
use super::clients::MARKER;
use super::counts::Count;
use super::machine::{Machine, Software};
use super::oracles::has_difference;
use super::plan::{Plan, Program, Step, pick, removal};
use super::process::Input;
use super::quorate::Quorate;
use super::world::{Event, World};
use crate::oracles::{Oracle, Verdict, Violation};
use crate::time::{MILLI, Nanos, SECOND};
use crate::trace::Kind;

/// The time between two looks at the cluster.
const POLL: Nanos = 200 * MILLI;
/// The time after the last fault within which a step must finish.
const STEP_TIMEOUT: Nanos = 60 * SECOND;

pub(crate) struct Operator {
    steps: VecDeque<Step>,
    /// The time at which the current step began, once it has.
    since: Option<Nanos>,
    drill: Drill,
    ending: Ending,
    rng: Rng,
    pub(crate) is_done: bool,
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
    pub(crate) fn new(plan: &Plan, rng: Rng) -> Self {
        let steps = plan.steps.iter().cloned().collect();
        Self { steps, since: None, drill: Drill::default(), ending: Ending::default(), rng, is_done: false }
    }
}

impl World {
    /// Continues the current step, and schedules the next look at the cluster.
    pub(super) fn run_operator(&mut self) -> Verdict {
        self.tend_members()?;
        self.resolve_stalemate()?;
        let (now, step) = (self.now(), self.operator.steps.front().cloned());
        let is_new = self.operator.since.is_none();
        if is_new {
            self.note(Kind::Check, NodeId(0), 0, || format!("operator: {step:?}"));
        }
        let since = *self.operator.since.get_or_insert(now);
        if now > since.max(self.faults.over_at) + STEP_TIMEOUT {
            let text = format!("the operator is stuck at {step:?}, with members {:?}", self.members());
            return match self.plan.goes_back && self.oracles.switch.at.is_none() {
                true => Err(Oracle::WayBack.violation(text)),
                false => Err(Oracle::Liveness.violation(text)),
            };
        }
        let progress = match step {
            Some(step) => self.continue_step(step, is_new)?,
            None => self.end_run()?,
        };
        let delay = match progress {
            Progress::After(delay) => delay,
            Progress::Done => {
                self.operator.is_done = self.operator.steps.pop_front().is_none();
                (self.operator.since, self.operator.drill) = (None, Drill::default());
                0
            }
        };
        self.after(delay, Event::Operator);
        Ok(())
    }

    fn continue_step(&mut self, step: Step, is_new: bool) -> Result<Progress, Violation> {
        match step {
            Step::Wait(time) if is_new => return Ok(Progress::After(time)),
            _ if self.operator.drill.is_running() => return self.continue_drill(),
            _ if self.oracles.switch.at.is_some() => {}
            Step::Wait(_) => {}
            Step::Auth(command) => self.send_to_any(|_| true, Request::Auth(command)),
            Step::Propose(change) => self.send_to_any(Machine::runs_etcd, Request::Members(change)),
            Step::Change(change) if self.has_effect(&change) => {}
            Step::Change(change) => {
                self.send_to_any(Machine::runs_etcd, Request::Members(change));
                return Ok(Progress::After(2 * POLL));
            }
            Step::AwaitServing(id) => return Ok(Progress::once(self.is_ready(id))),
            Step::Replace { id, is_graceful } => self.replace(id, is_graceful),
            Step::TimedSwitch(id) => return Ok(self.begin_timed_switch(id)),
            Step::SingleFailure => return Ok(self.begin_single_failure()),
            Step::Maintenance => return Ok(self.begin_maintenance()),
            Step::Flood(id) => return Ok(self.begin_flood(id)),
            Step::Force(id) => return self.force_canary(id),
            Step::StallAppliers(time) => {
                for id in self.running(|_, machine| !machine.runs_etcd()) {
                    self.machine_mut(id).stalled_applier_until = self.now() + time;
                }
                self.faults.over_at = self.faults.over_at.max(self.now() + time);
            }
            Step::DeafenEtcds => {
                let etcds = self.running(|_, machine| machine.runs_etcd());
                self.cut(10 * MILLI, |_, to| etcds.contains(&to));
            }
            Step::KillEtcds(down) => {
                self.running(|_, machine| machine.runs_etcd()).into_iter().for_each(|id| self.kill(id, false, down));
                self.faults.over_at = self.faults.over_at.max(self.now() + down);
            }
            Step::Differ(id) => return Ok(self.make_differ(id)),
            Step::WriteUntranslatable => return Ok(self.write_untranslatable()),
        }
        Ok(Progress::Done)
    }

    /// Starts the members that were added, and removes those that were meant to be refused.
    fn tend_members(&mut self) -> Verdict {
        for id in self.members() {
            if matches!(self.machine(id).software, Software::None) {
                self.start(id)?;
            }
        }
        let stranger = self.oracles.state.members.iter().map(|it| it.id).find(|id| self.ids().all(|own| own != *id));
        if let Some(id) = stranger {
            self.send_to_any(|_| true, Request::Members(removal(id)));
        }
        Ok(())
    }

    /// Returns the members that have a record and a machine.
    fn members(&self) -> Vec<NodeId> {
        self.ids().filter(|id| self.oracles.state.members.get(*id).is_some()).collect()
    }

    fn voters(&self) -> Vec<NodeId> {
        self.ids().filter(|id| self.oracles.state.members.get(*id).is_some_and(|it| !it.is_learner)).collect()
    }

    /// Returns the running member that leads the term of the last committed entry, if it still thinks so.
    pub(super) fn leader(&self) -> Option<NodeId> {
        let (id, _) = self.oracles.log.leader(self.oracles.last_commit.1)?;
        self.machine(id).process()?.leader().filter(|leader| *leader == id)
    }

    /// Returns whether member `id` serves with the program that it is meant to run.
    fn is_ready(&self, id: NodeId) -> bool {
        let machine = self.machine(id);
        machine.process().is_some_and(|it| it.is_serving()) && machine.runs_etcd() == (machine.program == Program::Etcd)
    }

    fn has_effect(&self, change: &MemberChange) -> bool {
        let members = &self.oracles.state.members;
        match change {
            MemberChange::Add { member, .. } => members.get(member.id).is_some(),
            MemberChange::Promote { id, .. } => members.get(*id).is_some_and(|member| !member.is_learner),
            MemberChange::Remove { id, .. } => members.is_removed(*id),
            other => unreachable!("no plan has {other:?}"),
        }
    }

    /// Sends a request to a random voter that serves and is `suitable`, if there is one.
    fn send_to_any(&mut self, suitable: impl Fn(&Machine) -> bool, request: Request) {
        let mut voters = self.voters();
        voters.retain(|id| self.is_ready(*id) && suitable(self.machine(*id)));
        if !voters.is_empty() {
            let to = pick(&mut self.operator.rng, &voters);
            self.call(to, ROOT, request);
        }
    }

    fn replace(&mut self, id: NodeId, is_graceful: bool) {
        self.machine_mut(id).program = Program::Quorate;
        let down = self.operator.rng.below(2 * SECOND);
        match (self.machine(id).runs_etcd(), is_graceful) {
            (true, true) => self.input(id, Input::Stop),
            (true, false) => self.kill(id, false, down),
            (false, _) => {}
        }
    }

    fn make_differ(&mut self, id: NodeId) -> Progress {
        let is_noticed = self.machine(id).quorate().and_then(Quorate::following).is_some_and(has_difference);
        if self.oracles.state.differing.is_none() && self.is_settled() {
            self.oracles.state.differing = Some(id);
        }
        if self.oracles.state.differing.is_some() && !is_noticed {
            self.call_put(id, MARKER);
        }
        self.oracles.counts.add(Count::Differences, u64::from(is_noticed));
        Progress::once(is_noticed)
    }

    fn write_untranslatable(&mut self) -> Progress {
        if self.oracles.log.untranslatable.is_none() && self.is_settled() {
            self.send_to_any(Machine::runs_etcd, Request::V2Put);
        }
        let is_halted =
            |machine: &Machine| machine.quorate().and_then(Quorate::following).is_some_and(|it| it.halted.is_some());
        let is_done =
            self.members().iter().map(|id| self.machine(*id)).all(|it| it.program == Program::Etcd || is_halted(it));
        self.oracles.counts.add(Count::Halts, u64::from(is_done));
        Progress::once(is_done)
    }
}
