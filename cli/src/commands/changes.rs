//! `history` lists each change, and `diff` lists the net effect of a range of revisions. Both print as they read.

pub(super) mod archived;
mod period;

use quorate_api::mvccpb::KeyValue;
use tokio::task::block_in_place;

pub(super) use self::period::Period;
use crate::commands::{Context, archive};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::history::{Change, Difference, Differences, Filter, History, Keys, Replay, Revisions, Scan, Span};
use crate::json::Object;
use crate::print::{Format, kv_json, shown, stdout_failure, try_write_stdout, write_stdout};
use crate::{escape, go};

pub(super) const ARCHIVE: Flag =
    Flag::string("archive", "", "URL of the cluster's archive, which is read for times and for compacted history");
pub(super) const NAMESPACE: Flag =
    Flag::string("kubernetes-namespace", "", "select this namespace and its objects under a prefix such as /registry/");
pub(super) const PATTERN: Flag =
    Flag::bool("pattern", "take one or more patterns such as 'app/*/eu/', where * matches any text without a /");
pub(super) const SINCE: Flag =
    Flag::string("since", "", "start after this time, such as \"2026-03-04 14:05 UTC\" or \"10 minutes ago\"");
pub(super) const UNTIL: Flag = Flag::string("until", "", "end at this time, or \"now\"");
const KEYS_ONLY: Flag = Flag::bool("keys-only", "omit the values");
const REVISIONS: Flag =
    Flag::string("revisions", "", "revisions to show: A, A..B (inclusive), A.. or ..B (all if omitted)");

pub(super) const HISTORY_FLAGS: &[Flag] = &[
    ARCHIVE,
    archive::CA_FILE,
    archive::CREDENTIALS_FILE,
    archive::IDENTITY_FILE,
    archive::INSTANCE_ROLE,
    KEYS_ONLY,
    NAMESPACE,
    PATTERN,
    Flag::bool("prefix", "show all keys with this prefix"),
    REVISIONS,
    SINCE,
    archive::TIMELINE,
    UNTIL,
    archive::WRITER,
];
pub(super) const DIFF_FLAGS: &[Flag] = &[KEYS_ONLY, NAMESPACE, PATTERN, REVISIONS];

/// `history`.
pub(super) async fn history(context: &Context) -> Result<()> {
    let args = &context.args;
    if args.bool("prefix") && args.bool(PATTERN.name) {
        return Err(Failure::bad_args("omit --prefix, and end the pattern with / to match all keys below it"));
    }
    let filter = if args.bool("prefix") { Filter::All } else { Filter::Exact };
    let keys = select(args, filter, "history takes one key, or one prefix with --prefix")?;
    context.check_format()?;
    let period = Period::parse(args)?;
    let (history, mut is_empty) = (History::new(context.client()?, keys), true);
    let mut print = |change: &Change| {
        is_empty = false;
        try_write_stdout(change_line(context, change).as_bytes())
    };
    let span = if args.is_given(ARCHIVE.name) || period.has_times() {
        let archive = &mut archive::LazyArchive::new(args, &history.client).await;
        let span = period.resolve(archive, &history, true).await?;
        Span { base: block_in_place(|| archived::list(archive, &history, &period, span, &mut print))?, ..span }
    } else {
        let span = retained(&history, period.revisions).await?;
        // A compaction keeps the version that was current, but a watch does not deliver it.
        if span.base > period.revisions.base()
            && history.keys.filter == Filter::Exact
            && let Some(kv) = Scan::new(&history, span.base).next().await?
        {
            let kept = Change { key: kv.key.clone(), revision: kv.mod_revision, after: Some(kv) };
            print(&kept).map_err(|error| stdout_failure(&error))?;
        }
        span
    };
    let mut replay = Replay::start(&history, span.base).await?;
    while let Some(changes) = replay.until(span.last).await? {
        for change in changes.iter().filter(|change| change.revision <= span.last) {
            print(change).map_err(|error| stdout_failure(&error))?;
        }
    }
    if is_empty {
        eprintln!("No changes found.{}", history.keys.hint().map(|hint| format!(" {hint}")).unwrap_or_default());
    }
    Ok(())
}

/// `diff`.
pub(super) async fn diff(context: &Context) -> Result<()> {
    let keys = select(&context.args, Filter::All, "diff takes one prefix")?;
    context.check_format()?;
    let revisions = Revisions::parse(context.args.string("revisions"))?;
    let history = History::new(context.client()?, keys);
    let span = retained(&history, revisions).await?;
    let (mut differences, mut is_empty) = (Differences::new(&history, span), true);
    while let Some(difference) = differences.next().await? {
        write_stdout(difference_line(context, &difference).as_bytes())?;
        is_empty = false;
    }
    if is_empty {
        // Without `--revisions`, the first state is often the empty store, which equals a deleted prefix.
        let Span { base, last } = span;
        eprintln!(
            "The keys are the same at revisions {base} and {last}. To list any changes in between, run \
             \"history PREFIX --prefix\"."
        );
        if let Some(hint) = history.keys.hint() {
            eprintln!("{hint}");
        }
    }
    Ok(())
}

/// Returns the keys that the arguments name. `plain` applies unless a flag chooses another filter. Patterns need a flag,
/// because a key may contain a `*`.
pub(super) fn select(args: &Args, plain: Filter, usage: &str) -> Result<Keys> {
    period::check_stray_words(args)?;
    match (args.words(), args.bool(PATTERN.name), args.is_given(NAMESPACE.name)) {
        (_, true, true) => Err(Failure::bad_args("give either --pattern or --kubernetes-namespace, not both")),
        (words, true, _) => Keys::patterns(words),
        ([root], _, true) => Keys::namespace(root, args.string(NAMESPACE.name)),
        (_, _, true) => Err(Failure::bad_args("--kubernetes-namespace needs one prefix, which is usually /registry/")),
        ([word], ..) if plain == Filter::All || !word.is_empty() => Ok(Keys::new(word, plain)),
        _ => Err(Failure::bad_args(usage)),
    }
}

/// Resolves `--revisions` within the cluster's own history, and reports if a compaction has determined the start.
async fn retained(history: &History, revisions: Revisions) -> Result<Span> {
    let span = history.resolve(revisions).await?;
    if span.base > revisions.base() {
        eprintln!("The history up to revision {} has been compacted.", span.base);
    }
    Ok(span)
}

fn change_line(context: &Context, Change { key, revision, after }: &Change) -> String {
    let change = match after {
        None => "deleted",
        Some(kv) if kv.version == 1 => "created",
        Some(_) => "changed",
    };
    line(context, Some(*revision), change, key, [None, after.as_ref()])
}

fn difference_line(context: &Context, Difference { key, before, after }: &Difference) -> String {
    let change = match (before, after) {
        (_, None) => "deleted",
        (None, _) => "created",
        _ => "changed",
    };
    line(context, None, change, key, [before.as_ref(), after.as_ref()])
}

/// Formats a key with its `states` before and after a change. The text is always escaped, so that it takes one line.
fn line(context: &Context, revision: Option<i64>, change: &str, key: &[u8], states: [Option<&KeyValue>; 2]) -> String {
    let states = if context.args.bool("keys-only") { [None; 2] } else { states };
    let style = context.printer.style;
    let line = if context.printer.format == Format::Json {
        let [before, after] = states.map(|state| state.map(kv_json));
        let object = Object::new().some("revision", revision).string("change", change).bytes("key", key);
        object.some("before", before).some("after", after).build()
    } else {
        let describe = |kv: &KeyValue| {
            let value = if style.hex { escape::name(shown(&kv.value, style)) } else { go::quote(&kv.value) };
            if kv.lease == 0 { value } else { format!("{value} (lease {:016x})", kv.lease) }
        };
        let values: Vec<String> = states.into_iter().flatten().map(describe).collect();
        let values = if values.is_empty() { String::new() } else { format!("  {}", values.join(" -> ")) };
        let revision = revision.map(|revision| format!("{revision}  ")).unwrap_or_default();
        format!("{revision}{change}  {}{values}", escape::name(shown(key, style)))
    };
    line + "\n"
}
