//! The faults of the archive's storage, and the errors of a member's disk.

use quorate_core::rng::Rng;

use crate::devices::bucket::Condition;
use crate::devices::disk::DiskOperation;
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::oracles::Oracles;
use crate::plan::schedule::Storage;
use crate::plan::swarm::Stream;

/// The number of the random stream that chooses among a disk's errors.
const ERROR_STREAM: usize = 2_000;

/// Fails the next such operation on a file of the log. The directory or the storage engine may get an error too.
pub(super) fn fail_disk(env: &mut Env, now: Nanos, member: usize, operation: DiskOperation) {
    let machine = &mut env.machines[member];
    machine.disk.fail_next(operation, Rng::new(machine.rng.next_u64()));
    match env.setup.stream(Stream::Disk, ERROR_STREAM).split(now).below(3) {
        0 => machine.disk.fail_next_on_directory(operation),
        1 => machine.backends.fail_next(operation),
        _ => {}
    }
}

/// Chooses whether the member's disk reports a lack of room as an exceeded quota.
pub(super) fn draw_quota(env: &Env, now: Nanos, member: usize) {
    env.machines[member].disk.set_quota(env.setup.stream(Stream::Disk, ERROR_STREAM).split(now).chance(1, 2));
}

/// Gives the storage a condition until the time `until`, or until its next fault.
pub(super) fn impair_storage(env: &mut Env, oracles: &mut Oracles, condition: Storage, until: Nanos) {
    let (Some(archive), Some(oracle)) = (&mut env.archive, &mut oracles.archive) else { return };
    archive.bucket.condition = match condition {
        Storage::Down => Condition::Down,
        Storage::Hung => Condition::Hung,
        Storage::Slow => Condition::Slow(SECOND),
        Storage::Locked => Condition::Locked,
        Storage::Flaky => Condition::Flaky,
        Storage::Inconsistent => Condition::Inconsistent,
        Storage::Full => Condition::Full,
        Storage::WriteOnce => Condition::WriteOnce,
        Storage::Unreadable => Condition::Unreadable("/"),
        Storage::HeadsOnly => Condition::HeadsOnly,
    };
    oracle.is_consistent &= condition != Storage::Inconsistent;
    archive.faulty_until = until;
    env.events.push(until, queue::ARCHIVE, Event::StorageFault);
}

pub(crate) fn end_storage_fault(env: &mut Env, now: Nanos) {
    env.archive.iter_mut().filter(|it| now >= it.faulty_until).for_each(|it| it.bucket.condition = Condition::Healthy);
}

/// Removes the object at `position`, modulo their number. Returns whether there was one.
pub(super) fn lose_object(env: &mut Env, oracles: &mut Oracles, position: usize) -> bool {
    let (Some(archive), Some(oracle)) = (&mut env.archive, &mut oracles.archive) else { return false };
    let objects = &mut archive.bucket.objects.0;
    let Some(name) = objects.keys().nth(position % objects.len().max(1)).cloned() else { return false };
    oracle.is_consistent = false;
    objects.remove(&name).is_some()
}
