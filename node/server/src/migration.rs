//! The progress of this member's migration from etcd, as the handlers, the metrics and the log show it. The decisions are
//! made in [`quorate_etcd::adapter`].

pub(crate) mod archive;

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock, Weak};

use quorate_api::etcdserverpb as pb;
use quorate_core::NodeId;
use quorate_core::store::{Members, View};
use quorate_etcd::adapter::{Stalemate, Status, Verdict};
use quorate_etcd::peer::{Obstacle, Program, Version};
use serde_json::{Map, Value, json};
use tokio::sync::watch;
use tracing::{error, info};

use crate::telemetry::metrics::Metrics;

/// The error text for a v2 write before the switch. It must not refer to etcd, because a v2 write there halts this member.
pub(crate) const NO_V2_WRITES: &str = "etcdserver: v2 writes are not supported until the move from etcd is complete";

/// The flags for a migration from etcd.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MigrationFlags {
    /// Whether the member waits for etcd instead of electing a Quorate leader. (`--forbid-unplanned-switch`)
    pub forbids_unplanned_switch: bool,
    /// Whether a learner serves all calls. (`--learner-serves-all`)
    pub learner_serves_all: bool,
}

/// Where a member stands in a migration from etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The member follows etcd's log.
    Following,
    /// The member has converted v2 data, so it cannot follow etcd, and waits for a Quorate leader.
    WithV2Data,
    /// The member's log was begun by etcd, and a Quorate leader has committed an entry since.
    Switched,
    /// The member's log was not begun by etcd.
    Native,
}

/// The state of this member's connections. etcd needs only one direction between two members, but Quorate needs both.
pub(crate) trait Connections: Send + Sync {
    /// Returns whether this member has opened its streams at a peer URL of `peer`.
    fn reaches(&self, peer: NodeId) -> bool;
    /// Returns whether `etcd` has opened its stream at a peer URL of this member.
    fn is_reached_by(&self, etcd: NodeId) -> bool;
}

/// The state of the migration, shared by the transport and the handlers.
#[derive(Debug)]
pub(crate) struct Migration {
    member: NodeId,
    pub(crate) flags: MigrationFlags,
    stage_at_start: Stage,
    /// The adapter's latest status, or `None` in [`Stage::Native`].
    status: Option<watch::Sender<Status>>,
    stalemate: Mutex<Option<Stalemate>>,
    pub(crate) connections: OnceLock<Weak<dyn Connections>>,
}

impl Migration {
    /// Creates the state of a member that starts in `stage`.
    pub(crate) fn new(member: NodeId, flags: MigrationFlags, stage: Stage) -> Self {
        if stage == Stage::Following {
            let MigrationFlags { forbids_unplanned_switch, .. } = flags;
            info!(forbids_unplanned_switch, "following etcd's log until a Quorate member becomes the leader");
        }
        let status = Status { is_switched: stage != Stage::Following, ..Status::default() };
        Self {
            member,
            flags,
            stage_at_start: stage,
            stalemate: Mutex::default(),
            connections: OnceLock::new(),
            status: (stage != Stage::Native).then(|| watch::Sender::new(status)),
        }
    }

    pub(crate) fn follows_etcd(&self) -> bool {
        self.status.as_ref().is_some_and(|status| !status.borrow().is_switched)
    }

    /// Returns the status that operators see. `state_hash` is the hash of the applied state, which is 0 until the switch.
    fn reported_status(&self, state_hash: u64) -> Status {
        match (self.stage_at_start, state_hash) {
            (Stage::WithV2Data, 0) => Status { halted: Some(Obstacle::V2Data.to_string()), ..Status::default() },
            _ => self.status(),
        }
    }

    /// Returns a copy of the adapter's latest status.
    pub(crate) fn status(&self) -> Status {
        self.status.as_ref().map(|status| status.borrow().clone()).unwrap_or_default()
    }

    /// Returns the version of etcd's cluster while this member follows it, once an etcd has reported it.
    pub(crate) fn cluster_version(&self) -> Option<Version> {
        let status = self.status.as_ref()?.borrow();
        status.cluster_version.filter(|_| !status.is_switched)
    }

    /// Returns once the status satisfies `condition`. Never returns in [`Stage::Native`].
    pub(crate) async fn wait_for(&self, condition: impl Fn(&Status) -> bool) {
        match &self.status {
            Some(status) => drop(status.subscribe().wait_for(condition).await),
            None => std::future::pending().await,
        }
    }

    /// Publishes and logs a new status of the adapter. Returns the previous status.
    pub(crate) fn update(&self, status: &Status) -> Status {
        let previous = self.status.as_ref().map(|sender| sender.send_replace(status.clone())).unwrap_or_default();
        match (&previous.verdict, &status.verdict) {
            (Verdict::Equal(_), Verdict::Equal(_)) | (Verdict::Unknown, Verdict::Unknown) => {}
            (Verdict::Different(_), Verdict::Different(_)) => {}
            (_, Verdict::Equal(revision)) => info!(revision = revision.0, "this member's state is equal to etcd's"),
            (_, Verdict::Different(detail)) => {
                error!(detail, "this member's state differs from etcd's, so it serves no clients");
            }
            (_, Verdict::Unknown) => {
                info!("a snapshot has replaced this member's state; comparing it with etcd's again")
            }
        }
        if let Some(reason) = status.halted.as_ref().filter(|_| previous.halted.is_none()) {
            error!(reason, "this member has stopped following etcd, and serves no clients");
        }
        if status.is_switched && !previous.is_switched {
            info!("the cluster has switched from etcd to Quorate; etcd members can no longer take part in it");
        }
        previous
    }

    /// Publishes the adapter's current stalemate, and logs a change.
    pub(crate) fn set_stalemate(&self, stalemate: Option<Stalemate>) {
        let previous = std::mem::replace(&mut *self.stalemate.lock().expect("no holder panics"), stalemate);
        if let Some(cause) = stalemate.filter(|_| stalemate != previous) {
            error!(reason = cause.to_string(), "stalemate: no leader can be elected; {}", Stalemate::WAY_OUT);
        }
    }

    /// Returns the server version and the cluster version that clients see while this member follows etcd.
    ///
    /// The server version is that of the oldest etcd. Kubernetes infers features from one endpoint's version, and then
    /// uses them on all endpoints. The cluster version would not do, because some features began in a patch release.
    pub(crate) fn versions_for_clients(&self) -> Option<(Version, Version)> {
        let cluster = self.cluster_version()?;
        Some((self.status().programs.values().filter_map(etcd_version).min()?, cluster))
    }

    /// Replaces the versions in `reply` by [`Migration::versions_for_clients`], if there are any.
    pub(crate) fn present_versions(&self, reply: &mut pb::StatusResponse) {
        if let Some((server, cluster)) = self.versions_for_clients() {
            (reply.version, reply.storage_version) = (server.to_string(), cluster.to_string());
        }
    }

    /// Returns the error text for a request that only an etcd member can handle before the switch.
    pub(crate) fn referral(&self, members: &Members) -> String {
        let programs = self.status().programs;
        let etcds = members.iter().filter(|it| !it.is_learner && programs.get(&it.id).and_then(etcd_version).is_some());
        let mut examples = etcds.filter_map(|it| Some(format!(", such as {} at {}", it.name, it.client_urls.first()?)));
        format!(
            "etcdserver: this member runs Quorate, and cannot handle this request while the cluster is moving from etcd; \
             send it to an etcd member{}",
            examples.next().unwrap_or_default()
        )
    }

    /// Sets the gauges of the migration. `state_hash` is the hash of the published state.
    pub(crate) fn report(&self, metrics: &Metrics, state_hash: u64) {
        let status = self.reported_status(state_hash);
        metrics.following_etcd.set(self.follows_etcd().into());
        metrics.migration_halted.set(status.halted.is_some().into());
        let (matches, revision) = match status.verdict {
            Verdict::Unknown => (-1, 0),
            Verdict::Equal(revision) => (1, revision.0),
            Verdict::Different(_) => (0, 0),
        };
        metrics.state_matches.set(matches);
        metrics.compared_revision.set(revision);
    }

    /// Returns the body of `GET /migration`. `view` is the published state, and `state_hash` is its hash.
    pub(crate) fn to_json(&self, view: &View, state_hash: u64) -> Value {
        let members = view.members();
        let Status { is_switched, programs, verdict, halted, .. } = self.reported_status(state_hash);
        let phase = match self.stage_at_start {
            Stage::Native => "native",
            _ if is_switched => "switched",
            _ => "following",
        };
        let (result, revision, detail) = match verdict {
            Verdict::Unknown => ("unknown", None, None),
            Verdict::Equal(revision) => ("equal", Some(revision.0), None),
            Verdict::Different(detail) => ("different", None, Some(detail)),
        };
        // The programs are not updated after the switch, so they would soon be wrong.
        let mut ids: BTreeSet<NodeId> = programs.keys().copied().chain(members.iter().map(|it| it.id)).collect();
        ids.retain(|id| *id != self.member && self.follows_etcd());
        let peers = ids.into_iter().map(|id| {
            let version = programs.get(&id).and_then(etcd_version).map(|version| version.to_string());
            let program = programs.get(&id).map(|_| if version.is_some() { "etcd" } else { "quorate" });
            // With authentication, only users may list the members' URLs.
            let record = members.get(id).filter(|_| !view.auth().is_enabled());
            let client_urls = record.map(|member| member.client_urls.clone()).unwrap_or_default();
            let mut peer = json!({ "program": program, "version": version, "client_urls": client_urls });
            if let Some(connections) = self.connections.get().and_then(Weak::upgrade) {
                if !connections.reaches(id) {
                    peer["no_connection_to"] = true.into();
                }
                if version.is_some() && !connections.is_reached_by(id) {
                    peer["no_connection_from"] = true.into();
                }
            }
            (format!("{:x}", id.0), peer)
        });
        let mut page = json!({
            "phase": phase,
            "member": format!("{:x}", self.member.0),
            "cluster_version": self.cluster_version().map(|version| version.to_string()),
            "forbids_unplanned_switch": self.flags.forbids_unplanned_switch,
            "comparison": { "result": result, "revision": revision, "detail": detail },
            "halted": halted,
            "peers": peers.collect::<Map<_, _>>(),
        });
        if let Some(stalemate) = *self.stalemate.lock().expect("no holder panics") {
            page["stalemate"] = stalemate.to_string().into();
        }
        page
    }
}

/// Returns the version of `program` if it is etcd.
pub(crate) fn etcd_version(program: &Program) -> Option<Version> {
    match program {
        Program::Etcd { server, .. } => Some(*server),
        Program::Quorate { .. } => None,
    }
}
