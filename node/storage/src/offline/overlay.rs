//! Keeps the effects of a replayed log in memory.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use quorate_core::Blob;
use quorate_core::rows::{RowWrite, Rows};

/// Rows with changes that are not stored.
pub(super) struct Overlay {
    below: Box<dyn Rows + Sync>,
    above: BTreeMap<Blob, Option<Blob>>,
}

impl Overlay {
    pub(super) fn new(below: Box<dyn Rows + Sync>) -> Self {
        Self { below, above: BTreeMap::new() }
    }

    pub(super) fn write(&mut self, writes: Vec<RowWrite>) {
        self.above.extend(writes.into_iter().map(|write| (write.key, write.value)));
    }
}

impl Rows for Overlay {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        match self.above.get(key) {
            Some(changed) => changed.clone(),
            None => self.below.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        if from >= to {
            return;
        }
        let mut above = self.above.range::<[u8], _>((Bound::Included(from), Bound::Excluded(to))).peekable();
        let mut is_broken = false;
        self.below.scan(from, to, &mut |key, value| {
            let mut step = ControlFlow::Continue(());
            while let Some((changed, new)) = above.next_if(|(changed, _)| ***changed < *key) {
                if let Some(new) = new {
                    step = visit(changed, new.clone());
                }
                if step.is_break() {
                    is_broken = true;
                    return step;
                }
            }
            step = match above.next_if(|(changed, _)| ***changed == *key) {
                Some((_, Some(new))) => visit(key, new.clone()),
                Some((_, None)) => ControlFlow::Continue(()),
                None => visit(key, value),
            };
            is_broken = step.is_break();
            step
        });
        if is_broken {
            return;
        }
        for (key, new) in above {
            if let Some(new) = new
                && visit(key, new.clone()).is_break()
            {
                return;
            }
        }
    }
}
