//! `import`, which checks a whole source, and then gives the cluster its keys.

use std::io::{self, BufRead as _, IsTerminal as _};

use prost::Message as _;
use quorate_api::etcdserverpb::{RangeRequest, TxnRequest};
use quorate_api::mvccpb::KeyValue;
use tokio::task::block_in_place;

use super::contents::{Contents, KeySet, Selection};
use super::leases::{Leases, Policy};
use super::plan::{Limits, Overwrite, Plan, failure_at};
use super::report::{Mode, Report};
use super::source::{self, Source, is_stdin};
use super::step::Action;
use super::{Entry, directory, keys, preamble, quote};
use crate::client::{Client, may_pass};
use crate::failure::{Failure, Kind, Result};
use crate::flags::{Args, Flag};
use crate::guarded::{ACCEPT_SKIPPED, TXN_BYTES, guarded, is_too_large};
use crate::line::Context;
use crate::options::values::{self, Decoder};
use crate::progress::Progress;
use crate::prompt::Fallback;
use crate::{confirm, escape, terminal};

pub(crate) const FLAGS: &[Flag] = &[
    ACCEPT_SKIPPED,
    Flag::string("dest-prefix", "", "new prefix for the keys, in place of the source's prefix or of --prefix"),
    Flag::bool("dry-run", "show the changes as line diffs, and write nothing"),
    Flag::bool("exit-code", "exit with 13 if a dry run finds differences; it shows values only on a terminal"),
    source::FORMAT,
    source::FROM_PREFIX,
    directory::HIDDEN,
    Flag::bool("keys-only", "omit the diffs from a dry run"),
    Flag::string("leases", "keep", "for a key with a lease: keep (the lease must exist), grant or drop"),
    Flag::uint("max-txn-ops", "128", "maximum number of keys per transaction; Kubernetes objects default to 1"),
    Flag::bool("overwrite", "replace keys that exist with another value or lease"),
    Flag::string("prefix", "", "import only the source's keys with this prefix"),
    Flag::bool("prune", "make the destination prefix equal to the source: overwrite keys, and delete the others"),
    values::MANAGED_FIELDS,
    confirm::YES,
];

pub(crate) const NOTES: &str = "\
Sources:
  directory            one key per file, with the file's exact bytes
  .yaml, .yml, .json   one key per scalar, such as db/hosts/0
  other files, or -    the output of export or get -w json, or lines such as {\"key\":\"k\",\"value\":\"v\"}
  --from-prefix        the cluster's keys with that prefix

A directory can have 32 levels. Links are followed, but must stay inside it.
A YAML or JSON document can have 8 MiB, 32 levels and 250,000 values, and YAML 250,000 commas.
YAML's aliases and merges are expanded up to 64 MiB. Tags such as !include and second documents are refused.
--prune asks before it deletes, and refuses a source that is empty, filtered or without its count.
It keeps keys whose files would be hidden. It never deletes a key with a lease, replaces one only
with --overwrite, and copies one only with --leases.
";

/// `import`.
pub(crate) async fn import(context: &Context) -> Result<()> {
    let args = &context.args;
    let source = Source::of(args)?;
    context.check_format()?;
    let omits_leases = args.bool("prune") && !args.is_given("leases");
    let policy = if omits_leases { Policy::Omit } else { Policy::parse(args.string("leases"))? };
    let mut limits = Limits::parse(args, 1)?;
    let mut report = Report::new(context.printer, mode(context)?);
    if args.bool("exit-code") {
        report.dry_run_flags = "--dry-run and --exit-code";
    }
    let is_dry_run = report.is_dry_run();
    let [prefix, destination] = ["prefix", "dest-prefix"].map(|name| args.is_given(name).then(|| args.string(name)));
    let pruned = args.bool("prune").then(|| check_pruned(destination.or(prefix))).transpose()?;

    let client = context.client()?;
    let mut contents =
        Contents::new(Selection { prefix, destination, request_bytes_max: client.config().max_request_bytes });
    block_in_place(|| source.read(&client, &mut contents))?;
    if pruned.is_some() {
        check_complete(&contents, policy)?;
    }
    warn_about(&contents, is_dry_run);
    if contents.has_kubernetes_objects {
        limits = limits.for_kubernetes(args);
    }
    let revision = match &contents.largest {
        Some(largest) => current_revision(&client, &largest.key).await?,
        None => 0,
    };

    let overwrite = match (args.bool("overwrite"), pruned) {
        (true, _) => Overwrite::All,
        (false, Some(_)) => Overwrite::Unleased,
        (false, None) => Overwrite::Nothing,
    };
    let mut plan = Plan::new(client, Leases::new(policy), report, limits, overwrite);
    if let Some(largest) = contents.largest.filter(|_| !is_dry_run) {
        probe(&plan.client, largest).await?;
    }
    let needs_all_keys = !is_dry_run && !args.bool(ACCEPT_SKIPPED.name);
    if needs_all_keys {
        plan.leases.check(&plan.client, &contents.leases).await?;
    }
    plan.compare(contents.spool).await?;
    if let Some(prefix) = pruned {
        prune(args, &mut plan, prefix, revision, &source, &contents.keys).await?;
    }
    let planned_skips = plan.report.skipped();
    plan.finish().await?;
    let report = &plan.report;
    // Any further skip has been reported, and explains a difference.
    if let Some(prefix) = pruned.filter(|_| report.skipped() == planned_skips) {
        check_outcome(&plan, prefix).await?;
    }
    match report.skipped() {
        _ if args.bool("exit-code") && report.has_differences() => {
            Err(Failure::new(Kind::Differs, "the cluster differs from the source"))
        }
        count @ 1.. if needs_all_keys => {
            let is_changed = pruned.is_some() && !report.needs_overwrite;
            let remedy =
                if is_changed { "To retry, run it again" } else { "To replace existing keys, add --overwrite" };
            Err(Failure::error(format!(
                "the import has skipped {}, and has finished the others. {remedy}. If the result is what you want, add \
                 --accept-skipped",
                keys(count)
            )))
        }
        _ => Ok(()),
    }
}

/// Fails unless the keys with `prefix` that have no lease are as `plan` would leave them.
async fn check_outcome(plan: &Plan, prefix: &str) -> Result<()> {
    let _progress = Progress::endless("checking the result");
    let unchecked = "The changes were written, but the result could not be read. Run the command again.";
    if plan.has_planned_outcome(prefix.as_bytes()).await.map_err(|status| Failure::from(status).and(unchecked))? {
        return Ok(());
    }
    Err(Failure::new(
        Kind::Differs,
        format!(
            "the changes were written, but another client has changed keys with the prefix {} meanwhile. To see any \
             differences from the source, add --dry-run. To overwrite them, run the command again",
            escape::name(prefix)
        ),
    ))
}

/// Moves the password prompt to the terminal if stdin starts with the file, instead of a line with the password.
///
/// It waits for the input. In `export | import -`, the two commands therefore ask for their passwords in turn.
pub(crate) fn prompt(args: &Args) -> Option<Fallback> {
    // The first line of YAML could be any text.
    let is_yaml = args.string(source::FORMAT.name) == "yaml";
    let has_data = matches!(args.positional(), [path] if is_stdin(path))
        && !io::stdin().is_terminal()
        && io::stdin().lock().fill_buf().is_ok_and(|start| is_yaml || preamble::is_data(start));
    has_data.then_some(Fallback::Terminal)
}

fn mode(context: &Context) -> Result<Mode> {
    let args = &context.args;
    // The output of a check for drift is usually a log, and the cluster's values may be secrets.
    let is_logged = args.bool("exit-code") && !terminal::is_read_on(&io::stdout());
    let omits_values = if args.is_given("keys-only") { args.bool("keys-only") } else { is_logged };
    match args.bool("dry-run") {
        false if args.bool("exit-code") => Err(Failure::bad_args("--exit-code needs --dry-run")),
        false => Ok(Mode::Apply),
        true if omits_values => Ok(Mode::ListKeys),
        true => Ok(Mode::ShowDiffs(Decoder::of_all_values(context))),
    }
}

/// Checks the prefix for `--prune`. The user must name it, so that no file decides which keys are deleted.
fn check_pruned(prefix: Option<&str>) -> Result<&str> {
    match prefix {
        None => Err(Failure::bad_args(
            "--prune needs the prefix in which it deletes keys. To restore an export in place, add --prefix. Otherwise \
             add --dest-prefix",
        )),
        Some("") => Err(Failure::bad_args("--prune refuses an empty prefix, which would cover the whole store")),
        Some(prefix) if !prefix.ends_with('/') => Err(Failure::bad_args(format!(
            "--prune needs a prefix that ends with a slash, because {} also covers {}. Write {}",
            quote(prefix),
            quote(format!("{prefix}-other/")),
            quote(format!("{prefix}/"))
        ))),
        Some(prefix) => Ok(prefix),
    }
}

/// Fails if `--prune` would delete keys only because the source is empty or incomplete.
fn check_complete(contents: &Contents<'_>, policy: Policy) -> Result<()> {
    let count = if policy == Policy::Omit { contents.unleased } else { contents.spool.count() };
    let reason = if let Some(gap) = &contents.gap {
        gap.clone()
    } else if count == 0 {
        "it has no matching keys to import. To delete a whole prefix, use \"del\"".to_owned()
    } else if contents.is_partial {
        "it is the output of a \"get\" with --limit".to_owned()
    } else if contents.doubtful_rename.is_some() {
        "--prefix does not end with a slash".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::invalid_input(format!("--prune refuses this source, because {reason}. Nothing was written.")))
}

/// Plans the deletion of the keys with `prefix` that are not `imported`, and asks the user. The plan has begun at `revision`.
async fn prune(
    args: &Args,
    plan: &mut Plan,
    prefix: &str,
    revision: i64,
    source: &Source<'_>,
    imported: &KeySet,
) -> Result<()> {
    let choose = |kv: &KeyValue| match kv.lease {
        _ if imported.contains(&kv.key) => None,
        _ if source.hides(&kv.key[prefix.len()..]) => Some(Action::KeepHidden),
        0 => Some(Action::Delete),
        _ => Some(Action::KeepLeased),
    };
    let deleted = plan.prune(prefix.as_bytes(), revision, choose).await?;
    if deleted.count == 0 || plan.report.is_dry_run() {
        return Ok(());
    }
    let warning = if plan.is_atomic() { "" } else { ". The change is too large to be atomic" };
    let consequence = format!("--prune deletes {}, which the source lacks{warning}", deleted.describe("key"));
    block_in_place(|| confirm::ask(args, &consequence))
}

fn warn_about(contents: &Contents<'_>, is_dry_run: bool) {
    if contents.is_partial {
        eprintln!("Warning: the file has only a part of its range, because \"get\" had --limit.");
    }
    if contents.has_preamble {
        eprintln!("Warning: ignoring the text before the first line of the export.");
    }
    if let Some(names) = &contents.doubtful_rename {
        let [old, new] = names.each_ref().map(escape::name);
        eprintln!("Warning: --dest-prefix turns {old} into {new}, because only one of the prefixes ends with a slash.");
    }
    if let Some(largest) = contents.largest.as_ref().filter(|entry| is_dry_run && entry.put_bytes() > TXN_BYTES) {
        let key = escape::name(&largest.key);
        eprintln!("Warning: a dry run does not check whether {key} fits the server's --max-request-bytes.");
    }
}

/// Returns the cluster's revision. It reads `key` as `get` would, so that an unreachable cluster is reported without the
/// retries of the import.
async fn current_revision(client: &Client, key: &[u8]) -> Result<i64> {
    match client.range(RangeRequest { key: key.to_vec().into(), count_only: true, ..Default::default() }).await {
        Ok(reply) => Ok(reply.header.map_or(0, |header| header.revision)),
        Err(status) if may_pass(&status) => Err(status.into()),
        Err(status) => Err(failure_at(key, status)),
    }
}

/// Sends a transaction that is as large as the put of `entry`, and whose comparison always fails. The server checks its
/// size without writing it.
async fn probe(client: &Client, entry: Entry) -> Result<()> {
    let request = |value| {
        let (compare, put) = guarded(&entry.key, i64::MAX, Some(&KeyValue { value, ..Default::default() }));
        TxnRequest { compare: vec![compare], success: vec![put], failure: Vec::new() }
    };
    let overhead = request(entry.value.clone()).encoded_len().saturating_sub(entry.put_bytes());
    match client.txn(request(entry.value.slice(..entry.value.len().saturating_sub(overhead)))).await {
        Err(status) if is_too_large(&status) => Err(Failure::error(format!(
            "the key {} is too large for the server's --max-request-bytes. Nothing was written.",
            escape::name(&entry.key)
        ))),
        // The import retries, and reports any error that persists.
        _ => Ok(()),
    }
}
