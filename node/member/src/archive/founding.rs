//! Keeps members that have lost their disks from founding their cluster again, empty, while its data is in the archive.
//!
//! Each leader stores a *claim* for the cluster's ID, and another one if its flags would found a cluster with a
//! different ID. An empty member founds a cluster that serves clients only if every timeline has claims and none names
//! its cluster, apart from timelines whose head is in cold storage. Otherwise it asks the other initial members, or
//! listens for them if it is the only one. If the cluster runs, the member starts as recovering, so it cannot bootstrap
//! later either. If not, it founds a cluster that awaits a restore. If it cannot read the archive either, it does not
//! start, unless it has `--await-restore`.

use quorate_core::ClusterId;

use super::claims::{claim_name, claims_directory};
use super::lane::{Action, Reply, is_in_cold_storage};
use super::object::{HEADS, Head, Id};

/// How a member without data starts, if its flags describe a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FirstStart {
    /// The archive has no history of the cluster, so the member may bootstrap it.
    Bootstrap,
    /// The cluster is running. The member starts as recovering, so that it cannot bootstrap even if the others then fail.
    Rejoin,
    /// The cluster seems to be lost. The member may bootstrap it, but must then serve no data until it is restored.
    AwaitRestore(Obstacle),
    /// The member must not start yet.
    Blocked(Obstacle),
}

/// Why a member may not found an empty cluster that serves clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// This timeline is the cluster's history.
    History(Id),
    /// This timeline may be the cluster's history. Releases up to 0.4.0 do not record a timeline's cluster.
    Unclaimed(Id),
    /// The archive cannot be read, for this reason.
    Unreadable(String),
}

/// Decides how a member of `cluster` starts without data. `storage` carries out one request. `is_running` looks for other
/// members that have the cluster's data, and is called only if the archive does not show that the cluster is new.
pub async fn first_start(
    cluster: ClusterId,
    storage: impl AsyncFnMut(Action) -> Reply,
    is_running: impl AsyncFnOnce() -> bool,
) -> FirstStart {
    let obstacle = match find_history(cluster, storage).await {
        Ok(None) => return FirstStart::Bootstrap,
        Ok(Some(history)) => history,
        Err(reason) => Obstacle::Unreadable(reason),
    };
    match obstacle {
        _ if is_running().await => FirstStart::Rejoin,
        Obstacle::History(_) | Obstacle::Unclaimed(_) => FirstStart::AwaitRestore(obstacle),
        Obstacle::Unreadable(_) => FirstStart::Blocked(obstacle),
    }
}

async fn find_history(
    cluster: ClusterId,
    mut storage: impl AsyncFnMut(Action) -> Reply,
) -> Result<Option<Obstacle>, String> {
    let (heads, mut unclaimed) = (names(storage(Action::List(HEADS.to_owned())).await)?, None);
    for timeline in heads.iter().filter_map(|name| Head::timeline_of(name)) {
        let claims = names(storage(Action::List(claims_directory(timeline))).await)?;
        let is_own = claims.contains(&claim_name(timeline, cluster));
        // No cluster can continue or restore a timeline in cold storage, so its operator has retired it.
        if (!is_own && !claims.is_empty()) || is_in_cold_storage(&storage(Action::Get(Head::name(timeline))).await) {
            continue;
        }
        if is_own {
            return Ok(Some(Obstacle::History(timeline)));
        }
        unclaimed = Some(Obstacle::Unclaimed(timeline));
    }
    Ok(unclaimed)
}

fn names(reply: Reply) -> Result<Vec<String>, String> {
    match reply {
        Reply::Names(names) => Ok(names),
        Reply::Failed(failure) => Err(failure.reason),
        Reply::Done | Reply::Object(_) => unreachable!("a listing returns names"),
    }
}
