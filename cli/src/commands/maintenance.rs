//! Maintenance: `compaction`, `alarm` and `downgrade`.

use quorate_api::etcdserverpb::alarm_request::AlarmAction;
use quorate_api::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_api::etcdserverpb::{AlarmRequest, AlarmResponse, CompactionRequest, DowngradeRequest};

use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go;
use crate::line::Context;
use crate::print::{Downgraded, write_stdout};

pub(super) const COMPACTION_FLAGS: &[Flag] =
    &[Flag::bool("physical", "wait until the compacted revisions are removed from storage")];

/// `compaction`.
pub(super) async fn compaction(context: &Context) -> Result<()> {
    let revision = context.only_argument("compaction command needs 1 argument")?;
    let revision = go::parse_int(revision, 10).map_err(Failure::error)?;
    let physical = context.args.bool("physical");
    let mut client = context.client()?;
    if physical && !context.args.is_given("command-timeout") {
        // The compaction may take long, but finding a member must not.
        client.connect().await?;
        client = client.without_timeout();
    }
    client.compact(CompactionRequest { revision, physical }).await?;
    write_stdout(format!("compacted revision {revision}\n").as_bytes())
}

/// `alarm list`.
pub(super) async fn alarms(context: &Context) -> Result<()> {
    context.no_arguments("alarm list command accepts no arguments")?;
    let response = context.client()?.alarm(AlarmRequest::default()).await?;
    context.printer.show(&response)
}

/// `alarm disarm`: clears every alarm there is.
pub(super) async fn disarm(context: &Context) -> Result<()> {
    context.no_arguments("alarm disarm command accepts no arguments")?;
    let client = context.client()?;
    let mut cleared = AlarmResponse::default();
    for alarm in client.alarm(AlarmRequest::default()).await?.alarms {
        let action = AlarmAction::Deactivate.into();
        let request = AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
        cleared.alarms.extend(client.alarm(request).await?.alarms);
    }
    context.printer.show(&cleared)
}

/// `downgrade validate`, `enable` and `cancel`.
pub(super) async fn downgrade(context: &Context, action: DowngradeAction) -> Result<()> {
    let version = match (action, context.args.positional()) {
        // As in etcdctl, further words are ignored.
        (DowngradeAction::Cancel, _) => String::new(),
        (_, []) => return Err(Failure::bad_args("TARGET_VERSION not provided")),
        (_, [version]) => version.clone(),
        (_, _) => return Err(Failure::bad_args("too many arguments")),
    };
    let request = DowngradeRequest { action: action.into(), version };
    let response = context.client()?.downgrade(request).await?;
    context.printer.show(&Downgraded { action, response })
}
