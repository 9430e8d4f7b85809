//! Compares the cluster's keys with those of the backup, to show what a restore would change.

use std::cmp::Ordering;
use std::collections::VecDeque;

use quorate_api::etcdserverpb::RangeRequest;
use quorate_core::restore::CHUNK_BYTES;

use super::refusal;
use super::snapshot::Snapshot;
use crate::client::Client;
use crate::escape;
use crate::failure::Result;
use crate::pages::Pages;
use crate::progress::Progress;

/// The number of keys that are named for each kind of change.
const EXAMPLES_MAX: usize = 5;

/// The keys that a restore changes.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// The keys that only the cluster has.
    pub(super) deleted: Keys,
    /// The keys that have another value or lease in the backup.
    pub(super) reverted: Keys,
    /// The keys that only the backup has.
    pub(super) created: Keys,
}

/// A number of keys, and the escaped names of the first ones.
#[derive(Debug, Default)]
pub(super) struct Keys {
    pub(super) count: u64,
    pub(super) examples: Vec<String>,
}

impl Keys {
    fn add(&mut self, key: &[u8]) {
        self.count += 1;
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(escape::name(key));
        }
    }
}

/// Returns the request for all keys.
pub(super) fn all_keys() -> RangeRequest {
    RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() }
}

/// Reads all keys of the cluster, which has about `total`, and of the backup.
pub(super) async fn compare(client: &Client, snapshot: &Snapshot, total: u64) -> Result<Comparison> {
    let progress = Progress::counting(total, "keys compared");
    let (mut pages, mut chunks) = (Pages::new(client, all_keys()), snapshot.chunks(CHUNK_BYTES));
    let (mut present, mut backed_up) = (VecDeque::new(), VecDeque::new());
    let (mut found, mut read) = (Comparison::default(), 0);
    loop {
        if present.is_empty() {
            let page =
                pages.next().await.map_err(|status| refusal(status).and("To skip the comparison, add --yes."))?;
            present.extend(page.unwrap_or_default());
            read += present.len() as u64;
            progress.set(read);
        }
        while backed_up.is_empty()
            && let Some(chunk) = chunks.recv().await
        {
            backed_up.extend(chunk?.keys);
        }
        let order = match (present.front(), backed_up.front()) {
            (None, None) => return Ok(found),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(now), Some(then)) => now.key[..].cmp(&then.key.0[..]),
        };
        let now = if order.is_le() { present.pop_front() } else { None };
        let then = if order.is_ge() { backed_up.pop_front() } else { None };
        match (now, then) {
            (Some(now), None) => found.deleted.add(&now.key),
            (None, Some(then)) => found.created.add(&then.key.0),
            (Some(now), Some(then)) if now.value != then.value.0 || now.lease != then.lease.map_or(0, |id| id.0) => {
                found.reverted.add(&now.key);
            }
            _ => {}
        }
    }
}
