//! Finds the command in a command line. It follows the rules of cobra, etcdctl's command-line library: an unknown flag
//! consumes the next word, and a command can be abbreviated to any unique prefix.

use strsim::levenshtein;

use crate::failure::{Failure, Result};
use crate::flags::{Flag, Kind, Word};
use crate::line::definition::Group;
use crate::line::{Command, Program};
use crate::tool::Tool;
use crate::{global, go};

/// Command names from other tools, and their equivalents.
const OTHER_NAMES: &[(&str, &str)] = &[
    ("cat", "get"),
    ("delete", "del"),
    ("keys", "ls"),
    ("list", "ls"),
    ("read", "get"),
    ("remove", "del"),
    ("rm", "del"),
    ("set", "put"),
    ("write", "put"),
];

/// The command that a command line names.
#[derive(Debug)]
pub(crate) enum Found {
    /// A runnable command.
    Command(&'static Command),
    /// A command group without a subcommand, such as `lease`.
    Group(&'static Group),
    /// No command, only flags.
    Nothing,
}

impl Found {
    /// The accepted flags, not including the global flags.
    pub(crate) fn flags(&self, tool: Tool) -> &'static [Flag] {
        match self {
            Self::Command(command) => command.flags_in(tool),
            Self::Group(group) => group.flags,
            Self::Nothing => &[],
        }
    }
}

/// A word that is neither a command nor a unique abbreviation.
pub(crate) struct UnknownCommand(String);

/// Finds the command in `raw`, and returns the other words. Prints a usage error if the command is unknown.
pub(crate) fn find(program: &Program, raw: Vec<Word>) -> Result<(Found, Vec<Word>)> {
    lookup(program, raw).map_err(|UnknownCommand(typed)| {
        let more = format!("Run '{} --help' for usage.", program.name);
        program.refuse(&unknown(program, &typed), &more)
    })
}

/// Finds the command in `raw`, and returns the other words.
pub(crate) fn lookup(program: &Program, mut raw: Vec<Word>) -> std::result::Result<(Found, Vec<Word>), UnknownCommand> {
    let flags: Vec<&Flag> = program.global_flags().iter().collect();
    // As in cobra, `--help` is known to take no value only before the first word.
    let first = positions(&[&flags[..], &[&global::HELP_FLAG]].concat(), &raw).first().copied();
    let Some(at) = first else { return Ok((Found::Nothing, raw)) };
    let typed = String::from_utf8_lossy(&raw.remove(at)).into_owned();
    // `s` is short for `snapshot` in etcd's tools, so our own commands must not make it ambiguous.
    let is_etcds = |word: &&str| program.table.commands().any(|it| it.first_word() == *word && !it.is_own());
    let older = unique(&typed, program.first_words().filter(is_etcds));
    let Some(first) = older.or_else(|| unique(&typed, program.first_words())) else {
        return Err(UnknownCommand(typed));
    };
    let own = program.commands().find(|command| command.name == first);
    // `migrate` is also a command, which ignores its arguments. So its flags take precedence over a subcommand.
    let is_own = |word: &Word| word.starts_with(b"--data-dir");
    if (own.is_none() || !raw.iter().any(is_own))
        && let Some(&at) = positions(&flags, &raw).first()
        && let Some(name) = unique(&String::from_utf8_lossy(&raw[at]), program.subcommands(first).map(|it| it.0))
        && let Some((_, command)) = program.subcommands(first).find(|(second, _)| *second == name)
    {
        raw.remove(at);
        return Ok((Found::Command(command), raw));
    }
    let found = own.map(Found::Command).or_else(|| program.group(first).map(Found::Group));
    Ok((found.ok_or(UnknownCommand(typed))?, raw))
}

/// Returns the command that other tools call `typed`.
pub(crate) fn equivalent(typed: &str) -> Option<&'static str> {
    OTHER_NAMES.iter().find(|(name, _)| *name == typed).map(|(_, command)| *command)
}

/// Refuses arguments that are not UTF-8 where `command` needs text, such as a user's name or a path. Replacing the bytes
/// would name another user or file.
pub(crate) fn check_text_arguments(command: &Command, arguments: &[Word]) -> Result<()> {
    let count = command.bytes_from.unwrap_or(arguments.len());
    match arguments.iter().take(count).find(|word| str::from_utf8(word).is_err()) {
        Some(word) => Err(Failure::bad_args(format!("an argument is not UTF-8: {}", go::quote(word)))),
        None => Ok(()),
    }
}

/// The positions of the words in `raw` that are neither flags nor flag values.
pub(crate) fn positions(flags: &[&Flag], raw: &[Word]) -> Vec<usize> {
    let is_switch = |is_it: &dyn Fn(&Flag) -> bool| flags.iter().any(|flag| flag.kind == Kind::Bool && is_it(flag));
    let takes_next = |word: &[u8]| match word {
        [b'-', b'-', name @ ..] => !word.contains(&b'=') && !is_switch(&|flag| flag.name.as_bytes() == name),
        [b'-', letter] => !is_switch(&|flag| flag.short == Some(char::from(*letter))),
        _ => false,
    };
    let (mut found, mut at) = (Vec::new(), 0);
    while at < raw.len() && raw[at] != b"--" {
        if takes_next(&raw[at]) {
            at += 1;
        } else if !raw[at].is_empty() && !raw[at].starts_with(b"-") {
            found.push(at);
        }
        at += 1;
    }
    found
}

/// Returns the name that equals `typed`, or the only name that starts with it.
pub(crate) fn unique(typed: &str, names: impl Iterator<Item = &'static str>) -> Option<&'static str> {
    let mut candidates: Vec<&str> = names.filter(|name| name.starts_with(typed)).collect();
    candidates.dedup();
    match candidates.as_slice() {
        [only] => Some(only),
        several => several.iter().find(|name| **name == typed).copied(),
    }
}

/// The error message for an unknown command, with suggestions.
pub(crate) fn unknown(program: &Program, typed: &str) -> String {
    /// The maximum edit distance of a suggestion.
    const DISTANCE_MAX: usize = 2;
    let lower = typed.to_lowercase();
    let is_similar = |name: &&str| match equivalent(typed).filter(|_| program.tool == Tool::Quoratectl) {
        Some(equivalent) => *name == equivalent,
        None => name.starts_with(&lower) || levenshtein(&lower, name) <= DISTANCE_MAX,
    };
    let similar: String = program.first_words().filter(is_similar).map(|name| format!("\t{name}\n")).collect();
    let text = format!("unknown command {typed:?} for {:?}", program.name);
    if similar.is_empty() { text } else { format!("{text}\n\nDid you mean this?\n{similar}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(program: &str, line: &str) -> Option<(&'static str, Vec<String>)> {
        let program = crate::commands::program(program);
        match find(&program, line.split(' ').map(|word| word.as_bytes().to_vec()).collect()).ok()? {
            (Found::Command(command), rest) => {
                Some((command.name, rest.into_iter().map(|word| String::from_utf8(word).unwrap()).collect()))
            }
            _ => None,
        }
    }

    #[test]
    fn commands_are_found_between_flags_and_by_unique_prefixes() {
        let ctl = |line| found("quoratectl", line);
        assert_eq!(ctl("-w json get a").unwrap(), ("get", vec!["-w".into(), "json".into(), "a".into()]));
        assert_eq!(ctl("--endpoints x --hex lease --debug gr 5").unwrap().0, "lease grant");
        assert_eq!(ctl("--consistency s get foo").unwrap().0, "get");
        assert_eq!(ctl("comple bash").unwrap().0, "completion");
        assert_eq!(ctl("endpoint s").unwrap().0, "endpoint status");
        assert_eq!(ctl("s status f").unwrap().0, "snapshot status");
        assert_eq!(ctl("do cancel").unwrap().0, "downgrade cancel");
        assert_eq!(ctl("u list").unwrap().0, "user list");
        assert_eq!(ctl("st").unwrap().0, "status");
        assert_eq!(ctl("--help get").unwrap().0, "get");
        assert!(ctl("--help member add").is_none(), "the help of a group");
        assert!(ctl("--prefix get foo").is_none(), "an unknown flag takes the next word");
        assert!(ctl("comp").is_none(), "compaction or completion");
        assert!(ctl("nonsense").is_none() && ctl("lease nonsense").is_none());
    }

    #[test]
    fn each_program_has_its_own_commands() {
        assert!(found("etcdutl", "get a").is_none() && found("etcdctl", "get a").is_some());
        assert!(found("etcdutl", "snapshot status f").is_some() && found("quoratectl", "snapshot status f").is_some());
    }

    #[test]
    fn migrate_status_leaves_the_offline_command_as_it_is() {
        let name = |program, line| found(program, line).unwrap().0;
        assert_eq!(name("quoratectl", "--endpoints a:1 migrate -w json status"), "migrate status");
        for line in ["migrate", "migrate --data-dir status", "migrate status --data-dir=d --target-version 3.6"] {
            assert_eq!(name("quoratectl", line), "migrate", "{line}");
        }
        assert_eq!(name("etcdutl", "migrate status"), "migrate");
    }

    #[test]
    fn similar_names_are_proposed() {
        let unknown = |typed| unknown(&crate::commands::program("etcdctl"), typed);
        assert_eq!(
            unknown("l"),
            "unknown command \"l\" for \"etcdctl\"\n\nDid you mean this?\n\tdel\n\tlease\n\tlock\n"
        );
        assert_eq!(
            unknown("Get"),
            "unknown command \"Get\" for \"etcdctl\"\n\nDid you mean this?\n\tget\n\tput\n\tdel\n"
        );
        assert!(super::unknown(&crate::commands::program("quoratectl"), "rm").ends_with("this?\n\tdel\n"));
        assert_eq!(unknown("nonsense"), "unknown command \"nonsense\" for \"etcdctl\"");
    }
}
