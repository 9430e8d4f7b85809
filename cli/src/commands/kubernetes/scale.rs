//! `kubernetes scale`: observes the StatefulSet and the cluster, and carries out the steps of [`next_step`].

use std::sync::Arc;
use std::time::Duration;

use quorate_api::etcdserverpb::{
    MemberAddRequest, MemberPromoteRequest, MemberRemoveRequest, MoveLeaderRequest, StatusRequest,
};
use quorate_api::quorate::peer::v1::peer_client::PeerClient;
use quorate_api::quorate::peer::v1::{MembersRequest, Voters};
use quorate_core::NodeId;
use tokio::task::JoinSet;
use tonic::Status;

use super::api::{Api, ApiError, Scale};
use super::pace::Pace;
use super::plan::{Cluster, Member, Membership, PODS_MAX, ScaleBlocker, Step, next_step};
use super::{DOMAIN, Log, Pods, check_login, list_members};
use crate::client::{Client, Config};
use crate::connection::{Channel, Pings};
use crate::failure::{Failure, Result, status_text};
use crate::flags::Flag;
use crate::line::Context;
use crate::signals::interrupted;
use crate::web;

pub(in crate::commands) const FLAGS: &[Flag] = &[
    DOMAIN,
    Flag::uint("replicas", "0", "number of members: 1, 3, 5 or 7"),
    Flag::bool("watch", "keep the cluster at this size until interrupted, instead of exiting when it is reached"),
];

/// The pause between two checks of a cluster that has the wanted size.
const WATCH_INTERVAL: Duration = Duration::from_secs(10);

/// `kubernetes scale`.
pub(in crate::commands) async fn scale(context: &Context) -> Result<()> {
    let pods = Pods::new(context, context.only_argument("kubernetes scale expects one argument <statefulset>")?)?;
    let Ok(wanted @ (1 | 3 | 5 | 7)) = u32::try_from(context.args.uint("replicas")) else {
        return Err(Failure::bad_args("--replicas must be 1, 3, 5 or 7"));
    };
    let config = context.config()?;
    let scaler = Scaler {
        api: Api::of_this_pod(&pods).map_err(|error| Failure::error(error.to_string()))?,
        any: pods.client(&config, 0..PODS_MAX),
        each: (0..PODS_MAX).map(|pod| Arc::new(pods.client(&config, [pod]))).collect(),
        pods,
        wanted,
    };
    let (watches, interrupted) = (context.args.bool("watch"), interrupted()?);
    tokio::select! {
        result = scaler.run(watches) => result,
        _ = interrupted => match watches {
            true => Ok(()),
            false => Err(Failure::interrupted("interrupted before the cluster reached its size")),
        },
    }
}

/// Why a round failed. The next round starts from new observations.
#[derive(Debug, thiserror::Error)]
enum RoundError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("{}", status_text(.0))]
    Cluster(#[from] Status),
}

struct Scaler {
    pods: Pods,
    wanted: u32,
    api: Api,
    /// A client for whichever pod responds.
    any: Client,
    /// One client per pod.
    each: Vec<Arc<Client>>,
}

/// The state of one member, according to that member.
struct Report {
    id: NodeId,
    /// The member's term, if it is the leader.
    term_as_leader: Option<u64>,
    /// The voters of each active Raft configuration.
    configs: Vec<Voters>,
}

impl Scaler {
    async fn run(&self, watches: bool) -> Result<()> {
        let (mut log, mut pace, mut last_change) = (Log::default(), Pace::default(), None);
        loop {
            match self.round(&mut log).await {
                Ok(Step::Done) if watches => tokio::time::sleep(WATCH_INTERVAL).await,
                Ok(Step::Done) => return Ok(()),
                Ok(Step::Wait(_)) => tokio::time::sleep(pace.next_pause()).await,
                // A step repeats if something undoes it, such as an autoscaler or a leader that hands leadership back.
                Ok(step) if last_change == Some(step) => tokio::time::sleep(pace.next_pause()).await,
                Ok(step) => (pace, last_change) = (Pace::default(), Some(step)),
                Err(error) => {
                    if let RoundError::Cluster(status) = &error {
                        check_login(status)?;
                    }
                    log.write(format!("Retrying after an error: {error}"));
                    tokio::time::sleep(pace.next_pause()).await;
                }
            }
        }
    }

    /// Takes one step, and returns it.
    async fn round(&self, log: &mut Log) -> std::result::Result<Step, RoundError> {
        let scale = self.api.scale().await?;
        let release = self.api.release(scale.pods).await?;
        // Missing pods are started without asking the cluster, because it may need them to answer.
        let step = next_step(self.wanted, release, None);
        let (step, cluster) = match step {
            Step::Wait(_) => match list_members(&self.any).await {
                Ok(list) => {
                    let cluster = self.examine(self.pods.membership(&list)).await?;
                    (next_step(self.wanted, release, Some(&cluster)), Some(cluster))
                }
                Err(status) if check_login(&status).is_err() => return Err(status.into()),
                Err(status) => {
                    log.write(format!("Waiting for a quorum: {}", status.message()));
                    return Ok(step);
                }
            },
            step => (step, None),
        };
        log.write(self.describe(step));
        self.take(step, &scale, cluster.as_ref()).await?;
        Ok(step)
    }

    /// Asks every member for its state. Fails only if a member refuses the login.
    async fn examine(&self, list: Membership) -> std::result::Result<Cluster, Status> {
        let mut asking = JoinSet::new();
        for member in &list.members {
            if let Some(pod) = member.pod {
                asking.spawn(report(*member, Arc::clone(&self.each[pod as usize]), self.pods.peer_url(pod)));
            }
        }
        let mut reports = Vec::new();
        for answer in asking.join_all().await {
            match answer {
                Ok(report) => reports.extend(report),
                // Listing the members may have succeeded, on a connection opened before authentication was enabled.
                Err(status) if check_login(&status).is_err() => return Err(status),
                Err(_) => {}
            }
        }
        let leaders = reports.iter().filter(|report| report.term_as_leader.is_some());
        let leader = leaders.max_by_key(|report| report.term_as_leader);
        let configs = leader.map_or(&[][..], |leader| &leader.configs);
        let is_healthy = |member: &&Member| {
            let has_vote = configs.iter().all(|voters| voters.ids.contains(&member.id.0));
            (member.is_learner || has_vote) && reports.iter().any(|report| report.id == member.id)
        };
        let is_listed = |id: &u64| list.members.iter().any(|member| member.id.0 == *id);
        Ok(Cluster {
            healthy: list.members.iter().filter(is_healthy).map(|member| member.id).collect(),
            leader: leader.map(|leader| leader.id),
            is_removing: !configs.iter().flat_map(|voters| &voters.ids).all(is_listed),
            list,
        })
    }

    async fn take(&self, step: Step, scale: &Scale, cluster: Option<&Cluster>) -> std::result::Result<(), RoundError> {
        // Only the leader can transfer leadership, and it is never the member that is being removed.
        let leader = cluster.and_then(|it| it.list.members.iter().find(|member| Some(member.id) == it.leader)?.pod);
        let leader = leader.map_or(&self.any, |pod| &self.each[pod as usize]);
        match step {
            Step::SetPods(pods) => self.api.set_pods(scale, pods).await?,
            Step::WriteRecord(record) => self.api.write_record(record).await?,
            Step::WriteBootstrap(state) => self.api.write_bootstrap(state).await?,
            Step::Add(pod) => {
                let peer_ur_ls = vec![self.pods.peer_url(pod)];
                leader.member_add(MemberAddRequest { peer_ur_ls, is_learner: true }).await?;
            }
            Step::Promote(member) => drop(leader.member_promote(MemberPromoteRequest { id: member.id.0 }).await?),
            Step::MoveLeader(member) => _ = leader.move_leader(MoveLeaderRequest { target_id: member.id.0 }).await?,
            Step::Remove(member) => drop(leader.member_remove(MemberRemoveRequest { id: member.id.0 }).await?),
            // The recorded cluster may be running in other pods.
            Step::Wait(ScaleBlocker::OtherCluster { .. }) => self.any.disconnect(),
            Step::Wait(_) | Step::Done => {}
        }
        Ok(())
    }

    fn describe(&self, step: Step) -> String {
        let name = |member: Member| member.pod.map_or_else(|| format!("{:x}", member.id.0), |pod| self.pods.name(pod));
        let record_name = self.pods.record_name();
        match step {
            Step::SetPods(pods) => format!("Setting the number of pods to {pods}"),
            Step::WriteRecord(record) => {
                format!("Recording id={:x} and pods={} in the ConfigMap {record_name}", record.cluster.0, record.pods)
            }
            Step::WriteBootstrap(state) => {
                format!("Recording state={} in the ConfigMap {}", state.text(), self.pods.bootstrap_name())
            }
            Step::Add(pod) => format!("Adding {} as a learner", self.pods.name(pod)),
            Step::Promote(member) => format!("Promoting {} to a voter", name(member)),
            Step::MoveLeader(member) => format!("Transferring leadership to {}", name(member)),
            Step::Remove(member) => format!("Removing {}", name(member)),
            Step::Wait(ScaleBlocker::NoQuorum) => "Waiting for a leader".to_owned(),
            Step::Wait(ScaleBlocker::OtherCluster { found, expected }) => format!(
                "Not changing cluster {:x}, because the ConfigMap {record_name} names cluster {:x}",
                found.0, expected.0
            ),
            Step::Wait(ScaleBlocker::UnknownMember(id)) => {
                format!("Not changing the cluster while it has member {:x}, which is not in the StatefulSet", id.0)
            }
            Step::Wait(ScaleBlocker::Removal) => "Waiting for a removal to finish".to_owned(),
            Step::Wait(ScaleBlocker::Unhealthy(pod)) => format!("Waiting for {} to be healthy", self.pods.name(pod)),
            Step::Done if self.wanted == 1 => "The cluster has 1 healthy member".to_owned(),
            Step::Done => format!("The cluster has {} healthy members", self.wanted),
        }
    }
}

/// Returns the state of `member`, or `None` if it is not ready or is recovering from a lost disk. Fails if its Status
/// call fails.
async fn report(member: Member, client: Arc<Client>, peer_url: String) -> std::result::Result<Option<Report>, Status> {
    let Some(configs) = active_configs(client.config(), &peer_url).await else { return Ok(None) };
    let status = if member.is_learner { None } else { Some(client.status(StatusRequest {}).await?) };
    let term_as_leader = status.filter(|status| status.leader == member.id.0).map(|status| status.raft_term);
    Ok(Some(Report { id: member.id, term_as_leader, configs }))
}

/// Returns the voters of each active Raft configuration of a member, if it is ready and is not recovering.
async fn active_configs(config: &Config, peer_url: &str) -> Option<Vec<Voters>> {
    // This check needs no login, which a learner would refuse.
    web::get(config, &config.endpoints[0], "/readyz?exclude=non_learner").await.ok()?;
    // The client API does not show the Raft configuration.
    let ask_peer = async {
        let (url, connector) = config.target(peer_url).ok()?;
        let pings = Pings { interval: WATCH_INTERVAL, timeout: config.keepalive_timeout };
        let channel = Channel::connect(connector, url, pings).await.ok()?;
        PeerClient::new(channel).members(MembersRequest { incarnation: None }).await.ok()
    };
    let answer = tokio::time::timeout(config.command_timeout.unwrap_or(Duration::MAX), ask_peer).await.ok()??;
    // A recovering member reports no configurations.
    Some(answer.into_inner().active_configs).filter(|configs| !configs.is_empty())
}
