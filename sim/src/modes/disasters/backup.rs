//! The backup trial: saves the final state of the main run as a snapshot file, restores it, and compares the two.

use bytes::Bytes;
use quorate_core::auth::Author;
use quorate_core::entry::RESTORED_LOG_START;
use quorate_core::error::Error;
use quorate_core::parallel::Sequential;
use quorate_core::request::{KeyRange, RangeRequest, RangeResult};
use quorate_core::rng::Rng;
use quorate_core::rows::{MemRows, RowWrite, Rows};
use quorate_core::store::{self, Import, Store, View};
use quorate_core::{Blob, Revision};
use quorate_etcd::snapshot::stream::SnapshotStream;
use quorate_etcd::snapshot::{CHECKSUM_BYTES, EtcdFile};
use quorate_member::budget::{Budget, Client, Limits};

use super::Outcome;
use crate::env::member::Process;
use crate::plan::draw::one_of;

pub(super) fn run(process: &Process, rng: &mut Rng) -> Outcome {
    let bump: u32 = one_of(rng, &[0, 0, 0, 1, 1_000]);
    let rows = import(export(process, rng)?, bump.into())?;
    let store = Store::load_offline(&rows)?;
    store.check_deep(&rows);
    let (view, old, old_rows) = (store.view(), &process.published().view, &process.published().rows);
    let revision = Revision(old.revision().0 + i64::from(bump));
    require!(view.revision() == revision, "the restored revision is {}, not {revision}", view.revision());
    require!(list(&view, &rows, None)?.kvs == list(old, old_rows, None)?.kvs, "the restored keys differ");
    let leases = |view: &View| view.lease_ids().into_iter().map(|id| view.lease(id)).collect::<Vec<_>>();
    require!(leases(&view) == leases(old), "the restored leases differ");
    require!(view.auth().state() == old.auth().state(), "the restored users and roles differ");
    require!(view.v2().rows().eq(old.v2().rows()), "the restored v2 data differs");
    if bump > 0 {
        require!(view.compacted() == revision, "a bumped store is compacted at {}", view.compacted());
        return Ok(());
    }
    let floor = old.compacted().0.max(1);
    let past = floor + rng.below((revision.0 - floor + 1).cast_unsigned()).cast_signed();
    for at in [(floor - 1).max(1), floor, past].map(|at| Some(Revision(at))) {
        require!(list(&view, &rows, at) == list(old, old_rows, at), "the restored keys differ at {at:?}");
    }
    require!(view.hash_kv(&rows, None)?.hash == old.hash_kv(old_rows, None)?.hash, "the restored HashKV differs");
    let (size, old_size) = (view.logical_bytes(), old.logical_bytes());
    require!(size == old_size, "the restored size is {size}, not {old_size}");
    Ok(())
}

/// Reads all keys at `revision`.
fn list(view: &View, rows: &dyn Rows, revision: Option<Revision>) -> Result<RangeResult, Error> {
    view.range(rows, &RangeRequest { revision, ..RangeRequest::new(KeyRange::From(Blob::copy(&[0]))) })
}

/// Returns a member's snapshot file without its checksum. `rng` chooses how the values are read.
pub(super) fn export(process: &Process, rng: &mut Rng) -> Outcome<Bytes> {
    let mut stream = SnapshotStream::new(&Author::Member, process.pin(), process.server_state().status)?;
    let (budget, client, way) = (Budget::new(Limits::new(1 << 30)), Client::new(1), rng.below(3));
    let messages = std::iter::from_fn(|| match way {
        0 => stream.next_message(),
        1 => stream.next_message_in_parallel(&Sequential),
        _ => stream.next_message_within(&budget, &client, &Sequential),
    });
    let file = Bytes::from(messages.map(|message| message.blob).collect::<Vec<_>>().concat());
    Ok(file.slice(..file.len() - CHECKSUM_BYTES))
}

/// Returns the rows that a restore of `file` writes, with the revision increased by `bump`.
pub(crate) fn import(file: Bytes, bump: u64) -> Outcome<MemRows> {
    let (file, mut rows) = (EtcdFile::open(file)?, MemRows::default());
    let plan = Import { bump, ..file.import(RESTORED_LOG_START.0, RESTORED_LOG_START.1)? };
    let mut writes = Vec::new();
    let imported = store::import(&file, &plan, None, &file.v2()?, &mut |key, value| {
        writes.push(RowWrite { key: Blob::copy(key), value: Some(Blob::copy(value)) });
        Ok(())
    })?;
    require!(writes.is_sorted_by(|a, b| a.key < b.key), "the imported rows are not in order");
    require!(imported.detached == 0, "{} keys have lost their lease", imported.detached);
    rows.write(&writes);
    Ok(rows)
}
