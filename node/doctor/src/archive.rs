//! Checks the continuous backup through the members' metrics and the cluster's policy, so it needs no access to the storage.

mod policy;

use std::time::Duration;

use quorate_etcd::go;
use quorate_member::archive::WallTime;

pub use self::policy::Policy;
use crate::kind;
use crate::{Cluster, Examined, Finding, Member, Page};

/// The largest tolerated age of the newest restorable point. The alert `QuorateArchiveBehind` has the same limit.
const AGE_MAX: Duration = Duration::from_secs(60);
/// With a long `--archive-interval`, the age may instead exceed that interval by this much.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// A task may fail for this long, because the leader retries.
const FAILING_MAX: Duration = Duration::from_secs(20);
/// A gap or a fork cannot be repaired, so it is a finding only for this time. Its alert lasts as long.
const GAP_AGE_MAX: Duration = Duration::from_secs(3_600);
/// The label of each task in the metrics, its description, and the advice if it fails.
const TASKS: [(&str, &str, &str); 6] = [
    ("changes", "upload changes to the archive", "check the credentials, the network and the free space"),
    ("base", "store or read a base in the archive", "check the free space, size limits and lifecycle rules"),
    ("listing", "open or list the archive", "check the URL, the credentials and the permissions"),
    ("head", "replace the archive's head", "allow the objects in heads/ to be replaced"),
    ("merge", "merge the archive's small objects", "check the free space, and allow uploads and reads of 32 MiB"),
    ("deletion", "delete old objects from the archive", "allow deletions, or set --archive-retention 0"),
];
const READ_THE_LOG: &str = "check this member's log for errors of the archive";

/// One member's part in archiving.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    /// The member runs without `--archive`.
    Disabled,
    Standby,
    /// The member uploads. The revision is 0 if it knows no restorable point.
    Writer {
        revision: i64,
        age: Duration,
    },
}

impl Part {
    fn of(metrics: &Page) -> Self {
        let whole = |name| metrics.metric(name).map(|value| value as i64);
        match whole("quorate_archive_is_writer") {
            None => Self::Disabled,
            Some(0) => Self::Standby,
            Some(_) => Self::Writer {
                revision: whole("quorate_archive_restorable_revision").unwrap_or(0),
                age: Duration::from_secs(whole("quorate_archive_restorable_age_seconds").unwrap_or(0).unsigned_abs()),
            },
        }
    }
}

/// A member whose metrics could be read.
struct Seen {
    name: String,
    is_leader: bool,
    part: Part,
    metrics: Page,
}

impl Seen {
    /// Returns a metric of the archive in seconds, or zero if the member's version lacks it.
    fn duration(&self, name: &str) -> Duration {
        let seconds = self.metrics.metric(&format!("quorate_archive_{name}"));
        seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()).unwrap_or_default()
    }

    /// Returns the fingerprint of the member's public keys, if it encrypts.
    fn recipients(&self) -> Option<&str> {
        self.label("recipients", "fingerprint").filter(|fingerprint| *fingerprint != "none")
    }

    fn place(&self) -> Option<&str> {
        self.label("location", "url")
    }

    /// Returns the place without its S3 endpoint, because each node may reach one bucket through its own endpoint.
    fn storage(&self) -> Option<&str> {
        self.place()?.split("?endpoint=").next()
    }

    fn label(&self, metric: &str, name: &str) -> Option<&str> {
        self.metrics.text.split_once(&format!("quorate_archive_{metric}{{{name}=\""))?.1.split("\"} ").next()
    }
}

/// Why a member's metrics could not be read.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs)]
pub enum NoMetrics {
    TimedOut,
    Failed,
}

/// The state of one cluster's archive.
pub struct Archive {
    cluster: Cluster,
    suffix: String,
    members: Vec<Seen>,
    /// A note for each member whose metrics are unavailable.
    unchecked: Vec<String>,
    /// The caller sets this if the archive [is in use](Self::is_in_use).
    pub policy: Option<Policy>,
}

impl Archive {
    /// Reads the `metrics` of the members of `cluster` that respond.
    pub fn new<'a>(
        examined: &Examined,
        cluster: &Cluster,
        metrics: impl IntoIterator<Item = (&'a Member, Result<Page, NoMetrics>)>,
    ) -> Self {
        let (suffix, mut members, mut unchecked) = (examined.suffix(cluster), Vec::new(), Vec::new());
        for (member, page) in metrics {
            let (name, is_leader) = (member.label() + &suffix, cluster.leader().is_some_and(|(id, _)| id == member.id));
            match page {
                Ok(metrics) => members.push(Seen { name, is_leader, part: Part::of(&metrics), metrics }),
                Err(NoMetrics::TimedOut) => {
                    unchecked.push(format!("The metrics of {name} have timed out, so any archive was not checked."));
                }
                Err(NoMetrics::Failed) => unchecked.push(format!(
                    "The metrics of {name} are unavailable, so its clock, its disk and any archive were not checked. \
                     If it has --listen-client-http-urls, read /metrics there."
                )),
            }
        }
        Self { cluster: cluster.clone(), suffix, members, unchecked, policy: None }
    }

    /// Whether some member has `--archive`.
    pub fn is_in_use(&self) -> bool {
        self.members.iter().any(|member| member.part != Part::Disabled)
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        let of_policy = self.policy.iter().flat_map(|it| it.findings(&self.cluster, &self.members, &self.suffix));
        diagnose(&self.members).into_iter().chain(of_policy).collect()
    }

    pub(crate) fn notes(&self) -> Vec<String> {
        let notes = self.members.iter().filter_map(note).chain(self.members.iter().filter_map(timeline_note));
        let endpoints = self.members.iter().filter_map(|member| endpoint_note(member, &self.members));
        notes.chain(endpoints).chain(self.policy.iter().filter_map(Policy::note)).collect()
    }

    /// Describes each check that was skipped.
    pub(crate) fn skipped(&self) -> Vec<String> {
        let older = self.members.iter().filter(|it| it.part != Part::Disabled && it.place().is_none());
        let places =
            older.map(|it| format!("The --archive of {} was not checked, because its version is older.", it.name));
        let policy = self.policy.as_ref().and_then(Policy::skipped);
        self.unchecked.iter().cloned().chain(places).chain(policy).collect()
    }
}

fn diagnose(members: &[Seen]) -> Vec<Finding> {
    if members.iter().all(|member| member.part == Part::Disabled) {
        return Vec::new();
    }
    let findings = members.iter().flat_map(|member| {
        let finding =
            |(problem, advice)| Finding { subject: member.name.clone(), kind: kind::ARCHIVE, problem, advice };
        // A refusal to upload plaintext also shows as a lag and a failure, whose advice would mislead.
        if let (Some((problem, advice)), Part::Writer { revision: 0, .. }) = (plaintext(member), member.part) {
            return vec![finding((problem, advice.to_owned()))];
        }
        let place = other_place(member, members).or_else(|| unshared(member));
        let others = [lag(member), gap(member), fork(member), plaintext(member), place].into_iter().flatten();
        let problems = others.map(|(problem, advice)| (problem, advice.to_owned())).chain(failures(member));
        problems.map(finding).collect()
    });
    findings.collect()
}

/// Returns the problem and the advice if the archive is behind because of this member, or would be if it led.
fn lag(member: &Seen) -> Option<(String, &'static str)> {
    let age_max = AGE_MAX.max(member.duration("interval_seconds").saturating_add(DELAY_MAX));
    Some(match (member.part, member.is_leader) {
        (Part::Disabled, is_leader) => {
            let effect = if is_leader { "and leads, so nothing is archived" } else { "unlike other members" };
            (format!("runs without --archive, {effect}"), "run Quorate with the same --archive on all members")
        }
        (Part::Standby, true) => ("is the leader, but does not write to the archive".to_owned(), READ_THE_LOG),
        (Part::Writer { revision: 0, age }, _) => (
            format!("knows no restorable point in the archive after leading for {}", go::format_duration(age)),
            "wait for the first base, or check this member's log",
        ),
        (Part::Writer { age, .. }, _) if age > age_max => {
            (format!("has not archived the changes of the last {}", go::format_duration(age)), READ_THE_LOG)
        }
        _ => return None,
    })
}

fn failures(member: &Seen) -> impl Iterator<Item = (String, String)> {
    TASKS.into_iter().filter_map(|(label, task, advice)| {
        let time = member.duration(&format!("failing_seconds{{task=\"{label}\"}}"));
        let problem = format!("has failed to {task} for {}", go::format_duration(time));
        (time > FAILING_MAX).then(|| (problem, format!("{advice}; this member's log has the error")))
    })
}

fn gap(member: &Seen) -> Option<(String, &'static str)> {
    let age = Some(member.duration("gap_age_seconds")).filter(|age| !age.is_zero() && *age <= GAP_AGE_MAX)?;
    let problem = format!("found a gap in the archive {} ago, so some revisions are lost", go::format_duration(age));
    Some((problem, "run \"archive verify\", and look for an outage, a lifecycle rule or a changed --archive"))
}

fn fork(member: &Seen) -> Option<(String, &'static str)> {
    let age = Some(member.duration("fork_age_seconds")).filter(|age| !age.is_zero() && *age <= GAP_AGE_MAX)?;
    let problem = format!("found a fork in the archive {} ago, and started a new timeline", go::format_duration(age));
    Some((problem, "give any copy of this cluster another --archive; otherwise check for lost writes"))
}

fn plaintext(member: &Seen) -> Option<(String, &'static str)> {
    let timeline = member.label("encrypted_neighbor", "id")?;
    let problem = match member.label("timeline", "id") {
        Some(_) => format!("uploads plaintext to the archive, beside the encrypted timeline {timeline}"),
        None => format!("archives nothing, because it would upload plaintext beside the encrypted timeline {timeline}"),
    };
    Some((problem, "restart the members with --archive-recipients; if you want plaintext, use another --archive"))
}

fn unshared(member: &Seen) -> Option<(String, &'static str)> {
    let time = Some(member.duration("failing_seconds{task=\"lookup\"}")).filter(|time| !time.is_zero())?;
    let problem = format!("has not found the leader's uploads in its own archive for {}", go::format_duration(time));
    Some((problem, "check that all members mount the same storage and can read it; this member's log has the error"))
}

/// Compares the member's `--archive` with the most common one. In a tie, the leader's counts.
fn other_place(member: &Seen, members: &[Seen]) -> Option<(String, &'static str)> {
    let sharers = |it: &Seen| members.iter().filter(|other| other.storage() == it.storage()).count();
    let model = members.iter().filter(|it| it.place().is_some()).max_by_key(|it| (sharers(it), it.is_leader))?;
    let (own, usual) = member.place().zip(model.place()).filter(|_| member.storage() != model.storage())?;
    let problem = format!("archives to {own}, but {} archives to {usual}", model.name);
    Some((problem, "give all members the same --archive, because each place gets only the changes of its leaders"))
}

/// Returns a note if the first member with the same bucket and prefix has another endpoint.
fn endpoint_note(member: &Seen, members: &[Seen]) -> Option<String> {
    let first = members.iter().find(|it| it.storage() == member.storage())?;
    let (own, other) = member.place().zip(first.place()).filter(|(own, other)| own != other)?;
    Some(format!(
        "{} archives to {own}, and {} to {other}. Both endpoints must serve the same bucket.",
        member.name, first.name
    ))
}

fn timeline_note(member: &Seen) -> Option<String> {
    let oldest = match member.duration("oldest_timestamp_seconds").as_secs() {
        0 => "not known yet".to_owned(),
        seconds => WallTime(seconds.saturating_mul(1_000)).to_string(),
    };
    let timeline = member.label("timeline", "id")?;
    let place = member.place().map(|place| format!(" It is stored in {place}.")).unwrap_or_default();
    Some(format!("The timeline is {timeline}. Its oldest restorable time is {oldest}.{place}"))
}

fn note(Seen { name, part, .. }: &Seen) -> Option<String> {
    let Part::Writer { revision: revision @ 1.., age } = *part else { return None };
    let age = go::format_duration(age);
    Some(format!("{name} writes the archive. Its newest restorable point is revision {revision}, and is {age} old."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn writer(revision: i64, seconds: u64) -> Part {
        Part::Writer { revision, age: Duration::from_secs(seconds) }
    }

    fn problems(leader: Part, follower: Part) -> Vec<String> {
        problems_with([(leader, ""), (follower, "")])
    }

    /// Gives the leader and the follower one further metric each.
    fn problems_with([leader, follower]: [(Part, &str); 2]) -> Vec<String> {
        let members = [("a", leader), ("b", follower)].map(|(name, (part, metric))| {
            let metrics = Page { text: format!("quorate_archive_{metric}"), date: None };
            Seen { name: name.to_owned(), is_leader: name == "a", part, metrics }
        });
        diagnose(&members)
            .into_iter()
            .chain(policy::compare_flags(&members))
            .map(|finding| format!("{} {}", finding.subject, finding.problem))
            .collect()
    }

    #[test]
    fn a_current_archive_or_none_at_all_needs_no_action() {
        assert!(problems(writer(7, 60), Part::Standby).is_empty());
        assert!(problems(Part::Disabled, Part::Disabled).is_empty());
    }

    #[test]
    fn only_lasting_failures_new_gaps_and_different_keys_are_reported() {
        let [one, other, none] = ["1", "2", "none"].map(|it| format!("recipients{{fingerprint=\"{it}\"}} 1"));
        for (age, leader, follower, expected) in [
            (630, "interval_seconds 600", "", ""),
            (631, "interval_seconds 600", "", "a has not archived the changes of the last 10m31s"),
            (0, r#"failing_seconds{task="head"} 20"#, "", ""),
            (0, r#"failing_seconds{task="head"} 21"#, "", "a has failed to replace the archive's head for 21s"),
            (
                0,
                "",
                r#"failing_seconds{task="lookup"} 3"#,
                "b has not found the leader's uploads in its own archive for 3s",
            ),
            (0, "gap_age_seconds 0", "gap_age_seconds 3601", ""),
            (0, "", "gap_age_seconds 5", "b found a gap in the archive 5s ago, so some revisions are lost"),
            (0, one.as_str(), one.as_str(), ""),
            (0, none.as_str(), "", ""),
            (0, r#"location{url="/x"} 1"#, r#"location{url="/x"} 1"#, ""),
            (0, r#"location{url="/x"} 1"#, "", ""),
            (0, r#"location{url="/x"} 1"#, r#"location{url="/y"} 1"#, "b archives to /y, but a archives to /x"),
            (0, r#"location{url="s3://b/?endpoint=http://x"} 1"#, r#"location{url="s3://b/"} 1"#, ""),
            (0, "retention_seconds 60", "retention_seconds 6", "b has another --archive-retention than a"),
            (0, one.as_str(), other.as_str(), "b encrypts the archive for other keys than a"),
            (0, none.as_str(), one.as_str(), "a does not encrypt the archive, unlike b"),
        ] {
            assert_eq!(problems_with([(writer(7, age), leader), (Part::Standby, follower)]).concat(), expected);
        }
    }

    #[test]
    fn each_problem_names_its_member() {
        for (leader, follower, expected) in [
            (writer(7, 61), Part::Standby, "a has not archived the changes of the last 1m1s"),
            (writer(0, 5), Part::Standby, "a knows no restorable point in the archive after leading for 5s"),
            (writer(7, 0), Part::Disabled, "b runs without --archive, unlike other members"),
            (Part::Disabled, Part::Standby, "a runs without --archive, and leads, so nothing is archived"),
            (Part::Standby, Part::Standby, "a is the leader, but does not write to the archive"),
        ] {
            assert_eq!(problems(leader, follower), [expected]);
        }
    }
}
