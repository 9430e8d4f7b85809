//! `status`: shows a cluster's state and its members in 80 columns.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use serde::Serialize;

use quorate_doctor::kind;

use crate::cause::Cause;
use crate::client::Client;
use crate::commands::upgrade::{Build, Levels, Step};
use crate::doctor::{Answer, Cluster, Examined, Member, own_errors};
use crate::failure::{Failure, Result};
use crate::json::{List, object};
use crate::line::Context;
use crate::members::examine::{Records, catch_up, examine_all};
use crate::members::one_member;
use crate::members::setup::fetch_setups;
use crate::migration::report::{DIVERGED, HALTED};
use crate::print::{Show, Style, Text};
use crate::progress::Progress;
use crate::table::wrap;
use crate::{escape, go};

/// The width of the output.
const COLUMNS: usize = 80;
/// Long names and endpoints are not shortened to less than this width.
const SHORTENED_MIN: usize = 12;
const HEADER: [&str; 6] = ["NAME", "ID", "ENDPOINT", "ROLE", "APPLIED", "IN USE"];

/// `status`. Fails unless every cluster that was found has a leader.
pub(super) async fn status(context: &Context) -> Result<()> {
    context.no_arguments("status does not accept arguments")?;
    context.target.announce(&context.args);
    let client = Arc::new(Client::create(context.config()?)?.silent());
    let progress = Progress::endless("asking the members");
    let (mut examined, records) = examine_all(&client).await;
    let upgrades = join_all(examined.clusters.iter().map(|cluster| Levels::fetch(&client, cluster)));
    let mut caught_up = examined.clusters.clone();
    let catching_up = join_all(caught_up.iter_mut().map(|cluster| catch_up(&client, cluster)));
    let confirming = join_all(examined.clusters.iter().map(|cluster| is_confirmed(&client, cluster)));
    let (upgrades, setups, confirmations, _) =
        tokio::join!(upgrades, fetch_setups(client.config(), &examined), confirming, catching_up);
    examined.clusters = caught_up;
    setups.refine(&mut examined, &records);
    let program = context.invocation();
    let mut overview = Overview::new(&examined, &records, &program);
    for ((summary, levels), cluster) in overview.clusters.iter_mut().zip(upgrades).zip(&examined.clusters) {
        summary.upgrade = levels.pending();
        for (row, member) in summary.rows.iter_mut().zip(&cluster.members) {
            row.build = levels.build(member, cluster);
            row.leader_priority = setups.leader_priority(cluster.id, row.id);
        }
    }
    for (summary, is_confirmed) in overview.clusters.iter_mut().zip(confirmations) {
        summary.is_unconfirmed = !is_confirmed;
    }
    let findings = setups.findings(&examined).into_iter().map(|it| format!("{} {}.", it.subject, it.problem));
    overview.warnings = findings.chain(setups.notes(&examined)).collect();
    drop(progress);
    context.printer.show(&overview)?;
    let is_available = !overview.clusters.is_empty() && overview.clusters.iter().all(|it| it.leader.is_some());
    if is_available { Ok(()) } else { Err(Failure::silent(1)) }
}

/// Whether a quorum confirms the state of a member. A member that was cut off names its former leader for a while.
async fn is_confirmed(client: &Client, cluster: &Cluster) -> bool {
    let led = cluster.answers().filter(|answer| answer.status.leader != 0);
    let clients = Vec::from_iter(led.map(|answer| client.at(&answer.endpoint).silent()));
    FuturesUnordered::from_iter(clients.iter().map(one_member::is_current)).any(std::future::ready).await
}

/// The output of `status`.
struct Overview<'a> {
    clusters: Vec<Summary>,
    /// Unusable endpoints that do not belong to a known member.
    unreachable: &'a [(String, Cause)],
    /// Sentences about problems that do not change the state of a cluster.
    warnings: Vec<String>,
    program: &'a str,
}

/// The state of one cluster.
struct Summary {
    id: u64,
    /// The name of the leader, if a member that responds has one.
    leader: Option<String>,
    term: u64,
    revision: i64,
    /// Whether the members that respond may all be behind the cluster.
    is_unconfirmed: bool,
    alarms: BTreeSet<String>,
    /// Why writes fail, phrased to follow "The cluster".
    problem: Option<String>,
    rows: Vec<Row>,
    /// The upgrade that has not been finalized.
    upgrade: Option<Step>,
}

/// The state of one member.
struct Row {
    name: String,
    id: u64,
    endpoint: String,
    role: &'static str,
    /// The applied index and the bytes in use, if the member responds.
    progress: Option<(u64, i64)>,
    /// A problem, phrased to follow the member's name.
    problem: Option<String>,
    build: Option<Build>,
    leader_priority: u64,
}

impl<'a> Overview<'a> {
    fn new(examined: &'a Examined, records: &Records, program: &'a str) -> Self {
        let clusters = examined.clusters.iter().map(|cluster| Summary::new(cluster, records)).collect();
        Self { clusters, unreachable: &examined.unreachable, warnings: Vec::new(), program }
    }

    fn lines(&self) -> Vec<String> {
        let mut paragraphs = Vec::new();
        for cluster in &self.clusters {
            paragraphs.extend([
                sentences(cluster.heading()),
                table(HEADER, cluster.rows.iter().map(Row::cells)),
                sentences(Vec::from_iter(cluster.priorities())),
                sentences(cluster.rows.iter().filter_map(|row| row.build.as_ref()?.note(&row.name)).collect()),
                sentences(cluster.upgrade.map(|step| step.note(self.program)).unwrap_or_default()),
                sentences(cluster.problems()),
            ]);
        }
        let unreachable = self.unreachable.iter().map(|(endpoint, cause)| format!("{endpoint} {cause}."));
        paragraphs.push(sentences(unreachable.chain(self.warnings.clone()).collect()));
        paragraphs.retain(|lines| !lines.is_empty());
        let mut lines = paragraphs.join(&String::new());
        if !self.warnings.is_empty() || self.clusters.iter().any(|cluster| cluster.state() != "healthy") {
            lines.push(format!("Run \"{} doctor\" for advice.", self.program));
        }
        lines
    }
}

impl Summary {
    fn new(cluster: &Cluster, records: &Records) -> Self {
        let (leader, term) = cluster.leader().unwrap_or_default();
        let label = cluster.members.iter().find(|member| member.id == leader).map(Member::label);
        let revisions = cluster.answers().filter_map(|answer| Some(answer.status.header.as_ref()?.revision));
        let url = |member: &Member| records.get(&(cluster.id, member.id))?.client_ur_ls.first();
        let row = |member: &Member| Row::new(member, leader, url(member));
        Self {
            id: cluster.id,
            leader: (leader != 0).then(|| label.unwrap_or_else(|| format!("{leader:x}"))),
            term,
            revision: revisions.max().unwrap_or(0),
            is_unconfirmed: false,
            alarms: cluster.alarms_in_status(),
            problem: cluster.write_failure().map(|cause| cause.problem),
            rows: cluster.members.iter().map(row).collect(),
            upgrade: None,
        }
    }

    fn state(&self) -> &'static str {
        match self.leader {
            None => "unavailable",
            Some(_) if self.problems().is_empty() => "healthy",
            Some(_) => "degraded",
        }
    }

    fn heading(&self) -> Vec<String> {
        let Self { id, term, revision, .. } = self;
        let responding = match (self.rows.iter().filter(|row| row.progress.is_some()).count(), self.rows.len()) {
            (1, 1) => "its only member responds".to_owned(),
            (1, members) => format!("1 of {members} members responds"),
            (responding, members) => format!("{responding} of {members} members respond"),
        };
        let leader = self.leader.as_ref().map_or_else(|| "No leader".to_owned(), |name| format!("Leader {name}"));
        let mut heading = vec![
            format!("Cluster {id:x} is {}: {responding}.", self.state()),
            format!("{leader}, term {term}, revision {revision}."),
        ];
        if self.is_unconfirmed {
            heading.push("This is each member's own view, and may be out of date: no quorum confirms it.".to_owned());
        }
        heading
    }

    /// Lists the members that have a priority, starting with the highest.
    fn priorities(&self) -> Option<String> {
        let mut rows = Vec::from_iter(self.rows.iter().filter(|row| row.leader_priority > 0));
        rows.sort_by_key(|row| Reverse(row.leader_priority));
        let list = Vec::from_iter(rows.iter().map(|row| format!("{} has {}", row.name, row.leader_priority)));
        (!list.is_empty()).then(|| format!("Leader priorities: {}.", list.join(", ")))
    }

    fn problems(&self) -> Vec<String> {
        let of_members = self.rows.iter().filter_map(|row| Some(format!("{} {}.", row.name, row.problem.as_ref()?)));
        let effect = self.problem.iter().map(|problem| format!("The cluster {problem}."));
        effect
            .chain(of_members)
            .chain(self.alarms.iter().map(|alarm| format!("The {alarm} alarm is active.")))
            .collect()
    }

    fn json(&self) -> impl Serialize {
        object! {
            id: format!("{:x}", self.id),
            state: self.state(),
            leader: &self.leader,
            term: self.term,
            revision: self.revision,
            unconfirmed?: self.is_unconfirmed,
            alarms: &self.alarms,
            members: List(self.rows.iter().map(Row::json)),
            problem?: &self.problem,
            pending_upgrade?: self.upgrade,
        }
    }
}

impl Row {
    fn new(member: &Member, leader: u64, url: Option<&String>) -> Self {
        let (role, problem) = match &member.answer {
            Ok(Answer { status, has_caught_up, .. }) => {
                let follower = if member.is_learner { "learner" } else { "follower" };
                let is_lagging = !has_caught_up && status.errors.is_empty();
                let problem = if status.leader == 0 {
                    Some("has no leader")
                } else {
                    is_lagging.then_some("lags behind the others")
                };
                (if member.id == leader { "leader" } else { follower }, problem)
            }
            Err(_) if member.is_unstarted() => ("unknown", Some("was added but has never started")),
            Err(Cause { kind: kind @ (kind::STARTING | kind::STALLED | HALTED | DIVERGED), problem, .. }) => {
                (*kind, Some(problem.as_str()))
            }
            Err(Cause { problem, .. }) => ("unknown", Some(problem.as_str())),
        };
        let answer = member.answer.as_ref().ok();
        let errors = answer.into_iter().flat_map(|answer| own_errors(&answer.status)).map(|cause| cause.problem);
        Self {
            name: member.label(),
            id: member.id,
            endpoint: answer.map(|answer| &answer.endpoint).or(url).cloned().unwrap_or_default(),
            role,
            build: None,
            leader_priority: 0,
            progress: answer.map(|answer| (answer.status.raft_applied_index, answer.status.db_size_in_use)),
            problem: problem
                .map(str::to_owned)
                .into_iter()
                .chain(errors)
                .reduce(|all, next| format!("{all}, and {next}")),
        }
    }

    fn cells(&self) -> [String; 6] {
        let endpoint = self.endpoint.trim_start_matches("http://").trim_start_matches("https://");
        let [applied, in_use] = match self.progress {
            Some((applied, bytes)) => [applied.to_string(), go::format_size(u64::try_from(bytes).unwrap_or(0))],
            None => ["-", "-"].map(str::to_owned),
        };
        let endpoint = escape::name(if endpoint.is_empty() { "-" } else { endpoint });
        [escape::name(&self.name), format!("{:x}", self.id), endpoint, self.role.to_owned(), applied, in_use]
    }

    fn json(&self) -> impl Serialize {
        object! {
            name?: &self.name,
            id: format!("{:x}", self.id),
            endpoint?: &self.endpoint,
            role?: self.role,
            applied_index?: self.progress.map(|(applied, _)| applied),
            db_size_in_use?: self.progress.map(|(_, bytes)| bytes),
            version?: self.build.as_ref().and_then(|build| build.version.as_deref()),
            feature_level?: self.build.as_ref().and_then(|build| build.level),
            needs_upgrade?: self.build.as_ref().map(|build| build.is_old),
            leader_priority?: self.leader_priority,
            problem?: &self.problem,
        }
    }
}

impl Show for Overview<'_> {
    fn simple(&self, _style: Style, out: &mut Text) {
        self.lines().iter().for_each(|line| out.line(line));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let unreachable =
            self.unreachable.iter().map(|(endpoint, cause)| object! { endpoint?, problem?: &cause.problem });
        let clusters = self.clusters.iter().map(Summary::json);
        Some(object! { clusters: List(clusters), unreachable: List(unreachable), warnings?: &self.warnings })
    }

    fn table(&self, _style: Style) -> Option<String> {
        Some(self.lines().join("\n") + "\n")
    }
}

/// Escapes and wraps each sentence.
pub(super) fn sentences(sentences: Vec<String>) -> Vec<String> {
    let lines = sentences.iter().flat_map(|sentence| wrap(&escape::name(sentence), COLUMNS));
    lines.map(|line| shorten(&line, COLUMNS)).collect()
}

/// Returns the header and one line for each member. The first and the third column are shortened as far as necessary,
/// and the last two are aligned to the right.
pub(super) fn table(header: [&str; 6], rows: impl Iterator<Item = [String; 6]>) -> Vec<String> {
    const GAP: &str = "  ";
    let (name, endpoint, first_number) = (0, 2, 4);
    let rows: Vec<[String; 6]> = [header.map(str::to_owned)].into_iter().chain(rows).collect();
    let mut widths: [usize; 6] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    for column in [endpoint, name] {
        let excess = (widths.iter().sum::<usize>() + GAP.len() * (widths.len() - 1)).saturating_sub(COLUMNS);
        widths[column] -= excess.min(widths[column].saturating_sub(SHORTENED_MIN));
    }
    let line = |row: &[String; 6]| {
        let cells = row.iter().zip(widths).enumerate().map(|(column, (text, width))| match column < first_number {
            true => format!("{:<width$}", shorten(text, width)),
            false => format!("{text:>width$}"),
        });
        cells.collect::<Vec<_>>().join(GAP)
    };
    rows.iter().map(line).collect()
}

/// Replaces the middle of a text that is wider than `width`, because names and addresses differ at either end.
pub(super) fn shorten(text: &str, width: usize) -> String {
    let chars: Vec<char> = text.chars().collect();
    if chars.len() <= width {
        return text.to_owned();
    }
    let (head, tail) = (width / 2, width - width / 2 - 1);
    chars[..head].iter().chain(&['…']).chain(&chars[chars.len() - tail..]).collect()
}

#[cfg(test)]
mod tests {
    use quorate_api::etcdserverpb::{self as pb, ResponseHeader, StatusResponse};

    use quorate_doctor::cause::Problem;

    use super::*;

    /// A member that follows `leader` in `term`.
    fn member(id: u64, leader: u64, term: u64) -> Member {
        let status = StatusResponse {
            header: Some(ResponseHeader { revision: 17, ..Default::default() }),
            leader,
            raft_term: term,
            raft_applied_index: 21,
            db_size_in_use: 1200,
            ..Default::default()
        };
        let answer =
            Answer { endpoint: format!("http://10.0.0.{id}:2379"), status, has_caught_up: true, ..Default::default() };
        Member { id, name: format!("m{id}"), is_learner: false, answer: Ok(answer) }
    }

    fn shown(members: Vec<Member>) -> String {
        let clusters = vec![Cluster { id: 0xc1, members, ..Default::default() }];
        let record = pb::Member { client_ur_ls: vec!["https://10.0.0.3:2379".to_owned()], ..Default::default() };
        let records = [((0xc1, 3), record)].into();
        Overview::new(&Examined { clusters, ..Default::default() }, &records, "quoratectl").lines().join("\n")
    }

    #[test]
    fn a_deposed_leader_and_a_dead_member_are_shown_as_such() {
        let dead = Member { answer: Err(Problem::ConnectionRefused.into()), ..member(3, 0, 0) };
        let learner = Member { is_learner: true, ..member(4, 2, 3) };
        let expected = "\
Cluster c1 is degraded: 3 of 4 members respond.
Leader m2, term 3, revision 17.

NAME  ID  ENDPOINT       ROLE      APPLIED  IN USE
m1    1   10.0.0.1:2379  follower       21  1.2 kB
m2    2   10.0.0.2:2379  leader         21  1.2 kB
m3    3   10.0.0.3:2379  unknown         -       -
m4    4   10.0.0.4:2379  learner        21  1.2 kB

m3 refuses connections.
Run \"quoratectl doctor\" for advice.";
        assert_eq!(shown(vec![member(1, 1, 2), member(2, 2, 3), dead, learner]), expected);
    }

    #[test]
    fn the_state_depends_on_the_leader_and_on_alarms() {
        assert!(shown(vec![member(1, 1, 2)]).starts_with("Cluster c1 is healthy: its only member responds.\n"));
        let text = shown(vec![member(1, 0, 2), member(2, 0, 2)]);
        assert!(text.starts_with("Cluster c1 is unavailable: 2 of 2 members respond.\nNo leader, term 2,"), "{text}");
        let mut full = member(1, 1, 2);
        full.answer.as_mut().unwrap().status.errors = vec!["memberID:1 alarm:NOSPACE ".to_owned()];
        let text = shown(vec![full]);
        assert!(text.contains(" is degraded: ") && text.contains("\nThe NOSPACE alarm is active.\n"), "{text}");
    }

    #[test]
    fn a_member_that_hears_its_leader_but_gets_no_entries_degrades_the_cluster() {
        let mut stuck = member(2, 1, 2);
        stuck.answer.as_mut().unwrap().has_caught_up = false;
        let text = shown(vec![member(1, 1, 2), stuck]);
        assert!(text.contains(" is degraded: ") && text.contains("\nm2 lags behind the others.\n"), "{text}");
    }

    #[test]
    fn long_and_hostile_names_fit_in_80_columns() {
        let mut long = Member { name: format!("\x1b[2J{}-7", "é".repeat(100)), ..member(u64::MAX, u64::MAX, 2) };
        let answer = long.answer.as_mut().unwrap();
        answer.endpoint = "https://quorate-7.quorate.default.svc.cluster.local:2379".to_owned();
        (answer.status.raft_applied_index, answer.status.db_size_in_use) = (9_999_999_999_999, 999_000_000);
        let text = shown(vec![long, member(1, 0, 1)]);
        assert!(text.lines().all(|line| line.chars().count() <= 80) && !text.contains('\x1b'), "{text}");
        assert!(text.contains("é-7  ffffffffffffffff  quorat…:2379  leader    9999999999999  999 MB"), "{text}");
    }
}
