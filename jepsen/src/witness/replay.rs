//! Replays the writes in revision order, and predicts every response.
//!
//! If no response claims a revision, it was created by a pending operation or by the expiry of a lease. The replay
//! *chooses* the first candidate that satisfies all constraints on the revision. If this leads to a contradiction, the
//! replay returns to the latest choice that can affect the keys involved, and tries the next candidate there. This
//! technique is called conflict-directed backjumping.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::request::KeyRange;
use quorate_core::{LeaseId, Revision};

use super::checkpoint::Checkpoint;
use super::footprint::{changed, may_write, revisions_max, seen, writes};
use super::leases::Leases;
use super::real_time::RealTimeOrder;
use super::refusals::{AffectedRevisions, PossibleViolation};
use super::{Author, Failure, Rule, Violation, Witness};
use crate::history::{History, Observation, Op, OpId, Operation, Status, show_kv};
use crate::model::{Change, Kv};

mod conflict;
mod constraint;
mod predict;

use conflict::{Conflict, ConflictKeys};
use constraint::Constraint;

/// The author chosen for a revision that no answer claims.
#[derive(Debug)]
struct Choice {
    revision: Revision,
    candidates: Vec<Author>,
    /// How many candidates have been tried; the last one of them is the current choice.
    tried: usize,
}

/// The revisions that no answer claims, and the constraints on them.
#[derive(Clone, Debug, Default)]
pub(super) struct Unclaimed {
    revisions: Vec<Revision>,
    constraints: BTreeMap<Revision, Vec<Constraint>>,
}

/// The replay of one history.
#[derive(Debug)]
pub(super) struct Replay<'h> {
    history: &'h History,
    order: &'h RealTimeOrder,
    /// Which operation's answer says that it made which revision; ascending, unique.
    claims: Vec<(Revision, OpId)>,
    /// Answered operations that made no revision, or may have made none (revokes), by the revision of their answer;
    /// ascending.
    reads: Vec<(Revision, OpId)>,
    /// By revision; ascending.
    observations: Vec<(Revision, u32)>,
    /// The revisions of the restores among `claims`.
    restores: BTreeSet<Revision>,
    /// Pending operations that may write, in the order of invocation.
    pending: Vec<OpId>,
    /// What answers and observations say about unclaimed revisions.
    constraints: BTreeMap<Revision, Vec<Constraint>>,
    witness: Witness,
    leases: Leases,
    choices: Vec<Choice>,
    /// The pending operations that are chosen for some revision.
    chosen: BTreeSet<OpId>,
    /// The contradiction at the highest revision, and that revision.
    deepest: Option<(Revision, Violation)>,
    /// How many revisions may still be replayed before the search is given up.
    budget: u64,
}

impl<'h> Replay<'h> {
    pub(super) fn new(
        history: &'h History,
        checkpoint: &Checkpoint,
        order: &'h RealTimeOrder,
    ) -> Result<Self, Violation> {
        let after = checkpoint.revision();
        let mut replay = Self {
            history,
            order,
            claims: Vec::new(),
            reads: Vec::new(),
            observations: Vec::new(),
            restores: BTreeSet::new(),
            pending: Vec::new(),
            constraints: BTreeMap::new(),
            witness: Witness::after(checkpoint.kv.clone()),
            leases: checkpoint.leases.clone(),
            choices: Vec::new(),
            chosen: BTreeSet::new(),
            deepest: None,
            budget: 20_000 + 20 * history.events().len() as u64,
        };
        let mut revision_max = after.0 + checkpoint.kv.leases_with_keys().count() as i64;
        for (id, operation) in checkpoint.unexplained(history) {
            replay.leases.record(operation, order.known_at(id));
            replay.restores.extend(operation.restored_at());
            match &operation.status {
                Status::Returned(response) => {
                    let is_write = changed(response) == Some(true);
                    let list = if is_write { &mut replay.claims } else { &mut replay.reads };
                    list.push((response.revision(), id));
                }
                Status::Pending if may_write(&operation.op) => replay.pending.push(id),
                Status::Pending | Status::Refused(_) | Status::Failed => {}
            }
            if matches!(operation.status, Status::Returned(_) | Status::Pending) {
                revision_max += revisions_max(&operation.op);
            }
        }
        revision_max += replay.restores.last().map_or(0, |last| last.0 - after.0);
        replay.leases.sort();
        replay.observations.extend(history.observations().iter().map(Observation::revision).zip(0..));
        replay.claims.sort_unstable();
        replay.reads.sort_unstable();
        replay.observations.sort_unstable();
        replay.check_claims(revision_max)?;
        if (replay.claims.len() as i64) < order.last.0 - after.0 {
            let is_unclaimed = |revision, seen_at| {
                revision > after
                    && replay.claimant(revision).is_none()
                    && !replay.is_restored_between(revision, seen_at)
            };
            replay.constraints = constraint::gather(history, is_unclaimed);
            replay.check_constraints()?;
        }
        Ok(replay)
    }

    /// The leases, with the ends that the replay assumes.
    pub(super) fn leases(&self) -> Leases {
        self.leases.clone()
    }

    pub(super) fn witness(&self) -> &Witness {
        &self.witness
    }

    pub(super) fn into_witness(self) -> Witness {
        let revisions = self.choices.iter().map(|choice| choice.revision).collect();
        Witness { unclaimed: Unclaimed { revisions, constraints: self.constraints }, ..self.witness }
    }

    /// Replays to the newest revision.
    pub(super) fn run(&mut self) -> Result<(), Failure> {
        if self.witness.authors.is_empty() {
            self.check_explained().map_err(|conflict| Failure::Violated(conflict.violation))?;
        }
        while self.witness.kv.revision() < self.order.last {
            let revision = self.next_revision();
            self.spend(1)?;
            if let Err(conflict) = self.step(revision) {
                self.backjump(revision, conflict)?;
            }
        }
        Ok(())
    }

    /// Returns the revision of the next restore if nobody has seen a revision before it, and otherwise the next number.
    fn next_revision(&self) -> Revision {
        fn first_from<T>(list: &[(Revision, T)], from: Revision) -> Option<Revision> {
            list.get(list.partition_point(|(revision, _)| *revision < from)).map(|(revision, _)| *revision)
        }
        let next = self.witness.kv.revision().next();
        let Some(&restore) = self.restores.range(next..).next() else { return next };
        let seen =
            [first_from(&self.claims, next), first_from(&self.reads, next), first_from(&self.observations, next)];
        if seen.into_iter().flatten().any(|revision| revision < restore) { next } else { restore }
    }

    /// Whether a restore lies after `revision`, up to `seen_at`. The revisions of a restored key say nothing about this
    /// history, because the backup may come from another store.
    fn is_restored_between(&self, revision: Revision, seen_at: Revision) -> bool {
        self.restores.range(..=seen_at).next_back().is_some_and(|restore| *restore > revision)
    }

    /// Returns to an earlier choice after the complete replay turned out to contradict a refusal.
    pub(super) fn revise(&mut self, possible: PossibleViolation) -> Result<(), Failure> {
        let PossibleViolation { violation, affected } = possible;
        let (keys, through) = match affected {
            AffectedRevisions::None => return Err(Failure::Violated(violation)),
            AffectedRevisions::Touching(id, through) => (ConflictKeys::of(&self.history.get(id).op), through),
            AffectedRevisions::All => (ConflictKeys::ALL, self.order.last),
        };
        // Checking all refusals costs as much as many steps.
        self.spend(1 + self.history.events().len() as u64 / 16)?;
        self.backjump(through, Conflict { violation, keys })
    }

    /// Checks the answers and observations of revisions that are already explained.
    fn check_explained(&mut self) -> Result<(), Conflict> {
        let reads = self.reads.iter().map(|read| read.0);
        let mentioned = reads.chain(self.observations.iter().map(|observation| observation.0));
        let explained: BTreeSet<Revision> = mentioned.filter(|revision| *revision <= self.witness.after).collect();
        explained.into_iter().try_for_each(|revision| self.check_answers(revision))
    }

    fn check_claims(&self, revision_max: i64) -> Result<(), Violation> {
        for pair in self.claims.windows(2) {
            let [(revision, a), (other, b)] = [pair[0], pair[1]];
            if revision == other {
                let what = format!("revision {revision} was made twice");
                return Err(Violation::new(self.history, Rule::Duplicate, &[a, b], &what));
            }
        }
        let last = self.order.last;
        if last.0 > revision_max {
            let what = format!("revision {last} was told, but only {revision_max} can have been reached");
            let told = self.claims.iter().chain(&self.reads).filter(|(revision, _)| *revision == last);
            let told: Vec<OpId> = told.map(|(_, id)| *id).take(1).collect();
            return Err(Violation::new(self.history, Rule::Unexplained, &told, &what));
        }
        Ok(())
    }

    /// Finds contradictions that no choice can resolve: this spares the search from trying all of them.
    fn check_constraints(&self) -> Result<(), Violation> {
        for (revision, constraints) in &self.constraints {
            let is_invoked = |id: &&OpId| self.order.known_at(**id) < *revision;
            for constraint in constraints.iter().filter(|c| matches!(c, Constraint::Put(..) | Constraint::Create(_))) {
                let mut pending = self.pending.iter().filter(is_invoked).map(|id| &self.history.get(*id).op);
                if !pending.any(|op| constraint.allows(op)) {
                    let choice = Choice { revision: *revision, candidates: Vec::new(), tried: 0 };
                    return Err(self.unexplained(&choice).violation);
                }
            }
        }
        for (id, operation) in self.history.operations() {
            let Some(response) = operation.response() else { continue };
            let mut wrong = None;
            seen(&operation.op, response, &mut |kv, has_value| {
                if let Some(by) = self.claimant(kv.mod_revision)
                    && !self.is_restored_between(kv.mod_revision, response.revision())
                    && !Constraint::Put(kv.clone(), has_value).allows(&self.history.get(by).op)
                {
                    wrong = Some((by, show_kv(kv)));
                }
            });
            if let Some((by, kv)) = wrong {
                let what = format!("{kv} is not of the write that made its revision");
                return Err(Violation::new(self.history, Rule::Answer, &[by, id], &what));
            }
        }
        Ok(())
    }

    /// The operation whose answer says that it made `revision`.
    fn claimant(&self, revision: Revision) -> Option<OpId> {
        let i = self.claims.binary_search_by_key(&revision, |claim| claim.0).ok()?;
        Some(self.claims[i].1)
    }

    fn constraints_on(&self, revision: Revision) -> &[Constraint] {
        self.constraints.get(&revision).map_or(&[], Vec::as_slice)
    }

    fn step(&mut self, revision: Revision) -> Result<(), Conflict> {
        // As long as every revision was claimed, the claim is at a known position: no need to search.
        let dense = self.claims.get(self.witness.authors.len());
        let claimant =
            dense.filter(|claim| claim.0 == revision).map(|claim| claim.1).or_else(|| self.claimant(revision));
        match claimant {
            Some(id) => {
                predict::check_write(self.history, &mut self.witness.kv, id)?;
                self.witness.authors.push(Author::Op(id));
                if let Some(lease) = self.missing_lease(revision) {
                    let what = format!("revision {revision} attached a key to lease {lease}, which did not exist");
                    let violation = Violation::new(self.history, Rule::Lease, &[id], &what);
                    return Err(Conflict { violation, keys: ConflictKeys::of(&self.history.get(id).op) });
                }
            }
            None => {
                let candidates = self.candidates(revision);
                let mut choice = Choice { revision, candidates, tried: 0 };
                if !self.choose(&mut choice) {
                    return Err(self.unexplained(&choice));
                }
                self.choices.push(choice);
            }
        }
        self.check_answers(revision)
    }

    /// Checks every answer and observation of the state at `revision`.
    fn check_answers(&mut self, revision: Revision) -> Result<(), Conflict> {
        let first = self.reads.partition_point(|read| read.0 < revision);
        let author = self.witness.author(revision);
        for (at, id) in &self.reads[first..] {
            if *at != revision {
                break;
            }
            predict::check_read(self.history, &mut self.witness.kv, *id, revision, author)?;
            if let Op::LeaseRevoke(lease) = self.history.get(*id).op
                && !self.leases.may_revoke(lease, revision)
            {
                let violation = Violation::new(self.history, Rule::Lease, &[*id], "the revoked lease did not exist");
                return Err(Conflict { violation, keys: ConflictKeys::ALL });
            }
        }
        let first = self.observations.partition_point(|observation| observation.0 < revision);
        for (at, number) in &self.observations[first..] {
            if *at != revision {
                break;
            }
            let observation = &self.history.observations()[*number as usize];
            predict::check_observation(self.history, &self.witness, observation)?;
        }
        Ok(())
    }

    /// All possible authors of the unclaimed `revision`. Answered revokes come first: each of them took effect
    /// somewhere.
    fn candidates(&self, revision: Revision) -> Vec<Author> {
        let first = self.reads.partition_point(|read| read.0 < revision);
        let answered = self.reads[first..].iter().take_while(|read| read.0 == revision).map(|read| read.1);
        let is_revoke = |id: &OpId| matches!(self.history.get(*id).op, Op::LeaseRevoke(_));
        let is_invoked = |id: &OpId| self.order.known_at(*id) < revision;
        let revokes = answered.filter(is_revoke).filter(is_invoked);
        let pending = self.pending.iter().copied().take_while(is_invoked).filter(|id| !self.chosen.contains(id));
        let constraints = self.constraints_on(revision);
        let allowed = pending.filter(|id| constraints.iter().all(|c| c.allows(&self.history.get(*id).op)));
        let expiries = self.witness.kv.leases_with_keys().map(Author::Expiry);
        revokes.chain(allowed).map(Author::Op).chain(expiries).collect()
    }

    /// Takes the next candidate that changes something and satisfies the constraints. Whether there is one.
    fn choose(&mut self, choice: &mut Choice) -> bool {
        while let Some(author) = choice.candidates.get(choice.tried).copied() {
            choice.tried += 1;
            let Witness { kv, authors, .. } = &mut self.witness;
            if !execute(self.history, kv, author) {
                continue;
            }
            authors.push(author);
            let changes = self.witness.kv.changes(choice.revision);
            let is_satisfied = self.constraints_on(choice.revision).iter().all(|c| c.is_satisfied(changes));
            if is_satisfied && self.missing_lease(choice.revision).is_none() {
                if let Author::Op(id) = author {
                    self.chosen.insert(id);
                }
                if let Some(lease) = author.ended_lease(self.history) {
                    self.leases.assume_end(lease, choice.revision);
                }
                return true;
            }
            self.witness.authors.pop();
            self.witness.kv.rewind(Revision(choice.revision.0 - 1));
        }
        false
    }

    /// Undoes everything from the revision of `choice` on.
    fn undo(&mut self, choice: &Choice) {
        let before = Revision(choice.revision.0 - 1);
        self.witness.kv.rewind(before);
        self.witness.authors.truncate(self.witness.kv.count_revisions(self.witness.after, before));
        let author = choice.candidates[choice.tried - 1];
        if let Author::Op(id) = author {
            self.chosen.remove(&id);
        }
        if let Some(lease) = author.ended_lease(self.history) {
            self.leases.retract_end(lease);
        }
    }

    /// A lease that did not exist although `revision` attached a key to it.
    fn missing_lease(&self, revision: Revision) -> Option<LeaseId> {
        let attached = self.witness.kv.changes(revision).iter().filter_map(|change| match change {
            Change::Put { kv, .. } => kv.lease,
            Change::Delete { .. } => None,
        });
        attached.into_iter().find(|lease| !self.leases.may_attach(*lease, revision))
    }

    /// Returns to the latest choice up to `revision` that can affect the contradiction there and has another candidate.
    fn backjump(&mut self, revision: Revision, conflict: Conflict) -> Result<(), Failure> {
        if self.deepest.as_ref().is_none_or(|(deepest, _)| *deepest < revision) {
            self.deepest = Some((revision, conflict.violation));
        }
        let mut keys = conflict.keys;
        while let Some(mut choice) = self.choices.pop() {
            self.spend(1)?;
            self.undo(&choice);
            if choice.revision > revision || !self.can_affect(&choice, &keys) {
                continue;
            }
            if self.choose(&mut choice) {
                let at = choice.revision;
                self.choices.push(choice);
                match self.check_answers(at) {
                    Ok(()) => return Ok(()),
                    Err(again) => keys.merge(again.keys),
                }
            } else {
                self.add_dependencies(&choice, &mut keys);
            }
        }
        let (_, violation) = self.deepest.take().expect("a contradiction was noted");
        Err(Failure::Violated(violation))
    }

    /// Whether a candidate of `choice` can change one of `keys`.
    fn can_affect(&self, choice: &Choice, keys: &ConflictKeys) -> bool {
        keys.all
            || choice.candidates.iter().any(|author| match author {
                Author::Expiry(_) => true,
                Author::Op(id) => {
                    let op = &self.history.get(*id).op;
                    let mut any = matches!(op, Op::LeaseRevoke(_));
                    writes(op, &mut |range| any |= keys.overlap(range));
                    any
                }
            })
    }

    /// Adds to `keys` why `choice` has no candidate left: the keys on which its candidates depend, and those of
    /// operations that would be candidates if they were not chosen for an earlier revision.
    fn add_dependencies(&self, choice: &Choice, keys: &mut ConflictKeys) {
        let constraints = self.constraints_on(choice.revision);
        for id in choice.candidates.iter().filter_map(|author| author.operation()) {
            keys.include(&self.history.get(id).op);
        }
        if constraints.is_empty() && !self.chosen.is_empty() {
            keys.all = true;
        }
        for id in &self.chosen {
            let op = &self.history.get(*id).op;
            if self.order.known_at(*id) < choice.revision && constraints.iter().all(|c| c.allows(op)) {
                keys.include(op);
            }
        }
    }

    fn unexplained(&self, choice: &Choice) -> Conflict {
        let constraints = self.constraints_on(choice.revision);
        let mut keys = ConflictKeys { all: constraints.is_empty(), ranges: Vec::new() };
        keys.ranges.extend(constraints.iter().filter_map(Constraint::key).map(|key| KeyRange::Key(key.clone())));
        self.add_dependencies(choice, &mut keys);
        let mut what = format!("no operation explains revision {}", choice.revision);
        for constraint in constraints {
            what.push_str(&format!("; seen of it: {constraint}"));
        }
        // The likeliest culprits: operations that would explain it, but whose answers say that they did not take
        // effect.
        let failed = self.history.operations().filter(|(id, operation)| {
            matches!(operation.status, Status::Failed | Status::Refused(_))
                && may_write(&operation.op)
                && self.order.known_at(*id) < choice.revision
                && !constraints.is_empty()
                && constraints.iter().all(|c| c.allows(&operation.op))
        });
        let failed: Vec<OpId> = failed.map(|(id, _)| id).take(3).collect();
        if !failed.is_empty() {
            what.push_str("; these are said not to have happened:");
        }
        Conflict { violation: Violation::new(self.history, Rule::Unexplained, &failed, &what), keys }
    }

    fn spend(&mut self, steps: u64) -> Result<(), Failure> {
        if self.budget < steps {
            let last = self.deepest.take().map(|(_, violation)| violation);
            let none = || Violation::new(self.history, Rule::Unexplained, &[], "the history is too long");
            return Err(Failure::Undecided(last.unwrap_or_else(none)));
        }
        self.budget -= steps;
        Ok(())
    }
}

/// Lets `author` make the next revision. Whether it changed anything.
fn execute(history: &History, kv: &mut Kv, author: Author) -> bool {
    match author {
        Author::Op(id) => predict::execute(kv, &history.get(id).op),
        Author::Expiry(lease) => kv.delete_attached(lease),
    }
}

/// The revisions up to `to` that other authors than those of the witness may have made as well, even if the witness
/// needs these for other revisions. `None` if another author would have made other changes.
pub(super) fn ambiguous_revisions(
    history: &History,
    checkpoint: &Checkpoint,
    order: &RealTimeOrder,
    witness: &Witness,
    to: Revision,
) -> Option<BTreeSet<Revision>> {
    let unclaimed: Vec<Revision> =
        witness.unclaimed.revisions.iter().copied().filter(|revision| *revision <= to).collect();
    let mut ambiguous = BTreeSet::new();
    if unclaimed.is_empty() {
        return Some(ambiguous);
    }
    let pending: Vec<(OpId, &Operation)> = checkpoint.pending_writes(history).collect();
    let mut kv = witness.kv.clone();
    for revision in unclaimed.into_iter().rev() {
        let before = Revision(revision.0 - 1);
        kv.rewind(before);
        let constraints = witness.unclaimed.constraints.get(&revision).map_or(&[][..], Vec::as_slice);
        let invoked = pending.iter().take_while(|(id, _)| order.known_at(*id) < revision);
        let allowed = invoked.filter(|(_, operation)| constraints.iter().all(|c| c.allows(&operation.op)));
        let mut others: Vec<Author> = allowed.map(|(id, _)| Author::Op(*id)).collect();
        others.extend(kv.leases_with_keys().map(Author::Expiry));
        others.retain(|other| Some(*other) != witness.author(revision));
        for other in others {
            let is_possible =
                execute(history, &mut kv, other) && constraints.iter().all(|c| c.is_satisfied(kv.changes(revision)));
            let is_same = kv.changes(revision) == witness.kv.changes(revision);
            kv.rewind(before);
            if is_possible {
                ambiguous.insert(revision);
                if !is_same {
                    return None;
                }
            }
        }
    }
    Some(ambiguous)
}
