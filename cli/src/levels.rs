//! Lists one level of keys below a prefix, for `ls` and for completion. A slash ends a level.

use quorate_api::etcdserverpb::RangeRequest;

use crate::client::Client;
use crate::failure::Result;
use crate::key_range::{prefix_end, prefix_range};

/// The bounds for the number of keys per read. etcd counts all remaining keys for each read, so small pages are slow
/// unless they let the listing skip large groups.
const PAGE_KEYS_MIN: i64 = 100;
const PAGE_KEYS_MAX: i64 = 10_000;

/// A key, or a group of keys that are equal up to a slash.
pub(crate) struct Row {
    /// The first key of the row.
    pub(crate) first: Vec<u8>,
    /// The length of the group's prefix, or `None` for a key on this level.
    prefix_length: Option<usize>,
    pub(crate) keys: u64,
}

impl Row {
    /// Returns the key, or the prefix of the group.
    pub(crate) fn name(&self) -> &[u8] {
        &self.first[..self.prefix_length.unwrap_or(self.first.len())]
    }

    pub(crate) fn is_group(&self) -> bool {
        self.prefix_length.is_some()
    }
}

/// Groups sorted keys that start with `prefix`.
pub(crate) fn rows<'a>(prefix: &[u8], keys: impl IntoIterator<Item = &'a [u8]>) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for key in keys {
        if let Some(group) = rows.last_mut().filter(|row| row.is_group() && key.starts_with(row.name())) {
            group.keys += 1;
        } else {
            let slash = (prefix.len()..key.len()).find(|at| key[*at] == b'/');
            rows.push(Row { first: key.to_vec(), prefix_length: slash.map(|at| at + 1), keys: 1 });
        }
    }
    rows
}

/// The rows of a cluster at one revision. The server counts the keys of a large group, instead of sending them.
pub(crate) struct Listing<'a> {
    client: &'a Client,
    prefix: &'a [u8],
    /// The request for the next page, if there is one.
    request: Option<RangeRequest>,
}

impl<'a> Listing<'a> {
    /// The revision 0 is the current one.
    pub(crate) fn new(client: &'a Client, prefix: &'a [u8], revision: i64, serializable: bool) -> Self {
        let ((key, range_end), limit) = (prefix_range(prefix), PAGE_KEYS_MIN);
        let request =
            RangeRequest { key, range_end, revision, limit, serializable, keys_only: true, ..Default::default() };
        Self { client, prefix, request: Some(request) }
    }

    /// Returns the next rows, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Row>>> {
        let Some(mut request) = self.request.take() else { return Ok(None) };
        let page = self.client.range(request.clone()).await?;
        if request.revision == 0 {
            request.revision = page.header.as_ref().map_or(0, |header| header.revision);
        }
        let mut rows = rows(self.prefix, page.kvs.iter().map(|kv| &kv.key[..]));
        if let (true, Some(last), Some(row)) = (page.more, page.kvs.last(), rows.last_mut()) {
            request.key = [&last.key[..], b"\0"].concat().into();
            request.limit = PAGE_KEYS_MAX.min(10 * request.limit);
            if row.is_group() {
                let range_end = prefix_end(row.name()).into();
                let rest = RangeRequest { range_end, count_only: true, keys_only: false, ..request.clone() };
                request.key = rest.range_end.clone();
                let skipped = self.client.range(rest).await?.count;
                row.keys += skipped.unsigned_abs();
                if skipped >= PAGE_KEYS_MAX {
                    request.limit = PAGE_KEYS_MIN;
                }
            }
            self.request = Some(request);
        }
        Ok(Some(rows))
    }
}
