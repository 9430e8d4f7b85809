//! Checks linearizability by using revisions. Every response contains its revision, so the order of the writes is known
//! and only has to be verified.
//!
//! The check has three steps. First, no response may contradict the real-time order. Second, replaying the writes in
//! revision order must predict every field of every response. Third, leases, compactions and refusals, which have no
//! revisions of their own, must be consistent with that order.
//!
//! A restore is a write whose revision lies more than one above the revision before it.
//!
//! If no response claims a revision, it was created by an operation with an unknown outcome or by a lease that expired.
//! The replay then searches for the cause, guided by what other responses and observations show about that revision.
//! Recording watch events as observations makes this search smaller.

use std::collections::BTreeSet;
use std::fmt;

use quorate_core::{LeaseId, Revision};

use crate::history::{History, Op, OpId, Operation, Status};
use crate::model::Kv;

mod advance;
mod checkpoint;
mod compaction;
mod footprint;
mod leases;
mod real_time;
mod refusals;
mod replay;

use checkpoint::Checkpoint;

/// The cause of a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Author {
    /// A client's operation.
    Op(OpId),
    /// The expiry of this lease, which deleted its keys.
    Expiry(LeaseId),
}

impl Author {
    fn operation(self) -> Option<OpId> {
        match self {
            Self::Op(id) => Some(id),
            Self::Expiry(_) => None,
        }
    }

    /// The lease that it ended, unless an answer says so.
    fn ended_lease(self, history: &History) -> Option<LeaseId> {
        match self {
            Self::Expiry(lease) => Some(lease),
            Self::Op(id) => match history.get(id) {
                Operation { op: Op::LeaseRevoke(lease), status: Status::Pending, .. } => Some(*lease),
                _ => None,
            },
        }
    }
}

/// The sequence of writes that explains a linearizable history.
#[derive(Clone, Debug)]
pub struct Witness {
    /// The history of every key and the changes of each revision, except for those that were truncated.
    pub kv: Kv,
    /// The revision of the checkpoint after which the witness begins, or 1 for a complete history.
    pub after: Revision,
    /// The cause of each revision that follows `after`. A restore [skips revisions](Kv::revisions), which have no entry.
    pub authors: Vec<Author>,
    unclaimed: replay::Unclaimed,
    /// Refusals for which only a revision that nobody has seen yet can be the reason.
    tentative_refusals: BTreeSet<OpId>,
}

impl Witness {
    /// A witness that begins after a checkpoint with this store, and explains nothing yet.
    fn after(kv: Kv) -> Self {
        Self {
            after: kv.revision(),
            kv,
            authors: Vec::new(),
            unclaimed: replay::Unclaimed::default(),
            tentative_refusals: BTreeSet::new(),
        }
    }

    /// Each revision that it explains, and who made it.
    fn authors(&self) -> impl Iterator<Item = (Author, Revision)> {
        self.authors.iter().copied().zip(self.kv.revisions(self.after.next()..=self.kv.revision()))
    }

    /// The operations that made the revisions which it explains.
    fn operations(&self) -> BTreeSet<OpId> {
        self.authors.iter().filter_map(|author| author.operation()).collect()
    }

    fn author(&self, revision: Revision) -> Option<Author> {
        self.authors.get(self.kv.index_after(self.after, revision)?).copied()
    }
}

/// A guarantee that a history can violate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// A response has the shape that its request asks for.
    Shape,
    /// An operation that is invoked after a response arrived sees at least the revision of that response.
    RealTime,
    /// Each revision is created by only one write.
    Duplicate,
    /// Each revision is created by an operation that may have taken effect, or by a lease that expired.
    Unexplained,
    /// Each response matches the prediction from the sequence of writes.
    Answer,
    /// Each observation matches the changes of its revision.
    Observation,
    /// Keys are attached only to leases that exist.
    Lease,
    /// Compacted revisions cannot be read, and all others can.
    Compaction,
    /// Each refusal is justified by a state that the request may have seen.
    Refusal,
}

/// A violated guarantee, with the operations that show the violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The guarantee that was violated.
    pub rule: Rule,
    /// The offending operations.
    pub operations: Vec<OpId>,
    /// The actual and the expected behaviour, with one fact per line.
    pub text: String,
}

/// Why a history did not pass the check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// No order of the operations explains the history.
    Violated(Violation),
    /// The search reached its limit, or a restore is pending. The violation is the one at the highest revision that the
    /// search reached.
    Undecided(Violation),
}

impl Failure {
    /// Returns the violation, or the conflict at which the search stopped.
    #[must_use]
    pub fn violation(&self) -> &Violation {
        match self {
            Self::Violated(violation) | Self::Undecided(violation) => violation,
        }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.rule, self.text)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Violated(violation) => violation.fmt(f),
            Self::Undecided(violation) => write!(f, "undecided, given up at {violation}"),
        }
    }
}

impl std::error::Error for Failure {}

/// Checks that `history` is linearizable. This means that a single store could have produced its responses by executing
/// one operation at a time, each between its invocation and its response. Serializable reads may see an older state.
///
/// # Errors
/// Returns the violation, or [`Failure::Undecided`] if too many operations with an unknown outcome could explain too
/// many revisions.
pub fn check(history: &History) -> Result<Witness, Failure> {
    Checker::default().check(history)
}

/// Checks a history while it grows, and truncates the checked part so that memory usage stays bounded.
#[derive(Clone, Debug, Default)]
pub struct Checker {
    checkpoint: Checkpoint,
}

impl Checker {
    /// Runs [`check`] on the part of the history that was not truncated.
    ///
    /// # Errors
    /// Returns the same failures as [`check`].
    pub fn check(&self, history: &History) -> Result<Witness, Failure> {
        let order = real_time::check(history, &self.checkpoint).map_err(Failure::Violated)?;
        let is_pending_restore = |it: &Operation| matches!(it.op, Op::Restore(_)) && it.status == Status::Pending;
        self.replay(history, &order).map_err(|failure| match failure {
            Failure::Violated(violation) if history.operations().any(|(_, it)| is_pending_restore(it)) => {
                Failure::Undecided(violation)
            }
            failure => failure,
        })
    }

    /// Searches for a sequence of writes that explains all responses and refusals.
    fn replay(&self, history: &History, order: &real_time::RealTimeOrder) -> Result<Witness, Failure> {
        let mut replay = replay::Replay::new(history, &self.checkpoint, order).map_err(Failure::Violated)?;
        loop {
            replay.run()?;
            let witness = replay.witness();
            match refusals::check(history, &self.checkpoint, order, replay.leases(), witness) {
                Ok(tentative_refusals) => return Ok(Witness { tentative_refusals, ..replay.into_witness() }),
                Err(possible_violation) => replay.revise(possible_violation)?,
            }
        }
    }

    /// Truncates the history up to the oldest operation whose response may still arrive. Returns whether there was
    /// anything to truncate. `witness` must be the result of the latest [`Checker::check`] of this history.
    ///
    /// From the truncated part, the checker keeps the newest version of each key, the leases that may be alive, and the
    /// operations with an unknown outcome that may still take effect.
    pub fn checkpoint(&mut self, history: &mut History, witness: Witness, watermarks: &Watermarks<'_>) -> bool {
        let point = history.truncation_point();
        let Ok(order) = real_time::check(history, &self.checkpoint) else { return false };
        point.first != history.first_id() && self.checkpoint.advance(history, point, &order, witness, watermarks)
    }
}

/// Bounds on what later responses and observations can refer to. The checker may discard everything older.
pub struct Watermarks<'a> {
    /// The oldest revision that can still be referred to.
    pub oldest_revision: Revision,
    /// Returns whether an operation with an unknown outcome will never take effect, unless it already has.
    pub is_lost: &'a dyn Fn(&Operation) -> bool,
    /// Returns whether the lease had ended before the given time and will never be granted again.
    pub is_lease_over: &'a dyn Fn(LeaseId, u64) -> bool,
}

impl Watermarks<'_> {
    /// Watermarks that allow nothing to be discarded.
    pub const NONE: Self = Self { oldest_revision: Revision(1), is_lost: &|_| false, is_lease_over: &|_, _| false };
}

impl Violation {
    fn new(history: &History, rule: Rule, operations: &[OpId], what: &str) -> Self {
        let mut text = String::from(what);
        for id in operations {
            text.push_str("\n  ");
            text.push_str(&history.line(*id));
        }
        Self { rule, operations: operations.to_vec(), text }
    }
}
