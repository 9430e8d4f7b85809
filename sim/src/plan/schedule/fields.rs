//! The fields of a fault in a schedule file, and the formats of their values.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use super::aim::{MEMBERS_MAX, Role, Target};
use super::file::{ParseError, SPAN_MAX, Span, current_name, parse_span};
use crate::devices::name::Name;
use crate::devices::network::LinkSelector;
use crate::devices::time::Nanos;

/// The `name=value` pairs after a fault's name.
pub(crate) struct Fields<'a> {
    values: BTreeMap<&'a str, &'a str>,
    /// The members that the fields name.
    pub(super) targets: Vec<Target>,
    /// The positions in `targets` of each field that names members.
    positions: BTreeMap<&'a str, Range<usize>>,
    /// Selects the member that is read from a list of members.
    pub(super) selected: usize,
}

impl<'a> Fields<'a> {
    /// Parses the `words` after the name of a fault, which has the fields `known`, each with its default.
    pub(super) fn parse(
        fault: &str,
        known: &[(&'static str, Option<&'static str>)],
        words: impl Iterator<Item = &'a str>,
    ) -> Result<Self, ParseError> {
        let mut fields = Self { values: BTreeMap::new(), targets: Vec::new(), positions: BTreeMap::new(), selected: 0 };
        let expected = || Vec::from_iter(known.iter().map(|(name, _)| format!("{name}="))).join(", ");
        for word in words {
            let Some((name, value)) = word.split_once('=') else {
                return Err(ParseError(format!("{word} is not name=value: {fault} has {}", expected())));
            };
            // A former name of a setting, such as `fate`, may be the current name of a field.
            let is_current = known.iter().any(|(other, _)| *other == name);
            let (name, targets) = match if is_current { name } else { current_name(name) } {
                "side" if fault == "partition" => ("member", Some(parse_mask(value))),
                name @ ("member" | "from" | "to") => (name, Some(parse_targets(name, value))),
                name => (name, None),
            };
            if known.iter().all(|(other, _)| *other != name) {
                return Err(ParseError(format!("{fault} has no {name}=, only {}", expected())));
            }
            if fields.values.insert(name, value).is_some() {
                return Err(ParseError(format!("{name}= is given twice")));
            }
            if let Some(targets) = targets {
                let added = targets.and_then(|targets| fields.add_targets(name, targets));
                added.map_err(|error| ParseError(format!("{word}: {error}")))?;
            }
        }
        for (name, default) in known.iter().filter_map(|(name, default)| Some((*name, (*default)?))) {
            fields.values.entry(name).or_insert(default);
        }
        Ok(fields)
    }

    fn add_targets(&mut self, name: &'a str, targets: Vec<Target>) -> Result<(), String> {
        let start = self.targets.len();
        for target in targets {
            let is_unique = matches!(target, Target::Member(_) | Target::Role(Role::Leader | Role::Same));
            if is_unique && self.targets.contains(&target) {
                return Err("the line names this member twice".into());
            }
            self.targets.push(target);
        }
        self.positions.insert(name, start..self.targets.len());
        Ok(())
    }

    /// Returns the number of members in the field `member`.
    pub(super) fn members(&self) -> usize {
        self.positions.get("member").map_or(0, Range::len)
    }

    fn text(&self, name: &str) -> &'a str {
        self.values.get(name).expect("the table has a default for each field that names no member")
    }

    fn positions(&self, name: &str) -> Result<Range<usize>, ParseError> {
        let missing = || ParseError(format!("missing {name}=: {}", "".parse::<Target>().expect_err("no word")));
        self.positions.get(name).cloned().ok_or_else(missing)
    }
}

fn parse_targets(name: &str, list: &str) -> Result<Vec<Target>, String> {
    match list.split(',').map(str::parse).collect::<Result<Vec<_>, _>>()? {
        targets if targets.len() > 1 && name != "member" => Err("expected one member".into()),
        targets if targets.len() > MEMBERS_MAX / 2 => Err("no cluster has so many members".into()),
        targets => Ok(targets),
    }
}

/// Parses the bit mask with which saved schedules name the members on one side of a partition.
fn parse_mask(text: &str) -> Result<Vec<Target>, String> {
    let mask = text.parse::<u32>().ok().filter(|mask| *mask > 0).ok_or("expected a bit mask of members")?;
    Ok(bits(mask.into()).map(Target::Member).collect())
}

/// Returns the members in a bit mask.
pub(crate) fn bits(mask: u64) -> impl Iterator<Item = usize> {
    (0..u64::BITS as usize).filter(move |member| mask >> member & 1 == 1)
}

/// The way in which a field of type `T` is written.
pub(crate) trait Format<T: fmt::Display> {
    /// Parses the field `name`. It returns a member as its position among the line's targets.
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<T, ParseError>;

    /// Prints the field, with a space before it.
    fn write(&self, f: &mut fmt::Formatter<'_>, name: &str, value: T) -> fmt::Result {
        write!(f, " {name}={value}")
    }

    /// Applies `change` to each member that the field names.
    fn map_members(&self, _value: &mut T, _change: &mut dyn FnMut(usize) -> usize) {}

    /// Applies `change` to the field if it is a span.
    fn map_span(&self, _value: &mut T, _change: &dyn Fn(Nanos) -> Nanos) {}
}

/// One member. A list of members repeats the fault for each of them.
pub(crate) struct Member;

impl Format<usize> for Member {
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<usize, ParseError> {
        Ok(fields.positions(name)?.start + fields.selected)
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, name: &str, value: usize) -> fmt::Result {
        write!(f, " {name}={}", Name(value))
    }

    fn map_members(&self, value: &mut usize, change: &mut dyn FnMut(usize) -> usize) {
        *value = change(*value);
    }
}

/// A list of members, which the fault keeps as a bit mask.
pub(crate) struct Side;

impl Format<u64> for Side {
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<u64, ParseError> {
        Ok(fields.positions(name)?.map(|position| 1 << position).sum())
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, name: &str, value: u64) -> fmt::Result {
        write!(f, " {name}={}", Vec::from_iter(bits(value).map(|member| Name(member).to_string())).join(","))
    }

    fn map_members(&self, value: &mut u64, change: &mut dyn FnMut(usize) -> usize) {
        *value = bits(*value).fold(0, |mask, member| mask | 1 << change(member));
    }
}

/// All links, unless the line names a sender with `from=` or a receiver with `to=`.
pub(crate) struct Links;

impl Format<LinkSelector> for Links {
    fn read(&self, fields: &Fields<'_>, _name: &str) -> Result<LinkSelector, ParseError> {
        Ok(LinkSelector { from: Member.read(fields, "from").ok(), to: Member.read(fields, "to").ok() })
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, _name: &str, value: LinkSelector) -> fmt::Result {
        write!(f, "{value}")
    }

    fn map_members(&self, value: &mut LinkSelector, change: &mut dyn FnMut(usize) -> usize) {
        value.from.iter_mut().chain(&mut value.to).for_each(|member| *member = change(*member));
    }
}

/// Any number of the field's type.
pub(crate) struct Number;

impl<T: FromStr + fmt::Display> Format<T> for Number {
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<T, ParseError> {
        let text = fields.text(name);
        text.parse().map_err(|_| ParseError(format!("{name}={text}: expected a whole number")))
    }
}

/// A number from the first value to the second.
pub(crate) struct Between(pub(crate) u64, pub(crate) u64);

impl Format<u64> for Between {
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<u64, ParseError> {
        let (text, Self(min, max)) = (fields.text(name), self);
        let value = text.parse().ok().filter(|value| (min..=max).contains(&value));
        value.ok_or_else(|| ParseError(format!("{name}={text}: expected {min} to {max}")))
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
        let text = fields.text(name);
        let span = parse_span(text)?;
        if span > SPAN_MAX { Err(ParseError(format!("{name}={text} is longer than a day"))) } else { Ok(span) }
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, name: &str, value: Nanos) -> fmt::Result {
        write!(f, " {name}={}", Span(value))
    }

    fn map_span(&self, value: &mut Nanos, change: &dyn Fn(Nanos) -> Nanos) {
        *value = change(*value);
    }
}

/// A value of an enum from `words!`.
pub(crate) struct Word;

impl<T: FromStr<Err = String> + fmt::Display> Format<T> for Word {
    fn read(&self, fields: &Fields<'_>, name: &str) -> Result<T, ParseError> {
        let text = fields.text(name);
        text.parse().map_err(|error| ParseError(format!("{name}={text}: {error}")))
    }
}
