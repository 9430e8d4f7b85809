//! Oracles check the promises that the cluster must keep under every fault. [`Oracle`] lists the promises.
//!
//! An oracle's `observe_*` methods record a fact. Its `check_*` methods also compare the fact with the promise, and
//! return a [`Violation`] if the promise is broken. [`Oracles`] holds the state of all oracles.
//!
//! Each violation has a [`Class`]. [`Oracle::violation`] returns a contradiction. Use `Oracle::suspicion` only for a
//! deadline or the model of a policy. The caller passes the verdict to `Suspicions::tolerate`, so that the run continues.
//!
//! Mutants of the oracles show that their tests notice a missed violation: see `oracles/blindness.rs` and
//! `src/tests/blindness.rs`.

use std::fmt;

mod all;
pub(crate) mod archive;
pub(crate) mod audit;
#[cfg(all(test, feature = "mutants"))]
mod blindness;
pub(crate) mod cache;
pub(crate) mod catch_up;
pub(crate) mod class;
pub(crate) mod consensus;
mod copies;
mod decided;
pub(crate) mod disk_space;
pub(crate) mod divergence;
pub(crate) mod evidence;
pub(crate) mod failover;
pub(crate) mod figures;
#[cfg(test)]
mod fixtures;
pub(crate) mod header;
pub(crate) mod history;
pub(crate) mod incremental_check;
pub(crate) mod leadership;
pub(crate) mod lease;
pub(crate) mod level;
pub(crate) mod liveness;
pub(crate) mod lock;
pub(crate) mod lost_state;
mod members;
pub(crate) mod membership;
pub(crate) mod memory;
pub(crate) mod missed_write;
mod oracle;
pub(crate) mod panics;
pub(crate) mod proxy;
pub(crate) mod quorum_budget;
pub(crate) mod reads;
pub(crate) mod reference;
pub(crate) mod reload;
mod repeated_snapshots;
pub(crate) mod replication;
mod requests;
pub(crate) mod rest;
pub(crate) mod restart;
mod restore;
mod restored;
mod retries;
pub(crate) mod rules;
pub(crate) mod sequence;
pub(crate) mod space;
pub(crate) mod stall;
pub(crate) mod start;
pub(crate) mod starvation;
pub(crate) mod storage;
pub(crate) mod tenants;
pub(crate) mod terms;
pub(crate) mod transfer;
pub(crate) mod v2;
pub(crate) mod validation;
pub(crate) mod votes;
pub(crate) mod watch;

pub(crate) use all::Oracles;
pub use class::Class;
pub use oracle::Oracle;

/// A broken promise of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the oracle that found the violation. [`Violation::kind`] returns it as an [`Oracle`].
    pub oracle: &'static str,
    /// What the violation proves.
    pub class: Class,
    /// A description of what happened.
    pub text: String,
    /// What the violation involves, for its report.
    pub(crate) evidence: Vec<evidence::Clue>,
}

impl Violation {
    /// Creates a [contradiction](Class::Contradiction) for the oracle with this name.
    #[must_use]
    pub fn new(oracle: &'static str, text: impl Into<String>) -> Self {
        Self { oracle, class: Class::Contradiction, text: text.into(), evidence: Vec::new() }
    }

    /// Returns the oracle that found the violation, or `None` if the name is not one of the simulator's.
    #[must_use]
    pub fn kind(&self) -> Option<Oracle> {
        Oracle::ALL.iter().copied().find(|oracle| oracle.name() == self.oracle)
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.oracle, self.text)
    }
}

/// The result of every check.
pub(crate) type Verdict = Result<(), Violation>;
