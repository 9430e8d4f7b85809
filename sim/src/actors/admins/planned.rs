//! The changes of the membership that a scenario asks for. One administrator makes them in their order, and repeats a
//! request until the change has taken effect or the faults end.

use std::collections::VecDeque;

use quorate_core::NodeId;

use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::oracles::Oracles;
use crate::oracles::quorum_budget::may_remove;
use crate::plan::addresses::machine_of_url;
use crate::plan::schedule::{Fault, Standing};
use crate::plan::workload::members::{Admin, Task};

/// The pause between two requests.
pub(super) const PAUSE: Nanos = 100 * MILLI;
/// The time for which the administrator waits for an answer.
pub(super) const TIMEOUT: Nanos = 2 * SECOND;
/// The time from the addition of a member to the start of its process.
pub(super) const START_DELAY: Nanos = 500 * MILLI;

/// A change that has not taken effect yet.
#[derive(Clone, Copy)]
struct Change {
    /// The number of its line among the faults of the run.
    line: usize,
    fault: Fault,
    /// It is known once the earlier changes are over.
    goal: Option<Goal>,
}

/// A change whose member is known.
#[derive(Clone, Copy)]
enum Goal {
    Add { machine: usize, learner: bool },
    Promote(NodeId),
    Remove(NodeId),
}

/// The changes that are due.
#[derive(Default)]
pub(super) struct PlannedChanges {
    waiting: VecDeque<Change>,
    /// The lines of the changes that were impossible, or were unfinished when the faults ended.
    skipped: Vec<usize>,
}

impl PlannedChanges {
    /// Adds a change for the administrator on `link`, who is woken unless it is still busy.
    pub(super) fn add(&mut self, env: &mut Env, now: Nanos, link: usize, line: usize, fault: Fault) {
        if self.waiting.is_empty() {
            wake(env, now, link);
        }
        self.waiting.push_back(Change { line, fault, goal: None });
    }

    /// Whether a change of this line has not taken effect.
    pub(super) fn lacks(&self, line: usize) -> bool {
        self.skipped.contains(&line) || self.waiting.iter().any(|change| change.line == line)
    }

    /// Returns the next request of `admin`, and chooses its member. Returns `None` if no change is left.
    pub(super) fn next(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos, admin: &mut Admin) -> Option<Task> {
        loop {
            let change = self.waiting.front_mut()?;
            change.goal = change.goal.or_else(|| Goal::of(env, oracles, change.fault));
            let Change { line, fault, goal } = *change;
            match goal.map(|goal| goal.request(env, oracles, now, admin)) {
                Some(None) => {}
                Some(Some(task)) if !env.stage.is_final() => {
                    choose_member(env, admin, &task);
                    return Some(task);
                }
                _ => {
                    let reason = if goal.is_some() { "which had not succeeded in time" } else { "which is impossible" };
                    env.note_skipped_fault(now, &format_args!("{fault}, {reason}"));
                    self.skipped.push(line);
                }
            }
            self.waiting.pop_front();
        }
    }
}

impl Goal {
    /// Returns `None` if the present membership does not allow the change.
    fn of(env: &Env, oracles: &Oracles, fault: Fault) -> Option<Self> {
        let record = |machine: usize| env.machines[machine].id.filter(|id| !oracles.membership.is_removed(*id));
        match fault {
            Fault::AddMember { member, standing } if record(member).is_none() => {
                Some(Self::Add { machine: member, learner: standing == Standing::Learner })
            }
            Fault::PromoteMember { member } => record(member).filter(|id| is_learner(oracles, *id)).map(Self::Promote),
            Fault::RemoveMember { member } => record(member).map(Self::Remove),
            _ => None,
        }
    }

    /// Returns the request that comes closer to the goal, or `None` if the goal is reached.
    fn request(self, env: &mut Env, oracles: &Oracles, now: Nanos, admin: &mut Admin) -> Option<Task> {
        match self {
            Self::Add { machine, learner } => {
                let is_there = |url: &String| machine_of_url(url) == Some(machine);
                match oracles.membership.latest().values().find(|it| it.peer_urls.iter().any(is_there)) {
                    None => Some(Task::Add { machine, learner }),
                    Some(added) if env.machines[machine].id == Some(added.id) => None,
                    // The answer was lost, and only the list has the ID with which the machine is set up.
                    Some(_) => Some(Task::List(true)),
                }
            }
            Self::Promote(id) => is_learner(oracles, id).then_some(Task::Promote(id)),
            Self::Remove(id) if oracles.membership.is_removed(id) => {
                admin.removing = None;
                // As the manual advises, the administrator makes sure that the member has exited.
                env.machine_of(id).into_iter().for_each(|machine| env.retire(now, machine, id));
                None
            }
            Self::Remove(id) if admin.removing == Some(id) => Some(Task::Remove(id)),
            Self::Remove(id) if !env.stage.is_final() && is_safe_to_remove(env, oracles, id) => {
                (admin.removing, admin.may_still_remove) = (Some(id), false);
                Some(Task::Remove(id))
            }
            Self::Remove(_) => Some(Task::List(true)),
        }
    }
}

/// Schedules the next step of the administrator on `link`.
pub(super) fn wake(env: &mut Env, at: Nanos, link: usize) {
    env.events.push(at, queue::client(link, 2), Event::ClientStep { link, timer: 0 });
}

fn is_safe_to_remove(env: &Env, oracles: &Oracles, id: NodeId) -> bool {
    oracles.membership.is_bootstrapped() && may_remove(env, &oracles.membership, id)
}

fn is_learner(oracles: &Oracles, id: NodeId) -> bool {
    oracles.membership.latest().get(&id).is_some_and(|record| record.is_learner)
}

/// Chooses a member that follows the leader, as `quoratectl` does, and that is not the one to be removed.
fn choose_member(env: &Env, admin: &mut Admin, task: &Task) {
    let stays = |member: &usize| env.machines[*member].id.map(Task::Remove).as_ref() != Some(task);
    let current = Vec::from_iter(env.members().into_iter().filter(|it| env.is_in_touch(*it)).filter(stays));
    admin.switch_member(&if current.is_empty() { env.members() } else { current });
}
