//! Logs a CORRUPT alarm that blocks writes, because such an alarm does not end by itself.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::request::AlarmKind;
use quorate_member::lifecycle::Phase;
use tracing::error;

use crate::grpc::Server;

const INTERVAL: Duration = Duration::from_secs(1);

/// Logs each such alarm once. The future never completes.
pub(super) async fn log_alarms(server: Arc<Server>) {
    // The state of a member that is starting may have an alarm that has ended since.
    server.member.reached(Phase::Serving).await;
    let mut was_alarmed = false;
    loop {
        let is_alarmed = server.member.published().view.is_alarmed(AlarmKind::Corrupt);
        if is_alarmed && !was_alarmed {
            error!(
                "the CORRUPT alarm is active and blocks writes; waiting does not help. Keep the backups from before the \
                 alarm, and see docs/operations/recovery.md#corrupt-alarm"
            );
        }
        was_alarmed = is_alarmed;
        tokio::time::sleep(INTERVAL).await;
    }
}
