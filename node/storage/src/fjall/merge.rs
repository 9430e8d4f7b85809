//! Merges the sorted runs of write buffers into one iterator, and lays them over other rows.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::ControlFlow;

use quorate_core::Blob;

use super::buffer::{Write, Writes};

/// The writes of several runs in ascending key order. If several runs write one key, the first run counts.
pub(super) struct Merge<'a> {
    heads: BinaryHeap<Head<'a>>,
}

/// The next write of a run, and those that follow it.
struct Head<'a> {
    write: Write<'a>,
    run: usize,
    rest: Writes<'a>,
}

impl<'a> Merge<'a> {
    pub(super) fn new(runs: impl Iterator<Item = Writes<'a>>) -> Self {
        let heads = runs.enumerate().filter_map(|(run, mut rest)| Some(Head { write: rest.next()?, run, rest }));
        Self { heads: heads.collect() }
    }

    /// Calls `visit` for these writes and for the ascending `rows` that they do not replace, in key order, until it returns
    /// `Break`.
    pub(super) fn over<B>(
        self,
        rows: impl Iterator<Item = fjall::Result<(Blob, Blob)>>,
        mut visit: impl FnMut(&[u8], Option<Blob>) -> ControlFlow<B>,
    ) -> fjall::Result<ControlFlow<B>> {
        let mut writes = self.peekable();
        for row in rows {
            let (key, value) = row?;
            let mut is_replaced = false;
            while let Some(write) = writes.next_if(|write| *write.key <= *key) {
                is_replaced = *write.key == *key;
                if let end @ ControlFlow::Break(_) = visit(write.key, write.value.cloned()) {
                    return Ok(end);
                }
            }
            if !is_replaced && let end @ ControlFlow::Break(_) = visit(&key, Some(value)) {
                return Ok(end);
            }
        }
        Ok(writes.try_for_each(|write| visit(write.key, write.value.cloned())))
    }

    /// Takes the next write of `head`.
    fn step(mut head: PeekMut<'_, Head<'a>>) -> Write<'a> {
        match head.rest.next() {
            Some(next) => std::mem::replace(&mut head.write, next),
            None => PeekMut::pop(head).write,
        }
    }
}

impl<'a> Iterator for Merge<'a> {
    type Item = Write<'a>;

    fn next(&mut self) -> Option<Write<'a>> {
        let write = Self::step(self.heads.peek_mut()?);
        while let Some(head) = self.heads.peek_mut()
            && head.write.key == write.key
        {
            Self::step(head);
        }
        Some(write)
    }
}

/// The heap yields its greatest element, so the least key and the first run compare as greatest.
impl Ord for Head<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        (other.write.key, other.run).cmp(&(self.write.key, self.run))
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
