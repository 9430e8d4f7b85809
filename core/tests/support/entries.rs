//! Builds log entries, and applies them to a store, for the tests that need no replica.

use quorate_core::auth::Author;
use quorate_core::command::Origin;
use quorate_core::entry::{Entry, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal, Provenance};
use quorate_core::rows::MemRows;
use quorate_core::store::Store;
use quorate_core::store::io::Batch;
use quorate_core::{BootId, LogIndex, NodeId, Term};

/// Returns the provenance of the entry at `index`, if the first boot of member 1 has proposed all entries.
pub(crate) fn own(index: LogIndex) -> Provenance {
    Provenance::Quorate(Origin { member: NodeId(1), boot_id: BootId(1), sequence: index.0 })
}

/// Returns an entry of term 1.
pub(crate) fn entry(index: LogIndex, provenance: Provenance, operation: impl Into<Operation>, author: Author) -> Entry {
    let payload = Payload::Command(codec::encode(&Proposal::new(provenance, operation, author)));
    Entry { term: Term(1), index, payload }
}

/// Executes `operation` as the store's next entry, and writes its rows. `provenance` receives the entry's index.
pub(crate) fn apply_next(
    store: &mut Store,
    rows: &mut MemRows,
    provenance: impl FnOnce(LogIndex) -> Provenance,
    operation: impl Into<Operation>,
    author: Author,
) -> Batch {
    let index = store.applied().0.next();
    let batch = store.execute(&[entry(index, provenance(index), operation, author)], rows);
    rows.write(&batch.writes);
    batch
}
