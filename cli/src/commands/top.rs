//! `top`: shows the busiest clients and prefixes. Each member counts its own calls, and this command adds them up.

mod frame;
mod holders;
mod keyboard;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::quorate::traffic::v1::{SampleRequest, SampleResponse};
use tonic::Code;

use self::frame::{COLUMNS, Frame};
use self::keyboard::Keyboard;
use crate::client::Client;
use crate::escape;
use crate::failure::{Failure, Result, status_text};
use crate::flags::Flag;
use crate::line::Context;
use crate::members::examine::{client_for_learners, examine_all, only_cluster};
use crate::print::{Format, write_styled};
use crate::progress::Progress;
use crate::terminal::is_read_on;

pub(super) const FLAGS: &[Flag] = &[
    Flag::uint("count", "0", "number of samples to show (0 continues until q is pressed or it is interrupted)"),
    Flag::uint("depth", "2", "number of path components after the prefix by which keys are grouped"),
    Flag::duration("interval", "2s", "duration of each sample, from 100ms to 1m"),
    Flag::uint("limit", "8", "number of clients and of prefixes to show (0 shows all)"),
    Flag::string("sort", "calls", "column to sort by: calls, writes, errors, received, sent or time"),
];

/// How long a sample waits for a member that has missed the previous one. No member counts during that time.
const GRACE_AFTER_FAILURE: Duration = Duration::from_secs(1);
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[J";

/// A member that takes samples.
struct Source {
    name: String,
    client: Client,
    is_quorate: bool,
    /// How long the reply may take after the end of a sample.
    grace: Duration,
    has_failed: bool,
}

/// `top`. Fails once no member delivers a sample.
pub(super) async fn top(context: &Context) -> Result<()> {
    let (request, args) = (request(context)?, &context.args);
    let sort = COLUMNS.iter().position(|column| column.flag == args.string("sort"));
    let sort = sort.ok_or_else(|| Failure::bad_args("--sort must be calls, writes, errors, received, sent or time"))?;
    let or_all = |flag| usize::try_from(args.uint(flag)).ok().filter(|number| *number > 0).unwrap_or(usize::MAX);
    context.check_format()?;
    let is_text = context.printer.format == Format::Simple;
    let is_interactive = is_text && is_read_on(&std::io::stdout());
    let redraws = is_interactive && args.uint("count") == 0;

    // This may ask for a password, so it precedes the use of the keyboard.
    let client = Arc::new(Client::create(context.config()?)?.silent());
    let keyboard = is_interactive.then(Keyboard::open).flatten();
    let footer: &[u8] = if redraws && keyboard.is_some() { b"\nPress q to quit.\n" } else { b"" };
    let show = async {
        let mut progress = Some(Progress::endless("counting calls"));
        let (mut sources, unreachable) = find_sources(&client).await?;
        for number in 0..or_all("count") {
            let (mut samples, mut missing) = (Vec::new(), unreachable.clone());
            for result in join_all(sources.iter_mut().map(|source| source.sample(&request))).await {
                match result {
                    Ok(sample) => samples.push(sample),
                    Err(problem) => missing.push(problem),
                }
            }
            drop(progress.take());
            if samples.is_empty() {
                let problems = escape::name(missing.join("; "));
                return Err(Failure::error(format!("no member reports its traffic: {problems}")));
            }
            let text = context.printer.render(&Frame::new(&samples, missing, sort, or_all("limit")))?;
            let separator: &[u8] = if is_text && number > 0 { b"\n" } else { b"" };
            write_styled(&[if redraws { CLEAR_SCREEN } else { separator }, &text, footer].concat())?;
        }
        Ok(())
    };
    let Some(keyboard) = &keyboard else { return show.await };
    tokio::select! {
        biased;
        () = keyboard.quit() => Ok(()),
        ended = show => ended,
    }
}

fn request(context: &Context) -> Result<SampleRequest> {
    let prefix = match context.args.words() {
        [] => Vec::new(),
        [prefix] => prefix.clone(),
        _ => return Err(Failure::bad_args("top expects at most one argument [prefix]")),
    };
    let milliseconds = match u32::try_from(context.args.duration("interval").as_millis()) {
        Ok(milliseconds @ 100..=60_000) => milliseconds,
        _ => return Err(Failure::bad_args("--interval must be between 100ms and 1m")),
    };
    match u32::try_from(context.args.uint("depth")).unwrap_or(u32::MAX) {
        0 => Err(Failure::bad_args("--depth must be at least 1")),
        depth => Ok(SampleRequest { milliseconds, prefix: prefix.into(), depth }),
    }
}

/// Returns the members that respond, and the problem of each other member.
async fn find_sources(client: &Arc<Client>) -> Result<(Vec<Source>, Vec<String>)> {
    let cluster = only_cluster(examine_all(client).await.0)?;
    let for_learners = client_for_learners(client, &cluster).await;
    let grace = client.config().command_timeout.unwrap_or(client.config().dial_timeout);
    let (mut sources, mut unreachable) = (Vec::new(), Vec::new());
    for member in &cluster.members {
        let (name, client) = (member.label(), if member.is_learner { &for_learners } else { client });
        match &member.answer {
            Ok(answer) => {
                let client = client.at(&answer.endpoint).without_timeout();
                sources.push(Source { name, client, is_quorate: answer.runs_quorate(), grace, has_failed: false });
            }
            Err(cause) => unreachable.push(format!("{name} {} (checked only at the start)", cause.problem)),
        }
    }
    // An endpoint has responded, but no listed member is behind it. A gRPC proxy lists only itself.
    if sources.is_empty() {
        return Err(Failure::error("top needs the endpoint of a member, and does not work through a gRPC proxy"));
    }
    Ok((sources, unreachable))
}

impl Source {
    /// Returns a sample, or a sentence about the member's problem.
    async fn sample(&mut self, request: &SampleRequest) -> std::result::Result<SampleResponse, String> {
        let grace = if self.has_failed { GRACE_AFTER_FAILURE } else { self.grace };
        let limit = Duration::from_millis(request.milliseconds.into()).saturating_add(grace);
        let (result, name) = (tokio::time::timeout(limit, self.client.sample(request.clone())).await, &self.name);
        self.has_failed = result.is_err();
        result.map_err(|_| format!("{name} does not respond"))?.map_err(|status| match status.code() {
            Code::Unimplemented if self.is_quorate => {
                format!("{name} runs an older Quorate, which does not support top")
            }
            Code::Unimplemented => format!("{name} runs etcd or another server that does not support top"),
            Code::PermissionDenied => format!("{name} denies the permission, because top needs the root role"),
            _ => format!("{name} refuses the call ({})", status_text(&status)),
        })
    }
}
