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
        Found::Nothing => all(program),
    }
}

/// The program's own help.
pub(crate) fn all(program: &Program) -> String {
    let name = &program.name;
    let mut text = match program.tool {
        Tool::Etcdutl => "Operates on snapshot files and on the data directory of a stopped member.\n\n".to_owned(),
        _ => "A command-line client for Quorate and etcd clusters.\n\n".to_owned(),
    };
    text += &format!("Usage:\n  {name} [command]\n");
    let sections: Vec<(&str, Option<Section>)> = match program.tool {
        Tool::Etcdutl => vec![("Available Commands", None)],
        _ => Section::ALL.map(|section| (section.title(), Some(section))).to_vec(),
    };
    for (title, section) in sections {
        let heads = program.heads().filter(|head| section.is_none_or(|section| head.section == section));
        let lines: String = heads.map(|head| line(head.first_word(), about_first(program, head))).collect();
        if !lines.is_empty() {
            text += &format!("\n{title}:\n{lines}");
        }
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
    format!("  {name:11} {about}\n")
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
