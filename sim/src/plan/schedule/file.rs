//! Splits a schedule file into settings, faults and client actions, and prints its faults.

use std::fmt;
use std::str::FromStr;

use super::distance::Distance;
use super::expectation::Expectation;
use super::fields::Fields;
use super::{AimedFault, Fault, ScheduledFault};
use crate::devices::name::Name;
use crate::devices::network::LinkSelector;
use crate::devices::time::{MICRO, MICROS_EXPECTED, Nanos, SECOND, format_span, parse_micros};
use crate::plan::planned::FAULTS;
use crate::plan::script::{self, ActionKind, ClientAction};

/// Maximum size of a schedule file. The script of a simulated minute takes a few megabytes.
pub(crate) const FILE_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of lines. Even an empty line takes memory while the file is parsed.
const LINES_MAX: usize = 1_000_000;
/// Maximum length of a line: several times the largest request, which is written in hex.
const LINE_BYTES_MAX: usize = 16 << 20;
/// Maximum duration of a fault or a timeout. It equals the longest run, one day.
pub(super) const SPAN_MAX: Nanos = 86_400 * SECOND;

/// Faults and settings of saved schedules that concern code which no longer exists. Their lines have no effect.
const RETIRED: &[&str] =
    &["stall-copy", "threshold.SmallTableBytes", "threshold.ConversionRestChecks", "threshold.ConversionStalledChecks"];

/// Names that older files use, each with its current name.
const FORMER_NAMES: [(&str, &str); 15] = [
    ("rot", "log-bit-rot"),
    ("skew", "divergence"),
    ("decay", "state-bit-rot"),
    ("storm", "lossy-links"),
    ("stall", "disk-stall"),
    ("full", "disk-full"),
    ("trip", "crash-point"),
    ("trip-power", "crash-point-power"),
    ("harass", "disrupt-leaders"),
    ("topple", "isolate-leaders"),
    ("outcast", "straggler"),
    // Fields and settings.
    ("plight", "impairment"),
    ("straggle", "reorder"),
    ("late", "reorder-delay"),
    ("fate", "variation"),
];

/// The current name for a word of a schedule file.
pub(crate) fn current_name(word: &str) -> &str {
    FORMER_NAMES.iter().find(|(former, _)| *former == word).map_or(word, |(_, current)| current)
}

/// Describes a `word` that is none of the `known` names of its `kind`. It suggests the names that are longer or shorter forms
/// of the word, such as `election` for `election-timeout`, or else lists them all.
pub(crate) fn unknown(kind: &str, word: &str, known: &[impl AsRef<str>]) -> String {
    let known = Vec::from_iter(known.iter().map(AsRef::as_ref));
    let is_similar = |name: &&str| word.len() >= 3 && (name.contains(word) || word.contains(*name));
    match &Vec::from_iter(known.iter().copied().filter(is_similar))[..] {
        [] => format!("unknown {kind} {word:?}: expected one of {}", known.join(", ")),
        similar => format!("unknown {kind} {word:?}: did you mean {}?", similar.join(" or ")),
    }
}

/// The lines of a schedule file, each with its number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScheduleFile {
    /// The name and the value of each setting.
    pub(crate) settings: Vec<(usize, String, String)>,
    /// The `link` lines.
    pub(crate) distances: Vec<(usize, Distance)>,
    /// The `expect` lines.
    pub(crate) expectations: Vec<(usize, Expectation)>,
    /// The faults, in the order of their times.
    pub(crate) faults: Vec<(usize, AimedFault)>,
    /// The clients' script, in the order of its times.
    pub(crate) client_actions: Vec<(usize, ClientAction)>,
}

impl FromStr for ScheduleFile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        if text.lines().nth(LINES_MAX).is_some() {
            return Err(format!("the file has more than the limit of {LINES_MAX} lines"));
        }
        let mut file = Self::default();
        for (number, line) in (1..).zip(text.lines()) {
            file.add(number, line).map_err(|error| format!("line {number}: {error}"))?;
        }
        // Simultaneous lines keep their order.
        file.faults.sort_by_key(|(_, fault)| fault.at);
        file.client_actions.sort_by_key(|(_, action)| action.at);
        Ok(file)
    }
}

impl ScheduleFile {
    fn add(&mut self, number: usize, line: &str) -> Result<(), ParseError> {
        if line.len() > LINE_BYTES_MAX {
            return Err(ParseError(format!("the line is longer than the limit of {LINE_BYTES_MAX} bytes")));
        }
        let line = line.split('#').next().unwrap_or_default().trim();
        let mut words = line.split_whitespace();
        match (words.next(), words.next()) {
            (None, _) => {}
            (Some("set"), _) => {
                let Some((name, value)) = line["set".len()..].split_once('=') else {
                    return Err(ParseError(format!("expected `set name=value`, found `{line}`")));
                };
                if !RETIRED.contains(&name.trim()) {
                    self.settings.push((number, current_name(name.trim()).into(), value.trim().into()));
                }
            }
            (Some("link"), _) => self.distances.push((number, line["link".len()..].parse()?)),
            (Some("expect"), _) => {
                let expectation: Expectation = line["expect".len()..].parse()?;
                if let Some((earlier, _)) = self.expectations.iter().find(|(_, it)| it.figure == expectation.figure) {
                    return Err(ParseError(format!("line {earlier} bounds {} too; keep one line", expectation.figure)));
                }
                self.expectations.push((number, expectation));
            }
            (Some(time), Some(word @ ("set" | "link" | "expect"))) => {
                return Err(ParseError(format!("a `{word}` line applies to the whole run; remove `{time}`")));
            }
            (_, Some(fault)) if RETIRED.contains(&fault) => {}
            _ if script::is_client_action(line) => {
                let action: ClientAction = line.parse().map_err(ParseError)?;
                if matches!(action.kind, ActionKind::Request { patience: SPAN_MAX.., .. }) {
                    return Err(ParseError("the timeout (patience=) must be less than a day".into()));
                }
                self.client_actions.push((number, action));
            }
            _ => self.faults.push((number, line.parse()?)),
        }
        Ok(())
    }
}

/// Displays a span in whole microseconds, the resolution of schedule files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span(pub(crate) Nanos);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&if self.0 < MICRO { "0s".into() } else { format_span(self.0 / MICRO * MICRO) })
    }
}

/// Prints the `from=` and `to=` fields of a fault. Prints nothing for all links.
impl fmt::Display for LinkSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut end = |name: &str, end: Option<usize>| end.map_or(Ok(()), |end| write!(f, " {name}={}", Name(end)));
        end("from", self.from)?;
        end("to", self.to)
    }
}

impl fmt::Display for ScheduledFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", Span(self.at), self.fault)
    }
}

/// An error in a schedule file, or in one of its lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError(pub(crate) String);

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ParseError {}

pub(super) fn parse_span(text: &str) -> Result<Nanos, ParseError> {
    parse_micros(text).ok_or_else(|| ParseError(format!("{text} is not {MICROS_EXPECTED}")))
}

impl FromStr for AimedFault {
    type Err = ParseError;

    fn from_str(line: &str) -> Result<Self, ParseError> {
        let mut words = line.split_whitespace();
        let at = parse_span(words.next().unwrap_or_default()).map_err(|error| {
            ParseError(format!(
                "{error}; begin a line with `set`, `link` or `expect`, or with a time, as in `2s kill member=leader`"
            ))
        })?;
        let name = current_name(words.next().unwrap_or_default());
        let Some(row) = FAULTS.iter().find(|row| row.name == name) else {
            return Err(ParseError(unknown("fault", name, &Vec::from_iter(FAULTS.iter().map(|row| row.name)))));
        };
        let mut fields = Fields::parse(name, &row.fields(), words.clone())?;
        let mut patterns = vec![Fault::from_fields(row, &fields)?];
        // A partition puts its members on one side. Any other fault is repeated for each member.
        for selected in (1..fields.members()).filter(|_| name != "partition") {
            fields.selected = selected;
            patterns.push(Fault::from_fields(row, &fields)?);
        }
        let text = Vec::from_iter([name].into_iter().chain(words)).join(" ");
        Ok(Self { at, text, targets: fields.targets, patterns })
    }
}

impl FromStr for ScheduledFault {
    type Err = ParseError;

    fn from_str(line: &str) -> Result<Self, ParseError> {
        match line.parse::<AimedFault>()?.fixed().as_deref() {
            Some(&[fault]) => Ok(fault),
            _ => Err(ParseError("only a schedule file can name a role, or repeat a fault for several members".into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::swarm::{Choices, Setup};

    fn parse(text: &str) -> Result<ScheduleFile, String> {
        text.parse()
    }

    /// Returns the faults of `text`, which names no role.
    fn printed(text: &str) -> Vec<String> {
        let faults = parse(text).unwrap().faults.into_iter().flat_map(|(_, line)| line.fixed().unwrap());
        faults.map(|it| it.fault.to_string()).collect()
    }

    #[test]
    fn a_field_may_have_the_former_name_of_a_setting() {
        let fault = "lossy-requests topic=hashes fate=delay percent=60 delay=50ms span=10s";
        assert_eq!(printed(&format!("1s {fault}")), [fault]);
    }

    #[test]
    fn lines_are_counted_whatever_their_ending() {
        assert!(parse(&"\r\n".repeat(LINES_MAX)).is_ok());
        assert!(parse(&"\r".repeat(LINES_MAX + 1)).unwrap_err().contains("limit of 1000000 lines"));
    }

    #[test]
    fn a_schedule_survives_being_printed_and_parsed() {
        let mut kinds = std::collections::BTreeSet::new();
        for seed in 0..400 {
            for fault in Setup::generate(seed, Choices::default()).schedule {
                let line = fault.to_string();
                kinds.insert(line.split(' ').nth(1).unwrap().to_owned());
                assert_eq!(line.parse(), Ok(fault), "{line}");
            }
        }
        // In a seed's own run, the administrators decide about the membership as they go.
        kinds.extend(["add-member", "promote-member", "remove-member"].map(String::from));
        assert_eq!(kinds.len(), FAULTS.len(), "the swarm draws every kind of fault: {kinds:?}");
    }

    #[test]
    fn comments_have_no_effect() {
        let plain = parse("\n\nset keys=5\n1s kill member=m1").unwrap();
        assert_eq!(parse("# seed 7: x\n  # seed 8x\nset keys=5 # few\n1s kill member=m1# down=2s"), Ok(plain));
    }

    #[test]
    fn names_count_from_one_and_numbers_from_zero() {
        let text = "1s kill member=m1,2\n2s partition member=m3,m1\n3s partition side=5\n4s cut to=0 from=m2 span=5us";
        let expected = [
            "kill member=m1 down=1s",
            "kill member=m3 down=1s",
            "partition member=m1,m3 span=3s",
            "partition member=m1,m3 span=3s",
            "cut from=m2 to=m1 span=5us",
        ];
        assert_eq!(printed(text), expected);
    }

    #[test]
    fn files_with_former_names_are_still_read() {
        let lines = [
            ("rot member=1 down=2us", "log-bit-rot member=m2 down=2us"),
            ("skew member=1", "divergence member=m2"),
            ("decay member=1", "state-bit-rot member=m2"),
            (
                "storm from=0 loss=1 duplicate=2 straggle=3 late=4us span=5us",
                "lossy-links from=m1 loss=1 duplicate=2 reorder=3 reorder-delay=4us span=5us",
            ),
            ("stall member=1 span=2us", "disk-stall member=m2 span=2us"),
            ("full member=1 room=2 span=3us", "disk-full member=m2 room=2 span=3us"),
            ("trip member=1 changes=2 down=3us", "crash-point member=m2 changes=2 down=3us"),
            ("trip-power member=1 changes=2 down=3us", "crash-point-power member=m2 changes=2 down=3us"),
            ("harass after=1us span=2us", "disrupt-leaders after=1us span=2us"),
            ("topple after=1us span=2us", "isolate-leaders after=1us span=2us"),
            ("outcast member=1 plight=deaf", "straggler member=m2 impairment=deaf"),
        ];
        let old: String = lines.iter().map(|(former, _)| format!("5us {former}\n")).collect();
        assert_eq!(printed(&old), lines.map(|(_, current)| current));
    }

    #[test]
    fn long_lines_are_refused() {
        assert!(parse(&"#".repeat(LINE_BYTES_MAX)).is_ok());
        assert!(parse(&"#".repeat(LINE_BYTES_MAX + 1)).unwrap_err().contains("longer than the limit"));
    }
}
