//! The output of `migrate status`.

use serde::Serialize;

use super::instructions::{self, Part, Shell};
use crate::commands::status::{sentences, table};
use crate::escape;
use crate::json::{List, object};
use crate::migration::plan::{Plan, Stage, Step};
use crate::migration::report::{Comparison, Phase};
use crate::migration::{Facts, Hashes, Member, Program};
use crate::print::{Show, Style, Text};

const HEADER: [&str; 6] = ["NAME", "ID", "PROGRAM", "ROLE", "LAG", "HASH"];

pub(super) struct Output<'a> {
    cluster: u64,
    facts: &'a Facts,
    plan: &'a Plan<'a>,
    next: Vec<Part>,
    back: Vec<Part>,
}

impl<'a> Output<'a> {
    pub(super) fn new(cluster: u64, facts: &'a Facts, plan: &'a Plan<'a>, shell: &Shell) -> Self {
        let (next, back) = (instructions::next(facts, plan, shell), instructions::back(facts, plan, shell));
        Self { cluster, facts, plan, next, back }
    }

    fn lines(&self) -> Vec<String> {
        let Self { cluster, facts, plan, .. } = self;
        let (quorates, voters) = (facts.voters().filter(|it| it.runs_quorate()).count(), facts.voters().count());
        let stage = match plan.stage {
            Stage::Etcd if facts.members.iter().all(|it| it.program == Program::Unknown) => "was not identified".into(),
            Stage::Etcd => "runs etcd".to_owned(),
            Stage::Canary => "runs etcd, with a Quorate canary".to_owned(),
            Stage::Mixed => format!("is moving: Quorate runs on {quorates} of {voters} voters"),
            Stage::Switched => "has switched to Quorate".to_owned(),
            Stage::Complete => "runs Quorate".to_owned(),
        };
        let mut heading = vec![format!("Cluster {cluster:x} {stage}.")];
        if let (Hashes::Compared { revision, by_member }, true) = (&facts.hashes, facts.hashes.agree())
            && by_member.len() > 1
        {
            heading.push(format!("The hashes of {} voters agree at revision {revision}.", by_member.len()));
            heading.extend(facts.members.iter().filter_map(|member| earlier_comparison(member, *revision)));
        }
        let mut next = vec![match plan.next {
            Step::Wait if plan.stage == Stage::Switched => "The move is NOT complete:".to_owned(),
            Step::Wait => "The next step is NOT safe:".to_owned(),
            Step::Replace(member) | Step::Switch(member) => format!("The next step is safe: replace {}.", member.name),
            Step::Done => "The move is complete.".to_owned(),
        }];
        next.extend(plan.problems.iter().map(|problem| format!("- {}.", problem.text)));
        let paragraphs = [
            sentences(heading),
            table(HEADER, facts.members.iter().map(|member| self.cells(member))),
            [sentences(next), lines(&self.next)].concat(),
            [vec!["To go back to etcd:".to_owned()], lines(&self.back)].concat(),
        ];
        paragraphs.join(&String::new())
    }

    fn role(&self, member: &Member) -> &'static str {
        match member.is_learner {
            true => "learner",
            false if self.facts.leader == Some(member.id) => "leader",
            false if member.lag.is_err() => "voter",
            false => "follower",
        }
    }

    fn cells(&self, member: &Member) -> [String; 6] {
        let (program, version) = program(member);
        let program = format!("{program} {}", version.unwrap_or_default());
        let lag = member.lag.as_ref().map_or_else(|_| "-".to_owned(), u64::to_string);
        let hash = self.facts.hashes.of(member.id).map(|hash| hash.to_string());
        let hash = hash.unwrap_or_else(|| comparison(member).unwrap_or("-").to_owned());
        let (name, id) = (escape::name(&member.name), format!("{:x}", member.id));
        [name, id, escape::name(program.trim_end()), self.role(member).to_owned(), lag, hash]
    }

    fn member_json(&self, member: &Member) -> impl Serialize {
        let (program, version) = program(member);
        object! {
            name?: &member.name,
            id: format!("{:x}", member.id),
            endpoint?: &member.endpoint,
            program?,
            version?: version.unwrap_or_default(),
            role?: self.role(member),
            lag?: member.lag.as_ref().ok(),
            hash?: self.facts.hashes.of(member.id),
            comparison?: comparison(member),
        }
    }
}

/// Returns the name and the version of a member's program.
fn program(member: &Member) -> (&'static str, Option<String>) {
    match &member.program {
        Program::Etcd(version) => ("etcd", Some(version.to_string())),
        Program::Quorate(version) => ("quorate", version.clone()),
        Program::Unknown => ("unknown", None),
    }
}

/// Returns the result of a member's own comparison with etcd, if it follows etcd.
fn comparison(member: &Member) -> Option<&'static str> {
    let report = member.report.as_ref().filter(|report| report.phase == Phase::Following)?;
    Some(match report.comparison {
        _ if report.halted.is_some() => "unknown",
        Comparison::Unknown => "unknown",
        Comparison::Equal(_) => "equal",
        Comparison::Different(_) => "different",
    })
}

/// Describes the last comparison of a canary if it was before `revision`. A learner refuses `HashKV`, and compares a large
/// store only every few hours.
fn earlier_comparison(member: &Member, revision: i64) -> Option<String> {
    let report = member.report.as_ref().filter(|report| member.is_learner && report.phase == Phase::Following)?;
    let (Comparison::Equal(compared), name) = (&report.comparison, &member.name) else { return None };
    (*compared < revision)
        .then(|| format!("{name} was last compared at revision {compared}; restart it to compare it now."))
}

/// Wraps the sentences, and indents each command on one line.
fn lines(parts: &[Part]) -> Vec<String> {
    let lines = |part: &Part| match part {
        Part::Text(text) => sentences(vec![text.clone()]),
        Part::Command(command) => vec![format!("    {}", escape::name(command))],
    };
    parts.iter().flat_map(lines).collect()
}

/// Returns the sentences and the commands of an instruction.
fn parts_json(parts: &[Part]) -> impl Serialize {
    let (mut texts, mut commands) = (Vec::new(), Vec::new());
    for part in parts {
        match part {
            Part::Text(text) => texts.push(text.as_str()),
            Part::Command(command) => commands.push(command),
        }
    }
    object! { text: texts.join(" "), commands }
}

impl Show for Output<'_> {
    fn simple(&self, _style: Style, out: &mut Text) {
        self.lines().iter().for_each(|line| out.line(line));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let Self { facts, plan, .. } = self;
        let stage = match plan.stage {
            Stage::Etcd => "etcd",
            Stage::Canary => "canary",
            Stage::Mixed => "mixed",
            Stage::Switched => "switched",
            Stage::Complete => "complete",
        };
        let (action, member) = match plan.next {
            Step::Wait => ("wait", ""),
            Step::Replace(member) => ("replace", member.name.as_str()),
            Step::Switch(member) => ("switch", member.name.as_str()),
            Step::Done => ("none", ""),
        };
        let (result, revision) = match &facts.hashes {
            Hashes::Unknown(_) | Hashes::Skipped => ("unknown", None),
            Hashes::Compared { revision, .. } if facts.hashes.agree() => ("equal", Some(revision)),
            Hashes::Compared { revision, .. } => ("different", Some(revision)),
        };
        Some(object! {
            cluster: format!("{:x}", self.cluster),
            stage,
            safe: plan.is_safe(),
            members: List(facts.members.iter().map(|member| self.member_json(member))),
            hashes: object! { result, revision? },
            problems: List(plan.problems.iter().map(|it| object! { kind: it.kind, text: &it.text })),
            next: object! { action, member?, #[serde(flatten)] parts: parts_json(&self.next) },
            back: parts_json(&self.back),
        })
    }

    fn table(&self, _style: Style) -> Option<String> {
        Some(self.lines().join("\n") + "\n")
    }
}
