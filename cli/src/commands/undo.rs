//! `undo`: returns the keys that some revisions have changed to their earlier state, with new writes.
//!
//! The command stores no progress. It writes only keys that have not changed since those revisions, and its own writes
//! count as changes, so a second run continues where the first one stopped.

mod archived;
mod file;
mod plan;
mod report;
mod restored;
mod run;

use std::path::Path;

use self::plan::{Plan, Scope};
use self::report::Report;
use self::run::Run;
use crate::commands::archive;
use crate::commands::archive::LazyArchive;
use crate::commands::changes::{self, Period};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::guarded::ACCEPT_SKIPPED;
use crate::history::{Filter, History, Keys, Revisions, Span};
use crate::line::Context;
use crate::options::values::{self, Decoder};
use crate::progress::Progress;

pub(super) const FLAGS: &[Flag] = &[
    Flag::bool("accept-compacted", "use a saved plan even if the changes since then have been compacted"),
    ACCEPT_SKIPPED,
    Flag::bool("apply", "write the changes instead of only printing them"),
    changes::ARCHIVE,
    archive::CA_FILE,
    archive::CREDENTIALS_FILE,
    values::DECODE_CHANGES,
    archive::IDENTITY_FILE,
    archive::INSTANCE_ROLE,
    changes::NAMESPACE,
    Flag::uint("max-txn-ops", "128", "maximum number of keys per transaction; Kubernetes objects default to 1"),
    Flag::bool("no-delete", "never delete a key, so the keys that the revisions have created stay"),
    changes::PATTERN,
    Flag::string(
        "plan",
        "",
        "file that keeps the old values across a compaction; read if it exists, otherwise created",
    ),
    Flag::string("revisions", "", "revisions to undo: A, A..B (inclusive), A.. with --until, or ..B with --since"),
    values::MANAGED_FIELDS,
    changes::SINCE,
    archive::TIMELINE,
    changes::UNTIL,
    archive::WRITER,
];
const TIMES: [&str; 2] = [changes::SINCE.name, changes::UNTIL.name];

/// `undo`.
pub(super) async fn undo(context: &Context) -> Result<()> {
    let args = &context.args;
    let keys = changes::select(args, Filter::All, "undo takes one prefix")?;
    let period = period(args)?;
    let Ok(max_keys @ 1..) = usize::try_from(args.uint("max-txn-ops")) else {
        return Err(Failure::bad_args("--max-txn-ops must be at least 1"));
    };
    // Otherwise `--plan --apply` would save the values in a file named `--apply`.
    let path = Some(args.string("plan")).filter(|path| !path.is_empty() && !path.starts_with('-')).map(Path::new);
    if path.is_none() && (args.is_given("plan") || args.bool("accept-compacted")) {
        return Err(Failure::bad_args("name the plan's file with --plan FILE"));
    }
    context.check_format()?;
    // A plan can have thousands of objects, so even a terminal shows them only on request.
    let decoder = args.bool(values::DECODE_CHANGES.name).then_some(Decoder::new(context)?);

    let history = History::new(context.client()?, keys.clone());
    let (cluster, no_delete) = (history.head().await?.cluster_id, args.bool("no-delete"));
    let load = |path| file::load(path, |saved| objection(args, cluster, &keys, period.revisions, saved));
    let archive = &mut LazyArchive::new(args, &history.client).await;
    let (scope, saved) = match path.map(load).transpose()?.flatten() {
        Some((scope, plan)) => (scope, Some(plan)),
        None => {
            let span = period.resolve(archive, &history, false).await?;
            (Scope { cluster, keys, span, times: TIMES.map(|flag| args.string(flag).to_owned()), no_delete }, None)
        }
    };
    if TIMES.iter().any(|flag| args.is_given(flag)) {
        eprintln!("The {} is for {}.", if saved.is_some() { "saved plan" } else { "plan" }, describe(scope.span));
    }
    let unsaved = path.filter(|_| saved.is_none());
    let plan = match saved {
        Some(plan) => resume(args, archive, &history, &scope, plan).await?,
        None => read(archive, &history, &scope, period.last_dated(scope.span)).await?,
    };
    let progress = Progress::endless("checking for later changes");
    let mut run = Run::start(&history, plan, no_delete).await?;
    // A saved plan would refuse the command with the corrected keys.
    let hint = scope.keys.hint().filter(|_| run.plan.steps.is_empty());
    if let Some(path) = unsaved.filter(|_| hint.is_none()) {
        file::save(path, &scope, &run.plan)?;
    }
    run.check_leases().await?;
    let diffs = match decoder {
        Some(decoder) => report::diffs(&history, &run.plan, decoder).await?,
        None => Default::default(),
    };
    drop(progress);

    let is_namespace = matches!(scope.keys.filter, Filter::Namespace(_));
    let is_kubernetes = is_namespace || run.plan.has_kubernetes_objects();
    // A Kubernetes client resumes a watch after the revision of its last event, so it would miss other objects of that revision.
    let max_keys = if is_kubernetes && !args.is_given("max-txn-ops") { 1 } else { max_keys };
    if is_kubernetes && scope.keys.filter != Filter::All && run.plan.pending().next().is_some() {
        eprintln!(
            "Every kube-controller-manager must have stopped before the plan is made. Otherwise it may delete further \
             objects, including restored ones."
        );
        if !is_namespace {
            eprintln!(
                "To restore a whole namespace, use --kubernetes-namespace, because no pattern matches all its keys."
            );
        }
    }
    let is_applied = args.bool("apply");
    if is_applied {
        run.apply(max_keys).await.map_err(|failure| incomplete(failure, path.is_some() || args.is_given("archive")))?;
    }
    context.printer.show(&Report { plan: &run.plan, diffs, max_keys, is_applied })?;
    if let Some(hint) = hint {
        eprintln!("{hint}");
    }
    match run.plan.skipped().count() {
        count @ 1.. if is_applied && !args.bool(ACCEPT_SKIPPED.name) => Err(Failure::error(format!(
            "the undo has skipped {count} of its {} keys, and has finished the others. If that is what you want, add \
             --accept-skipped",
            run.plan.steps.len()
        ))),
        _ => Ok(()),
    }
}

/// Returns the period to undo. A second run must select the same revisions, or it would also undo the writes in between.
fn period(args: &Args) -> Result<Period> {
    let period = Period::parse(args)?;
    let Revisions { first, last } = period.revisions;
    let problem = if last.is_none() && args.is_given("since") && !args.is_given("until") {
        "--since needs an end. Add --until TIME, or --until now to undo all later changes too"
    } else if first.is_none() && !args.is_given("since") || last.is_none() && !args.is_given("until") {
        "undo needs --revisions A or --revisions A..B; to find them, run \"history PREFIX --prefix\". To give an end \
         as a time, use --since or --until"
    } else if period.is_relative() && args.bool("apply") && !args.is_given("plan") {
        "a time that is relative to now or today would select other changes in a second run. Add --plan FILE, which \
         keeps the revisions"
    } else {
        return Ok(period);
    };
    Err(Failure::bad_args(problem))
}

/// Returns the reason why a saved plan does not fit this command. Times are compared as texts, and not resolved again.
fn objection(args: &Args, cluster: u64, keys: &Keys, revisions: Revisions, saved: &Scope) -> Option<String> {
    let times = || TIMES.into_iter().zip(&saved.times);
    let is_same_period = revisions.first.is_none_or(|_| revisions.base() == saved.span.base)
        && revisions.last.is_none_or(|last| last == saved.span.last)
        && times().all(|(flag, text)| !args.is_given(flag) || args.string(flag) == text);
    if saved.cluster != cluster {
        Some(format!("it is for another cluster, with the ID {:x}", saved.cluster))
    } else if saved.keys != *keys || !is_same_period {
        let flags = times().filter(|(_, text)| !text.is_empty()).map(|(flag, text)| format!(", --{flag} {text:?}"));
        Some(format!("it is for {} and {}{}", saved.keys, describe(saved.span), String::from_iter(flags)))
    } else {
        (saved.no_delete && !args.bool("no-delete"))
            .then(|| "it was made with --no-delete, so add that flag".to_owned())
    }
}

fn describe(Span { base, last }: Span) -> String {
    if base < last { format!("the revisions {}..{last}", base + 1) } else { "a period without changes".to_owned() }
}

/// Makes a new plan from the cluster's history, or else from the archive. The revision `dated` has come from a time.
async fn read(archive: &mut LazyArchive<'_>, history: &History, scope: &Scope, dated: Option<i64>) -> Result<Plan> {
    if let Some(checked) = dated
        && history.retained(scope.span.base).await?.base == scope.span.base
    {
        // Only a replay shows whether the time has come from this cluster's archive. Later changes need not be there.
        archived::read(archive, history, scope, Some(Plan { steps: Vec::new(), checked })).await?;
    }
    match history.retained(scope.span.base).await?.base {
        oldest if oldest == scope.span.base => {
            let _progress = Progress::endless("reading the history");
            Plan::read(history, scope.span).await
        }
        _ if archive.is_given() => archived::read(archive, history, scope, None).await,
        oldest => Err(Failure::error(format!(
            "the history up to revision {oldest} has been compacted, so older values exist only in backups. If the \
             cluster has an archive, add --archive URL"
        ))),
    }
}

/// Prepares a saved plan for a cluster that may have been compacted since.
async fn resume(
    args: &Args,
    archive: &mut LazyArchive<'_>,
    history: &History,
    scope: &Scope,
    mut plan: Plan,
) -> Result<Plan> {
    let (head, checked) = (history.head().await?.revision, plan.checked);
    if head < checked {
        return Err(Failure::error(format!(
            "the plan was saved at revision {checked}, but the cluster is only at revision {head}"
        )));
    }
    restored::check(history, scope.span, &plan, head).await?;
    if !history.is_retained(checked).await? {
        if archive.is_given() {
            return archived::read(archive, history, scope, Some(plan)).await;
        }
        let progress = Progress::endless("reading the keys");
        plan.skip_to(history, head).await?;
        let restores_missing_keys = plan.pending().any(|step| step.guard == 0);
        if restores_missing_keys && args.bool("accept-compacted") {
            progress.note(&format!(
                "Warning: the changes after revision {checked} have been compacted, so the missing keys were not \
                 checked for a later deletion."
            ));
        } else if restores_missing_keys {
            return Err(Failure::error(format!(
                "changes after the plan was saved at revision {checked} have been compacted, so a missing key may have \
                 been created and deleted again. If the cluster has an archive, add --archive URL. To restore the \
                 missing keys anyway, add --accept-compacted"
            )));
        }
    }
    Ok(plan)
}

/// Adds the way to continue to a failure during `--apply`.
fn incomplete(failure: Failure, is_saved: bool) -> Failure {
    let save = if is_saved { "" } else { " Before any compaction, run it with --plan FILE to save the old values." };
    let advice = format!("The undo is incomplete. Run the same command again to continue.{save}");
    failure.and(&advice)
}
