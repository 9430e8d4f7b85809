//! Prints what an import or a move does with each key, and the totals.

use std::io::{self, Write as _};
use std::mem;

use quorate_api::mvccpb::KeyValue;

use super::keys;
use super::leases::Policy;
use super::step::{Action, Step};
use crate::escape;
use crate::failure::Result;
use crate::json::{self, Base64, Map, object};
use crate::options::values::Decoder;
use crate::print::{Format, Printer, shown, stdout_failure, try_write_styled};
use crate::progress::Progress;

/// The groups of actions that are counted together.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Total {
    Create,
    Overwrite,
    Move,
    Delete,
    None,
    Keep,
    Skip,
}

impl Total {
    const ALL: [Self; 7] =
        [Self::Create, Self::Overwrite, Self::Move, Self::Delete, Self::None, Self::Keep, Self::Skip];

    fn of(action: Action) -> Self {
        match action {
            Action::Create => Self::Create,
            Action::Overwrite => Self::Overwrite,
            Action::Move => Self::Move,
            Action::Delete => Self::Delete,
            Action::None => Self::None,
            Action::KeepLeased | Action::KeepHidden | Action::OmitLeased => Self::Keep,
            Action::SkipOtherValue
            | Action::SkipOtherLease
            | Action::SkipLeased
            | Action::SkipEndedLease
            | Action::SkipTooLarge
            | Action::SkipChanged => Self::Skip,
        }
    }

    /// The group's name, and its past tense.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Create => ("create", "created"),
            Self::Overwrite => ("overwrite", "overwritten"),
            Self::Move => ("move", "moved"),
            Self::Delete => ("delete", "deleted"),
            Self::None => ("none", "unchanged"),
            Self::Keep => ("keep", "kept"),
            Self::Skip => ("skip", "skipped"),
        }
    }
}

/// How much a command does and shows.
#[derive(Clone, Copy)]
pub(super) enum Mode {
    Apply,
    /// A dry run that lists the keys.
    ListKeys,
    /// A dry run that also shows the values as line diffs.
    ShowDiffs(Decoder),
}

pub(super) struct Report {
    printer: Printer,
    mode: Mode,
    /// The lines that have not been printed yet.
    lines: String,
    totals: [u64; Total::ALL.len()],
    /// The number of written keys that have a lease in the source.
    leased: u64,
    /// Whether an imported key is skipped because of its lease.
    has_ended_lease: bool,
    /// Whether the source has the TTL of a missing lease, which `--leases=grant` needs.
    can_grant: bool,
    /// Whether `--overwrite` would have let a skipped key be written.
    pub(super) needs_overwrite: bool,
    /// The flags that make this a dry run.
    pub(super) dry_run_flags: &'static str,
}

impl Report {
    pub(super) fn new(printer: Printer, mode: Mode) -> Self {
        Self {
            printer,
            mode,
            lines: String::new(),
            totals: [0; Total::ALL.len()],
            leased: 0,
            has_ended_lease: false,
            can_grant: false,
            needs_overwrite: false,
            dry_run_flags: "--dry-run",
        }
    }

    pub(super) fn is_dry_run(&self) -> bool {
        !matches!(self.mode, Mode::Apply)
    }

    /// Counts a step, and adds its line. A real run omits the keys that have not existed before.
    pub(super) fn add(&mut self, step: &Step) {
        let (entry, action) = (&step.entry, step.action());
        let total = Total::of(action);
        self.totals[total as usize] += 1;
        self.leased += u64::from(action.writes() && entry.lease != 0);
        self.has_ended_lease |= action == Action::SkipEndedLease && !entry.is_moved();
        self.can_grant |= action == Action::SkipEndedLease && entry.ttl > 0;
        self.needs_overwrite |= action.is_blocked_by_existing_key();
        let (name, past) = total.words();
        let reason = reason(step);
        if self.printer.format == Format::Json {
            let line = object! { key?: Base64(&entry.key), from?: Base64(&entry.origin), action: name, reason? };
            self.lines += &(json::text(&line) + "\n");
            return;
        } else if action == Action::None || action.writes() && step.guard == 0 && !self.is_dry_run() {
            return;
        }
        let (word, width) = if self.is_dry_run() { (name, 9) } else { (past, 11) };
        let [key, origin] = [&entry.key, &entry.origin].map(|key| escape::name(shown(key, self.printer.style)));
        let origin = if entry.is_moved() { format!("{origin} -> ") } else { String::new() };
        let reason = if reason.is_empty() { reason } else { format!("  ({reason})") };
        self.lines += &format!("{word:width$}  {origin}{key}{reason}\n");
    }

    /// Adds the diff of a step below its line, if the user wants diffs.
    pub(super) fn add_diff(&mut self, step: &Step, current: Option<&KeyValue>, wanted: Option<&KeyValue>) {
        if let Mode::ShowDiffs(decoder) = self.mode
            && self.printer.format != Format::Json
            && (step.action().writes() || step.action().is_blocked_by_existing_key())
        {
            self.lines += &decoder.diff(current, wanted);
        }
    }

    /// Prints the lines that were added since the last call.
    pub(super) fn flush(&mut self, progress: &Progress) -> Result<()> {
        let lines = mem::take(&mut self.lines);
        if !lines.is_empty() {
            progress.suspend(|| self.print(&lines))?;
        }
        Ok(())
    }

    /// Writes to stdout, and returns whether it still has a reader. Without one, as after `| head`, a real run continues,
    /// because the pipeline would report success for half an import.
    fn print(&self, lines: &str) -> Result<bool> {
        match try_write_styled(lines.as_bytes()) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe && !self.is_dry_run() => Ok(false),
            Err(error) => Err(stdout_failure(&error)),
        }
    }

    /// Returns the number of skipped keys.
    pub(super) fn skipped(&self) -> u64 {
        self.totals[Total::Skip as usize]
    }

    /// Whether the cluster has differed from the source. A key that `--prune` keeps is no difference.
    pub(super) fn has_differences(&self) -> bool {
        self.counts().any(|(total, count)| count > 0 && !matches!(total, Total::None | Total::Keep))
    }

    fn counts(&self) -> impl Iterator<Item = (Total, u64)> + Clone {
        Total::ALL.into_iter().zip(self.totals)
    }

    /// Prints the totals, and what has happened to leases.
    pub(super) fn print_summary(&self, policy: Policy, is_atomic: bool) -> Result<()> {
        let summary = match self.printer.format {
            Format::Json => self.json_summary(),
            _ => self.summary(policy, is_atomic),
        } + "\n";
        if !self.print(&summary)? {
            // Stderr may be the same closed pipe.
            let _ = io::stderr().write_all(escape::on_stderr(&summary).as_bytes());
        }
        Ok(())
    }

    fn json_summary(&self) -> String {
        let is_optional = |total| matches!(total, Total::Move | Total::Delete | Total::Keep);
        let counts = self.counts().filter(|(total, count)| *count > 0 || !is_optional(*total));
        let totals = Map(counts.map(|(total, count)| (total.words().1, count)));
        json::text(&object! { applied: !self.is_dry_run(), #[serde(flatten)] totals })
    }

    fn summary(&self, policy: Policy, is_atomic: bool) -> String {
        let is_dry_run = self.is_dry_run();
        let totals = Vec::from_iter(self.counts().filter(|(_, count)| *count > 0).map(|(total, count)| {
            let (name, past) = total.words();
            if is_dry_run && total != Total::None { format!("{count} to {name}") } else { format!("{count} {past}") }
        }));
        if totals.is_empty() {
            return "Nothing to import: the source has no matching keys.".to_owned();
        }
        let mut lines = vec![format!("{}: {}.", if is_dry_run { "Plan" } else { "Done" }, totals.join(", "))];
        if self.leased > 0 {
            let fate = match policy {
                Policy::Keep | Policy::Omit => "Each key is deleted when its lease expires.",
                Policy::Grant => {
                    "A missing lease is granted with its full TTL. Each key is deleted when its lease expires."
                }
                Policy::Drop => "The lease is dropped, so the key never expires.",
            };
            lines.push(format!("{} had a lease. {fate}", keys(self.leased)));
        }
        if self.has_ended_lease {
            let remedy = match policy {
                Policy::Grant => "the file has no TTL for it, add --leases=drop",
                _ if self.can_grant => "you want the key anyway, add --leases=grant or --leases=drop",
                _ => "you want the key anyway, add --leases=drop",
            };
            lines.push(format!("A key whose lease does not exist is skipped. If {remedy}."));
        }
        if self.needs_overwrite {
            lines.push("To replace existing keys, add --overwrite.".to_owned());
        }
        if is_dry_run && !is_atomic {
            lines.push("This takes several transactions, so it is not atomic.".to_owned());
        }
        if is_dry_run && self.has_differences() {
            lines.push(format!("Nothing was written. Omit {} to make these changes.", self.dry_run_flags));
        }
        lines.join("\n")
    }
}

/// Explains the action of `step`, or returns an empty string if that needs no explanation.
fn reason(step: &Step) -> String {
    let text = match step.action() {
        Action::Move if step.guard != 0 => "replaces an existing key",
        Action::None | Action::Create | Action::Overwrite | Action::Delete | Action::Move => "",
        Action::KeepLeased | Action::SkipLeased => "has a lease",
        Action::OmitLeased => "not copied, because it has a lease in the source",
        Action::KeepHidden => "its file would be hidden",
        Action::SkipOtherValue => "exists with another value",
        Action::SkipOtherLease => "exists with another lease",
        Action::SkipEndedLease => return format!("lease {:016x} does not exist", step.entry.lease),
        Action::SkipTooLarge if step.entry.is_moved() => "too large for a transaction; see --max-request-bytes",
        Action::SkipTooLarge => "too large to check for a concurrent write; add --overwrite",
        Action::SkipChanged => "changed by another client",
    };
    text.to_owned()
}
