//! Decides on the next step of a migration from etcd, and on the way back. It does no I/O.

#[cfg(test)]
mod tests;

use quorate_etcd::peer::{Obstacle, Survey};

use super::report::{Comparison, DIVERGED, HALTED};
use super::{Disk, Facts, Hashes, Member, Program};
use crate::cause::{Cause, DISK_SPACE};
use crate::failure::status_text;

/// The decision for one state of a cluster.
#[derive(Debug)]
pub(crate) struct Plan<'a> {
    pub(crate) stage: Stage,
    pub(crate) next: Step<'a>,
    /// The reasons why the next step is not safe.
    pub(crate) problems: Vec<Problem>,
    /// Whether no member runs Quorate yet, and a Quorate learner could join.
    pub(crate) suggests_canary: bool,
    /// Whether Quorate can elect a leader by itself after the next step, if the last etcd fails.
    pub(crate) risks_unplanned_switch: bool,
    pub(crate) back: WayBack<'a>,
}

/// How far the migration has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// No member runs Quorate.
    Etcd,
    /// Only learners run Quorate.
    Canary,
    /// A voter runs Quorate, and follows etcd.
    Mixed,
    /// Quorate leads, but a member is not ready.
    Switched,
    /// Quorate leads, and all members run it and agree.
    Complete,
}

/// What the operator does next.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step<'a> {
    /// Resolve the problems, or wait for them to pass.
    Wait,
    /// Replace etcd on this member.
    Replace(&'a Member),
    /// Save a snapshot, and replace the last etcd. That causes the switch.
    Switch(&'a Member),
    /// Nothing is left to do.
    Done,
}

/// How to return to a cluster of only etcd.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WayBack<'a> {
    /// No member runs Quorate.
    Unneeded,
    /// Remove this learner.
    Remove(&'a Member),
    /// Remove this voter, add it again, and start etcd empty.
    Rejoin(&'a Member),
    /// No etcd can accept a change of members, so one must be started first.
    StartEtcd,
    /// Stopping a Quorate voter would cost the quorum, so the other voters must be added, started or awaited first.
    RestoreVoters,
    /// etcd has no quorum without the voters that have halted, so only the switch restores service.
    AllowSwitch,
    /// Restore a snapshot with etcd.
    Snapshot,
}

/// A reason why the next step is not safe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// The machine-readable category, such as `lagging`.
    pub(crate) kind: &'static str,
    /// The problem and its fix.
    pub(crate) text: String,
}

impl<'a> Plan<'a> {
    pub(crate) fn new(facts: &'a Facts) -> Self {
        let survey = survey(facts);
        let mut problems = health_problems(facts);
        if facts.has_v2_data && !facts.has_switched() {
            problems.push(obstacle(&Obstacle::V2Data));
        }
        let allows_learner = problems.is_empty() && survey.obstacles_for_learner().is_empty();
        if !facts.has_switched() {
            problems.extend(survey.obstacles_for_voter().iter().map(obstacle));
        }
        problems.extend(facts.members.iter().filter_map(disk_problem));
        let next = if problems.is_empty() { next_step(facts) } else { Step::Wait };
        let stage = match next {
            Step::Done => Stage::Complete,
            _ if facts.has_switched() => Stage::Switched,
            _ if facts.voters().any(Member::runs_quorate) => Stage::Mixed,
            _ if facts.members.iter().any(Member::runs_quorate) => Stage::Canary,
            _ => Stage::Etcd,
        };
        Self {
            stage,
            next,
            problems,
            suggests_canary: stage == Stage::Etcd && allows_learner,
            risks_unplanned_switch: stage == Stage::Mixed && risks_unplanned_switch(facts, next),
            back: way_back(facts),
        }
    }

    /// Returns whether the next step is safe, or the migration is complete.
    pub(crate) fn is_safe(&self) -> bool {
        self.problems.is_empty()
    }
}

/// Chooses the member to replace in a cluster without problems. Learners come first, because they affect no quorum. The
/// leader comes last, because stopping it causes an election.
pub(crate) fn next_step(facts: &Facts) -> Step<'_> {
    let etcds = || facts.members.iter().filter(|member| member.runs_etcd());
    match etcds().min_by_key(|member| (facts.leader == Some(member.id), !member.is_learner)) {
        None => Step::Done,
        Some(last) if etcds().count() == 1 && !facts.has_switched() => Step::Switch(last),
        Some(member) => Step::Replace(member),
    }
}

fn risks_unplanned_switch(facts: &Facts, next: Step<'_>) -> bool {
    let is_next = |member: &Member| matches!(next, Step::Replace(it) if it.id == member.id);
    let will_run_quorate = |member: &Member| member.runs_quorate() || is_next(member);
    let may_campaign = |member: &Member| member.report.as_ref().is_some_and(|it| !it.forbids_unplanned_switch);
    facts.has_majority(will_run_quorate) && facts.voters().any(|voter| will_run_quorate(voter) && may_campaign(voter))
}

fn way_back(facts: &Facts) -> WayBack<'_> {
    if facts.has_switched() {
        return WayBack::Snapshot;
    }
    let acknowledges = |voter: &Member| matches!(voter.lag, Ok(0) | Err(Cause { kind: DIVERGED, .. }));
    // An unusable voter comes first, because stopping any other voter could cost the quorum.
    let quorates = facts.members.iter().filter(|member| member.runs_quorate());
    let quorate = quorates.min_by_key(|member| (member.is_learner, acknowledges(member), member.lag.is_ok()));
    match quorate.or_else(|| facts.members.iter().find(|member| may_have_run_quorate(member))) {
        None => WayBack::Unneeded,
        Some(_) if !facts.has_majority(|it| !matches!(it.lag, Err(Cause { kind: HALTED, .. }))) => WayBack::AllowSwitch,
        Some(_) if facts.leader.is_none() => WayBack::StartEtcd,
        Some(learner) if learner.is_learner => WayBack::Remove(learner),
        Some(voter) if facts.has_majority(|it| it.id != voter.id && acknowledges(it)) => WayBack::Rejoin(voter),
        Some(_) => WayBack::RestoreVoters,
    }
}

/// Returns whether `member` does not respond, and no other member knows its program. A voter that has never started is
/// left out, because the way back itself adds such a voter.
fn may_have_run_quorate(member: &Member) -> bool {
    let is_silent = member.lag.as_ref().is_err_and(|cause| member.is_learner || cause.kind != "unstarted");
    is_silent && member.program == Program::Unknown
}

fn survey(facts: &Facts) -> Survey {
    let etcd = |member: &Member| match member.program {
        Program::Etcd(version) => Some((member.name.clone(), version)),
        Program::Quorate(_) | Program::Unknown => None,
    };
    Survey {
        etcd_members: facts.members.iter().filter_map(etcd).collect(),
        cluster_version: facts.cluster_version,
        is_downgrading: matches!(facts.is_downgrading, Ok(true)),
        voters: facts.voters().count(),
    }
}

fn disk_problem(member: &Member) -> Option<Problem> {
    let Disk::Short(shortage) = &member.disk else { return None };
    Some(Problem { kind: DISK_SPACE, text: format!("{} cannot be converted: {shortage}", member.name) })
}

fn obstacle(obstacle: &Obstacle) -> Problem {
    let kind = match obstacle {
        Obstacle::TooOld { .. } | Obstacle::OldCluster(_) => "too-old",
        Obstacle::TooNew { .. } => "too-new",
        Obstacle::Downgrade => "downgrade",
        Obstacle::V2Data => "v2-data",
        Obstacle::TooFewVoters(_) => "too-few-voters",
    };
    Problem { kind, text: obstacle.to_string() }
}

/// Returns the problems that do not depend on etcd's version or on the size of the cluster.
fn health_problems(facts: &Facts) -> Vec<Problem> {
    let mut problems: Vec<Problem> = facts.members.iter().filter_map(|member| of_member(facts, member)).collect();
    problems.extend(connection_problems(facts));
    let mut add = |kind, text: String| problems.push(Problem { kind, text });
    if facts.leader.is_none() {
        // The other checks need a leader, or would only repeat this problem.
        add("no-leader", "the cluster has no leader: wait for the election, or start the members that are down".into());
        return problems;
    }
    if !facts.has_switched() && facts.members.iter().all(Member::runs_quorate) {
        add("switching", "the switch is not committed yet: wait".to_owned());
    }
    for alarm in &facts.alarms {
        add("alarm", format!("the {alarm} alarm is active: doctor shows how to clear it"));
    }
    match &facts.hashes {
        Hashes::Unknown(why) => add("hashes-unknown", format!("the hashes could not be compared: {why}")),
        Hashes::Skipped => {}
        hashes if hashes.agree() => {}
        Hashes::Compared { revision, .. } => {
            // A majority of Quorate members can share one bug, so etcd is the reference for as long as it leads.
            let advice = match facts.voters().any(Member::runs_quorate) && !facts.has_switched() {
                true => "do not continue, and go back on the Quorate members that differ from etcd",
                false => "rebuild the member that disagrees with the majority",
            };
            add("hashes-differ", format!("the hashes differ at revision {revision}: {advice}"));
        }
    }
    if let (Err(why), false) = (facts.is_downgrading.as_ref().map_err(status_text), facts.has_switched()) {
        add("downgrade-unknown", format!("could not check for a downgrade: {why}"));
    }
    problems
}

/// Returns whether the voters should be hashed. An etcd applies nothing while it hashes, so it is spared while the operator
/// waits for a member anyway. If a member has diverged, the hashes show which one is wrong.
pub(crate) fn needs_hashes(facts: &Facts) -> bool {
    let of_members = facts.members.iter().filter_map(|member| of_member(facts, member));
    let problems: Vec<Problem> = of_members.chain(connection_problems(facts)).collect();
    facts.has_switched() || problems.is_empty() || problems.iter().any(|problem| problem.kind == DIVERGED)
}

/// Returns a problem for each running member that cannot be dialled. etcd works if one of two members can dial the other,
/// so an outdated peer URL or a firewall goes unnoticed until the migration.
fn connection_problems(facts: &Facts) -> Vec<Problem> {
    let running = || facts.members.iter().filter(|member| member.lag.is_ok() && !facts.has_switched());
    let fails = |from: &Member, to: &Member| {
        from.report.as_ref().is_some_and(|it| it.no_connection_to.contains(&to.id))
            || to.report.as_ref().is_some_and(|it| it.no_connection_from.contains(&from.id))
    };
    // A firewall may keep this machine from all peer URLs, or from all but its own.
    let is_closed = |member: &Member| facts.closed_peer_urls.contains(&member.id);
    let is_in_peer_network = facts.has_majority(|voter| !is_closed(voter));
    let problem = |to: &Member| {
        let names: Vec<&str> = running().filter(|from| fails(from, to)).map(|from| from.name.as_str()).collect();
        let (from, otherwise) = match names.is_empty() {
            false => (names.join(", "), "if a member has just started, wait"),
            true if is_closed(to) && is_in_peer_network => {
                ("this machine".to_owned(), "if only this machine is blocked, run this command on a member")
            }
            true => return None,
        };
        let text = format!(
            "{} cannot be reached at {} from {from}, and a migration needs connections in both directions: check its \
             --listen-peer-urls, its certificate and any firewall or proxy, or correct the URL with \"member update\"; \
             {otherwise}",
            to.name,
            to.peer_urls.join(",")
        );
        Some(Problem { kind: "peer-unreachable", text })
    };
    running().filter_map(problem).collect()
}

fn of_member(facts: &Facts, member: &Member) -> Option<Problem> {
    let has_switched = facts.has_switched();
    let is_compared = member.report.as_ref().is_some_and(|it| matches!(it.comparison, Comparison::Equal(_)));
    let (kind, text) = match &member.lag {
        Err(Cause { kind: "unreachable", problem, .. }) if has_switched => {
            ("down", format!("{problem}: start quorate on it; etcd can no longer join"))
        }
        Err(Cause { kind: "unreachable", problem, .. }) => {
            ("down", format!("{problem}: start it, or read its log if quorate is converting its data or waiting"))
        }
        Err(cause) => (cause.kind, cause.to_string()),
        // An etcd that the switch has left behind never catches up.
        Ok(_) if has_switched && member.runs_etcd() => return None,
        Ok(lag @ 1..) => ("lagging", format!("is {lag} entries behind: wait until it has caught up")),
        Ok(0) if member.program == Program::Unknown => (
            "unidentified",
            "does not serve /version on its client URL: pass all --listen-client-http-urls in --http-endpoints".into(),
        ),
        Ok(0) if member.runs_quorate() && member.report.is_none() && !has_switched => (
            "no-report",
            "does not serve /migration: upgrade Quorate if it is too old to follow etcd, or pass --http-endpoints"
                .into(),
        ),
        Ok(0) if member.runs_quorate() && !is_compared && !has_switched => (
            "not-compared",
            "has not compared its state with etcd's yet: wait; if the latest revision is compacted, write a key; \
             if that does not help, restart it"
                .into(),
        ),
        Ok(0) => return None,
    };
    Some(Problem { kind, text: format!("{} {text}", member.name) })
}
