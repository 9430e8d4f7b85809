//! `memory`: a member frees data that is no longer needed. This is checked directly, because no run is long enough for
//! a leak to exhaust memory.

use quorate_core::LogIndex;
use quorate_core::entry::{Entry, Payload};
use quorate_core::raft::{Raft, Role};
use quorate_member::applier::KEPT_STATES_MAX;

use super::{Oracle, Verdict};
use crate::devices::name::Name;
use crate::env::member::Process;

fn leak(member: usize, what: &str) -> Verdict {
    Err(Oracle::Memory.suspicion(format!("{member} keeps {what}", member = Name(member))))
}

/// Checks the pending reads of a process on which a request has just timed out. The process has never led, so it holds
/// no reads for other members.
///
/// # Errors
/// The process has no leader, and holds more abandoned reads than live ones.
pub(crate) fn check_reads(member: usize, process: &Process) -> Verdict {
    let (reads, waiting) = (process.replica().memory_for_clients().1, process.requests_waiting());
    // A starting member has a read of its own.
    let waiting = waiting + usize::from(process.gate().holds_connections());
    if process.status().leader.is_some() || reads <= 2 * waiting + 1 {
        return Ok(());
    }
    leak(member, &format!("{reads} reads, but only {waiting} requests are waiting"))
}

/// Checks the commands that a process holds after a turn of its driver.
///
/// # Errors
/// It follows a leader and keeps commands, although no request waits. It could propose them long after they timed out.
pub(crate) fn check_commands(member: usize, process: &Process) -> Verdict {
    let status = process.status();
    if status.role != Role::Follower || status.leader.is_none() || process.requests_waiting() > 0 {
        return Ok(());
    }
    match process.replica().memory_for_clients().0 {
        0 => Ok(()),
        // The adapter holds the publication of the member's name until etcd has caught up.
        _ if process.replica().follows_etcd() => Ok(()),
        bytes => leak(member, &format!("{bytes} bytes of commands that no request waits for")),
    }
}

/// Checks that the entries before index `applied` stay within the log's memory limit.
pub(crate) fn check_log(member: usize, raft: &Raft, applied: LogIndex) -> Verdict {
    let size = |entry: &Entry| if let Payload::Command(command) = &entry.payload { command.len() as u64 } else { 0 };
    let bytes: u64 = raft.entries_after(LogIndex(0)).take_while(|entry| entry.index < applied).map(size).sum();
    if bytes <= raft.log_memory_bytes() { Ok(()) } else { leak(member, &format!("{bytes} bytes of applied entries")) }
}

/// Checks a process that has a memory budget.
///
/// # Errors
/// It exceeds the budget, keeps a charge for nothing, queues events without a charge, lets a call wait without end, or
/// refuses a call that it could serve.
pub(crate) fn check_budget(member: usize, process: &Process) -> Verdict {
    process
        .budget_violation()
        .map_or(Ok(()), |what| Err(Oracle::Memory.suspicion(format!("{member} {what}", member = Name(member)))))
}

/// Checks the number of row versions that an idle applier keeps open. Batches that wait for its lent hub may keep a few more.
///
/// # Errors
/// It keeps more than the published version, those of running backups and, on a leader, the versions in snapshots for current and former
/// followers.
pub(crate) fn check_versions(member: usize, process: &Process, versions: usize, machines: usize) -> Verdict {
    let needed = if process.status().role == Role::Leader { 2 * machines } else { 1 };
    let needed = needed + process.space.backups.len();
    let needed = needed + if process.hub().is_some() { 0 } else { KEPT_STATES_MAX };
    if versions <= needed { Ok(()) } else { leak(member, &format!("{versions} versions of its rows")) }
}
