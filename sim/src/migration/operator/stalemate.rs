//! Accepts a cluster without a leader only if it has a documented cause, and if a member reports that.
//!
//! Exemption: in a migration, several faults can leave a running majority without a leader.

use quorate_core::{NodeId, Term};
use quorate_etcd::adapter::Stalemate;

use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::migration::counts::Count;
use crate::migration::machine::Member;
use crate::migration::scene::Scene;
use crate::oracles::{Oracle, Verdict};
use crate::plan::migration::place;

/// The time without faults and without a commit after which the operator stops waiting for etcd.
const STALEMATE_AFTER: Nanos = 20 * SECOND;

impl Scene<'_> {
    /// Handles the one situation in which neither program may be able to lead: a Quorate voter is ahead of every etcd
    /// voter and cannot pass its entries on, and Quorate has no majority or must not campaign. The operator then
    /// allows the switch and completes the migration.
    pub(super) fn resolve_stalemate(&mut self) -> Verdict {
        let is_stuck = self.now() > self.checks.last_commit.0.max(self.faults.over_at) + STALEMATE_AFTER;
        if !is_stuck || self.checks.switch.at.is_some() || self.operator.is_stalemate {
            return Ok(());
        }
        let voters = self.voters();
        if voters.iter().any(|id| self.member(*id).process().is_none()) {
            return Ok(()); // The operator is replacing that member.
        }
        let longest = |runs_etcd| {
            let members = voters.iter().map(|id| self.member(*id)).filter(|it| it.runs_etcd() == runs_etcd);
            members.filter_map(Member::log_position).max()
        };
        let quorates = voters.iter().filter(|id| self.member(**id).quorate.is_some()).count();
        let may_switch = 2 * quorates > voters.len() && !self.plan.forbids_unplanned_switch;
        if may_switch || longest(true).is_none_or(|etcd| Some(etcd) >= longest(false)) {
            return Err(Oracle::Liveness.suspicion(format!("the voters {voters:?} are healthy, but commit nothing")));
        }
        self.check_stalemate(&voters)?;
        self.note(|| "stalemate".into());
        self.checks.counts.add(Count::Stalemates, 1);
        (self.operator.is_stalemate, self.operator.since) = (true, None);
        self.operator.steps.clear();
        (self.plan.forbids_unplanned_switch, self.checks.switch.is_unplanned_forbidden) = (false, false);
        self.running(|_, member| !member.runs_etcd()).into_iter().for_each(|id| self.kill(id, false, MILLI));
        Ok(())
    }

    /// Checks that no Quorate voter can send its entries to the etcd voter with the longest log, and that one reports it.
    fn check_stalemate(&self, voters: &[NodeId]) -> Verdict {
        let etcds = voters.iter().filter_map(|id| self.member(*id).etcd);
        let etcd = etcds.max_by_key(|etcd| etcd.log_position()).expect("an etcd voter runs");
        let (theirs, their_term) = (etcd.log_position(), etcd.term());
        let mut is_reported = false;
        for id in voters {
            let (Some(quorate), site) = (self.member(*id).quorate, &self.sites[place(*id)]) else { continue };
            let ours @ (last_term, _) = quorate.log_position();
            // The member may have missed the last messages of the leader, which would have ended its suspicion.
            let has_heard_new_log =
                site.observed.new_log_heard.is_some_and(|at| at + SECOND > self.checks.last_commit.0);
            let has_cause = their_term > last_term
                || theirs.0 == 1
                || (has_heard_new_log && matches!(quorate.stalemate(), Some(Stalemate::NewLog(_))))
                || !etcd.asks_for_vote(*id)
                || theirs < site.originals_after
                || self.checks.log.is_of_quorate(Term(last_term));
            if ours > theirs && !has_cause {
                return Err(Oracle::Liveness.suspicion(format!("{id:?} does not pass its entries on to etcd")));
            }
            is_reported |= site.observed.stalemate_reported > Some(self.checks.last_commit.0);
        }
        if is_reported { Ok(()) } else { Err(Oracle::Liveness.suspicion("no member reports the stalemate")) }
    }
}
