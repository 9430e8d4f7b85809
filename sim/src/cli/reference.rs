//! Generates `docs/reference/quorate-sim.md` from the clap definitions, and tests that the page is up to date.

use std::path::Path;
use std::{env, fs};

use clap::{Arg, Command, CommandFactory as _};

use super::arguments::{Arguments, OVERVIEW};

const PAGE: &str = "docs/reference/quorate-sim.md";
const REGENERATE: &str = "UPDATE=1 cargo test -p quorate-sim --lib cli::reference";

fn page() -> String {
    let mut program = Arguments::command();
    program.build();
    let mut page = format!(
        "# quorate-sim\n\n\
         This page lists the simulator's commands and flags. For an introduction, see\n\
         [Using the simulator](../guides/simulator.md).\n\n\
         The page is generated from `sim/src/cli/arguments.rs`. After you edit that file, run\n\
         `{REGENERATE}`.\n\n\
         ```text\n{OVERVIEW}```\n"
    );
    for command in program.get_subcommands().filter(|command| command.get_name() != "help") {
        page += &format!("\n## {}\n\n{}", command.get_name(), section(command));
    }
    page
}

/// Returns the description, the usage line and the table of arguments of one command.
fn section(command: &Command) -> String {
    let about = command.get_long_about().or(command.get_about()).expect("every command has a description").to_string();
    let paragraphs = about.split("\n\n").map(str::to_owned).chain(command.get_after_help().map(ToString::to_string));
    let mut text: String = paragraphs.map(|paragraph| format!("{}\n\n", with_full_stop(&paragraph))).collect();
    text += &format!("```text\n{}\n```\n\n", command.clone().render_usage());
    let arguments = Vec::from_iter(command.get_arguments().filter(|argument| argument.get_id() != "help"));
    for group in arguments.chunk_by(|one, other| one.get_help_heading() == other.get_help_heading()) {
        text.extend(group[0].get_help_heading().map(|heading| format!("\n### {heading}\n\n")));
        text += "| Argument | Default | Description |\n|---|---|---|\n";
        text.extend(group.iter().copied().map(row));
    }
    text
}

fn row(argument: &Arg) -> String {
    let default = match argument.get_default_values() {
        [value] if argument.get_action().takes_values() => format!("`{}`", value.to_string_lossy()),
        _ => String::new(),
    };
    let help = argument.get_help().expect("every argument has a description").to_string();
    format!("| `{argument}` | {default} | {} |\n", with_full_stop(&help))
}

/// Restores the final full stop, which clap omits from short descriptions.
fn with_full_stop(text: &str) -> String {
    format!("{}.", text.trim_end_matches('.'))
}

#[test]
fn the_reference_page_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(PAGE);
    if env::var_os("UPDATE").is_some() {
        fs::write(&path, page()).unwrap();
    }
    assert!(fs::read_to_string(&path).is_ok_and(|text| text == page()), "{PAGE} is out of date: run `{REGENERATE}`");
}
