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
    /// The number of faults at the latest check.
    faults: u64,
    /// The number of stragglers at the latest check. One may come and go between two checks.
    stragglers: u64,
    /// Since when these machines, with this sum of their epochs, have been able to elect the missing leader.
    leaderless: Option<(Vec<usize>, u64, Nanos)>,
    /// The time for a member to react, and to work off a backlog as long as the whole log.
    allowance: Nanos,
}

impl Promises {
    /// Updates which members are served, and checks the promises that have a deadline.
    pub(crate) fn check(&mut self, env: &mut Env, membership: &Membership, now: Nanos) -> Verdict {
        let applies = env.stage.clients_are_active() && !env.setup.is_migration();
        let is_member = |member: usize| env.machines[member].id.is_some_and(|id| !membership.is_removed(id));
        let well =
            Vec::from_iter((0..env.machines.len()).filter(|it| applies && is_member(*it) && is_well(env, now, *it)));
        let is_continuous = std::mem::replace(&mut self.stragglers, env.totals.stragglers) == env.totals.stragglers;
        let earlier = std::mem::take(&mut self.served);
        let is_same_reign = self.is_reigning(env);
        self.reign_since = if is_same_reign { self.reign_since } else { now };
        self.check_election(env, membership, now, &well)?;
        self.faults = env.harmful_faults();
        let Some((leader, raft)) = env.leader().and_then(|it| Some((it, env.raft_of(it)?))) else { return Ok(()) };
        let (status, near) =
            (raft.status(), Vec::from_iter(well.into_iter().filter(|it| are_linked(env, now, leader, *it))));
        self.reign = (status.term, status.config.clone());
        if !is_same_reign || !near.contains(&leader) || !is_quorum(env, &status.config, &near) {
            return Ok(());
        }
        let (latencies, network) = (env.setup.latencies, env.setup.network);
        let delay = network.delay_min.max(env.network.madsim_delay.unwrap_or(0)) + network.delay_tail;
        let step = latencies.turn + latencies.sync + 2 * latencies.apply + 2 * delay;
        self.allowance = reaction_time(env) + 4 * latencies.restore + status.last.0 * step;
        for member in near {
            let (epoch, goal) = (env.machines[member].epoch, (status.last, now));
            let served = earlier.get(&member).copied().filter(|it| is_continuous && it.epoch == epoch);
            let served = served.unwrap_or(Served { epoch, since: now, goal, refusals: None });
            self.served.insert(member, self.check_member(env, now, member, served, goal)?);
        }
        let is_due = self.served.values().any(|it| now > it.since + self.allowance);
        let has_fault = env.members().iter().any(|member| !self.served.contains_key(member));
        env.situations.note_if(is_due && has_fault && !env.is_healed, Situation::PromiseDuringFault);
        Ok(())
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
                && now > call.arrived + self.allowance
        };
        let broken = if !has_caught_up && now > served.goal.1 + self.allowance {
            format!("has not applied entry {}, which its leader had at {} ms", served.goal.0, served.goal.1 / MILLI)
        } else if !process.gate().is_healthy() && now > served.since + self.allowance + reaction_time(env) {
            format!("accepts no clients: {:?}", process.gate())
        } else if let Some((count, _)) = served.refusals.filter(|it| it.0 > REFUSALS_MAX && now > it.1 + self.allowance)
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
            group.extend(group.iter().all(|other| are_linked(env, now, member, *other)).then_some(member));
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
        let is_excused = is_led || !can_elect || self.faults != env.harmful_faults();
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
        let is_current = error.is_some() && self.faults == env.harmful_faults() && self.is_reigning(env);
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
        let is_late = |it: &Served| {
            now > (since.max(it.since) + self.allowance).max(it.since + LOST_WRITE_TIME_MAX)
                && is_promised(env, Rpc::Txn)
        };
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

fn is_well(env: &Env, now: Nanos, member: usize) -> bool {
    let it = &env.machines[member];
    let Some(process) = it.process.as_ref().filter(|_| !it.paused && it.connections.stop.is_none()) else {
        return false;
    };
    // Work that began during a slowdown can outlast it.
    let busy_until = it.next_sync.max(it.next_apply.filter(|_| process.can_apply() && !process.only_compacts()));
    (it.sync_slowdown, it.apply_slowdown, it.sync_delay, it.apply_delay) == (1, 1, 0, 0)
        && busy_until < Some(now + 200 * MILLI)
        && (env.is_healed || now >= it.syncs_stalled_until.max(it.disk_full_until))
        && it.index_bytes_max.is_none_or(|limit| limit == u64::MAX)
        && !it.damage.is_unreliable()
        && process.status().recovery_state != RecoveryState::Bootstrapping
        && Room::of(process.published().rows.disk_usage(), 0) == Room::Ample
}

fn are_linked(env: &Env, now: Nanos, one: usize, other: usize) -> bool {
    one == other || (env.network.is_good(now, one, other) && env.network.is_good(now, other, one))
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
