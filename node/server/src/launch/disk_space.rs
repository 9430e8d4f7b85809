//! Runs the member's [`Monitor`] of its disk space, and logs the cause of a NOSPACE alarm.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_api::quorate::usage::v1::Entry;
use quorate_core::replica::space::{Measurement, Room, SMALL_WRITE_BYTES, SpaceStatus, State};
use quorate_core::request::AlarmKind;
use quorate_core::rows::Rows as _;
use quorate_core::store::usage::Sizes;
use quorate_etcd::go::format_size;
use quorate_member::budget::Cost;
use quorate_member::lifecycle::Phase;
use quorate_member::service::usage::{Query, SUMMARY};
use quorate_member::space::{CHECK_INTERVAL, Monitor, warning_bytes};
use quorate_member::wal;
use tracing::{info, warn};

use crate::config::MemberConfig;
use crate::grpc::{Obstacles, Server};

/// The directories that a member writes to.
pub(super) struct Disks {
    data_dir: PathBuf,
    log_dir: PathBuf,
    /// Set while a write to the log waits for space.
    is_log_full: Arc<AtomicBool>,
}

impl Disks {
    pub(super) fn new(config: &MemberConfig, is_log_full: Arc<AtomicBool>) -> Self {
        let log_dir = config.wal_dir.clone().unwrap_or_else(|| config.data_dir.join("member/wal"));
        Self { data_dir: config.data_dir.clone(), log_dir, is_log_full }
    }
}

/// Passes measurements of the disk to consensus, and publishes their consequences. It never returns.
pub(super) async fn monitor(server: Arc<Server>, disks: Disks) {
    let (mut monitor, mut before) = (Monitor::default(), SpaceStatus::default());
    loop {
        let usage = server.member.published().rows.disk_usage();
        server.metrics.disk_margin.set(usage.margin_bytes.try_into().unwrap_or(i64::MAX));
        server.metrics.disk_inodes.set(usage.inodes.try_into().unwrap_or(i64::MAX));
        server.metrics.disk_free_inodes.set(usage.free_inodes.try_into().unwrap_or(i64::MAX));
        let (mut disk, mut directory) = {
            let published = server.member.published();
            server.metrics.table_bytes.set(usage.table_bytes.try_into().unwrap_or(i64::MAX));
            server.metrics.data_format.set(published.rows.data_format().into());
            (monitor.measure(&published.rows, &published.view), &disks.data_dir)
        };
        if disk.room != Room::Full && disks.is_log_full.load(Ordering::Relaxed) {
            let needed_bytes = wal::Options::default().segment_bytes.into();
            disk = Measurement { room: Room::Full, free_bytes: 0, needed_bytes, replaceable_bytes: None, ..disk };
            directory = &disks.log_dir;
        }
        // The writes of seven members together must leave half of the margin for deletes.
        let small_write_bytes = SMALL_WRITE_BYTES.min(usage.margin_bytes / 16);
        server.member.disk_measured(Measurement { small_write_bytes, ..disk });
        let status = server.member.space_status();
        server.metrics.disk_free.set(status.free_bytes.try_into().unwrap_or(i64::MAX));
        server.metrics.disk_needed.set(status.needed_bytes.max(warning_bytes(usage)).try_into().unwrap_or(i64::MAX));
        server.metrics.disk_short.set(status.is_short.into());
        let (is_commit_stalled, refuses_puts) = (server.member.is_commit_stalled(), status.refuses_growth);
        server.metrics.commit_stalled.set(is_commit_stalled.into());
        server.metrics.leader_choked.set(server.member.is_choked().into());
        server.metrics.puts_refused.set(refuses_puts.into());
        let shortage = status.is_short.then(|| describe(status, directory));
        let shortage =
            shortage.or_else(|| status.lacks_memory.then(|| describe_memory(server.memory.limits().index_bytes)));
        server.obstacles.send_replace(Obstacles { is_commit_stalled, refuses_puts, shortage });
        log_changes(std::mem::replace(&mut before, status), status, directory);
        tokio::time::sleep(monitor.interval()).await;
    }
}

/// Returns the text for the Status call and for health checks. `quoratectl doctor` recognizes its beginning.
fn describe(SpaceStatus { free_bytes, needed_bytes, .. }: SpaceStatus, directory: &Path) -> String {
    let (free, missing) = (format_size(free_bytes), format_size(needed_bytes.saturating_sub(free_bytes)));
    format!("short of disk space: {} has {free} free and needs {missing} more", directory.display())
}

/// Returns the text that takes the place of [`describe`] for an index that may have `limit_bytes`.
fn describe_memory(limit_bytes: u64) -> String {
    format!(
        "short of memory: the index of keys, revisions and leases has reached its limit of {}",
        format_size(limit_bytes)
    )
}

fn log_changes(before: SpaceStatus, now: SpaceStatus, directory: &Path) {
    match (before.is_short, now.is_short) {
        (false, true) => warn!(
            directory = %directory.display(),
            free_bytes = now.free_bytes,
            needed_bytes = now.needed_bytes,
            "the disk has no space left for more data; enlarge it, or delete keys and compact"
        ),
        (true, false) => info!("the disk has space for more data again"),
        _ => {}
    }
    match (before.lacks_memory, now.lacks_memory) {
        (false, true) => warn!("the index has reached its memory limit; compact, delete keys or add memory"),
        (true, false) => info!("the index fits in memory again"),
        _ => {}
    }
    match (before.state.is_aside(), now.state.is_aside()) {
        (false, true) if !now.is_short => warn!("stepped aside for lack of memory; clients must use the other members"),
        (false, true) => warn!("stepped aside for lack of disk space; clients must use the other members"),
        (true, false) => info!("taking entries again; clients are served once the member has caught up"),
        _ => {}
    }
    if now.state == State::Rebuilding && before.state != State::Rebuilding {
        warn!("asking for a rebuild, because the leader's store fits on this disk only in place of the member's own");
    }
    match (before.refuses_growth, now.refuses_growth) {
        (false, true) => {
            warn!("refusing puts because no quorum has disk space or memory; deletes and compactions still work")
        }
        (true, false) => info!("no longer refusing puts for lack of disk space or memory"),
        _ => {}
    }
}

/// Logs the cause and the end of each NOSPACE alarm. It never returns.
pub(super) async fn explain_alarms(server: Arc<Server>) {
    server.member.reached(Phase::Serving).await;
    let mut was_alarmed = false;
    loop {
        let is_alarmed = server.member.published().view.is_alarmed(AlarmKind::NoSpace);
        if is_alarmed && !was_alarmed {
            log_usage(&server).await;
        } else if was_alarmed && !is_alarmed {
            info!("the NOSPACE alarm has ended");
        }
        was_alarmed = is_alarmed;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Logs the prefixes and the keys that use the most space.
async fn log_usage(server: &Server) {
    let (sizes, resources) = (Sizes::of(&server.member.published().view), &server.resources);
    let query = Query::new(SUMMARY).expect("the request is valid");
    let usage = resources.workers.run(&resources.own_client, Cost::Long, move || query.run(&sizes)).await;
    let sized = |it: &Entry| format!("{} ({})", it.name.escape_ascii(), format_size(it.live_bytes + it.history_bytes));
    let total = usage.total.unwrap_or_default();
    warn!(
        largest_prefixes = Vec::from_iter(usage.prefixes.iter().map(sized)).join(", "),
        largest_key = usage.largest_keys.first().map(sized).unwrap_or_default(),
        live_bytes = total.live_bytes,
        history_bytes = total.history_bytes,
        lease_bytes = usage.lease_bytes,
        v2_bytes = usage.v2_bytes,
        "the NOSPACE alarm is active; run quoratectl usage for details"
    );
}
