//! `memory`: a member lets go of what nobody needs any more. No run is long enough for a leak to fill a machine.

use quorate_core::raft::Role;

use super::{Oracle, Verdict};
use crate::env::member::Process;

fn leak(member: usize, what: &str) -> Verdict {
    Err(Oracle::Memory.violation(format!("member {member} keeps {what}")))
}

/// A request has just timed out on a process that has never led, and so has no reads of other members.
///
/// # Errors
/// It has no leader, and more reads that nobody waits for than others.
pub fn check_reads(member: usize, process: &Process) -> Verdict {
    let (reads, waiting) = (process.replica().memory_for_clients().1, process.requests_waiting());
    // A starting member has a read of its own.
    let waiting = waiting + usize::from(process.gate().holds_connections());
    if process.status().leader.is_some() || reads <= 2 * waiting + 1 {
        return Ok(());
    }
    leak(member, &format!("{reads} reads, and only {waiting} requests wait"))
}

/// The driver has had a turn.
///
/// # Errors
/// It follows a leader and keeps commands, although no request waits. It could propose them long after they timed out.
pub fn check_commands(member: usize, process: &Process) -> Verdict {
    let status = process.status();
    if status.role != Role::Follower || status.leader.is_none() || process.requests_waiting() > 0 {
        return Ok(());
    }
    match process.replica().memory_for_clients().0 {
        0 => Ok(()),
        bytes => leak(member, &format!("{bytes} bytes of commands that nobody waits for")),
    }
}

/// The applier has nothing to do, and reads so many versions of its rows.
///
/// # Errors
/// That is more than the published one and, on a leader, those of snapshots for present and former followers.
pub fn check_versions(member: usize, process: &Process, versions: usize, machines: usize) -> Verdict {
    let needed = if process.status().role == Role::Leader { 2 * machines } else { 1 };
    if versions <= needed { Ok(()) } else { leak(member, &format!("{versions} versions of its rows")) }
}
