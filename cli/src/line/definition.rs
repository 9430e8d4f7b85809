//! The types that the rows of the command table consist of.

use futures_util::future::BoxFuture;

use crate::failure::Result;
use crate::flags::{Args, Flag};
use crate::line::{Context, Program};
use crate::print::Format::{self, Fields, Json, Protobuf, Simple};
use crate::prompt::Fallback;
use crate::tool::Tool;

pub(crate) const ALL_FORMATS: &[Format] = &[Fields, Json, Protobuf, Simple, Format::Table];

type Handler = fn(&Context) -> BoxFuture<'_, Result<()>>;

/// The commands of all three programs.
#[derive(Debug)]
pub(crate) struct Table {
    pub(crate) sections: &'static [Section],
    pub(crate) groups: &'static [Group],
    /// The command lines that `quoratectl --help` shows, without the program's name.
    pub(crate) examples: &'static [&'static str],
    /// The global flags under the name etcdutl.
    pub(crate) etcdutl_flags: &'static [Flag],
}

impl Table {
    /// The rows of all sections, in order.
    pub(crate) fn commands(&self) -> impl Iterator<Item = &'static Command> + use<> {
        self.sections.iter().flat_map(|section| section.commands)
    }
}

/// The commands for one task.
#[derive(Debug)]
pub(crate) struct Section {
    /// The heading in the help, such as `Manage space`. It also has to complete the words "Commands to".
    pub(crate) task: &'static str,
    pub(crate) commands: &'static [Command],
}

impl Section {
    /// The commands that `tool` offers.
    pub(crate) fn commands_in(&self, tool: Tool) -> impl Iterator<Item = &'static Command> + use<> {
        self.commands.iter().filter(move |command| command.tools.contains(&tool))
    }
}

/// The definition of a command.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The name, such as `get` or `lease grant`.
    pub name: &'static str,
    /// The arguments, as the usage line shows them.
    pub usage: &'static str,
    /// A one-line description.
    pub about: &'static str,
    /// The command's flags, not including the global flags.
    pub flags: &'static [Flag],
    /// The flags under the name etcdctl, if that name lacks some of `flags`.
    etcdctl_flags: Option<&'static [Flag]>,
    /// Lines that follow the example in quoratectl's help.
    pub(crate) notes: &'static str,
    /// Returns lines that follow the example under every name, instead of the notes.
    pub(crate) epilogue: Option<fn(&Program) -> String>,
    /// An example command line, without the program's name.
    pub example: &'static str,
    /// The programs that offer this command.
    pub(crate) tools: &'static [Tool],
    /// Whether `quoratectl --help` names the command. `help --all` lists every command.
    pub(crate) is_in_overview: bool,
    pub(crate) handler: Handler,
    /// The kinds of the positional arguments, for completion.
    pub(crate) arguments: &'static [Argument],
    /// The position from which arguments may be any bytes. All other arguments must be UTF-8.
    pub(crate) bytes_from: Option<usize>,
    /// The number of arguments beyond which quoratectl fails. It is set where the handler ignores further ones, as etcd's do.
    pub(crate) arguments_max: Option<usize>,
    /// The values that completion offers for `--write-out`.
    pub(crate) formats: &'static [Format],
    /// Whether the command can lose data, access or availability. It then names its context on a terminal.
    pub(crate) is_destructive: bool,
    /// Whether the command refuses `--flag --other`, which pflag reads as one flag with the value `--other`.
    pub(crate) has_strict_values: bool,
    /// Returns how to ask for a password, if these arguments make stdin or stdout carry a file.
    pub(crate) prompt: fn(&Args) -> Option<Fallback>,
}

/// Defines a command of etcdctl and quoratectl that has no flags or arguments, and supports every format except `table`.
/// The methods of [`Command`] override these defaults.
pub(crate) const fn command(name: &'static str, handler: Handler) -> Command {
    Command {
        name,
        usage: "",
        about: "",
        flags: &[],
        etcdctl_flags: None,
        notes: "",
        epilogue: None,
        example: name,
        tools: &[Tool::Etcdctl, Tool::Quoratectl],
        is_in_overview: true,
        handler,
        arguments: &[],
        bytes_from: None,
        arguments_max: None,
        formats: &[Fields, Json, Protobuf, Simple],
        is_destructive: false,
        has_strict_values: false,
        prompt: |_| None,
    }
}

/// Returns the flags of both lists, which must have `N` flags together.
pub(crate) const fn joined<const N: usize>(first: &[Flag], second: &[Flag]) -> [Flag; N] {
    let mut flags = [first[0]; N];
    let (start, end) = flags.split_at_mut(first.len());
    start.copy_from_slice(first);
    end.copy_from_slice(second);
    flags
}

impl Command {
    pub(crate) const fn about(self, about: &'static str) -> Self {
        Self { about, ..self }
    }

    pub(crate) const fn usage(self, usage: &'static str) -> Self {
        Self { usage, ..self }
    }

    pub(crate) const fn example(self, example: &'static str) -> Self {
        Self { example, ..self }
    }

    pub(crate) const fn flags(self, flags: &'static [Flag]) -> Self {
        Self { flags, ..self }
    }

    pub(crate) const fn etcdctl_flags(self, flags: &'static [Flag]) -> Self {
        Self { etcdctl_flags: Some(flags), ..self }
    }

    pub(crate) const fn notes(self, notes: &'static str) -> Self {
        Self { notes, ..self }
    }

    pub(crate) const fn epilogue(self, epilogue: fn(&Program) -> String) -> Self {
        Self { epilogue: Some(epilogue), ..self }
    }

    pub(crate) const fn completes(self, arguments: &'static [Argument]) -> Self {
        Self { arguments, ..self }
    }

    pub(crate) const fn formats(self, formats: &'static [Format]) -> Self {
        Self { formats, ..self }
    }

    pub(crate) const fn destructive(self) -> Self {
        Self { is_destructive: true, ..self }
    }

    pub(crate) const fn strict_values(self) -> Self {
        Self { has_strict_values: true, ..self }
    }

    pub(crate) const fn prompt(self, prompt: fn(&Args) -> Option<Fallback>) -> Self {
        Self { prompt, ..self }
    }

    pub(crate) const fn of(self, tools: &'static [Tool]) -> Self {
        Self { tools, ..self }
    }

    pub(crate) const fn not_in_overview(self) -> Self {
        Self { is_in_overview: false, ..self }
    }

    pub(crate) const fn bytes_from(self, position: usize) -> Self {
        Self { bytes_from: Some(position), ..self }
    }

    pub(crate) const fn at_most(self, arguments: usize) -> Self {
        Self { arguments_max: Some(arguments), ..self }
    }

    /// Returns the flags that the command accepts in `tool`.
    pub(crate) fn flags_in(&self, tool: Tool) -> &'static [Flag] {
        self.etcdctl_flags.filter(|_| tool == Tool::Etcdctl).unwrap_or(self.flags)
    }

    /// Whether etcd's tools lack this command.
    pub(crate) fn is_own(&self) -> bool {
        self.tools == [Tool::Quoratectl]
    }

    /// Returns `lease` for `lease grant`, and `get` for `get`.
    pub(crate) fn first_word(&self) -> &'static str {
        self.name.split_once(' ').map_or(self.name, |(first, _)| first)
    }
}

/// The kind of a positional argument, which determines the candidates that completion offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Argument {
    Key,
    Lease,
    Member,
    User,
    Role,
    /// A role of the user in the first argument.
    GrantedRole,
    File,
    /// Any number of files. It must be the last argument.
    Files,
    /// A program and its arguments, after `--`. It must be the last argument.
    Exec,
    Shell,
    /// The name of a saved context.
    ContextName,
    /// The second word of a command whose first word is this command.
    Subcommand,
    /// The first word of any command.
    Topic,
    OneOf(&'static [&'static str]),
}

/// The shared first word of several commands, such as `lease`.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    /// The flags that all commands of the group accept. Like global flags, they have environment variables.
    pub(crate) flags: &'static [Flag],
}
