//! Reads the past of a range of keys, for `history`, `diff` and `undo`. It uses only etcd's API.

mod keys;
mod replay;
mod revisions;
mod scan;

use std::sync::Arc;

use quorate_api::etcdserverpb::{RangeRequest, ResponseHeader};
use quorate_core::error::Error;
use quorate_member::status::{COMPACTED, Reason};
use tonic::{Code, Status};

pub(crate) use self::keys::{Filter, Keys};
pub(crate) use self::replay::{Change, Replay};
pub(crate) use self::revisions::{Revisions, Span};
pub(crate) use self::scan::{Difference, Differences, Scan, is_same};
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::pages::Pages;

/// Whether a call has failed because the user lacks a permission.
pub(crate) fn is_denied(status: &Status) -> bool {
    status.code() == Code::PermissionDenied || Reason::within(status.message()) == Error::PermissionDenied
}

/// Fails if `revision` is after `head`, which is the current revision.
pub(crate) fn check_revision_exists(revision: i64, head: i64) -> Result<()> {
    if revision > head {
        return Err(Failure::error(format!("revision {revision} does not exist yet: the current revision is {head}")));
    }
    Ok(())
}

/// The history of some keys in a running cluster.
pub(crate) struct History {
    pub(crate) client: Arc<Client>,
    pub(crate) keys: Keys,
}

impl History {
    pub(crate) fn new(client: Client, keys: Keys) -> Self {
        // Some calls are expected to fail, such as those that search for the compacted revision.
        Self { client: Arc::new(client.silent()), keys }
    }

    /// Returns the cluster's ID and its current revision, from a linearizable read.
    pub(crate) async fn head(&self) -> Result<ResponseHeader> {
        Ok(self.client.range(self.probe(0)).await?.header.unwrap_or_default())
    }

    /// Returns the pages of the whole of [`Keys::range`] at `revision`, including the keys that are not selected.
    pub(crate) fn pages(&self, revision: i64) -> Pages<'_> {
        let (key, range_end) = self.keys.range();
        Pages::new(&self.client, RangeRequest { key, range_end, revision, ..Default::default() })
    }

    /// Whether the keys can still be read at `revision`.
    pub(crate) async fn is_retained(&self, revision: i64) -> Result<bool> {
        match self.client.range(self.probe(revision)).await {
            Ok(_) => Ok(true),
            Err(status) if Reason::of(status.message()) == COMPACTED => Ok(false),
            Err(status) => Err(status.into()),
        }
    }

    /// Fills in the open ends of `revisions`, and checks that the cluster has all of these revisions.
    pub(crate) async fn resolve(&self, revisions: Revisions) -> Result<Span> {
        let head = self.head_including(revisions.first.max(revisions.last).unwrap_or(1)).await?;
        let (wanted, last) = (revisions.base(), revisions.last.unwrap_or(head));
        let base = self.oldest_retained(wanted, head).await?;
        if base > last || revisions.first.is_some() && base > wanted {
            return Err(Failure::error(format!(
                "the history up to revision {base} has been compacted, so older values exist only in backups"
            )));
        }
        Ok(Span { base, last })
    }

    /// Returns the oldest readable revision that is not before `from`, and the current revision.
    pub(crate) async fn retained(&self, from: i64) -> Result<Span> {
        let head = self.head_including(from).await?;
        Ok(Span { base: self.oldest_retained(from, head).await?, last: head })
    }

    /// Returns the current revision, which must be at least `revision`.
    pub(crate) async fn head_including(&self, revision: i64) -> Result<i64> {
        let head = self.head().await?.revision;
        check_revision_exists(revision, head)?;
        Ok(head)
    }

    /// Returns the oldest readable revision from `low` to `high`. It bisects, because a failed read does not report it.
    async fn oldest_retained(&self, mut low: i64, mut high: i64) -> Result<i64> {
        let mut next = low;
        while low < high {
            if self.is_retained(next).await? {
                high = next;
            } else {
                low = next + 1;
            }
            next = low.midpoint(high);
        }
        Ok(low)
    }

    /// The cheapest read that a user with permission for only these keys may make.
    fn probe(&self, revision: i64) -> RangeRequest {
        RangeRequest { key: self.keys.range().0, revision, count_only: true, ..Default::default() }
    }
}
