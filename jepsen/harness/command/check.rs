//! `quorate-jepsen check`: checks recorded histories.

mod edn;
mod lines;

use std::fs::{self, File};
use std::io::BufReader;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use quorate_jepsen::linearize::{self, Call, Failure, Spec, register};

use crate::page::{self, Clock, Span};
use crate::record::{Entry, TITLE};
use crate::verdict::{Anomaly, Verdict};

/// The text of a counterexample shows at most this many of its last calls. The HTML page shows more.
const CALLS_PRINTED: usize = 10;
const CALLS_DRAWN: usize = 200;

/// The flags of `quorate-jepsen check`.
#[derive(Debug, Args)]
pub(crate) struct Flags {
    /// Files to check: the history.txt of a run, Jepsen's history.edn for registers, a queue, a set or a lock, or
    /// Jepsen's log for a register
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Maximum number of calls that the search for a linearization tries before it gives up
    #[arg(long, default_value_t = 100_000_000)]
    steps: u64,
    /// Allow a queue to return its items in any order
    #[arg(long)]
    unordered: bool,
    /// Also write the results as an HTML page, with a timeline of each counterexample
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

/// Prints for each file whether its history is linearizable. Returns whether all of them are.
pub(crate) fn check(flags: &Flags) -> anyhow::Result<bool> {
    let (mut is_good, mut body) = (true, String::new());
    for file in &flags.files {
        let name = file.display().to_string();
        let anomaly = check_file(file, flags).context(name.clone())?;
        println!("{name}: {}", anomaly.as_ref().map_or("linearizable", |anomaly| &anomaly.text));
        is_good &= anomaly.is_none();
        body += &page::heading(&name);
        body += &anomaly.map_or_else(
            || page::good("Linearizable."),
            |it| page::bad(&it.text) + &page::timeline(&it.calls, Clock::Lines),
        );
    }
    if let Some(path) = &flags.report {
        fs::write(path, page::page("Histories", &body)).with_context(|| path.display().to_string())?;
    }
    Ok(is_good)
}

/// Returns the anomaly in a history, if it has one.
fn check_file(file: &Path, flags: &Flags) -> anyhow::Result<Option<Anomaly>> {
    let mut lines = lines::read(BufReader::new(File::open(file)?));
    let first = lines.next().context("the file is empty")??;
    let first = first.trim_start_matches('\u{feff}');
    if first != TITLE {
        let lines = lines::collect(std::iter::once(Ok(first.to_owned())).chain(lines))?;
        let log = Log { lines: &lines, steps: flags.steps };
        if first.starts_with("INFO  jepsen.util - ") {
            let calls = register::parse(lines.join("\n").trim_end()).map_err(anyhow::Error::msg)?;
            return log.search(&register::Register, &calls);
        }
        ensure!(
            lines.iter().any(|line| line.contains(":invoke")),
            "the file is neither the history of a run nor a Jepsen history"
        );
        return edn::check(&log, flags.unordered);
    }
    let mut verdict = Verdict::default();
    for (line, number) in lines.zip(2..) {
        let line = line?;
        if line.is_empty() {
            continue;
        }
        let entry = Entry::parse(&line).with_context(|| format!("line {number} is damaged: {line:.200}"))?;
        if let Some(anomaly) = verdict.add(&entry).with_context(|| format!("line {number}"))? {
            return Ok(Some(anomaly));
        }
    }
    if verdict.too_old > 0 {
        eprintln!("{}: reads and watchers too old to check: {}", file.display(), verdict.too_old);
    }
    Ok(verdict.finish())
}

/// Checks a history without revisions. The time of an event is its line number, counted from 0.
struct Log<'a> {
    lines: &'a [String],
    steps: u64,
}

impl Log<'_> {
    /// Searches for a linearization of the calls.
    fn search<S: Spec<Op: Clone>>(&self, spec: &S, calls: &[Call<S::Op>]) -> anyhow::Result<Option<Anomaly>> {
        let found = match linearize::check(spec, calls, self.steps) {
            Ok(()) => return Ok(None),
            Err(Failure::Undecided) => bail!("undecided after {} steps", self.steps),
            Err(Failure::NotLinearizable(found)) => found,
        };
        let needed = linearize::shorten(spec, calls, &found, self.steps);
        let span = |index: &usize| {
            let Call { invoked, returned, .. } = calls[*index];
            let line = self.lines[returned.unwrap_or(invoked) as usize].trim_start_matches("INFO  jepsen.util - ");
            let end = returned.map_or_else(String::new, |at| (at + 1).to_string());
            let text = format!("lines {}..{end}: {}", invoked + 1, line.replace('\t', " "));
            Span { from: invoked, to: returned, text, is_offending: *index == found.stuck }
        };
        let last = |count: usize| needed[needed.len().saturating_sub(count)..].iter().map(span);
        let mut text = format!(
            "not linearizable: {} of {} calls form a counterexample, and the last has no valid position",
            needed.len(),
            calls.len()
        );
        if needed.len() > CALLS_PRINTED {
            text += "\n  ...";
        }
        text.extend(last(CALLS_PRINTED).map(|span| format!("\n  {}", span.text)));
        Ok(Some(Anomaly { text, at: calls[found.stuck].invoked, calls: last(CALLS_DRAWN).collect() }))
    }
}
