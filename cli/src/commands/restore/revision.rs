//! Chooses the revision at which a restored cluster continues. It must be above every revision that a client has seen.

use quorate_api::etcdserverpb::RangeRequest;
use quorate_api::mvccpb::KeyValue;
use quorate_core::{Blob, Revision};
use quorate_storage::restore::unseen_revision;
use tonic::{Code, Status};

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
/// A cluster that was rebuilt with the same flags has the same ID, so only its incarnations or its history tell it from the
/// lost one.
async fn has_served_since(client: &Client, snapshot: &Snapshot, present: &Present) -> Result<bool> {
    // The archive may have grown since `present` was read.
    if present.is_awaiting || read(client, "health".into(), 0).await.map_err(refusal)?.0 < snapshot.newest {
        return Ok(false);
    }
    if !snapshot.incarnations.is_disjoint(&present.incarnations) {
        return Ok(true);
    }
    let Some(last) = snapshot.last_written()? else { return Ok(false) };
    match read(client, last.key, snapshot.revision.0).await {
        Ok((_, found)) => {
            Ok(found.is_some_and(|kv| kv.mod_revision == last.mod_revision.0 && kv.value == last.value.0))
        }
        // That revision is compacted. Unless the file names other members, nothing suggests a lost cluster.
        Err(status) if status.code() == Code::OutOfRange => Ok(snapshot.incarnations.is_empty()),
        Err(status) => Err(refusal(status)),
    }
}

/// Returns the cluster's revision, and `key` as it was at `revision`.
async fn read(client: &Client, key: Blob, revision: i64) -> std::result::Result<(Revision, Option<KeyValue>), Status> {
    let mut reply = client.range(RangeRequest { key: key.0, revision, ..RangeRequest::default() }).await?;
    Ok((Revision(reply.header.unwrap_or_default().revision), reply.kvs.pop()))
}
