//! The command line of `quorate-sim`.
//!
//! [`search`] runs many seeds, and [`single`] runs one. Both work on a [`run::Run`], which can be of any kind.
//! [`mutants`] and [`explore`] are the maintainers' commands.

mod arguments;
mod commit;
mod determinism;
mod explore;
mod mutants;
mod output;
#[cfg(test)]
mod reference;
mod results;
mod run;
mod schedule_file;
mod search;
mod seeds;
mod shard;
mod shell;
mod shrink;
mod single;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::Parser as _;

use crate::modes::kinds;
use arguments::{Arguments, Command, RunArguments};
use output::IgnoreBrokenPipe;

/// The exit code if a check failed.
const EXIT_FAILED: u8 = 1;
/// The exit code for an invalid command line, or a file that cannot be used. clap uses the same code.
const EXIT_ERROR: u8 = 2;

/// Runs the `quorate-sim` program with the arguments of this process. `commit` is the commit that it was built from.
pub fn main(commit: Option<&str>) -> ExitCode {
    let (arguments, out) = (Arguments::parse(), &mut IgnoreBrokenPipe(io::stdout()));
    let passed = match &arguments.command {
        None => run(&arguments.run, commit, out),
        Some(Command::Search(arguments)) => run(arguments, commit, out),
        Some(Command::Mutants(arguments)) => mutants::run(arguments, out),
        Some(Command::Explore(arguments)) => explore::run(arguments, out),
    };
    match passed {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_FAILED),
        Err(error) => {
            eprintln!("quorate-sim: {error:#}");
            ExitCode::from(EXIT_ERROR)
        }
    }
}

/// Runs one seed or a search, and returns whether all checks passed.
fn run(arguments: &RunArguments, commit: Option<&str>, out: &mut impl Write) -> anyhow::Result<bool> {
    let kinds = kinds::select(&arguments.kinds).map_err(anyhow::Error::msg)?;
    if arguments.list {
        for kind in kinds::all().filter(|kind| kinds.is_empty() || kinds.contains(kind)) {
            writeln!(out, "{:<9} {:<26} {}", kind.group, kind.name, kind.about)?;
        }
        return Ok(true);
    }
    if !arguments.search.merge.is_empty() {
        return search::merge::run(arguments, out);
    }
    let kinds = if kinds.is_empty() { vec![kinds::main()] } else { kinds };
    arguments.shape.check(&kinds)?;
    arguments.mutant.as_deref().map(mutants::plant).transpose()?;
    match (arguments.single.seed, &kinds[..]) {
        (None, _) => search::run(arguments, &kinds, commit, out),
        (Some(seed), [kind]) => single::run(arguments, kind, seed, commit, out),
        (Some(_), _) => anyhow::bail!("--seed runs one kind, but the names select {}. Use --seeds", kinds.len()),
    }
}
