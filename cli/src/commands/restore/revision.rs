//! Chooses the revision at which a restored cluster continues. It must be above every revision that a client has seen.

use quorate_api::etcdserverpb::RangeRequest;
use quorate_core::Revision;
use quorate_storage::restore::unseen_revision;
use tonic::Code;

use super::comparison::all_keys;
use super::plan::Present;
use super::refusal;
use super::snapshot::Snapshot;
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::flags::Args;

/// The most that `--bump-revision` may add, so that later writes cannot overflow the revision.
const BUMP_MAX: u64 = 1 << 61;

/// Returns the amount of `--bump-revision`, if the flag is given.
pub(super) fn bump(args: &Args) -> Result<Option<u64>> {
    match args.is_given("bump-revision").then(|| args.uint("bump-revision")) {
        Some(bump) if bump > BUMP_MAX => Err(Failure::bad_args(format!("--bump-revision must be at most {BUMP_MAX}"))),
        bump => Ok(bump),
    }
}

/// Returns the lowest revision for the commit, or 0 if the cluster's own revision suffices. The cluster always passes that.
pub(super) async fn lowest(
    client: &Client,
    snapshot: &Snapshot,
    present: &Present,
    bump: Option<u64>,
) -> Result<Revision> {
    Ok(match bump {
        Some(bump) => Revision(snapshot.revision.0.saturating_add_unsigned(bump)),
        None if has_served_since(client, snapshot, present).await? => Revision(0),
        // The clients of a lost cluster have seen revisions that no member knows.
        None => unseen_revision(snapshot.newest),
    })
}

/// Returns whether the backup is an earlier state of the cluster, which therefore knows all revisions since then.
///
/// A cluster that was rebuilt with the same flags has the same ID, so only its history can tell it from the lost one.
async fn has_served_since(client: &Client, snapshot: &Snapshot, present: &Present) -> Result<bool> {
    if present.is_awaiting || present.revision < snapshot.newest.0 {
        return Ok(false);
    }
    let revision = snapshot.revision.0;
    let keys = match client.range(RangeRequest { revision, count_only: true, ..all_keys() }).await {
        Ok(reply) => reply.count.unsigned_abs(),
        // The cluster has compacted that revision, so it has been in use for a while.
        Err(status) if status.code() == Code::OutOfRange => return Ok(true),
        Err(status) => return Err(refusal(status)),
    };
    let Some(last) = snapshot.last_written()?.filter(|_| keys == snapshot.keys) else {
        return Ok(keys == snapshot.keys);
    };
    let request = RangeRequest { key: last.key.0, revision, ..RangeRequest::default() };
    let found = client.range(request).await.map_err(refusal)?.kvs.pop();
    Ok(found.is_some_and(|kv| kv.mod_revision == last.mod_revision.0 && kv.value == last.value.0))
}
