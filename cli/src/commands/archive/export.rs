//! `archive export`, which writes a past state as an ordinary snapshot file.

use std::io::{self, Write};
use std::path::Path;

use quorate_core::Revision;
use quorate_core::rows::Rows;
use quorate_etcd::snapshot::{Export, RaftPosition};
use quorate_member::archive::{Point, ReadError, Restored, Target, Timeline, restore};
use quorate_member::backend::Backend as _;
use quorate_storage::fjall::FjallBackend;
use quorate_storage::offline::write_snapshot;
use serde::Serialize;
use time::OffsetDateTime;

use super::{
    Archive, CA_FILE, CREDENTIALS_FILE, IDENTITY_FILE, INSTANCE_ROLE, TIMELINE, WRITER, Workspace, end, failure, moment,
};
use crate::commands::export::{STDOUT, check_target, write_to};
use crate::failure::{Failure, Result};
use crate::flags::{Args, Flag};
use crate::json::object;
use crate::line::Context;
use crate::print::{Show, Style, Text};
use crate::progress::Progress;
use crate::shell;

pub(crate) const EXPORT_FLAGS: &[Flag] = &[
    CA_FILE,
    CREDENTIALS_FILE,
    IDENTITY_FILE,
    INSTANCE_ROLE,
    Flag::int("revision", "0", "revision to read from the archive (the newest state if omitted)"),
    Flag::string("time", "", "time to read from the archive, such as \"2026-03-04 14:05 UTC\" or \"10 minutes ago\""),
    TIMELINE,
    WRITER,
];

/// The recommended bump passes the newest archived revision by this much, because clients may have seen later ones.
const BUMP_MARGIN: u64 = 1_000_000_000;

/// `archive export`.
pub(crate) fn export(context: &Context) -> Result<()> {
    let [url, file] = context.args.positional() else {
        return Err(Failure::bad_args("archive export requires the archive's URL and a file name"));
    };
    let target = target(&context.args)?;
    context.check_format()?;
    check_target(file)?;
    let archive = Archive::open(url, &context.args)?;
    let directory = Path::new(file).parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let workspace = Workspace::new((file != STDOUT).then_some(directory))?;
    let rebuilt = Rebuilt::new(archive, target, &workspace)?;
    write_to(file, &workspace.path().join("snapshot"), &|out| rebuilt.write(out))?;
    rebuilt.print_notes();

    let point = rebuilt.point();
    let bump = rebuilt.newest.0.abs_diff(point.revision.0) + BUMP_MARGIN;
    let program = context.invocation();
    let summary = Summary { program: &program, file, point, keys: rebuilt.restored.store.view().keys(), bump };
    // Printing to a closed pipe ends the process.
    drop((rebuilt, workspace));
    if file == STDOUT {
        eprint!("{}", String::from_utf8_lossy(&context.printer.render(&Summary { file: "FILE", ..summary })?));
        return Ok(());
    }
    context.printer.show(&summary)
}

/// A past state, which has been replayed into a workspace. Drop it before that workspace.
pub(crate) struct Rebuilt {
    restored: Restored<FjallBackend>,
    timeline: Timeline,
    target: Target,
    /// The highest revision in any timeline. Another timeline may belong to an earlier restore, whose revisions the same
    /// clients have seen.
    pub(crate) newest: Revision,
}

impl Rebuilt {
    /// Chooses the timeline, and replays it up to `target`.
    pub(in crate::commands) fn new(mut archive: Archive, target: Target, workspace: &Workspace) -> Result<Self> {
        let all = archive.all_timelines()?;
        let timeline = archive.choose(&all)?;
        if target == Target::Latest {
            check_end(&timeline)?;
        }
        let restored = restore(&timeline, target, &mut archive, &mut workspace.backends()?);
        let restored = restored.map_err(|error| match (&error, archive.missing_key()) {
            (ReadError::Unrestorable { .. }, Some(advice)) => {
                Failure::error(format!("{advice}\nWithout that key, you {error}"))
            }
            _ => explain(error, &timeline),
        })?;
        let newest = all.iter().filter_map(end).map(|end| end.revision).fold(restored.point.revision, Revision::max);
        Ok(Self { restored, timeline, target, newest })
    }

    pub(crate) fn point(&self) -> Point {
        self.restored.point
    }

    /// Writes the state as a snapshot file.
    pub(crate) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let Restored { store, backend, .. } = &self.restored;
        let ((applied, term), progress) = (store.applied(), Progress::bytes());
        let voters = store.members().iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
        let rows: &(dyn Rows + Sync) = &backend.snapshot();
        let export = Export::new(store.view(), rows, &RaftPosition { applied, term, voters });
        progress.set_total(export.bytes());
        write_snapshot(export, out, &|written| progress.set(written))
    }

    /// Reports on stderr which revision a time has selected, and any damage that the replay has bypassed.
    pub(crate) fn print_notes(&self) {
        if let Target::Time(time) = self.target {
            eprintln!("--time is {time}, when the cluster was at revision {}.", self.point().revision);
            clock_note(&self.timeline, self.point()).iter().for_each(|note| eprintln!("{note}"));
        }
        if let Some(problem) = self.restored.bypassed.first() {
            eprintln!(
                "Warning: {problem}. The export did not need that object, but it could hide a fork. Run \"archive verify\"."
            );
        }
    }
}

/// Returns a note on the nearest step of the clock, for a `point` that was selected by its time. The reader has already
/// refused the times that such a step makes ambiguous, but cannot know which of the two clocks was right.
pub(crate) fn clock_note(timeline: &Timeline, point: Point) -> Option<String> {
    let distance = |(from, _): &(Point, Point)| from.index.0.abs_diff(point.index.0);
    let (from, to) = timeline.clock_steps().into_iter().min_by_key(distance)?;
    Some(format!(
        "Times are those of the leader's clock. The dates jump after revision {}, between {} and {}, because a clock was \
         set, or a leader crashed or stalled.",
        from.revision,
        from.time.min(to.time),
        from.time.max(to.time)
    ))
}

/// Fails if the last restorable state of `timeline` may not be the newest one that the cluster has archived.
fn check_end(timeline: &Timeline) -> Result<()> {
    let doubt = match (timeline.head_problem(), &timeline.ranges()[..]) {
        (Some(problem), [.., last]) => Some((format!("later changes may be lost: {problem}"), *last)),
        // A copy of the cluster that continues after a gap shares no index with the original, so no entries differ.
        (_, [.., earlier, last]) if earlier.last.time > last.first.time => Some((
            format!("{earlier} overlap {last} in time, so one of them may come from a copy of the cluster"),
            *last,
        )),
        _ => None,
    };
    doubt.map_or(Ok(()), |(doubt, range)| {
        let revision = range.last.revision;
        Err(Failure::error(format!("{doubt}\nTo export the last restorable state anyway, use --revision {revision}.")))
    })
}

/// Returns the state that `--revision` or `--time` selects.
pub(crate) fn target(args: &Args) -> Result<Target> {
    let (revision, time) = (args.int("revision"), args.string("time"));
    match (args.is_given("revision"), args.is_given("time")) {
        (false, false) => Ok(Target::Latest),
        (true, true) => Err(Failure::bad_args("give either --revision or --time, not both")),
        (true, false) if revision < 1 => Err(Failure::bad_args("invalid --revision: revisions start at 1")),
        (true, false) => Ok(Target::Revision(Revision(revision))),
        (false, true) => moment::parse(time, OffsetDateTime::now_utc())
            .map(Target::Time)
            .map_err(|error| Failure::bad_args(format!("invalid --time {time:?}: {error}"))),
    }
}

/// Adds the way to the newest restorable state, if the target is later.
fn explain(error: ReadError, timeline: &Timeline) -> Failure {
    let ReadError::Unrestorable { target, ranges, .. } = &error else { return failure(error) };
    let Some(last) = ranges.last().map(|range| range.last) else { return failure(error) };
    let flag = match *target {
        Target::Revision(revision) if revision > last.revision => Some("--revision"),
        Target::Time(time) if time > last.time => Some("--time"),
        Target::Latest => None,
        _ => return failure(error),
    };
    Failure::error(match flag.filter(|_| end(timeline) == Some(last)) {
        Some(flag) => format!("{error}\nThis timeline has no later change. To export its newest state, omit {flag}."),
        None => format!("{error}\nTo export the newest restorable state, use --revision {}.", last.revision),
    })
}

struct Summary<'a> {
    /// The start of a suggested command.
    program: &'a str,
    file: &'a str,
    point: Point,
    keys: u64,
    bump: u64,
}

impl Show for Summary<'_> {
    fn simple(&self, _style: Style, out: &mut Text) {
        let Self { program, file, point: Point { revision, time, .. }, keys, bump } = *self;
        let file = shell::word(file);
        out.line(format!("Exported revision {revision} with {keys} keys, as of {time}"));
        out.line(format!("To restore it, run: {program} restore {file}"));
        out.line(format!("With etcdutl, \"snapshot restore\" needs --bump-revision {bump} --mark-compacted."));
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let Point { revision, time, .. } = self.point;
        Some(object! { revision: revision.0, time: time.to_string(), keys: self.keys, bump_revision: self.bump })
    }
}
