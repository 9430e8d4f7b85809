//! The collected state of a cluster, and the checks of its members' status.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_api::etcdserverpb::{self as pb, StatusResponse};
use quorate_core::error::Error;
use quorate_member::status::Reason;

use crate::Page;
use crate::cause::{Cause, Problem, SHORT_OF_DISK, SHORT_OF_MEMORY};
use crate::data_loss::DataLoss;
use crate::expiry::WARNING_DAYS;
use crate::syncs::Syncs;
use crate::{kind, runbook};

/// The largest tolerated clock difference between members. etcd warns at the same difference.
const CLOCK_DIFFERENCE: Duration = Duration::from_secs(1);
/// How much slower than the fastest member a member may respond.
const SLOW_ANSWER: Duration = Duration::from_millis(100);
/// A member that has used this percentage of its quota is short of space.
const QUOTA_PERCENT: i64 = 80;
/// The advice for a store that is full or nearly full.
const FREE_SPACE: &str = "del unneeded keys, and run reclaim";
/// The advice for a store that needs all its data.
const RAISE_QUOTA: &str = "raise the quota with config set quota-backend-bytes=SIZE";

/// The record of each member, by cluster ID and member ID.
pub type Records = BTreeMap<(u64, u64), pb::Member>;

/// The state collected from the given endpoints.
#[derive(Clone, Debug, Default)]
pub struct Examined {
    /// The clusters that the endpoints belong to. More than one indicates a mistake in the list of endpoints.
    pub clusters: Vec<Cluster>,
    /// Unusable endpoints that do not belong to a known member.
    pub unreachable: Vec<(String, Cause)>,
    /// The problem with the backups, if they were checked and have one.
    pub backups: Option<Trouble>,
}

/// The state collected from one cluster.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    /// The ID.
    pub id: u64,
    /// The endpoints through which it was found.
    pub endpoints: Vec<String>,
    /// The members in the cluster's member list.
    pub members: Vec<Member>,
    /// The member ID and name of each active alarm.
    pub alarms: Vec<(u64, String)>,
    /// The voters that have lost their data, if there is no leader.
    pub data_loss: Option<DataLoss>,
}

/// A problem and its suggested fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// A description of the problem.
    pub problem: String,
    /// The suggested fix.
    pub advice: String,
}

/// The state collected from one member.
#[derive(Clone, Debug)]
pub struct Member {
    /// The ID.
    pub id: u64,
    /// The name, which is empty if the member has never started.
    pub name: String,
    /// Whether the member is a non-voting learner.
    pub is_learner: bool,
    /// The member's state, or the reason why the member could not be queried.
    pub answer: Result<Answer, Cause>,
}

/// The state that a member reported, and measurements of its responses.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    /// The endpoint that was queried.
    pub endpoint: String,
    /// The response to the Status call.
    pub status: StatusResponse,
    /// Whether the member has applied the entries that other members had committed.
    pub has_caught_up: bool,
    /// The fastest of several response times.
    pub took: Duration,
    /// Lower and upper bounds on how far the member's clock is ahead of the local clock, in seconds.
    pub clock: Option<(f64, f64)>,
    /// The speed of the member's disk.
    pub syncs: Option<Syncs>,
    /// The Quorate version, or `None` for etcd and for an endpoint that serves no HTTP.
    pub quorate: Option<String>,
    /// Whether the member has shown by gRPC that it runs Quorate. Use [`Answer::runs_quorate`].
    pub has_quorate_api: bool,
    /// The number of days until the member's certificate expires.
    pub certificate_days: Option<i64>,
}

/// A problem that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The affected member or endpoint, or `cluster`, `endpoints` or `backups`.
    pub subject: String,
    /// The machine-readable category, such as `no-leader`.
    pub kind: &'static str,
    /// A description of the problem.
    pub problem: String,
    /// The suggested fix.
    pub advice: String,
}

impl Finding {
    fn new(subject: &str, kind: &'static str, problem: &str, advice: &str) -> Self {
        Self { subject: subject.to_owned(), kind, problem: problem.to_owned(), advice: advice.to_owned() }
    }
}

impl Examined {
    /// Returns the text that follows a member's name, so that members of several clusters can be told apart.
    pub(crate) fn suffix(&self, cluster: &Cluster) -> String {
        if self.clusters.len() > 1 { format!(" of {:x}", cluster.id) } else { String::new() }
    }
}

impl Answer {
    /// Whether the member runs Quorate, as opposed to etcd.
    pub fn runs_quorate(&self) -> bool {
        self.has_quorate_api || self.quorate.is_some()
    }

    /// Takes the disk's latency from `/metrics`, and the quota if the status lacks it.
    pub fn read_metrics(&mut self, page: &Page) {
        self.syncs = Syncs::of(page);
        if self.status.db_size_quota == 0 {
            self.status.db_size_quota = page.metric("etcd_server_quota_backend_bytes").unwrap_or(0.0) as i64;
        }
    }

    /// Takes Quorate's version from the text of `/version`.
    pub fn read_version(&mut self, text: &str) {
        let version = text.split_once("\"quorate\":\"").and_then(|(_, rest)| rest.split('"').next());
        self.quorate = version.map(str::to_owned);
    }
}

impl Cluster {
    /// The states of the members that responded.
    pub fn answers(&self) -> impl Iterator<Item = &Answer> + Clone {
        self.members.iter().filter_map(|member| member.answer.as_ref().ok())
    }

    /// The leader's ID, which is 0 if there is none, and the term. Returns `None` if no member responded.
    pub fn leader(&self) -> Option<(u64, u64)> {
        // A member that is cut off may still report the leader of an earlier term.
        let latest = self.answers().map(|answer| &answer.status).max_by_key(|it| (it.leader != 0, it.raft_term))?;
        Some((latest.leader, latest.raft_term))
    }

    /// The most serious reason why writes fail although there is a leader and no alarm.
    pub fn write_failure(&self) -> Option<Cause> {
        // Only the leader knows that nothing commits, and it reports that first.
        let mut statuses = Vec::from_iter(self.answers().map(|answer| &answer.status));
        statuses.sort_by_key(|status| status.header.as_ref().is_none_or(|header| header.member_id != status.leader));
        statuses.into_iter().flat_map(|status| &status.errors).find_map(|error| Cause::of_cluster_error(error))
    }

    /// Whether the NOSPACE alarm is active, or a member is close to its quota.
    pub fn is_short_of_space(&self) -> bool {
        self.alarms_in_status().contains("NOSPACE")
            || self.answers().filter_map(quota_percent).any(|percent| percent >= QUOTA_PERCENT)
    }

    /// The names of the alarms that the members report in their status.
    pub fn alarms_in_status(&self) -> BTreeSet<String> {
        self.reported_alarms().into_iter().map(|(_, name)| name).collect()
    }

    /// The member ID and name of each alarm in the most recent status. Unlike the Alarm call, this needs no leader.
    pub fn reported_alarms(&self) -> Vec<(u64, String)> {
        let latest = self.answers().max_by_key(|answer| answer.status.raft_applied_index);
        let alarm = |error: &String| {
            let (member, name) = error.split_once("alarm:")?;
            Some((member.trim_start_matches("memberID:").trim().parse().unwrap_or(0), name.trim().to_owned()))
        };
        latest.into_iter().flat_map(|answer| &answer.status.errors).filter_map(alarm).collect()
    }
}

/// The member's own description of its lack of disk space, which names the directory and the missing bytes.
pub fn disk_shortage(status: &StatusResponse) -> Option<&String> {
    status.errors.iter().find(|error| error.starts_with(SHORT_OF_DISK))
}

/// Returns the member's description of an index that is too large for its memory.
pub fn memory_shortage(status: &StatusResponse) -> Option<&String> {
    status.errors.iter().find(|error| error.starts_with(SHORT_OF_MEMORY))
}

/// Describes the errors in a member's status, apart from alarms, a missing leader and [`Cluster::write_failure`].
pub fn own_errors(status: &StatusResponse) -> impl Iterator<Item = Cause> {
    let errors = status.errors.iter().filter(|error| !error.contains("alarm:") && Reason::of(error) != Error::NoLeader);
    errors.filter(|error| Cause::of_cluster_error(error).is_none()).map(|error| Cause::of_own_error(error))
}

impl Member {
    /// Whether the member was added, and nothing shows that it has been started.
    pub fn is_unstarted(&self) -> bool {
        self.name.is_empty() && matches!(self.answer, Err(Cause { kind: kind::UNREACHABLE | kind::SILENT, .. }))
    }

    /// The member's name, or its ID if it has no name yet.
    pub fn label(&self) -> String {
        if self.name.is_empty() { format!("{:x}", self.id) } else { self.name.clone() }
    }
}

/// Lists the commands that free space, in the order in which they must run. Each deletion creates a revision, and the
/// deleted data takes up space until that revision is compacted.
pub fn free_space(revision: Option<i64>) -> String {
    let (revision, rest) = match revision {
        Some(revision) => (revision.to_string(), " (add 1 for each del)"),
        None => ("REVISION".to_owned(), " (the latest revision)"),
    };
    format!("del unneeded keys, compaction {revision}{rest}, defrag, alarm disarm")
}

/// Runs all checks. Within a cluster, the most serious findings come first.
pub fn diagnose(examined: &Examined) -> Vec<Finding> {
    let mut found = Vec::new();
    for (endpoint, Cause { kind, problem, advice }) in &examined.unreachable {
        found.push(Finding::new(endpoint, kind, problem, advice));
    }
    let clusters = &examined.clusters;
    if clusters.len() > 1 {
        let list = clusters.iter().map(|cluster| format!("{:x} ({})", cluster.id, cluster.endpoints.join(", ")));
        let problem = format!("belong to {} clusters: {}", clusters.len(), list.collect::<Vec<_>>().join(", "));
        let advice = "pass only the endpoints of one cluster. If they should form one, keep one cluster, and add the other \
                      machines to it with member add and new data directories";
        found.push(Finding::new("endpoints", kind::CLUSTERS, &problem, advice));
    }
    for cluster in clusters {
        let mut of_cluster = diagnose_cluster(cluster);
        of_cluster.iter_mut().for_each(|finding| finding.subject += &examined.suffix(cluster));
        found.extend(of_cluster);
    }
    if let Some(Trouble { problem, advice }) = &examined.backups {
        found.push(Finding::new("backups", kind::BACKUP, problem, advice));
    }
    found
}

fn diagnose_cluster(cluster: &Cluster) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut add = |subject: &str, kind, problem: String, advice: &str| {
        found.push(Finding::new(subject, kind, &problem, advice));
    };
    if let Some(Cause { kind, problem, advice }) = cluster.write_failure() {
        add("cluster", kind, problem, &advice);
    }
    let mut answers: Vec<(String, &Answer)> = Vec::new();
    for member in &cluster.members {
        match &member.answer {
            Ok(answer) => answers.push((member.label(), answer)),
            Err(_) if member.is_unstarted() => {
                add(
                    &member.label(),
                    kind::UNSTARTED,
                    "was added but has never started".into(),
                    "start the member, or remove it",
                );
            }
            Err(cause @ Cause { kind: kind::UNREACHABLE, problem, advice }) => {
                let restart = "check the member's log to see why it exited, then start it";
                add(&member.label(), kind::SILENT, problem.clone(), if cause.is_refusal() { restart } else { advice });
            }
            Err(Cause { kind, problem, advice }) => add(&member.label(), kind, problem.clone(), advice),
        }
    }
    let voters = cluster.members.iter().filter(|member| !member.is_learner).count();
    let has_majority = answers.iter().filter(|(_, answer)| !answer.status.is_learner).count() > voters / 2;
    for (member, answer) in &answers {
        for Cause { kind, problem, advice } in own_errors(&answer.status) {
            add(member, kind, problem, &advice);
        }
        if answer.status.leader == 0 {
            let Cause { kind, problem, advice } = why_no_leader(cluster, has_majority);
            add(member, kind, problem, &advice);
        }
    }
    for (id, alarm) in &cluster.alarms {
        let member = cluster.members.iter().find(|member| member.id == *id);
        let subject = member.map_or_else(|| "cluster".to_owned(), Member::label);
        let advice = match alarm.as_str() {
            "NOSPACE" if cluster.answers().filter_map(quota_percent).max().is_some_and(|it| it < QUOTA_PERCENT) => {
                format!("the store is below its quota, so run alarm disarm. If the alarm returns: {FREE_SPACE}")
            }
            "NOSPACE" => format!("{RAISE_QUOTA}, or {FREE_SPACE}"),
            _ => format!("{}: see {}", corruption_advice(*id, voters), runbook::CORRUPT_ALARM),
        };
        add(&subject, kind::ALARM, format!("the {alarm} alarm is active"), &advice);
    }
    let fastest = answers.iter().map(|(_, answer)| answer.took).min().unwrap_or_default();
    for (member, answer) in &answers {
        // A missing leader or a full disk has its own finding, and explains the lag.
        if !answer.has_caught_up && answer.status.leader != 0 && disk_shortage(&answer.status).is_none() {
            let index = answer.status.raft_applied_index;
            let problem = format!("lags behind the other members: its applied index is {index}");
            add(member, kind::LAGGING, problem, "check the member's disk, CPU and network");
        }
        if answer.took > fastest.saturating_add(SLOW_ANSWER) {
            let (took, fastest) = (answer.took.as_millis(), fastest.as_millis());
            let problem = format!("responds in {took} ms, while the fastest member responds in {fastest} ms");
            add(member, kind::SLOW_MEMBER, problem, "check the member's CPU and network");
        }
        if let Some(Cause { kind, problem, advice }) = answer.syncs.and_then(Syncs::cause) {
            add(member, kind, problem, &advice);
        }
        if let Some(percent) = quota_percent(answer).filter(|percent| *percent >= QUOTA_PERCENT) {
            let problem = format!("has used {percent}% of its storage quota");
            add(member, kind::QUOTA, problem, &format!("{RAISE_QUOTA}, or {FREE_SPACE}"));
        }
        match answer.certificate_days {
            Some(days) if days < 0 => {
                add(member, kind::CERTIFICATE, "has an expired certificate".into(), "renew the certificate");
            }
            Some(days) if days < WARNING_DAYS => {
                add(
                    member,
                    kind::CERTIFICATE,
                    format!("has a certificate that expires in {days} days"),
                    "renew the certificate",
                );
            }
            _ => {}
        }
    }
    if let Some((ahead, behind, seconds)) = clock_difference(&answers) {
        let problem = format!("has a clock that is at least {seconds:.0} s ahead of {behind}'s");
        add(ahead, kind::CLOCK, problem, "synchronize both clocks with NTP");
    }
    // During a migration from etcd, only members that run the same program are compared.
    for is_quorate in [true, false] {
        let alike = cluster.answers().filter(|answer| answer.quorate.is_some() == is_quorate);
        let versions = Vec::from_iter(alike.map(version).collect::<BTreeSet<_>>());
        if versions.len() > 1 {
            let problem = format!("has members with different versions: {}", versions.join(", "));
            add("cluster", kind::VERSIONS, problem, "finish the upgrade");
        }
    }
    // A negative quota means no limit, and 0 that the quota is unknown.
    let quotas = answers.iter().map(|(member, answer)| (member, answer.status.db_size_quota)).filter(|it| it.1 != 0);
    let limit = |(_, bytes): &(_, i64)| u64::try_from(*bytes).unwrap_or(u64::MAX);
    if let Some((smallest, largest)) = quotas.clone().min_by_key(limit).zip(quotas.max_by_key(limit))
        && limit(&smallest) < limit(&largest)
    {
        let ((member, bytes), (other, _)) = (smallest, largest);
        let problem =
            format!("has a storage quota of {bytes} bytes, less than {other}, and stops all puts at that size");
        add(member, kind::UNEQUAL_QUOTAS, problem, "give all members the same --quota-backend-bytes");
    }
    if voters > 0 && voters.is_multiple_of(2) {
        let failures = match (voters - 1) / 2 {
            0 => "no failures".to_owned(),
            1 => "one failure".to_owned(),
            more => format!("{more} failures"),
        };
        let problem = format!("has {voters} voters and tolerates {failures}, the same as with {}", voters - 1);
        add("cluster", kind::EVEN_VOTERS, problem, "add or remove a member to get an odd number of voters");
    }
    found
}

/// Diagnoses a member that responds, but has no leader. `has_majority` is whether most voters respond.
fn why_no_leader(cluster: &Cluster, has_majority: bool) -> Cause {
    if let Some(loss) = &cluster.data_loss {
        return loss.cause();
    }
    let advice = match has_majority {
        true => "a majority is running, so check the peer URLs and the network between the members".to_owned(),
        false => Cause::from(Problem::NoLeader).advice,
    };
    Cause::new(kind::NO_LEADER, "has no leader, so it cannot accept writes", advice)
}

/// Returns the advice for a CORRUPT alarm that names `member`, in a cluster with this many `voters`.
fn corruption_advice(member: u64, voters: usize) -> &'static str {
    match (member, voters) {
        (0, _) => {
            "no majority agrees on the data, so waiting does not help. Restore the latest backup from before the alarm \
             into empty members"
        }
        (_, ..=2) => {
            "only a cluster of three or more voters rebuilds a member, so waiting does not help. Take a backup under a \
             new name, and replace the member's disk"
        }
        _ => {
            "if writes still work, wait, because the member is being rebuilt. Otherwise stop writing, run endpoint hashkv \
             --cluster, and replace the member whose hash differs"
        }
    }
}

/// The percentage of its quota that a member has used. etcd's quota limits the file size, and Quorate's limits the
/// bytes in use.
fn quota_percent(answer: &Answer) -> Option<i64> {
    let StatusResponse { db_size, db_size_in_use, db_size_quota, .. } = answer.status;
    let used = if answer.runs_quorate() { db_size_in_use } else { db_size };
    (db_size_quota > 0).then(|| i64::try_from(i128::from(used) * 100 / i128::from(db_size_quota)).unwrap_or(i64::MAX))
}

fn version(answer: &Answer) -> String {
    match &answer.quorate {
        Some(version) => format!("Quorate {version}"),
        None => format!("etcd {}", answer.status.version),
    }
}

/// Returns the member that is furthest ahead, the member that is furthest behind, and their minimum difference in
/// seconds. Returns `None` unless the difference certainly exceeds [`CLOCK_DIFFERENCE`].
fn clock_difference<'a>(answers: &'a [(String, &Answer)]) -> Option<(&'a str, &'a str, f64)> {
    let clocks = || answers.iter().filter_map(|(member, answer)| Some((member.as_str(), answer.clock?)));
    let (ahead, (at_least, _)) = clocks().max_by(|(_, a), (_, b)| a.0.total_cmp(&b.0))?;
    let (behind, (_, at_most)) = clocks().min_by(|(_, a), (_, b)| a.1.total_cmp(&b.1))?;
    let difference = at_least - at_most;
    (difference > CLOCK_DIFFERENCE.as_secs_f64()).then_some((ahead, behind, difference))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64) -> Member {
        let status = StatusResponse { leader: 1, version: "3.7.1".into(), ..Default::default() };
        let answer = Answer { status, has_caught_up: true, ..Default::default() };
        Member { id, name: format!("m{id}"), is_learner: false, answer: Ok(answer) }
    }

    fn cluster() -> Cluster {
        Cluster { members: vec![member(1), member(2), member(3)], ..Default::default() }
    }

    fn diagnose(cluster: &Cluster) -> Vec<Finding> {
        super::diagnose(&Examined { clusters: vec![cluster.clone()], ..Default::default() })
    }

    /// Who has which problem after `change` to the second of three healthy members.
    fn after(change: impl FnOnce(&mut Answer)) -> Vec<(String, &'static str)> {
        let mut cluster = cluster();
        change(cluster.members[1].answer.as_mut().unwrap());
        diagnose(&cluster).into_iter().map(|finding| (finding.subject, finding.kind)).collect()
    }

    #[test]
    fn a_healthy_cluster_needs_nothing() {
        assert_eq!(diagnose(&cluster()), []);
    }

    #[test]
    fn each_problem_of_a_member_is_named() {
        let of_m2 = |kind| vec![("m2".to_owned(), kind)];
        assert_eq!(after(|it| it.status.leader = 0), of_m2("no-leader"));
        let short =
            |it: &mut Answer| (it.has_caught_up, it.status.errors) = (false, vec!["short of disk space".into()]);
        assert_eq!(after(short), of_m2("disk-space"));
        assert_eq!(after(|it| it.status.errors = vec!["a new error".into()]), of_m2("error"));
        let diverged = "serves no clients, because its state is wrong or lost";
        assert_eq!(after(|it| it.status.errors = vec![diverged.into()]), of_m2("excluded"));
        assert_eq!(after(|it| it.has_caught_up = false), of_m2("lagging"));
        assert_eq!(after(|it| it.took = Duration::from_millis(101)), of_m2("slow-member"));
        assert_eq!(after(|it| it.certificate_days = Some(29)), of_m2("certificate"));
        assert_eq!(after(|it| it.certificate_days = Some(30)), []);
        let full = |it: &mut Answer| (it.status.db_size, it.status.db_size_quota) = (80, 100);
        assert_eq!(after(full), of_m2("quota"));
        assert_eq!(after(|it| it.status.version = "3.6.0".into()), [("cluster".to_owned(), "versions")]);
        assert_eq!(
            after(|it| it.quorate = Some("0.1.0".into())),
            [],
            "a migration from etcd is not an unfinished upgrade"
        );
    }

    #[test]
    fn only_a_corrupt_member_that_can_be_rebuilt_is_waited_for() {
        for (named, voters, passes) in [(2, 3, true), (0, 3, false), (2, 2, false), (1, 1, false)] {
            let members = (1..=voters).map(member).collect();
            let cluster = Cluster { members, alarms: vec![(named, "CORRUPT".into())], ..Default::default() };
            let advice = &diagnose(&cluster)[0].advice;
            assert_eq!(!advice.contains("waiting does not help"), passes, "{advice}");
            assert!(advice.ends_with("recovery.md#corrupt-alarm"), "{advice}");
        }
    }

    #[test]
    fn the_member_with_the_smallest_quota_is_named() {
        let of = |quotas: [i64; 3]| {
            let mut cluster = cluster();
            for (member, quota) in cluster.members.iter_mut().zip(quotas) {
                member.answer.as_mut().unwrap().status.db_size_quota = quota;
            }
            Vec::from_iter(diagnose(&cluster).into_iter().map(|finding| (finding.subject, finding.kind)))
        };
        assert_eq!(of([9, 5, 9]), [("m2".to_owned(), "unequal-quotas")]);
        assert_eq!(of([-1, -1, 9]), [("m3".to_owned(), "unequal-quotas")]);
        assert_eq!([of([9, 0, 9]), of([-1, -2, -1])], [[], []]);
    }

    #[test]
    fn the_quota_of_quorate_limits_what_is_in_use() {
        let mut of_quorate = Answer { quorate: Some("0.1.0".into()), ..Default::default() };
        of_quorate.status =
            StatusResponse { db_size: 99, db_size_in_use: 10, db_size_quota: 100, ..Default::default() };
        assert_eq!(quota_percent(&of_quorate), Some(10));
        assert_eq!(quota_percent(&Answer { quorate: None, ..of_quorate }), Some(99));
    }

    #[test]
    fn clocks_differ_only_if_the_uncertainty_of_both_is_less() {
        let mut cluster = cluster();
        let mut set = |clocks: [(f64, f64); 2]| {
            for (member, clock) in cluster.members.iter_mut().zip(clocks) {
                member.answer.as_mut().unwrap().clock = Some(clock);
            }
            diagnose(&cluster).first().map(|finding| (finding.subject.clone(), finding.problem.clone()))
        };
        assert_eq!(set([(-0.5, 0.5), (0.4, 1.4)]), None);
        assert_eq!(set([(-0.5, 0.5), (1.4, 2.4)]), None);
        let problem = "has a clock that is at least 3 s ahead of m1's".to_owned();
        assert_eq!(set([(-0.5, 0.5), (3.5, 4.5)]), Some(("m2".to_owned(), problem)));
    }

    #[test]
    fn members_that_do_not_answer_and_even_numbers_of_voters_are_named() {
        let mut cluster = cluster();
        cluster.members[1].answer = Err(Problem::ConnectionRefused.into());
        cluster.members.push(Member { id: 4, name: String::new(), answer: Err(Cause::unknown("no URL")), ..member(4) });
        cluster.alarms.push((1, "NOSPACE".into()));
        let found: Vec<_> = diagnose(&cluster).into_iter().map(|finding| (finding.subject, finding.kind)).collect();
        let expected = [("m2", "silent"), ("4", "unstarted"), ("m1", "alarm"), ("cluster", "even-voters")];
        assert_eq!(found, expected.map(|(subject, kind)| (subject.to_owned(), kind)));
    }

    #[test]
    fn nobody_is_told_to_start_a_member_that_is_starting() {
        let mut cluster = cluster();
        let cause = Cause { kind: "starting", problem: "is starting".into(), advice: "wait".into() };
        cluster.members[1].answer = Err(cause);
        assert_eq!(diagnose(&cluster), [Finding::new("m2", "starting", "is starting", "wait")]);
    }

    #[test]
    fn a_member_whose_certificate_has_expired_is_not_called_silent() {
        let mut cluster = cluster();
        cluster.members[1].answer = Err(Problem::CertificateExpired("then".into()).into());
        let found = &diagnose(&cluster)[0];
        assert_eq!(
            (found.subject.as_str(), found.kind, found.advice.as_str()),
            ("m2", "certificate", "renew the certificate")
        );
    }

    #[test]
    fn clusters_that_were_mixed_up_are_told_apart_and_each_is_judged() {
        let mut clusters = vec![Cluster { id: 0xa, ..cluster() }, Cluster { id: 0xb, ..cluster() }];
        clusters[1].alarms.push((1, "NOSPACE".into()));
        let found = super::diagnose(&Examined { clusters, ..Default::default() });
        let found: Vec<_> = found.iter().map(|finding| (finding.subject.as_str(), finding.kind)).collect();
        assert_eq!(found, [("endpoints", "clusters"), ("m1 of b", "alarm")]);
    }

    #[test]
    fn space_is_freed_by_deleting_first() {
        assert!(free_space(Some(7)).starts_with("del unneeded keys, compaction 7 "));
        assert!(free_space(None).contains("compaction REVISION"));
    }
}
