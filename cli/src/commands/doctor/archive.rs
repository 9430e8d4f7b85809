//! Checks the continuous backup through the members' metrics, so it needs no access to the storage.

use std::time::Duration;

use futures_util::future::join_all;

use crate::client::Config;
use crate::doctor::{Cluster, Examined, Finding};
use crate::{go, web};

/// The largest tolerated age of the newest restorable point. The alert `QuorateArchiveBehind` has the same limit.
const AGE_MAX: Duration = Duration::from_secs(60);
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
    fn of(metrics: &web::Page) -> Self {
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
}

/// Returns the findings and the notes about each cluster in which some member has `--archive`.
pub(super) async fn check(config: &Config, examined: &Examined) -> (Vec<Finding>, Vec<String>) {
    let (mut findings, mut notes) = (Vec::new(), Vec::new());
    for cluster in &examined.clusters {
        let suffix = if examined.clusters.len() > 1 { format!(" of {:x}", cluster.id) } else { String::new() };
        let members = read_members(config, cluster, &suffix).await;
        findings.extend(diagnose(&members));
        notes.extend(members.iter().filter_map(note));
    }
    (findings, notes)
}

async fn read_members(config: &Config, cluster: &Cluster, suffix: &str) -> Vec<Seen> {
    let members = cluster.members.iter().map(|member| async move {
        let answer = member.answer.as_ref().ok()?;
        let part = Part::of(&web::get(config, &answer.endpoint, "/metrics").await.ok()?);
        let is_leader = cluster.leader().is_some_and(|(leader, _)| leader == member.id);
        Some(Seen { name: member.label() + suffix, is_leader, part })
    });
    join_all(members).await.into_iter().flatten().collect()
}

fn diagnose(members: &[Seen]) -> Vec<Finding> {
    if members.iter().all(|member| member.part == Part::Disabled) {
        return Vec::new();
    }
    let findings = members.iter().filter_map(|Seen { name, is_leader, part }| {
        let (problem, advice) = match (*part, is_leader) {
            (Part::Disabled, _) => {
                let effect = if *is_leader { "and leads, so nothing is archived" } else { "unlike other members" };
                (format!("runs without --archive, {effect}"), "run Quorate with the same --archive on all members")
            }
            (Part::Standby, true) => ("is the leader, but does not write to the archive".to_owned(), READ_THE_LOG),
            (Part::Writer { revision: 0, age }, _) => (
                format!("knows no restorable point in the archive after leading for {}", go::format_duration(age)),
                "wait for the first base, or check this member's log",
            ),
            (Part::Writer { age, .. }, _) if age > AGE_MAX => {
                (format!("has not archived the changes of the last {}", go::format_duration(age)), READ_THE_LOG)
            }
            _ => return None,
        };
        Some(Finding { subject: name.clone(), kind: "archive", problem, advice: advice.to_owned() })
    });
    findings.collect()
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
        let members = [("a", leader), ("b", follower)];
        let members = members.map(|(name, part)| Seen { name: name.to_owned(), is_leader: name == "a", part });
        diagnose(&members).into_iter().map(|finding| format!("{} {}", finding.subject, finding.problem)).collect()
    }

    #[test]
    fn a_current_archive_or_none_at_all_needs_no_action() {
        assert!(problems(writer(7, 60), Part::Standby).is_empty());
        assert!(problems(Part::Disabled, Part::Disabled).is_empty());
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
