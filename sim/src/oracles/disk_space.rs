//! `space`: the promises of members with small disks. `space.rs` checks their alarms and their answers to writes.
//!
//! - The disk monitor raises no alarm on an ample disk or on a learner. It does raise the alarm if a voter's store grows on a
//!   tight disk.
//! - Writes and backups never fill a disk while its monitor can reach the cluster, and the operator leaves the alarm alone.
//! - A backup is canceled if it makes the disk tight, and never within the limits that the manual gives.
//! - A finished backup restores the state with which it began.
//!
//! The `memory` oracle checks that a canceled backup releases its state, and the final phase that writes succeed again.
//! Between an ample disk and a tight one, a member may decide either way, so no check repeats the member's formula.

use std::collections::BTreeMap;
use std::error::Error;

use bytes::Bytes;
use quorate_core::Blob;
use quorate_core::entry::RESTORED_LOG_START;
use quorate_core::request::{Alarm, AlarmKind, KeyRange, RangeRequest};
use quorate_core::rows::{DiskUsage, MemRows, RowWrite};
use quorate_core::store::{Store, View, import_with_v2};
use quorate_etcd::snapshot::{CHECKSUM_BYTES, Checksum, EtcdFile};
use quorate_member::applier::Published;

use super::{Oracle, Verdict};
use crate::devices::backend::SimSnapshot;
use crate::devices::time::Nanos;
use crate::devices::volume::{MIB, Measurement};
use crate::env::Env;
use crate::env::member::Process;

/// A disk is tight unless the member could rewrite its database, and still have this many bytes for its log.
const LOG_BYTES: u64 = 32 * MIB;
/// The number of polls at which a store has grown on a tight disk, before the monitor must have raised the alarm.
const UNPROTECTED_POLLS_MAX: u32 = 3;

/// How much room a disk has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    /// The disk has room for two more copies of the database, and 256 MiB.
    Ample,
    /// The member could not rewrite its database safely, so it must protect the remaining space.
    Tight,
    /// The disk is between ample and tight, or so full that a refusal would not save the member.
    Other,
}

impl Room {
    /// Classifies a disk on which `kept_bytes` cannot be freed.
    pub(crate) fn of(usage: DiskUsage, kept_bytes: u64) -> Self {
        let Some(free_bytes) = usage.free_bytes else { return Self::Ample };
        let needed = database_bytes(usage) + kept_bytes;
        if free_bytes >= 2 * needed + 256 * MIB {
            Self::Ample
        } else if free_bytes >= 2 * MIB && free_bytes + usage.transient_bytes < needed + LOG_BYTES {
            Self::Tight
        } else {
            Self::Other
        }
    }
}

fn database_bytes(usage: DiskUsage) -> u64 {
    usage.table_bytes + usage.unflushed_bytes
}

/// The latest poll of a disk monitor.
#[derive(Clone, Copy, Debug)]
struct Poll {
    epoch: u64,
    /// The logical size of the store, with and without the v2 data.
    sizes: (u64, u64),
    /// The number of polls without an alarm at which the store has grown, since the disk became tight.
    unprotected: u32,
}

/// The history of each machine's disk.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    polls: BTreeMap<usize, Poll>,
    /// The disks that must not fill up, each with its process's epoch and the number of cleared alarms when it had room.
    watched: BTreeMap<usize, (u64, u64)>,
}

impl DiskSpace {
    /// Checks a poll of the monitor in the process that runs on machine `member` in `epoch`.
    pub(crate) fn check_monitor(
        &mut self,
        (member, epoch): (usize, u64),
        process: &Process,
        usage: DiskUsage,
        is_raised: bool,
    ) -> Verdict {
        let fail =
            |what: &str| Err(Oracle::Space.violation(format!("the monitor of member {member} {what}: {usage:?}")));
        let (view, room, id) = (&process.published().view, Room::of(usage, 0), process.identity().member);
        let is_learner = view.members().get(id).is_none_or(|record| record.is_learner);
        if is_raised && room == Room::Ample {
            return fail("raises NOSPACE on an ample disk");
        }
        if is_raised && view.members().get(id).is_some() && is_learner {
            return fail("stops the cluster for the disk of a learner");
        }
        let sizes = (view.logical_bytes(), view.logical_bytes() - view.v2().bytes());
        let is_alarmed =
            is_raised || view.alarms().any(|alarm| alarm == Alarm { kind: AlarmKind::NoSpace, member: id });
        let is_exposed = room == Room::Tight && !is_learner && !is_alarmed;
        // With v3 authentication, v2 clients must be unable to raise an alarm.
        let has_grown = |last: &Poll| sizes.0 > last.sizes.0 && (sizes.1 > last.sizes.1 || !view.auth().is_enabled());
        let unprotected = match self.polls.get(&member).filter(|last| last.epoch == epoch && is_exposed) {
            Some(last) => last.unprotected + u32::from(has_grown(last)),
            None => 0,
        };
        self.polls.insert(member, Poll { epoch, sizes, unprotected });
        if unprotected < UNPROTECTED_POLLS_MAX { Ok(()) } else { fail("lets the store grow on a tight disk") }
    }

    /// Checks that the member's own data has not filled a disk that had room while its monitor could raise the alarm.
    pub(crate) fn check_not_filled(
        &mut self,
        env: &Env,
        now: Nanos,
        member: usize,
        Measurement { usage, is_shared }: Measurement,
        alarms_cleared: u64,
    ) -> Verdict {
        let (machine, free_bytes) = (&env.machines[member], usage.free_bytes.unwrap_or(u64::MAX));
        let is_voter = machine.process.as_ref().is_some_and(|it| it.gate().is_healthy() && !it.is_learner());
        let period = (machine.epoch, alarms_cleared);
        if is_shared || !is_voter || !env.is_undisturbed(now) || !env.is_in_touch(member) {
            self.watched.remove(&member);
        } else if free_bytes >= database_bytes(usage) + 2 * LOG_BYTES {
            self.watched.insert(member, period);
        } else if free_bytes == 0 && self.watched.get(&member) == Some(&period) {
            return Err(Oracle::Space.violation(format!("member {member} has filled its own disk: {usage:?}")));
        }
        Ok(())
    }
}

/// Checks the member's decision about a backup that keeps `kept_bytes` on its disk.
pub(crate) fn check_backup_limit(member: usize, usage: DiskUsage, kept_bytes: u64, is_canceled: bool) -> Verdict {
    let room = Room::of(usage, kept_bytes);
    let is_harmless = kept_bytes <= 16 * MIB || (room == Room::Ample && kept_bytes <= 256 * MIB);
    let is_harmful = kept_bytes > LOG_BYTES && room == Room::Tight;
    let verb = match is_canceled {
        true if is_harmless => "cancels",
        false if is_harmful => "continues",
        _ => return Ok(()),
    };
    Err(Oracle::Space.violation(format!("member {member} {verb} a backup that keeps {kept_bytes} bytes: {usage:?}")))
}

/// Checks that `file`, which a client has received from `member`, restores `state`.
pub(crate) fn check_backup(member: usize, state: &Published<SimSnapshot>, file: Bytes) -> Verdict {
    compare_restored(state, file).map_err(|error| {
        Oracle::Space.violation(format!("the backup of member {member} at {} is wrong: {error}", state.applied))
    })
}

fn compare_restored(state: &Published<SimSnapshot>, mut file: Bytes) -> Result<(), Box<dyn Error>> {
    let sent = file.split_off(file.len().saturating_sub(CHECKSUM_BYTES));
    let mut checksum = Checksum::default();
    checksum.update(&file);
    let (file, mut rows, mut writes) = (EtcdFile::open(file)?, MemRows::default(), Vec::new());
    let plan = file.import(RESTORED_LOG_START.0, RESTORED_LOG_START.1)?;
    import_with_v2(&file, &plan, None, &file.v2()?, &mut |key, value| {
        writes.push(RowWrite { key: Blob::copy(key), value: Some(Blob::copy(value)) });
        Ok(())
    })?;
    rows.write(&writes);
    let (new, old) = (Store::load_offline(&rows)?.view(), &state.view);
    let all = RangeRequest::new(KeyRange::From(Blob::copy(&[0])));
    let leases = |view: &View| Vec::from_iter(view.lease_ids().into_iter().map(|id| view.lease(id)));
    let parts = [
        ("checksum", checksum.finish()[..] == sent[..]),
        ("revision", new.revision() == old.revision()),
        ("keys", new.range(&rows, &all)?.kvs == old.range(&state.rows, &all)?.kvs),
        ("history", new.hash_kv(&rows, None)?.hash == old.hash_kv(&state.rows, None)?.hash),
        ("leases", leases(&new) == leases(old)),
        ("users", new.auth().state() == old.auth().state()),
        ("v2 data", new.v2().rows().eq(old.v2().rows())),
    ];
    parts
        .iter()
        .find(|(_, is_same)| !is_same)
        .map_or(Ok(()), |(part, _)| Err(format!("it differs in its {part}").into()))
}
