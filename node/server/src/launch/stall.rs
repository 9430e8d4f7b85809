//! Shows a [stall](quorate_core::replica::stall) of the member's disk in its log and its metrics.

use std::sync::Arc;

use quorate_member::signals::stall_text;
use tracing::{info, warn};

use crate::grpc::Server;

/// Reports each change, until the member is dropped. It follows the gate, because a measurement of the disk could hang too.
pub(super) async fn report(server: Arc<Server>) {
    let mut gates = server.member.gate();
    let mut before = None;
    while gates.changed().await.is_ok() {
        let gate = *gates.borrow_and_update();
        let now = gate.stall().map(|stage| (stage, gate.turns_clients_away()));
        if std::mem::replace(&mut before, now) == now {
            continue;
        }
        server.metrics.stalled.set(now.is_some().into());
        match now {
            Some((stage, true)) => warn!("{}; clients must use the other members", stall_text(stage)),
            Some((stage, false)) => {
                warn!("{}; the member keeps its clients unless the others have a healthy quorum", stall_text(stage));
            }
            None => info!("no longer stalled; clients are served once the member has caught up"),
        }
    }
}
