//! `lease grant`, `revoke`, `timetolive`, `list` and `keep-alive`.

use quorate_api::etcdserverpb::{LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest};
use quorate_client::renew_when_due;
use quorate_member::client::Lease;

use crate::commands::{Context, Tool};
use crate::failure::{Failure, Result, status_text};
use crate::flags::Flag;
use crate::print::{Format, KeepAlive, LeaseRevoked, TimeToLive, write_stdout};
use crate::{go, id};

pub(super) const TIME_TO_LIVE_FLAGS: &[Flag] = &[Flag::bool("keys", "show the keys attached to the lease")];
pub(super) const KEEP_ALIVE_FLAGS: &[Flag] = &[Flag::bool("once", "renew the lease once and exit")];

/// `lease grant`.
pub(super) async fn grant(context: &Context) -> Result<()> {
    let ttl = context.only_argument("lease grant command needs TTL argument")?;
    let ttl = go::parse_int(ttl, 10).map_err(|why| Failure::bad_args(format!("bad TTL ({why})")))?;
    let response = context.client()?.lease_grant(LeaseGrantRequest { ttl, id: 0 }).await;
    let response = response.map_err(|s| Failure::error(format!("failed to grant lease ({})", status_text(&s))))?;
    context.printer.show(&response)
}

/// `lease revoke`.
pub(super) async fn revoke(context: &Context) -> Result<()> {
    let id = lease_id(context.only_argument("lease revoke command needs 1 argument")?)?;
    let response = context.client()?.lease_revoke(LeaseRevokeRequest { id }).await;
    let response = response.map_err(|s| Failure::error(format!("failed to revoke lease ({})", status_text(&s))))?;
    context.printer.show(&LeaseRevoked { id, response })
}

/// `lease timetolive`.
pub(super) async fn time_to_live(context: &Context) -> Result<()> {
    let id = lease_id(context.only_argument("lease timetolive command needs lease ID as argument")?)?;
    let keys = context.args.bool("keys");
    let response = context.client()?.lease_time_to_live(LeaseTimeToLiveRequest { id, keys }).await;
    let response = response.map_err(|s| Failure::bad_connection(status_text(&s)))?;
    context.printer.show(&TimeToLive { keys, response })
}

/// `lease list`.
pub(super) async fn list(context: &Context) -> Result<()> {
    let response = context.client()?.lease_leases(LeaseLeasesRequest {}).await;
    let response = response.map_err(|s| Failure::bad_connection(status_text(&s)))?;
    context.printer.show(&response)
}

/// `lease keep-alive`. Renews the lease every third of its TTL. Fails when the lease is gone, or when no renewal has
/// succeeded for a full TTL plus the command timeout.
pub(super) async fn keep_alive(context: &Context) -> Result<()> {
    let id = lease_id(context.only_argument("lease keep-alive command needs lease ID as argument")?)?;
    let (client, once) = (context.client()?, context.args.bool("once"));
    let (sent, overtime) = (quorate_client::now(), client.config().command_timeout.unwrap_or_default());
    let first = client.keep_alive_once(id).await.map_err(|s| Failure::bad_connection(status_text(&s)))?;
    let (mut lease, mut renewed) = (Lease::new(sent, first.ttl), Some(first).filter(|first| first.ttl > 0));
    while let Some(response) = renewed {
        context.printer.show(&KeepAlive(response))?;
        if once {
            return Ok(());
        }
        renewed = renew_when_due(&mut lease, overtime, || client.keep_alive_once(id)).await;
    }
    if once {
        return Err(Failure::bad_connection("etcdserver: requested lease not found"));
    }
    if context.printer.format == Format::Simple {
        write_stdout(format!("lease {id:016x} expired or revoked.\n").as_bytes())?;
    }
    match context.program.tool {
        Tool::Etcdctl => Ok(()),
        _ => Err(Failure::error(format!("lease {id:016x} has ended, or could not be renewed in time"))),
    }
}

fn lease_id(text: &str) -> Result<i64> {
    id::lease(text)
        .map_err(|why| Failure::bad_args(format!("bad lease ID arg ({why}), expecting ID in Hex{}", id::advice(text))))
}
