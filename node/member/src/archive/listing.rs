//! Lists a part of a timeline, a page at a time. Names start with an index, so a listing can skip the older objects.

use quorate_core::LogIndex;

use super::lane::{Action, Lane, Reply};
use super::object::{Id, Kind, Name};
use super::turn::Turn;

pub(super) struct Listing {
    directory: String,
    after: String,
}

pub(super) struct Page {
    pub(super) names: Vec<Name>,
    pub(super) is_last: bool,
}

impl Listing {
    /// Lists the segments and marks that start at `index` or later, in the order of their starts.
    pub(super) fn log(timeline: Id, index: LogIndex) -> Self {
        Self::new(format!("{timeline}/log"), index)
    }

    /// Lists the parts of the bases at `index` or later, base by base.
    pub(super) fn bases(timeline: Id, index: LogIndex) -> Self {
        Self::new(format!("{timeline}/base"), index)
    }

    fn new(directory: String, index: LogIndex) -> Self {
        Self { after: format!("{directory}/{index:020}"), directory }
    }

    /// Returns the next page if it has arrived. Otherwise requests it, if the lane is free.
    pub(super) fn next<S>(&mut self, lane: &mut Lane, turn: &mut Turn<'_, S>) -> Option<Page> {
        let limit = turn.config.page_names;
        if let Some(Reply::Names(mut texts)) = lane.receive_page(&mut turn.outbox) {
            lane.recover();
            let (names, is_last) = (texts.iter().filter_map(|text| Name::parse(text)).collect(), texts.len() < limit);
            self.after = texts.pop().unwrap_or_default();
            return Some(Page { names, is_last });
        }
        if lane.is_free(turn.now()) {
            let action = Action::Page { directory: self.directory.clone(), after: self.after.clone(), limit };
            lane.send(action, lane.page_timeout(), &mut turn.outbox);
        }
        None
    }
}

/// The parts of the base that a listing has reached.
#[derive(Default)]
pub(super) struct Parts(pub(super) Vec<Name>);

impl Parts {
    /// Returns whether `part` completes its base, and the parts of the preceding base if that was incomplete.
    pub(super) fn add(&mut self, part: Name) -> (bool, Vec<Name>) {
        let is_next_base = self.0.last().is_some_and(|last| (last.end, last.writer) != (part.end, part.writer));
        let incomplete = if is_next_base { std::mem::take(&mut self.0) } else { Vec::new() };
        let is_complete = part.kind == Kind::Part { number: self.0.len(), is_last: true };
        if is_complete {
            self.0.clear();
        } else {
            self.0.push(part);
        }
        (is_complete, incomplete)
    }
}
