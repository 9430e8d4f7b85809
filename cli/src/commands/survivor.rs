//! `survivor report` and `survivor compare`. A report is one line of JSON, so that survivors on different machines can
//! be compared without copying their data.

use std::io::{self, Read as _};
use std::path::Path;

use quorate_core::{Incarnation, LogIndex, Revision, Term};
use quorate_member::survivor::{Condition, Survivor, choose};
use serde::Serialize;
use serde_json::Value;

use crate::commands::offline::{TIMEOUT, WAL_DIR, open_stopped};
use crate::escape;
use crate::failure::{Failure, Result};
use crate::flags::Flag;
use crate::json::{self, List, object};
use crate::line::Context;
use crate::print::{Show, Style, Text, write_stdout};
use crate::table::Table;

pub(super) const REPORT_FLAGS: &[Flag] = &[TIMEOUT, WAL_DIR];
pub(super) const COMPARE_FLAGS: &[Flag] = &[TIMEOUT];

/// The largest file of reports.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// `survivor report`.
pub(super) fn report(context: &Context) -> Result<()> {
    let path = context.only_argument("survivor report requires a data directory")?;
    let survivor = open_stopped(context, path, context.args.string("wal-dir"), true)?.survivor();
    write_stdout(format!("{}\n", escape::json(&json::text(&to_json(&survivor)))).as_bytes())
}

/// `survivor compare`.
pub(super) fn compare(context: &Context) -> Result<()> {
    if context.args.positional().is_empty() {
        return Err(Failure::bad_args("survivor compare requires reports or data directories"));
    }
    let (mut survivors, mut sources) = (Vec::new(), Vec::new());
    for source in context.args.positional() {
        if Path::new(source).is_dir() {
            survivors.push(open_stopped(context, source, "", true)?.survivor());
        } else {
            survivors.extend(read_reports(source).map_err(|error| Failure::error(format!("{source}: {error}")))?);
        }
        sources.resize(survivors.len(), source.as_str());
    }
    let kept = choose(&survivors).map_err(|error| Failure::error(error.to_string()))?;
    context.printer.show(&Comparison { survivors: &survivors, sources: &sources, kept })?;
    if survivors[kept].condition != Condition::Intact {
        eprintln!(
            "Warning: this member's data is incomplete. Save it with `quoratectl snapshot export --salvage`, and \
             restore that file unless you have a newer backup."
        );
    } else if survivors.iter().any(|survivor| survivor.condition == Condition::Damaged) {
        eprintln!("Warning: a damaged member may have had later writes. Check that all its disks are mounted.");
    }
    Ok(())
}

/// Why a file of reports is refused.
#[derive(Debug, thiserror::Error)]
enum ReportError {
    #[error("{}", crate::go::system_error(.0))]
    Io(#[from] io::Error),
    #[error("it is empty, so `quoratectl survivor report` has probably failed on that machine")]
    Empty,
    #[error("it is not the output of `quoratectl survivor report`, which is much shorter")]
    TooLarge,
    #[error("it is not the output of `quoratectl survivor report` in UTF-8: {0}")]
    Syntax(#[from] serde_json::Error),
    #[error("it is not the output of `quoratectl survivor report`: the field {0:?} is missing or invalid")]
    Field(&'static str),
}

/// Reads the reports in the file `source`, or on stdin if it is `-`.
fn read_reports(source: &str) -> std::result::Result<Vec<Survivor>, ReportError> {
    let input: Box<dyn io::Read> =
        if source == "-" { Box::new(io::stdin()) } else { Box::new(std::fs::File::open(source)?) };
    let mut bytes = Vec::new();
    if input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(ReportError::TooLarge);
    }
    let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    if text.trim_ascii().is_empty() {
        return Err(ReportError::Empty);
    }
    serde_json::Deserializer::from_slice(text).into_iter().map(|report| from_json(&report?)).collect()
}

fn label(condition: Condition) -> &'static str {
    match condition {
        Condition::Empty => "empty",
        Condition::Damaged => "damaged",
        Condition::Recovering => "recovering",
        Condition::Intact => "intact",
    }
}

fn to_json(survivor: &Survivor) -> impl Serialize {
    object! {
        name?: &survivor.name,
        condition: label(survivor.condition),
        term: survivor.term.0,
        index: survivor.index.0,
        revision: survivor.revision.0,
        keys: survivor.keys,
        incarnations: List(survivor.incarnations.iter().map(|it| format!("{:x}", it.0))),
    }
}

fn from_json(report: &Value) -> std::result::Result<Survivor, ReportError> {
    let number = |name| report[name].as_u64().ok_or(ReportError::Field(name));
    let conditions = [Condition::Empty, Condition::Damaged, Condition::Recovering, Condition::Intact];
    let condition = conditions.into_iter().find(|it| report["condition"] == label(*it));
    let incarnation = |text: &Value| u64::from_str_radix(text.as_str()?, 16).ok().map(Incarnation);
    let incarnations = report["incarnations"].as_array().and_then(|texts| texts.iter().map(incarnation).collect());
    Ok(Survivor {
        name: report["name"].as_str().ok_or(ReportError::Field("name"))?.to_owned(),
        condition: condition.ok_or(ReportError::Field("condition"))?,
        term: Term(number("term")?),
        index: LogIndex(number("index")?),
        revision: Revision(report["revision"].as_i64().ok_or(ReportError::Field("revision"))?),
        keys: number("keys")?,
        incarnations: incarnations.ok_or(ReportError::Field("incarnations"))?,
    })
}

/// The survivors, the argument that each came from, and the position of the one to keep.
struct Comparison<'a> {
    survivors: &'a [Survivor],
    sources: &'a [&'a str],
    kept: usize,
}

impl Comparison<'_> {
    fn text(&self) -> String {
        let mut table = Table::new(&["NAME", "CONDITION", "LAST TERM", "LAST INDEX", "REVISION", "KEYS", "SOURCE"]);
        for (it, source) in self.survivors.iter().zip(self.sources) {
            let cells: [&dyn ToString; 7] =
                [&it.name, &label(it.condition), &it.term, &it.index, &it.revision, &it.keys, source];
            table.row(cells.map(ToString::to_string).into());
        }
        let name = self.survivors[self.kept].name.escape_debug();
        format!("{}Keep {name} ({})\n", table.render(), self.sources[self.kept])
    }
}

impl Show for Comparison<'_> {
    fn simple(&self, _style: Style, out: &mut Text) {
        self.text().lines().for_each(|line| out.line(line));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let item = |at: usize| {
            object! { #[serde(flatten)] survivor: to_json(&self.survivors[at]), source?: self.sources[at] }
        };
        Some(object! { keep: item(self.kept), survivors?: List((0..self.survivors.len()).map(item)) })
    }

    fn table(&self, _style: Style) -> Option<String> {
        Some(self.text())
    }
}
