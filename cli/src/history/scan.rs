//! Reads all keys at one revision in pages, and compares two revisions.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;
use quorate_api::etcdserverpb::RangeRequest;
use quorate_api::mvccpb::KeyValue;

use super::{History, Keys, Span};
use crate::failure::Result;
use crate::pages::Pages;

/// The keys at one revision, in key order.
pub(crate) struct Scan<'a> {
    pages: Pages<'a>,
    filter: Option<&'a Keys>,
    page: VecDeque<KeyValue>,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(history: &'a History, revision: i64) -> Self {
        Self { filter: Some(&history.keys), ..Self::unfiltered(history, revision) }
    }

    /// Reads the whole of [`Keys::range`], including the keys that are not selected.
    pub(crate) fn unfiltered(history: &'a History, revision: i64) -> Self {
        let (key, range_end) = history.keys.range();
        let request = RangeRequest { key, range_end, revision, ..Default::default() };
        Self { pages: Pages::new(&history.client, request), filter: None, page: VecDeque::new() }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<KeyValue>> {
        self.peek().await?;
        Ok(self.page.pop_front())
    }

    /// Returns the next key without consuming it.
    async fn peek(&mut self) -> Result<Option<&Bytes>> {
        while self.page.is_empty()
            && let Some(page) = self.pages.next().await?
        {
            self.page = page.into();
            self.page.retain(|kv| self.filter.is_none_or(|keys| keys.contains(&kv.key)));
        }
        Ok(self.page.front().map(|kv| &kv.key))
    }
}

/// A key whose state differs between two revisions. `None` means that the key does not exist.
pub(crate) struct Difference {
    pub(crate) key: Bytes,
    pub(crate) before: Option<KeyValue>,
    pub(crate) after: Option<KeyValue>,
}

/// The differences between two revisions, in key order. It holds one page of each revision in memory.
pub(crate) struct Differences<'a> {
    before: Scan<'a>,
    after: Scan<'a>,
}

impl<'a> Differences<'a> {
    pub(crate) fn new(history: &'a History, span: Span) -> Self {
        Self { before: Scan::new(history, span.base), after: Scan::new(history, span.last) }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<Difference>> {
        loop {
            let (key, order) = match (self.before.peek().await?, self.after.peek().await?) {
                (None, None) => return Ok(None),
                (Some(before), None) => (before.clone(), Ordering::Less),
                (None, Some(after)) => (after.clone(), Ordering::Greater),
                (Some(before), Some(after)) => (before.min(after).clone(), before.cmp(after)),
            };
            let before = if order.is_le() { self.before.next().await? } else { None };
            let after = if order.is_ge() { self.after.next().await? } else { None };
            if !is_same(before.as_ref(), after.as_ref()) {
                return Ok(Some(Difference { key, before, after }));
            }
        }
    }
}

/// Whether two states of a key have the same value and lease, or are both absent.
pub(crate) fn is_same(a: Option<&KeyValue>, b: Option<&KeyValue>) -> bool {
    a.map(|kv| (&kv.value, kv.lease)) == b.map(|kv| (&kv.value, kv.lease))
}
