//! Keeps a member without data from serving an empty cluster, unless its archive shows that the cluster is new.
//! [`first_start`] makes the decision.

use std::time::{Duration, Instant};

use quorate_member::archive::{FirstStart, Obstacle, first_start};
use quorate_system::service_manager;
use quorate_tls::Connector;
use tracing::warn;

use super::{LaunchError, ports};
use crate::archive::{Prepared, unit_advice};
use crate::config::{ClusterState, MemberConfig};
use crate::peer::join;

const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// How long a single initial member listens for members that have joined it since. They dial it several times in this time.
const LISTEN_TIME: Duration = Duration::from_secs(2);
/// How long a single initial member retries an archive that it cannot read.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns once the member may start. Like any new member, one with other initial members waits for them without a limit.
///
/// # Errors
/// The member is the only initial one, and cannot read the archive.
pub(super) async fn check(
    config: &MemberConfig,
    archive: &Prepared,
    connector: &Connector,
) -> Result<FirstStart, LaunchError> {
    let (ClusterState::New, Some(member), false) = (config.state, config.member, config.is_initialized()) else {
        return Ok(FirstStart::Bootstrap);
    };
    let (is_alone, own) = (config.initial_cluster.len() == 1, (config.cluster, member));
    let is_running = async || match is_alone {
        true => ports::is_dialed(config, LISTEN_TIME).await,
        false => Ok(join::active_configs(config.start_flags(), own, connector).await.is_ok()),
    };
    let (deadline, mut pause) = (Instant::now() + READ_TIMEOUT, PAUSE_MIN);
    loop {
        let mut asked = Ok(false);
        let ask = async || {
            asked = is_running().await;
            matches!(asked, Ok(true))
        };
        let mut advice = None;
        let read = async |action| {
            let reply = archive.read(action).await;
            advice = unit_advice(&reply);
            reply
        };
        let start = first_start(config.cluster, read, ask).await;
        asked?;
        let (FirstStart::AwaitRestore(obstacle) | FirstStart::Blocked(obstacle)) = &start else { return Ok(start) };
        if config.awaits_restore {
            return Ok(FirstStart::AwaitRestore(obstacle.clone()));
        }
        let error = explain(obstacle, config, archive);
        if let FirstStart::AwaitRestore(_) = start {
            warn!(error, "awaiting a restore instead of starting an empty cluster");
            return Ok(start);
        }
        if is_alone && Instant::now() >= deadline {
            return Err(LaunchError::Archived(error));
        }
        warn!(error, advice = advice.as_deref(), "waiting instead of starting an empty cluster");
        service_manager::set_status(&format!("waiting: {error}"));
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

fn explain(obstacle: &Obstacle, config: &MemberConfig, archive: &Prepared) -> String {
    let (data_dir, url) = (config.data_dir.display(), archive.location());
    let (finding, other) = match obstacle {
        Obstacle::History(id) => {
            (format!("has this cluster's history in timeline {id}"), "--initial-cluster-token or --archive")
        }
        Obstacle::Unclaimed(id) => (format!("has timeline {id}, which may be this cluster's history"), "--archive"),
        Obstacle::Unreadable(reason) => {
            return format!(
                "{data_dir} holds no member, and the archive {url} may have this cluster's history, but cannot be read: \
                 {reason}. Repair the access to it, or add --await-restore if the cluster is lost. To start an empty cluster on purpose, omit --archive for the first start"
            );
        }
    };
    format!(
        "{data_dir} holds no member, but the archive {url} {finding}. Check --data-dir and its mount, and start the other \
         members. If they have data and this member does not join them, delete its data directory and restart it. If \
         every member is lost, run `quoratectl restore` with the archive. To start an empty cluster on purpose, \
         delete the new data directories, and use another {other}"
    )
}
