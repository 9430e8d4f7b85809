//! The commands, flags and usage errors of each program.

use quorate_system::secrets;

use crate::failure::Failure;
use crate::flags::Flag;
use crate::global::GLOBAL_FLAGS;
use crate::line::definition::{Group, Table};
use crate::line::find::Found;
use crate::line::{Command, help};
use crate::tool::Tool;

/// The name and behaviour of the running program.
#[derive(Clone, Debug)]
pub struct Program {
    /// The name that messages use.
    pub name: String,
    /// The tool whose commands are available.
    pub tool: Tool,
    pub(crate) table: &'static Table,
}

impl Program {
    /// The program that was started under `name`.
    pub(crate) fn new(name: &str, table: &'static Table) -> Self {
        let tool = match name {
            "etcdctl" => Tool::Etcdctl,
            "etcdutl" => Tool::Etcdutl,
            _ => Tool::Quoratectl,
        };
        Self { name: name.to_owned(), tool, table }
    }

    /// Returns the command group with this name.
    pub(crate) fn group(&self, name: &str) -> Option<&'static Group> {
        self.table.groups.iter().find(|group| group.name == name)
    }

    /// Prints a usage error and `help` as etcd's tools do, and returns the failure to exit with.
    pub(crate) fn refuse(&self, error: &str, help: &str) -> Failure {
        eprintln!("Error: {}\n{help}", secrets::redact(error));
        match self.tool {
            // etcdutl prints the error a second time.
            Tool::Etcdutl => Failure::error(error),
            Tool::Etcdctl | Tool::Quoratectl => Failure::silent(1),
        }
    }

    /// Prints a usage error, followed by the usage of `found`.
    pub(crate) fn misuse(&self, error: &str, found: &Found) -> Failure {
        let help = help::text(self, found);
        self.refuse(error, help.find("Usage:").map_or("", |at| &help[at..]))
    }

    /// This program's rows of the table.
    fn rows(&self) -> Vec<&'static Command> {
        self.table.sections.iter().flat_map(|section| section.commands_in(self.tool)).collect()
    }

    /// The commands that this program offers, sorted by name.
    pub fn commands(&self) -> impl Iterator<Item = &'static Command> + use<> {
        let mut commands = self.rows();
        commands.sort_by_key(|command| command.name);
        commands.into_iter()
    }

    /// The top-level commands, and the first command of each group.
    pub(crate) fn heads(&self) -> impl Iterator<Item = &'static Command> + use<> {
        let mut commands = self.rows();
        commands.dedup_by_key(|command| command.first_word());
        commands.into_iter()
    }

    /// The names of this program's top-level commands and command groups.
    pub(crate) fn first_words(&self) -> impl Iterator<Item = &'static str> + use<> {
        self.heads().map(Command::first_word)
    }

    /// The commands that have a second word after `first`, each with that word.
    pub(crate) fn subcommands(&self, first: &str) -> impl Iterator<Item = (&'static str, &'static Command)> {
        self.commands().filter_map(move |command| Some((command.name.strip_prefix(first)?.strip_prefix(' ')?, command)))
    }

    /// Returns the lines with Quorate's version and, if it is known, the commit. etcd's tools do not print them.
    pub(crate) fn own_version(&self) -> String {
        if self.tool != Tool::Quoratectl {
            return String::new();
        }
        let commit = quorate_system::commit::get().map(|commit| format!("Git SHA: {commit}\n"));
        format!("Quorate version: {}\n{}", env!("CARGO_PKG_VERSION"), commit.unwrap_or_default())
    }

    /// The flags that this program accepts only without a command. etcd's tools reject `--version`, and scripts use that
    /// to tell them from the etcdctl of API version 2.
    pub(crate) fn own_flags(&self) -> &'static [Flag] {
        const VERSION: &[Flag] = &[Flag::bool("version", "show version information")];
        if self.tool == Tool::Quoratectl { VERSION } else { &[] }
    }

    /// The flags that all commands of this program accept.
    #[must_use]
    pub(crate) fn global_flags(&self) -> &'static [Flag] {
        match self.tool {
            Tool::Etcdctl => GLOBAL_FLAGS,
            Tool::Quoratectl => crate::global::QUORATECTL_FLAGS,
            Tool::Etcdutl => self.table.etcdutl_flags,
        }
    }
}
