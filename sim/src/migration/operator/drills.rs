//! Times a single failure and a planned switch in a healthy cluster. (Invariant 8)
//!
//! The bound for a failure holds if the other members run and have followed the same leader since they started. It
//! does not hold for the last etcd if unplanned switches are forbidden.

use quorate_core::NodeId;

use super::trials::Flood;
use super::{POLL, Progress};
use crate::devices::network::Quality;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::migration::counts::Count;
use crate::migration::scene::Scene;
use crate::oracles::{Oracle, Violation};
use crate::plan::draw::one_of;
use crate::plan::migration::{Program, Step, place};

/// The time after a single failure within which another leader must commit: ten election timeouts.
pub(super) const FAILOVER_MAX: Nanos = 10 * SECOND;
/// The longest time that a write to a Quorate member may take during a planned switch.
const PAUSE_MAX: Nanos = SECOND;
/// The time before a leader's failure in which its messages reach only Quorate members.
const LAST_MOMENT: Nanos = 20 * MILLI;

#[derive(Debug, Default)]
pub(super) enum Drill {
    #[default]
    None,
    /// This member fails next.
    Failing(NodeId),
    /// This member has failed at this time.
    Failed(NodeId, Nanos),
    /// The last etcd was told to stop at this time, and these puts were sent since.
    Switching(Nanos, Vec<u64>),
    /// This etcd follower is down for maintenance.
    Maintenance(NodeId),
    /// The etcd members apply nothing, and clients write through a Quorate member.
    Flooding(Flood),
    /// This canary runs alone.
    Forced(NodeId),
}

impl Drill {
    pub(super) fn is_running(&self) -> bool {
        !matches!(self, Self::None)
    }
}

impl Scene<'_> {
    /// Returns whether all members follow one leader, and all but a differing one serve.
    pub(super) fn is_settled(&self) -> bool {
        let follows = |id: NodeId| self.member(id).leader() == self.leader();
        let is_fine = |id: NodeId| follows(id) && (self.is_ready(id) || self.checks.state.differing == Some(id));
        self.leader().is_some() && self.now() >= self.faults.over_at && self.members().into_iter().all(is_fine)
    }

    /// Returns whether all Quorate members have live connections to each other. A restarted member can serve before its peers
    /// have dialled it again, and a request for its vote would then be lost.
    ///
    /// Exemption: a planned switch can pause writes for an election timeout if the members have not reconnected after a
    /// power cut. The operator waits for that.
    fn have_quorates_dialled(&self) -> bool {
        let quorates = self.running(|_, member| !member.runs_etcd());
        let has_dialled = |from: &NodeId| quorates.iter().all(|to| self.env.has_dialled(place(*from), place(*to)));
        quorates.iter().all(has_dialled) && !self.env.transports.has_half_open_connection()
    }

    pub(super) fn begin_single_failure(&mut self) -> Progress {
        let Some(leader) = self.leader().filter(|_| self.is_settled()) else { return Progress::After(POLL) };
        let voters = self.voters();
        let victim = if self.operator.rng.chance(3, 4) { leader } else { one_of(&mut self.operator.rng, &voters) };
        let has_other_etcd = voters.iter().any(|id| *id != victim && self.member(*id).program == Program::Etcd);
        // Without another etcd, the failure would end the plan by a switch. `Step::KillEtcds` covers that more often.
        if !has_other_etcd && (self.plan.forbids_unplanned_switch || self.operator.rng.chance(3, 4)) {
            return Progress::Done;
        }
        self.cut_from_etcds(Some(victim), LAST_MOMENT);
        self.call_put(victim, "k0");
        self.operator.drill = Drill::Failing(victim);
        Progress::After(LAST_MOMENT)
    }

    pub(super) fn begin_timed_switch(&mut self, last_etcd: NodeId) -> Progress {
        if !self.is_settled() || !self.have_quorates_dialled() {
            return Progress::After(POLL);
        }
        self.replace(last_etcd, true);
        self.operator.drill = Drill::Switching(self.now(), Vec::new());
        Progress::After(0)
    }

    pub(super) fn continue_drill(&mut self) -> Result<Progress, Violation> {
        match std::mem::take(&mut self.operator.drill) {
            Drill::Failing(victim) => Ok(self.fail(victim)),
            Drill::Failed(victim, at) => self.await_leader(victim, at),
            Drill::Switching(at, puts) => self.time_switch(at, puts),
            Drill::Maintenance(follower) => self.end_maintenance(follower),
            Drill::Flooding(flood) => self.flood(flood),
            Drill::Forced(id) => self.stop_forced_canary(id),
            Drill::None => unreachable!("the caller has checked that a drill runs"),
        }
    }

    fn fail(&mut self, victim: NodeId) -> Progress {
        self.note(|| format!("lets {victim:?} fail"));
        let down = FAILOVER_MAX + SECOND;
        match self.operator.rng.below(3) {
            0 => self.ids().for_each(|other| {
                self.env.network.cut(place(victim), place(other));
                self.env.network.cut(place(other), place(victim));
            }),
            kind => self.kill(victim, kind == 1, down),
        }
        self.operator.drill = Drill::Failed(victim, self.now());
        Progress::After(POLL)
    }

    fn await_leader(&mut self, victim: NodeId, failed: Nanos) -> Result<Progress, Violation> {
        if self.leader().is_some_and(|leader| leader != victim) && self.checks.last_commit.0 > failed {
            self.checks.counts.add(Count::SingleFailures, 1);
            self.env.network.reset(Quality::HEALTHY);
            self.start(victim);
            // The next step waits until the victim has caught up.
            self.operator.steps.insert(1, Step::AwaitServing(victim));
            return Ok(Progress::Done);
        }
        if self.now() > failed + FAILOVER_MAX {
            let text = format!("there is no leader ten election timeouts after the failure of {victim:?}");
            return Err(Oracle::Liveness.suspicion(text));
        }
        // The clients may be silent, and a leader that stays in office commits nothing by itself.
        if let Some(leader) = self.leader().filter(|leader| *leader != victim) {
            self.call_put(leader, "k0");
        }
        self.operator.drill = Drill::Failed(victim, failed);
        Ok(Progress::After(POLL))
    }

    /// Sends puts to Quorate members in the first milliseconds of the switch, and later checks that all have succeeded.
    fn time_switch(&mut self, began: Nanos, mut puts: Vec<u64>) -> Result<Progress, Violation> {
        if self.now() >= began + PAUSE_MAX {
            if self.checks.switch.at.is_none() || !puts.iter().all(|put| self.operator.puts.has_succeeded(*put)) {
                return Err(Oracle::Liveness.suspicion("a planned switch pauses writes for more than a second"));
            }
            self.checks.counts.add(Count::TimedSwitches, 1);
            return Ok(Progress::Done);
        }
        let quorates = self.running(|id, member| !member.runs_etcd() && self.is_ready(id));
        let to = one_of(&mut self.operator.rng, &quorates);
        puts.push(self.call_put(to, "k0"));
        let delay = if puts.len() < 6 { self.operator.rng.below(MILLI) } else { began + PAUSE_MAX - self.now() };
        self.operator.drill = Drill::Switching(began, puts);
        Ok(Progress::After(delay))
    }
}
