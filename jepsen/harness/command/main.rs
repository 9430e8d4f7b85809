//! quorate-jepsen: tests real servers under faults, checks histories, and compares Quorate with etcd.

mod api;
mod check;
mod differential;
mod page;
mod record;
mod run;
mod verdict;
mod version;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Tests real servers. Exits with 0 if the test passed, 1 if it found a problem, and 2 if it could not be run.
#[derive(Debug, Parser)]
#[command(name = "quorate-jepsen", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Sends the same requests to a real etcd and to Quorate, and compares every field of every response
    Differential(differential::Flags),
    /// Stops a real etcd after a random script, and compares Quorate's conversion with etcd's own restart
    Conversion(differential::conversion::Flags),
    /// Injects faults into a cluster while clients use it, and checks that the responses are linearizable
    Run(run::Flags),
    /// Measures how long writes pause during a rolling restart of etcd, and during a migration from etcd to Quorate
    Pause(run::pause::Flags),
    /// Checks recorded histories
    Check(check::Flags),
}

fn main() -> ExitCode {
    let command = Arguments::parse().command;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(async {
            match &command {
                Command::Differential(flags) => differential::run(flags).await,
                Command::Conversion(flags) => differential::conversion::run(flags).await,
                Command::Run(flags) => run::run(flags).await,
                Command::Pause(flags) => run::pause::run(flags).await,
                Command::Check(flags) => check::check(flags),
            }
        }),
        Err(error) => Err(error.into()),
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("quorate-jepsen: {error:#}");
            ExitCode::from(2)
        }
    }
}
