//! Converts the replies that the page has collected (`page/survey.js`) to the input of the checks.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_api::etcdserverpb::{self as pb, StatusResponse};
use quorate_api::quorate::flags::v1::{Flag, ListFlagsResponse};
use quorate_doctor::archive::{Archive, NoMetrics, Policy};
use quorate_doctor::cause::Problem;
use quorate_doctor::certificates::Observed;
use quorate_doctor::checkup::{Checkup, Outcome};
use quorate_doctor::flags::{Listings, Unlisted};
use quorate_doctor::migration::Report;
use quorate_doctor::reports::{Reported, Setups};
use quorate_doctor::setup::Setup;
use quorate_doctor::{Answer, Cause, Cluster, Examined, Member, Page, expiry};
use quorate_member::rpc::Rpc;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::json_gateway::parse_reply;

// These limits bound the size of the findings, each of which repeats a member's name.
const MEMBERS_MAX: usize = 64;
const NAME_CHARS_MAX: usize = 100;
const ERRORS_MAX: usize = 32;
const FLAGS_MAX: usize = 512;
/// The maximum number of findings, and of notes, in a reply.
const FINDINGS_MAX: usize = 200;

/// The [`Cause::kind`] of a member that may be healthy, but that the browser cannot read.
const UNCHECKED: &str = "unchecked";

/// The members' replies.
pub(super) struct Survey(Vec<Visit>);

/// One member's replies. A text is missing if its request has failed.
#[derive(Deserialize)]
struct Visit {
    /// In decimal.
    #[serde(deserialize_with = "decimal")]
    id: u64,
    name: String,
    client_urls: Vec<String>,
    is_learner: bool,
    /// The state of the process under `quorate dev`.
    process: Option<String>,
    /// The reply to the Status call, or else the reason why there is none.
    status: Option<String>,
    #[serde(default)]
    error: String,
    /// A reply after the member has had time to catch up.
    later_status: Option<String>,
    /// The fastest response time.
    #[serde(default)]
    took_ms: u32,
    /// The bounds of [`Answer::clock`].
    clock: Option<(f64, f64)>,
    metrics: Option<String>,
    setup: Option<String>,
    version: Option<String>,
    migration: Option<String>,
    health: Option<String>,
    /// The reply to the ListFlags call, or else the gRPC code and the message of its error.
    flags: Option<String>,
    #[serde(default)]
    flags_error: (i32, String),
}

fn decimal<'de, D: serde::Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
    String::deserialize(input)?.parse().map_err(serde::de::Error::custom)
}

impl Survey {
    pub(super) fn parse(text: &[u8]) -> Result<Self, String> {
        let mut visits: Vec<Visit> = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        let count = BTreeSet::from_iter(visits.iter().map(|visit| visit.id)).len();
        if count != visits.len() || !(1..=MEMBERS_MAX).contains(&count) {
            return Err(format!("expected 1 to {MEMBERS_MAX} members with different IDs"));
        }
        for visit in &mut visits {
            visit.name = visit.name.chars().take(NAME_CHARS_MAX).collect();
        }
        visits.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        Ok(Self(visits))
    }

    /// Runs the checks at the Unix time `now`. The result has the `findings` and `notes` of `doctor -w json`, and
    /// `unchecked` with the members that the browser could not read.
    pub(super) fn check(self, policy: Policy, now: i64) -> Value {
        let Outcome { mut findings, mut notes, is_complete } = self.checkup(policy, now).run();
        let omitted = findings.len().saturating_sub(FINDINGS_MAX) + notes.len().saturating_sub(FINDINGS_MAX);
        findings.truncate(FINDINGS_MAX);
        notes.truncate(FINDINGS_MAX);
        if omitted > 0 {
            notes.push(format!("The list is incomplete. Run \"quoratectl doctor\" to see {omitted} more."));
        }
        let [unchecked, findings] = [true, false].map(|is_unchecked| {
            let selected = findings.iter().filter(|it| (it.kind == UNCHECKED) == is_unchecked);
            Value::from_iter(selected.map(
                |it| json!({ "subject": it.subject, "kind": it.kind, "problem": it.problem, "advice": it.advice }),
            ))
        });
        json!({ "findings": findings, "unchecked": unchecked, "notes": notes, "incomplete": !is_complete })
    }

    fn checkup(&self, policy: Policy, now: i64) -> Checkup {
        let Self(visits) = self;
        let setups =
            Vec::from_iter(visits.iter().map(|visit| Setup::parse(visit.setup.as_deref().unwrap_or_default())));
        let member = |(visit, own): (&Visit, &Setup)| {
            let answer = visit.answer(own, &setups);
            Member { id: visit.id, name: visit.name.clone(), is_learner: visit.is_learner, answer }
        };
        let mut cluster = Cluster { members: visits.iter().zip(&setups).map(member).collect(), ..Cluster::default() };
        cluster.alarms = cluster.reported_alarms();
        let committed = cluster.answers().map(|answer| answer.status.raft_index).max().unwrap_or(0);
        let (mut reports, mut certificates) = (Setups(Default::default()), Vec::new());
        let mut flags = Listings::default();
        for ((member, visit), setup) in cluster.members.iter_mut().zip(visits).zip(setups) {
            let (label, metrics) = (member.label(), visit.metrics());
            let Ok(answer) = &mut member.answer else { continue };
            if let Some(later) = status(visit.later_status.as_deref()) {
                answer.status.raft_applied_index = later.raft_applied_index;
            }
            answer.has_caught_up = answer.status.raft_applied_index >= committed;
            let mut observed = Observed::new(label, metrics.as_ref(), Vec::new());
            if visit.client_urls.iter().any(|url| url.starts_with("https://")) {
                answer.certificate_days = observed.take_leaf().map(|not_after| expiry::days_left(not_after, now));
            }
            certificates.push(observed);
            flags.0.insert((cluster.id, visit.id), visit.flags(answer));
            reports.0.insert((cluster.id, visit.id), Reported::new(setup, metrics.as_ref()));
        }
        let record = |visit: &Visit| pb::Member { client_ur_ls: visit.client_urls.clone(), ..Default::default() };
        let records = visits.iter().map(|visit| ((cluster.id, visit.id), record(visit))).collect();
        let examined = Examined { clusters: vec![cluster], ..Examined::default() };
        let answered = examined.clusters[0].members.iter().zip(visits).filter(|(member, _)| member.answer.is_ok());
        let metrics = answered.map(|(member, visit)| (member, visit.metrics().ok_or(NoMetrics::Failed)));
        let mut archive = Archive::new(&examined, &examined.clusters[0], metrics);
        archive.policy = archive.is_in_use().then_some(policy);
        Checkup {
            examined,
            records,
            setups: reports,
            flags,
            certificates,
            own_certificates: Vec::new(),
            archives: vec![archive],
            now,
        }
    }
}

fn status(text: Option<&str>) -> Option<StatusResponse> {
    let mut status: StatusResponse = parse_reply(Rpc::Status, text?.as_bytes())?;
    status.errors.truncate(ERRORS_MAX);
    Some(status)
}

impl Visit {
    fn metrics(&self) -> Option<Page> {
        Some(Page { text: self.metrics.clone()?, date: None })
    }

    fn flags(&self, answer: &Answer) -> Result<Vec<Flag>, Unlisted> {
        let (code, message) = &self.flags_error;
        match self.flags.as_ref().and_then(|text| parse_reply(Rpc::ListFlags, text.as_bytes())) {
            Some(ListFlagsResponse { flags }) => Ok(flags.into_iter().take(FLAGS_MAX).collect()),
            None if !answer.runs_quorate() => Err(Unlisted::Etcd),
            None => Err(Unlisted::of_error(tonic::Code::from(*code).into(), message)),
        }
    }

    /// Returns the member's state, or the reason why it has none. `own` is its `/setup`, and `all` has every member's.
    fn answer(&self, own: &Setup, all: &[Setup]) -> Result<Answer, Cause> {
        if let Some(cause) = self.migration.as_deref().and_then(Report::parse).and_then(|report| report.refusal()) {
            return Err(cause);
        }
        let status = match (status(self.status.as_deref()), self.health.as_deref().and_then(Problem::of_health)) {
            (_, Some(problem @ (Problem::AwaitingMembers(_) | Problem::OutOfService(_)))) | (None, Some(problem)) => {
                return Err(own.explain(problem));
            }
            (Some(status), _) => status,
            (None, None) => return Err(self.why_silent(all)),
        };
        let took = Duration::from_millis(self.took_ms.into());
        let mut answer = Answer { status, took, clock: self.clock, ..Answer::default() };
        self.metrics().iter().for_each(|page| answer.read_metrics(page));
        answer.read_version(self.version.as_deref().unwrap_or_default());
        Ok(answer)
    }

    /// A browser does not reveal why a connection fails, and often has a route to only one member. So a member counts as
    /// down only if its peers cannot reach it either.
    fn why_silent(&self, setups: &[Setup]) -> Cause {
        let dials = setups.iter().filter_map(|setup| setup.peers.iter().find(|peer| peer.id == self.id));
        let failures: Option<Vec<&str>> = dials.map(|peer| peer.failure.as_deref()).collect();
        match (self.process.as_deref(), failures.unwrap_or_default().first()) {
            _ if self.client_urls.is_empty() => Cause::of_missing_urls(),
            (Some("paused"), _) => Problem::Hung.into(),
            (Some("stopped"), _) | (None, Some(&"refused")) => Problem::ConnectionRefused.into(),
            (None, Some(&"unresolved")) => Problem::UnresolvedHost.into(),
            (None, Some(_)) if self.metrics.is_none() => Problem::TimedOut.into(),
            _ => Cause {
                kind: UNCHECKED,
                problem: format!("was not checked, because this browser cannot read its status ({})", self.error),
                advice: "run quoratectl doctor on a machine that reaches all members".to_owned(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000;

    /// Returns the result for three healthy members, after `change` to their replies.
    fn after(change: impl FnOnce(&mut [Value; 3])) -> Value {
        let mut visits = [1, 2, 3].map(|id| {
            let status = json!({ "leader": "1", "raftIndex": "9", "raftAppliedIndex": "9", "version": "3.7.0" });
            json!({ "id": id.to_string(), "name": format!("m{id}"), "client_urls": ["https://a:1"], "is_learner": false,
                "status": status.to_string(), "metrics": "", "version": r#"{"quorate":"1"}"# })
        });
        change(&mut visits);
        Survey::parse(json!(visits).to_string().as_bytes()).unwrap().check(Policy::OfLeader, NOW)
    }

    fn summary(result: &Value) -> String {
        let entries = ["findings", "unchecked"].into_iter().flat_map(|list| result[list].as_array().unwrap());
        Vec::from_iter(entries.map(|it| format!("{} {}", it["subject"], it["kind"]).replace('"', ""))).join(", ")
    }

    #[test]
    fn each_reply_reaches_its_check() {
        assert_eq!(summary(&after(|_| {})), "");
        let certificate = format!("{}{{kind=\"leaf\",usage=\"server\"}} {}", quorate_tls::pki::InUse::METRIC, NOW + 1);
        let halted = r#"{"phase":"following","member":"2","halted":"why"}"#;
        for (field, value, expected) in [
            ("took_ms", json!(200), "m2 slow-member"),
            ("later_status", json!(r#"{"raftAppliedIndex":"8"}"#), "m2 lagging"),
            ("version", json!(r#"{"quorate":"2"}"#), "cluster versions"),
            ("metrics", json!(certificate), "m2 certificate"),
            ("metrics", json!("quorate_disk_free_bytes 1\nquorate_disk_needed_bytes 9"), "m2 disk-margin"),
            (
                "metrics",
                json!(r#"quorate_prefix_quota_used_ratio{each="true",prefix="/"} 0.9"#),
                "cluster prefix-quota",
            ),
            ("metrics", json!("quorate_archive_is_writer 0"), "m1 archive, m3 archive"),
            ("setup", json!(r#"{"peers":[{"id":"3","failure":"tls"}]}"#), "m2 peer"),
            ("health", json!(r#"{"reason":"short of disk space"}"#), "m2 disk-space"),
            ("flags", json!(r#"{"flags":[{"name":"a","scope":"SHARED","risk":"b"}]}"#), "m2 unsafe-flag"),
            (
                "metrics",
                json!("quorate_recent_syncs 9\nquorate_recent_slow_syncs 3\nquorate_recent_slow_sync_seconds 1"),
                "m2 slow-disk",
            ),
            ("migration", json!(halted), "m2 halted"),
        ] {
            assert_eq!(summary(&after(|visits| visits[1][field] = value)), expected, "{field}");
        }
    }

    #[test]
    fn a_member_is_down_only_if_no_peer_reaches_it() {
        for (failures, expected) in [
            ([json!("refused"), json!("refused")], "m3 silent"),
            ([json!("timeout"), json!("timeout")], "m3 silent"),
            ([json!("refused"), Value::Null], "m3 unchecked"),
            ([Value::Null, Value::Null], "m3 unchecked"),
        ] {
            let result = after(|visits| {
                (visits[2]["status"], visits[2]["metrics"]) = (Value::Null, Value::Null);
                for (visit, failure) in visits.iter_mut().zip(failures) {
                    visit["setup"] = json!({ "peers": [{ "id": "3", "failure": failure }] }).to_string().into();
                }
            });
            assert_eq!(summary(&result), expected);
        }
    }

    #[test]
    fn the_report_of_one_member_explains_why_no_member_has_a_leader() {
        for (is_quorum_lost, expected) in [
            (true, "m3 lost-quorum, m1 lost-quorum, m2 lost-quorum"),
            (false, "m3 no-leader, m1 no-leader, m2 no-leader"),
        ] {
            let result = after(|visits| {
                let leaderless = json!({ "version": "3.7.0" }).to_string();
                visits.iter_mut().for_each(|visit| visit["status"] = leaderless.clone().into());
                visits[2]["status"] = Value::Null;
                visits[2]["health"] = r#"{"reason":"RAFT NO LEADER"}"#.into();
                let setup = json!({ "voters_without_data": ["m3", "m2"], "is_quorum_lost": is_quorum_lost });
                visits[0]["setup"] = setup.to_string().into();
            });
            assert_eq!(summary(&result), expected);
            assert!(result["findings"][1]["problem"].to_string().contains("lost their data (m2, m3)"), "{result}");
        }
    }

    #[test]
    fn the_number_of_findings_is_limited() {
        let errors = Vec::from_iter((0..ERRORS_MAX).map(|number| format!("error {number}")));
        let status = json!({ "leader": "1", "errors": errors }).to_string();
        let visits = Value::from_iter((1..=MEMBERS_MAX).map(|id| {
            json!({ "id": id.to_string(), "name": format!("m{id}"), "client_urls": ["http://a:1"], "is_learner": false,
                "status": status })
        }));
        let result = Survey::parse(visits.to_string().as_bytes()).unwrap().check(Policy::OfLeader, NOW);
        assert_eq!(result["findings"].as_array().unwrap().len(), FINDINGS_MAX);
        assert!(result["notes"].to_string().contains("The list is incomplete"));
    }

    #[test]
    fn extreme_values_cause_no_panic_and_no_huge_reply() {
        let names = "quorate_disk_free_bytes quorate_disk_needed_bytes quorate_disk_inodes quorate_disk_free_inodes \
            quorate_archive_is_writer quorate_archive_restorable_revision quorate_archive_restorable_age_seconds \
            quorate_archive_interval_seconds quorate_archive_oldest_timestamp_seconds quorate_archive_timeline{id=\"1\"} \
            quorate_archive_failing_seconds{task=\"base\"} etcd_server_quota_backend_bytes \
            quorate_certificate_expiry_timestamp_seconds{kind=\"leaf\",usage=\"server\"}";
        for number in ["NaN", "inf", "-inf", "1e19", "-1e19", "0"] {
            let result = after(|visits| {
                let status = json!({ "dbSizeInUse": i64::MAX.to_string(), "raftIndex": u64::MAX.to_string(),
                    "errors": vec!["e"; 1000] });
                visits[0]["status"] = status.to_string().into();
                visits[0]["metrics"] =
                    names.split(' ').map(|name| format!("{name} {number}\n")).collect::<String>().into();
                (visits[0]["name"], visits[0]["took_ms"]) = ("n".repeat(100_000).into(), u32::MAX.into());
                (visits[0]["clock"], visits[1]["clock"]) = (json!([1e308, 1e308]), json!([-1e308, -1e308]));
            });
            assert!(summary(&result).contains("clock") && result.to_string().len() < 20_000, "{number}");
        }
    }
}
