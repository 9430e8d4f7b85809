//! `promises`: the manual's promises of availability hold while faults last.
//!
//! A member is *well* if its process runs at full speed on an intact state and an ample disk. It is *served* if it has good
//! links with a leader that is well, and that leader has good links with a quorum that is well. This depends only on the
//! simulated machines and on who leads, so a member cannot excuse itself. Whatever is wrong with the other members:
//!
//! - A majority that is well and has good links elects a leader, and keeps it.
//! - A served member applies all entries that its leader had, so writes commit, and a returning member catches up.
//! - A served member accepts clients, and answers each call on keys or leases. It refuses no write for lack of space.
//! - A `Lock` or `Campaign` call on a served member returns once its key is the first in the queue.

use std::collections::BTreeMap;

use quorate_core::entry::{Configuration, RecoveryState};
use quorate_core::error::Error;
use quorate_core::rows::Rows;
use quorate_core::{LogIndex, Term};
use quorate_member::rpc::Rpc;
use quorate_member::status::{Code, Status};

use super::catch_up::CatchUps;
use super::disk_space::Room;
use super::membership::Membership;
use super::{Oracle, Verdict, Violation};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::Env;
use crate::env::connections::InFlight;
use crate::env::situations::Situation;

/// A majority elects a leader within this many election timeouts, which allow for split votes and for slow candidates.
const ELECTION_TIMEOUTS_MAX: u64 = 20;
/// A leader counts as elected once it has led for this many election timeouts.
const REIGN_TIMEOUTS_MIN: u64 = 3;
/// A write that an earlier fault has lost times out within this time.
const LOST_WRITE_TIME_MAX: Nanos = 10 * SECOND;
/// A member may refuse this many puts in a row, however far apart they are, because each may have met a burst.
const REFUSALS_MAX: u32 = 5;

/// A period in which one process has been served by one leader and one set of voters.
#[derive(Clone, Copy, Debug)]
struct Served {
    epoch: u64,
    since: Nanos,
    /// The latest step of a catch-up for which the member may have to wait. The allowance counts from then.
    stepped_at: Nanos,
    /// The last index that the leader had at this time.
    goal: (LogIndex, Nanos),
    /// The number of puts that the member has refused in a row, and the arrival of the first.
    refusals: Option<(u32, Nanos)>,
}

#[derive(Debug, Default)]
pub(crate) struct Promises {
    served: BTreeMap<usize, Served>,
    /// The term and the voters of the leader.
    reign: (Term, Configuration),
    reign_since: Nanos,
    /// The time of the latest check.
    checked_at: Nanos,
    /// Since when these machines, with this sum of their epochs, have been able to elect the missing leader.
    leaderless: Option<(Vec<usize>, u64, Nanos)>,
    /// The time for a member to react, and to load a few snapshots.
    allowance: Nanos,
    /// Whether the leader's backlog was full after its latest turn.
    is_backlog_full: bool,
    /// The latest turn in which the leader may have dropped a forwarded write for that reason.
    overloaded_at: Nanos,
}

impl Promises {
    /// Records whether the leader has room for a large write after a turn.
    pub(crate) fn observe_backlog(&mut self, now: Nanos, is_full: bool) {
        if is_full || self.is_backlog_full {
            self.overloaded_at = now;
        }
        self.is_backlog_full = is_full;
    }

    /// Whether an overloaded leader may have dropped a call that arrived at `member` at this time, so that it times out.
    fn may_be_dropped(&self, env: &Env, member: usize, (rpc, arrived): (Rpc, Nanos)) -> bool {
        matches!(rpc, Rpc::Put | Rpc::DeleteRange | Rpc::Txn)
            && arrived <= self.overloaded_at
            && env.leader() != Some(member)
    }

    /// Updates which members are served, and checks the promises that have a deadline.
    pub(crate) fn check(
        &mut self,
        env: &mut Env,
        membership: &Membership,
        catch_ups: &CatchUps,
        now: Nanos,
    ) -> Verdict {
        let applies = env.stage.clients_are_active() && !env.setup.is_migration();
        let is_member = |member: usize| env.machines[member].id.is_some_and(|id| !membership.is_removed(id));
        let since = self.checked_at;
        let is_well = |member: usize| env.is_well(since, member) && is_equipped(env, now, member);
        let well = Vec::from_iter((0..env.machines.len()).filter(|it| applies && is_member(*it) && is_well(*it)));
        let earlier = std::mem::take(&mut self.served);
        let is_same_reign = self.is_reigning(env);
        self.reign_since = if is_same_reign { self.reign_since } else { now };
        self.check_election(env, membership, now, &well)?;
        self.checked_at = now;
        let Some((leader, raft)) = env.leader().and_then(|it| Some((it, env.raft_of(it)?))) else { return Ok(()) };
        let (status, near) =
            (raft.status(), Vec::from_iter(well.into_iter().filter(|it| env.are_linked(since, leader, *it))));
        self.reign = (status.term, status.config.clone());
        if !is_same_reign || !near.contains(&leader) || !is_quorum(env, &status.config, &near) {
            return Ok(());
        }
        self.allowance = reaction_time(env) + 4 * env.setup.latencies.restore;
        let continued =
            |member: usize| earlier.get(&member).copied().filter(|it| it.epoch == env.machines[member].epoch);
        // A majority begins anew if it now depends on a member that has only just recovered.
        let quorum_since =
            quorum_time(env, &status.config, &near, |member| continued(member).map_or(now, |it| it.since));
        // A member waits for its own backlog, for that of the leader, and for that of the fastest quorum.
        let quorum_stepped_at = quorum_time(env, &status.config, &near, |member| catch_ups.latest_step_of(&[member]));
        for member in near {
            let (epoch, goal) = (env.machines[member].epoch, (status.last, now));
            let stepped_at = quorum_stepped_at.max(catch_ups.latest_step_of(&[leader, member]));
            let served = continued(member).unwrap_or(Served { epoch, since: now, stepped_at, goal, refusals: None });
            // While clients pause, no put shows that the refusals have ended.
            let refusals = served.refusals.filter(|_| !env.stage.is_quiet());
            let served = Served { since: served.since.max(quorum_since), stepped_at, refusals, ..served };
            self.served.insert(member, self.check_member(env, now, member, served, goal)?);
        }
        let is_due = self.served.values().any(|it| now > self.due(it, it.since));
        let has_fault = env.members().iter().any(|member| !self.served.contains_key(member));
        env.situations.note_if(is_due && has_fault && !env.is_healed, Situation::PromiseDuringFault);
        Ok(())
    }

    /// Returns the deadline for work that began at this time.
    fn due(&self, served: &Served, began: Nanos) -> Nanos {
        began.max(served.since).max(served.stepped_at) + self.allowance
    }

    fn is_reigning(&self, env: &Env) -> bool {
        let ((term, config), status) = (&self.reign, env.leader().and_then(|it| env.raft_of(it)).map(|it| it.status()));
        status.is_some_and(|it| {
            (it.term, &it.config.voters, &it.config.outgoing) == (*term, &config.voters, &config.outgoing)
        })
    }

    fn check_member(
        &self,
        env: &Env,
        now: Nanos,
        member: usize,
        served: Served,
        goal: (LogIndex, Nanos),
    ) -> Result<Served, Violation> {
        let machine = &env.machines[member];
        let process = machine.process.as_ref().expect("a member that is well runs");
        let has_caught_up = process.published().applied >= served.goal.0;
        let is_late = |call: &&InFlight| {
            is_promised(env, call.rpc)
                && call.arrived > served.since + reaction_time(env)
                && now > self.due(&served, call.arrived)
                && !self.may_be_dropped(env, member, (call.rpc, call.arrived))
        };
        let broken = if !has_caught_up && now > self.due(&served, served.goal.1) {
            format!("has not applied entry {}, which its leader had at {} ms", served.goal.0, served.goal.1 / MILLI)
        } else if !process.gate().is_healthy() && now > self.due(&served, served.since) + reaction_time(env) {
            format!("accepts no clients: {:?}", process.gate())
        } else if let Some((count, _)) =
            served.refusals.filter(|it| it.0 > REFUSALS_MAX && now > self.due(&served, it.1))
        {
            format!("has refused the last {count} puts")
        } else if let Some(call) = machine.connections.in_flight.values().find(is_late) {
            format!("has not answered the {:?} that arrived at {} ms", call.rpc, call.arrived / MILLI)
        } else {
            return Ok(if has_caught_up { Served { goal, ..served } } else { served });
        };
        Err(violation(member, served, &broken))
    }

    fn check_election(&mut self, env: &Env, membership: &Membership, now: Nanos, well: &[usize]) -> Verdict {
        let mut group = Vec::new();
        for &member in well {
            group.extend(group.iter().all(|other| env.are_linked(self.checked_at, member, *other)).then_some(member));
        }
        let own_configs = group.iter().filter_map(|it| env.raft_of(*it)).map(|raft| &raft.status().config);
        let can_elect =
            !group.is_empty() && membership.active_configs().chain(own_configs).all(|it| is_quorum(env, it, &group));
        let epochs = group.iter().map(|member| env.machines[*member].epoch).sum();
        // A paused or isolated process may still believe that it leads.
        let is_heard = |leader: usize| {
            !env.machines[leader].paused && group.iter().any(|it| *it == leader || env.network.is_open(leader, *it))
        };
        let is_led = env.leader().is_some_and(is_heard)
            && now > self.reign_since + REIGN_TIMEOUTS_MIN * env.setup.knobs.election;
        let is_excused = is_led || !can_elect || env.disturbances.has_fault_since(self.checked_at);
        self.leaderless.take_if(|earlier| is_excused || (&earlier.0, earlier.1) != (&group, epochs));
        let (group, _, since) = self.leaderless.get_or_insert((group, epochs, now));
        if now > *since + ELECTION_TIMEOUTS_MAX * env.setup.knobs.election {
            let text = format!("the healthy majority {group:?} has had no lasting leader since {} ms", *since / MILLI);
            return Err(Oracle::Promises.violation(text));
        }
        Ok(())
    }

    /// Checks the answer of `member` to a call that arrived at this time. `error` is `None` if the call has succeeded.
    pub(crate) fn check_answer(
        &mut self,
        env: &Env,
        member: usize,
        (rpc, arrived): (Rpc, Nanos),
        error: Option<&Status>,
    ) -> Verdict {
        let is_current = error.is_some() && !env.disturbances.has_fault_since(self.checked_at) && self.is_reigning(env);
        let (Some(served), Some(process)) = (self.served.get_mut(&member), &env.machines[member].process) else {
            return Ok(());
        };
        let error = error.filter(|_| is_current && arrived > served.since + reaction_time(env));
        if rpc == Rpc::Put && is_promised(env, rpc) {
            let is_refused =
                error.is_some_and(|it| it.code == Code::Unavailable || *it == Error::TooManyRequests.into());
            served.refusals = is_refused.then(|| served.refusals.map_or((1, arrived), |it| (it.0 + 1, it.1)));
        }
        let Some(error) = error else { return Ok(()) };
        // The `audit` oracle checks the refusals that a quota or an alarm can explain.
        let view = &process.published().view;
        let has_quota =
            env.setup.policies.quota_bytes.is_some_and(|quota| quota < 8 * view.logical_bytes() + (8 << 20));
        if *error == Error::NoSpace.into() && !has_quota && view.alarms().next().is_none() {
            return Err(violation(member, *served, "refuses a write for lack of space"));
        }
        Ok(())
    }

    /// Checks a call on `member` that has been entitled to its lock since this time.
    pub(crate) fn check_waiter(&self, env: &Env, now: Nanos, member: usize, since: Nanos) -> Verdict {
        let is_late =
            |it: &Served| now > self.due(it, since).max(it.since + LOST_WRITE_TIME_MAX) && is_promised(env, Rpc::Txn);
        self.served
            .get(&member)
            .copied()
            .filter(is_late)
            .map_or(Ok(()), |it| Err(violation(member, it, "keeps the first in a queue waiting")))
    }
}

fn violation(member: usize, served: Served, broken: &str) -> Violation {
    let since = served.since / MILLI;
    Oracle::Promises
        .violation(format!("member {member} has been part of a healthy majority since {since} ms, but {broken}"))
}

/// Returns the time within which the effects of an earlier fault end.
fn reaction_time(env: &Env) -> Nanos {
    2 * SECOND + 4 * env.setup.knobs.election
}

/// Whether a call has a deadline. With a tiny memory budget, it may wait for clients that do not read their replies.
fn is_promised(env: &Env, rpc: Rpc) -> bool {
    use Rpc::{DeleteRange, LeaseGrant, LeaseKeepAlive, LeaseRevoke, LeaseTimeToLive, Put, Range, Txn};
    matches!(rpc, Put | Range | DeleteRange | Txn | LeaseGrant | LeaseRevoke | LeaseKeepAlive | LeaseTimeToLive)
        && env.setup.budget().is_none()
}

/// Whether the member has an intact state, and an ample disk.
fn is_equipped(env: &Env, now: Nanos, member: usize) -> bool {
    let machine = &env.machines[member];
    let Some(process) = &machine.process else { return false };
    (env.is_healed || now >= machine.disk_full_until)
        && !machine.damage.is_unreliable()
        && process.status().recovery_state != RecoveryState::Bootstrapping
        && Room::of(process.published().rows.disk_usage(), 0) == Room::Ample
}

/// Returns the earliest time that is not before `time_of` any machine in some quorum. `machines` must contain a quorum.
fn quorum_time(env: &Env, config: &Configuration, machines: &[usize], time_of: impl Fn(usize) -> Nanos) -> Nanos {
    let mut sorted = machines.to_vec();
    sorted.sort_by_key(|machine| time_of(*machine));
    let last = (0..sorted.len()).find(|last| is_quorum(env, config, &sorted[..=*last]));
    time_of(sorted[last.expect("the machines contain a quorum")])
}

/// Whether the votes of the processes on these machines decide in `config`.
fn is_quorum(env: &Env, config: &Configuration, machines: &[usize]) -> bool {
    let identities = machines.iter().filter_map(|it| env.raft_of(*it)).map(|raft| raft.identity());
    let counted = identities.filter(|it| it.recovery_state == RecoveryState::Normal);
    [&config.voters, &config.outgoing].iter().all(|voters| {
        voters.is_empty()
            || 2 * counted.clone().filter(|it| voters.get(&it.member) == Some(&it.incarnation)).count() > voters.len()
    })
}
