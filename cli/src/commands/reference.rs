//! Generates `docs/reference/quoratectl-commands.md` from the tables that also drive parsing and `--help`, and checks
//! that the committed page is up to date.

use std::path::Path;

use crate::flags::{Flag, help_lines};
use crate::line::find::Found;
use crate::line::{Command, help};

const PAGE: &str = "../docs/reference/quoratectl-commands.md";
const REGENERATE: &str = "UPDATE=1 cargo test --workspace --lib reference";

fn page() -> String {
    let program = crate::commands::program("quoratectl");
    let mut page = format!(
        "# quoratectl commands\n\n\
         This page lists the commands and flags of `quoratectl`. For scripts, limits and shell completion, see\n\
         [quoratectl](quoratectl.md).\n\n\
         The page is generated from the same tables as `--help`. To change it, edit `cli/src/commands/table/` or the\n\
         flags in `cli/src/commands/`, and run `{REGENERATE}`.\n\n\
         ## Global flags\n\n\
         These flags apply to all commands. You can also set each one with an environment variable, such as\n\
         `ETCDCTL_DIAL_TIMEOUT` for `--dial-timeout`. Setting both a flag and its variable is an error. The variable\n\
         for `--context` is [`QUORATECTL_CONTEXT`](quoratectl.md#contexts).\n\n\
         ```text\n{}```\n",
        help_lines(program.global_flags())
    );
    for section in program.table.sections {
        page += &format!("\n## {}\n", section.task);
        page.extend(section.commands_in(program.tool).map(entry));
    }
    page
}

fn entry(command: &Command) -> String {
    let Command { name, usage, about, flags, example, notes, .. } = command;
    let usage = format!("quoratectl {name} {usage}");
    let flags = if flags.is_empty() { String::new() } else { format!("\n{}", help_lines(*flags)) };
    let notes = if notes.is_empty() { String::new() } else { format!("\n{notes}") };
    format!(
        "\n### {name}\n\n{about}.\n\n```text\n{}\n{flags}{notes}```\n\nExample: `quoratectl {example}`\n",
        usage.trim_end()
    )
}

#[test]
fn the_page_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&path, page()).unwrap();
    }
    assert!(std::fs::read_to_string(&path).unwrap() == page(), "{PAGE} is out of date: run `{REGENERATE}`");
}

#[test]
fn help_lists_every_flag_that_a_command_accepts() {
    let lists = |text: &str, flag: &Flag| text.contains(&format!("{} ", flag.dashed()));
    for program in ["etcdctl", "etcdutl", "quoratectl"].map(crate::commands::program) {
        for command in program.commands() {
            let text = help::text(&program, &Found::Command(command));
            let refers_to_options = text.contains(&format!("\"{} options\"", program.name));
            for flag in command.flags_in(program.tool).iter().chain(program.global_flags()) {
                let is_listed = lists(&text, flag) || refers_to_options && program.global_flags().contains(flag);
                assert!(is_listed, "{} {} --help omits --{}", program.name, command.name, flag.name);
            }
        }
    }
}
