//! `archive list` trusts the names of the objects, and `archive verify` replays their contents.

use quorate_member::archive::{self, Fork, Point, Problem, Range, Timeline};
use serde::Serialize;

use super::{Archive, CA_FILE, CREDENTIALS_FILE, IDENTITY_FILE, INSTANCE_ROLE, TIMELINE, WRITER, Workspace, failure};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::json::{self, List, object};
use crate::line::Context;
use crate::print::{Show, Style, Text};
use crate::table::Table;

pub(crate) const INSPECT_FLAGS: &[Flag] = &[CA_FILE, CREDENTIALS_FILE, IDENTITY_FILE, INSTANCE_ROLE, TIMELINE, WRITER];

pub(crate) const VERIFY_FLAGS: &[Flag] =
    &[ALLOW_GAPS, CA_FILE, CREDENTIALS_FILE, IDENTITY_FILE, INSTANCE_ROLE, TIMELINE, WRITER];
const ALLOW_GAPS: Flag = Flag::bool("allow-known-gaps", "succeed despite gaps that the cluster has recorded");

/// `archive list`. Problems are only warnings.
pub(crate) fn list(context: &Context) -> Result<()> {
    let (archive, timelines) = open(context)?;
    let report = Report(timelines.iter().map(|timeline| Findings::of(timeline, &[])).collect());
    context.printer.show(&report)?;
    for problem in report.problems().chain(timelines.is_empty().then(|| archive.emptiness())) {
        eprintln!("Warning: {problem}.");
    }
    Ok(())
}

/// `archive verify`.
pub(crate) fn verify(context: &Context) -> Result<()> {
    let (mut source, timelines) = open(context)?;
    if timelines.is_empty() {
        return Err(Failure::error(source.emptiness()));
    }
    let (workspace, mut report) = (Workspace::new(None)?, Report(Vec::new()));
    let mut damaged = Vec::new();
    for timeline in &timelines {
        let (damage, intact) = archive::verify(timeline, &mut source, &mut workspace.backends()?).map_err(failure)?;
        damaged.extend(damage.iter().filter(|it| !source.locked.contains(&it.name)).map(|it| format!("\n  {it}")));
        let mut findings = Findings::of(&intact, &damage);
        findings.problems.extend(archive::forks(&intact, &mut source).map_err(failure)?.iter().map(Fork::to_string));
        if timelines.iter().any(|other| is_stray_head(timeline, other)) {
            eprintln!(
                "Warning: timeline {0} has no objects. Unless they were lost, you can delete heads/{0}.",
                timeline.id()
            );
            findings.problems.clear();
        }
        report.0.push(findings);
    }
    let missing_key = source.missing_key();
    let mut caveats = String::new();
    if source.timeline.or(source.writer).is_some() {
        caveats += "\nOnly the selected history was checked.";
    }
    if source.has_keys && source.download.has_read_plaintext() {
        caveats += "\nWarning: some objects are not encrypted, so their values can be read without a private key.";
    }
    drop((source, workspace));
    if let Some(advice) = missing_key {
        // Without the key, intact objects would be reported as gaps.
        let heading = if damaged.is_empty() { "" } else { "\nThe archive is also damaged:" };
        let ranges = Vec::from_iter(report.ranges().map(|(id, range)| format!("\n  timeline {id}: {range}"))).concat();
        let readable = if ranges.is_empty() { "" } else { "\nWithout that key, you can still restore:" };
        return Err(Failure::error(format!("{advice}{readable}{ranges}{heading}{}", damaged.concat())));
    }
    context.printer.show(&report)?;
    let problems = Vec::from_iter(report.problems());
    let (lines, known_gaps) = (problems.join("\n  "), report.0.iter().map(|it| it.known_gaps.len()).sum::<usize>());
    if problems.is_empty() {
        eprintln!("The archive is intact.{caveats}");
    } else if problems.len() != known_gaps {
        return Err(Failure::error(format!("the archive is damaged or incomplete:\n  {lines}{caveats}")));
    } else if context.args.bool(ALLOW_GAPS.name) {
        eprintln!("The archive is intact, apart from known gaps:\n  {lines}{caveats}");
    } else {
        let advice = "No object is damaged. To accept such gaps, pass --allow-known-gaps.";
        return Err(Failure::error(format!("the archive is incomplete:\n  {lines}\n{advice}{caveats}")));
    }
    Ok(())
}

/// A leader may have created a head without learning of it, and its successor may have started the timeline `other`. A
/// later head without objects shows that they are lost.
fn is_stray_head(timeline: &Timeline, other: &Timeline) -> bool {
    let ends = timeline.lost_end().zip(other.bases().next());
    let precedes = ends.is_some_and(|(head, base)| head.index <= base.index && head.revision <= base.revision);
    precedes && timeline.is_empty() && timeline.listing_error().is_none()
}

fn open(context: &Context) -> Result<(Archive, Vec<Timeline>)> {
    let url = context.only_argument(&format!("{} requires the archive's URL", context.command.name))?;
    context.check_format()?;
    let mut archive = Archive::open(url, &context.args)?;
    let timelines = archive.all_timelines().and_then(|all| archive.select(&all))?;
    Ok((archive, timelines))
}

/// Returns the ranges of `timelines` as further lines of an error message.
pub(crate) fn overview(timelines: &[Timeline]) -> String {
    let lines = timelines.iter().flat_map(|timeline| Findings::of(timeline, &[]).lines());
    lines.flat_map(|line| ["\n  ".to_owned(), line]).collect()
}

/// The result for one timeline.
struct Findings {
    id: String,
    ranges: Vec<Range>,
    bases: Vec<Point>,
    problems: Vec<String>,
    /// The states before and after each gap that a writer has recorded. Each is in `problems` too.
    known_gaps: Vec<[Point; 2]>,
}

impl Findings {
    fn of(timeline: &Timeline, damage: &[Problem]) -> Self {
        let (ranges, mut problems) = (timeline.ranges(), Vec::from_iter(damage.iter().map(Problem::to_string)));
        let text = |point: Point| format!("revision {} ({})", point.revision, point.time);
        let mut known_gaps = Vec::new();
        for gap @ [before, after] in ranges.windows(2).map(|pair| [pair[0].last, pair[1].first]) {
            let cause = if before.time > after.time {
                ", where the dates go back: a clock was set, or the history has forked"
            } else if timeline.is_known_gap(before, after) {
                known_gaps.push(gap);
                ", which is known: the cluster could not upload those changes"
            } else {
                ""
            };
            problems.push(format!("there is a gap between {} and {}{cause}", text(before), text(after)));
        }
        if ranges.is_empty() {
            problems.push(timeline.listing_error().unwrap_or("there is no complete base").to_owned());
        }
        problems.extend(timeline.lost_end().map(|end| format!("the newest state, {}, is not restorable", text(end))));
        Self { id: timeline.id().to_string(), ranges, bases: timeline.bases().collect(), problems, known_gaps }
    }

    fn lines(&self) -> Vec<String> {
        let nothing = self.ranges.is_empty().then(|| "nothing is restorable".to_owned());
        self.ranges
            .iter()
            .map(Range::to_string)
            .chain(nothing)
            .map(|it| format!("timeline {}: {it}", self.id))
            .collect()
    }

    fn json(&self) -> impl Serialize {
        let point = |it: &Point| object! { revision: it.revision.0, time: it.time.to_string() };
        let gap = move |it: &[Point; 2]| object! { after: point(&it[0]), before: point(&it[1]) };
        object! {
            id?: &self.id,
            ranges: List(self.ranges.iter().map(move |it| object! { first: point(&it.first), last: point(&it.last) })),
            bases: List(self.bases.iter().map(point)),
            problems: &self.problems,
            known_gaps: List(self.known_gaps.iter().map(gap)),
        }
    }
}

struct Report(Vec<Findings>);

impl Report {
    fn problems(&self) -> impl Iterator<Item = String> {
        self.0.iter().flat_map(|it| it.problems.iter().map(|problem| format!("timeline {}: {problem}", it.id)))
    }

    /// Returns each range with the ID of its timeline.
    fn ranges(&self) -> impl Iterator<Item = (&str, &Range)> {
        self.0.iter().flat_map(|it| it.ranges.iter().map(|range| (it.id.as_str(), range)))
    }
}

impl Show for Report {
    fn simple(&self, _style: Style, out: &mut Text) {
        self.0.iter().flat_map(Findings::lines).for_each(|line| out.line(line));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        Some(object! { timelines: List(self.0.iter().map(Findings::json)) })
    }

    fn fields(&self, _style: Style, out: &mut Text) -> bool {
        for (id, range) in self.ranges() {
            out.field("Timeline", json::text(&id));
            for (name, point) in [("First", range.first), ("Last", range.last)] {
                out.field(&format!("{name}Revision"), point.revision);
                out.field(&format!("{name}Time"), json::text(&point.time.to_string()));
            }
            out.line("");
        }
        true
    }

    fn table(&self, _style: Style) -> Option<String> {
        let mut table = Table::new(&["TIMELINE", "FIRST REVISION", "FIRST TIME", "LAST REVISION", "LAST TIME"]);
        for (id, range) in self.ranges() {
            let ends = [range.first, range.last].map(|point| [point.revision.to_string(), point.time.to_string()]);
            table.row([vec![id.to_owned()], ends.concat()].concat());
        }
        Some(table.render())
    }
}
