//! `ls`, which lists one level of keys with the number of keys in each group.

use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::json::{self, Base64, object};
use crate::key_range::prefix_range;
use crate::levels::{self, Listing, Row};
use crate::line::Context;
use crate::options::snapshot_keys::{self, SKIP_HASH_CHECK, SNAPSHOT, Snapshot};
use crate::print::{Format, shown, write_stdout};

pub(super) const FLAGS: &[Flag] = &[snapshot_keys::REV, SKIP_HASH_CHECK, SNAPSHOT];

/// `ls`.
pub(super) async fn ls(context: &Context) -> Result<()> {
    let args = &context.args;
    let prefix = match args.words() {
        [] => &[][..],
        [prefix] => prefix.as_slice(),
        _ => return Err(Failure::bad_args("ls accepts at most one prefix")),
    };
    context.check_format()?;
    let (revision, mut is_empty) = (snapshot_keys::revision(args)?, true);
    let mut print = |rows: Vec<Row>| {
        is_empty &= rows.is_empty();
        write_stdout(String::from_iter(rows.iter().map(|row| line(context, row))).as_bytes())
    };
    if snapshot_keys::is_wanted(args)? {
        let snapshot = Snapshot::open(args, prefix_range(prefix), revision)?;
        print(levels::rows(prefix, snapshot.keys()))?;
    } else {
        let client = context.client()?;
        let mut listing = Listing::new(&client, prefix, revision, false);
        while let Some(rows) = listing.next().await? {
            print(rows)?;
        }
    }
    if is_empty {
        eprintln!("No keys found.{}", snapshot_keys::hint(args, prefix));
    }
    Ok(())
}

/// The name is always escaped, so that it takes one line.
fn line(context: &Context, row: &Row) -> String {
    if context.printer.format == Format::Json {
        json::text(&object! { name?: Base64(row.name()), is_prefix: row.is_group(), keys: row.keys }) + "\n"
    } else {
        format!("{:>7}  {}\n", row.keys, escape::name(shown(row.name(), context.printer.style)))
    }
}
