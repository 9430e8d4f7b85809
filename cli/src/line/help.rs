//! Renders help from the command and flag tables.

use crate::flags::{Flag, help_lines};
use crate::global::HELP_FLAG;
use crate::line::definition::{Group, Section};
use crate::line::find::Found;
use crate::line::{Command, Program};
use crate::tool::Tool;

/// The help for a command, a command group or the program.
pub(crate) fn text(program: &Program, found: &Found) -> String {
    match found {
        Found::Command(command) => self::command(program, command),
        Found::Group(group) => self::group(program, group),
        Found::Nothing => overview(program),
    }
}

/// The program's own help. For quoratectl it fits on one screen. Under the names of etcd's tools it lists every command,
/// because scripts search it for the commands that they need.
pub(crate) fn overview(program: &Program) -> String {
    if program.tool != Tool::Quoratectl {
        return all(program);
    }
    let Program { name, table, .. } = program;
    let width = table.sections.iter().map(|section| section.task.len()).max().unwrap_or(0);
    let mut text = format!("{}\nUsage: {name} [command] [flags]\n\nCommands:\n", about(program));
    for section in table.sections {
        let listed = entries(program, section).into_iter().filter(|entry| entry.is_in_overview);
        let names = Vec::from_iter(listed.map(|entry| entry.name));
        text += &format!("  {:width$}  {}\n", section.task, names.join(", "));
    }
    text += "\nExamples:\n";
    text.extend(table.examples.iter().map(|example| format!("  {name} {example}\n")));
    text + &format!(
        "\nUse \"{name} help [command]\" for details, or \"help --all\" for all commands.\n\
         Use \"{name} options\" for the global flags, such as --endpoints and --user.\n"
    )
}

fn about(program: &Program) -> &'static str {
    match program.tool {
        Tool::Etcdutl => "Operates on snapshot files and on the data directory of a stopped member.",
        Tool::Etcdctl | Tool::Quoratectl => "A command-line client for Quorate and etcd clusters.",
    }
}

/// An item in a list of commands. It stands for a whole group, or else for one command.
struct Entry {
    name: &'static str,
    about: &'static str,
    is_in_overview: bool,
}

/// Returns the items that `program` lists in `section`.
fn entries(program: &Program, section: &Section) -> Vec<Entry> {
    let entry = |command: &'static Command| Entry {
        name: program.group(command.first_word()).map_or(command.name, |group| group.name),
        about: about_first(program, command),
        is_in_overview: command.is_in_overview,
    };
    let mut entries = Vec::from_iter(section.commands_in(program.tool).map(entry));
    entries.dedup_by_key(|entry| entry.name);
    entries
}

/// The list of all commands, with their descriptions.
pub(crate) fn all(program: &Program) -> String {
    let Program { name, table, .. } = program;
    let mut text = format!("{}\n\nUsage:\n  {name} [command]\n", about(program));
    if program.tool == Tool::Etcdutl {
        text += "\nAvailable Commands:\n";
    }
    for section in table.sections {
        let entries = entries(program, section);
        if program.tool != Tool::Etcdutl && !entries.is_empty() {
            text += &format!("\nCommands to {}:\n", section.task.to_lowercase());
        }
        text.extend(entries.iter().map(|entry| line(entry.name, entry.about)));
    }
    let own: Vec<&Flag> = match program.tool {
        Tool::Etcdutl => program.global_flags().iter().chain([&HELP_FLAG]).collect(),
        _ => program.own_flags().iter().chain([&HELP_FLAG]).collect(),
    };
    text + &format!("\nFlags:\n{}{}", help_lines(own), more(program, "[command]"))
}

/// The description of the group that `command` belongs to, or else of the command itself.
pub(crate) fn about_first(program: &Program, command: &Command) -> &'static str {
    program.group(command.first_word()).map_or(command.about, |group| group.about)
}

fn line(name: &str, about: &str) -> String {
    format!("  {name:14} {about}\n")
}

/// The footer that points to further help.
fn more(program: &Program, command: &str) -> String {
    let name = &program.name;
    let options = match program.tool {
        Tool::Etcdutl => String::new(),
        _ => format!("Use \"{name} options\" for the global flags, which apply to all commands.\n"),
    };
    format!("\nUse \"{name} {command} --help\" for more information about a command.\n{options}")
}

/// The help for a command group, such as `lease`.
pub(crate) fn group(program: &Program, group: &Group) -> String {
    let Group { name: group, about, flags } = group;
    let mut text = format!("{about}\n\nUsage:\n  {} {group} [command]\n\nAvailable Commands:\n", program.name);
    text += &subcommands(program, group);
    text + &format!(
        "\nFlags:\n{}{}{}",
        help_lines(flags.iter().chain([&HELP_FLAG])),
        global_lines(program),
        more(program, &format!("{group} [command]"))
    )
}

/// The list of the commands whose names start with the word `first`, or nothing if there are none.
fn subcommands(program: &Program, first: &str) -> String {
    program.subcommands(first).map(|(second, command)| line(second, command.about)).collect()
}

/// A command's help.
pub(crate) fn command(program: &Program, command: &Command) -> String {
    let Command { name, usage, about, example, .. } = command;
    let space = if usage.is_empty() { "" } else { " " };
    format!(
        "{about}\n\n{}\nExample:\n  {} {example}\n{}{}",
        self::usage(program, &format!("{name}{space}{usage}"), command.flags_in(program.tool)),
        program.name,
        match subcommands(program, name) {
            _ if let Some(epilogue) = command.epilogue => epilogue(program),
            _ if !command.notes.is_empty() && program.tool == Tool::Quoratectl => format!("\n{}", command.notes),
            list if list.is_empty() => list,
            list => format!("\nAvailable Commands:\n{list}"),
        },
        match program.tool {
            Tool::Etcdutl => String::new(),
            _ => format!("\nUse \"{} options\" for the global flags, which apply to all commands.\n", program.name),
        }
    )
}

/// The usage line and flags of a command.
pub(crate) fn usage(program: &Program, command: &str, flags: &[Flag]) -> String {
    let own = flags.iter().filter(|flag| !program.global_flags().contains(flag)).chain([&HELP_FLAG]);
    let own = help_lines(own);
    format!("Usage:\n  {} {command} [flags]\n\nFlags:\n{own}{}", program.name, global_lines(program))
}

/// The list of global flags. Only etcdutl includes it in the help of each command.
fn global_lines(program: &Program) -> String {
    match program.tool {
        Tool::Etcdutl => format!("\nGlobal Flags:\n{}", help_lines(program.global_flags())),
        _ => String::new(),
    }
}
