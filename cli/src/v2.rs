//! etcdctl's commands for API version 2, which `ETCDCTL_API=2` selects. (etcd: etcdctl/ctlv2)
//!
//! Unlike the v3 commands, these commands put the complete text for stderr into their [`Failure`], because etcdctl
//! prefixes only some errors with `Error:`.

mod auth;
mod client;
mod commands;
mod error;
mod global;
mod health;
mod help;
mod http;
mod keys;
mod line;
mod members;
mod print;
mod probe;
mod settings;
mod syntax;
mod watch;

use std::collections::BTreeMap;

use crate::failure::{Failure, Kind, Result};
use crate::line::Program;
use crate::tool::Tool;
use client::Client;
use commands::{Action, Context, Handler};
use error::Error;
use syntax::Invocation;

pub(crate) use commands::GROUPS;
pub(crate) use syntax::{Misuse, Parsed, parse};

/// The variable that selects the API version.
const API_VARIABLE: &str = "ETCDCTL_API";

/// Whether the environment asks for API version 2.
pub(crate) fn is_requested(program: &Program, vars: &BTreeMap<String, String>) -> bool {
    program.tool != Tool::Etcdutl && vars.get(API_VARIABLE).is_some_and(|version| version == "2")
}

/// Runs a v2 command line, and returns the exit code. Returns `None` if the line `works_in_v3` and the server does not
/// serve v2. The caller must then run it as a v3 command.
pub(crate) async fn run(
    program: &Program,
    parsed: Parsed,
    works_in_v3: bool,
    vars: &mut BTreeMap<String, String>,
) -> Option<u8> {
    let result = match parsed {
        Parsed::Help(topic) => help::show(program, topic),
        Parsed::Version => help::version(program),
        Parsed::Misuse(misuse) => help::refuse(program, &misuse),
        Parsed::Line(invocation) => match prepare(program, &invocation, vars, works_in_v3).await {
            Ok(Some((handler, mut client))) => {
                handler(Context { program, line: &invocation.line, client: &mut client }).await
            }
            Ok(None) if works_in_v3 => {
                eprintln!(
                    "Warning: {API_VARIABLE}=2 is ignored, because the server runs without --enable-v2. Using API v3."
                );
                // Avoid a second warning, about an unrecognized variable.
                vars.remove(API_VARIABLE);
                return None;
            }
            Ok(None) => Err(Error::Disabled.failure()),
            Err(failure) => Err(failure),
        },
    };
    let Err(failure) = result else { return Some(0) };
    if let Some(message) = &failure.message {
        eprintln!("{message}");
    }
    Some(failure.code())
}

/// Checks the arguments and creates the client. Returns `None` if the server does not serve API v2.
///
/// This step reads no input for a line that is also valid in v3, so such a line can still run as a v3 command.
async fn prepare(
    program: &Program,
    Invocation { command, line }: &Invocation,
    vars: &BTreeMap<String, String>,
    works_in_v3: bool,
) -> Result<Option<(Handler, Client)>> {
    command.check_arguments(line.words.len())?;
    // etcdctl ignores further arguments, so `set k hello world` stores `hello`.
    if program.tool == Tool::Quoratectl && line.words.len() > *command.arguments.count.end() {
        return Err(Failure::bad_args(format!("Error:  too many arguments for {}, or an unknown flag", line.command)));
    }
    let (handler, syncs) = match command.action {
        Action::Synced(handler) => (handler, !line.flags.bool("no-sync")),
        Action::Direct(handler) => (handler, false),
        Action::Unsupported(why) => return Err(Failure::error(why)),
    };
    let mut client = Client::new(settings::read(program.tool, &line.flags, vars, works_in_v3)?);
    if !syncs {
        return Ok(Some((handler, client)));
    }
    let synced = if works_in_v3 { client.sync_within_command_timeout().await } else { client.sync().await };
    match synced {
        Err(Error::Disabled) => Ok(None),
        // The line may be meant for v3, so it fails with v3's exit code.
        Err(error) if works_in_v3 && error.is_unanswered() => Err(Failure { kind: Kind::Error, ..error.failure() }),
        Err(error @ Error::NoEndpoints) => Err(error.failure()),
        Err(error) if error.is_connection_error() => Err(Failure { kind: Kind::BadConnection, ..error.failure() }),
        // As in etcdctl, the command is still tried on the given endpoints.
        Ok(()) | Err(_) => Ok(Some((handler, client))),
    }
}
