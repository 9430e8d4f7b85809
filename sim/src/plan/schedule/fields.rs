//! The fields of a fault in a schedule file, and the formats of their values.

use std::fmt;
use std::str::FromStr;

use super::Impairment;
use super::file::{ParseError, SPAN_MAX, Span, current_name, parse_span};
use crate::devices::network::LinkSelector;
use crate::devices::time::Nanos;

/// Maximum number of `name=value` fields of a fault: more than any fault has.
const FIELDS_MAX: usize = 16;

/// The `name=value` pairs after a fault's name.
pub(crate) struct Fields<'a>(Vec<(&'a str, &'a str)>);

impl<'a> Fields<'a> {
    /// Splits a line into the time, the name and the fields of a fault.
    pub(crate) fn split(line: &'a str) -> Result<(Nanos, &'a str, Self), ParseError> {
        let mut words = line.split_whitespace();
        let at = parse_span(words.next().unwrap_or_default())?;
        let name =
            words.next().map(current_name).ok_or_else(|| ParseError("expected a fault after the time".into()))?;
        let fields = words.map(|word| match word.split_once('=') {
            Some((key, value)) => Ok((current_name(key), value)),
            None => Err(ParseError(format!("expected name=value, found {word}"))),
        });
        let fields = Fields(fields.collect::<Result<_, _>>()?);
        if fields.0.len() > FIELDS_MAX {
            return Err(ParseError(format!("{name} has more than {FIELDS_MAX} fields")));
        }
        for (n, (key, _)) in fields.0.iter().enumerate() {
            if fields.0[..n].iter().any(|(other, _)| other == key) {
                return Err(ParseError(format!("{key}= is given twice")));
            }
        }
        Ok((at, name, fields))
    }

    /// Rejects a field that `fault` does not have, and therefore does not print.
    pub(crate) fn check_known(&self, name: &str, fault: &dyn fmt::Display) -> Result<(), ParseError> {
        let printed = fault.to_string();
        let unknown = self.0.iter().find(|(key, _)| !printed.contains(&format!(" {key}=")));
        unknown.map_or(Ok(()), |(key, _)| Err(ParseError(format!("{name} has no {key}="))))
    }

    fn text(&self, name: &str) -> Result<&'a str, ParseError> {
        let field = self.0.iter().find(|(key, _)| *key == name);
        field.map(|(_, text)| *text).ok_or_else(|| ParseError(format!("missing field {name}=")))
    }
}

/// The way in which a field of type `T` is written.
pub(crate) trait Format<T: fmt::Display> {
    /// Parses the field `name`.
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<T, ParseError>;

    /// Prints the field, with a space before it.
    fn write(&self, f: &mut fmt::Formatter<'_>, name: &str, value: T) -> fmt::Result {
        write!(f, " {name}={value}")
    }
}

/// Any number of the field's type.
pub(crate) struct Number;

impl<T: FromStr + fmt::Display> Format<T> for Number {
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<T, ParseError> {
        let text = fields.text(name)?;
        text.parse().map_err(|_| ParseError(format!("{name}={text} is not a number")))
    }
}

/// A number up to this maximum.
pub(crate) struct AtMost(pub(crate) u64);

impl Format<u64> for AtMost {
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<u64, ParseError> {
        let (value, max): (u64, _) = (Number.read(fields, name)?, self.0);
        if value > max { Err(ParseError(format!("{name}={value} exceeds the maximum of {max}"))) } else { Ok(value) }
    }
}

/// A signed number of 32 bits, so that arithmetic on it cannot overflow.
pub(crate) struct Signed;

impl Format<i64> for Signed {
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<i64, ParseError> {
        let value: i32 = Number.read(fields, name)?;
        Ok(value.into())
    }
}

/// A span of up to a day, in whole microseconds.
pub(crate) struct Time;

impl Format<Nanos> for Time {
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<Nanos, ParseError> {
        let text = fields.text(name)?;
        let span = parse_span(text)?;
        if span > SPAN_MAX { Err(ParseError(format!("{name}={text} is longer than a day"))) } else { Ok(span) }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, name: &str, value: Nanos) -> fmt::Result {
        write!(f, " {name}={}", Span(value))
    }
}

/// A value of an enum from `words!`.
pub(crate) struct Word;

impl<T: FromStr<Err = String> + fmt::Display> Format<T> for Word {
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<T, ParseError> {
        let text = fields.text(name)?;
        text.parse().map_err(|error| ParseError(format!("{name}={text}: {error}")))
    }
}

/// All links, unless the line names a sender with `from=` or a receiver with `to=`.
pub(crate) struct Links;

impl Format<LinkSelector> for Links {
    fn read(&self, fields: &Fields<'_>, _name: &str) -> Result<LinkSelector, ParseError> {
        let end = |name| fields.text(name).is_ok().then(|| Number.read(fields, name)).transpose();
        Ok(LinkSelector { from: end("from")?, to: end("to")? })
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, _name: &str, value: LinkSelector) -> fmt::Result {
        write!(f, "{value}")
    }
}

/// The name of an [`Impairment`].
pub(crate) struct Impaired;

impl Format<Impairment> for Impaired {
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<Impairment, ParseError> {
        let text = fields.text(name)?;
        let impairment = IMPAIRMENTS.iter().find(|(_, word)| *word == text).map(|(impairment, _)| *impairment);
        impairment.ok_or_else(|| {
            ParseError(format!("{name}={text} is not one of {}", IMPAIRMENTS.map(|(_, word)| word).join(", ")))
        })
    }
}

const IMPAIRMENTS: [(Impairment, &str); 5] = [
    (Impairment::Down, "down"),
    (Impairment::Isolated, "isolated"),
    (Impairment::Deaf, "deaf"),
    (Impairment::Mute, "mute"),
    (Impairment::Slow, "slow"),
];

impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, name) = IMPAIRMENTS.iter().find(|(impairment, _)| impairment == self).expect("all are named");
        f.write_str(name)
    }
}
