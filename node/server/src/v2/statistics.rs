//! The pages under `/v2/stats`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::raft::Role;
use quorate_core::v2::Action;
use quorate_etcd::go::format_duration;
use quorate_member::v2::{Reply, Report, timestamp};
use serde_json::{Value, json};

use super::{V2, wall_clock};
use crate::peer::Directory;

/// The statistics that only this process knows. Times are in Unix nanoseconds.
pub(super) struct Statistics {
    name: String,
    started: i64,
    /// The last known leader, and the time at which this member learned of it.
    leader: Mutex<(Option<NodeId>, i64)>,
    successful_reads: AtomicU64,
    failed_reads: AtomicU64,
    directory: Arc<Directory>,
}

impl Statistics {
    pub(super) fn new(name: &str, directory: &Arc<Directory>) -> Self {
        let started = wall_clock();
        Self {
            name: name.to_owned(),
            started,
            leader: Mutex::new((None, started)),
            successful_reads: AtomicU64::new(0),
            failed_reads: AtomicU64::new(0),
            directory: Arc::clone(directory),
        }
    }

    /// Counts a read that was answered with this HTTP status.
    pub(super) fn count_read(&self, status: u16) {
        if status == 200 { &self.successful_reads } else { &self.failed_reads }.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn note_leader(&self, leader: Option<NodeId>) {
        let mut known = self.leader.lock().expect("no holder panics");
        if leader.is_some() && leader != known.0 {
            *known = (leader, wall_clock());
        }
    }
}

pub(super) fn page(report: Report, api: &V2) -> Reply {
    let page = match report {
        Report::Member => member(api),
        Report::Leader if api.server.member.status().raft.role == Role::Leader => leader(api),
        Report::Leader => return Reply::error(403, "not current leader"),
        Report::Store => store(api),
    };
    Reply::json(200, page.to_string())
}

fn hex(id: NodeId) -> String {
    format!("{:x}", id.0)
}

fn member(api: &V2) -> Value {
    let (statistics, traffic) = (&api.statistics, api.server.member.traffic());
    let (leader, since) = *statistics.leader.lock().expect("no holder panics");
    let uptime = Duration::from_nanos((wall_clock() - since).max(0).cast_unsigned());
    let leads = api.server.member.status().raft.role == Role::Leader;
    json!({
        "name": statistics.name,
        "id": hex(api.server.settings.responder.member),
        "state": if leads { "StateLeader" } else { "StateFollower" },
        "startTime": timestamp(statistics.started),
        "leaderInfo": {
            "leader": leader.map(hex).unwrap_or_default(),
            "uptime": format_duration(uptime),
            "startTime": timestamp(since),
        },
        "recvAppendRequestCnt": traffic.received,
        "sendAppendRequestCnt": traffic.sent,
    })
}

fn leader(api: &V2) -> Value {
    let (own, traffic) = (api.server.settings.responder.member, api.server.member.traffic());
    let follower = |id: NodeId| {
        let (success, fail) = traffic.answers.get(&id).copied().unwrap_or_default();
        let latency = api.statistics.directory.round_trips(id).to_json();
        (hex(id), json!({ "latency": latency, "counts": { "fail": fail, "success": success } }))
    };
    let published = api.server.member.published();
    let others = published.view.members().iter().map(|member| member.id).filter(|id| *id != own);
    json!({ "leader": hex(own), "followers": others.map(follower).collect::<BTreeMap<_, _>>() })
}

fn store(api: &V2) -> Value {
    let (published, own) = (api.server.member.published(), &api.statistics);
    let mut page = json!({
        "getsSuccess": own.successful_reads.load(Ordering::Relaxed),
        "getsFail": own.failed_reads.load(Ordering::Relaxed),
        "watchers": api.watches.count(),
    });
    for action in Action::ALL {
        let (successes, failures) = published.view.v2().statistics().of(action);
        let name = if action == Action::Set { "sets" } else { action.name() };
        if action == Action::Expire {
            page["expireCount"] = successes.into();
        } else {
            page[format!("{name}Success")] = successes.into();
            page[format!("{name}Fail")] = failures.into();
        }
    }
    page
}
