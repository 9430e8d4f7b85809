//! The `link` lines of a scenario, which set the round trip between groups of members.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use super::aim::parse_member;
use super::fields::bits;
use super::file::{ParseError, Span};
use crate::devices::name::Name;
use crate::devices::time::{MICRO, Nanos, SECOND, parse_micros};

/// The round trips that a scenario may set.
pub(crate) const ROUND_TRIPS: RangeInclusive<Nanos> = 100 * MICRO..=SECOND;

/// The round trip between each member of one group and each member of another, in both directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Distance {
    /// The first group, as a bit mask.
    from: u64,
    /// The second group, or `None` for all members outside the first.
    to: Option<u64>,
    pub(crate) round_trip: Nanos,
}

impl Distance {
    /// Whether the line applies to the link between two machines.
    pub(crate) fn connects(self, one: usize, other: usize) -> bool {
        let to = self.to.unwrap_or(!self.from);
        let leads = |start: usize, end: usize| self.from >> start & 1 == 1 && to >> end & 1 == 1;
        one != other && (leads(one, other) || leads(other, one))
    }

    /// Returns the members that the line names.
    pub(crate) fn members(self) -> impl Iterator<Item = usize> {
        bits(self.from | self.to.unwrap_or(0))
    }
}

/// Parses the text after `link`.
impl FromStr for Distance {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let wrong = |problem: String| ParseError(format!("{problem}, as in `link from=m4,m5 round-trip=80ms`"));
        let mut from = None;
        let mut to = None;
        let mut round_trip = None;
        for word in text.split_whitespace() {
            let group = |list: &str| {
                let mask = list.split(',').try_fold(0_u64, |mask, name| Some(mask | 1 << parse_member(name)?));
                mask.ok_or_else(|| wrong(format!("{word}: list the members by name, without roles or spaces")))
            };
            let earlier = match word.split_once('=') {
                Some(("from", list)) => from.replace(group(list)?),
                Some(("to", list)) => to.replace(group(list)?),
                Some(("round-trip", span)) => {
                    let (least, most) = (Span(*ROUND_TRIPS.start()), Span(*ROUND_TRIPS.end()));
                    let span = parse_micros(span).filter(|span| ROUND_TRIPS.contains(span));
                    round_trip.replace(span.ok_or_else(|| wrong(format!("{word}: expected {least} to {most}")))?)
                }
                _ => return Err(wrong(format!("{word}: a link has only from=, to= and round-trip="))),
            };
            if earlier.is_some() {
                return Err(ParseError(format!("{word}: this field is given twice")));
            }
        }
        let (from, round_trip) =
            from.zip(round_trip).ok_or_else(|| wrong("a link needs from= and round-trip=".into()))?;
        Ok(Self { from, to, round_trip })
    }
}

impl fmt::Display for Distance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |mask| Vec::from_iter(bits(mask).map(|member| Name(member).to_string())).join(",");
        let to = self.to.map(|to| format!(" to={}", list(to))).unwrap_or_default();
        write!(f, "link from={}{to} round-trip={}", list(self.from), Span(self.round_trip))
    }
}
