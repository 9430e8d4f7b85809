//! Finds the cluster of a member, locks its data directory, and recovers its state.

use std::borrow::Cow;
use std::time::Instant;

use quorate_core::raft::Raft;
use quorate_etcd::initial_cluster::InitialCluster;
use quorate_member::boot::{BootError, Started};
use quorate_member::peer::flags::Others;
use quorate_member::url::Url;
use quorate_member::wal;
use quorate_storage::datadir::DataDir;
use quorate_storage::file_disk::FileDisk;
use quorate_storage::fjall::FjallBackends;
use quorate_storage::{conversion, histories, offline};
use quorate_tls::Connector;
use tracing::warn;

use super::recover::recover;
use super::{LaunchError, from_etcd};
use crate::config::{ClusterState, MemberConfig};

/// The log, the applied state and the replica of a member whose threads have not started yet.
pub(super) type Recovered = Started<FileDisk, FjallBackends>;

/// The result of [`member`].
pub(super) struct Opened {
    pub(super) data_dir: DataDir,
    pub(super) started: Recovered,
    /// The configuration that replaces the flags, if the data directory comes from a restore.
    pub(super) restored: Option<MemberConfig>,
    /// The peers that the applied state may not list yet.
    pub(super) others: Others,
    /// The peer URLs of the members to ask if the applied state is lost.
    pub(super) helper_urls: Vec<Url>,
    /// The instant that is 0 on the member's clock.
    pub(super) epoch: Instant,
}

/// Returns `config` with the cluster that discovery finds, if the flags ask for discovery.
pub(super) async fn discover(config: &MemberConfig, is_excluded: bool) -> Result<Cow<'_, MemberConfig>, LaunchError> {
    Ok(match &config.discovery {
        Some(discovery) if is_excluded || !config.is_initialized() => {
            let cluster = discovery.initial_cluster(config).await;
            Cow::Owned(with_cluster(config, cluster.map_err(|error| LaunchError::Join(error.to_string()))?))
        }
        // An initialized member already knows its cluster, so it skips discovery.
        Some(_) => Cow::Owned(MemberConfig { state: ClusterState::Existing, member: None, ..config.clone() }),
        None => Cow::Borrowed(config),
    })
}

/// Converts etcd's data if there is any, and opens the member in the data directory.
pub(super) async fn member(
    configured: &MemberConfig,
    connector: &Connector,
    is_excluded: bool,
) -> Result<Opened, LaunchError> {
    open(configured, connector, is_excluded).await.map_err(|error| match error {
        LaunchError::DataDir(error) => histories::explain(error, &configured.data_dir).into(),
        LaunchError::Takeover(error) => histories::explain_conversion(error).into(),
        error => error,
    })
}

/// Returns whether the log of `raft` lists no other member.
pub(super) fn is_alone(raft: &Raft) -> bool {
    raft.status().config.members().map(|(id, _)| id).eq([raft.identity().member])
}

async fn open(configured: &MemberConfig, connector: &Connector, is_excluded: bool) -> Result<Opened, LaunchError> {
    convert(configured).await?;
    let joining = from_etcd::find_record(configured, connector).await?;
    let data_dir = lock(configured).await?;
    if let Err(error) = offline::finish_rollback(&data_dir) {
        // The start decides whether the files are usable as they are.
        warn!(error = error.to_string(), "cannot continue from the older copy");
    }
    let etcd_peers = match joining {
        Some(joining) if joining.create_log(&data_dir)? => joining.joined.others,
        _ => Vec::new(),
    };
    let restored = restored_config(configured, &data_dir)?;
    let config = restored.as_ref().unwrap_or(configured);
    // A member that needs help prefers the members in its flags, because the cluster may have changed since the restore.
    let has_others = configured.start_flags().other_urls().next().is_some();
    let helpers = if has_others { configured } else { config };
    let epoch = Instant::now();
    let (started, mut others) = match recover(config, helpers, &data_dir, connector, is_excluded).await {
        Err(LaunchError::Boot(BootError::Removed)) => {
            data_dir.mark_removed()?;
            return Err(LaunchError::Removed);
        }
        recovered => recovered?,
    };
    data_dir.mark_alone(is_alone(started.replica.raft()));
    others.retain(|(id, _)| config.start_flags().dials(*id, &started.result, started.replica.raft()));
    others.extend(etcd_peers);
    let helper_urls = helpers.start_flags().other_urls().cloned().collect();
    Ok(Opened { data_dir, started, restored, others, helper_urls, epoch })
}

async fn convert(config: &MemberConfig) -> Result<(), LaunchError> {
    let ttl_min = quorate_core::replica::ttl_min(config.election_timeout);
    let flags = conversion::Flags { bcrypt_cost: config.bcrypt_cost, learners_max: config.learners_max, ttl_min };
    conversion::convert(&config.data_dir, config.wal_dir.as_deref(), flags).await?;
    Ok(())
}

/// Locks the data directory and the directory of the log. Fails if the member was removed from its cluster.
async fn lock(config: &MemberConfig) -> Result<DataDir, LaunchError> {
    let mut data_dir = DataDir::open_when_free(&config.data_dir).await?;
    if let Some(wal_dir) = &config.wal_dir {
        data_dir.keep_log_in(wal_dir)?;
    } else {
        data_dir.check_log_is_not_shared()?;
    }
    data_dir.sync_log(!config.is_unsafe_without_fsync);
    if data_dir.is_removed() { Err(LaunchError::Removed) } else { Ok(data_dir) }
}

/// Returns `config` with the cluster that a restore has recorded in the data directory, if there is one.
fn restored_config(config: &MemberConfig, data_dir: &DataDir) -> Result<Option<MemberConfig>, LaunchError> {
    Ok(match data_dir.restored_cluster()? {
        // A member that has lost its log must not found the restored cluster again.
        Some(restored) if wal::exists(&mut data_dir.wal()?)? => {
            Some(MemberConfig { state: ClusterState::New, ..with_cluster(config, restored) })
        }
        _ => None,
    })
}

/// Returns `config` with a discovered or restored cluster instead of the one in the flags.
fn with_cluster(config: &MemberConfig, InitialCluster { members, member, cluster }: InitialCluster) -> MemberConfig {
    MemberConfig { initial_cluster: members, member: Some(member), cluster, ..config.clone() }
}
