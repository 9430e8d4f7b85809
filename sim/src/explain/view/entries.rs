//! Shows log entries as the commands that they carry.

use quorate_core::command::Command;
use quorate_core::entry::{Configuration, Payload};
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::request::MemberChange;
use quorate_core::{Blob, LeaseId};
use quorate_jepsen::history::Op;

use super::abridge;
use crate::env::states::{EntryId, LogEntry, States};
use crate::plan::{script, wire};

const TEXT_CHARS_MAX: usize = 100;

/// Describes an entry in one line. A client's command reads like its request.
pub(super) fn describe(states: &States, id: EntryId) -> String {
    let text = match &states.entries[id].payload {
        None => "(only on disk)".into(),
        Some(Payload::Empty) => "(empty)".into(),
        Some(Payload::Config(config)) => describe_config(states, config),
        Some(Payload::Command(bytes)) => match decode(bytes) {
            Some(Operation::V3(command)) => describe_command(&command),
            Some(other) => format!("{other:?}"),
            None => format!("({} unreadable bytes)", bytes.len()),
        },
    };
    abridge(&states.roster.rename(&text), TEXT_CHARS_MAX)
}

/// Returns `entry 5` or `entries 5 to 7`.
pub(super) fn range(first: u64, last: u64) -> String {
    if first == last { format!("entry {first}") } else { format!("entries {first} to {last}") }
}

/// Whether the entry carries a client's `op`.
pub(super) fn carries(entry: &LogEntry, op: &Op) -> bool {
    command(entry).and_then(|command| as_op(&command)).is_some_and(|own| own == *op)
}

/// Whether the entry grants or ends `lease`.
pub(super) fn concerns(entry: &LogEntry, lease: LeaseId) -> bool {
    match command(entry) {
        Some(Command::LeaseGrant(granted)) => granted.id == lease,
        Some(Command::LeaseRevoke(id)) => id == lease,
        Some(Command::LeaseExpire(ids)) => ids.contains(&lease),
        _ => false,
    }
}

fn decode(bytes: &Blob) -> Option<Operation> {
    codec::decode::<Proposal>(bytes.0.clone()).ok().map(|proposal| proposal.operation)
}

fn command(entry: &LogEntry) -> Option<Command> {
    let Some(Payload::Command(bytes)) = &entry.payload else { return None };
    let Operation::V3(command) = decode(bytes)? else { return None };
    Some(command)
}

fn as_op(command: &Command) -> Option<Op> {
    Some(match command {
        Command::Put(put) => Op::Put(put.clone()),
        Command::DeleteRange(delete) => Op::DeleteRange(delete.clone()),
        Command::Txn(txn) => Op::Txn(txn.clone()),
        Command::Compact { revision } => Op::Compact(*revision),
        Command::LeaseGrant(lease) => Op::LeaseGrant { id: Some(lease.id), ttl: lease.ttl },
        Command::LeaseRevoke(id) => Op::LeaseRevoke(*id),
        _ => return None,
    })
}

fn describe_command(command: &Command) -> String {
    if let Some(op) = as_op(command) {
        let (rpc, bytes) = wire::encode(&op);
        return script::describe(rpc, &bytes);
    }
    match command {
        Command::LeaseExpire(ids) => {
            format!("lease expire {}", ids.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "))
        }
        Command::LeaseCheckpoint(leases) => {
            let ids = Vec::from_iter(leases.iter().map(|(id, _)| id.to_string()));
            format!("lease checkpoint {}", ids.join(", "))
        }
        Command::Publish(member) => format!("publish the URLs of {:?}", member.id),
        Command::RaiseFeatureLevel(level) => format!("raise the feature level to {level}"),
        Command::Members(MemberChange::Bootstrap(_)) => "record the initial members".into(),
        Command::Members(change) => format!("members: {change:?}"),
        Command::Auth(change) => format!("auth: {change:?}"),
        other => format!("{other:?}"),
    }
}

fn describe_config(states: &States, config: &Configuration) -> String {
    let sets = [("voters", &config.voters), ("outgoing", &config.outgoing), ("learners", &config.learners)];
    let described = sets
        .into_iter()
        .filter(|(_, set)| !set.is_empty())
        .map(|(title, set)| format!("{title} {}", set.keys().map(|id| states.name(*id)).collect::<Vec<_>>().join(" ")));
    format!("config: {}", described.collect::<Vec<_>>().join(", "))
}
