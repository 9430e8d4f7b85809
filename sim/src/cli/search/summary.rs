//! The result of a search, as text for the job's log and as Markdown for its page.

use super::directory::{Directory, HEADING};
use crate::cli::results::{Finding, Results, Tally, distribution};
use crate::cli::shard::Shard;

/// The most suspicions or further failures that a summary lists. The JSON file has all of them.
const FINDINGS_MAX: usize = 20;
/// The most situations or marks that the text lists. The Markdown page has all of them.
const UNREACHED_MAX: usize = 5;
/// The most lines of a violation's description. The report has the rest.
const DESCRIPTION_LINES_MAX: usize = 5;
/// A longer line keeps this many characters at each end, because a description often ends with its conclusion.
const LINE_END_CHARS: usize = 300;

#[derive(Debug)]
pub(super) struct Summary<'a> {
    pub(super) results: &'a Results,
    pub(super) directory: &'a Directory,
}

/// A label with its lines. A section without lines is left out.
type Section = (String, Vec<String>);

impl Summary<'_> {
    /// Returns the text for standard output. It ends with the verdict, or with the failure and its command.
    pub(super) fn text(&self) -> String {
        let print = |(label, lines): &Section| match &lines[..] {
            [] => String::new(),
            [only] => format!("{label}: {only}\n"),
            _ => format!("{label}:\n{}", indent(lines, "  ")),
        };
        let files = format!("files: {} has {}\n", self.directory.root.display(), self.directory.names().join(", "));
        let mut parts = Vec::from_iter(self.search(UNREACHED_MAX).iter().map(print));
        let word = if self.results.passed { "PASSED" } else { "FAILED" };
        parts.extend([files, format!("{word}: {}\n", self.headline())]);
        parts.extend(self.failure().iter().map(print));
        parts.concat()
    }

    /// Returns the page, which begins with the failure. Keys and values are in code blocks, so they cannot become markup.
    pub(super) fn markdown(&self) -> String {
        let word = if self.results.passed { "passed" } else { "failed" };
        let sections = self.failure().into_iter().chain(self.search(usize::MAX)).filter(|(_, lines)| !lines.is_empty());
        let sections = sections.map(|(label, lines)| format!("\n**{label}**\n\n{}", indent(&lines, "    ")));
        format!("{HEADING} {word}: {}\n{}", self.headline(), String::from_iter(sections))
    }

    fn headline(&self) -> String {
        match (self.results.failures().first(), &self.results.failure) {
            (Some((seed, failure)), _) if failure.is_contradiction() => {
                format!("seed {seed} has a contradiction, which is wrong at any speed")
            }
            (Some((seed, failure)), _) if failure.is_missed_expectation() => {
                let (missed, all) = (self.results.failures().len(), count(self.results.seeds.len() as u64, "seed"));
                format!("{missed} of {all} missed an expectation; the first is seed {seed}")
            }
            (Some((_, Finding { recurrence: Some(often), .. })), _) => {
                format!("a suspicion has recurred in {often}, which is far more often than on correct code")
            }
            (Some((seed, _)), _) => format!("seed {seed} has a suspicion, which --strict does not allow"),
            (None, Some(problem)) => problem.message.lines().next().unwrap_or_default().into(),
            (None, None) => {
                let seeds = count(self.results.seeds.len() as u64, "seed");
                let kinds = self.results.coverage.kinds.values();
                let has_bounds = kinds.flat_map(|it| it.figures.values()).any(distribution::Distribution::is_bounded);
                let met = if has_bounds { "met all expectations, and " } else { "" };
                format!("{seeds} {met}had no contradiction, and no suspicion that recurs")
            }
        }
    }

    /// Describes the search as a whole.
    fn search(&self, unreached_max: usize) -> Vec<Section> {
        let results @ Results { shard, coverage, .. } = self.results;
        let failures = Vec::from_iter(results.failures().into_iter().map(|(_, failure)| failure));
        let at_most = |mut names: Vec<String>| {
            let rest = names.split_off(unreached_max.min(names.len())).len();
            names.extend((rest > 0).then(|| format!("and {rest} more")));
            names
        };
        let undecided = results.seeds.iter().filter(|it| it.undecided).map(|it| it.seed.to_string());
        let shard = (*shard != Shard::WHOLE).then(|| format!("{shard}; `search --merge` checks all shards together"));
        // A failed seed has the headline, but must not hide that the search was also incomplete.
        let problem = results.failure.iter().filter(|_| !failures.is_empty()).flat_map(|it| it.message.lines());
        // The tables of figures count the missed expectations.
        let further = Vec::from_iter(failures.iter().skip(1).copied().filter(|it| !it.is_missed_expectation()));
        let sections = [
            ("commit", vec![results.commit.clone()]),
            ("shard", Vec::from_iter(shard)),
            ("ran", self.work()),
            ("skipped faults", self.skipped_faults()),
            ("situations that never occurred", at_most(coverage.unreached(|tally| &tally.situations))),
            ("coverage marks that were never reached", on_one_line(at_most(coverage.unreached(|tally| &tally.marks)))),
            ("seeds whose history the checker gave up on", on_one_line(undecided.collect())),
            ("repeat", results.repeat.clone()),
            ("remaining seeds", results.remaining.clone()),
            ("suspicions", list(&Vec::from_iter(results.suspicions()))),
            ("further failures", list(&further)),
            ("further problem", problem.map(shorten).collect()),
        ];
        let figures =
            coverage.kinds.iter().map(|(file, it)| (format!("figures of {file}"), distribution::table(&it.figures)));
        sections.into_iter().map(|(label, lines)| (label.into(), lines)).chain(figures).collect()
    }

    /// Returns a line for each fault of a schedule file that some seed has skipped.
    fn skipped_faults(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (file, Tally { runs, missed_faults, .. }) in &self.results.coverage.kinds {
            let line = |(fault, skipped)| format!("{file}: in {skipped} of {}: {fault}", count(*runs, "seed"));
            lines.extend(missed_faults.iter().map(line));
        }
        let rest = lines.split_off(FINDINGS_MAX.min(lines.len())).len();
        lines.extend((rest > 0).then(|| format!("and {rest} more")));
        lines
    }

    /// Returns a line for each kind or file that has simulated clusters, and one for all tests.
    fn work(&self) -> Vec<String> {
        let kinds = &self.results.coverage.kinds;
        let all_seconds: f64 = kinds.values().map(|tally| tally.wall_seconds).sum();
        let share = |seconds: f64| format!("{:.0}% of the time", 100.0 * seconds / all_seconds);
        let (tests, mut clusters): (Vec<_>, Vec<_>) = kinds.iter().partition(|(_, tally)| tally.counters.is_empty());
        clusters.sort_by_key(|(_, tally)| std::cmp::Reverse(tally.runs));
        let mut lines = Vec::new();
        for (label, tally @ Tally { runs, wall_seconds, .. }) in clusters {
            let counters = ["event", "simulated second", "operation", "fault"];
            let counters = counters.map(|noun| count(tally.counter(&format!("{noun}s")), noun)).join(", ");
            lines.push(format!("{label}: {}, {counters}, {}", count(*runs, "run"), share(*wall_seconds)));
        }
        if !tests.is_empty() {
            let runs = count(tests.iter().map(|(_, tally)| tally.runs).sum(), "run");
            let seconds = tests.iter().map(|(_, tally)| tally.wall_seconds).sum();
            lines.push(format!("{}: {runs}, {}", count(tests.len() as u64, "test"), share(seconds)));
        }
        lines
    }

    /// Describes the failure. That takes at most 24 lines for a failed seed.
    fn failure(&self) -> Vec<Section> {
        let Some((_, failure)) = self.results.failures().first().copied() else {
            let Some(problem) = &self.results.failure else { return Vec::new() };
            let details = problem.message.lines().skip(1).map(shorten).collect();
            return vec![("details".into(), details), ("again".into(), Vec::from_iter(problem.command.clone()))];
        };
        let explanation = failure.explanation.clone().unwrap_or_default();
        let description = failure.explanation.as_ref().map_or(failure.description(), |it| &it.description);
        let story = match explanation.shrunk {
            Some((before, after)) => format!("story, shrunk from {before} faults and requests to {after}"),
            None => "story".into(),
        };
        let other_seeds = explanation.other_seeds.map(|(failed, tried)| format!("{failed} of {tried} fail with it"));
        vec![
            (format!("promise ({})", failure.oracle), vec![failure.promise.clone()]),
            ("what happened".into(), description.lines().take(DESCRIPTION_LINES_MAX).map(shorten).collect()),
            (story, explanation.story.iter().map(|line| shorten(line)).collect()),
            ("again".into(), vec![failure.command.clone()]),
            ("again, shrunk".into(), Vec::from_iter(explanation.command)),
            ("other seeds".into(), Vec::from_iter(other_seeds)),
        ]
    }
}

/// Lists the findings, each with its command.
fn list(findings: &[&Finding]) -> Vec<String> {
    let mut lines = Vec::new();
    for finding in findings.iter().take(FINDINGS_MAX) {
        let first = finding.description().lines().next().unwrap_or_default();
        lines.extend([shorten(&format!("{}: {first}", finding.source())), format!("  {}", finding.command)]);
    }
    lines.extend((findings.len() > FINDINGS_MAX).then(|| format!("and {} more", findings.len() - FINDINGS_MAX)));
    lines
}

fn on_one_line(words: Vec<String>) -> Vec<String> {
    Vec::from_iter((!words.is_empty()).then(|| words.join(", ")))
}

fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

fn indent(lines: &[String], by: &str) -> String {
    lines.iter().map(|line| format!("{by}{line}\n")).collect()
}

/// Leaves out the middle of a very long line.
pub(super) fn shorten(line: &str) -> String {
    let (head, tail) = (line.char_indices().nth(LINE_END_CHARS), line.char_indices().nth_back(LINE_END_CHARS - 1));
    match head.zip(tail) {
        Some(((end, _), (start, _))) if end < start => format!("{} ... {}", &line[..end], &line[start..]),
        _ => line.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_line_keeps_its_beginning_and_its_end() {
        let (head, tail) = ("ä".repeat(300), "ö".repeat(300));
        assert_eq!(shorten(&format!("{head}{tail}")), format!("{head}{tail}"));
        assert_eq!(shorten(&format!("{head}the middle{tail}")), format!("{head} ... {tail}"));
    }
}
