//! `undo`: returns the keys that some revisions have changed to their earlier state, with new writes.
//!
//! The command stores no progress. It writes only keys that have not changed since those revisions, and its own writes
//! count as changes, so a second run continues where the first one stopped.

mod file;
mod plan;
mod report;
mod run;

use std::path::Path;

use self::plan::{Plan, Scope};
use self::report::Report;
use self::run::Run;
use crate::commands::{Context, changes, kv};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::history::{History, Revisions, Span};
use crate::progress::Progress;

pub(super) const FLAGS: &[Flag] = &[
    Flag::bool("accept-compacted", "use a saved plan even if the changes since then have been compacted"),
    Flag::bool("apply", "write the changes instead of only printing them"),
    Flag::uint("max-txn-ops", "128", "maximum number of keys per transaction; Kubernetes objects default to 1"),
    Flag::string(
        "plan",
        "",
        "file that keeps the old values across a compaction; read if it exists, otherwise created",
    ),
    Flag::string("revisions", "", "revisions to undo: A, or A..B (inclusive)"),
];

/// `undo`.
pub(super) async fn undo(context: &Context) -> Result<()> {
    let args = &context.args;
    let [prefix] = args.words() else { return Err(Failure::bad_args("undo takes one prefix")) };
    // With an open end, a second run would also undo the writes since the first run.
    let revisions @ Revisions { first: Some(_), last: Some(last) } = Revisions::parse(args.string("revisions"))? else {
        let text = "undo needs --revisions A or --revisions A..B; to find them, run \"history PREFIX --prefix\"";
        return Err(Failure::bad_args(text));
    };
    let Ok(max_keys @ 1..) = usize::try_from(args.uint("max-txn-ops")) else {
        return Err(Failure::bad_args("--max-txn-ops must be at least 1"));
    };
    // Otherwise `--plan --apply` would save the values in a file named `--apply`.
    let path = Some(args.string("plan")).filter(|path| !path.is_empty() && !path.starts_with('-')).map(Path::new);
    if path.is_none() && (args.is_given("plan") || args.bool("accept-compacted")) {
        return Err(Failure::bad_args("name the plan's file with --plan FILE"));
    }
    changes::check_format(context)?;

    let history = History::new(context.client()?, kv::prefix_range(prefix));
    let progress = Progress::endless("reading the history");
    let cluster = history.head().await?.cluster_id;
    let scope = Scope { cluster, prefix: prefix.clone().into(), span: Span { base: revisions.base(), last } };
    let saved = path.map(|path| file::load(path, &scope)).transpose()?.flatten();
    let unsaved = path.filter(|_| saved.is_none());
    let plan = match saved {
        Some(plan) => resume(&history, plan, args.bool("accept-compacted")).await?,
        None => Plan::read(&history, history.resolve(revisions).await?).await?,
    };
    let mut run = Run::start(&history, plan).await?;
    if let Some(path) = unsaved {
        file::save(path, &scope, &run.plan)?;
    }
    run.check_leases().await?;
    drop(progress);

    // A Kubernetes client resumes a watch after the revision of its last event, so it would miss other objects of that revision.
    let max_keys = if run.plan.has_kubernetes_objects() && !args.is_given("max-txn-ops") { 1 } else { max_keys };
    let is_applied = args.bool("apply");
    if is_applied {
        run.apply(max_keys).await.map_err(|failure| incomplete(failure, path.is_some()))?;
    }
    context.printer.show(&Report { plan: &run.plan, max_keys, is_applied })
}

/// Prepares a saved plan for a cluster that may have been compacted since.
async fn resume(history: &History, mut plan: Plan, accepts_compacted: bool) -> Result<Plan> {
    let (head, checked) = (history.head().await?.revision, plan.checked);
    if head < checked {
        return Err(Failure::error(format!(
            "the plan was saved at revision {checked}, but the cluster is only at revision {head}"
        )));
    }
    if !history.is_retained(checked).await? {
        plan.skip_to(history, head).await?;
        if !accepts_compacted && plan.pending().any(|step| step.guard == 0) {
            return Err(Failure::error(format!(
                "changes after the plan was saved at revision {checked} have been compacted, so a missing key may have \
                 been created and deleted again. To restore the missing keys anyway, add --accept-compacted"
            )));
        }
    }
    Ok(plan)
}

/// Adds the way to continue to a failure during `--apply`.
fn incomplete(failure: Failure, is_saved: bool) -> Failure {
    let save = if is_saved { "" } else { " Before any compaction, run it with --plan FILE to save the old values." };
    let advice = format!("\nThe undo is incomplete. Run the same command again to continue.{save}");
    Failure { message: failure.message.map(|message| message + &advice), ..failure }
}
