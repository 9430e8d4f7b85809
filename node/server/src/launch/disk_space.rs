//! Runs the member's [`Monitor`] of its disk space.

use std::sync::Arc;

use quorate_core::rows::Rows;
use quorate_member::lifecycle::Phase;
use quorate_member::service::disk::Monitor;
use quorate_member::space::CHECK_INTERVAL;
use tracing::{info, warn};

use crate::grpc::Server;

/// Logs when the disk runs short of space, and proposes the monitor's alarms. It never returns.
pub(super) async fn monitor<S: Rows + Send + Sync + 'static>(server: Arc<Server<S>>) {
    server.member.reached(Phase::Serving).await;
    let mut monitor = Monitor::default();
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
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
