//! Finds the oldest restorable state, which is the first complete base.

use quorate_core::LogIndex;

use super::lane::Lane;
use super::listing::{Listing, Parts};
use super::object::{Id, Point};
use super::turn::Turn;

#[derive(Default)]
pub(super) struct Oldest {
    pub(super) lane: Lane,
    pub(super) point: Option<Point>,
    /// Whether `point` may be out of date.
    pub(super) is_due: bool,
    search: Option<(Listing, Parts)>,
}

impl Oldest {
    pub(super) fn advance<S>(&mut self, timeline: Id, turn: &mut Turn<'_, S>) {
        if self.search.is_none() && std::mem::take(&mut self.is_due) {
            self.search = Some((Listing::bases(timeline, LogIndex(0)), Parts::default()));
        }
        while let Some((listing, parts)) = &mut self.search {
            let Some(page) = listing.next(&mut self.lane, turn) else { return };
            let first = page.names.into_iter().find(|name| parts.add(*name).0);
            if first.is_some() || page.is_last {
                (self.point, self.search) = (first.map(|name| name.end), None);
            }
        }
    }
}
