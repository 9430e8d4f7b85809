//! quorate-load: benchmarks servers, and ages them under load.
//!
//! It starts the servers itself. Quorate and etcd both accept the flags that it passes.

mod bench;
mod cluster;
mod comparison;
mod connection;
mod cost;
mod deadline;
mod do_nothing;
mod http2;
mod kubernetes;
mod large;
mod neighbours;
mod production;
mod report;
mod requests;
mod soak;
mod users;
mod watchers;
mod zones;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};
use quorate_cli::failure::Failure;
use quorate_cli::signals;
use tokio::runtime::Builder;

/// The same allocator as the server's. It leaves more CPU time to the servers, and makes `do-nothing` comparable with them.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[derive(Debug, Parser)]
#[command(name = "quorate-load", about = "Benchmarks servers, and ages them under load")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measures Quorate, etcd, or both alternately, under the same load
    Bench(bench::Flags),
    /// Measures the server's CPU time and memory for each call, at two sizes of the store
    Cost(cost::Flags),
    /// Measures how many Kubernetes nodes a cluster supports
    Kubernetes(kubernetes::Flags),
    /// Measures put latency during maintenance, memory usage and restart time of a large store
    Large(large::Flags),
    /// Measures how a demanding client affects a quiet client of the same cluster
    Neighbours(neighbours::Flags),
    /// Measures throughput with etcd's Go client and mutual TLS
    Production(production::Flags),
    /// Ages a cluster on a small disk and with little memory, and checks that it stays within both
    Soak(soak::Flags),
    /// Measures latency and failovers with a delay between the members
    Zones(zones::Flags),
    /// The server that `bench --do-nothing` starts
    #[command(hide = true)]
    DoNothing(do_nothing::Flags),
}

/// How the clusters are set up.
#[derive(Debug, Args)]
struct Setup {
    /// Directory for the servers' data. It must not exist
    #[arg(long, default_value = "quorate-load.data")]
    dir: PathBuf,
    /// Cluster sizes
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    members: Vec<usize>,
    /// First loopback port. Each member uses two consecutive ports
    #[arg(long, default_value_t = 24790)]
    port: u16,
    /// Election timeout of the servers, in milliseconds
    #[arg(long, default_value_t = 1000)]
    election_ms: u32,
}

/// Runs `work`. On SIGINT or SIGTERM it drops `work` before exiting, which stops the servers and deletes their data.
async fn until_interrupted(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let interrupted = signals::interrupted()?;
    let signal = tokio::select! {
        done = work => return done,
        signal = interrupted => signal,
    };
    Err(signals::end_by(signal))
}

fn main() -> ExitCode {
    let command = Arguments::parse().command;
    let runtime = match command {
        Command::Bench(_) | Command::Cost(_) | Command::DoNothing(_) => {
            Builder::new_multi_thread().worker_threads(2).enable_all().build()
        }
        // Use a single thread, because the servers under test need the other cores.
        _ => Builder::new_current_thread().enable_all().build(),
    };
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(async {
            match &command {
                Command::Bench(flags) => bench::bench(flags).await,
                Command::Cost(flags) => cost::cost(flags).await,
                Command::Kubernetes(flags) => kubernetes::kubernetes(flags).await,
                Command::Large(flags) => large::large(flags).await,
                Command::Neighbours(flags) => until_interrupted(neighbours::neighbours(flags)).await,
                Command::Production(flags) => until_interrupted(production::production(flags)).await,
                Command::Soak(flags) => until_interrupted(soak::soak(flags)).await,
                Command::Zones(flags) => until_interrupted(zones::zones(flags)).await,
                Command::DoNothing(flags) => do_nothing::do_nothing(flags).await,
            }
        }),
        Err(error) => Err(Failure::error(error)),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if let Some(message) = &failure.message {
                eprintln!("Error: {message}");
            }
            ExitCode::from(failure.code())
        }
    }
}
