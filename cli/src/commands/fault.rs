//! `fault`: controls the faults of a running `quorate dev`, through the HTTP actions of its playground.

use std::time::Duration;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::line::Context;
use crate::print::{Format, write_stdout};
use crate::{escape, web};

pub(super) const FLAGS: &[Flag] = &[
    Flag::string("delay", "100ms", "latency to add in each direction"),
    Flag::string("duration", "", "end the fault after this time, such as 30s"),
    Flag::string("lease", "", "hexadecimal ID of the lease for lease-expiry"),
    Flag::string("member", "leader", "member to kill, partition or pause, such as m1"),
    Flag::duration("timeout", "2m", "fail if the action takes longer"),
    Flag::string("url", "", "address of the console (default $QUORATE_DEV_URL, or else http://127.0.0.1:2378)"),
];

pub(super) const ACTIONS: &[&str] = &["start", "stop", "wait"];
/// The names that completion offers. The server decides which names are valid.
pub(super) const NAMES: &[&str] = &[
    "all",
    "client-pause",
    "compaction",
    "failed-call",
    "hang",
    "kill",
    "late-event",
    "late-reply",
    "late-request",
    "late-write",
    "latency",
    "leader-change",
    "lease-expiry",
    "lost-reply",
    "outage",
    "partition",
    "pause",
    "quorum-loss",
    "random",
];

/// The time that the server has to report that `--timeout` is over.
const MARGIN: Duration = Duration::from_secs(5);

/// `fault`.
pub(super) async fn fault(context: &Context) -> Result<()> {
    let args = &context.args;
    let (action, name) = match args.positional() {
        [action, name] if ACTIONS.contains(&action.as_str()) && !name.is_empty() => (action, encode(name)),
        _ => {
            return Err(Failure::bad_args(format!(
                "fault expects start, stop or wait, and then one of: {}",
                NAMES.join(", ")
            )));
        }
    };
    context.check_format()?;
    let given = ["delay", "duration", "lease", "member", "timeout"].into_iter().filter(|flag| args.is_given(flag));
    let query: Vec<String> = given.map(|flag| format!("{flag}={}", encode(args.string(flag)))).collect();
    let path = format!("/playground/faults/{name}/{action}?{}", query.join("&"));
    let url = match args.string("url") {
        "" => std::env::var("QUORATE_DEV_URL").unwrap_or_else(|_| "http://127.0.0.1:2378".to_owned()),
        url => url.to_owned(),
    };
    let url = url.trim_end_matches('/').trim_end_matches("/console");
    let (status, text) = web::post(url, &path, args.duration("timeout") + MARGIN).await.map_err(|error| {
        Failure::bad_connection(format!(
            "cannot reach 'quorate dev' at {url}: {error}. Start it first, or pass its console's address as --url."
        ))
    })?;
    let body: Value = serde_json::from_str(&text).unwrap_or_default();
    let other_program = || Failure::bad_connection(format!("{url} is not the console of 'quorate dev', or is too old"));
    let message = body["message"].as_str().ok_or_else(other_program)?;
    match (status.as_u16(), context.printer.format) {
        (200, Format::Json) => write_stdout(format!("{body}\n").as_bytes()),
        (200, _) => write_stdout(format!("{}\n", escape::lines(message)).as_bytes()),
        (400, _) => Err(Failure::bad_args(message)),
        _ => Err(Failure::error(message)),
    }
}

/// Percent-encodes `text` for a path or a query.
fn encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');
    utf8_percent_encode(text, ESCAPED).to_string()
}
