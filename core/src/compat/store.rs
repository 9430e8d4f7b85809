//! The interface of [`Store`] in release 0.1.0.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::command::Convert;
use crate::command::{Origin, Outcome};
use crate::entry::Entry;
use crate::error::Error;
use crate::request::Alarm;
use crate::rows::{RowWrite, Rows};
use crate::store::{LeaseChange, Members, RevisionEvents, SessionChange, Store, TooNew, io};
use crate::{FeatureLevel, LogIndex, Revision, Term, released};

released! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct Applied for io::Applied {
        index: LogIndex,
        term: Term,
        revision: Revision,
        compacted: Revision,
        hashes: Vec<(LogIndex, u64)>,
        hash: u64 = hash.into(),
        results: Vec<(Origin, Result<Outcome, Error>)> =
            results.into_iter().map(|(id, result)| (id.into(), result.map(Convert::convert))).collect(),
        leases: Vec<LeaseChange>,
        leases_expired: u64,
        alarms: Option<Vec<Alarm>>,
        members: Option<Arc<Members>>,
        level: FeatureLevel,
    }
}

released! {
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct Batch for io::Batch {
        applied: Applied = applied.into(),
        events: Vec<RevisionEvents>,
        writes: Vec<RowWrite>,
        sessions: Vec<SessionChange>,
        too_new: Option<TooNew>,
    } except tombstones
}

impl Store {
    /// Calls [`Store::execute`] with the types of release 0.1.0. A result that they cannot express, such as one that is
    /// too large, becomes [`Outcome::Done`].
    pub fn apply(&mut self, entries: &[Entry], rows: &dyn Rows) -> Batch {
        self.execute(entries, rows).into()
    }
}
