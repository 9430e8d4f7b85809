//! The `gateway` and `grpc-proxy` subcommands, which run proxies between clients and a cluster.

mod command_line;
mod connection;
mod discovery;
pub mod flag_tables;
mod grpc;
mod tcp;

use std::process::ExitCode;

use quorate_system::service_manager;
use quorate_system::signals::{Signals, end_by};

use self::command_line::{Command, Request};
use crate::terminal::{is_called_etcd, print, print_error};

/// Why a proxy cannot start.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct StartError(String);

impl StartError {
    fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

/// Returns the last line that a starting proxy shows on a terminal.
fn next_step(address: &str) -> String {
    format!("Ready at {address}. Pass this address to your clients as their endpoint.")
}

/// Notifies the service manager that the proxy is ready, and waits for a signal to exit.
async fn until_signal() -> Result<ExitCode, StartError> {
    let signals = Signals::new();
    let mut signals = signals.map_err(|error| StartError::new(format!("cannot install signal handlers: {error}")))?;
    service_manager::announce();
    Ok(end_by(signals.next().await))
}

/// The subcommands. Each has one subcommand itself, `start`.
const COMMANDS: &[&Command] = &[&tcp::COMMAND, &grpc::COMMAND];

/// Returns the names of the subcommands.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    COMMANDS.iter().map(|command| command.name)
}

/// Runs the subcommand named by the first of `args`, which exclude the program name. Returns `None` if there is no such
/// subcommand, in which case the arguments are a member's flags.
#[must_use]
pub fn run(args: &[String]) -> Option<ExitCode> {
    let (name, args) = args.split_first()?;
    let command = COMMANDS.iter().find(|command| command.name == name)?;
    let flags = match command.parse(args) {
        Ok(Request::Start(flags)) => flags,
        Ok(Request::Help(text)) => {
            print(text);
            return Some(ExitCode::SUCCESS);
        }
        Err(error) => {
            print_error(format_args!("Error: {error}\n{}\n{error}", command.usage()));
            if let Some(flag) = command.flag_meant(&error).filter(|_| !is_called_etcd()) {
                print_error(format_args!("Did you mean --{flag}?"));
            }
            return Some(ExitCode::FAILURE);
        }
    };
    let runtime = quorate_system::heap::collecting_runtime(&mut crate::runtime::threads::builder());
    let ended = runtime.map_err(|error| StartError::new(error.to_string())).and_then(|runtime| {
        let ended = runtime.block_on((command.start)(flags));
        runtime.shutdown_background();
        ended
    });
    Some(ended.unwrap_or_else(|error| {
        print_error(error);
        ExitCode::FAILURE
    }))
}
