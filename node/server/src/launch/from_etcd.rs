//! The steps of a start that concern a running etcd cluster: checking it before a conversion, joining it without data,
//! and creating the adapter that follows it.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_core::entry::{Identity, Recovered, RecoveryState};
use quorate_core::replica::Replica;
use quorate_core::request::Member;
use quorate_core::store::Members;
use quorate_core::store::StateHash;
use quorate_etcd::adapter::{self, Adapter};
use quorate_etcd::etcd_dir::{Unsupported, incarnation};
use quorate_etcd::peer::{ConversionWait, Decision, Majority, Obstacle, Survey};
use quorate_member::boot::{BootError, create_log_of};
use quorate_member::peer::applicant::Joined;
use quorate_member::url::Url;
use quorate_member::wal::{self, WalError};
use quorate_storage::conversion::{self, ConversionError};
use quorate_storage::datadir::DataDir;
use quorate_system::service_manager::{self, State};
use quorate_tls::Connector;
use tracing::{info, warn};

use super::LaunchError;
use crate::config::{ClusterState, MemberConfig};
use crate::migration::Stage;
use crate::peer::etcd::survey::{Surveyor, Witness, has_url, survey_without_leader};
use crate::peer::join;

/// The timeout of a request before a conversion. It is short, because a machine that is down delays the conversion by it.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of a request before a join. The first answer from a Quorate cluster ends the wait.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns once etcd's data directory may be converted. It may not while etcd runs this member on another copy of the
/// directory, or while a cluster that Quorate cannot follow safely has a running majority.
///
/// # Errors
/// With `--forbid-unplanned-switch`, fails on any obstacle instead of waiting.
pub(super) async fn await_conversion(config: &MemberConfig, connector: &Connector) -> Result<(), ConversionError> {
    // A forced cluster has no other members, so it never contacts the one that the directory came from.
    if !quorate_storage::datadir::is_etcd(&config.data_dir) || config.forces_new_cluster {
        return Ok(());
    }
    let (own, others): (Vec<_>, Vec<_>) =
        conversion::peer_urls(&config.data_dir).into_iter().partition(|member| is_own(config, member));
    let surveyor = Surveyor::new(connector, CONVERSION_TIMEOUT);

    // The leader would count the copy's acknowledgements for the original. The conversion itself waits for an etcd that
    // uses this very directory.
    let (own_urls, mut reminder) = (own.iter().flat_map(peer_urls).collect(), Reminder::default());
    while !conversion::is_in_use(&config.data_dir)
        && let Some(original) = surveyor.witnesses(&own_urls).await.into_iter().find(Witness::is_etcd)
    {
        if reminder.pause().await {
            service_manager::set_status("waiting for etcd to stop running this member");
            warn!(
                url = original.url.to_string(),
                "etcd still runs this member, so the data directory is unchanged; waiting for it to stop. To try \
                 Quorate on a copy of its directory, use --force-new-cluster"
            );
        }
    }

    let (mut urls, mut reminder) = (other_urls(config), Reminder::default());
    urls.extend(others.iter().flat_map(peer_urls));
    urls.retain(|url| !config.advertise_peer_urls.contains(url));
    // This reads etcd's log, so it is checked only once, and only if the cluster still runs.
    let has_v2_data = LazyCell::new(|| conversion::has_v2_data(&config.data_dir, config.wal_dir.as_deref()));
    let (mut wait, began) = (ConversionWait::default(), Instant::now());
    loop {
        let (mut obstacles, majority) = conversion_obstacles(config, &surveyor, &mut urls).await;
        obstacles.extend((majority != Majority::Lost && *has_v2_data).then_some(Obstacle::V2Data));
        let obstacles = match wait.decide(obstacles, majority, began.elapsed()) {
            Decision::Begin(ignored) if ignored.is_empty() => return Ok(()),
            Decision::Begin(ignored) => {
                let reason = describe(&ignored);
                warn!(reason, "a move without an outage is not supported; continuing, because etcd has no majority");
                return Ok(());
            }
            Decision::Confirm => {
                reminder.pause().await;
                continue;
            }
            Decision::Wait(obstacles) => describe(&obstacles),
        };
        if config.migration.forbids_unplanned_switch {
            return Err(ConversionError { path: config.data_dir.clone(), reason: Unsupported(obstacles).into() });
        }
        if reminder.pause().await {
            service_manager::set_status(&format!("cannot join the running etcd cluster: {obstacles}"));
            warn!(
                reason = obstacles,
                "cannot join the running etcd cluster, so the data directory is unchanged. Start etcd on it again, or \
                 stop the other etcd members to move with an outage; this member waits until the cluster has no majority or no etcd"
            );
        }
    }
}

/// Paces a wait before the conversion. It holds the time of the last log line.
#[derive(Default)]
struct Reminder(Option<Instant>);

impl Reminder {
    /// Sleeps until the next check. Returns whether the reason for the wait should be logged again.
    async fn pause(&mut self) -> bool {
        const PAUSE: Duration = Duration::from_millis(250);
        const LINE_INTERVAL: Duration = Duration::from_secs(10);
        tokio::time::sleep(PAUSE).await;
        let is_due = self.0.is_none_or(|at| at.elapsed() >= LINE_INTERVAL);
        if is_due {
            self.0 = Some(Instant::now());
            let _ = service_manager::notify(State::Starting); // At worst the next start waits again.
        }
        is_due
    }
}

/// Returns whether `member` is the record of the member that `config` describes.
fn is_own(config: &MemberConfig, member: &Member) -> bool {
    member.name == config.name || config.advertise_peer_urls.iter().any(|url| has_url(member, url))
}

/// Returns the obstacles in this member's cluster and its majority. Adds the members that it finds to `urls`.
///
/// If unplanned switches are forbidden, any etcd counts as a majority, so that no obstacle is ignored.
async fn conversion_obstacles(
    config: &MemberConfig,
    surveyor: &Surveyor,
    urls: &mut BTreeSet<Url>,
) -> (Vec<Obstacle>, Majority) {
    let is_own = |member: &Member| is_own(config, member);
    loop {
        let mut witnesses = surveyor.witnesses(urls).await;
        witnesses.retain(|witness| witness.members.iter().any(is_own));
        let Some(Witness { members, .. }) = witnesses.iter().find(|witness| witness.is_etcd()) else {
            return (Vec::new(), Majority::Lost);
        };
        let others = members.iter().filter(|member| !is_own(member));
        let known = urls.len();
        urls.extend(others.clone().flat_map(peer_urls));
        if urls.len() > known {
            continue;
        }
        let other_voters = others.filter(|member| !member.is_learner);
        let running = other_voters.filter_map(|voter| witnesses.iter().find(|witness| has_url(voter, &witness.url)));
        let (etcds, followers): (Vec<_>, Vec<_>) = running.partition(|witness| witness.is_etcd());
        let mut survey = survey_without_leader(&witnesses, members);
        let majority = match config.migration.forbids_unplanned_switch {
            true => Majority::OfEtcd,
            false => Majority::of(etcds.len(), followers.len(), survey.voters),
        };
        survey.is_downgrading = majority != Majority::Lost && surveyor.is_downgrading(&witnesses).await;
        let is_learner = members.iter().any(|member| is_own(member) && member.is_learner);
        return (obstacles(&survey, is_learner), majority);
    }
}

/// A member without data that has found its record in an etcd cluster.
pub(super) struct Joining {
    pub(super) joined: Joined,
    members: Members,
}

/// Looks for this member's record if it joins without data, and the cluster has not switched to Quorate. Returns `None`
/// if the member has to start in another way.
///
/// # Errors
/// The cluster has no record of this member, Quorate cannot follow the cluster, or the member has run before.
pub(super) async fn find_record(config: &MemberConfig, connector: &Connector) -> Result<Option<Joining>, LaunchError> {
    if config.state != ClusterState::Existing || config.is_initialized() {
        return Ok(None);
    }
    let surveyor = Surveyor::new(connector, JOIN_TIMEOUT);
    let witnesses = surveyor.witnesses(&other_urls(config)).await;
    let has_etcd = witnesses.iter().any(Witness::is_etcd);
    let (mut found, mut refusal) = (None, None);
    // A witness may lag. It then lacks the record, or still has the one of a removed member with the same URLs.
    for witness in &witnesses {
        match join::match_records(witness.cluster, &witness.members, config.start_flags()).await {
            Ok(joined) => {
                let mut records = witnesses.iter().flat_map(|witness| &witness.members);
                if !records.any(|record| record.id == joined.member && !record.name.is_empty()) {
                    found = Some((joined, &witness.members));
                    break;
                }
                refusal = Some(LaunchError::JoinRefused(format!(
                    "member {:x} has run before, and would have forgotten its votes and its log. Remove \
                     it with `etcdctl member remove`, and add it again",
                    joined.member.0
                )));
            }
            Err(mismatch) => refusal = refusal.or(Some(LaunchError::Join(mismatch.to_string()))),
        }
    }
    let Some((joined, members)) = found else {
        // Without an etcd, the Quorate members are about to switch, and can then rebuild this member.
        return refusal.filter(|_| has_etcd).map_or(Ok(None), Err);
    };
    let mut obstacles = obstacles(&surveyor.survey(&witnesses, members).await, !joined.voters.contains(&joined.member));
    obstacles.retain(|obstacle| !matches!(obstacle, Obstacle::TooFewVoters(_))); // No voter is stopped for a join.
    if !obstacles.is_empty() {
        return Err(LaunchError::JoinRefused(describe(&obstacles)));
    }
    Ok(Some(Joining { joined, members: Members::new(members.clone(), []) }))
}

impl Joining {
    /// Creates the empty log with which the member follows etcd. Returns false and does nothing if the directory has the
    /// data of an earlier member, which the ordinary start must decide on.
    pub(super) fn create_log(&self, data_dir: &DataDir) -> Result<bool, LaunchError> {
        if wal::exists(&mut data_dir.wal()?)? || !data_dir.inventory()?.generations.is_empty() {
            return Ok(false);
        }
        let Joined { cluster, member, .. } = self.joined;
        info!(
            member_id = format!("{:x}", member.0),
            cluster_id = format!("{:x}", cluster.0),
            "joining an etcd cluster"
        );
        let own = incarnation(cluster, member);
        let identity = Identity { cluster, member, incarnation: own, recovery_state: RecoveryState::Normal };
        let log = Recovered::new(identity, self.members.configuration_in_etcd(cluster, incarnation));
        match create_log_of(data_dir.wal()?, data_dir.log_options(), &log) {
            Ok(()) => Ok(true),
            Err(WalError::Io(error)) => Err(BootError::Io(error).into()),
            Err(WalError::Damage(damage)) => Err(BootError::Damage(damage).into()),
        }
    }
}

/// Makes `replica` follow etcd if it has not seen the switch. See [`Adapter::start`].
pub(super) fn follow(
    config: &MemberConfig,
    replica: &mut Replica,
    state_hash: StateHash,
    difference: Option<&str>,
) -> (Stage, Option<Adapter>) {
    // `etcdctl member add` does not print --max-learners, but etcd's limit is at least the number of its learners.
    let learners = u32::try_from(replica.status().config.learners.len()).unwrap_or(u32::MAX);
    let config = adapter::Config {
        forbids_unplanned_switch: config.migration.forbids_unplanned_switch,
        learners_max: config.learners_max.max(learners),
    };
    match Adapter::start(config, replica, state_hash, difference, quorate_core::Instant::default()) {
        Some(adapter) => (Stage::Following, Some(adapter)),
        None if !adapter::has_moved_from_etcd(replica) => (Stage::Native, None),
        None if !state_hash.has_started() && replica.has_v2_data() => (Stage::WithV2Data, None),
        None => (Stage::Switched, None),
    }
}

/// Returns the peer URLs of the other members in `--initial-cluster`.
fn other_urls(config: &MemberConfig) -> BTreeSet<Url> {
    let others = config.initial_cluster.iter().filter(|member| member.name != config.name);
    others.flat_map(|member| member.peer_urls.clone()).collect()
}

fn peer_urls(member: &Member) -> impl Iterator<Item = Url> {
    member.peer_urls.iter().filter_map(|url| url.parse().ok())
}

fn obstacles(survey: &Survey, is_learner: bool) -> Vec<Obstacle> {
    if is_learner { survey.obstacles_for_learner() } else { survey.obstacles_for_voter() }
}

fn describe(obstacles: &[Obstacle]) -> String {
    obstacles.iter().map(Obstacle::to_string).collect::<Vec<_>>().join(". ")
}
