//! `usage`, and the notes about the largest prefixes that `doctor` and `reclaim` print.

use std::path::Path;

use quorate_api::quorate::usage::v1::{Entry, UsageRequest, UsageResponse};
use quorate_etcd::snapshot::EtcdFile;
use quorate_member::service::usage::{DEPTH_MAX, LIMIT_MAX, Query, SUMMARY};
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::client::Client;
use crate::commands::offline::{TIMEOUT, open};
use crate::doctor::Cluster;
use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go::format_size;
use crate::json::{Base64, List, object};
use crate::line::Context;
use crate::members::one_member;
use crate::options::snapshot_keys;
use crate::print::{Show, Style, Text, shown};
use crate::progress::Progress;

pub(super) const FLAGS: &[Flag] = &[
    Flag::uint("depth", "2", "number of levels to show below the prefix, where a slash ends a level"),
    Flag::uint("limit", "10", "maximum number of rows in each list"),
    snapshot_keys::SKIP_HASH_CHECK,
    snapshot_keys::SNAPSHOT,
    TIMEOUT,
];

/// `usage`.
pub(super) async fn usage(context: &Context) -> Result<()> {
    let prefix = match context.args.words() {
        [] => Vec::new(),
        [prefix] => prefix.clone(),
        _ => return Err(Failure::bad_args("usage accepts at most one prefix")),
    };
    let number = |flag: &str, max: u32| {
        let number = u32::try_from(context.args.uint(flag)).ok().filter(|number| (1..=max).contains(number));
        number.ok_or_else(|| Failure::bad_args(format!("--{flag} must be between 1 and {max}")))
    };
    let (depth, limit) = (number("depth", DEPTH_MAX)?, number("limit", LIMIT_MAX)?);
    let request = UsageRequest { prefix: prefix.into(), depth, limit };
    let report = if context.args.is_given("snapshot") {
        Report { usage: of_file(context, request)?, is_unconfirmed: false }
    } else {
        let names_file = str::from_utf8(&request.prefix).is_ok_and(|name| Path::new(name).is_file());
        let result = of_cluster(context, request).await;
        if names_file && !result.as_ref().is_ok_and(|report| !report.usage.largest_keys.is_empty()) {
            eprintln!("The argument is a key prefix. To read a snapshot file, use --snapshot FILE.");
        }
        result?
    };
    context.printer.show(&report)
}

fn of_file(context: &Context, request: UsageRequest) -> Result<UsageResponse> {
    let path = context.args.string("snapshot");
    let progress = Progress::endless("reading the snapshot");
    let sizes = EtcdFile::open(open(context, path)?).and_then(|file| file.sizes());
    let sizes = sizes.map_err(|error| Failure::error(format!("cannot read {path}: {error}")))?;
    snapshot_keys::verify(&context.args, &progress)?;
    Ok(Query::new(request).expect("the flags were checked").run(&sizes))
}

async fn of_cluster(context: &Context, request: UsageRequest) -> Result<Report> {
    let client = context.client()?.silent();
    let _progress = Progress::endless("counting the keys");
    match ask(&client, request.clone()).await {
        Err(status) if status.code() == Code::Unimplemented => {}
        answer => return Ok(answer?),
    }
    // During an upgrade or a migration, another endpoint may have the call.
    let mut calls = JoinSet::new();
    for endpoint in &client.config().endpoints {
        let (one, request) = (client.at(endpoint), request.clone());
        calls.spawn(async move { ask(&one, request).await });
    }
    while let Some(answer) = calls.join_next().await {
        match answer.expect("a call does not panic") {
            Ok(response) => return Ok(response),
            Err(status) if matches!(status.code(), Code::PermissionDenied | Code::InvalidArgument) => {
                return Err(status.into());
            }
            Err(_) => {}
        }
    }
    let name = context.invocation();
    Err(Failure::error(format!(
        "the server cannot report its usage, because it runs etcd: run \
         \"{name} snapshot save FILE\", and then \"{name} usage --snapshot FILE\""
    )))
}

async fn ask(client: &Client, request: UsageRequest) -> std::result::Result<Report, Status> {
    let is_unconfirmed = !one_member::is_current(client).await;
    Ok(Report { usage: client.usage(request).await?, is_unconfirmed })
}

/// Returns the notes of [`largest`] if the cluster is short of space.
pub(super) async fn notes(client: &Client, cluster: &Cluster, program: &str) -> Vec<String> {
    if cluster.is_short_of_space() { largest(client, cluster, program).await } else { Vec::new() }
}

/// Names the largest prefixes and the largest key. Returns nothing if no member reports them, for example because the user
/// may not read all keys.
pub(super) async fn largest(client: &Client, cluster: &Cluster, program: &str) -> Vec<String> {
    for answer in cluster.answers().filter(|answer| !answer.status.is_learner) {
        let response = match client.at(&answer.endpoint).silent().usage(SUMMARY).await {
            Ok(response) => response,
            Err(status) if status.code() == Code::Unimplemented => continue,
            Err(_) => break,
        };
        let sized = |entry: &Entry| format!("{} ({})", name(entry, Style::default()), format_size(bytes(entry)));
        let prefixes = Vec::from_iter(response.prefixes.iter().map(sized)).join(", ");
        // Leases and the v2 data belong to no prefix, so they are named if they outweigh the largest one.
        let largest_bytes = response.prefixes.first().or(response.largest_keys.first()).map_or(0, bytes);
        let other = |name, bytes| (bytes > largest_bytes).then(|| format!("{name} use {}.", format_size(bytes)));
        let notes = [
            other("Leases", response.lease_bytes),
            other("The keys and users of the v2 API", response.v2_bytes),
            (!prefixes.is_empty()).then(|| format!("Largest prefixes, with history: {prefixes}.")),
            response.largest_keys.first().map(|key| format!("Largest key, with history: {}.", sized(key))),
            Some(format!("Run \"{program} usage\" for details.")),
        ];
        return notes.into_iter().flatten().collect();
    }
    Vec::new()
}

fn bytes(entry: &Entry) -> u64 {
    entry.live_bytes.saturating_add(entry.history_bytes)
}

fn name(entry: &Entry, style: Style) -> String {
    let name = escape::name(shown(&entry.name, style));
    if entry.truncated { name + "…" } else { name }
}

/// The output of `usage`.
struct Report {
    usage: UsageResponse,
    /// Whether the member may be behind the cluster.
    is_unconfirmed: bool,
}

fn entry_json(entry: &Entry) -> impl Serialize {
    object! {
        name: Base64(&entry.name),
        truncated?: entry.truncated,
        keys: entry.keys,
        live_bytes: entry.live_bytes,
        history_bytes: entry.history_bytes,
        revisions: entry.revisions,
        limit_bytes?: entry.limit_bytes,
    }
}

impl Show for Report {
    fn simple(&self, style: Style, out: &mut Text) {
        let usage = &self.usage;
        let lists = [usage.total.as_slice(), &usage.prefixes, &usage.largest_keys, &usage.most_rewritten_keys];
        let has_limits = lists.into_iter().flatten().any(|entry| entry.limit_bytes > 0);
        // The name comes last, so that a long name does not move the other columns.
        let columns = |[total, limit, live, history, keys, revisions, name]: [&str; 7]| {
            let limit = if has_limits { format!(" {limit:>8}") } else { String::new() };
            format!("{total:>7}{limit} {live:>8} {history:>8} {keys:>9} {revisions:>10}  {name}")
        };
        let header = |title| columns(["TOTAL", "LIMIT", "LIVE", "HISTORY", "KEYS", "REVISIONS", title]);
        let row = |entry: &Entry| {
            let [total, live, history] = [bytes(entry), entry.live_bytes, entry.history_bytes].map(format_size);
            let limit = if entry.limit_bytes > 0 { format_size(entry.limit_bytes) } else { "-".to_owned() };
            let name = if entry.name.is_empty() { "(all keys)".to_owned() } else { name(entry, style) };
            columns([&total, &limit, &live, &history, &entry.keys.to_string(), &entry.revisions.to_string(), &name])
        };
        out.line(format!("Usage at revision {}.", usage.revision));
        if self.is_unconfirmed {
            out.line("This is one member's view, and may be out of date: no quorum has confirmed it.");
        }
        for (subject, bytes) in [("Leases use", usage.lease_bytes), ("The v2 data uses", usage.v2_bytes)] {
            if bytes > 0 {
                out.line(format!("{subject} {} in addition to the keys.", format_size(bytes)));
            }
        }
        out.line("");
        out.line(header("PREFIX"));
        usage.total.iter().chain(&usage.prefixes).for_each(|entry| out.line(row(entry)));
        if usage.omitted_prefixes > 0 {
            out.line(columns(["", "", "", "", "", "", &format!("({} more, see --limit)", usage.omitted_prefixes)]));
        }
        for (title, keys) in
            [("LARGEST KEYS", &usage.largest_keys), ("MOST REWRITTEN KEYS", &usage.most_rewritten_keys)]
        {
            if !keys.is_empty() {
                out.line("");
                out.line(header(title));
                keys.iter().for_each(|entry| out.line(row(entry)));
            }
        }
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let usage = &self.usage;
        Some(object! {
            revision: usage.revision,
            unconfirmed?: self.is_unconfirmed,
            total?: usage.total.as_ref().map(entry_json),
            prefixes: List(usage.prefixes.iter().map(entry_json)),
            omitted_prefixes: usage.omitted_prefixes,
            largest_keys: List(usage.largest_keys.iter().map(entry_json)),
            most_rewritten_keys: List(usage.most_rewritten_keys.iter().map(entry_json)),
            lease_bytes: usage.lease_bytes,
            v2_bytes: usage.v2_bytes,
        })
    }
}
