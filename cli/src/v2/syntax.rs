//! Parses a v2 command line. Global flags precede the command, and a flag can have one dash or two, as in Go.
//!
//! Differs from etcd: a command's flags are recognized anywhere before `--`, and `--` is never an argument. etcdctl
//! stores the value `--ttl` for `mk --in-order k v --ttl 5`, and the value `--` for `set k -- -v`.

use std::slice::Iter;

use super::commands::{self, Command, GROUPS};
use super::global::GLOBAL_FLAGS;
use super::line::Line;
use crate::flags::{Args, Flag, Kind, Word};
use crate::global::HELP_FLAG;
use crate::go;

/// The meaning of a command line. A topic is the name of a command or a group, or empty for the whole program.
#[derive(Debug)]
pub(crate) enum Parsed {
    Line(Box<Invocation>),
    /// A request for the help on this topic.
    Help(&'static str),
    Version,
    Misuse(Misuse),
}

/// A command line, and the definition of its command.
#[derive(Debug)]
pub(crate) struct Invocation {
    pub(super) command: &'static Command,
    pub(super) line: Line,
}

/// A command line that cannot be parsed.
#[derive(Debug)]
pub(crate) struct Misuse {
    /// The topic that was recognized before the error.
    pub(crate) topic: &'static str,
    pub(super) problem: Problem,
}

/// Why a command line cannot be parsed.
#[derive(Debug)]
pub(super) enum Problem {
    /// Go's message for an unknown or malformed flag.
    Flag(String),
    /// This word is not a command.
    UnknownCommand(String),
}

impl Invocation {
    /// Whether the line follows the command's usage. etcdctl also runs some other lines, because it ignores further
    /// arguments and treats an unknown flag after the first argument as an argument.
    pub(crate) fn follows_usage(&self) -> bool {
        let Line { words, dash, .. } = &self.line;
        let before_dash = &words[..dash.unwrap_or(words.len())];
        self.command.arguments.count.contains(&words.len()) && !before_dash.iter().any(|word| is_flag(word))
    }
}

/// Parses the words that follow the program's name.
pub(crate) fn parse(raw: &[Word]) -> Parsed {
    let mut topic = "";
    parse_words(raw.iter(), &mut topic).unwrap_or_else(|problem| Parsed::Misuse(Misuse { topic, problem }))
}

/// Implements [`parse`], and keeps the most specific topic that it has recognized in `topic`.
fn parse_words(mut rest: Iter<'_, Word>, topic: &mut &'static str) -> Result<Parsed, Problem> {
    let (mut given, mut is_help) = (Vec::new(), false);
    let command = loop {
        let Some(word) = rest.next() else { break None };
        if word == b"--" {
            continue;
        }
        if is_flag(word) {
            let known = if topic.is_empty() { GLOBAL_FLAGS } else { &[] };
            given.push(flag(known, word, &mut rest).unwrap_or_else(|| Err(undefined(word)))?);
            continue;
        }
        let word = String::from_utf8_lossy(word);
        let name = if topic.is_empty() { word.to_string() } else { format!("{topic} {word}") };
        if word == "help" || word == "h" {
            is_help = true;
        } else if let Some(group) = GROUPS.into_iter().find(|group| *group == name) {
            *topic = group;
        } else {
            let command = commands::named(&name).ok_or_else(|| Problem::UnknownCommand(word.into_owned()))?;
            *topic = command.name;
            break Some(command);
        }
    };
    let own = command.map_or(&[][..], |command| command.flags);
    let (mut words, mut dash) = (Vec::new(), None);
    while let Some(word) = rest.next() {
        if word == b"--" {
            dash = Some(words.len());
            words.extend(rest.by_ref().cloned());
        } else if let Some(flag) = flag(own, word, &mut rest) {
            given.push(flag?);
        } else if is_flag(word) && words.is_empty() {
            return Err(undefined(word));
        } else {
            words.push(word.clone());
        }
    }
    let mut flags = Args::parse(GLOBAL_FLAGS.iter().chain(own).chain([&HELP_FLAG]), &[""; 0])
        .expect("an empty command line is valid");
    for Given { flag, typed, value } in given {
        let quoted = go::quote(value.as_bytes());
        flags.set(flag, value).map_err(|_| {
            Problem::Flag(match flag.kind {
                Kind::Bool => format!("invalid boolean value {quoted} for -{typed}: parse error"),
                _ => format!("invalid value {quoted} for flag -{typed}: parse error"),
            })
        })?;
    }
    Ok(match command {
        _ if is_help || flags.bool("help") => Parsed::Help(topic),
        _ if flags.bool("version") => Parsed::Version,
        Some(command) => {
            Parsed::Line(Box::new(Invocation { command, line: Line { command: command.name, flags, words, dash } }))
        }
        None => Parsed::Help(topic),
    })
}

/// A flag on the command line, whose value has not been checked.
struct Given {
    flag: &'static Flag,
    /// The name or shorthand that was used.
    typed: String,
    value: String,
}

fn is_flag(word: &[u8]) -> bool {
    word.len() > 1 && word.starts_with(b"-")
}

/// Splits `-name=value` or `--name=value` into the name and the optional value.
fn split(word: &[u8]) -> (String, Option<&[u8]>) {
    let word = word.strip_prefix(b"--").unwrap_or(&word[1..]);
    let mut parts = word.splitn(2, |byte| *byte == b'=');
    (String::from_utf8_lossy(parts.next().unwrap_or_default()).into_owned(), parts.next())
}

fn undefined(word: &[u8]) -> Problem {
    Problem::Flag(format!("flag provided but not defined: -{}", split(word).0))
}

/// Parses `word` and takes its value from `rest` if needed. Returns `None` unless it is `--help` or a `known` flag.
fn flag(known: &'static [Flag], word: &[u8], rest: &mut Iter<'_, Word>) -> Option<Result<Given, Problem>> {
    let (typed, inline) = is_flag(word).then(|| split(word))?;
    let is_named = |flag: &&Flag| flag.name == typed || flag.short.is_some_and(|short| typed.chars().eq([short]));
    let flag = known.iter().chain([&HELP_FLAG]).find(is_named)?;
    let value = match inline {
        None if flag.kind == Kind::Bool => Some(&b"true"[..]),
        None => rest.next().map(Vec::as_slice),
        inline => inline,
    };
    Some(match value.map(str::from_utf8) {
        Some(Ok(value)) => Ok(Given { flag, typed, value: value.to_owned() }),
        Some(Err(_)) => Err(Problem::Flag(format!("the value of flag -{typed} is not UTF-8"))),
        None => Err(Problem::Flag(format!("flag needs an argument: -{typed}"))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(text: &str) -> Line {
        let Parsed::Line(invocation) = parse(&crate::words::split(text.as_bytes()).unwrap()) else { panic!("{text}") };
        invocation.line
    }

    #[test]
    fn flags_are_recognized_anywhere_before_the_double_dash() {
        let mk = line("-no-sync --o=json mk --in-order k v -ttl 5");
        assert_eq!((mk.flags.bool("no-sync"), mk.flags.string("output"), mk.flags.int("ttl")), (true, "json", 5));
        assert_eq!(mk.words, [b"k", b"v"]);
        assert_eq!(line("set k -- --ttl").words, [&b"k"[..], b"--ttl"]);
        assert_eq!(line("set k -1").words, [&b"k"[..], b"-1"]);
    }
}
