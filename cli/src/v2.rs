//! etcdctl's commands for API version 2, which `ETCDCTL_API=2` selects. (etcd: etcdctl/ctlv2)
//!
//! [`dispatch`] decides whether a command line belongs to this module. Unlike the v3 commands, these commands put
//! the complete text for stderr into their [`Failure`], because etcdctl prefixes only some errors with `Error:`.

mod auth;
mod client;
mod commands;
mod dispatch;
mod error;
mod health;
mod help;
mod http;
mod keys;
mod members;
mod print;
mod probe;
mod settings;
mod syntax;
mod watch;

use std::collections::BTreeMap;

use crate::commands::{Program, Tool};
use crate::escape::report;
use crate::failure::{Failure, Result};
use crate::flags::Word;
use client::Client;
use dispatch::Route;
use error::Error;
use syntax::{Line, Parsed};

/// The variable that selects the API version.
const API_VARIABLE: &str = "ETCDCTL_API";

const NO_BACKUP: &str = "backup is not supported, because it copies etcd's data directory format. Use `snapshot save \
                         FILE` instead: snapshots of a Quorate cluster include the v2 data.";

/// Runs the command line `raw` if it is a v2 command, and returns the exit code. Returns `None` if the caller must run
/// it as a v3 command.
pub(crate) async fn run(program: &Program, raw: &[Word], vars: &mut BTreeMap<String, String>) -> Option<u8> {
    if program.tool == Tool::Etcdutl || vars.get(API_VARIABLE).is_none_or(|version| version != "2") {
        return None;
    }
    let Route::V2 { parsed, works_in_v3 } = dispatch::route(program, raw, vars) else { return None };
    let result = match parsed {
        Parsed::Help(topic) => help::show(program, topic),
        Parsed::Version => help::version(program),
        Parsed::Misuse(misuse) => help::refuse(program, &misuse),
        Parsed::Line(line) => match prepare(program, &line, vars, works_in_v3).await {
            Ok(Some(mut client)) => execute(program, &line, &mut client).await,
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
    if let Some(message) = failure.message {
        report!("{message}");
    }
    Some(failure.code)
}

/// Checks the arguments and creates the client. Returns `None` if the server does not serve API v2.
///
/// This step reads no input for a line that is also valid in v3, so such a line can still run as a v3 command.
async fn prepare(
    program: &Program,
    line: &Line,
    vars: &BTreeMap<String, String>,
    works_in_v3: bool,
) -> Result<Option<Client>> {
    line.command.check_arguments(line.words.len())?;
    if line.command.name == "backup" {
        return Err(Failure::error(NO_BACKUP));
    }
    let mut client = Client::new(settings::read(program.tool, &line.flags, vars, works_in_v3)?);
    if line.flags.bool("no-sync") || line.command.name == "cluster-health" {
        return Ok(Some(client));
    }
    let synced = if works_in_v3 { client.sync_within_command_timeout().await } else { client.sync().await };
    match synced {
        Err(Error::Disabled) => Ok(None),
        // The line may be meant for v3, so it fails with v3's exit code.
        Err(error) if works_in_v3 && error.is_unanswered() => Err(Failure { code: 1, ..error.failure() }),
        Err(error @ Error::NoEndpoints) => Err(error.failure()),
        Err(error) if error.is_connection_error() => Err(Failure { code: 2, ..error.failure() }),
        // As in etcdctl, the command is still tried on the given endpoints.
        Ok(()) | Err(_) => Ok(Some(client)),
    }
}

async fn execute(program: &Program, line: &Line, client: &mut Client) -> Result<()> {
    match line.command.name {
        "auth disable" => auth::disable(client).await,
        "auth enable" => auth::enable(client).await,
        "cluster-health" => health::cluster_health(line, client).await,
        "exec-watch" => watch::exec_watch(line, client).await,
        "get" => keys::get(line, client).await,
        "ls" => keys::ls(line, client).await,
        "member add" => members::add(line, client).await,
        "member list" => members::list(client).await,
        "member remove" => members::remove(program, line, client).await,
        "member update" => members::update(line, client).await,
        "mk" | "set" | "update" => keys::write(line, client).await,
        "mkdir" | "setdir" | "updatedir" => keys::write_directory(line, client).await,
        "rm" | "rmdir" => keys::remove(line, client).await,
        "role add" => auth::add_role(line, client).await,
        "role get" => auth::get_role(line, client).await,
        "role grant" => auth::change_permissions(line, client, "grant").await,
        "role list" => auth::list_roles(client).await,
        "role remove" => auth::remove_role(line, client).await,
        "role revoke" => auth::change_permissions(line, client, "revoke").await,
        "user add" => auth::add_user(line, client).await,
        "user get" => auth::get_user(line, client).await,
        "user grant" => auth::change_roles(line, client, "grant").await,
        "user list" => auth::list_users(client).await,
        "user passwd" => auth::change_password(line, client).await,
        "user remove" => auth::remove_user(line, client).await,
        "user revoke" => auth::change_roles(line, client, "revoke").await,
        "watch" => watch::watch(line, client).await,
        name => unreachable!("command {name:?} has no code"),
    }
}
