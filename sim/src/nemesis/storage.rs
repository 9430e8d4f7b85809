//! The faults of the archive's storage.

use crate::devices::bucket::Condition;
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::oracles::Oracles;
use crate::plan::planned::Storage;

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
