//! Reads the values for a replay of the history in key order, and ahead of the replay.
//!
//! Consecutive revisions usually change distant keys, so each value would cost a block of the backend. The more revisions
//! are read together, the more of their values share a block.

use alloc::vec::Vec;
use core::ops::ControlFlow;

use super::{RevisionEvents, View, rows};
use crate::request::KeyValue;
use crate::rows::Rows;
use crate::{Blob, Revision};

/// A replay reads ahead at most this many times as much as it has used, so a short replay wastes little.
const GROWTH: u64 = 2;

/// The values of some consecutive revisions. It must serve only views of one history.
#[derive(Debug, Default)]
pub struct ReadAhead {
    /// Ascending by main and sub revision.
    values: Vec<((Revision, u32), Blob)>,
    /// The first revision of the previous read, and the revision after its last.
    previous_read: (Revision, Revision),
    /// The size of the values that the reads have used since they last jumped to another revision.
    used_bytes: u64,
}

impl ReadAhead {
    /// Returns `rows` with these values in front of them. Other rows are read without being cached.
    #[must_use]
    pub fn over<'a>(&'a self, rows: &'a dyn Rows) -> impl Rows + 'a {
        Overlay { ahead: self, rows }
    }

    /// Loads the values of `events`, which cover the revisions `from..=last`, and their `previous` values. If that needs the
    /// backend, it also loads those of the events that `following` returns for a number of bytes.
    pub(crate) fn load(
        &mut self,
        (view, rows): (&View, &dyn Rows),
        (events, from, last): (&[RevisionEvents], Revision, Revision),
        previous: bool,
        following: impl FnOnce(u64) -> Vec<RevisionEvents>,
    ) {
        let (start, end) = core::mem::replace(&mut self.previous_read, (from, last.next()));
        if !(start..=end).contains(&from) {
            self.used_bytes = 0;
        }
        let mut wanted = puts(events, previous);
        let places = Vec::from_iter(wanted.iter().map(place));
        if places.iter().any(|place| self.get(*place).is_none()) {
            wanted.append(&mut puts(&following(self.used_bytes.saturating_mul(GROWTH)), previous));
            self.replace(view, rows, wanted);
        }
        self.used_bytes += places.iter().filter_map(|place| self.get(*place)).map(|it| it.len() as u64).sum::<u64>();
    }

    /// Makes `wanted` the only values in memory.
    fn replace(&mut self, view: &View, rows: &dyn Rows, mut wanted: Vec<(KeyValue, u32)>) {
        wanted.sort_by_key(place);
        wanted.dedup_by_key(|put| place(put));
        self.values.retain(|(held, _)| wanted.binary_search_by_key(held, place).is_ok());
        wanted.retain(|put| self.get(place(put)).is_none());
        view.values(&Self::default().over(rows)).fill(&mut wanted, view.floor);
        self.values.extend(wanted.into_iter().map(|put| (place(&put), put.0.value)));
        self.values.sort_by_key(|(place, _)| *place);
    }

    fn get(&self, place: (Revision, u32)) -> Option<&Blob> {
        self.values.binary_search_by_key(&place, |(place, _)| *place).ok().map(|at| &self.values[at].1)
    }
}

fn place((kv, sub): &(KeyValue, u32)) -> (Revision, u32) {
    (kv.mod_revision, *sub)
}

/// Returns the puts among `revisions`, and the puts that their events replace if `previous` is set.
fn puts(revisions: &[RevisionEvents], previous: bool) -> Vec<(KeyValue, u32)> {
    let mut puts = Vec::new();
    for event in revisions.iter().flat_map(|revision| &revision.events) {
        if let Some((main, sub)) = event.previous.filter(|_| previous) {
            puts.push((KeyValue { mod_revision: main, ..event.kv.clone() }, sub));
        }
        if !event.deleted {
            puts.push((event.kv.clone(), event.sub));
        }
    }
    puts
}

struct Overlay<'a> {
    ahead: &'a ReadAhead,
    rows: &'a dyn Rows,
}

impl Rows for Overlay<'_> {
    fn get(&self, key: &[u8]) -> Option<Blob> {
        self.get_resident(key).or_else(|| self.rows.get_uncached(key))
    }

    fn get_resident(&self, key: &[u8]) -> Option<Blob> {
        let place = rows::parse_value(key).filter(|_| rows::is_value(key));
        place.and_then(|place| self.ahead.get(place).cloned()).or_else(|| self.rows.get_resident(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], Blob) -> ControlFlow<()>) {
        self.rows.scan(from, to, visit);
    }

    fn deleted_between(&self, from: &[u8], to: &[u8]) -> usize {
        self.rows.deleted_between(from, to)
    }
}
