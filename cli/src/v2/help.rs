//! Renders the help, the version and usage errors of the v2 commands.

use super::commands::{self, COMMANDS};
use super::global::GLOBAL_FLAGS;
use super::syntax::{Misuse, Problem};
use crate::failure::{Failure, Result};
use crate::flags::help_lines;
use crate::global::HELP_FLAG;
use crate::line::Program;
use crate::print::write_stdout;

/// Prints the help for a command or a group, or for the program if `topic` is empty.
pub(super) fn show(program: &Program, topic: &str) -> Result<()> {
    let name = &program.name;
    let text = match commands::named(topic) {
        Some(command) => {
            let usage = format!("{name} [global flags] {topic} [flags] {}", command.arguments.usage);
            let flags = help_lines(command.flags.iter().chain([&HELP_FLAG]));
            format!("{}\n\nUsage:\n  {}\n\nFlags:\n{flags}", command.about, usage.trim_end())
        }
        None => {
            let listed = COMMANDS.iter().filter(|command| command.name.starts_with(topic));
            let listed: String = listed.map(|command| format!("  {:15} {}\n", command.name, command.about)).collect();
            format!(
                "Commands for etcd's API version 2, which ETCDCTL_API=2 selects.\n\n\
                 Usage:\n  {name} [global flags] <command> [flags] [arguments]\n\nCommands:\n{listed}"
            )
        }
    };
    let footer = match topic {
        "" => format!(
            "\nGlobal Flags:\n{}\nUse \"{name} help <command>\" for more information about a command.\n\
             A command line that is valid only in API version 3, such as \"put\" or \"snapshot save\", uses that version.\n",
            help_lines(GLOBAL_FLAGS)
        ),
        _ => format!("\nUse \"{name} --help\" for the global flags, which precede the command.\n"),
    };
    write_stdout((text + &footer).as_bytes())
}

/// `--version`.
pub(super) fn version(program: &Program) -> Result<()> {
    let mut text = format!("etcdctl version: {}\nAPI version: 2\n", crate::ETCD_VERSION);
    text += &program.own_version();
    write_stdout(text.as_bytes())
}

/// Reports a usage error as etcdctl does, and returns the failure to exit with.
pub(super) fn refuse(program: &Program, misuse: &Misuse) -> Result<()> {
    match &misuse.problem {
        Problem::UnknownCommand(word) => Err(Failure::invalid_input(format!("No help topic for '{word}'"))),
        Problem::Flag(error) => {
            let separator = if commands::named(misuse.topic).is_some() { ':' } else { '.' };
            write_stdout(format!("Incorrect Usage{separator} {error}\n\n").as_bytes())?;
            show(program, misuse.topic)?;
            Err(Failure::error(error))
        }
    }
}
