//! `get` and `del`, and the request builders that they share with `put` and `txn`.

use std::time::Duration;

use bytes::Bytes;
use quorate_api::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use tokio::task::block_in_place;

use crate::commands::{del_preview, get_match};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::key_range::prefix_range;
use crate::line::Context;
use crate::line::definition::joined;
use crate::options::condition::{Condition, IF_REVISION};
use crate::options::snapshot_keys::{self, SKIP_HASH_CHECK, SNAPSHOT, Snapshot};
use crate::options::values::{DECODE, Decoder, MANAGED_FIELDS};
use crate::print::{Format, Printer, RangeWithText};
use crate::tool::Tool;
use crate::{confirm, go, id, terminal};

pub(super) const PUT_FLAGS: &[Flag] = &[
    Flag::bool("ignore-lease", "keep the key's current lease"),
    Flag::bool("ignore-value", "keep the key's current value"),
    Flag::string("lease", "0", "ID of the lease to attach to the key, in hexadecimal"),
    Flag::bool("prev-kv", "show the previous key-value pair"),
];

pub(super) const GET_FLAGS: &[Flag] = &[
    Flag::string("consistency", "l", "read consistency: linearizable (l) or serializable (s)"),
    Flag::bool("count-only", "return only the number of keys (requires --write-out=fields)"),
    Flag::bool("from-key", "read all keys greater than or equal to the given key"),
    Flag::bool("keys-only", "return only the keys, without values"),
    Flag::int("limit", "0", "maximum number of keys to return (0 means no limit)"),
    Flag::int("max-create-rev", "0", "return only keys created at or before this revision"),
    Flag::int("max-mod-rev", "0", "return only keys last modified at or before this revision"),
    Flag::int("min-create-rev", "0", "return only keys created at or after this revision"),
    Flag::int("min-mod-rev", "0", "return only keys last modified at or after this revision"),
    Flag::string("order", "", "sort order: ASCEND or DESCEND"),
    Flag::bool("prefix", "read all keys with the given prefix"),
    Flag::bool("print-value-only", "print only the values (requires --write-out=simple)"),
    Flag::int("rev", "0", "revision to read at (0 means the latest)"),
    Flag::string("sort-by", "", "sort target: CREATE, KEY, MODIFY, VALUE or VERSION"),
    Flag::bool("stream", "stream the result in chunks, which uses less memory on the server"),
];

/// The flags of `get` outside a transaction.
pub(super) const GET_COMMAND_FLAGS: &[Flag] = &joined::<{ GET_FLAGS.len() + 5 }>(
    GET_FLAGS,
    &[DECODE, get_match::FLAG, MANAGED_FIELDS, SKIP_HASH_CHECK, SNAPSHOT],
);

pub(super) const DEL_FLAGS: &[Flag] = &[
    Flag::bool("from-key", "delete all keys greater than or equal to the given key"),
    Flag::bool("prefix", "delete all keys with the given prefix"),
    Flag::bool("prev-kv", "show the deleted key-value pairs"),
    Flag::bool("range", "delete the keys from <key> up to [range_end] without asking for confirmation"),
];

/// The flags of `del` outside a transaction.
pub(super) const DEL_COMMAND_FLAGS: &[Flag] =
    &joined::<{ DEL_FLAGS.len() + 2 }>(DEL_FLAGS, &[del_preview::FLAG, confirm::YES]);

/// The flags of `del` under the name quoratectl.
pub(super) const DEL_OWN_FLAGS: &[Flag] = &joined::<{ DEL_COMMAND_FLAGS.len() + 1 }>(DEL_COMMAND_FLAGS, &[IF_REVISION]);

/// Builds the request for `put`. Calls `stdin` to read the value if the arguments have none.
pub(super) fn put_request(args: &Args, stdin: impl FnOnce() -> Result<Vec<u8>>) -> Result<PutRequest> {
    let needs = || Failure::bad_args("put command needs 1 argument and input from stdin or 2 arguments");
    let (key, value) = match args.words() {
        [_, _, ..] if args.bool("ignore-value") => {
            return Err(Failure::bad_args("put command needs only 1 argument when 'ignore-value' is set"));
        }
        // Under the name etcdctl, further words are ignored, here and in `get`.
        [key, value, ..] => (key, value.clone()),
        [key] if args.bool("ignore-value") => (key, Vec::new()),
        [key] => match stdin()? {
            value if !value.is_empty() => (key, value),
            _ => return Err(needs()),
        },
        _ => return Err(needs()),
    };
    let lease = args.string("lease");
    let lease = id::lease(lease)
        .map_err(|why| Failure::bad_args(format!("bad lease ID ({why}), expecting ID in Hex{}", id::advice(lease))))?;
    Ok(PutRequest {
        key: Bytes::from(key.clone()),
        value: Bytes::from(value),
        lease,
        prev_kv: args.bool("prev-kv"),
        ignore_value: args.bool("ignore-value"),
        ignore_lease: args.bool("ignore-lease"),
    })
}

/// `get`.
pub(super) async fn get(context: &Context) -> Result<()> {
    let (args, mut printer) = (&context.args, context.printer);
    let request = range_request(args)?;
    if request.count_only && printer.format != Format::Fields {
        return Err(Failure::bad_args("--count-only is only for `--write-out=fields`"));
    }
    let value_only = args.bool("print-value-only");
    if value_only && printer.format != Format::Simple {
        return Err(Failure::bad_args("print-value-only is only for `--write-out=simple`"));
    }
    printer = Printer { style: crate::print::Style { value_only, ..printer.style }, ..printer };
    let wants_text =
        args.bool(DECODE.name) && printer.format == Format::Json && context.program.tool == Tool::Quoratectl;
    let decoder = if wants_text { Decoder::of_all_values(context) } else { Decoder::new(context)? };
    let has_values = !request.keys_only;
    let mut response = if args.is_given(get_match::FLAG.name) {
        block_in_place(|| get_match::search(context, &request))?
    } else if snapshot_keys::is_wanted(args)? {
        Snapshot::range(args, &request)?
    } else if args.bool("stream") {
        context.client()?.range_in_pieces(request).await?
    } else {
        context.client()?.range(request).await?
    };
    if wants_text {
        return printer.show(&RangeWithText { response, has_values, managed_fields: decoder.managed_fields });
    }
    decoder.replace(&mut response.kvs, value_only);
    printer.show(&response)
}

/// The request of a `get`.
pub(super) fn range_request(args: &Args) -> Result<RangeRequest> {
    if args.bool("keys-only") && args.bool("count-only") {
        let text = "`--keys-only` and `--count-only` cannot be set at the same time, choose one";
        return Err(Failure::bad_args(text));
    }
    let (key, range_end) = keys(args, "get")?;
    let serializable = match args.string("consistency") {
        "l" => false,
        "s" => true,
        other => return Err(Failure::bad_feature(format!("unknown consistency flag {}", go::quote(other.as_bytes())))),
    };
    let order = match args.string("order").to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(Failure::bad_feature(format!("bad sort order {}", args.string("order")))),
    };
    let target = match args.string("sort-by").to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(Failure::bad_feature(format!("bad sort target {}", args.string("sort-by")))),
    };
    // Keys are returned in ascending order by default, so requesting that order would only make the server sort.
    let order = if (order, target) == (SortOrder::Ascend, SortTarget::Key) { SortOrder::None } else { order };
    let bounds = |what: &str, name: &str| {
        // As in etcdctl, a negative bound is no bound.
        let [min, max] = ["min", "max"].map(|end| args.int(&format!("{end}-{what}-rev")).max(0));
        match min > max && max != 0 {
            true => Err(Failure::bad_feature(format!("getMin{name}Rev(={min}) > getMax{name}Rev(={max})"))),
            false => Ok((min, max)),
        }
    };
    let (min_create_revision, max_create_revision) = bounds("create", "Create")?;
    let (min_mod_revision, max_mod_revision) = bounds("mod", "Mod")?;
    Ok(RangeRequest {
        key,
        range_end,
        limit: args.int("limit"),
        revision: args.int("rev").max(0),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable,
        keys_only: args.bool("keys-only"),
        count_only: args.bool("count-only"),
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

/// `del`.
pub(super) async fn del(context: &Context) -> Result<()> {
    let request = delete_request(&context.args)?;
    let is_dry_run = context.args.bool(del_preview::FLAG.name);
    if let Some(condition) = Condition::of(&context.args)? {
        if !request.range_end.is_empty() || is_dry_run {
            return Err(Failure::bad_args("--if-revision needs a single key, and excludes --dry-run"));
        }
        context.check_format()?;
        let response = condition.delete(&context.client()?, request).await;
        return context.printer.show(&response.map_err(|unwritten| unwritten.report(context))?);
    }
    if is_dry_run {
        return del_preview::show(context, request).await;
    }
    tokio::time::sleep(warn_of_range(&context.args)).await;
    let client = context.client()?;
    if let Some(keys) = unnamed_keys(&context.args).filter(|_| !confirm::is_given(&context.args)) {
        let DeleteRangeRequest { key, range_end, .. } = request.clone();
        let counted =
            client.silent_twin().range(RangeRequest { key, range_end, count_only: true, ..Default::default() }).await;
        // The user may have permission only to write.
        let count = counted.map(|response| format!(" ({} at present)", response.count)).unwrap_or_default();
        confirm::ask(&context.args, &format!("this deletes {keys}{count}"))?;
    }
    context.printer.show(&client.delete_range(request).await?)
}

/// Describes the keys of a `del` whose arguments may be a mistake: an unset variable, or two keys that form a range.
pub(super) fn unnamed_keys(args: &Args) -> Option<String> {
    match args.words() {
        [key] if key.is_empty() && (args.bool("prefix") || args.bool("from-key")) => {
            Some("all keys in the store, because the key is empty".to_owned())
        }
        [key, end] if !end.is_empty() && !args.bool("range") => {
            Some(format!("the whole range of keys from {} up to {}", go::quote(key), go::quote(end)))
        }
        _ => None,
    }
}

/// Under the name etcdctl, warns of a range without `--range`. Returns how long to wait so that the user can cancel.
pub(super) fn warn_of_range(args: &Args) -> Duration {
    let ([key, end], false) = (args.words(), args.bool("range") || terminal::is_enabled()) else {
        return Duration::ZERO;
    };
    eprintln!(
        "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to cancel. \
         You can provide `--range` flag to avoid the delay.",
        go::quote(key),
        go::quote(end)
    );
    Duration::from_secs(2)
}

/// The request of a `del`.
pub(super) fn delete_request(args: &Args) -> Result<DeleteRangeRequest> {
    let (key, range_end) = keys(args, "del")?;
    Ok(DeleteRangeRequest { key, range_end, prev_kv: args.bool("prev-kv") })
}

/// The key or range that the arguments and flags mean.
fn keys(args: &Args, command: &str) -> Result<(Bytes, Bytes)> {
    let (prefix, from_key) = (args.bool("prefix"), args.bool("from-key"));
    if prefix && from_key {
        let text = "`--prefix` and `--from-key` cannot be set at the same time, choose one";
        return Err(Failure::bad_args(text));
    }
    let words = match args.words() {
        [key, end, ..] if command == "get" => &[key.clone(), end.clone()][..],
        words => words,
    };
    match words {
        [_, _] if prefix || from_key => Err(Failure::bad_args(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        )),
        [key, end] => Ok((Bytes::from(key.clone()), Bytes::from(end.clone()))),
        [key] if prefix => Ok(prefix_range(key)),
        [key] if from_key => {
            let key = if key.is_empty() { vec![0] } else { key.clone() };
            Ok((Bytes::from(key), Bytes::from_static(b"\0")))
        }
        [key] => Ok((Bytes::from(key.clone()), Bytes::new())),
        _ => Err(Failure::bad_args(format!(
            "{command} command needs one argument as key and an optional argument as range_end"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn get(words: &[&str]) -> Result<RangeRequest> {
        let words: Vec<String> = words.iter().map(|w| (*w).to_owned()).collect();
        range_request(&Args::parse(GET_FLAGS, &words).unwrap())
    }

    #[test]
    fn ranges_follow_prefix_and_from_key() {
        let range = |words: &[&str]| get(words).map(|r| (r.key.to_vec(), r.range_end.to_vec())).unwrap();
        assert_eq!(range(&["a"]), (b"a".to_vec(), vec![]));
        assert_eq!(range(&["a", "c"]), (b"a".to_vec(), b"c".to_vec()));
        assert_eq!(range(&["az", "--prefix"]), (b"az".to_vec(), b"a{".to_vec()));
        assert_eq!(range(&["", "--prefix"]), (vec![0], vec![0]));
        assert_eq!(range(&["b", "--from-key"]), (b"b".to_vec(), vec![0]));
        assert_eq!(range(&["", "--from-key"]), (vec![0], vec![0]));
    }

    #[test]
    fn bad_gets_end_with_etcdctls_codes() {
        let cases: [(&[&str], u8); 8] = [
            (&[], 128),
            (&["a", "b", "--prefix"], 128),
            (&["a", "--prefix", "--from-key"], 128),
            (&["a", "--keys-only", "--count-only"], 128),
            (&["a", "--order", "x"], 4),
            (&["a", "--sort-by", "x"], 4),
            (&["a", "--consistency", "x"], 4),
            (&["a", "--min-mod-rev", "3", "--max-mod-rev", "2"], 4),
        ];
        for (words, code) in cases {
            assert_eq!(get(words).unwrap_err().code(), code, "{words:?}");
        }
    }

    #[test]
    fn a_range_is_deleted_at_once_only_if_it_is_called_one() {
        let pause = |words: &[&str]| warn_of_range(&Args::parse(DEL_FLAGS, words).unwrap());
        assert_eq!(pause(&["a", "b"]), Duration::from_secs(2));
        assert_eq!((pause(&["a", "b", "--range"]), pause(&["a"])), (Duration::ZERO, Duration::ZERO));
    }

    #[test]
    fn sorting_by_ascending_keys_is_left_to_the_store() {
        let sort = |words: &[&str]| get(words).map(|r| (r.sort_order(), r.sort_target())).unwrap();
        assert_eq!(sort(&["a", "--order", "ascend"]), (SortOrder::None, SortTarget::Key));
        assert_eq!(sort(&["a", "--sort-by", "modify"]), (SortOrder::None, SortTarget::Mod));
        assert_eq!(sort(&["a", "--order=DESCEND", "--sort-by=VALUE"]), (SortOrder::Descend, SortTarget::Value));
    }
}
