//! `kubernetes start`: waits until [`how_to_start`] allows the pod's server to start, and then becomes that server.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_api::etcdserverpb::MemberListResponse;
use quorate_tls::HandshakeError;
use tokio::task::JoinSet;
use tonic::Status;
use tower_service::Service as _;

use super::mounted::{read_bootstrap, read_cluster_id};
use super::pace::Pace;
use super::plan::{Membership, Ordinal, Others, PODS_MAX, Start, StartBlocker, Volume, how_to_start};
use super::volume::{aside, inspect, move_aside, new_token, read_token, write_token};
use super::{DOMAIN, Log, Pods, check_login, failure_at, list_members};
use crate::child::start_text;
use crate::client::{Client, Config};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::line::Context;
use crate::signals::interrupted;

pub(in crate::commands) const FLAGS: &[Flag] = &[
    Flag::string(
        "bootstrap-dir",
        "/bootstrap",
        "directory whose file `state` must contain `new` to allow a new cluster",
    ),
    Flag::string(
        "cluster-id-file",
        "/cluster/id",
        "file with the cluster's ID, which is absent until a cluster exists",
    ),
    Flag::string("data-dir", "/data/quorate", "the member's data directory"),
    DOMAIN,
    Flag::bool("maintenance", "do not start the server, and wait until interrupted"),
];

/// How long a pod waits for its DNS cache to learn the other voters' addresses. By default, Kubernetes caches for 30 s.
const STALE_DNS_TIMEOUT: Duration = Duration::from_secs(35);

/// `kubernetes start`.
pub(in crate::commands) async fn start(context: &Context) -> Result<()> {
    let words = context.args.positional();
    let (name, program, server_flags) = match (context.args.split_at_dash(), words) {
        (([_], Some(_)), [name, program, flags @ ..]) => (name, program, flags),
        _ => return Err(Failure::bad_args("kubernetes start expects <pod> -- <server> [server flags]")),
    };
    let parsed = name.rsplit_once('-').and_then(|(set, pod)| Some((set, pod.parse().ok()?)));
    let Some((set, pod @ 0..PODS_MAX)) = parsed else {
        return Err(Failure::bad_args(format!("the pod's name must end in a number from -0 to -6, unlike {name:?}")));
    };
    let starter = Starter {
        pods: Pods::new(context, set)?,
        pod,
        data_dir: context.args.string("data-dir").into(),
        id_file: context.args.string("cluster-id-file").into(),
        bootstrap_dir: context.args.string("bootstrap-dir").into(),
    };
    // A container's first process ignores SIGTERM unless it has a handler.
    let (config, interrupted) = (context.config()?, interrupted()?);
    if context.args.bool("maintenance") {
        Log::default().write(format!("Not starting {name}, because the chart's value `maintenance` is true"));
        interrupted.await;
        return Ok(());
    }
    let flags = tokio::select! {
        biased;
        _ = interrupted => return Ok(()),
        flags = starter.wait_for_flags(&config) => flags?,
    };
    let mut server = Command::new(program);
    // The server has no use for the root password.
    for variable in context.vars.keys().filter(|name| name.starts_with("ETCDCTL_")) {
        server.env_remove(variable);
    }
    let error = server.args(server_flags).args(flags).arg("--data-dir").arg(&starter.data_dir).exec();
    Err(Failure::error(start_text(program, &error)))
}

struct Starter {
    pods: Pods,
    pod: Ordinal,
    data_dir: PathBuf,
    id_file: PathBuf,
    bootstrap_dir: PathBuf,
}

impl Starter {
    /// Waits until the server may start, prepares its data directory, and returns its name and bootstrap flags.
    async fn wait_for_flags(&self, config: &Config) -> Result<Vec<String>> {
        let volume = inspect(&self.data_dir).map_err(failure_at(&self.data_dir))?;
        let client = self.pods.client(config, (0..PODS_MAX).filter(|pod| *pod != self.pod));
        let (mut log, mut pace) = (Log::default(), Pace::default());
        let began = Instant::now();
        loop {
            let answer = if is_any_listening(&client).await { Some(list_members(&client).await) } else { None };
            let (others, list) = match &answer {
                None => (Others::Silent, None),
                Some(Err(_)) => (Others::NoAnswer, None),
                Some(Ok(list)) => (Others::Answer(self.pods.membership(list)), Some(list)),
            };
            let recorded = read_cluster_id(&self.id_file)?;
            let start = how_to_start(self.pod, volume, recorded, read_bootstrap(&self.bootstrap_dir)?, &others);
            // Two restarted members may each know only the other's old address, and still become ready through the
            // leader. A rolling restart would then stop the leader. The others have a quorum, so this pod can wait.
            if let (Start::Join | Start::Replace, Others::Answer(membership)) = (start, &others)
                && began.elapsed() < STALE_DNS_TIMEOUT
                && let Some(pod) = self.unreachable_voter(config, membership).await
            {
                let (name, seconds) = (self.pods.name(pod), STALE_DNS_TIMEOUT.as_secs());
                log.write(format!("Waiting up to {seconds} s to reach {name}, because DNS may have its old address"));
                tokio::time::sleep(pace.next_pause()).await;
                continue;
            }
            let error = answer.as_ref().and_then(|answer| answer.as_ref().err());
            log.write(self.describe(start, error));
            if let Some(flags) = self.prepare(start, volume, list).map_err(failure_at(&self.data_dir))? {
                return Ok(flags);
            }
            error.map_or(Ok(()), check_login)?;
            if list.is_some_and(|list| recorded.is_some_and(|id| id != self.pods.membership(list).cluster)) {
                client.disconnect(); // The recorded cluster may be running in other pods.
            }
            tokio::time::sleep(pace.next_pause()).await;
        }
    }

    /// Returns the first other voter that this pod cannot connect to.
    async fn unreachable_voter(&self, config: &Config, membership: &Membership) -> Option<Ordinal> {
        for pod in membership.members.iter().filter(|member| !member.is_learner).filter_map(|member| member.pod) {
            if pod != self.pod && !is_any_listening(&self.pods.client(config, [pod])).await {
                return Some(pod);
            }
        }
        None
    }

    /// Prepares the data directory for `start`, and returns the server's flags. Returns `None` if the pod must wait.
    fn prepare(
        &self,
        start: Start,
        volume: Volume,
        list: Option<&MemberListResponse>,
    ) -> io::Result<Option<Vec<String>>> {
        let entry = |pod| format!("{}={}", self.pods.name(pod), self.pods.peer_url(pod));
        let mut flags = vec![
            format!("--name={}", self.pods.name(self.pod)),
            format!("--advertise-client-urls={}", self.pods.client_url(self.pod)),
            format!("--initial-advertise-peer-urls={}", self.pods.peer_url(self.pod)),
        ];
        let (state, entries): (&str, Vec<String>) = match start {
            Start::Wait(_) => return Ok(None),
            Start::Create => {
                if volume == Volume::Empty {
                    write_token(&self.data_dir, &new_token())?;
                }
                flags.push(format!("--initial-cluster-token={}", read_token(&self.data_dir)?));
                ("new", vec![entry(self.pod)])
            }
            // A server with a log uses this list only to ask for help if its data turns out to be damaged.
            Start::Resume => ("existing", (0..PODS_MAX).map(entry).collect()),
            Start::Join | Start::Replace => {
                if start == Start::Replace {
                    move_aside(&self.data_dir)?;
                }
                let list = list.expect("a pod joins only after it has seen the member list");
                let members = list.members.iter().zip(self.pods.membership(list).members);
                let entries = members.flat_map(|(listed, member)| {
                    let name = member.pod.map_or_else(|| format!("{:x}", listed.id), |pod| self.pods.name(pod));
                    listed.peer_ur_ls.iter().map(move |url| format!("{name}={url}"))
                });
                ("existing", entries.collect())
            }
        };
        flags.extend([format!("--initial-cluster-state={state}"), format!("--initial-cluster={}", entries.join(","))]);
        Ok(Some(flags))
    }

    fn describe(&self, start: Start, error: Option<&Status>) -> String {
        let (name, record_name) = (self.pods.name(self.pod), self.pods.record_name());
        match start {
            Start::Create => format!("Creating a cluster with {name} as its first member"),
            Start::Resume => format!("Starting {name} on its existing data"),
            Start::Join => format!("Starting {name} as a member of the running cluster"),
            Start::Replace => {
                format!("Moving the data of a removed member to {}, and joining", aside(&self.data_dir).display())
            }
            Start::Wait(StartBlocker::NotAdded) => format!("Waiting until {name} is added to the cluster"),
            Start::Wait(StartBlocker::Undecided) => {
                format!("Waiting until the scaler allows a new cluster in the ConfigMap {}", self.pods.bootstrap_name())
            }
            Start::Wait(StartBlocker::NoQuorum) => format!(
                "Waiting for a quorum, because this pod has no data and the cluster already exists ({}). If most members \
                 have lost their data, follow \"Lost quorum\" in the chart's manual. To start over without data instead, \
                 uninstall the release, and delete all of the members' volumes and the ConfigMap {record_name}",
                error.map_or("no other member responds", Status::message)
            ),
            Start::Wait(StartBlocker::OtherCluster { found, expected }) => format!(
                "Not starting, because the volume has data of cluster {:x} instead of {:x}. If you do not need that data, \
                 delete this pod and its PersistentVolumeClaim",
                found.0, expected.0
            ),
            Start::Wait(StartBlocker::OtherMember(id)) => {
                format!(
                    "Not starting, because the volume has the data of member {:x}, which belongs to another pod",
                    id.0
                )
            }
        }
    }
}

/// Returns whether any endpoint of `client` accepts a TCP connection.
async fn is_any_listening(client: &Client) -> bool {
    let config = client.config();
    let mut dials = JoinSet::new();
    for endpoint in &config.endpoints {
        let Ok((url, mut connector)) = config.target(endpoint) else { continue };
        dials.spawn(tokio::time::timeout(config.dial_timeout, connector.call(url)));
    }
    while let Some(dial) = dials.join_next().await {
        match dial {
            Ok(Ok(Ok(_))) => return true,
            // A server with a wrong certificate is listening too, and the call to it reports the reason.
            Ok(Ok(Err(error))) if HandshakeError::of(&error).is_some() => return true,
            _ => {}
        }
    }
    false
}
