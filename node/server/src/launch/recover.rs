//! Recovers a member at startup from its flags, its data directory and, if necessary, the other members. The decisions
//! are made in [`quorate_member::boot`] and [`quorate_member::peer::flags`].

use std::io;
use std::time::Duration;

use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::format::wal::Damage;
use quorate_core::request::Member as MemberInfo;
use quorate_core::{BootId, Incarnation, Instant, LogIndex, NodeId, raft, replica, watch};
use quorate_member::boot::{
    self, BootError, BootOptions, BootResult, BumpOptions, Conflict, StartEvent, StartOptions, Started,
};
use quorate_member::lifecycle::admission_timeout;
use quorate_member::peer::applicant::Joined;
use quorate_member::peer::flags::{Others, Source, has_quorum_without, texts};
use quorate_member::sizing::Sizes;
use quorate_member::{applier, wal};
use quorate_storage::datadir::DataDir;
use quorate_storage::file_disk::FileDisk;
use quorate_storage::fjall::FjallBackends;
use quorate_storage::offline::salvage_members;
use quorate_storage::restore::revision_clock;
use quorate_storage::room::Room;
use quorate_system::memory::Memory;
use quorate_tls::Connector;
use tracing::{info, warn};

use super::LaunchError;
use crate::config::{MemberConfig, sizes};
use crate::peer::join;

/// How long a member waits for a quorum of the others, which may also be starting.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(4);
/// The additional wait for a quorum if the log is damaged, because an operator cannot put the log back.
const DAMAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a forced start waits for answers from the other members, which should all be stopped.
const FORCE_CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// Starts the member from its data directory. If that fails and the member may only be rebuilt with confirmation from
/// the other members, asks them and tries again.
///
/// `helpers` is the configuration that lists the members to ask if the local data is not usable.
pub(super) async fn recover(
    config: &MemberConfig,
    helpers: &MemberConfig,
    data_dir: &DataDir,
    connector: &Connector,
    is_excluded: bool,
) -> Result<(Started<FileDisk, FjallBackends>, Others), LaunchError> {
    let refusal = |error: BootError| match error.may_be_restored() || error.conflict().is_some() {
        true => data_dir.refusal(&error).into(),
        false => LaunchError::Boot(error),
    };
    if config.forces_new_cluster && !data_dir.was_forced_here() {
        check_quorum_is_lost(config, data_dir, connector).await?;
    }
    let (boot, others) = configured(config, data_dir, connector).await?;
    let sizes = sizes(config.sizing(data_dir.log_options()), Memory::of_process());
    let mut options = options(config, data_dir, &sizes, boot, is_excluded)?;
    if is_excluded {
        data_dir.confirm_expendable()?;
    }
    if config.has_found_history {
        data_dir.mark_awaits_restore()?;
    }
    let start = |options| boot::start(&mut &*data_dir, options, &mut log);
    let reason = match start(options.clone()) {
        Err(BootError::AskOthers(reason)) => *reason,
        result => return Ok((result.map_err(refusal)?, others)),
    };
    if config.forces_new_cluster {
        return Err(refusal(reason));
    }
    let error = reason.conflict().map_or_else(|| reason.to_string(), Conflict::to_string);
    warn!(error, "cannot determine from the local log whether this member can be rebuilt; asking the other members");
    let mut answer = ask_quorum(helpers, data_dir, connector, QUORUM_TIMEOUT).await;
    if answer.is_err() && matches!(reason, BootError::Damage(_)) {
        // This reads all the data, so the members in the flags are asked first.
        let initial_cluster = helpers.start_flags().with_recorded(salvage_members(data_dir));
        let helpers = MemberConfig { initial_cluster, ..helpers.clone() };
        let may_have_quorum = match ask_active_configs(&helpers, data_dir, connector).await {
            Ok(Joined { member, active_configs, .. }) => {
                BootOptions { active_configs, ..options.boot.clone() }.is_restorable(member) != Some(false)
            }
            Err(_) => helpers.initial_cluster.len() > 2,
        };
        let timeout = if may_have_quorum { DAMAGE_TIMEOUT } else { Duration::ZERO };
        answer = ask_quorum(&helpers, data_dir, connector, timeout).await;
    }
    let others = match answer {
        Ok((boot, others)) => {
            options.boot = boot;
            others
        }
        Err(error) => {
            warn!(error = error.to_string(), "the other members did not confirm that this member can be rebuilt");
            return Err(refusal(reason));
        }
    };
    Ok((start(options).map_err(refusal)?, others))
}

/// Refuses `--force-new-cluster` while the other members run without this one. That also catches a flag left over from a
/// recovery under an earlier release, which has not marked it as spent.
async fn check_quorum_is_lost(
    config: &MemberConfig,
    data_dir: &DataDir,
    connector: &Connector,
) -> Result<(), LaunchError> {
    let members = salvage_members(data_dir);
    let Some(own) = config.start_flags().forced_member(&members) else { return Ok(()) };
    let answers = join::ask_others(own, &members, connector, FORCE_CHECK_TIMEOUT).await;
    if has_quorum_without(own, &answers) { Err(LaunchError::QuorumNotLost) } else { Ok(()) }
}

fn log(event: StartEvent) {
    match event {
        StartEvent::LogOpened(BootResult::Created) => {
            info!(readable = "starting as a new member, without data", "Initialize and start etcd server");
        }
        StartEvent::LogOpened(BootResult::Opened) => {
            info!(readable = "starting from the existing data", "server has already been initialized");
        }
        StartEvent::LogOpened(BootResult::DiscardFinished { aside }) => {
            warn!(aside, "an earlier start began to move the write-ahead log aside; recovering from the other members");
        }
        StartEvent::LogOpened(BootResult::Discarded { damage: Damage::Excluded, aside }) => {
            warn!(aside, "the cluster continues without this incarnation; starting over as a recovering member");
        }
        StartEvent::LogOpened(BootResult::Discarded { damage: damage @ Damage::Missing { .. }, aside }) => {
            let error = damage.to_string();
            warn!(
                error,
                aside,
                "entries or their applied state are lost, and the write-ahead log was moved aside; recovering from the \
                 other members"
            );
        }
        StartEvent::LogOpened(BootResult::Discarded { damage, aside }) => {
            let error = damage.to_string();
            warn!(
                error,
                aside, "the write-ahead log is damaged and was moved aside; recovering from the other members"
            );
        }
        StartEvent::StatePutAside(error) => warn!(error, "the applied state cannot be used and was moved aside"),
        StartEvent::StateOpened { revision, applied } => {
            let readable = format!("loaded the store at revision {}", revision.0);
            info!(readable, current_rev = revision.0, applied_index = applied.0, "kvstore restored");
        }
        StartEvent::Forced(others) => {
            let removed = others.iter().map(|id| format!("{:x}", id.0)).collect::<Vec<_>>().join(", ");
            warn!(removed, "forcing a new cluster with this member as its only member");
        }
        StartEvent::Bumping(_) => {
            warn!(
                "raising the revision and compacting the history, because clients may have seen writes that are lost"
            );
        }
        StartEvent::StateLost(missing) => {
            warn!(
                error = missing.to_string(),
                "the applied state is lost; keeping the write-ahead log, which is intact"
            );
        }
    }
}

/// Determines the member's identity from the flags. A member that joins without a log asks the running cluster instead.
async fn configured(
    config: &MemberConfig,
    data_dir: &DataDir,
    connector: &Connector,
) -> Result<(BootOptions, Others), LaunchError> {
    let (running, incarnation) = (config.running.clone(), Incarnation(random()?));
    match config.start_flags().source(&mut &*data_dir, running, config.rejoins, incarnation)? {
        Source::Peers => match ask_identity(config, connector).await {
            Ok(joined) => join_without_log(config, joined, connector).await,
            Err(error) if data_dir.inventory()?.generations.is_empty() => Err(error),
            Err(error) => {
                warn!(error = error.to_string(), "the other members did not confirm that this member can be rebuilt");
                Err(data_dir.refusal(&Conflict::LogMissing.into()).into())
            }
        },
        Source::Running(joined) => join_without_log(config, joined, connector).await,
        Source::Flags(boot, others) => Ok((boot, others)),
    }
}

/// Returns the options with which a member without a log joins. If the cluster's store needs a larger disk, the member only
/// warns, so that it catches up once it has room.
async fn join_without_log(
    config: &MemberConfig,
    joined: Joined,
    connector: &Connector,
) -> Result<(BootOptions, Others), LaunchError> {
    let store_bytes = join::store_bytes(&joined, connector).await.unwrap_or(0);
    if let Some(shortage) = Room::at(&config.data_dir, config.wal_dir.as_deref()).shortage(store_bytes) {
        warn!(error = shortage.to_string(), "the disk is too small for the cluster that this member joins");
    }
    Ok((joined.boot_options(Incarnation(random()?)), joined.others))
}

/// Asks the running cluster which of its members this one is.
async fn ask_identity(config: &MemberConfig, connector: &Connector) -> Result<Joined, LaunchError> {
    join::join(config.start_flags(), connector).await.map_err(LaunchError::Join)
}

/// Asks the running cluster for its active configurations, for a member whose log or applied state cannot be used. The
/// member's identity comes from the log if any part of it is readable.
async fn ask_active_configs(
    config: &MemberConfig,
    data_dir: &DataDir,
    connector: &Connector,
) -> Result<Joined, LaunchError> {
    let own = match wal::salvage(&mut data_dir.wal()?)? {
        Some(salvaged) => (salvaged.identity.cluster, salvaged.identity.member),
        None => match (ask_identity(config, connector).await, config.start_flags().founding_identity()) {
            (Err(_), Some(identity)) => identity,
            (answer, _) => return answer,
        },
    };
    join::active_configs(config.start_flags(), own, connector).await.map_err(LaunchError::Join)
}

/// Asks for the active configurations until a quorum of the other members answers, for a member that would have to give
/// up its data. The cause may affect several machines, such as disks that were not mounted after a power cut. If a
/// majority started over, the cluster would stay unavailable even after the logs are back.
async fn ask_quorum(
    config: &MemberConfig,
    data_dir: &DataDir,
    connector: &Connector,
    timeout: Duration,
) -> Result<(BootOptions, Others), LaunchError> {
    const PAUSE_MAX: Duration = Duration::from_secs(2);
    let mut pause = Duration::from_millis(250);
    let deadline = std::time::Instant::now() + timeout;
    let has_others = config.start_flags().other_urls().next().is_some();
    loop {
        let error = match ask_active_configs(config, data_dir, connector).await {
            Ok(joined) => {
                let sound = join::sound_members(&joined, connector).await;
                if let Some(boot) = joined.confirmed_options(Incarnation(random()?), &sound) {
                    return Ok((boot, joined.others));
                }
                LaunchError::Join("the running members with intact logs do not form a quorum".to_owned())
            }
            Err(error) => error,
        };
        if !has_others || std::time::Instant::now() >= deadline {
            return Err(error);
        }
        tokio::time::sleep(pause.min(deadline.saturating_duration_since(std::time::Instant::now()))).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

fn random() -> io::Result<u64> {
    // Keep the error's type, so that the failure is not attributed to the data directory.
    getrandom::u64().map_err(io::Error::other)
}

fn options(
    config: &MemberConfig,
    data_dir: &DataDir,
    sizes: &Sizes,
    boot: BootOptions,
    is_excluded: bool,
) -> io::Result<StartOptions> {
    Ok(StartOptions {
        applier: applier_config(config, sizes, boot.member, random()?),
        replica: replica_config(config, data_dir, sizes, random()?, random()?),
        boot,
        is_excluded,
        begins_with_majority: config.begins_with_majority,
        forces_new_cluster: config.forces_new_cluster,
        // A forced member may be a copy, so it gets a timeline of its own. A leftover flag must not cause another one.
        leaves_timeline: config.archive.is_some() && !data_dir.was_forced_here(),
        bump: BumpOptions {
            clock: revision_clock(),
            forced_amount: config.forced_bump,
            is_copy: data_dir.is_copy(),
            provisional: data_dir.provisional_revision(),
        },
        wal: data_dir.log_options(),
        log_memory_bytes: sizes.log_memory_bytes,
        now: Instant::default(),
    })
}

fn applier_config(config: &MemberConfig, sizes: &Sizes, member: NodeId, seed: u64) -> applier::Config {
    applier::Config {
        member,
        watch: watch::Config {
            progress_interval: config.progress_interval,
            stream_bytes_max: 64 * crate::runtime::TAKEN_BYTES_MIN,
            ring_bytes_max: sizes.ring_bytes,
            history_bytes_max: 1 << 20,
            seed,
        },
        flush_entries: config.snapshot_count,
        session_ttl: config.auth_token_ttl,
        sessions_since: LogIndex(0),
        slices: applier::Slices::default(),
        feature_level_max: FEATURE_LEVEL,
    }
}

fn replica_config(
    config: &MemberConfig,
    data_dir: &DataDir,
    sizes: &Sizes,
    seed: u64,
    boot_id: u64,
) -> replica::Config {
    let raft = raft::Config {
        heartbeat: config.heartbeat,
        election_timeout: config.election_timeout,
        inflight_messages_max: 256,
        // Heartbeats wait behind this many bytes. More would not be faster, because it is a stream's HTTP/2 window.
        inflight_bytes_max: 4 << 20,
        catchup_entries: config.catchup_entries,
        catchup_bytes: sizes.catchup_bytes,
        ..raft::Config::new(seed)
    };
    replica::Config {
        request_timeout: admission_timeout(config.election_timeout),
        auto_compaction: config.auto_compaction,
        quota_bytes: config.quota_bytes,
        publish: Some(MemberInfo {
            id: config.start_flags().presumed_id(),
            name: config.name.clone(),
            peer_urls: texts(&config.advertise_peer_urls),
            client_urls: texts(&config.advertise_client_urls),
            is_learner: false,
        }),
        initial_members: config.start_flags().founders(),
        leader_priority: config.leader_priority,
        snapshot_window_bytes: sizes.snapshot_window_bytes,
        elects_early: true,
        awaits_restore: config.awaits_restore || config.has_found_history || data_dir.awaits_restore(),
        ..replica::Config::new(raft, BootId(boot_id))
    }
}
