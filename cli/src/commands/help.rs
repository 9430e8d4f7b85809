//! `help`, `options` and `version`.

use crate::failure::{Failure, Result};
use crate::flags::{Flag, help_lines};
use crate::line::help::{all, command, group, overview};
use crate::line::{Context, Program};
use crate::print::write_stdout;
use crate::tool::Tool;

pub(super) const FLAGS: &[Flag] =
    &[Flag::bool("all", "list all commands, including those for etcd's scripts and the Helm chart")];

/// `help [command]`.
pub(super) fn of(context: &Context) -> Result<()> {
    let program = &context.program;
    let name = context.args.positional().join(" ");
    let named_group = program.first_words().find(|word| *word == name).and_then(|word| program.group(word));
    let text = match (program.commands().find(|command| command.name == name), named_group) {
        (Some(found), _) => command(program, found),
        (None, Some(found)) => group(program, found),
        (None, None) if name.is_empty() && context.args.bool("all") => all(program),
        (None, None) if name.is_empty() => overview(program),
        (None, None) => {
            eprint!("Unknown help topic [`{name}`]\n{}", overview(program));
            return if program.tool == Tool::Quoratectl { Err(Failure::silent(1)) } else { Ok(()) };
        }
    };
    write_stdout(text.as_bytes())
}

/// `options`.
pub(super) fn options(program: &Program) -> Result<()> {
    write_stdout(
        format!("The following options can be passed to any command:\n\n{}", help_lines(program.global_flags()))
            .as_bytes(),
    )
}

/// `version`. Prints the compatible etcd version, and also Quorate's version unless running as etcdctl or etcdutl.
pub(crate) fn version(program: &Program) -> Result<()> {
    let name = match program.tool {
        Tool::Etcdutl => "etcdutl",
        _ => "etcdctl",
    };
    let api = crate::ETCD_VERSION.rsplit_once('.').map_or(crate::ETCD_VERSION, |(minor, _)| minor);
    let mut text = format!("{name} version: {}\nAPI version: {api}\n", crate::ETCD_VERSION);
    text += &program.own_version();
    write_stdout(text.as_bytes())
}
