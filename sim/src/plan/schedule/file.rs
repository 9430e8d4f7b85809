//! Prints and parses schedule files.

use std::collections::BTreeMap;
use std::fmt;
use std::mem::discriminant;
use std::str::FromStr;

use super::{Fault, Impairment, ScheduledFault, Setting};
use crate::devices::disk::DiskOperation;
use crate::devices::network::LinkSelector;
use crate::devices::time::{MICRO, MICROS_EXPECTED, Nanos, SECOND, parse_micros};
use crate::plan::script::{self, ActionKind, ClientAction};

/// Maximum size of a schedule file. The script of a simulated minute takes a few megabytes.
pub const FILE_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of lines. Even an empty line takes memory while the file is parsed.
const LINES_MAX: usize = 1_000_000;
/// Maximum length of a line: several times the largest request, which is written in hex.
const LINE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of `name=value` fields of a fault: more than any fault has.
const FIELDS_MAX: usize = 16;
/// Maximum duration of a fault or a timeout. It equals the longest run, one day.
const SPAN_MAX: Nanos = 86_400 * SECOND;
/// Maximum factor of a fault that slows something down: ten times what a seed draws.
const FACTOR_MAX: u64 = 10_000;
/// Maximum product of such factors that apply at the same time.
const SLOWDOWN_MAX: u64 = 1_000_000_000;
/// A rate of 100%, in parts per million.
const PPM_MAX: u64 = 1_000_000;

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
fn current_name(word: &str) -> &str {
    FORMER_NAMES.iter().find(|(former, _)| *former == word).map_or(word, |(_, current)| current)
}

/// The contents of a schedule file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduleFile {
    /// The seed that it was made for, if it names one.
    pub seed: Option<u64>,
    /// The settings that differ from the seed's own.
    pub settings: Vec<Setting>,
    /// The faults.
    pub faults: Vec<ScheduledFault>,
    /// The script: what clients do.
    pub client_actions: Vec<ClientAction>,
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

/// Parses a schedule file, which has one setting, fault or client action on each line.
///
/// # Errors
/// Reports the first invalid line with its number, or overlapping slowdowns that exceed the limit.
pub fn parse(text: &str) -> Result<ScheduleFile, ParseError> {
    let mut file = ScheduleFile::default();
    for (number, line) in text.lines().enumerate().map(|(n, line)| (n + 1, line.trim())) {
        file.add(line).map_err(|error| ParseError(format!("line {number}: {error}")))?;
    }
    // The duration comes first, because the valid range of other settings depends on it.
    file.settings.sort_by_key(|setting| !matches!(setting, Setting::Duration(_)));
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
                let setting: Setting = line.parse()?;
                if self.settings.iter().any(|other| discriminant(other) == discriminant(&setting)) {
                    return Err(ParseError(format!("{setting}: it is set twice")));
                }
                self.settings.push(setting);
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

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Duration(span) => write!(f, "set duration={}", Span(*span)),
            Self::ClientsFrom(at) => write!(f, "set clients-from={}", Span(*at)),
            Self::Clients(clients) => write!(f, "set clients={clients}"),
            Self::Watchers(watchers) => write!(f, "set watchers={watchers}"),
            Self::Admins(admins) => write!(f, "set admins={admins}"),
            Self::Contenders(contenders) => write!(f, "set contenders={contenders}"),
            Self::Controllers(controllers) => write!(f, "set controllers={controllers}"),
            Self::Variation(variation) => write!(f, "set variation={variation}"),
            Self::Script => write!(f, "set clients-follow=script"),
            Self::CatchupEntries(entries) => write!(f, "set catchup-entries={entries}"),
            Self::FlushBatches(batches) => write!(f, "set flush-batches={batches}"),
        }
    }
}

impl FromStr for Setting {
    type Err = ParseError;

    fn from_str(line: &str) -> Result<Self, ParseError> {
        let (name, value) = line
            .strip_prefix("set ")
            .and_then(|rest| rest.split_once('='))
            .map(|(name, value)| (name.trim(), value.trim()))
            .ok_or_else(|| ParseError(format!("expected `set name=value`, found `{line}`")))?;
        let number = || value.parse::<u64>().map_err(|_| ParseError(format!("{value} is not a number")));
        let count = || value.parse::<usize>().map_err(|_| ParseError(format!("{value} is not a number")));
        Ok(match current_name(name) {
            "duration" => Self::Duration(parse_span(value)?),
            "clients-from" => Self::ClientsFrom(parse_span(value)?),
            "clients" => Self::Clients(count()?),
            "watchers" => Self::Watchers(count()?),
            "admins" => Self::Admins(count()?),
            "contenders" => Self::Contenders(count()?),
            "controllers" => Self::Controllers(count()?),
            "variation" => Self::Variation(number()?),
            "catchup-entries" => Self::CatchupEntries(number()?),
            "flush-batches" => Self::FlushBatches(number()?),
            "clients-follow" if value == "script" => Self::Script,
            other => return Err(ParseError(format!("unknown setting {other}"))),
        })
    }
}

/// Displays a span in whole microseconds, the resolution of schedule files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span(pub(crate) Nanos);

impl FromStr for Span {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        parse_span(text).and_then(|span| {
            (span <= SPAN_MAX).then_some(Self(span)).ok_or(ParseError("it is longer than a day".into()))
        })
    }
}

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

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Kill { member, down } => write!(f, "kill member={member} down={}", Span(down)),
            Self::Upgrade { member, level, down } => {
                write!(f, "upgrade member={member} level={level} down={}", Span(down))
            }
            Self::Power { member, down } => write!(f, "power member={member} down={}", Span(down)),
            Self::Wipe { member, down } => write!(f, "wipe member={member} down={}", Span(down)),
            Self::LogBitRot { member, down } => write!(f, "log-bit-rot member={member} down={}", Span(down)),
            Self::Divergence { member } => write!(f, "divergence member={member}"),
            Self::StateBitRot { member } => write!(f, "state-bit-rot member={member}"),
            Self::LoseState { member, down } => write!(f, "lose-state member={member} down={}", Span(down)),
            Self::Blackout { down } => write!(f, "blackout down={}", Span(down)),
            Self::Pause { member, span } => write!(f, "pause member={member} span={}", Span(span)),
            Self::Partition { side, span } => write!(f, "partition side={side} span={}", Span(span)),
            Self::Cut { from, to, span } => write!(f, "cut from={from} to={to} span={}", Span(span)),
            Self::LossyLinks { links, loss_ppm, duplicate_ppm, reorder_ppm, reorder_delay_max, span } => write!(
                f,
                "lossy-links{links} loss={loss_ppm} duplicate={duplicate_ppm} reorder={reorder_ppm} reorder-delay={} span={}",
                Span(reorder_delay_max),
                Span(span)
            ),
            Self::SlowDisk { member, factor, span } => {
                write!(f, "slow-disk member={member} factor={factor} span={}", Span(span))
            }
            Self::DiskStall { member, span } => write!(f, "disk-stall member={member} span={}", Span(span)),
            Self::SlowApply { member, factor, span } => {
                write!(f, "slow-apply member={member} factor={factor} span={}", Span(span))
            }
            Self::DiskError { member, operation: DiskOperation::Sync } => write!(f, "fail-sync member={member}"),
            Self::DiskError { member, operation: DiskOperation::Write } => write!(f, "fail-write member={member}"),
            Self::DiskError { member, operation: DiskOperation::Read } => write!(f, "fail-read member={member}"),
            Self::DiskFull { member, room, span } => {
                write!(f, "disk-full member={member} room={room} span={}", Span(span))
            }
            Self::CrashPoint { member, changes, power, down } => {
                let name = if power { "crash-point-power" } else { "crash-point" };
                write!(f, "{name} member={member} changes={changes} down={}", Span(down))
            }
            Self::Throttle { links, bandwidth, queue, span } => {
                write!(f, "throttle{links} bandwidth={bandwidth} queue={} span={}", Span(queue), Span(span))
            }
            Self::ClockRate { member, ppm } => write!(f, "clock-rate member={member} ppm={ppm}"),
            Self::WallClock { member, by } => write!(f, "wall-clock member={member} by={by}"),
            Self::DisruptLeaders { after, span } => {
                write!(f, "disrupt-leaders after={} span={}", Span(after), Span(span))
            }
            Self::IsolateLeaders { after, span } => {
                write!(f, "isolate-leaders after={} span={}", Span(after), Span(span))
            }
            Self::DisruptTransitions { span } => write!(f, "disrupt-transitions span={}", Span(span)),
            Self::Transfer { member } => write!(f, "transfer member={member}"),
            Self::Straggler { member, impairment } => write!(f, "straggler member={member} impairment={impairment}"),
        }
    }
}

/// An error in a schedule file, or in one of its lines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ParseError(String);

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ParseError {}

/// The `name=number` pairs after a fault's name.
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

    pub(crate) fn value<T: FromStr<Err: fmt::Display>>(&self, name: &str) -> Result<T, ParseError> {
        let text = self.get::<String>(name)?;
        text.parse().map_err(|error| ParseError(format!("{name}={text}: {error}")))
    }

    fn get<T: FromStr>(&self, name: &str) -> Result<T, ParseError> {
        let (_, text) =
            self.0.iter().find(|(key, _)| *key == name).ok_or_else(|| ParseError(format!("missing field {name}=")))?;
        text.parse().map_err(|_| ParseError(format!("{name}={text} is not a number")))
    }

    fn at_most(&self, name: &str, max: u64) -> Result<u64, ParseError> {
        let value = self.get(name)?;
        if value > max { Err(ParseError(format!("{name}={value} exceeds the maximum of {max}"))) } else { Ok(value) }
    }

    fn span(&self, name: &str) -> Result<Nanos, ParseError> {
        let text = self.get::<String>(name)?;
        let span = parse_span(&text)?;
        if span > SPAN_MAX { Err(ParseError(format!("{name}={text} is longer than a day"))) } else { Ok(span) }
    }

    fn impairment(&self) -> Result<Impairment, ParseError> {
        let text = self.get::<String>("impairment")?;
        let impairment = IMPAIRMENTS.iter().find(|(_, name)| *name == text).map(|(impairment, _)| *impairment);
        impairment.ok_or_else(|| {
            ParseError(format!("impairment={text} is not one of {}", IMPAIRMENTS.map(|(_, name)| name).join(", ")))
        })
    }

    /// The links: all, unless the line names a sender or a receiver.
    fn links(&self) -> Result<LinkSelector, ParseError> {
        let end = |name| self.0.iter().any(|(key, _)| *key == name).then(|| self.get(name)).transpose();
        Ok(LinkSelector { from: end("from")?, to: end("to")? })
    }
}

fn parse_span(text: &str) -> Result<Nanos, ParseError> {
    parse_micros(text).ok_or_else(|| ParseError(format!("{text} is not {MICROS_EXPECTED}")))
}

impl FromStr for ScheduledFault {
    type Err = ParseError;

    fn from_str(line: &str) -> Result<Self, ParseError> {
        let (at, name, fields) = Fields::split(line)?;
        let fault = match name {
            "kill" => Fault::Kill { member: fields.get("member")?, down: fields.span("down")? },
            "upgrade" => Fault::Upgrade {
                member: fields.get("member")?,
                level: fields.get("level")?,
                down: fields.span("down")?,
            },
            "power" => Fault::Power { member: fields.get("member")?, down: fields.span("down")? },
            "wipe" => Fault::Wipe { member: fields.get("member")?, down: fields.span("down")? },
            "log-bit-rot" => Fault::LogBitRot { member: fields.get("member")?, down: fields.span("down")? },
            "divergence" => Fault::Divergence { member: fields.get("member")? },
            "state-bit-rot" => Fault::StateBitRot { member: fields.get("member")? },
            "lose-state" => Fault::LoseState { member: fields.get("member")?, down: fields.span("down")? },
            "blackout" => Fault::Blackout { down: fields.span("down")? },
            "pause" => Fault::Pause { member: fields.get("member")?, span: fields.span("span")? },
            "partition" => Fault::Partition { side: fields.get("side")?, span: fields.span("span")? },
            "cut" => Fault::Cut { from: fields.get("from")?, to: fields.get("to")?, span: fields.span("span")? },
            "lossy-links" => Fault::LossyLinks {
                links: fields.links()?,
                loss_ppm: fields.at_most("loss", PPM_MAX)?,
                duplicate_ppm: fields.at_most("duplicate", PPM_MAX)?,
                reorder_ppm: fields.at_most("reorder", PPM_MAX)?,
                reorder_delay_max: fields.span("reorder-delay")?,
                span: fields.span("span")?,
            },
            "slow-disk" => Fault::SlowDisk {
                member: fields.get("member")?,
                factor: fields.at_most("factor", FACTOR_MAX)?,
                span: fields.span("span")?,
            },
            "disk-stall" => Fault::DiskStall { member: fields.get("member")?, span: fields.span("span")? },
            "slow-apply" => Fault::SlowApply {
                member: fields.get("member")?,
                factor: fields.at_most("factor", FACTOR_MAX)?,
                span: fields.span("span")?,
            },
            "fail-sync" => Fault::DiskError { member: fields.get("member")?, operation: DiskOperation::Sync },
            "fail-write" => Fault::DiskError { member: fields.get("member")?, operation: DiskOperation::Write },
            "fail-read" => Fault::DiskError { member: fields.get("member")?, operation: DiskOperation::Read },
            "disk-full" => {
                Fault::DiskFull { member: fields.get("member")?, room: fields.get("room")?, span: fields.span("span")? }
            }
            "crash-point" | "crash-point-power" => Fault::CrashPoint {
                member: fields.get("member")?,
                changes: fields.get("changes")?,
                power: name == "crash-point-power",
                down: fields.span("down")?,
            },
            "throttle" => Fault::Throttle {
                links: fields.links()?,
                bandwidth: fields.get("bandwidth")?,
                queue: fields.span("queue")?,
                span: fields.span("span")?,
            },
            "clock-rate" => Fault::ClockRate { member: fields.get("member")?, ppm: fields.get::<i32>("ppm")?.into() },
            "wall-clock" => Fault::WallClock { member: fields.get("member")?, by: fields.get::<i32>("by")?.into() },
            "disrupt-leaders" => Fault::DisruptLeaders { after: fields.span("after")?, span: fields.span("span")? },
            "isolate-leaders" => Fault::IsolateLeaders { after: fields.span("after")?, span: fields.span("span")? },
            "disrupt-transitions" => Fault::DisruptTransitions { span: fields.span("span")? },
            "transfer" => Fault::Transfer { member: fields.get("member")? },
            "straggler" => Fault::Straggler { member: fields.get("member")?, impairment: fields.impairment()? },
            other => return Err(ParseError(format!("unknown fault {other}"))),
        };
        fields.check_known(name, &fault).map(|()| Self { at, fault })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::swarm::Setup;

    #[test]
    fn lines_are_counted_whatever_their_ending() {
        assert_eq!(normalize(&"\r\n".repeat(LINES_MAX)).unwrap(), "\n".repeat(LINES_MAX));
        assert!(normalize(&"\r".repeat(LINES_MAX + 1)).unwrap_err().contains("limit of 1000000 lines"));
    }

    #[test]
    fn a_schedule_survives_being_printed_and_parsed() {
        let mut kinds = std::collections::BTreeSet::new();
        for seed in 0..60 {
            for fault in Setup::draw(seed).schedule {
                let line = fault.to_string();
                kinds.insert(line.split(' ').nth(1).unwrap().to_owned());
                assert_eq!(line.parse(), Ok(fault), "{line}");
            }
        }
        assert_eq!(kinds.len(), 30, "the swarm draws every kind of fault: {kinds:?}");
    }

    #[test]
    fn the_setup_of_a_seed_survives_being_printed_and_parsed() {
        for seed in 0..200 {
            let setup = Setup::draw_with(seed, Some(30 * SECOND));
            let file = parse(&setup.file()).expect("a printed schedule is valid");
            assert_eq!(Setup::draw(seed).with(file), Ok(setup));
        }
    }

    #[test]
    fn settings_survive_being_printed_and_parsed() {
        let settings = vec![
            Setting::Duration(MICRO),
            Setting::ClientsFrom(0),
            Setting::Clients(3),
            Setting::Watchers(0),
            Setting::Admins(2),
            Setting::Script,
            Setting::Contenders(3),
            Setting::Controllers(2),
            Setting::Variation(u64::MAX),
            Setting::CatchupEntries(1),
            Setting::FlushBatches(2),
        ];
        let text: String = settings.iter().map(|setting| format!("{setting}\n")).collect();
        let file = ScheduleFile { settings, ..ScheduleFile::default() };
        assert_eq!(parse(&format!("# a comment\n\n{text}")), Ok(file));
        assert_eq!(
            parse("set clients-from=7us\nset duration=9us").map(|file| file.settings),
            Ok(vec![Setting::Duration(9 * MICRO), Setting::ClientsFrom(7 * MICRO)])
        );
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
        let file = parse(&format!("# seed 7: 3 members\nset fate=9\n{old}")).expect("all names are known");
        assert_eq!((file.seed, file.settings), (Some(7), vec![Setting::Variation(9)]));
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
        let fields: String = (0..=FIELDS_MAX).map(|n| format!(" f{n}=1")).collect();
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
        assert_eq!(parse("set fate=1\nset luck=2"), Err(ParseError("line 2: unknown setting luck".into())));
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
