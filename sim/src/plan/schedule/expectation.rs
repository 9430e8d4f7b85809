//! The figures that a what-if scenario measures, and the `expect` lines that bound them.

use std::fmt;
use std::str::FromStr;

use super::file::{ParseError, Span, unknown};
use crate::devices::time::{MILLI, parse_span};
use crate::plan::words::words;

words! {
    /// Something that the clients of a what-if scenario measure. A time is in milliseconds.
    pub(crate) Figure: WritePause "write-pause", WriteLatency "write-latency", FailedCalls "failed-calls",
    LostLeases "lost-leases", LeaderChanges "leader-changes"
}

impl Figure {
    /// All figures, in the order in which they are printed.
    pub(crate) const ALL: [Self; 5] =
        [Self::WritePause, Self::WriteLatency, Self::FailedCalls, Self::LostLeases, Self::LeaderChanges];

    fn is_time(self) -> bool {
        matches!(self, Self::WritePause | Self::WriteLatency)
    }

    /// Returns `value` with its unit.
    pub(crate) fn format(self, value: u64) -> String {
        if self.is_time() { Span(value.saturating_mul(MILLI)).to_string() } else { value.to_string() }
    }

    /// Returns a typical `expect` line.
    pub(crate) fn example(self) -> &'static str {
        match self {
            Self::WritePause => "expect write-pause<2s",
            Self::WriteLatency => "expect write-latency<50ms",
            Self::FailedCalls => "expect failed-calls<=20",
            Self::LostLeases => "expect lost-leases=0",
            Self::LeaderChanges => "expect leader-changes<=1",
        }
    }

    fn parse(self, text: &str) -> Option<u64> {
        if self.is_time() {
            parse_span(text).filter(|span| span.is_multiple_of(MILLI)).map(|span| span / MILLI)
        } else {
            text.parse().ok()
        }
    }
}

/// An upper bound on a figure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Expectation {
    pub(crate) figure: Figure,
    bound: u64,
    /// Whether the figure may equal the bound.
    is_inclusive: bool,
}

impl Expectation {
    pub(crate) fn is_met_by(self, value: u64) -> bool {
        value < self.bound || (self.is_inclusive && value == self.bound)
    }

    /// Returns the bound with its operator, such as `<2s`.
    pub(crate) fn condition(self) -> String {
        let operator = match (self.is_inclusive, self.bound) {
            (false, _) => "<",
            (true, 0) => "=",
            (true, _) => "<=",
        };
        format!("{operator}{}", self.figure.format(self.bound))
    }
}

/// Parses the text after `expect`.
impl FromStr for Expectation {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let is_operator = |character| matches!(character, '<' | '=' | '>');
        let text = text.trim();
        let (name, rest) = text.split_at(text.find(|it| is_operator(it) || it == ' ').unwrap_or(text.len()));
        let figure: Figure = name.parse().map_err(|_| ParseError(unknown("figure", name, Figure::WORDS)))?;
        let wrong = |problem: &str| ParseError(format!("expect {text}: {problem}, as in `{}`", figure.example()));

        let rest = rest.trim_start();
        let (operator, value) = rest.split_at(rest.find(|it| !is_operator(it)).unwrap_or(rest.len()));
        if !matches!(operator, "<" | "<=" | "=") {
            return Err(wrong("give an upper bound with < or <="));
        }
        let unit = if figure.is_time() { "a duration in whole milliseconds" } else { "a whole number" };
        let bound = figure.parse(value.trim()).ok_or_else(|| wrong(&format!("the bound must be {unit}")))?;
        match (operator, bound) {
            ("<", 0) => Err(wrong("no run can stay below 0; give a higher bound")),
            ("=", 1..) => Err(wrong("only 0 can follow =; give an upper bound with < or <=")),
            _ => Ok(Self { figure, bound, is_inclusive: operator != "<" }),
        }
    }
}

impl fmt::Display for Expectation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "expect {}{}", self.figure, self.condition())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_example_is_printed_as_it_is_written() {
        for figure in Figure::ALL {
            let expectation: Expectation = figure.example()["expect".len()..].parse().unwrap();
            assert_eq!((expectation.figure, expectation.to_string().as_str()), (figure, figure.example()));
        }
    }

    #[test]
    fn only_a_strict_bound_excludes_its_own_value() {
        let meets = |text: &str| [1_499, 1_500, 1_501].map(|it| text.parse::<Expectation>().unwrap().is_met_by(it));
        assert_eq!(meets("write-pause < 1.5s"), [true, false, false]);
        assert_eq!(meets("write-pause<=1500ms"), [true, true, false]);
    }
}
