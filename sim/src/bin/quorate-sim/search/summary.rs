//! The result of a search, as text for the job's log and as Markdown for its page.

use quorate_sim::Class;
use quorate_sim::time::SECOND;

use super::directory::{Directory, HEADING};
use super::failure::Explanation;
use super::judge::Tally;
use crate::range::Outcome;

/// The most suspicions that a summary lists. The JSON file has all of them.
const SUSPICIONS_MAX: usize = 20;
/// The most lines of a violation's description. The report has the rest.
const DESCRIPTION_LINES_MAX: usize = 5;
/// The most characters in a line of a description or a story.
const LINE_CHARS_MAX: usize = 240;

#[derive(Debug)]
pub(super) enum Verdict {
    Passed,
    /// The checker has given up on too many histories.
    Undecided,
    Failed(Explanation),
}

#[derive(Debug)]
pub(super) struct Summary<'a> {
    pub(super) outcome: &'a Outcome,
    /// The command that runs the same seeds again.
    pub(super) repeat: String,
    pub(super) tally: Tally,
    pub(super) verdict: Verdict,
    pub(super) directory: &'a Directory,
}

/// A label with its lines.
type Section = (String, Vec<String>);

impl Summary<'_> {
    /// Returns the text for standard output. It ends with the verdict, or with the failure and its command.
    pub(super) fn text(&self) -> String {
        let print = |(label, lines): &Section| match &lines[..] {
            [only] => format!("{label}: {only}\n"),
            _ => format!("{label}:\n{}", indent(lines, "  ")),
        };
        let files = format!("files: {} has {}\n", self.directory.0.display(), self.directory.names().join(", "));
        let mut parts = Vec::from_iter(self.search().iter().map(print));
        let word = if matches!(self.verdict, Verdict::Passed) { "PASSED" } else { "FAILED" };
        parts.extend([files, format!("{word}: {}\n", self.headline())]);
        parts.extend(self.failure().iter().map(print));
        parts.concat()
    }

    /// Returns the page, which begins with the failure. Keys and values are in code blocks, so they cannot become markup.
    pub(super) fn markdown(&self) -> String {
        let word = if matches!(self.verdict, Verdict::Passed) { "passed" } else { "failed" };
        let sections = self.failure().into_iter().chain(self.search());
        let sections = sections.map(|(label, lines)| format!("\n**{label}**\n\n{}", indent(&lines, "    ")));
        format!("{HEADING} {word}: {}\n{}", self.headline(), String::from_iter(sections))
    }

    fn headline(&self) -> String {
        let seeds = count(self.outcome.count, "seed");
        match &self.verdict {
            Verdict::Passed => format!("{seeds} had no contradiction, and no suspicion that recurs"),
            Verdict::Undecided => format!("the checker gave up on too many histories in {seeds}"),
            Verdict::Failed(failure) if failure.violation.class() == Class::Suspicion => {
                let often = self.tally.recurrences.get(&failure.kind).map_or("several runs", String::as_str);
                format!("a suspicion has recurred in {often}, which is far more often than on correct code")
            }
            Verdict::Failed(failure) => {
                format!("seed {} has a contradiction, which is wrong at any speed", failure.seed)
            }
        }
    }

    /// Describes the search as a whole.
    fn search(&self) -> Vec<Section> {
        let Outcome { totals, undecided, .. } = self.outcome;
        let work = [
            count(self.outcome.count, "seed"),
            count(totals.simulated_nanos / SECOND, "simulated second"),
            count(totals.operations, "operation"),
            count(totals.faults, "fault"),
        ];
        let unchecked = Vec::from_iter(undecided.iter().map(u64::to_string));
        let sections = [
            ("ran", vec![work.join(", ")]),
            ("repeat", vec![self.repeat.clone()]),
            (
                "seeds whose history the checker gave up on",
                Vec::from_iter((!undecided.is_empty()).then(|| unchecked.join(", "))),
            ),
            ("suspicions", self.suspicions()),
        ];
        sections
            .into_iter()
            .filter(|(_, lines)| !lines.is_empty())
            .map(|(label, lines)| (label.into(), lines))
            .collect()
    }

    /// Lists the suspicions, each with its command.
    fn suspicions(&self) -> Vec<String> {
        let all =
            Vec::from_iter(self.tally.runs.iter().flat_map(|(kind, runs)| runs.iter().map(move |run| (kind, run))));
        let mut lines = Vec::new();
        for (kind, (command, description)) in all.iter().take(SUSPICIONS_MAX) {
            let first = description.lines().next().unwrap_or_default();
            // The description of a component test begins with its kind.
            lines.push(shorten(&format!("{kind}: {}", first.trim_start_matches(&format!("{kind}: ")))));
            lines.push(format!("  {command}"));
        }
        lines.extend((all.len() > SUSPICIONS_MAX).then(|| format!("and {} more", all.len() - SUSPICIONS_MAX)));
        lines
    }

    /// Describes the failure in at most 24 lines.
    fn failure(&self) -> Vec<Section> {
        let Verdict::Failed(failure) = &self.verdict else { return Vec::new() };
        let description = failure.violation.description().lines().take(DESCRIPTION_LINES_MAX);
        let story = match failure.shrunk {
            Some((before, after)) => format!("story, shrunk from {before} faults and requests to {after}"),
            None => "story".into(),
        };
        let sections = [
            (format!("promise ({})", failure.violation.oracle), vec![failure.promise.to_owned()]),
            ("what happened".into(), description.map(shorten).collect()),
            (story, failure.story.iter().map(|line| shorten(line)).collect()),
            ("again".into(), vec![failure.original.clone()]),
            ("again, shrunk".into(), Vec::from_iter(failure.shortened.clone())),
        ];
        sections.into_iter().filter(|(_, lines)| !lines.is_empty()).collect()
    }
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn indent(lines: &[String], by: &str) -> String {
    lines.iter().map(|line| format!("{by}{line}\n")).collect()
}

fn shorten(line: &str) -> String {
    match line.char_indices().nth(LINE_CHARS_MAX) {
        Some((end, _)) => format!("{} ...", &line[..end]),
        None => line.to_owned(),
    }
}
