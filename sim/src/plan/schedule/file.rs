//! Prints and parses schedule files.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use super::fields::Fields;
use super::{Fault, ScheduledFault};
use crate::devices::network::LinkSelector;
use crate::devices::time::{MICRO, MICROS_EXPECTED, Nanos, SECOND, parse_micros};
use crate::plan::script::{self, ActionKind, ClientAction};

/// Maximum size of a schedule file. The script of a simulated minute takes a few megabytes.
pub const FILE_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of lines. Even an empty line takes memory while the file is parsed.
const LINES_MAX: usize = 1_000_000;
/// Maximum length of a line: several times the largest request, which is written in hex.
const LINE_BYTES_MAX: usize = 16 << 20;
/// Maximum duration of a fault or a timeout. It equals the longest run, one day.
pub(super) const SPAN_MAX: Nanos = 86_400 * SECOND;
/// Maximum product of the factors of the slowdowns that apply at the same time.
const SLOWDOWN_MAX: u64 = 1_000_000_000;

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

/// The contents of a schedule file, apart from its settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScheduleFile {
    /// The seed that it was made for, if it names one.
    pub(crate) seed: Option<u64>,
    /// The faults.
    pub(crate) faults: Vec<ScheduledFault>,
    /// The script: what clients do.
    pub(crate) client_actions: Vec<ClientAction>,
}

/// Returns `text` without a byte order mark, and with `\n` as its only line ending.
///
/// # Errors
/// It has too many lines.
pub(crate) fn normalize(text: &str) -> Result<String, String> {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    match text.lines().nth(LINES_MAX) {
        Some(_) => Err(format!("the file has more than the limit of {LINES_MAX} lines")),
        None => Ok(text),
    }
}

/// Parses the lines of a schedule file that are left once its settings have been taken out.
///
/// # Errors
/// Reports the first invalid line with its number, or overlapping slowdowns that exceed the limit.
pub(crate) fn parse(text: &str) -> Result<ScheduleFile, ParseError> {
    let mut file = ScheduleFile::default();
    for (number, line) in text.lines().enumerate().map(|(n, line)| (n + 1, line.trim())) {
        file.add(line).map_err(|error| ParseError(format!("line {number}: {error}")))?;
    }
    // By time, as they are printed. Simultaneous ones keep their order.
    file.faults.sort_by_key(|fault| fault.at);
    file.client_actions.sort_by_key(|action| action.at);
    check_slowdowns(&file.faults)?;
    Ok(file)
}

impl ScheduleFile {
    fn add(&mut self, line: &str) -> Result<(), ParseError> {
        match line {
            "" => {}
            _ if line.len() > LINE_BYTES_MAX => {
                return Err(ParseError(format!("the line is longer than the limit of {LINE_BYTES_MAX} bytes")));
            }
            _ if line.starts_with('#') => match (self.seed, seed_of(line)?) {
                (Some(seed), Some(other)) if seed != other => {
                    return Err(ParseError(format!(
                        "this line names seed {other}, but an earlier line names seed {seed}"
                    )));
                }
                (seed, other) => self.seed = seed.or(other),
            },
            _ if line.starts_with("set ") => {
                return Err(ParseError(match line["set ".len()..].split_once('=') {
                    Some((name, _)) => format!("unknown setting {}", name.trim()),
                    None => format!("expected `set name=value`, found `{line}`"),
                }));
            }
            _ if script::is_client_action(line) => {
                let action: ClientAction = line.parse().map_err(ParseError)?;
                if matches!(action.kind, ActionKind::Request { patience: SPAN_MAX.., .. }) {
                    return Err(ParseError(format!("{action}: the timeout (patience=) must be less than a day")));
                }
                self.client_actions.push(action);
            }
            _ => self.faults.push(line.parse()?),
        }
        Ok(())
    }
}

/// Checks that the faults which slow a disk or an applier down at the same time stay within [`SLOWDOWN_MAX`]. `faults` are
/// in the order of their times.
fn check_slowdowns(faults: &[ScheduledFault]) -> Result<(), ParseError> {
    // The end and the factor of each fault that lasts, by its kind and its member.
    let mut lasting: BTreeMap<(bool, usize), Vec<(Nanos, u64)>> = BTreeMap::new();
    for fault in faults {
        let (target, factor) = match fault.fault {
            Fault::SlowDisk { member, factor: factor @ 2.., .. } => ((false, member), factor),
            Fault::SlowApply { member, factor: factor @ 2.., .. } => ((true, member), factor),
            _ => continue,
        };
        let lasting = lasting.entry(target).or_default();
        lasting.retain(|(end, _)| *end > fault.at);
        lasting.push((fault.at.saturating_add(fault.fault.span()), factor));
        if lasting.iter().map(|(_, factor)| *factor).fold(1, u64::saturating_mul) > SLOWDOWN_MAX {
            return Err(ParseError(format!(
                "{fault}: too slow: the factors of overlapping faults multiply to more than {SLOWDOWN_MAX}"
            )));
        }
    }
    Ok(())
}

/// The seed that a schedule was printed for, if the comment is `# seed N` or begins with `# seed N:`.
fn seed_of(comment: &str) -> Result<Option<u64>, ParseError> {
    let word = comment.strip_prefix("# seed ").and_then(|rest| rest.split(':').next()).map(str::trim);
    let is_meant_as_seed = |word: &&str| !word.contains(' ') && word.contains(|char: char| char.is_ascii_digit());
    let parse = |word: &str| word.parse().map_err(|_| ParseError(format!("{word} is not a seed")));
    word.filter(is_meant_as_seed).map(parse).transpose()
}

/// Displays a span in whole microseconds, the resolution of schedule files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span(pub(crate) Nanos);

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}us", self.0 / MICRO)
    }
}

/// Prints the `from=` and `to=` fields of a fault. Prints nothing for all links.
impl fmt::Display for LinkSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut end = |name: &str, member: Option<usize>| member.map_or(Ok(()), |member| write!(f, " {name}={member}"));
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

impl FromStr for ScheduledFault {
    type Err = ParseError;

    fn from_str(line: &str) -> Result<Self, ParseError> {
        let (at, name, fields) = Fields::split(line)?;
        let fault = Fault::from_fields(name, &fields)?;
        fields.check_known(name, &fault).map(|()| Self { at, fault })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::swarm::{Choices, Setup};

    #[test]
    fn lines_are_counted_whatever_their_ending() {
        assert_eq!(normalize(&"\r\n".repeat(LINES_MAX)).unwrap(), "\n".repeat(LINES_MAX));
        assert!(normalize(&"\r".repeat(LINES_MAX + 1)).unwrap_err().contains("limit of 1000000 lines"));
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
        assert_eq!(kinds.len(), 43, "the swarm draws every kind of fault: {kinds:?}");
    }

    #[test]
    fn a_file_is_for_the_seed_that_its_first_comment_names() {
        assert_eq!(parse("# seed 7: 3 members\n# seed 7\n# seed 8 fails too").map(|file| file.seed), Ok(Some(7)));
        assert_eq!(
            parse("# seed 7: 3 members\n# seed 8: 5 members"),
            Err(ParseError("line 2: this line names seed 8, but an earlier line names seed 7".into()))
        );
    }

    #[test]
    fn files_with_former_names_are_still_read() {
        let lines = [
            ("rot member=1 down=2us", "log-bit-rot member=1 down=2us"),
            ("skew member=1", "divergence member=1"),
            ("decay member=1", "state-bit-rot member=1"),
            (
                "storm from=0 loss=1 duplicate=2 straggle=3 late=4us span=5us",
                "lossy-links from=0 loss=1 duplicate=2 reorder=3 reorder-delay=4us span=5us",
            ),
            ("stall member=1 span=2us", "disk-stall member=1 span=2us"),
            ("full member=1 room=2 span=3us", "disk-full member=1 room=2 span=3us"),
            ("trip member=1 changes=2 down=3us", "crash-point member=1 changes=2 down=3us"),
            ("trip-power member=1 changes=2 down=3us", "crash-point-power member=1 changes=2 down=3us"),
            ("harass after=1us span=2us", "disrupt-leaders after=1us span=2us"),
            ("topple after=1us span=2us", "isolate-leaders after=1us span=2us"),
            ("outcast member=1 plight=deaf", "straggler member=1 impairment=deaf"),
        ];
        let old: String = lines.iter().map(|(former, _)| format!("5us {former}\n")).collect();
        let file = parse(&format!("# seed 7: 3 members\n{old}")).expect("all names are known");
        assert_eq!(file.seed, Some(7));
        let faults: Vec<String> = file.faults.iter().map(|fault| fault.fault.to_string()).collect();
        assert_eq!(faults, lines.map(|(_, current)| current));
    }

    #[test]
    fn no_part_of_a_line_is_ignored() {
        let wrong = [
            ("# seed 18446744073709551616: 3 members", "18446744073709551616 is not a seed"),
            ("# seed 7x", "7x is not a seed"),
            ("5us kill member=1 down=1us kill=3", "kill has no kill="),
            ("5us kill member=1 down=1us 1=2", "kill has no 1="),
        ];
        for (line, because) in wrong {
            assert_eq!(parse(line), Err(ParseError(format!("line 1: {because}"))));
        }
    }

    #[test]
    fn long_lines_are_refused() {
        assert!(parse(&"#".repeat(LINE_BYTES_MAX)).is_ok());
        assert!(parse(&"#".repeat(LINE_BYTES_MAX + 1)).unwrap_err().0.contains("longer than the limit"));
        let fields: String = (0..=16).map(|n| format!(" f{n}=1")).collect();
        assert_eq!(parse(&format!("5us kill{fields}")), Err(ParseError("line 1: kill has more than 16 fields".into())));
    }

    #[test]
    fn only_slowdowns_that_overlap_multiply() {
        let slow = |at: u64| format!("{at}us slow-disk member=0 factor=10000 span=10us\n");
        assert!(parse(&[0, 5, 10].map(slow).concat()).is_ok());
        assert!(parse(&[0, 5, 9].map(slow).concat()).unwrap_err().0.contains("too slow"));
    }

    #[test]
    fn errors_name_the_wrong_word() {
        assert_eq!(parse("\nset luck=2"), Err(ParseError("line 2: unknown setting luck".into())));
        assert_eq!(parse("\n5us fry x=1"), Err(ParseError("line 2: unknown fault fry".into())));
        assert_eq!("5us fry member=1".parse::<ScheduledFault>(), Err(ParseError("unknown fault fry".into())));
        assert_eq!("5us kill member=1".parse::<ScheduledFault>(), Err(ParseError("missing field down=".into())));
        assert_eq!("5us heal-all span=1us".parse::<ScheduledFault>(), Err(ParseError("unknown fault heal-all".into())));
        assert_eq!(
            "5us kill member=1 down=1us span=2us".parse::<ScheduledFault>(),
            Err(ParseError("kill has no span=".into()))
        );
        assert_eq!(
            "5us kill member=1 member=2 down=1us".parse::<ScheduledFault>(),
            Err(ParseError("member= is given twice".into()))
        );
        assert!("soon kill".parse::<ScheduledFault>().is_err());
    }
}
