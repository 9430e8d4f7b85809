//! Keeps the line that `systemctl status` shows for a running member up to date.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::lifecycle::Phase;
use quorate_system::service_manager;

use crate::grpc::Server;
use crate::peer::Directory;

const INTERVAL: Duration = Duration::from_secs(1);

/// Reports each change of the member's condition. Returns at once if there is no service manager.
pub(super) async fn report(server: Arc<Server>, directory: Arc<Directory>) {
    let mut reported = String::new();
    while service_manager::is_present() {
        let line = describe(&server, &directory);
        if line != reported && service_manager::set_status(&line) {
            reported = line;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn describe(server: &Server, directory: &Directory) -> String {
    if let Some(reason) = &server.migration.status().halted {
        return format!("the migration from etcd has halted: {reason}");
    }
    if let Some(reason) = server.why_out_of_service() {
        return format!("out of service: {reason}");
    }
    if server.member.status().raft.leader.is_some() {
        let is_serving = server.member.gate().borrow().phase() == Phase::Serving;
        return if is_serving { "serving clients" } else { "catching up with the leader" }.to_owned();
    }
    server.awaited_members().or_else(|| server.lost_quorum()).unwrap_or_else(|| {
        match server.names(&directory.unreachable()).as_str() {
            "" => "waiting for a quorum to elect a leader".to_owned(),
            names => format!("waiting for a quorum; unreachable members: {names}"),
        }
    })
}
