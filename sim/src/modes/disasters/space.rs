//! The space trial: sets a member's disk usage to each limit in the manual, and to one byte beyond it.

use std::time::Duration;

use quorate_api::etcdserverpb as pb;
use quorate_core::error::Error;
use quorate_core::request::{Alarm, AlarmKind};
use quorate_core::rng::Rng;
use quorate_core::rows::DiskUsage;
use quorate_member::rpc::Rpc;
use quorate_member::service::disk::Monitor;
use quorate_member::space::BackupLimit;

use super::Outcome;
use super::cluster::TrialCluster;
use crate::devices::time::{MILLI, SECOND};

const MIB: u64 = 1 << 20;
/// The cost of [`TrialCluster::put`]: its key, its value and etcd's overhead.
const PUT_BYTES: u64 = 2 + 8 + 256;

pub(super) fn run(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    let (table_bytes, unflushed_bytes) = (MIB + rng.below(100 * MIB), rng.below(16 * MIB));
    let usage = DiskUsage { free_bytes: None, table_bytes, unflushed_bytes, transient_bytes: rng.below(16 * MIB) };
    cluster.steps.push(format!("{usage:?}"));
    if rng.chance(1, 3) {
        (cluster.knobs.catchup_entries, cluster.knobs.flush_batches, cluster.knobs.slices.chunk_bytes) = (1, 1, 300);
        cluster.bootstrap(3)?;
        check_monitor(cluster, usage)?;
        return check_transfer(cluster, usage);
    }
    cluster.bootstrap(1)?;
    check_writes(cluster, usage)?;
    check_backups(cluster, usage)?;
    check_defragmentation(cluster, usage, rng)
}

/// Returns `usage` with enough free space to flush and to rewrite the database, and `spare_bytes` more.
fn with_spare(usage: DiskUsage, spare_bytes: u64) -> DiskUsage {
    let database = usage.table_bytes + usage.unflushed_bytes;
    let reserved = usage.unflushed_bytes + database * 5 / 4 + (64 * MIB + database).min(128 * MIB);
    DiskUsage { free_bytes: Some(reserved - usage.transient_bytes + spare_bytes), ..usage }
}

fn check_writes(cluster: &mut TrialCluster, usage: DiskUsage) -> Outcome {
    let with_free = |bytes| DiskUsage { free_bytes: Some(bytes), ..usage };
    // On a disk that is already full, an alarm would only stop the other members.
    for (accepted, refused) in
        [(with_spare(usage, PUT_BYTES), with_spare(usage, PUT_BYTES - 1)), (with_free(MIB - 1), with_free(MIB))]
    {
        cluster.nodes[0].disks.state.set_usage(accepted, 0);
        require!(cluster.put(0)?.is_ok(), "a put is refused with {accepted:?}");
        cluster.nodes[0].disks.state.set_usage(refused, 0);
        check_alarm(cluster, 0)?;
    }
    let size = cluster.call(0, Rpc::Status, &pb::StatusRequest {})??.db_size;
    require!(size.cast_unsigned() == usage.table_bytes, "the reported database size is {size}");
    cluster.check_data()
}

/// Checks that puts fail and deletes succeed because `member` lacks space, and clears its alarm.
fn check_alarm(cluster: &mut TrialCluster, member: usize) -> Outcome {
    let (leader, id) = (cluster.leader()?, cluster.nodes[member].id);
    let answer = cluster.put(leader)?;
    require!(answer == Err(Error::NoSpace.into()), "member {member} lacks space, but a put returns {answer:?}");
    let alarms: Vec<_> = cluster.process(leader).published().view.alarms().collect();
    require!(alarms == [Alarm { kind: AlarmKind::NoSpace, member: id }], "the alarms are {alarms:?}");
    cluster.call(leader, Rpc::DeleteRange, &pb::DeleteRangeRequest { key: "other".into(), ..Default::default() })??;
    let (action, alarm) = (pb::alarm_request::AlarmAction::Deactivate.into(), pb::AlarmType::Nospace.into());
    cluster.call(leader, Rpc::Alarm, &pb::AlarmRequest { action, member_id: id.0, alarm })??;
    Ok(())
}

/// Checks that a follower raises the alarm if, and only if, the leader's writes fill its disk.
fn check_monitor(cluster: &mut TrialCluster, usage: DiskUsage) -> Outcome {
    let (follower, mut monitor) = ((cluster.leader()? + 1) % 3, Monitor::default());
    let enough = with_spare(usage, 0);
    for (is_short, puts) in [(true, 0), (false, 1), (true, 0), (true, 1)] {
        cluster.write(puts)?;
        cluster.run_for(2 * cluster.knobs.heartbeat)?;
        let free_bytes = enough.free_bytes.map(|bytes| bytes - u64::from(is_short));
        cluster.nodes[follower].disks.state.set_usage(DiskUsage { free_bytes, ..usage }, 0);
        let alarm = monitor.poll(&cluster.process(follower).server_state());
        let is_right = monitor.is_short() == is_short && alarm.is_some() == (is_short && puts > 0);
        require!(is_right, "after {puts} puts with {free_bytes:?} bytes free, {monitor:?} proposes {alarm:?}");
        if let Some(alarm) = alarm {
            cluster.process(follower).submit(alarm);
        }
    }
    cluster.run_for(cluster.knobs.heartbeat)?;
    check_alarm(cluster, follower)
}

/// Checks that a leader ends the snapshot transfers that keep too much space, and completes the next one.
fn check_transfer(cluster: &mut TrialCluster, usage: DiskUsage) -> Outcome {
    let leader = cluster.leader()?;
    let follower = (leader + 2) % 3;
    let last = cluster.process(follower).replica().raft().status().last;
    cluster.stop(follower)?;
    cluster.run_for(2 * cluster.knobs.election)?;
    cluster.write(8)?;
    let needs_snapshot = cluster.process(leader).replica().raft().log_start() > last;
    cluster.nodes[leader].disks.state.set_usage(usage, 257 * MIB);
    cluster.start(follower, None)?;
    cluster.run_for(SECOND)?;
    require!(!needs_snapshot || !cluster.serves(follower), "a transfer completes although it keeps 257 MiB");
    cluster.nodes[leader].disks.state.set_usage(usage, 256 * MIB);
    cluster.await_serving()?;
    cluster.check_data()
}

fn check_backups(cluster: &mut TrialCluster, usage: DiskUsage) -> Outcome {
    let (published, state) = (cluster.process(0).pin(), &cluster.nodes[0].disks.state);
    let limit = BackupLimit::new(&published.rows, &published.view);
    let limits = [
        (usage, 29, 256 * MIB + usage.table_bytes),
        (usage, 30, 256 * MIB),
        (DiskUsage { table_bytes: 1, ..usage }, 30, 256 * MIB + 3 * published.view.logical_bytes() - 1),
        (with_spare(usage, 0), 0, 16 * MIB),
        (with_spare(usage, 20 * MIB), 0, 20 * MIB),
    ];
    for (usage, seconds, kept_max) in limits {
        for kept in [kept_max, kept_max + 1] {
            state.set_usage(usage, kept);
            let result = limit.check(&published.rows, &published.view, Duration::from_secs(seconds));
            require!(
                result.is_ok() == (kept == kept_max),
                "a backup that keeps {kept} bytes after {seconds} s with {usage:?} gets {result:?}"
            );
        }
    }
    Ok(())
}

/// Checks that a member defragments after a compaction if it has to, and retries with growing pauses. The simulated
/// defragmentation frees nothing.
fn check_defragmentation(cluster: &mut TrialCluster, usage: DiskUsage, rng: &mut Rng) -> Outcome {
    let (state, is_nearly_full) = (cluster.nodes[0].disks.state.clone(), rng.chance(1, 2));
    let check = |expected: u64, when: &str| -> Outcome {
        require!(state.defragmentations() == expected, "{} defragmentations {when}", state.defragmentations());
        Ok(())
    };
    for excess in [0, 1] {
        state.set_usage(usage, 0);
        // The puts overwrite nothing, so the second compaction does not change the size in use.
        for is_measured in [false, true] {
            let key = format!("new-{excess}-{is_measured}").into();
            cluster.call(0, Rpc::Put, &pb::PutRequest { key, ..Default::default() })??;
            let view = cluster.process(0).published().view.clone();
            if is_measured {
                let wasteful = DiskUsage { table_bytes: 3 * view.logical_bytes() + 512 * MIB + excess, ..usage };
                state.set_usage(if is_nearly_full { with_spare(usage, 64 * MIB - excess) } else { wasteful }, 0);
            }
            cluster.call(0, Rpc::Compact, &pb::CompactionRequest { revision: view.revision().0, physical: true })??;
        }
        check(excess, &format!("{excess} bytes beyond the limit"))?;
    }
    for (done, pause) in [(1, 60), (2, 120)] {
        // The member notices the end of a defragmentation within 10 s.
        for (seconds, expected) in [(10, done), (pause - 11, done), (12, done + 1)] {
            cluster.now += seconds * SECOND;
            cluster.run_for(20 * MILLI)?;
            check(expected, &format!("around the pause of {pause} s"))?;
        }
    }
    Ok(())
}
