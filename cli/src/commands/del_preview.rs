//! `del --dry-run`, which lists the keys that the command would delete.

use quorate_api::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use quorate_api::mvccpb::KeyValue;

use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::json::{self, Base64, object};
use crate::line::Context;
use crate::pages::Pages;
use crate::print::{Format, shown, write_stdout};

pub(crate) const FLAG: Flag = Flag::bool("dry-run", "list the keys that would be deleted, and delete nothing");

pub(super) async fn show(context: &Context, request: DeleteRangeRequest) -> Result<()> {
    if !matches!(context.printer.format, Format::Json | Format::Simple) {
        return Err(Failure::bad_feature("--dry-run needs --write-out=simple or --write-out=json"));
    }
    let DeleteRangeRequest { key, range_end, prev_kv } = request;
    let client = context.client()?;
    let mut pages = Pages::new(&client, RangeRequest { key, range_end, keys_only: !prev_kv, ..Default::default() });
    let mut count = 0;
    while let Some(page) = pages.next().await? {
        count += page.len();
        write_stdout(String::from_iter(page.iter().map(|kv| line(context, kv))).as_bytes())?;
    }
    let summary = match context.printer.format {
        Format::Json => json::text(&object! { applied: false, deleted: count }),
        _ => format!("Plan: {count} to delete. Nothing was deleted, because this is a dry run."),
    };
    write_stdout((summary + "\n").as_bytes())
}

/// Returns the line for a key, which has a value only with `--prev-kv`.
fn line(context: &Context, kv: &KeyValue) -> String {
    if context.printer.format == Format::Json {
        return json::text(&object! { key?: Base64(&kv.key), action: "delete", value?: Base64(&kv.value) }) + "\n";
    }
    let [key, value] = [&kv.key, &kv.value].map(|bytes| escape::name(shown(bytes, context.printer.style)));
    if value.is_empty() { format!("delete  {key}\n") } else { format!("delete  {key}  {value}\n") }
}
