//! The pages under `/v2/stats`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::raft::Role;
use quorate_core::rows::Rows;
use quorate_core::v2::Action;
use quorate_etcd::go::format_duration;
use quorate_member::v2::{Reply, Report, timestamp};
use serde_json::{Value, json};

use super::wall_clock;
use crate::grpc::Server;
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

/// A summary of the round-trip times to one peer, in milliseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RoundTrips {
    count: f64,
    last: f64,
    sum: f64,
    sum_of_squares: f64,
    minimum: f64,
    maximum: f64,
}

impl RoundTrips {
    pub(crate) fn add(&mut self, time: Duration) {
        self.last = time.as_secs_f64() * 1000.0;
        self.minimum = if self.count > 0.0 { self.minimum.min(self.last) } else { self.last };
        self.maximum = self.maximum.max(self.last);
        self.count += 1.0;
        self.sum += self.last;
        self.sum_of_squares += self.last.powi(2);
    }

    fn to_json(self) -> Value {
        let average = self.sum / self.count.max(1.0);
        let variance = (self.sum_of_squares / self.count.max(1.0) - average.powi(2)).max(0.0);
        json!({
            "current": self.last,
            "average": average,
            "standardDeviation": variance.sqrt(),
            "minimum": self.minimum,
            "maximum": self.maximum,
        })
    }
}

pub(super) fn page<S: Rows + Send + Sync + 'static>(report: Report, server: &Server<S>) -> Reply {
    let page = match report {
        Report::Member => member(server),
        Report::Leader if server.member.status().raft.role == Role::Leader => leader(server),
        Report::Leader => return Reply::error(403, "not current leader"),
        Report::Store => store(server),
    };
    Reply::json(200, page.to_string())
}

fn hex(id: NodeId) -> String {
    format!("{:x}", id.0)
}

fn member<S: Rows + Send + Sync + 'static>(server: &Server<S>) -> Value {
    let (statistics, traffic) = (&server.v2.statistics, server.member.traffic());
    let (leader, since) = *statistics.leader.lock().expect("no holder panics");
    let uptime = Duration::from_nanos((wall_clock() - since).max(0).cast_unsigned());
    let leads = server.member.status().raft.role == Role::Leader;
    json!({
        "name": statistics.name,
        "id": hex(server.settings.responder.member),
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

fn leader<S: Rows + Send + Sync + 'static>(server: &Server<S>) -> Value {
    let (own, traffic) = (server.settings.responder.member, server.member.traffic());
    let follower = |id: NodeId| {
        let (success, fail) = traffic.answers.get(&id).copied().unwrap_or_default();
        let latency = server.v2.statistics.directory.round_trips(id).to_json();
        (hex(id), json!({ "latency": latency, "counts": { "fail": fail, "success": success } }))
    };
    let published = server.member.published();
    let others = published.view.members().iter().map(|member| member.id).filter(|id| *id != own);
    json!({ "leader": hex(own), "followers": others.map(follower).collect::<BTreeMap<_, _>>() })
}

fn store<S: Rows + Send + Sync + 'static>(server: &Server<S>) -> Value {
    let (published, own) = (server.member.published(), &server.v2.statistics);
    let mut page = json!({
        "getsSuccess": own.successful_reads.load(Ordering::Relaxed),
        "getsFail": own.failed_reads.load(Ordering::Relaxed),
        "watchers": server.v2.watches.count(),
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
