//! Reads all keys at one revision in pages, and compares two revisions.

use std::cmp::Ordering;
use std::collections::VecDeque;

use bytes::Bytes;
use quorate_api::mvccpb::KeyValue;

use super::{History, Keys, Span};
use crate::failure::Result;
use crate::pages::Pages;

/// The keys at one revision, in key order.
pub(crate) struct Scan<'a> {
    pages: Pages<'a>,
    keys: &'a Keys,
    page: VecDeque<KeyValue>,
}

impl<'a> Scan<'a> {
    pub(crate) fn new(history: &'a History, revision: i64) -> Self {
        Self { pages: history.pages(revision), keys: &history.keys, page: VecDeque::new() }
    }

    pub(crate) async fn next(&mut self) -> Result<Option<KeyValue>> {
        self.fill().await?;
        Ok(self.page.pop_front())
    }

    /// Reads a page if the current one is used up. It stays empty only at the end.
    async fn fill(&mut self) -> Result<()> {
        while self.page.is_empty()
            && let Some(mut page) = self.pages.next().await?
        {
            page.retain(|kv| self.keys.contains(&kv.key));
            self.page = page.into();
        }
        Ok(())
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

    /// Returns the differences in the next pages, which may have none, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Difference>>> {
        tokio::try_join!(self.before.fill(), self.after.fill())?;
        let (old, new, mut differences) = (&mut self.before.page, &mut self.after.page, Vec::new());
        let ended = [old.is_empty(), new.is_empty()];
        // Stop at the end of either page, because the next page may have a smaller key than the other one.
        while [old.is_empty(), new.is_empty()] == ended {
            let order = match (old.front(), new.front()) {
                (None, None) => return Ok(None),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(before), Some(after)) => before.key.cmp(&after.key),
            };
            let before = if order.is_le() { old.pop_front() } else { None };
            let after = if order.is_ge() { new.pop_front() } else { None };
            if !is_same(before.as_ref(), after.as_ref()) {
                let key = before.as_ref().or(after.as_ref()).expect("two missing keys are the same").key.clone();
                differences.push(Difference { key, before, after });
            }
        }
        Ok(Some(differences))
    }
}

/// Whether two states of a key have the same value and lease, or are both absent.
pub(crate) fn is_same(a: Option<&KeyValue>, b: Option<&KeyValue>) -> bool {
    a.map(|kv| (&kv.value, kv.lease)) == b.map(|kv| (&kv.value, kv.lease))
}
