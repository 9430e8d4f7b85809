//! Refuses the arguments, flags and variables that a command would ignore. The names etcdctl and etcdutl accept them, as etcd's
//! tools do.

use std::collections::BTreeMap;

use crate::commands::del_preview;
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag, Kind, Word};
use crate::global::{GLOBAL_FLAGS, variable_of};
use crate::go;
use crate::line::Command;
use crate::line::definition::Argument;

/// Fails if `command` has more arguments than it uses. The message omits them, because they may be a part of a secret.
pub(super) fn check_arguments(command: &Command, args: &Args) -> Result<()> {
    let words = if command.arguments.contains(&Argument::Exec) { args.split_at_dash().0 } else { args.words() };
    let (name, count) = (command.name, words.len());
    match command.arguments_max {
        Some(0) if count > 0 => Err(Failure::bad_args(format!("{name} does not accept arguments"))),
        Some(max) if count > max => Err(Failure::bad_args(format!(
            "{name} takes at most {max} arguments, but has {count}. Put quotes around text with spaces"
        ))),
        _ => Ok(()),
    }
}

/// Fails if a variable seems to restrain a destructive `command`. Only the global flags have variables.
pub(super) fn check_variables(command: &Command, args: &Args, vars: &BTreeMap<String, String>) -> Result<()> {
    // The v2 commands read `ETCDCTL_TIMEOUT`.
    let is_read = |flag: &Flag| flag.name == "timeout" || GLOBAL_FLAGS.iter().any(|global| global.name == flag.name);
    let flags = command.flags.iter().chain([&del_preview::FLAG]).filter(|_| command.is_destructive);
    for flag in flags.filter(|flag| !is_read(flag) && !args.is_given(flag.name)) {
        let variable = variable_of(flag);
        let is_default =
            |value: &str| value == flag.default || flag.default == "false" && go::parse_bool(value) == Ok(false);
        if vars.get(&variable).map(|value| value.trim()).is_some_and(|value| !value.is_empty() && !is_default(value)) {
            let remedy = match command.flags.iter().any(|it| it.name == flag.name) {
                true => format!("Pass --{} instead, or unset the variable", flag.name),
                false => "Unset the variable to run the command".to_owned(),
            };
            return Err(Failure::bad_args(format!(
                "{} would ignore {variable}, so nothing was done. {remedy}",
                command.name
            )));
        }
    }
    Ok(())
}

/// Refuses a separate value that starts with `--`. Otherwise `--dest-prefix $EMPTY --dry-run` would write keys.
pub(super) fn check_values(flags: &[&Flag], words: &[Word]) -> Result<()> {
    let mut words = words.iter().map(|word| String::from_utf8_lossy(word));
    while let Some(word) = words.next().filter(|word| word != "--") {
        let is_named = |flag: &Flag| {
            word.strip_prefix("--") == Some(flag.name) || flag.short.is_some_and(|short| word == format!("-{short}"))
        };
        if let Some(flag) = flags.iter().find(|flag| flag.kind != Kind::Bool && is_named(flag))
            && words.next().is_some_and(|value| value.starts_with("--"))
        {
            return Err(Failure::bad_args(format!(
                "{word} needs a value, but a flag follows it. If the value starts with \"--\", write --{}=VALUE",
                flag.name
            )));
        }
    }
    Ok(())
}
