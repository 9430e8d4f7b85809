//! Merges several sorted sources of rows into one iterator.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use lsm_tree::InternalValue;

/// Rows in ascending order of their keys. Of several with one key, the first counts.
pub(super) type Source<'a> = Box<dyn Iterator<Item = lsm_tree::Result<InternalValue>> + 'a>;

/// The rows of all sources in ascending order of their keys, each once: of several with one key, that of the first
/// source counts. Removed rows are among them.
pub(super) struct Merge<'a> {
    heads: BinaryHeap<Head<'a>>,
}

/// The next row of a source, and those that follow.
struct Head<'a> {
    row: InternalValue,
    source: usize,
    rest: Source<'a>,
}

impl<'a> Merge<'a> {
    pub(super) fn new(sources: impl IntoIterator<Item = Source<'a>>) -> lsm_tree::Result<Self> {
        let heads = sources.into_iter().enumerate().filter_map(|(source, mut rest)| {
            let row = rest.next()?;
            Some(row.map(|row| Head { row, source, rest }))
        });
        Ok(Self { heads: heads.collect::<lsm_tree::Result<_>>()? })
    }

    /// Takes the next row of the first source.
    fn step(mut head: PeekMut<'_, Head<'a>>) -> lsm_tree::Result<InternalValue> {
        match head.rest.next() {
            Some(next) => Ok(std::mem::replace(&mut head.row, next?)),
            None => Ok(PeekMut::pop(head).row),
        }
    }
}

impl Iterator for Merge<'_> {
    type Item = lsm_tree::Result<InternalValue>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = match Self::step(self.heads.peek_mut()?) {
            Ok(row) => row,
            Err(error) => return Some(Err(error)),
        };
        while let Some(head) = self.heads.peek_mut()
            && head.row.key.user_key == row.key.user_key
        {
            if let Err(error) = Self::step(head) {
                return Some(Err(error));
            }
        }
        Some(Ok(row))
    }
}

/// The greatest is the next: the least key, and of equal ones that of the first source.
impl Ord for Head<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (&other.row.key.user_key, other.source).cmp(&(&self.row.key.user_key, self.source))
    }
}

impl PartialOrd for Head<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head<'_> {}
