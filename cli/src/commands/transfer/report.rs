//! Prints what an import does with each key, and the totals.

use quorate_api::mvccpb::KeyValue;

use super::leases::Policy;
use super::{Entry, keys};
use crate::escape;
use crate::json::{self, Base64, Map, object};
use crate::line::Context;
use crate::options::values::Decoder;
use crate::print::{Format, shown};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Overwrite,
    /// The key already has the value and the lease.
    None,
    /// The key has another value or lease, and `--overwrite` is missing.
    SkipExisting,
    SkipEndedLease,
    /// No comparison fits in a request beside the value, and `--overwrite` is missing.
    SkipTooLarge,
}

/// The name of each total, and its past tense.
const TOTALS: [(&str, &str); 4] =
    [("create", "created"), ("overwrite", "overwritten"), ("none", "unchanged"), ("skip", "skipped")];

impl Action {
    /// Returns the position in [`TOTALS`].
    fn total(self) -> usize {
        match self {
            Self::Create => 0,
            Self::Overwrite => 1,
            Self::None => 2,
            Self::SkipExisting | Self::SkipEndedLease | Self::SkipTooLarge => 3,
        }
    }

    pub(super) fn writes(self) -> bool {
        matches!(self, Self::Create | Self::Overwrite)
    }
}

/// The import of one key.
pub(super) struct Step {
    pub(super) action: Action,
    pub(super) current: Option<KeyValue>,
    pub(super) wanted: KeyValue,
}

pub(super) struct Report<'a> {
    context: &'a Context,
    is_dry_run: bool,
    totals: [u64; 4],
    /// The number of written keys that have a lease in the file.
    leased: u64,
    /// The number of keys that are skipped because of their lease.
    ended: u64,
    /// Whether the file has the TTL of a missing lease, which `--leases=grant` needs.
    can_grant: bool,
}

impl<'a> Report<'a> {
    pub(super) fn new(context: &'a Context, is_dry_run: bool) -> Self {
        Self { context, is_dry_run, totals: [0; 4], leased: 0, ended: 0, can_grant: false }
    }

    /// Counts a step, and returns its lines. A real run lists only the keys that it overwrites or skips.
    pub(super) fn add(&mut self, entry: &Entry, Step { action, current, wanted }: &Step) -> String {
        self.totals[action.total()] += 1;
        self.leased += u64::from(action.writes() && entry.lease != 0);
        self.ended += u64::from(*action == Action::SkipEndedLease);
        self.can_grant |= *action == Action::SkipEndedLease && entry.ttl > 0;
        let ((name, past), printer) = (TOTALS[action.total()], self.context.printer);
        let reason = match action {
            Action::SkipExisting if current.as_ref().is_some_and(|kv| kv.value == wanted.value) => {
                "exists with another lease".to_owned()
            }
            Action::SkipExisting => "exists with another value".to_owned(),
            Action::SkipEndedLease => format!("lease {:016x} does not exist", entry.lease),
            Action::SkipTooLarge => "too large to check for a concurrent write; add --overwrite".to_owned(),
            _ => String::new(),
        };
        if printer.format == Format::Json {
            return json::text(&object! { key?: Base64(&entry.key), action: name, reason? }) + "\n";
        } else if *action == Action::None || *action == Action::Create && !self.is_dry_run {
            return String::new();
        }
        let (word, key) = (if self.is_dry_run { name } else { past }, escape::name(shown(&entry.key, printer.style)));
        let reason = if reason.is_empty() { reason } else { format!("  ({reason})") };
        let mut lines = format!("{word:width$}  {key}{reason}\n", width = if self.is_dry_run { 9 } else { 11 });
        if self.is_dry_run && *action != Action::SkipEndedLease && !self.context.args.bool("keys-only") {
            lines += &Decoder::of_all_values(self.context).diff(current.as_ref(), Some(wanted));
        }
        lines
    }

    /// Returns the number of skipped keys.
    pub(super) fn skipped(&self) -> u64 {
        self.totals[Action::SkipExisting.total()]
    }

    /// Returns the totals, and what has happened to leases.
    pub(super) fn summary(&self, policy: Policy) -> String {
        let totals = TOTALS.into_iter().zip(self.totals);
        if self.context.printer.format == Format::Json {
            let totals = Map(totals.map(|((_, past), count)| (past, count)));
            return json::text(&object! { applied: !self.is_dry_run, #[serde(flatten)] totals }) + "\n";
        }
        let totals = Vec::from_iter(totals.filter(|(_, count)| *count > 0).map(|((name, past), count)| {
            if self.is_dry_run && name != "none" { format!("{count} to {name}") } else { format!("{count} {past}") }
        }));
        if totals.is_empty() {
            return "Nothing to import: the file has no matching keys.\n".to_owned();
        }
        let mut lines = vec![format!("{}: {}.", if self.is_dry_run { "Plan" } else { "Done" }, totals.join(", "))];
        if self.leased > 0 {
            let fate = match policy {
                Policy::Keep => "Each key is deleted when its lease expires.",
                Policy::Grant => {
                    "A missing lease is granted with its full TTL. Each key is deleted when its lease expires."
                }
                Policy::Drop => "The lease is dropped, so the key never expires.",
            };
            lines.push(format!("{} had a lease. {fate}", keys(self.leased)));
        }
        if self.ended > 0 {
            let remedy = match policy {
                Policy::Grant => "the file has no TTL for it, add --leases=drop",
                _ if self.can_grant => "you want the key anyway, add --leases=grant or --leases=drop",
                _ => "you want the key anyway, add --leases=drop",
            };
            lines.push(format!("A key whose lease does not exist is skipped. If {remedy}."));
        }
        if self.skipped() > self.ended {
            lines.push("To replace existing keys, add --overwrite.".to_owned());
        }
        if self.is_dry_run {
            lines.push("Nothing was written. Omit --dry-run to make these changes.".to_owned());
        }
        lines.join("\n") + "\n"
    }
}
