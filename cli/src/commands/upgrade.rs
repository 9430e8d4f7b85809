//! `upgrade finalize`, and the note about a pending upgrade that `status` and `doctor` print.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_api::quorate::upgrade::v1::{FinalizeRequest, LevelsRequest, LevelsResponse};
use quorate_core::entry::BASELINE;
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use crate::client::Client;
use crate::doctor::{Cluster, Member};
use crate::escape;
use crate::failure::{Failure, Result, status_text};
use crate::line::Context;
use crate::members::examine::{client_for_learners, examine_after_election};
use crate::print::Done;
use crate::progress::Progress;

/// `upgrade finalize`. The cluster's leader decides, so the command also works if it reaches only one member.
pub(super) async fn finalize(context: &Context) -> Result<()> {
    context.no_arguments("upgrade finalize does not accept arguments")?;
    let client = Arc::new(Client::create(context.config()?)?.silent());
    let progress = Progress::endless("asking the members");
    let (cluster, _) = examine_after_election(&client).await?;
    let levels = Levels::fetch(&client, &cluster).await;
    let step = levels.step();
    let is_suitable = |member: &&Member| !member.is_learner && levels.obstacle(member).is_none();
    // The leader comes first, because a follower that has stepped aside would not apply the raise.
    let follows = |member: &&Member| member.answer.as_ref().is_ok_and(|answer| answer.status.leader != member.id);
    let voter = cluster.members.iter().filter(is_suitable).min_by_key(follows).and_then(|it| it.answer.as_ref().ok());
    let voter = voter.ok_or_else(|| Failure::error(levels.refusal(&cluster)))?;
    let one = client.at(&voter.endpoint).silent();
    one.finalize(FinalizeRequest { level: step.to }).await.map_err(|status| match status.code() {
        // The member also refuses if the raise is in the log, but slow to be applied.
        Code::FailedPrecondition => Failure::error(format!(
            "{}\nIf the leader has reached all members, the level may still rise: check the status before you roll back.",
            levels.refusal(&cluster)
        )),
        _ => status.into(),
    })?;
    drop(progress);
    let result = if step.from < step.to { "Upgrade finalized" } else { "Nothing to finalize" };
    context.printer.show(&Done { text: format!("{result}. The cluster is at feature level {}.", step.to), json: step })
}

/// Returns the step that `upgrade finalize` would take, if there is one.
pub(super) async fn pending(client: &Arc<Client>, cluster: &Cluster) -> Option<Step> {
    Levels::fetch(client, cluster).await.pending()
}

/// The cluster's feature level, and the highest level that any member supports.
#[derive(Clone, Copy, Serialize)]
pub(super) struct Step {
    from: u32,
    to: u32,
}

impl Step {
    /// Returns the sentences that describe a pending step.
    pub(super) fn note(self, program: &str) -> Vec<String> {
        if self.to <= BASELINE.0 {
            return vec![
                format!("An upgrade from feature level {} to {} is pending.", self.from, self.to),
                format!(
                    "It completes once all members are running and upgraded, or when you run \"{program} upgrade finalize\"."
                ),
            ];
        }
        vec![
            format!(
                "An upgrade from feature level {} to {} is pending, and can still be rolled back.",
                self.from, self.to
            ),
            format!("Once all members are upgraded, run \"{program} upgrade finalize\"."),
        ]
    }
}

/// The build of Quorate that a member runs.
pub(super) struct Build {
    pub(super) version: Option<String>,
    /// The highest feature level that the build supports. The member may refuse to report it.
    pub(super) level: Option<u32>,
    /// Whether another member has a higher version.
    pub(super) is_old: bool,
}

impl Build {
    /// Returns the sentence about a `member` that has not been upgraded.
    pub(super) fn note(&self, member: &str) -> Option<String> {
        let version = self.version.as_ref().map_or_else(|| "a build".to_owned(), |it| format!("version {it}"));
        let level = self.level.map(|level| format!(" with feature level {level}")).unwrap_or_default();
        self.is_old.then(|| format!("{member} is not upgraded yet: it runs {version}{level}."))
    }
}

/// Returns the major, minor and patch numbers of a version.
fn version_numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-', '+']).take(3).map_while(|number| number.parse().ok()).collect()
}

/// The feature levels of the members that respond, by member ID.
pub(super) struct Levels(BTreeMap<u64, std::result::Result<LevelsResponse, Status>>);

impl Levels {
    pub(super) async fn fetch(client: &Arc<Client>, cluster: &Cluster) -> Self {
        let for_learners = client_for_learners(client, cluster).await;
        let mut calls = JoinSet::new();
        for member in &cluster.members {
            let (id, client) = (member.id, if member.is_learner { &for_learners } else { client });
            if let Ok(answer) = &member.answer {
                let one = client.at(&answer.endpoint).silent();
                calls.spawn(async move { (id, one.levels(LevelsRequest::default()).await) });
            }
        }
        Self(calls.join_all().await.into_iter().collect())
    }

    /// Returns the step that `upgrade finalize` would take, if there is one.
    pub(super) fn pending(&self) -> Option<Step> {
        // A cluster at level 0 is new or still follows etcd, and raises its level by itself.
        Some(self.step()).filter(|step| 0 < step.from && step.from < step.to)
    }

    /// Returns the build of `member`, unless the member runs etcd or does not respond.
    pub(super) fn build(&self, member: &Member, cluster: &Cluster) -> Option<Build> {
        let version = member.answer.as_ref().ok()?.quorate.clone();
        let level = self.0.get(&member.id)?.as_ref().ok().map(|levels| levels.supported);
        let newest = cluster.answers().filter_map(|answer| answer.quorate.as_deref()).map(version_numbers).max();
        let is_old = version.as_deref().is_some_and(|version| Some(version_numbers(version)) < newest);
        (version.is_some() || level.is_some()).then_some(Build { version, level, is_old })
    }

    fn step(&self) -> Step {
        let highest = |level: fn(&LevelsResponse) -> u32| self.0.values().flatten().map(level).max().unwrap_or(0);
        Step { from: highest(|it| it.active), to: highest(|it| it.supported) }
    }

    /// Returns why `member` may prevent the step, phrased to follow its name.
    fn obstacle(&self, member: &Member) -> Option<String> {
        let answer = match &member.answer {
            Ok(answer) => answer,
            Err(cause) => return Some(cause.problem.clone()),
        };
        match self.0.get(&member.id)? {
            Ok(levels) if levels.supported < self.step().to => {
                Some(format!("supports only feature level {}", levels.supported))
            }
            Ok(_) => (answer.status.leader == 0).then(|| "has no leader".to_owned()),
            Err(status) => Some(format!("does not report its feature level ({})", status_text(status))),
        }
    }

    /// Explains why the step was not taken.
    fn refusal(&self, cluster: &Cluster) -> String {
        let named = |member: &Member| Some(escape::name(format!("{} {}", member.label(), self.obstacle(member)?)));
        let obstacles: Vec<String> = cluster.members.iter().filter_map(named).collect();
        if obstacles.is_empty() {
            return "the leader did not confirm the upgrade in time: try again".to_owned();
        }
        format!("cannot finalize the upgrade until every member is running and upgraded: {}", obstacles.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::etcdserverpb::StatusResponse;

    use quorate_doctor::cause::Problem;

    use super::*;
    use crate::doctor::Answer;

    #[test]
    fn a_member_is_old_if_another_has_a_higher_version() {
        let notes = |builds: [(Option<&str>, Option<u32>); 2]| {
            let (mut cluster, mut levels) = (Cluster::default(), Levels(BTreeMap::new()));
            for (id, (version, level)) in (1..).zip(builds) {
                let answer = Ok(Answer { quorate: version.map(str::to_owned), ..Default::default() });
                cluster.members.push(Member { id, name: format!("m{id}"), is_learner: false, answer });
                let reply = level.map(|supported| LevelsResponse { active: 4, supported });
                levels.0.insert(id, reply.ok_or_else(|| Status::unimplemented("unknown service")));
            }
            String::from_iter(cluster.members.iter().filter_map(|it| levels.build(it, &cluster)?.note(&it.name)))
        };
        let newest = (Some("0.10.0"), Some(6));
        assert_eq!(notes([newest, newest]), "");
        assert_eq!(notes([newest, (None, None)]), "", "etcd is not an old release");
        for (old, runs) in
            [((Some("0.9.0"), Some(6)), "version 0.9.0 with feature level 6"), ((Some("0.4.0"), None), "version 0.4.0")]
        {
            assert_eq!(notes([newest, old]), format!("m2 is not upgraded yet: it runs {runs}."));
        }
    }

    #[test]
    fn only_a_level_above_the_baseline_needs_finalizing() {
        let note = |from, to| Step { from, to }.note("ctl").join(" ");
        assert!(note(BASELINE.0 - 1, BASELINE.0).contains("completes once all members"));
        assert!(note(BASELINE.0, BASELINE.0 + 1).contains("can still be rolled back"));
    }

    #[test]
    fn a_refusal_names_the_members_that_are_old_or_down() {
        let running = |leader| {
            let status = StatusResponse { leader, ..Default::default() };
            Ok(Answer { status, quorate: Some("0.4.0".to_owned()), ..Default::default() })
        };
        let answers = [running(1), running(1), running(1), running(0), Err(Problem::ConnectionRefused.into())];
        let member = |(id, answer)| Member { id, name: format!("m{id}"), is_learner: false, answer };
        let cluster = Cluster { members: (1..).zip(answers).map(member).collect(), ..Default::default() };
        let supports = |supported| Ok(LevelsResponse { active: 4, supported });
        let levels = [supports(5), supports(4), Err(Status::unimplemented("unknown service")), supports(5)];
        assert_eq!(
            Levels((1..).zip(levels).collect()).refusal(&cluster),
            "cannot finalize the upgrade until every member is running and upgraded: m2 supports only feature level 4; \
             m3 does not report its feature level (rpc error: code = Unimplemented desc = unknown service); \
             m4 has no leader; m5 refuses connections"
        );
    }
}
