//! `put`, with its conditions and its own lease.

use std::sync::Arc;

use quorate_api::etcdserverpb::{PutRequest, PutResponse};

use crate::client::Client;
use crate::commands::kv::{PUT_FLAGS, put_request};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag, ParseError};
use crate::go;
use crate::line::Context;
use crate::line::definition::joined;
use crate::options::condition::{Condition, IF_ABSENT, IF_REVISION, Unwritten};
use crate::options::seconds;
use crate::print::LeasedPut;
use crate::script::{INPUT_MAX, read_value};
use crate::session::{Claim, Session};
use crate::signals::interrupted;
use crate::terminal::may_show_values;

const TTL: Flag = Flag::string("ttl", "", "attach the key to a new lease that expires after this time, such as 30s");
const KEEP_ALIVE: Flag =
    Flag::bool("keep-alive", "renew the lease of --ttl until interrupted, and then delete the key");

/// The flags of `put` under the name quoratectl.
pub(super) const FLAGS: &[Flag] =
    &joined::<{ PUT_FLAGS.len() + 4 }>(PUT_FLAGS, &[IF_ABSENT, IF_REVISION, KEEP_ALIVE, TTL]);

pub(super) const NOTES: &str = "\
Register a service, create a key only once, and change it only if nobody else has:
  quoratectl put services/api/1 10.0.0.7:8080 --ttl 30s --keep-alive
  quoratectl put config/owner me --if-absent
  quoratectl put config/limit 20 --if-revision 41
The revision is the mod_revision in the output of \"get -w json\". A conditional write exits with 10
if its condition fails, and with 12 if its outcome is unknown. With --keep-alive, the command exits
with 1 as soon as it loses its key.
";

/// `put`.
pub(super) async fn put(context: &Context) -> Result<()> {
    let args = &context.args;
    let (condition, ttl) = (Condition::of(args)?, ttl_seconds(args)?);
    if condition.is_some() || ttl.is_some() {
        context.check_format()?;
    }
    let limit = args.int("max-request-bytes").max(INPUT_MAX as i64).unsigned_abs();
    let request = put_request(args, || read_value(limit))?;
    let client = context.client()?;
    match ttl {
        Some(ttl) => put_with_lease(context, Arc::new(client), request, condition, ttl).await,
        None => match write(&client, request, condition).await {
            Ok(response) => context.printer.show(&response),
            Err(unwritten) => Err(failure(context, unwritten, condition)),
        },
    }
}

async fn put_with_lease(
    context: &Context,
    client: Arc<Client>,
    request: PutRequest,
    condition: Option<Condition>,
    ttl: i64,
) -> Result<()> {
    let interrupted = keeps_alive(&context.args).then(interrupted).transpose()?;
    let session = Session::open(Arc::clone(&client), ttl).await?;
    let key = request.key.clone();
    let response = match write(&client, PutRequest { lease: session.lease, ..request }, condition).await {
        Ok(response) => response,
        Err(unwritten) => {
            // Revoking the lease could delete a key that the write has replaced. An unused lease also expires by itself.
            if !unwritten.is_unknown() {
                let _ = session.close().await;
            }
            return Err(failure(context, unwritten, condition));
        }
    };
    let revision = response.header.as_ref().map_or(0, |header| header.revision);
    context.printer.show(&LeasedPut { response, lease: session.lease, ttl: session.ttl })?;
    let Some(interrupted) = interrupted else { return Ok(()) };
    let claim = Claim { key, lease: session.lease, revision };
    tokio::select! {
        biased;
        // The lease is left to expire, because a slow revocation would delay the news of the loss.
        loss = session.lost(Some(&claim)) => {
            Err(Failure::error(format!("this command no longer holds {}, because {loss}", go::quote(&claim.key))))
        }
        _ = interrupted => session.close().await,
    }
}

async fn write(
    client: &Client,
    request: PutRequest,
    condition: Option<Condition>,
) -> std::result::Result<PutResponse, Unwritten> {
    match condition {
        Some(condition) => condition.put(client, request).await,
        None => client.put(request).await.map_err(Unwritten::Failed),
    }
}

/// A put without a condition has etcdctl's messages and exit codes.
fn failure(context: &Context, unwritten: Unwritten, condition: Option<Condition>) -> Failure {
    match unwritten {
        Unwritten::Failed(status) if condition.is_none() => status.into(),
        unwritten => unwritten.report(context),
    }
}

/// Returns a message in place of `error`, if that would quote a value that was taken for a flag.
pub(crate) fn hide_value(error: &ParseError) -> Option<&'static str> {
    let may_be_value = match error {
        ParseError::Syntax(_) | ParseError::Unknown(_) | ParseError::UnknownShorthand(..) => true,
        ParseError::NotUtf8(word) => word.starts_with(b"-"),
        _ => false,
    };
    (may_be_value && !may_show_values())
        .then_some("unknown flag. If a key or value starts with -, write put -- KEY VALUE")
}

/// Returns advice to use `--ttl`, if the value of `--lease` looks like a time.
pub(crate) fn ttl_instead_of_lease(args: &Args) -> Option<String> {
    /// An ID that a server has chosen is much longer, and may also consist of digits alone.
    const TIME_LENGTH_MAX: usize = 7;
    let time = Some(args.string("lease")).filter(|text| text.len() <= TIME_LENGTH_MAX)?;
    let seconds = seconds::ttl(args, "lease").ok()?;
    Some(format!(
        "--lease takes the ID of a lease, and --ttl takes a time. To make the key expire after {seconds} s, write \
         \"--ttl={time}\" instead of --lease={time}."
    ))
}

fn keeps_alive(args: &Args) -> bool {
    args.is_given(KEEP_ALIVE.name) && args.bool(KEEP_ALIVE.name)
}

/// Returns the value of `--ttl`.
fn ttl_seconds(args: &Args) -> Result<Option<i64>> {
    if !args.is_given(TTL.name) {
        return if keeps_alive(args) { Err(Failure::bad_args("--keep-alive needs --ttl")) } else { Ok(None) };
    }
    if args.is_given("lease") || args.bool("ignore-lease") {
        return Err(Failure::bad_args("--ttl grants a new lease, so it excludes --lease and --ignore-lease"));
    }
    seconds::ttl(args, TTL.name).map(Some)
}
