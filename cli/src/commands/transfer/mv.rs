//! `mv`, which renames a key, or all keys with a prefix.

use quorate_api::etcdserverpb::RangeRequest;
use tokio::task::block_in_place;

use super::contents::{Contents, Selection};
use super::entries::Entries;
use super::fence::Fence;
use super::leases::{Leases, Policy};
use super::plan::{Limits, Overwrite, Plan};
use super::report::{Mode, Report};
use super::{Entry, keys, quote};
use crate::client::Client;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::history::{Filter, Keys};
use crate::line::Context;

pub(crate) const FLAGS: &[Flag] = &[
    Flag::bool("dry-run", "list the keys that would be moved, and write nothing"),
    Flag::uint("max-txn-ops", "128", "maximum number of operations per transaction; each key needs two"),
    Flag::bool("overwrite", "replace keys that exist with another value or lease"),
];

pub(crate) const NOTES: &str = "\
If both arguments end with a slash, they are prefixes. Otherwise they are single keys.
Each key keeps its value and its lease, and is moved in one transaction.
Up to 64 keys with 1 MiB move together. If a larger move is interrupted, run it again.
";

/// A put of the new name, and a delete of the old one.
const OPS_PER_KEY: usize = 2;

/// `mv`.
pub(crate) async fn mv(context: &Context) -> Result<()> {
    let args = &context.args;
    let [from, to] = args.words() else {
        return Err(Failure::bad_args("mv takes two keys, or two prefixes that end with a slash"));
    };
    let selected = select(from, to)?;
    context.check_format()?;
    let mut limits = Limits::parse(args, OPS_PER_KEY)?;
    let client = context.client()?;
    let (contents, revision) = block_in_place(|| read(&client, selected.clone(), to))?;
    let fence = (selected.filter == Filter::All).then(|| Fence::new(from, revision, Vec::new()));
    if contents.has_kubernetes_objects {
        limits = limits.for_kubernetes(args);
    }
    let report = Report::new(context.printer, if args.bool("dry-run") { Mode::ListKeys } else { Mode::Apply });
    let overwrite = if args.bool("overwrite") { Overwrite::All } else { Overwrite::Nothing };
    let mut plan = Plan::new(client.silent_twin(), Leases::new(Policy::Keep), report, limits, overwrite);
    plan.fence = fence;
    plan.compare(contents.spool).await?;
    plan.finish().await?;
    if plan.report.is_dry_run() {
        return Ok(());
    }
    // This counts the skipped keys, and those that other clients have created meanwhile.
    let (key, range_end) = selected.range();
    match client.range(RangeRequest { key, range_end, count_only: true, ..Default::default() }).await?.count {
        0 => Ok(()),
        count => Err(Failure::error(format!(
            "mv has left {} under the old name. To see the next step, run it again with --dry-run",
            keys(count.unsigned_abs())
        ))),
    }
}

/// Returns the keys that the arguments select.
fn select(from: &[u8], to: &[u8]) -> Result<Keys> {
    if from.is_empty() || to.is_empty() {
        return Err(Failure::bad_args("mv needs two keys or two prefixes that are not empty"));
    }
    match (from.ends_with(b"/"), to.ends_with(b"/")) {
        (true, true) => check_apart(from, to).map(|()| Keys::new(from, Filter::All)),
        (false, false) if from == to => Err(Failure::bad_args("the old and the new key are the same")),
        (false, false) => Ok(Keys::new(from, Filter::Exact)),
        _ => Err(Failure::bad_args(
            "only one argument ends with a slash. To move a prefix, end both with a slash. To move one key, give its \
             whole new name",
        )),
    }
}

/// Fails if one prefix contains the other. A second run could then not tell the new keys from the old ones.
pub(super) fn check_apart(from: &[u8], to: &[u8]) -> Result<()> {
    if from == to {
        return Err(Failure::bad_args("the old and the new prefix are the same"));
    } else if from.starts_with(to) || to.starts_with(from) {
        return Err(Failure::bad_args(format!(
            "the prefixes {} and {} overlap. Take two steps, through a prefix outside both",
            quote(from),
            quote(to)
        )));
    }
    Ok(())
}

/// Reads the `selected` keys, and replaces their prefix with `to`. Also returns the revision of the read.
fn read(client: &Client, selected: Keys, to: &[u8]) -> Result<(Contents<'static>, i64)> {
    let request_bytes_max = client.config().max_request_bytes;
    let mut contents = Contents::new(Selection { prefix: None, destination: None, request_bytes_max });
    let stored = Entries::in_cluster(client.silent_twin(), selected)?;
    let from = &stored.keys.prefix;
    stored.each(|entry| {
        let key = [to, &entry.key[from.len()..]].concat().into();
        let moved = Entry { key, origin: entry.key, ..entry };
        contents.add(moved, None).map_err(|reason| Failure::error(format!("{reason}. Nothing was moved")))
    })?;
    match (contents.spool.count(), &stored.keys.filter) {
        (0, Filter::Exact) => Err(Failure::error(format!(
            "the key {} does not exist. To move a prefix, end both arguments with a slash",
            quote(from)
        ))),
        (0, _) => Err(Failure::error(format!("no key has the prefix {}, so there is nothing to move", quote(from)))),
        _ => Ok((contents, stored.revision())),
    }
}
