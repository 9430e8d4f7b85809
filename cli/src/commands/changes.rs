//! `history` lists each change, and `diff` lists the net effect of a range of revisions. Both print as they read.

pub(super) mod archived;
mod clock;
mod period;

use quorate_api::mvccpb::KeyValue;
use quorate_member::archive::WallTime;
use serde::Serialize;
use tokio::task::block_in_place;

use self::archived::Print;
use self::clock::Clock;
pub(super) use self::period::Period;
use crate::commands::archive;
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::history::{Change, Difference, Differences, Filter, History, Keys, Replay, Revisions, Scan, Span};
use crate::json::{self, Base64, object};
use crate::line::Context;
use crate::options::values::{DECODE_CHANGES, Decoder, MANAGED_FIELDS};
use crate::print::{Format, kv_json, shown, stdout_failure, try_write_styled, write_styled};
use crate::terminal::is_read_on;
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
    DECODE_CHANGES,
    archive::IDENTITY_FILE,
    archive::INSTANCE_ROLE,
    KEYS_ONLY,
    MANAGED_FIELDS,
    NAMESPACE,
    PATTERN,
    Flag::bool("prefix", "show all keys with this prefix"),
    REVISIONS,
    SINCE,
    archive::TIMELINE,
    Flag::bool("times", "show the time of each change that is in --archive (the default on a terminal)"),
    UNTIL,
    archive::WRITER,
];
pub(super) const DIFF_FLAGS: &[Flag] = &[DECODE_CHANGES, KEYS_ONLY, MANAGED_FIELDS, NAMESPACE, PATTERN, REVISIONS];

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
    let (decoder, is_dated) = (Decoder::new(context)?, is_dated(context)?);
    let prev_kv = decoder.is_active() && !args.bool(KEYS_ONLY.name);
    let (history, mut is_empty) = (History::new(context.client()?, keys), true);
    let mut print = |change: &Change, time: Option<WallTime>| {
        is_empty = false;
        try_write_styled(change_line(context, decoder, change, is_dated.then_some(time)).as_bytes())
    };
    let archive = &mut archive::LazyArchive::new(args, &history.client).await;
    let span = if args.is_given(ARCHIVE.name) || period.has_times() {
        let span = period.resolve(archive, &history, true).await?;
        let list = || archived::list(archive, &history, &period, span, &mut Print { change: &mut print, prev_kv });
        Span { base: block_in_place(list)?, ..span }
    } else {
        let span = retained(&history, period.revisions).await?;
        // A compaction keeps the version that was current, but a watch does not deliver it.
        if span.base > period.revisions.base()
            && history.keys.filter == Filter::Exact
            && let Some(kv) = Scan::new(&history, span.base).next().await?
        {
            let kept = Change { key: kv.key.clone(), revision: kv.mod_revision, before: None, after: Some(kv) };
            print(&kept, None).map_err(|error| stdout_failure(&error))?;
        }
        span
    };
    let (mut replay, mut clock) = (Replay::start(&history, span.base, prev_kv).await?, Clock::default());
    let needs_times = is_dated && span.base < span.last;
    let timeline = needs_times.then(|| block_in_place(|| archive.open()?.only_timeline())).transpose()?;
    while let Some(changes) = replay.until(span.last).await? {
        let mut lines = String::new();
        for change in changes.iter().filter(|change| change.revision <= span.last) {
            let time = match &timeline {
                Some(timeline) => block_in_place(|| clock.look_up(archive.open()?, timeline, change.revision))?,
                None => None,
            };
            lines += &change_line(context, decoder, change, is_dated.then_some(time));
        }
        write_styled(lines.as_bytes())?;
        is_empty &= lines.is_empty();
    }
    if is_empty {
        eprintln!("No changes found.{}", history.keys.hint().map(|hint| format!(" {hint}")).unwrap_or_default());
    }
    Ok(())
}

/// Whether `history` shows times.
fn is_dated(context: &Context) -> Result<bool> {
    let (args, has_archive) = (&context.args, context.args.is_given(ARCHIVE.name));
    if args.bool("times") && !has_archive {
        return Err(Failure::bad_args("only the archive knows the time of a revision. Add --archive URL"));
    }
    let is_default = has_archive && context.printer.format == Format::Simple && is_read_on(&std::io::stdout());
    Ok(if args.is_given("times") { args.bool("times") } else { is_default })
}

/// `diff`.
pub(super) async fn diff(context: &Context) -> Result<()> {
    let keys = select(&context.args, Filter::All, "diff takes one prefix")?;
    context.check_format()?;
    let revisions = Revisions::parse(context.args.string("revisions"))?;
    let decoder = Decoder::new(context)?;
    let history = History::new(context.client()?, keys);
    let span = retained(&history, revisions).await?;
    let (mut differences, mut is_empty) = (Differences::new(&history, span), true);
    while let Some(page) = differences.next().await? {
        write_styled(String::from_iter(page.iter().map(|it| difference_line(context, decoder, it))).as_bytes())?;
        is_empty &= page.is_empty();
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

/// `time` is `None` if times are not shown, and `Some(None)` if the archive lacks this one.
fn change_line(context: &Context, decoder: Decoder, change: &Change, time: Option<Option<WallTime>>) -> String {
    let Change { key, revision, before, after } = change;
    let word = match after {
        None => "deleted",
        Some(kv) if kv.version == 1 => "created",
        Some(_) => "changed",
    };
    let object = object! { revision, time?: time.flatten().map(|time| time.to_string()) };
    let mut start = format!("{revision}  ");
    if let Some(time) = time {
        // A time with milliseconds has 24 characters.
        start += &format!("{:24}  ", time.map_or("-".to_owned(), |time| time.to_string()));
    }
    match diff_lines(context, decoder, [before.as_ref(), after.as_ref()]) {
        Some(diff) => {
            let note = if before.is_none() && word != "created" { "  (the previous value is compacted)\n" } else { "" };
            line(context, (object, start), word, key, [None; 2]) + note + &diff
        }
        None => line(context, (object, start), word, key, [None, after.as_ref()]),
    }
}

fn difference_line(context: &Context, decoder: Decoder, Difference { key, before, after }: &Difference) -> String {
    let change = match (before, after) {
        (_, None) => "deleted",
        (None, _) => "created",
        _ => "changed",
    };
    let states = [before.as_ref(), after.as_ref()];
    match diff_lines(context, decoder, states) {
        Some(diff) => line(context, ((), String::new()), change, key, [None; 2]) + &diff,
        None => line(context, ((), String::new()), change, key, states),
    }
}

/// Returns the line diff between two states of a key, if their values are decoded.
fn diff_lines(context: &Context, decoder: Decoder, states: [Option<&KeyValue>; 2]) -> Option<String> {
    let is_decoded = !context.args.bool(KEYS_ONLY.name) && states.iter().flatten().any(|kv| decoder.applies_to(kv));
    is_decoded.then(|| decoder.diff(states[0], states[1]))
}

/// Formats a key with its `states` before and after a change. The text is always escaped, so that it takes one line.
/// `start` has the first fields of the line, as JSON and as text.
fn line(
    context: &Context,
    start: (impl Serialize, String),
    change: &str,
    key: &[u8],
    states: [Option<&KeyValue>; 2],
) -> String {
    let states = if context.args.bool("keys-only") { [None; 2] } else { states };
    let style = context.printer.style;
    let line = if context.printer.format == Format::Json {
        json::text(&object! {
            #[serde(flatten)] start: start.0,
            change,
            key?: Base64(key),
            before?: states[0].map(kv_json),
            after?: states[1].map(kv_json),
        })
    } else {
        let describe = |kv: &KeyValue| {
            let value = if style.hex { escape::name(shown(&kv.value, style)) } else { go::quote(&kv.value) };
            if kv.lease == 0 { value } else { format!("{value} (lease {:016x})", kv.lease) }
        };
        let values: Vec<String> = states.into_iter().flatten().map(describe).collect();
        let values = if values.is_empty() { String::new() } else { format!("  {}", values.join(" -> ")) };
        format!("{}{change}  {}{values}", start.1, escape::name(shown(key, style)))
    };
    escape::on_stdout(&line) + "\n"
}
