//! `space`: the promises of members with small disks. `space.rs` checks their alarms and their answers to writes.
//!
//! - A member with an ample disk is not short of space, so it returns by itself. A member with a tight disk is short.
//! - A leader, which needs no room for a snapshot, is not short before it reaches its margin, however large its database is.
//! - While a quorum has ample disks, a member with a tight disk hands over. With a full disk, it takes no entries.
//! - A member does not begin to step aside while it has well over half of its margin.
//! - A member that has stepped aside returns if it is elected, because nobody else can serve then.
//! - A member that finishes a compaction on a tight disk has defragmented by then, without a request.
//! - If the disks of a majority are tight but not full, a quorum still takes entries, so that deletes commit.
//! - A backup is canceled if it makes the disk tight, and never within the limits that the manual gives.
//! - A finished backup restores the state with which it began.
//!
//! The `memory` oracle checks that a canceled backup releases its state, and the final phase that writes succeed again.
//! Between an ample disk and a tight one, a member may decide either way, so no check repeats the member's formula.

use std::collections::BTreeMap;
use std::error::Error;

use bytes::Bytes;
use quorate_core::entry::{RESTORED_LOG_START, RecoveryState};
use quorate_core::raft::Role;
use quorate_core::replica::space::State;
use quorate_core::request::{KeyRange, RangeRequest};
use quorate_core::rows::{DiskUsage, MemRows, RowWrite};
use quorate_core::store::{Store, View, import};
use quorate_core::{Blob, Instant};
use quorate_etcd::snapshot::{CHECKSUM_BYTES, Checksum, EtcdFile};
use quorate_member::applier::Published;

use super::{Oracle, Verdict};
use crate::devices::backend::SimSnapshot;
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::devices::volume::MIB;
use crate::env::Env;
use crate::env::member::Process;

/// The margin that the manual gives for a large file system.
const MARGIN_BYTES: u64 = 128 * MIB;
/// A member may decide either way within this many bytes of a limit.
const TOLERANCE_BYTES: u64 = 32 * MIB;
/// The time in which a member must react to its own disk.
const REACTION_TIME: Nanos = 2 * SECOND;

/// How much room a disk has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
    /// The disk has room for two more copies of the database, and 256 MiB.
    Ample,
    /// The member is well within its margin, so it must protect the remaining space.
    Tight,
    /// The disk is between ample and tight.
    Other,
}

impl Room {
    /// Classifies a disk on which `kept_bytes` cannot be freed.
    pub(crate) fn of(usage: DiskUsage, kept_bytes: u64) -> Self {
        let Some(free_bytes) = usage.free_bytes else { return Self::Ample };
        let needed = database_bytes(usage) + kept_bytes;
        if free_bytes >= 2 * needed + 256 * MIB {
            Self::Ample
        } else if free_bytes + usage.transient_bytes < kept_bytes + MARGIN_BYTES - TOLERANCE_BYTES / 4 {
            Self::Tight
        } else {
            Self::Other
        }
    }
}

fn database_bytes(usage: DiskUsage) -> u64 {
    usage.table_bytes + usage.unflushed_bytes
}

/// The recent measurements of one disk.
#[derive(Clone, Copy, Debug)]
struct Disk {
    room: Room,
    /// Since when the same process has been running with this room.
    since: Nanos,
    epoch: u64,
    /// When the disk last had too little space for a snapshot, and when it last had more than a few MiB.
    last_full: Nanos,
    last_usable: Nanos,
    /// When the disk was last near its margin.
    last_low: Nanos,
    /// When the disk last had less than three quarters of its margin.
    last_near_half: Nanos,
}

/// The history of the machines' disks.
#[derive(Debug, Default)]
pub(crate) struct DiskSpace {
    disks: BTreeMap<usize, Disk>,
    /// The machines of the leader's voters, and since when they have all been running and reaching each other.
    voters: Vec<usize>,
    calm_since: Nanos,
    /// The time in which a change of a disk must take effect in a calm cluster.
    settling_time: Nanos,
    was_any_short: bool,
}

impl DiskSpace {
    /// Returns the room that a majority of a calm cluster has had for long enough, or else [`Room::Other`].
    ///
    /// Exemption: unless a healthy majority has ample disks, puts may fail for lack of space.
    pub(crate) fn cluster_room(&self, now: Nanos) -> Room {
        let has_majority = |room: &Room| {
            let disks = self.voters.iter().filter_map(|member| self.disks.get(member));
            let lasting = disks.filter(|it| it.room == *room && self.has_lasted(it.since, now));
            lasting.count() > self.voters.len() / 2
        };
        // Without small disks, only memory can be short, and a calm cluster has enough of it.
        let has_recovered = self.disks.is_empty() && self.has_lasted(0, now);
        let unsettled = if self.was_any_short && !has_recovered { Room::Other } else { Room::Ample };
        [Room::Ample, Room::Tight].into_iter().find(has_majority).unwrap_or(unsettled)
    }

    /// Whether a condition that began at `since` has held in a calm cluster for long enough to take effect.
    fn has_lasted(&self, since: Nanos, now: Nanos) -> bool {
        now > since.max(self.calm_since) + self.settling_time
    }

    /// Records a measurement of the disk of `member`, and checks the member's reaction to the earlier ones.
    pub(crate) fn check(&mut self, env: &Env, now: Nanos, member: usize, usage: DiskUsage) -> Verdict {
        self.observe_cluster(env, now);
        let disk = self.observe_disk(env, now, member, usage);
        let Some(process) = &env.machines[member].process else { return Ok(()) };
        let (status, cluster) = (process.replica().space_status(), self.cluster_room(now));
        let id = process.identity().member;
        let is_known = now > disk.since + REACTION_TIME;
        let is_spared = cluster == Room::Ample && self.voters.contains(&member);
        let has_reserve = |voter| self.disks.get(voter).is_some_and(|it| self.has_lasted(it.last_full, now));
        let is_aside =
            |voter: &&usize| env.machines[**voter].process.as_ref().is_some_and(|it| it.replica().is_aside());
        let lacks_quorum = 2 * self.voters.iter().filter(is_aside).count() >= self.voters.len();
        let leader = env.leader().and_then(|leader| env.raft_of(leader));
        let is_counted_on = leader.is_some_and(|raft| raft.is_paused(id) && raft.can_take_entries(id));
        let is_draining = matches!(status.state, State::Draining { .. });
        let compacted = process.space.usage_at_compaction;
        let needs_space = compacted.table_bytes > 0 && Room::of(compacted, 0) == Room::Tight;
        let broken = match disk.room {
            _ if is_counted_on => "takes no entries, but its leader's decisions count on it",
            _ if status.state.is_aside() && process.status().role == Role::Leader => "leads, but stays aside",
            _ if is_draining && !status.lacks_memory && now > disk.last_near_half + REACTION_TIME => {
                "steps aside early"
            }
            _ if needs_space && !process.space.has_defragmented => "has never tried to free space",
            Room::Ample if is_known && (status.is_short || (status.state.is_aside() && !status.lacks_memory)) => {
                "does not return with an ample disk"
            }
            Room::Tight if is_known && !status.is_short => "ignores a tight disk",
            Room::Other if status.is_short && env.leader() == Some(member) && now > disk.last_low + REACTION_TIME => {
                "is short although its margin is free"
            }
            Room::Tight if is_spared && self.has_lasted(disk.since, now) && env.leader() == Some(member) => {
                let is_trying = process.replica().last_handover().is_some_and(|it| it.reason.is_fault());
                if is_trying { return Ok(()) } else { "keeps the leadership with a tight disk" }
            }
            _ if is_spared
                && self.has_lasted(disk.last_usable, now)
                && !status.state.is_aside()
                && env.leader() != Some(member) =>
            {
                "takes entries with a full disk"
            }
            _ if cluster == Room::Tight
                && status.state.is_aside()
                && lacks_quorum
                && self.voters.iter().all(has_reserve) =>
            {
                "stays aside although deletes need it"
            }
            _ => return Ok(()),
        };
        Err(Oracle::Space.suspicion(format!("{member} {broken}: {usage:?}, {status:?}", member = Name(member))))
    }

    /// Notes a lack of memory after a member's turn. One turn is enough to report it, and the leader's verdict then outlasts it.
    pub(crate) fn observe_turn(&mut self, process: &Process) {
        self.was_any_short |= process.replica().space_status().lacks_memory;
    }

    /// Notes the leader's voters, and whether the cluster is calm.
    pub(crate) fn observe_cluster(&mut self, env: &Env, now: Nanos) {
        let leader = env.leader().and_then(|leader| env.machines[leader].process.as_ref()).map(Process::replica);
        let Some(leader) = leader else { return self.calm_since = now };
        let config = &leader.status().config;
        let is_voter = |member: &usize| {
            env.machines[*member].process.as_ref().is_some_and(|it| {
                let (own, status) = (it.identity(), it.replica().status());
                config.voters.get(&own.member) == Some(&own.incarnation)
                    && (status.leader, status.recovery_state) == (leader.status().leader, RecoveryState::Normal)
                    && !it.replica().is_diverged()
            })
        };
        let voters = Vec::from_iter((0..env.machines.len()).filter(is_voter));
        let is_complete = voters.len() == config.voters.len() && config.outgoing.is_empty();
        if !is_complete || voters != self.voters || !env.is_undisturbed(self.calm_since) {
            (self.voters, self.calm_since) = (voters, now);
        }
        self.settling_time = (Instant(REACTION_TIME) + 4 * leader.config().raft.election_timeout).0;
    }

    fn observe_disk(&mut self, env: &Env, now: Nanos, member: usize, usage: DiskUsage) -> Disk {
        let (machine, room, free_bytes) = (&env.machines[member], Room::of(usage, 0), usage.free_bytes.unwrap_or(0));
        let new = Disk {
            room,
            since: now,
            epoch: machine.epoch,
            last_full: now,
            last_usable: now,
            last_low: now,
            last_near_half: now,
        };
        let disk = self.disks.entry(member).or_insert(new);
        let is_running = !machine.paused
            && machine.process.as_ref().is_some_and(|it| it.long_turn.is_none() && !it.replica().is_diverged());
        if disk.room != room || disk.epoch != machine.epoch || !is_running {
            *disk = new;
        }
        if free_bytes < database_bytes(usage) / 2 + usage.unflushed_bytes + MARGIN_BYTES / 2 + TOLERANCE_BYTES {
            disk.last_full = now;
        }
        if free_bytes < usage.unflushed_bytes + MARGIN_BYTES + TOLERANCE_BYTES {
            disk.last_low = now;
        }
        if free_bytes < usage.unflushed_bytes + MARGIN_BYTES / 2 + TOLERANCE_BYTES {
            disk.last_near_half = now;
        }
        if free_bytes + usage.transient_bytes > TOLERANCE_BYTES / 4 {
            disk.last_usable = now;
        }
        self.was_any_short |= room != Room::Ample;
        *disk
    }
}

/// Checks the member's decision about a backup that keeps `kept_bytes` on its disk.
///
/// Exemption: a backup may be canceled once it keeps 16 MiB of old data, or 256 MiB on an ample disk.
pub(crate) fn check_backup_limit(member: usize, usage: DiskUsage, kept_bytes: u64, is_canceled: bool) -> Verdict {
    let room = Room::of(usage, kept_bytes);
    let is_harmless = kept_bytes <= 16 * MIB || (room == Room::Ample && kept_bytes <= 256 * MIB);
    let is_harmful = kept_bytes > TOLERANCE_BYTES && room == Room::Tight;
    let verb = match is_canceled {
        true if is_harmless => "cancels",
        false if is_harmful => "continues",
        _ => return Ok(()),
    };
    Err(Oracle::Space
        .suspicion(format!("{member} {verb} a backup that keeps {kept_bytes} bytes: {usage:?}", member = Name(member))))
}

/// Checks that `file`, which a client has received from `member`, restores `state`.
pub(crate) fn check_backup(member: usize, state: &Published<SimSnapshot>, file: Bytes) -> Verdict {
    compare_restored(state, file).map_err(|error| {
        Oracle::Space.violation(format!(
            "the backup of {member} at {} is wrong: {error}",
            state.applied,
            member = Name(member)
        ))
    })
}

fn compare_restored(state: &Published<SimSnapshot>, mut file: Bytes) -> Result<(), Box<dyn Error>> {
    let sent = file.split_off(file.len().saturating_sub(CHECKSUM_BYTES));
    let mut checksum = Checksum::default();
    checksum.update(&file);
    let (file, mut rows, mut writes) = (EtcdFile::open(file)?, MemRows::default(), Vec::new());
    let plan = file.import(RESTORED_LOG_START.0, RESTORED_LOG_START.1)?;
    import(&file, &plan, None, &file.v2()?, &mut |key, value| {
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
