//! The end of a run: all members run one program, serve, and have the same state. (Invariant 9)

use quorate_core::auth::ROOT;
use quorate_core::request::RangeRequest;
use quorate_core::{NodeId, Revision};
use quorate_jepsen::history::Op;

use super::{POLL, Progress};
use crate::migration::call::Request;
use crate::migration::clients::all_keys;
use crate::migration::counts::Count;
use crate::migration::plan::Program;
use crate::migration::world::{World, place};
use crate::oracles::Violation;
use crate::time::{Nanos, SECOND};

#[derive(Debug, Default)]
pub(super) struct Ending {
    /// Whether the operator has given up on etcd before a switch.
    pub(super) is_stalemate: bool,
    /// The time at which the clients stopped, and the revision that the cluster had then.
    stopped: Option<(Nanos, Revision)>,
}

impl World {
    pub(super) fn end_run(&mut self) -> Result<Progress, Violation> {
        let is_switched = self.oracles.switch.at.is_some();
        let is_back = self.plan.goes_back && !is_switched && !self.operator.ending.is_stalemate;
        let members = self.members();
        if !is_back
            && let Some(&id) =
                members.iter().find(|id| self.machine(**id).runs_etcd() || self.machine(**id).program == Program::Etcd)
        {
            let is_left_behind = is_switched && self.machine(id).program == Program::Etcd;
            self.oracles.counts.add(Count::LeftBehind, u64::from(is_left_behind));
            self.replace(id, false);
            return Ok(Progress::After(self.operator.rng.below(3 * SECOND)));
        }
        let is_rebuilt = self.oracles.state.differing.is_none_or(|id| !members.contains(&id));
        if !self.is_settled() || !is_rebuilt || !(is_back || is_switched) {
            return Ok(Progress::After(POLL));
        }
        self.clients.is_stopped = true;
        let (stopped, revision) =
            *self.operator.ending.stopped.get_or_insert((self.now(), self.oracles.state.revision()));
        if !self.probe(&members, stopped) {
            return Ok(Progress::After(POLL));
        }
        self.oracles.counts.add(Count::WaysBack, u64::from(is_back));
        for &id in &members {
            let process = self.machines[place(id)].process().expect("the cluster is settled");
            let (view, rows) = process.state();
            self.oracles.state.check_hash(id, revision, (&view, rows))?;
        }
        self.oracles.check_history(&members, revision)?;
        Ok(Progress::Done)
    }

    /// Returns whether each member has served a put and a linearizable read since `since`. Sends the missing ones.
    fn probe(&mut self, members: &[NodeId], since: Nanos) -> bool {
        let mut is_complete = true;
        for &id in members {
            if self.machine(id).runs_etcd() && !self.voters().contains(&id) {
                continue; // An etcd learner serves neither.
            }
            if self.clients.last_puts.get(&id) < Some(&since) {
                self.call_put(id, "k0");
            } else if self.clients.last_reads.get(&id) < Some(&since) {
                self.call(id, ROOT, Request::Op(Op::Range(RangeRequest::new(all_keys()))));
            } else {
                continue;
            }
            is_complete = false;
        }
        is_complete
    }
}
