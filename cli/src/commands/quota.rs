//! `quota set`, `quota list` and `quota remove`.

use bytesize::ByteSize;
use quorate_api::etcdserverpb::StatusRequest;
use quorate_api::quorate::quota::v1::{ListQuotasRequest, Quota, RemoveQuotaRequest, SetQuotaRequest};
use quorate_core::error::Error;
use quorate_core::quota::HISTORY_FACTOR;
use quorate_member::status::Reason;
use serde::Serialize;
use tonic::{Code, Status};

use crate::client::Client;
use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go::format_size;
use crate::json::{Base64, List, object};
use crate::line::Context;
use crate::print::{Done, Show, Style, Text, shown};

pub(super) const FLAGS: &[Flag] =
    &[Flag::bool("each", "the quota is for each child of the prefix, including those that do not exist yet")];

/// `quota set`.
pub(super) async fn set(context: &Context) -> Result<()> {
    let [prefix, size] = context.args.words() else {
        return Err(Failure::bad_args("quota set needs a prefix and a size, as in: quota set /jobs/ 200MiB"));
    };
    let (each, limit_bytes) = (context.args.bool("each"), parse_size(&String::from_utf8_lossy(size))?);
    context.check_format()?;
    let client = context.client()?.silent();
    let request = SetQuotaRequest { prefix: prefix.clone().into(), each, limit_bytes };
    client.set_quota(request).await.map_err(|status| explain(context, status))?;
    let (limit, ceiling) = (format_size(limit_bytes), limit_bytes.saturating_mul(HISTORY_FACTOR));
    let keys = describe(prefix, each);
    let text = format!("Quota set for {keys}: {limit} of live keys, and {} with history.", format_size(ceiling));
    context.printer.show(&Done { text, json: () })?;
    if let Some(used) = used_bytes(&client, prefix, each).await.filter(|used| *used >= limit_bytes) {
        eprintln!("Warning: {} are already in use there, so new keys are refused from now on.", format_size(used));
    }
    if let Some(total) = store_quota(&client).await.filter(|total| ceiling >= *total) {
        eprintln!(
            "Warning: these keys can still use up the store's quota of {}, which would stop all clients.",
            format_size(total)
        );
    }
    Ok(())
}

/// `quota remove`.
pub(super) async fn remove(context: &Context) -> Result<()> {
    let [prefix] = context.args.words() else { return Err(Failure::bad_args("quota remove needs one prefix")) };
    let each = context.args.bool("each");
    context.check_format()?;
    let keys = describe(prefix, each);
    let request = RemoveQuotaRequest { prefix: prefix.clone().into(), each };
    context.client()?.silent().remove_quota(request).await.map_err(|status| match status.code() {
        Code::NotFound => Failure::error(format!(
            "there is no quota for {keys}: the prefix and --each must match a row of \"{} quota list\"",
            context.invocation()
        )),
        _ => explain(context, status),
    })?;
    context.printer.show(&Done { text: format!("Quota removed for {keys}."), json: () })
}

/// `quota list`.
pub(super) async fn list(context: &Context) -> Result<()> {
    context.no_arguments("quota list does not accept arguments")?;
    let reply = context.client()?.silent().list_quotas(ListQuotasRequest {}).await;
    context.printer.show(&Listing(reply.map_err(|status| explain(context, status))?.quotas))
}

fn parse_size(text: &str) -> Result<u64> {
    let bytes = text.parse().ok().map(|ByteSize(bytes)| bytes).filter(|bytes| (1..u64::MAX).contains(bytes));
    bytes.ok_or_else(|| {
        Failure::bad_args(format!(
            "invalid size {text:?}: expected a positive number of bytes, or one with a unit such as kB, MB, GB, KiB, MiB or GiB"
        ))
    })
}

fn describe(prefix: &[u8], each: bool) -> String {
    format!("{}{}", if each { "each child of " } else { "" }, name(prefix, Style::default()))
}

fn name(prefix: &[u8], style: Style) -> String {
    if prefix.is_empty() { "\"\"".to_owned() } else { escape::name(shown(prefix, style)) }
}

/// Adds the next step to the errors of a cluster that has no prefix quotas yet.
fn explain(context: &Context, status: Status) -> Failure {
    if status.code() == Code::Unimplemented {
        Failure::error("the server has no prefix quotas, because it runs etcd")
    } else if Reason::of(status.message()) == Error::FeatureLevelTooLow {
        Failure::error(format!(
            "prefix quotas need feature level {}: upgrade all members, and run \"{} upgrade finalize\"",
            quorate_core::quota::LEVEL,
            context.invocation()
        ))
    } else {
        status.into()
    }
}

/// Returns the usage that a quota limits, if a member reports it.
async fn used_bytes(client: &Client, prefix: &[u8], each: bool) -> Option<u64> {
    let quotas = client.list_quotas(ListQuotasRequest {}).await.ok()?.quotas;
    quotas.iter().find(|quota| quota.prefix == prefix && quota.each == each).map(|quota| quota.used_bytes)
}

/// Returns a member's `--quota-backend-bytes`, if it responds and has one.
async fn store_quota(client: &Client) -> Option<u64> {
    u64::try_from(client.status(StatusRequest {}).await.ok()?.db_size_quota).ok().filter(|bytes| *bytes > 0)
}

/// The output of `quota list`.
struct Listing(Vec<Quota>);

impl Show for Listing {
    fn simple(&self, style: Style, out: &mut Text) {
        if self.0.is_empty() {
            return out.line("There are no quotas.");
        }
        let columns = |[limit, used, share, keys]: [&str; 4]| format!("{limit:>7} {used:>8} {share:>6}  {keys}");
        out.line(columns(["LIMIT", "USED", "USE%", "PREFIX"]));
        for Quota { prefix, each, limit_bytes, largest, used_bytes } in &self.0 {
            let percent = u128::from(*used_bytes) * 100 / u128::from(*limit_bytes).max(1);
            let keys = match (each, used_bytes) {
                (false, _) => name(prefix, style),
                (true, 0) => format!("{} --each", name(prefix, style)),
                (true, _) => format!("{} --each (largest: {})", name(prefix, style), name(largest, style)),
            };
            out.line(columns([&format_size(*limit_bytes), &format_size(*used_bytes), &format!("{percent}%"), &keys]));
        }
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let quotas = self.0.iter().map(|quota| {
            object! {
                prefix: Base64(&quota.prefix),
                each: quota.each,
                limit_bytes: quota.limit_bytes,
                largest: Base64(&quota.largest),
                used_bytes: quota.used_bytes,
            }
        });
        Some(object! { quotas: List(quotas) })
    }
}
