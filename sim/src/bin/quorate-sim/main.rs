//! The `quorate-sim` program.
//!
//! [`arguments`] defines the command line. Each mode has its own module: [`single`] for `--seed`, [`range`] for
//! `--seeds`, and [`search`], [`campaign`], [`liveness`], [`migration`] and [`mutants`] for the subcommands.

mod arguments;
mod campaign;
mod determinism;
mod explore;
mod failover;
mod limits;
mod liveness;
mod marks;
mod migration;
mod mutants;
mod output;
mod progress;
mod range;
#[cfg(test)]
mod reference;
mod replay;
mod results;
mod search;
mod seeds;
mod shard;
mod shrink;
mod single;
mod situations;
mod trial;
mod verdict;

use std::io::{self, Write};
use std::process::ExitCode;

use clap::Parser as _;

use arguments::{Arguments, Command};
use output::IgnoreBrokenPipe;

/// A run makes millions of small allocations, and this allocator makes it 7% faster.
#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The exit code if a check failed.
const EXIT_FAILED: u8 = 1;
/// The exit code for an invalid command line, or a file that cannot be used. clap uses the same code.
const EXIT_ERROR: u8 = 2;

fn main() -> ExitCode {
    match run(&Arguments::parse(), &mut IgnoreBrokenPipe(io::stdout().lock())) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(EXIT_FAILED),
        Err(error) => {
            eprintln!("quorate-sim: {error:#}");
            ExitCode::from(EXIT_ERROR)
        }
    }
}

/// Runs the selected mode, and returns whether all checks passed.
fn run(arguments: &Arguments, out: &mut impl Write) -> anyhow::Result<bool> {
    if let Some(name) = &arguments.mutant {
        mutants::plant(name)?;
    }
    if arguments.require_marks {
        marks::ensure_counted()?;
    }
    match &arguments.command {
        Some(Command::Search(search)) => search.shape.check()?,
        Some(Command::Campaign(campaign)) => campaign.shape.check()?,
        _ => arguments.shape.check()?,
    }
    match (&arguments.command, arguments.seed, arguments.seeds) {
        (Some(Command::Search(arguments)), ..) => search::run(arguments, out),
        (Some(Command::Campaign(arguments)), ..) => campaign::run(arguments, out),
        (Some(Command::Explore(arguments)), ..) => explore::run(arguments, out),
        (Some(Command::Failover(arguments)), ..) => failover::run(arguments, out),
        (Some(Command::CampaignPiece(arguments)), ..) => campaign::piece::run(arguments, out),
        (Some(Command::Liveness(arguments)), ..) => liveness::run(arguments, out),
        (Some(Command::Migration(arguments)), ..) => migration::run(arguments, out),
        (Some(Command::Trial(arguments)), ..) => trial::run(arguments, out),
        (Some(Command::Mutants(arguments)), ..) => mutants::run(arguments, out),
        (None, Some(seed), _) => single::run(arguments, seed, out),
        (None, None, Some(seeds)) => range::run(arguments, seeds, out),
        (None, None, None) => unreachable!("clap requires --seed, --seeds or a subcommand"),
    }
}
