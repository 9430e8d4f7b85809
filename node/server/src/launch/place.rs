//! Connects the decisions about the member's [place](quorate_member::peer::place) to its flags, its data directory and its replica.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::NodeId;
use quorate_core::entry::Identity;
use quorate_core::store::Members;
use quorate_etcd::initial_cluster::InitialMember;
use quorate_member::budget::Cost;
use quorate_member::peer;
use quorate_member::peer::place::Flags;
use quorate_member::peer::roster::Roster;
use quorate_storage::datadir::{DataDir, PlaceFiles};
use tracing::{info, warn};

use super::open::Recovered;
use super::texts;
use crate::config::MemberConfig;
use crate::grpc::Server;
use crate::migration::Stage;
use crate::peer::Directory;

/// The default of `--initial-advertise-peer-urls`.
const DEFAULT_URL: &str = "http://localhost:2380";

/// Returns the roster of a member that starts with the flags in `config`.
pub(super) fn roster(config: &MemberConfig, data_dir: &DataDir, started: &Recovered, stage: Stage) -> Roster {
    let Identity { cluster, member, incarnation, .. } = *started.replica.raft().identity();
    let identity = peer::Identity { cluster, member, incarnation };
    if stage == Stage::Following {
        return Roster::new(identity, texts(&config.advertise_peer_urls));
    }
    let flags = flags(config, member, &started.logged_members);
    let process_id = started.replica.config().boot_id.0;
    Roster::placed(identity, process_id, flags, data_dir.place_marks(), &started.logged_members)
}

/// Assigns the entries of `--initial-cluster` to the `members` by name, because the IDs in it follow from the URLs.
fn flags(config: &MemberConfig, own: NodeId, members: &Members) -> Flags {
    let advertised = texts(&config.advertise_peer_urls);
    let (own_entries, entries): (Vec<_>, Vec<_>) = config.initial_cluster.iter().partition(|it| it.name == config.name);
    // Without the flag, the list only repeats the advertised URLs, which may be another spelling of the recorded ones.
    let has_others = members.iter().any(|record| record.id != own);
    let has_default_url = advertised == [DEFAULT_URL] || config.default_host.is_some();
    let is_default = entries.is_empty() && (has_others || has_default_url);
    let own_entry = own_entries.first().filter(|_| config.member.is_some() && !is_default);
    // Names often follow the addresses. If this member has a new name, any unknown name may belong to any unlisted member.
    let is_renamed = members.get(own).is_some_and(|record| record.name != config.name);
    let is_unknown = |entry: &&&InitialMember| is_renamed && members.iter().all(|record| record.name != entry.name);
    let unassigned = Vec::from_iter(entries.iter().filter(is_unknown).flat_map(|entry| texts(&entry.peer_urls)));
    let mut listed = BTreeMap::new();
    for record in members.iter().filter(|record| record.id != own) {
        let entry = entries.iter().find(|entry| entry.name == record.name && !entry.name.is_empty());
        listed.insert(record.id, entry.map_or_else(|| unassigned.clone(), |entry| texts(&entry.peer_urls)));
    }
    Flags { advertised, confirmed: own_entry.map(|entry| texts(&entry.peer_urls)), listed }
}

/// Publishes the member's new peer URLs, and stores its marks whenever they change.
pub(super) async fn follow(server: Arc<Server>, directory: Arc<Directory>, files: PlaceFiles) {
    let (mut changes, resources) = (directory.place_changes(), &server.resources);
    loop {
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
        let files = files.clone();
        let write = move || files.write(&progress.marks);
        if let Err(error) = resources.workers.run(&resources.own_client, Cost::Short, write).await {
            warn!(%error, "cannot save this member's peer URLs in its data directory");
        }
        let _ = changes.changed().await; // The sender lives as long as `directory`.
    }
}
