//! `history` lists each change, and `diff` lists the net effect of a range of revisions. Both print as they read.

use bytes::Bytes;
use quorate_api::mvccpb::KeyValue;

use crate::commands::{Context, kv};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::history::{Change, Difference, Differences, History, Replay, Revisions, Scan, Span};
use crate::json::Object;
use crate::print::{Format, kv_json, shown, write_stdout};
use crate::{escape, go};

const KEYS_ONLY: Flag = Flag::bool("keys-only", "omit the values");
const REVISIONS: Flag =
    Flag::string("revisions", "", "revisions to show: A, A..B (inclusive), A.. or ..B (all if omitted)");

pub(super) const HISTORY_FLAGS: &[Flag] =
    &[KEYS_ONLY, Flag::bool("prefix", "show all keys with this prefix"), REVISIONS];
pub(super) const DIFF_FLAGS: &[Flag] = &[KEYS_ONLY, REVISIONS];

/// `history`.
pub(super) async fn history(context: &Context) -> Result<()> {
    let is_prefix = context.args.bool("prefix");
    let keys = match context.args.words() {
        [prefix] if is_prefix => kv::prefix_range(prefix),
        [key] if !key.is_empty() => (Bytes::copy_from_slice(key), Bytes::new()),
        _ => return Err(Failure::bad_args("history takes one key, or one prefix with --prefix")),
    };
    let (history, span, is_cut) = open(context, keys).await?;
    let mut is_empty = true;
    // A compaction keeps the version that was current, but a watch does not deliver it.
    if is_cut
        && !is_prefix
        && let Some(kv) = Scan::new(&history, span.base).next().await?
    {
        print_change(context, &Change { key: kv.key.clone(), revision: kv.mod_revision, after: Some(kv) })?;
        is_empty = false;
    }
    let mut replay = Replay::start(&history, span.base).await?;
    while let Some(changes) = replay.until(span.last).await? {
        for change in changes.iter().filter(|change| change.revision <= span.last) {
            print_change(context, change)?;
            is_empty = false;
        }
    }
    if is_empty {
        eprintln!("No changes found.{}", if is_prefix { "" } else { " If the key is a prefix, add --prefix." });
    }
    Ok(())
}

/// `diff`.
pub(super) async fn diff(context: &Context) -> Result<()> {
    let [prefix] = context.args.words() else { return Err(Failure::bad_args("diff takes one prefix")) };
    let (history, span, _) = open(context, kv::prefix_range(prefix)).await?;
    let (mut differences, mut is_empty) = (Differences::new(&history, span), true);
    while let Some(difference) = differences.next().await? {
        print_difference(context, &difference)?;
        is_empty = false;
    }
    if is_empty {
        // Without `--revisions`, the first state is often the empty store, which equals a deleted prefix.
        let Span { base, last } = span;
        eprintln!(
            "The keys are the same at revisions {base} and {last}. To list any changes in between, run \
             \"history PREFIX --prefix\"."
        );
    }
    Ok(())
}

/// Connects, and resolves `--revisions`. Also returns whether a compaction has determined the first revision.
async fn open(context: &Context, keys: (Bytes, Bytes)) -> Result<(History, Span, bool)> {
    check_format(context)?;
    let revisions = Revisions::parse(context.args.string("revisions"))?;
    let history = History::new(context.client()?, keys);
    let span = history.resolve(revisions).await?;
    let is_cut = span.base > revisions.base();
    if is_cut {
        eprintln!("The history up to revision {} has been compacted.", span.base);
    }
    Ok((history, span, is_cut))
}

/// Rejects an unsupported `--write-out` before the command does any work.
pub(super) fn check_format(context: &Context) -> Result<()> {
    match context.printer.format {
        format if context.command.formats.contains(&format) => Ok(()),
        format => Err(Failure::bad_feature(format!("{} not supported as output format", format.name()))),
    }
}

fn print_change(context: &Context, Change { key, revision, after }: &Change) -> Result<()> {
    let change = match after {
        None => "deleted",
        Some(kv) if kv.version == 1 => "created",
        Some(_) => "changed",
    };
    print_line(context, Some(*revision), change, key, [None, after.as_ref()])
}

fn print_difference(context: &Context, Difference { key, before, after }: &Difference) -> Result<()> {
    let change = match (before, after) {
        (_, None) => "deleted",
        (None, _) => "created",
        _ => "changed",
    };
    print_line(context, None, change, key, [before.as_ref(), after.as_ref()])
}

/// Prints a key with its `states` before and after a change. The text is always escaped, so that it takes one line.
fn print_line(
    context: &Context,
    revision: Option<i64>,
    change: &str,
    key: &[u8],
    states: [Option<&KeyValue>; 2],
) -> Result<()> {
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
    write_stdout((line + "\n").as_bytes())
}
