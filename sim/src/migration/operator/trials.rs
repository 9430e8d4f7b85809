//! The drills in which a Quorate member could harm a healthy etcd cluster. (Invariants 8 and 10)

use quorate_core::NodeId;

use super::drills::{Drill, FAILOVER_MAX};
use super::{POLL, Progress, STEP_TIMEOUT};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::migration::counts::Count;
use crate::migration::machine::Software;
use crate::migration::scene::Scene;
use crate::oracles::{Oracle, Violation};
use crate::plan::migration::place;

/// The duration of a maintenance. The clients write more entries meanwhile than a short log keeps.
const MAINTENANCE: Nanos = 8 * SECOND;
/// The time for which etcd is stalled, or a forced canary runs.
const TRIAL: Nanos = 3 * SECOND;
/// The most puts that one client may complete while etcd applies nothing. Each etcd may finish one more batch as it stalls.
const UNAPPLIED_PUTS_MAX: usize = 4;
/// The most puts that all voters together may complete while the leader hashes for them and applies nothing.
const PUTS_DURING_HASHES_MAX: usize = 4_000;
/// The number of puts that are sent at once during a hash.
const WAVE: usize = 100;

/// The puts to one Quorate member while the etcd members apply nothing.
#[derive(Debug)]
pub(super) struct Flood {
    to: NodeId,
    /// The time at which the etcd members continue.
    until: Nanos,
    /// The latest puts. No more are sent until all of them have succeeded.
    pending: Vec<u64>,
    /// The number of puts that have succeeded during the member's hash requests to the leader.
    during_hash: usize,
    /// The number of other puts that have succeeded.
    otherwise: usize,
}

impl Scene<'_> {
    pub(super) fn begin_maintenance(&mut self) -> Progress {
        let Some(leader) = self.leader().filter(|_| self.is_settled()) else { return Progress::After(POLL) };
        let voters = self.voters();
        let followers = self.running(|id, member| member.runs_etcd() && id != leader && voters.contains(&id));
        let (&[follower], 3) = (&followers[..], voters.len()) else { return Progress::Done };
        // With an older configuration on its disk, the follower could not win in a cluster of only etcd either.
        if self.now() < self.operator.since.unwrap_or_default() + SECOND {
            return Progress::After(POLL);
        }
        self.kill(follower, false, STEP_TIMEOUT);
        self.operator.drill = Drill::Maintenance(follower);
        Progress::After(MAINTENANCE)
    }

    /// Lets the leader fail, perhaps in a power cut of all members, and starts `follower`.
    pub(super) fn end_maintenance(&mut self, follower: NodeId) -> Result<Progress, Violation> {
        let leader = self.leader().ok_or_else(|| Oracle::Liveness.suspicion("two of three voters have no leader"))?;
        self.kill(leader, true, FAILOVER_MAX + SECOND);
        if self.operator.rng.chance(1, 2) {
            self.ids().for_each(|id| self.kill(id, true, MILLI));
        }
        self.start(follower);
        self.checks.counts.add(Count::Maintenances, 1);
        self.operator.drill = Drill::Failed(leader, self.now());
        Ok(Progress::After(POLL))
    }

    pub(super) fn begin_flood(&mut self, to: NodeId) -> Progress {
        if self.member(to).runs_etcd() || !self.is_settled() {
            return Progress::once(self.member(to).runs_etcd());
        }
        let until = self.now() + TRIAL;
        for id in self.running(|_, member| member.runs_etcd()) {
            self.env.machines[place(id)].applier_stalled_until = until;
        }
        self.faults.over_at = until + SECOND;
        self.operator.drill = Drill::Flooding(Flood { to, until, pending: Vec::new(), during_hash: 0, otherwise: 0 });
        Progress::After(0)
    }

    /// Exemption: a voter outruns an etcd leader that hashes for it, by up to 2,000 writes and one batch.
    pub(super) fn flood(&mut self, mut flood: Flood) -> Result<Progress, Violation> {
        let Flood { until, to, .. } = flood;
        let is_answered = flood.pending.iter().all(|put| self.operator.puts.has_succeeded(*put));
        let share = PUTS_DURING_HASHES_MAX / (self.voters().len().max(3) - 1);
        if is_answered && self.now() >= until {
            self.checks.counts.add(Count::Floods, 1);
            self.checks.counts.add(Count::HashFloods, u64::from(flood.during_hash + WAVE >= share));
            return Ok(Progress::Done);
        }
        if self.now() >= until + SECOND {
            return Err(Oracle::Liveness.suspicion(format!("{to:?} holds a put although etcd has caught up")));
        }
        // A voter may send its share of puts while the leader hashes for it. Waves of puts try to exceed that share.
        let hashing_etcd = self.sites[place(to)].observed.hashing_etcd;
        let is_hashing = hashing_etcd.is_some() && hashing_etcd == self.leader() && self.voters().contains(&to);
        if is_answered {
            let answered = flood.pending.len();
            *(if is_hashing || answered == WAVE { &mut flood.during_hash } else { &mut flood.otherwise }) += answered;
            if flood.otherwise > UNAPPLIED_PUTS_MAX || flood.during_hash > share + UNAPPLIED_PUTS_MAX * WAVE {
                return Err(Oracle::Harm.suspicion(format!("the clients of {to:?} outrun the etcd members")));
            }
            flood.pending = (0..if is_hashing { WAVE } else { 1 }).map(|_| self.call_put(to, "k0")).collect();
        }
        self.operator.drill = Drill::Flooding(flood);
        Ok(Progress::After(if is_hashing { MILLI } else { 20 * MILLI }))
    }

    pub(super) fn force_canary(&mut self, id: NodeId) -> Progress {
        if self.voters().contains(&id) || !self.is_settled() {
            return Progress::once(self.voters().contains(&id));
        }
        self.kill(id, false, STEP_TIMEOUT);
        let now = self.now();
        let machine = &mut self.env.machines[place(id)];
        machine.following.as_mut().expect("the canary has started").is_forced = true;
        // This prolongs the time before the member has applied its own removal of the others.
        machine.applier_stalled_until = now + machine.rng.below(SECOND);
        self.start(id);
        self.operator.drill = Drill::Forced(id);
        Progress::After(TRIAL)
    }

    pub(super) fn stop_forced_canary(&mut self, id: NodeId) -> Result<Progress, Violation> {
        if self.faults.over_at + TRIAL <= self.now()
            && matches!(&self.sites[place(id)].software, Software::Forced(it) if it.follows_etcd())
        {
            return Err(Oracle::Liveness.suspicion(format!("the forced {id:?} still follows etcd")));
        }
        self.kill(id, false, STEP_TIMEOUT);
        self.checks.counts.add(Count::ForcedCanaries, 1);
        Ok(Progress::Done)
    }
}
