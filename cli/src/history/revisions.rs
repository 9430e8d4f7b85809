//! The value of `--revisions`.

use crate::failure::{Failure, Result};

/// A range of revisions as the user typed it. Both ends are included, and `None` is an open end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Revisions {
    pub(crate) first: Option<i64>,
    pub(crate) last: Option<i64>,
}

/// The changes that lead from the state at revision `base` to the state at revision `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    pub(crate) base: i64,
    pub(crate) last: i64,
}

impl Revisions {
    /// Parses `A..B`, `A..`, `..B` or `A`. An empty text selects all revisions.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let invalid = |reason| Failure::bad_args(format!("invalid --revisions {text:?}: {reason}"));
        let end = |end: &str| match end.parse() {
            _ if end.is_empty() => Ok(None),
            Ok(revision @ 1..) => Ok(Some(revision)),
            Ok(_) => Err(invalid("revisions start at 1")),
            Err(_) => Err(invalid("expected a revision such as 120, or a range such as 120..135")),
        };
        let (first, last) = text.split_once("..").unwrap_or((text, text));
        match (end(first)?, end(last)?) {
            (Some(first), Some(last)) if first > last => Err(invalid("the older revision must come first")),
            (first, last) => Ok(Self { first, last }),
        }
    }

    /// The revision before the first change. Revision 1 is the empty store, and a read at 0 would return the current state.
    pub(crate) fn base(self) -> i64 {
        self.first.map_or(1, |first| (first - 1).max(1))
    }
}
