//! `config set` and `config unset`.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use bytesize::ByteSize;
use quorate_api::quorate::overrides::v1::TightQuota;
use quorate_core::error::Error;
use quorate_core::overrides::{Change, Command, LEVEL, Quota, Retention};
use quorate_member::service::overrides;
use quorate_member::status::Reason;
use tonic::{Code, Status};

use crate::confirm;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::go::{format_duration, format_size, parse_days};
use crate::line::Context;
use crate::print::Done;

pub(in crate::commands) const FLAGS: &[Flag] = &[confirm::YES];

const QUOTA: &str = "quota-backend-bytes";
const MODE: &str = "auto-compaction-mode";
const RETENTION: &str = "auto-compaction-retention";

/// `config set`.
pub(in crate::commands) async fn set(context: &Context) -> Result<()> {
    let command = parse_assignments(&words(context))?;
    send(context, command).await
}

/// `config unset`.
pub(in crate::commands) async fn unset(context: &Context) -> Result<()> {
    let names = words(context);
    if names.is_empty() {
        return Err(Failure::bad_args(format!("config unset needs a name, as in: config unset {QUOTA}")));
    }
    let mut command = Command { quota: Change::Keep, retention: Change::Keep };
    for name in &names {
        match known_name(name)? {
            QUOTA => command.quota = Change::Unset,
            _ => command.retention = Change::Unset,
        }
    }
    send(context, command).await
}

fn words(context: &Context) -> Vec<String> {
    context.args.words().iter().map(|word| String::from_utf8_lossy(word).into_owned()).collect()
}

fn known_name(name: &str) -> Result<&'static str> {
    [QUOTA, MODE, RETENTION].into_iter().find(|known| *known == name).ok_or_else(|| {
        Failure::bad_args(format!(
            "{name:?} is not a setting of the cluster: expected {QUOTA}, {MODE} or {RETENTION}. To change any other flag, \
             restart the members with it"
        ))
    })
}

fn parse_assignments(words: &[String]) -> Result<Command> {
    let usage = || Failure::bad_args(format!("config set needs NAME=VALUE, as in: config set {QUOTA}=8GiB"));
    let mut values = BTreeMap::new();
    for word in words {
        let (name, value) = word.split_once('=').ok_or_else(usage)?;
        if values.insert(known_name(name)?, value).is_some() {
            return Err(Failure::bad_args(format!("{name} is given twice")));
        }
    }
    let quota = values.get(QUOTA).map(|text| parse_quota(text)).transpose()?;
    let retention = match (values.get(MODE), values.get(RETENTION)) {
        (None, None) if quota.is_none() => return Err(usage()),
        (None, None) => None,
        (Some(_), None) => return Err(Failure::bad_args(format!("{MODE} needs {RETENTION} in the same command"))),
        (mode, Some(amount)) => Some(parse_retention(mode.copied(), amount)?),
    };
    Ok(Command {
        quota: quota.map_or(Change::Keep, Change::Set),
        retention: retention.map_or(Change::Keep, Change::Set),
    })
}

/// Unlike the flag, it refuses 0, which many readers take for "no limit".
fn parse_quota(text: &str) -> Result<Quota> {
    if text.parse::<i64>().is_ok_and(i64::is_negative) {
        return Ok(Quota::Unlimited);
    }
    let bytes = text.parse().ok().map(|ByteSize(bytes)| bytes).filter(|bytes| i64::try_from(*bytes).is_ok());
    bytes.and_then(NonZeroU64::new).map(Quota::Bytes).ok_or_else(|| {
        Failure::bad_args(format!(
            "invalid {QUOTA} {text:?}: expected a positive size such as 8GiB, or -1 for no limit"
        ))
    })
}

fn parse_retention(mode: Option<&str>, amount: &str) -> Result<Retention> {
    let invalid = |expected| Failure::bad_args(format!("invalid {RETENTION} {amount:?}: expected {expected}"));
    match (mode, amount.parse::<u64>()) {
        (Some("revision"), Ok(count)) => Ok(NonZeroU64::new(count).map_or(Retention::WhileRoom, Retention::Revisions)),
        (Some("revision"), Err(_)) => Err(invalid("a number of revisions")),
        // The members' flags may count either.
        (None, Ok(1..)) => Err(Failure::bad_args(format!(
            "{RETENTION}={amount} could mean hours or revisions: write {amount}h, or add {MODE}=revision"
        ))),
        (None | Some("periodic"), Ok(hours)) => {
            Ok(Retention::of_period(Duration::from_secs(hours.saturating_mul(3600))))
        }
        (None | Some("periodic"), Err(_)) => {
            let period = parse_days(amount).ok().filter(|_| !amount.starts_with('-'));
            period.map(Retention::of_period).ok_or_else(|| invalid("a duration such as 30m, 12h or 7d"))
        }
        (Some(other), _) => Err(Failure::bad_args(format!("invalid {MODE} {other:?}: expected periodic or revision"))),
    }
}

/// Makes the change. It asks first if a lower quota leaves the store little room, for example after a forgotten unit.
async fn send(context: &Context, command: Command) -> Result<()> {
    context.check_format()?;
    let client = context.client()?.silent();
    let attempt = async |is_confirmed| {
        client.set_overrides(overrides::request(command, is_confirmed)).await.map_err(|status| explain(context, status))
    };
    if let Some(TightQuota { used_bytes, quota_bytes }) = attempt(confirm::is_given(&context.args)).await?.unconfirmed {
        let (used, quota) = (format_size(used_bytes), format_size(quota_bytes));
        confirm::ask(
            &context.args,
            &format!("the store uses {used}, so a quota of {quota} may discard history or stop all puts"),
        )?;
        attempt(true).await?;
    }
    context.printer.show(&Done { text: describe(command), json: () })
}

fn describe(command: Command) -> String {
    let quota = match command.quota {
        Change::Keep => None,
        Change::Set(Quota::Bytes(bytes)) => {
            Some(format!("All members now have a quota of {}.", format_size(bytes.get())))
        }
        Change::Set(Quota::Unlimited) => Some("No member has a quota now.".to_owned()),
        Change::Unset => Some(format!("Each member now uses its own --{QUOTA}.")),
    };
    let kept = |history: String| Some(format!("The cluster now keeps {history}."));
    let retention = match command.retention {
        Change::Keep => None,
        Change::Set(Retention::WhileRoom) => kept("all history for which it has room".to_owned()),
        Change::Set(Retention::Milliseconds(count)) => {
            kept(format!("the history of {}", format_duration(Duration::from_millis(count.get()))))
        }
        Change::Set(Retention::Revisions(count)) => kept(format!("the last {count} revisions")),
        Change::Unset => Some(format!("Each member now uses its own --{MODE} and --{RETENTION}.")),
    };
    Vec::from_iter(quota.into_iter().chain(retention)).join("\n")
}

/// Adds the next step to the errors of a cluster that cannot store settings yet.
fn explain(context: &Context, status: Status) -> Failure {
    const FLAGS_INSTEAD: &str = "change the members' flags, and restart them one at a time";
    if status.code() == Code::Unimplemented {
        Failure::error(format!("the server runs etcd, or a release of Quorate before 0.6.0: {FLAGS_INSTEAD}"))
    } else if Reason::of(status.message()) == Error::FeatureLevelTooLow {
        Failure::error(format!(
            "settings need feature level {LEVEL}: start all members with this release, run \"{} upgrade finalize\", and repeat \
             this command. To keep the option of a rollback, {FLAGS_INSTEAD}",
            context.invocation()
        ))
    } else {
        status.into()
    }
}
