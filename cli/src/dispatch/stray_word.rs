//! Reports a word that follows a command group, but is none of its commands.

use quorate_system::argv::closest;

use crate::failure::Result;
use crate::line::Program;
use crate::line::definition::Group;
use crate::tool::Tool;

/// Commands, and the verbs that other tools have for them.
const OTHER_VERBS: &[(&str, &[&str])] = &[
    ("create", &["add", "generate", "new"]),
    ("delete", &["delete-context", "remove", "rm"]),
    ("export", &["restore"]),
    ("list", &["get-contexts", "ls"]),
    ("set", &["add", "create", "edit", "save", "set-context", "update"]),
    ("show", &["current", "current-context", "get", "info", "inspect", "view"]),
    ("use", &["activate", "select", "switch", "use-context"]),
];

/// Fails, except after the word `help`. Under the names of etcd's tools, scripts expect the help and the exit code 0.
pub(super) fn check(program: &Program, group: &Group, typed: &str) -> Result<()> {
    if program.tool != Tool::Quoratectl || typed == "help" {
        return Ok(());
    }
    let start = format!("{} {}", program.name, group.name);
    let error = format!("unknown command {typed:?} for {start:?}");
    let names = Vec::from_iter(program.subcommands(group.name).map(|(name, _)| name));
    let advice = match meant(&names, &typed.to_lowercase()) {
        Some(name) => format!("Did you mean \"{start} {name}\"?"),
        None => format!("Its commands are: {}.", names.join(", ")),
    };
    Err(program.refuse(&error, &advice))
}

fn meant(names: &[&'static str], typed: &str) -> Option<&'static str> {
    let known = OTHER_VERBS.iter().find(|(name, verbs)| names.contains(name) && verbs.contains(&typed));
    known.map(|(name, _)| *name).or_else(|| closest(typed, names.iter().copied()))
}
