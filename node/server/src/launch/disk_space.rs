//! Runs the member's [`Monitor`] of its disk space, and logs the cause of a NOSPACE alarm.

use std::sync::Arc;

use quorate_api::quorate::usage::v1::Entry;
use quorate_core::request::AlarmKind;
use quorate_core::rows::Rows;
use quorate_core::store::usage::Sizes;
use quorate_etcd::go::format_size;
use quorate_member::budget::Cost;
use quorate_member::lifecycle::Phase;
use quorate_member::service::disk::Monitor;
use quorate_member::service::usage::{Query, SUMMARY};
use quorate_member::space::CHECK_INTERVAL;
use tracing::{info, warn};

use crate::grpc::Server;

/// Logs when the disk or the quota runs short of space, and proposes the monitor's alarms. It never returns.
pub(super) async fn monitor<S: Rows + Send + Sync + 'static>(server: Arc<Server<S>>) {
    server.member.reached(Phase::Serving).await;
    let (mut monitor, mut was_alarmed) = (Monitor::default(), false);
    loop {
        let was_short = monitor.is_short();
        let alarm = monitor.poll(&server.snapshot().state());
        if monitor.is_short() && !was_short {
            let usage = server.member.published().rows.disk_usage();
            warn!(
                free_bytes = usage.free_bytes,
                database_bytes = usage.table_bytes,
                "the disk has no space left for more data; enlarge it, or delete keys, compact and defragment"
            );
        } else if was_short && !monitor.is_short() {
            info!("the disk has space for more data again");
        }
        if let Some(alarm) = alarm {
            let _ = server.member.submit(alarm).await; // After a failure, the next write causes another attempt.
        }
        let is_alarmed = server.member.published().view.is_alarmed(AlarmKind::NoSpace);
        if is_alarmed && !was_alarmed {
            log_usage(&server).await;
        }
        was_alarmed = is_alarmed;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Logs the prefixes and the keys that use the most space.
async fn log_usage<S: Rows + Send + Sync + 'static>(server: &Server<S>) {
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
