//! `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::etcdserverpb::{LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest};
use quorate_core::error::Error;
use tokio::time::{MissedTickBehavior, interval};

use crate::failure::{Failure, Kind, Result, status_text};
use crate::flags::Flag;
use crate::line::Context;
use crate::print::{Changed, Format, KeepAlive, TimeToLive, write_stdout};
use crate::session::{Loss, Session};
use crate::tool::Tool;
use crate::{go, id};

pub(super) const TIME_TO_LIVE_FLAGS: &[Flag] = &[Flag::bool("keys", "show the keys attached to the lease")];
pub(super) const KEEP_ALIVE_FLAGS: &[Flag] = &[Flag::bool("once", "renew the lease once and exit")];

/// `lease grant`.
pub(super) async fn grant(context: &Context) -> Result<()> {
    let ttl = context.only_argument("lease grant command needs TTL argument")?;
    let ttl = go::parse_int(ttl, 10).map_err(|why| {
        let example = go::parse_days(ttl).map_or_else(|_| String::new(), |time| format!(": {}", time.as_secs()));
        Failure::bad_args(format!("bad TTL ({why})")).hint(format!("The TTL must be a number of seconds{example}."))
    })?;
    let response = context.client()?.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await;
    let response =
        response.map_err(|s| Failure::error(format!("failed to grant lease ({})", status_text(&s))).because(s))?;
    context.printer.show(&response)
}

/// `lease revoke`.
pub(super) async fn revoke(context: &Context) -> Result<()> {
    let id = lease_id(context.only_argument("lease revoke command needs 1 argument")?)?;
    let response = context.client()?.lease_revoke(LeaseRevokeRequest { id }).await;
    let response =
        response.map_err(|s| Failure::error(format!("failed to revoke lease ({})", status_text(&s))).because(s))?;
    context.printer.show(&Changed::lease_revoked(id, &response))
}

/// `lease timetolive`.
pub(super) async fn time_to_live(context: &Context) -> Result<()> {
    let id = lease_id(context.only_argument("lease timetolive command needs lease ID as argument")?)?;
    let keys = context.args.bool("keys");
    let response = context.client()?.lease_time_to_live(LeaseTimeToLiveRequest { id, keys }).await;
    let response = response.map_err(|s| Failure::of_call(Kind::BadConnection, s))?;
    let has_ended = response.ttl < 0 && response.granted_ttl == 0;
    context.printer.show(&TimeToLive { keys, response })?;
    // The output already says that the lease has ended.
    if has_ended && context.program.tool != Tool::Etcdctl { Err(Failure::silent(1)) } else { Ok(()) }
}

/// `lease list`.
pub(super) async fn list(context: &Context) -> Result<()> {
    let response = context.client()?.lease_leases(LeaseLeasesRequest {}).await;
    let response = response.map_err(|s| Failure::of_call(Kind::BadConnection, s))?;
    context.printer.show(&response)
}

/// `lease keep-alive`.
pub(super) async fn keep_alive(context: &Context) -> Result<()> {
    let id = lease_id(context.only_argument("lease keep-alive command needs lease ID as argument")?)?;
    let client = Arc::new(context.client()?);
    let sent = quorate_client::now();
    let first = client.keep_alive_once(id).await.map_err(|s| Failure::of_call(Kind::BadConnection, s))?;
    let loss = match (first.ttl > 0, context.args.bool("once")) {
        (true, true) => return context.printer.show(&KeepAlive(first)),
        (false, true) => return Err(Failure::bad_connection(Error::LeaseNotFound)),
        (true, false) => show_renewals(context, &Session::resume(client, sent, first)).await?,
        (false, false) => Loss::Ended,
    };
    if context.printer.format == Format::Simple {
        write_stdout(format!("lease {id:016x} expired or revoked.\n").as_bytes())?;
    }
    match context.program.tool {
        Tool::Etcdctl => Ok(()),
        _ => Err(Failure::error(format!("this command no longer holds {id:016x}, because {loss}"))),
    }
}

/// Prints one renewal in each third of the TTL, which is how often etcdctl renews. Returns once the lease is lost.
async fn show_renewals(context: &Context, session: &Session) -> Result<Loss> {
    let shown = async {
        let mut renewals = session.renewals();
        let mut thirds = interval(Duration::from_secs(session.ttl.unsigned_abs()) / 3);
        thirds.set_missed_tick_behavior(MissedTickBehavior::Skip);
        thirds.reset();
        while renewals.changed().await.is_ok() {
            let response = renewals.borrow_and_update().response;
            context.printer.show(&KeepAlive(response))?;
            thirds.tick().await;
            renewals.mark_unchanged();
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        failed = shown => failed,
        loss = session.lost(None) => Ok(loss),
    }
}

fn lease_id(text: &str) -> Result<i64> {
    id::lease(text)
        .map_err(|why| Failure::bad_args(format!("bad lease ID arg ({why}), expecting ID in Hex{}", id::advice(text))))
}
