//! Connects the decisions about the member's [place](quorate_member::peer::place) to its flags, its data directory and its replica.

use std::sync::Arc;
use std::time::Duration;

use quorate_core::entry::Identity;
use quorate_member::budget::Cost;
use quorate_member::peer;
use quorate_member::peer::flags::texts;
use quorate_member::peer::place::Marks;
use quorate_member::peer::roster::Roster;
use quorate_storage::datadir::{DataDir, PlaceFiles};
use tracing::{info, warn};

use super::open::Recovered;
use crate::config::MemberConfig;
use crate::grpc::Server;
use crate::migration::Stage;
use crate::peer::Directory;

/// The pause before the first retry of a failed write of the marks. It doubles with each further failure.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest pause between two attempts to write the marks.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Returns the roster of a member that starts with the flags in `config`.
pub(super) fn roster(config: &MemberConfig, data_dir: &DataDir, started: &Recovered, stage: Stage) -> Roster {
    let Identity { cluster, member, incarnation, .. } = *started.replica.raft().identity();
    let identity = peer::Identity { cluster, member, incarnation };
    if stage == Stage::Following {
        return Roster::new(identity, texts(&config.advertise_peer_urls));
    }
    let flags = config.start_flags().place(member, &started.logged_members);
    let process_id = started.replica.config().boot_id.0;
    Roster::placed(identity, process_id, flags, data_dir.place_marks(), &started.logged_members)
}

/// Publishes the member's new peer URLs, and stores its marks whenever they change.
pub(super) async fn follow(server: Arc<Server>, directory: Arc<Directory>, files: PlaceFiles) {
    let mut changes = directory.place_changes();
    'changes: loop {
        let Some(progress) = changes.borrow_and_update().clone() else { return };
        if let Some(other) = progress.blocked_by {
            warn!(
                member_id = format!("{:x}", other.0),
                "another member is listed with this member's new peer URL. Unless that member is moving too, run \
                 `quoratectl member update` or `quoratectl member remove` for it"
            );
        } else if let Some(urls) = &progress.destination {
            info!(peer_urls = urls.join(","), "this member has new peer URLs, and will put them into the member list");
        }
        server.member.move_to(progress.destination);
        // A copy that fails to save its mark, for example on a full disk, would pass for the original after its next start.
        let mut pause = RETRY_PAUSE_MIN;
        while let Err(error) = save(&server, &files, &progress.marks).await {
            if pause == RETRY_PAUSE_MIN {
                warn!(%error, "cannot save this member's peer URLs in its data directory; retrying");
            }
            if tokio::time::timeout(pause, changes.changed()).await.is_ok() {
                continue 'changes;
            }
            pause = RETRY_PAUSE_MAX.min(2 * pause);
        }
        let _ = changes.changed().await; // The sender lives as long as `directory`.
    }
}

async fn save(server: &Server, files: &PlaceFiles, marks: &Marks) -> std::io::Result<()> {
    let files = files.clone();
    let marks = marks.clone();
    let resources = &server.resources;
    resources.workers.run(&resources.own_client, Cost::Short, move || files.write(&marks)).await
}
