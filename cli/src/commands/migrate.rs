//! `migrate status`: collects the facts about a migration from etcd, and prints the decision of [`crate::migration::plan`].

mod disks;
mod hashes;
mod instructions;
mod output;
mod peers;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_api::etcdserverpb::downgrade_request::DowngradeAction;
use quorate_api::etcdserverpb::{self as pb, DowngradeRequest};
use quorate_core::error::Error;
use quorate_etcd::peer::Version;
use quorate_member::status::Reason;
use serde_json::Value;

use self::instructions::Shell;
use self::output::Output;
use crate::cause::{Cause, DISK_SPACE};
use crate::client::{Client, Config};
use crate::doctor::{self, Cluster};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::line::Context;
use crate::members::examine::{Records, catch_up, examine_all, only_cluster, reports};
use crate::migration::plan::{Plan, Step, needs_hashes, next_step};
use crate::migration::report::{Report, fetch_reports};
use crate::migration::{Disk, Facts, Hashes, Member, Program};
use crate::progress::Progress;
use crate::web;

pub(super) const FLAGS: &[Flag] = &[
    Flag::string("etcd-data-dir", "", "local data directory of the next etcd to replace, to check its disk"),
    Flag::strings("http-endpoints", "", "comma-separated --listen-client-http-urls of the members that use that flag"),
];

/// `migrate status`. Fails unless the next step is safe or the migration is complete.
pub(super) async fn status(context: &Context) -> Result<()> {
    context.no_arguments("migrate status does not accept arguments")?;
    let data_dir = Some(context.args.string("etcd-data-dir")).filter(|given| !given.is_empty()).map(PathBuf::from);
    if let Some(missing) = data_dir.as_ref().filter(|path| !path.is_dir()) {
        return Err(Failure::bad_args(format!("--etcd-data-dir: {} is not a directory", missing.display())));
    }
    let client = Arc::new(Client::create(context.config()?)?.silent());
    let progress = Progress::endless("checking the members");
    let http_endpoints = http_endpoints(client.config(), context.args.strings("http-endpoints")).await?;
    let (examined, records) = examine_all(&client).await;
    let mut cluster = only_cluster(examined)?;
    peers::mark_forced(&client, &mut cluster).await;
    catch_up(&client, &mut cluster).await;
    let (members, cluster_version) = members(&client, &cluster, &records, &http_endpoints).await;
    let mut facts = Facts {
        leader: cluster.leader().map(|(leader, _)| leader).filter(|leader| *leader != 0),
        cluster_version,
        is_downgrading: is_downgrading(&client, &cluster, &members).await,
        has_v2_data: has_v2_data(client.config(), &members, &http_endpoints).await,
        alarms: cluster.alarms_in_status().into_iter().collect(),
        hashes: Hashes::Skipped,
        closed_peer_urls: peers::closed_urls(&members, client.config().dial_timeout).await,
        members,
    };
    let next = match next_step(&facts) {
        Step::Replace(member) | Step::Switch(member) => Some(member.id),
        Step::Wait | Step::Done => None,
    };
    for member in facts.members.iter_mut().filter(|member| member.runs_etcd() && member.lag.is_ok()) {
        let url = http_endpoints.get(&member.id).unwrap_or(&member.endpoint);
        let given = data_dir.clone().filter(|_| next == Some(member.id));
        member.disk = disks::check(client.config(), member, url, given).await;
    }
    if needs_hashes(&facts) {
        progress.say("comparing the hashes");
        facts.hashes = hashes::compare(&client, &facts.members, context.args.is_given("command-timeout")).await;
    }
    drop(progress);
    let plan = Plan::new(&facts);
    context.printer.show(&Output::new(cluster.id, &facts, &plan, &Shell::new(context)))?;
    if plan.is_safe() { Ok(()) } else { Err(Failure::silent(1)) }
}

/// Returns the URLs in `--http-endpoints` by member ID. A member that is down is left out.
async fn http_endpoints(config: &Config, urls: Vec<String>) -> Result<BTreeMap<u64, String>> {
    let mut by_member = BTreeMap::new();
    for url in urls {
        config.target(&url).map_err(|error| Failure::bad_args(format!("--http-endpoints: {error}")))?;
        by_member.extend(web::member_id(config, &url).await.map(|id| (id, url)));
    }
    Ok(by_member)
}

/// Returns the facts about each member, and the cluster's version.
async fn members(
    client: &Client,
    cluster: &Cluster,
    records: &Records,
    http_endpoints: &BTreeMap<u64, String>,
) -> (Vec<Member>, Option<Version>) {
    let mut reports = reports(client, cluster, records).await;
    reports.extend(fetch_reports(client.config(), http_endpoints.values().cloned()).await);
    if cluster.members.iter().any(|member| member.name.is_empty()) {
        // A member that halts while it joins never publishes its URLs.
        reports.extend(fetch_reports(client.config(), client.config().endpoints.clone()).await);
    }
    let latest = cluster.answers().map(|answer| answer.status.raft_index).max().unwrap_or(0);
    let (mut members, mut cluster_version) = (Vec::new(), None);
    for member in &cluster.members {
        let record: &pb::Member = &records[&(cluster.id, member.id)];
        let (answer, report) = (member.answer.as_ref().ok(), reports.get(&member.id));
        let mut program = Program::Unknown;
        if let Some(answer) = answer {
            let url = http_endpoints.get(&member.id).unwrap_or(&answer.endpoint);
            let page = web::get(client.config(), url, "/version").await.ok();
            let page: Option<Value> = page.and_then(|page| serde_json::from_str(&page.text).ok());
            program = page.as_ref().and_then(identify).unwrap_or(Program::Unknown);
            if let (Program::Etcd(_), Some(page)) = (&program, page) {
                cluster_version = cluster_version.max(page["etcdcluster"].as_str().and_then(Version::parse));
            }
        }
        if program == Program::Unknown {
            let seen = reports.values().find_map(|other| other.programs.get(&member.id)).cloned();
            program = report.map(|_| Program::Quorate(None)).or(seen).unwrap_or(Program::Unknown);
        }
        let endpoint = answer.map(|answer| &answer.endpoint).or(record.client_ur_ls.first());
        members.push(Member {
            id: member.id,
            name: member.label(),
            is_learner: member.is_learner,
            peer_urls: record.peer_ur_ls.clone(),
            endpoint: endpoint.cloned().unwrap_or_default(),
            program,
            lag: report.and_then(Report::refusal).map_or_else(|| lag(member, latest), Err),
            report: report.cloned(),
            bytes_in_use: answer.and_then(|it| it.status.db_size_in_use.try_into().ok()).unwrap_or(0),
            disk: Disk::Unchecked,
        });
    }
    (members, cluster_version)
}

/// Returns the program of a member with this `/version` page. The status does not identify it, because Quorate presents
/// etcd's version there.
fn identify(page: &Value) -> Option<Program> {
    match page["quorate"].as_str() {
        Some(version) => Some(Program::Quorate(Some(version.to_owned()))),
        None => Version::parse(page["etcdserver"].as_str()?).map(Program::Etcd),
    }
}

/// Returns how many entries up to the index `latest` a member has not applied, or why the member is unusable.
fn lag(member: &doctor::Member, latest: u64) -> std::result::Result<u64, Cause> {
    let cause = |kind, problem: &str, advice: &str| Cause { kind, problem: problem.into(), advice: advice.into() };
    if let Some(shortage) = member.answer.iter().find_map(|answer| doctor::disk_shortage(&answer.status)) {
        return Err(cause(DISK_SPACE, &format!("is {shortage}"), "free up space, or enlarge its disk"));
    }
    match &member.answer {
        Ok(answer) if answer.status.leader == 0 => {
            Err(cause("no-leader", "has no leader", "wait, or check its connection to the other members"))
        }
        Ok(answer) => Ok(latest.saturating_sub(answer.status.raft_applied_index)),
        Err(_) if member.name.is_empty() => Err(cause(
            "unstarted",
            "was added but has not joined yet",
            "start it or remove it; if it is running, wait or read its log",
        )),
        Err(cause) => Err(cause.clone()),
    }
}

/// Returns whether an etcd member lists v2 keys, users or roles, or has v2 authentication enabled. This does not find
/// hidden keys, deleted keys that are still in etcd's log, or the data of members that run without `--enable-v2`.
async fn has_v2_data(config: &Config, members: &[Member], http_endpoints: &BTreeMap<u64, String>) -> bool {
    /// Each page, and the JSON pointer to its evidence. The list of roles always contains `root`.
    const PAGES: [(&str, &str); 4] = [
        ("/v2/auth/enable", "/enabled"),
        ("/v2/keys/", "/node/nodes/0"),
        ("/v2/auth/users", "/users/0"),
        ("/v2/auth/roles", "/roles/1"),
    ];
    for member in members.iter().filter(|member| member.runs_etcd() && member.lag.is_ok()) {
        let url = http_endpoints.get(&member.id).unwrap_or(&member.endpoint);
        for (path, evidence) in PAGES {
            let Ok(page) = web::get(config, url, path).await else { break };
            let json: Value = serde_json::from_str(&page.text).unwrap_or_default();
            if json.pointer(evidence).is_some_and(|found| found != false) {
                return true;
            }
        }
    }
    false
}

/// Returns whether a downgrade is in progress. etcd 3.5 does not report that in its status. But it refuses to validate
/// a second downgrade, and a validation changes nothing.
async fn is_downgrading(
    client: &Client,
    cluster: &Cluster,
    members: &[Member],
) -> std::result::Result<bool, tonic::Status> {
    if cluster.answers().any(|answer| answer.status.downgrade_info.as_ref().is_some_and(|info| info.enabled)) {
        return Ok(true);
    }
    let is_silent = |member: &&Member| matches!(member.program, Program::Etcd(Version { major: 3, minor: 5, .. }));
    let Some(voter) = members.iter().filter(is_silent).find(|it| !it.is_learner && it.lag.is_ok()) else {
        return Ok(false);
    };
    let request = DowngradeRequest { action: DowngradeAction::Validate.into(), version: "3.4".to_owned() };
    match client.at(&voter.endpoint).downgrade(request).await {
        Ok(_) => Ok(false),
        Err(status) if Reason::within(status.message()) == Error::DowngradeInProcess => Ok(true),
        // The cluster's version is below 3.5, which is an obstacle of its own.
        Err(status) if Reason::within(status.message()) == Error::InvalidDowngradeTargetVersion => Ok(false),
        Err(status) => Err(status),
    }
}
