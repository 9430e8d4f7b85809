//! Saves the ages of revisions, with which automatic compaction continues after a restart.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::budget::Cost;
use quorate_storage::datadir::AgesFile;
use tracing::warn;

use crate::grpc::Server;

/// With a short retention, the ages change many times per second.
const PAUSE: Duration = Duration::from_secs(1);

/// Writes the member's latest ages to `file` whenever they have changed.
pub(super) async fn save(server: Arc<Server>, file: AgesFile) {
    let (mut changes, resources, mut has_failed) = (server.member.ages(), &server.resources, false);
    while changes.changed().await.is_ok() {
        let Some(ages) = changes.borrow_and_update().clone() else { continue };
        let file = file.clone();
        let result = resources.workers.run(&resources.own_client, Cost::Short, move || file.write(&ages)).await;
        if let (Err(error), false) = (&result, has_failed) {
            warn!(%error, "cannot save the ages of revisions, so a restart will delay automatic compaction");
        }
        has_failed = result.is_err();
        tokio::time::sleep(PAUSE).await;
    }
}
