//! The switch is final, and happens only when and how the rules allow it. (Invariant 4, and rules 3 and 4)

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::command::Command;
use quorate_core::replica::Replica;
use quorate_core::request::MemberChange;
use quorate_core::store::Members;
use quorate_core::{LogIndex, NodeId, Term};
use quorate_etcd::etcd_dir::RawEntry;

use super::log::Log;
use crate::devices::time::Nanos;
use crate::migration::counts::{Count, Counts};
use crate::migration::etcd::request::{self, Content};
use crate::oracles::{Oracle, Verdict};
use crate::plan::migration::removal;

#[derive(Default)]
pub(crate) struct Switch {
    /// The time at which the first entry of a Quorate leader was found to be committed.
    pub(crate) at: Option<Nanos>,
    pub(crate) is_unplanned_forbidden: bool,
    /// The members that have started Quorate.
    pub(crate) quorates: BTreeSet<NodeId>,
    /// The last term in which each etcd has told a Quorate member to take over.
    handovers: BTreeMap<NodeId, Term>,
    /// etcd's voters after each entry that has changed the member records.
    voters: BTreeMap<LogIndex, BTreeSet<NodeId>>,
    /// For each Quorate leader whose log ended in an entry of etcd: how its first entry is counted if it commits, and
    /// whether it had not applied a change of members.
    elections: BTreeMap<Term, (Count, bool)>,
}

impl Switch {
    pub(super) fn members_changed(&mut self, index: LogIndex, members: &Members) {
        self.voters.insert(index, members.iter().filter(|it| !it.is_learner).map(|it| it.id).collect());
    }

    pub(super) fn handed_over(&mut self, etcd: NodeId, to: NodeId, term: Term) {
        if self.quorates.contains(&to) {
            self.handovers.insert(etcd, term);
        }
    }

    /// Checks a read that an etcd leader confirms. It has reached that leader at the time `arrived`.
    pub(crate) fn check_etcd_read(&self, id: NodeId, arrived: Nanos) -> Verdict {
        if self.at.is_some_and(|at| at < arrived) {
            return Err(Oracle::Switch.violation(format!("etcd {id} confirms a read that began after the switch")));
        }
        Ok(())
    }

    /// Checks a newly elected Quorate leader, if its log had only entries of etcd.
    pub(super) fn check_leader(&mut self, id: NodeId, replica: &Replica, log: &Log) -> Verdict {
        let (raft, term) = (replica.raft(), replica.raft().status().term);
        let (last, last_term) =
            raft.last_possible_match(raft.status().last, Term(term.0 - 1)).expect("nothing is compacted yet");
        if log.is_of_quorate(last_term) {
            return Ok(());
        }
        let voters: BTreeSet<NodeId> = raft.status().config.voters.keys().copied().collect();
        let has =
            |index: LogIndex| log.in_log_of(last_term.0, index.0).map(|it| Term(it.term)) == log.committed_term(index);
        if let Some((index, etcds)) = self.voters.range(..=last).rfind(|(index, _)| has(**index))
            && etcds.symmetric_difference(&voters).count() > 1
        {
            let text = format!("{voters:?} elect {id:?}, but etcd's voters are {etcds:?} since entry {index}");
            return Err(Oracle::Membership.violation(text));
        }
        let unapplied = (replica.applied_index().0 + 1..=last.0).filter_map(|index| log.in_log_of(last_term.0, index));
        let changes: Vec<MemberChange> = unapplied.filter_map(member_change).collect();
        // The switch commits a removal that is in the log, so that etcd does not remain.
        let etcds: Vec<&NodeId> =
            voters.difference(&self.quorates).filter(|id| !changes.contains(&removal(**id))).collect();
        let was_handed_over = |etcd| self.handovers.get(etcd).is_some_and(|term| *term >= last_term);
        let kind = match etcds[..] {
            [] => Count::SwitchesWithoutEtcd,
            [etcd] if was_handed_over(etcd) => Count::PlannedSwitches,
            _ if self.is_unplanned_forbidden => {
                let text = format!("{id:?} is elected while {etcds:?} run etcd, although that is forbidden");
                return Err(Oracle::Switch.violation(text));
            }
            _ => Count::UnplannedSwitches,
        };
        self.elections.insert(term, (kind, !changes.is_empty()));
        Ok(())
    }

    /// Notes that the first entry of the Quorate leader of `term` is the switch.
    pub(super) fn committed(&mut self, now: Nanos, term: Term, counts: &mut Counts) {
        let (kind, has_change_in_flight) = self.elections[&term];
        self.at = Some(now);
        counts.add(kind, 1);
        counts.add(Count::ChangesInFlight, u64::from(has_change_in_flight));
    }
}

fn member_change(entry: &RawEntry) -> Option<MemberChange> {
    match request::decode(entry)? {
        Content::Command(_, Command::Members(change), _) => Some(change),
        _ => None,
    }
}
