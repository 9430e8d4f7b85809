//! Lists one level of keys below a prefix, for `ls` and for completion. A slash ends a level.

use quorate_api::etcdserverpb::RangeRequest;

use crate::client::Client;
use crate::failure::Result;
use crate::key_range::{prefix_end, prefix_range};
use crate::pages::Pages;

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
    pages: Pages<'a>,
    prefix: &'a [u8],
}

impl<'a> Listing<'a> {
    /// The revision 0 is the current one.
    pub(crate) fn new(client: &'a Client, prefix: &'a [u8], revision: i64, serializable: bool) -> Self {
        let (key, range_end) = prefix_range(prefix);
        let request = RangeRequest { key, range_end, revision, serializable, keys_only: true, ..Default::default() };
        Self { pages: Pages::new(client, request), prefix }
    }

    /// Returns the next rows, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Row>>> {
        let Some(page) = self.pages.next().await? else { return Ok(None) };
        let mut rows = rows(self.prefix, page.iter().map(|kv| &kv.key[..]));
        if let Some(group) = rows.last_mut().filter(|row| row.is_group()) {
            group.keys += self.pages.skip_to(prefix_end(group.name()).into()).await?;
        }
        Ok(Some(rows))
    }
}
