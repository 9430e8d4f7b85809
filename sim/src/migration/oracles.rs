//! Checks the invariants of a migration (`docs/internals/migration.md`). This file passes each event to the checks that
//! need it, and checks what the adapter reports. The operator checks invariants 8 and 9, which are about progress.
//!
//! - Invariant 1 (`leader`, `votes`, `completeness`): A term has one leader, and a member one vote in it, across
//!   protocols and conversions.
//! - Invariant 2 (`committed`, `translation`): Committed entries never change, and Quorate applies the translation of
//!   etcd's entry.
//! - Invariants 3 and 4 (`switch`): No entry of etcd follows one of Quorate. After the switch, no etcd commits or
//!   confirms a new read.
//! - Invariant 5 (`switch`, `relay`): No 410 precedes the switch. An append that is passed on is part of the log of its
//!   term's leader.
//! - Invariant 6 (`state`): Revision, leases, members and auth revision are equal at each index, and HashKV at every
//!   32nd.
//! - Invariant 7 (`history`, `watch`, `lease`): Histories are linearizable, no write is forwarded or applied twice,
//!   watches have no gaps, and no lease ends early.
//! - Invariant 8 (`liveness`): A leader commits within ten election timeouts of a single failure. A planned switch
//!   delays no put by a second.
//! - Invariant 9 (`way-back`): Going back ends with etcd alone, and each member serves the complete history.
//! - Invariant 10 (`harm`): No client outruns a stalled etcd, except by a voter's share of 4,000 writes during its
//!   hash. Hashes take at most 0.1% of its time, and a forced member neither deposes nor stops it.

mod log;
mod state;
mod switch;

use std::collections::BTreeSet;

use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Proposal, Provenance};
use quorate_core::raft::{self, Role};
use quorate_core::replica::Replica;
use quorate_core::store::io::Applied;
use quorate_core::{BootId, LogIndex, NodeId, Term};
use quorate_etcd::adapter::{self, Status};
use quorate_etcd::etcd_dir::{RawEntry, Rules, translate};
use quorate_etcd::peer::{Kind, Message};
use quorate_member::lifecycle::Gate;

use super::counts::{Count, Counts};
use super::etcd;
use crate::devices::time::Nanos;
use crate::oracles::{Oracle, Verdict, Violation};
use crate::plan::migration::{Plan, Program, TTL_MIN};

/// The key whose value is wrong on a member whose state is made to differ. It sorts before the keys of clients.
pub(super) const MARKER: &str = "!marker";

/// Everything that the checks know about a run.
pub(crate) struct Checks {
    pub(crate) log: log::Log,
    pub(crate) switch: switch::Switch,
    pub(crate) state: state::State,
    pub(crate) counts: Counts,
    /// The time at which a member last applied a new entry, and the term of that entry.
    pub(crate) last_commit: (Nanos, Term),
    rules: Rules,
    /// The boot ID and the sequence number of each proposal that a Quorate member has sent to etcd.
    forwarded: BTreeSet<(BootId, u64)>,
}

impl Checks {
    pub(crate) fn new(plan: &Plan) -> Self {
        let mut oracles = Self {
            log: log::Log::default(),
            switch: switch::Switch::default(),
            state: state::State::default(),
            counts: Counts::default(),
            last_commit: (0, Term(0)),
            rules: Rules { version: plan.version, learners_max: plan.learners_max, ttl_min: TTL_MIN },
            forwarded: BTreeSet::new(),
        };
        oracles.switch.is_unplanned_forbidden = plan.forbids_unplanned_switch;
        for entry in etcd::Disk::of_founder(plan.founders).log.entries {
            oracles.log.created(entry, 0).expect("the model has written it");
        }
        oracles
    }

    /// Checks a message of etcd's protocol that member `id` sends.
    pub(crate) fn check_message(&mut self, id: NodeId, message: &Message) -> Verdict {
        let (to, term) = (NodeId(message.to), Term(message.term));
        match message.kind() {
            Kind::Vote => self.log.voted(id, term, id)?,
            Kind::VoteReply if !message.reject => self.log.voted(id, term, to)?,
            Kind::TimeoutNow => self.switch.handed_over(id, to, term),
            _ if !self.switch.quorates.contains(&id) => {}
            Kind::Append => {
                self.counts.add(Count::Relays, 1);
                self.log.check_passed_on(id, message)?;
            }
            Kind::AppendReply if !message.reject && self.log.is_untranslatable_through(message.index) => {
                let text = format!("{id:?} acknowledges an entry that it cannot translate");
                return Err(Oracle::Translation.violation(text));
            }
            Kind::TransferLeader => self.counts.add(Count::Redirects, 1),
            Kind::Propose => {
                let entry = translate(&RawEntry { term: 1, index: 1, ..message.entries[0].clone() }, &self.rules);
                if let Some(Provenance::ViaEtcd { boot_id, sequence }) = entry.ok().as_ref().and_then(provenance)
                    && !self.forwarded.insert((boot_id, sequence))
                {
                    let text = format!("{id:?} forwards proposal {sequence} again, which etcd could apply twice");
                    return Err(Oracle::History.violation(text));
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks an entry that an etcd has applied. Returns its translation, or an empty entry if it has none.
    pub(crate) fn etcd_applied(
        &mut self,
        now: Nanos,
        id: NodeId,
        raw: &RawEntry,
        applied: &Applied,
    ) -> Result<Entry, Violation> {
        let (index, term) = (applied.index, applied.term);
        self.commit(now, id, index, term)?;
        if let Some(members) = &applied.members {
            self.switch.members_changed(index, members);
        }
        Ok(translate(raw, &self.rules).unwrap_or(Entry { term, index, payload: Payload::Empty }))
    }

    /// Checks an entry that a Quorate member passes to its applier. Replaces a converted entry by its translation,
    /// so that the other oracles see the same log on all members.
    pub(crate) fn quorate_commits(&mut self, now: Nanos, id: NodeId, entry: &mut Entry) -> Verdict {
        let (is_new, provenance) = (self.commit(now, id, entry.index, entry.term)?, provenance(entry));
        if self.log.is_of_quorate(entry.term) {
            let is_reoffered = match provenance {
                Some(Provenance::Quorate(it)) => self.forwarded.contains(&(it.boot_id, it.sequence)),
                _ => false,
            };
            self.counts.add(Count::Reoffered, u64::from(is_new && is_reoffered));
            return Ok(());
        }
        // The state comparison covers the entries from a converted data directory.
        let is_converted = provenance == Some(Provenance::Converted(entry.index));
        let raw = self.log.in_log_of(entry.term.0, entry.index.0);
        let translation = raw.and_then(|raw| translate(raw, &self.rules).ok());
        *entry = translation.filter(|it| is_converted || it == entry).ok_or_else(|| {
            Oracle::Translation.violation(format!("entry {} of {id:?} is not the translation of etcd's", entry.index))
        })?;
        Ok(())
    }

    /// Checks that committed entries never change, which also keeps etcd from committing at or after the switch.
    /// Returns whether the entry is new.
    fn commit(&mut self, now: Nanos, id: NodeId, index: LogIndex, term: Term) -> Result<bool, Violation> {
        let is_new = self.log.commit(id, index, term)?;
        if is_new {
            self.last_commit = (now, term);
            match (self.switch.at, self.log.is_of_quorate(term)) {
                (None, true) => self.switch.committed(now, term, &mut self.counts),
                (Some(_), false) => {
                    return Err(Oracle::Switch.violation(format!("etcd's entry {index} commits after the switch")));
                }
                _ => {}
            }
        }
        Ok(is_new)
    }

    /// Checks a change of a Quorate member's role. `following` is its adapter's status until it has switched.
    pub(crate) fn check_role(
        &mut self,
        id: NodeId,
        status: &raft::Status,
        replica: &Replica,
        following: Option<&Status>,
    ) -> Verdict {
        let raft = replica.raft();
        if status.role != Role::Follower && raft.has_etcds_config() && following.is_some_and(has_difference) {
            return Err(Oracle::Translation.violation(format!("{id:?} campaigns although its state differs")));
        }
        if status.role != Role::Leader || self.log.leader(status.term) == Some((id, Program::Quorate)) {
            return Ok(());
        }
        let holds =
            |index, term| index <= raft.log_start().0 || raft.term_at(LogIndex(index)).is_some_and(|it| it.0 == term);
        self.log.elected(id, Program::Quorate, status.term, holds)?;
        if raft.status().term == status.term { self.switch.check_leader(id, replica, &self.log) } else { Ok(()) }
    }

    /// Checks that an adapter reports only problems that exist.
    pub(crate) fn check_status(&mut self, id: NodeId, status: &Status) -> Verdict {
        self.counts.add(Count::Comparisons, u64::from(matches!(status.verdict, adapter::Verdict::Equal(_))));
        let is_false_alarm = (status.halted.is_some() && self.log.untranslatable.is_none())
            || (has_difference(status) && self.state.differing != Some(id));
        if is_false_alarm {
            return Err(Oracle::Translation.violation(format!("{id:?} stops serving without a reason: {status:?}")));
        }
        Ok(())
    }

    /// Checks a Quorate member after a turn. (The first half of invariant 5)
    pub(crate) fn check_member(&self, id: NodeId, following: Option<&Status>, gate: Gate) -> Verdict {
        match following {
            _ if gate.is_healthy() && self.state.fenced == Some(id) => {
                Err(Oracle::Translation.violation(format!("{id:?} has forgotten that its state differs")))
            }
            None if self.switch.at.is_none() => {
                Err(Oracle::Switch.violation(format!("{id:?} answers 410 before the switch")))
            }
            Some(status) if gate.is_healthy() && (status.halted.is_some() || has_difference(status)) => {
                Err(Oracle::Translation.violation(format!("{id:?} serves clients with {status:?}")))
            }
            _ => Ok(()),
        }
    }
}

/// Returns whether the adapter has found that the member's state differs from etcd's.
pub(crate) fn has_difference(status: &Status) -> bool {
    matches!(status.verdict, adapter::Verdict::Different(_))
}

fn provenance(entry: &Entry) -> Option<Provenance> {
    let Payload::Command(bytes) = &entry.payload else { return None };
    codec::decode::<Proposal>(bytes.0.clone()).ok().map(|proposal| proposal.provenance)
}
