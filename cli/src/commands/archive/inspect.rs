//! `archive list` trusts the names of the objects, and `archive verify` replays their contents.

use quorate_member::archive::{self, Point, Problem, Range, Timeline};

use super::{Archive, CA_FILE, CREDENTIALS_FILE, INSTANCE_ROLE, TIMELINE, WRITER, Workspace, failure};
use crate::commands::{Context, changes};
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::json::{self, Object};
use crate::print::{Show, Style, Text};
use crate::table::Table;

pub(crate) const INSPECT_FLAGS: &[Flag] = &[CA_FILE, CREDENTIALS_FILE, INSTANCE_ROLE, TIMELINE, WRITER];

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
    for timeline in &timelines {
        let (damage, intact) = archive::verify(timeline, &mut source, &mut workspace.backends()?).map_err(failure)?;
        report.0.push(Findings::of(&intact, &damage));
    }
    drop((source, workspace));
    context.printer.show(&report)?;
    let problems = Vec::from_iter(report.problems());
    if !problems.is_empty() {
        return Err(Failure::error(format!("the archive is damaged or incomplete:\n  {}", problems.join("\n  "))));
    }
    eprintln!("The archive is intact.");
    Ok(())
}

fn open(context: &Context) -> Result<(Archive, Vec<Timeline>)> {
    let url = context.only_argument(&format!("{} requires the archive's URL", context.command.name))?;
    changes::check_format(context)?;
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
}

impl Findings {
    fn of(timeline: &Timeline, damage: &[Problem]) -> Self {
        let (ranges, mut problems) = (timeline.ranges(), Vec::from_iter(damage.iter().map(Problem::to_string)));
        let text = |point: Point| format!("revision {} ({})", point.revision, point.time);
        for pair in ranges.windows(2) {
            problems.push(format!("there is a gap between {} and {}", text(pair[0].last), text(pair[1].first)));
        }
        if ranges.is_empty() {
            problems.push("there is no complete base".to_owned());
        }
        problems.extend(timeline.lost_end().map(|end| format!("the newest state, {}, is not restorable", text(end))));
        Self { id: timeline.id().to_string(), ranges, bases: timeline.bases().collect(), problems }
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

    fn json(&self) -> String {
        let point =
            |it: &Point| Object::new().raw("revision", it.revision).string("time", &it.time.to_string()).build();
        let range = |it: &Range| Object::new().raw("first", point(&it.first)).raw("last", point(&it.last)).build();
        Object::new()
            .string("id", &self.id)
            .raw("ranges", json::list(self.ranges.iter().map(range)))
            .raw("bases", json::list(self.bases.iter().map(point)))
            .raw("problems", json::list(self.problems.iter().map(|problem| json::string(problem))))
            .build()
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

    fn json(&self, _style: Style) -> Option<String> {
        Some(Object::new().raw("timelines", json::list(self.0.iter().map(Findings::json))).build())
    }

    fn fields(&self, _style: Style, out: &mut Text) -> bool {
        for (id, range) in self.ranges() {
            out.field("Timeline", json::string(id));
            for (name, point) in [("First", range.first), ("Last", range.last)] {
                out.field(&format!("{name}Revision"), point.revision);
                out.field(&format!("{name}Time"), json::string(&point.time.to_string()));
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
