//! Prints a plan, or the result of applying it. Neither contains values, unless the user asks for diffs.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_api::etcdserverpb::RangeRequest;
use serde::Serialize;

use super::plan::{Plan, State, Step};
use crate::client::overlapping;
use crate::escape;
use crate::failure::Result;
use crate::history::History;
use crate::json::{Base64, List, object};
use crate::options::values::Decoder;
use crate::print::{Show, Style, Text, shown};

pub(super) struct Report<'a> {
    pub(super) plan: &'a Plan,
    /// The lines to print below each key that is written.
    pub(super) diffs: BTreeMap<Bytes, String>,
    pub(super) max_keys: usize,
    pub(super) is_applied: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Restore,
    Revert,
    Delete,
    None,
    Skip,
}

impl Action {
    /// The skipped keys come last, so that they stay on the screen after a long list.
    const ALL: [Self; 5] = [Self::Restore, Self::Revert, Self::Delete, Self::None, Self::Skip];

    fn of(step: &Step) -> Self {
        match step.state {
            State::Pending | State::Written if step.old.is_none() => Self::Delete,
            State::Pending | State::Written if step.guard == 0 => Self::Restore,
            State::Pending | State::Written => Self::Revert,
            State::AlreadyUndone => Self::None,
            State::Changed(_) | State::DeletedAgain(_) | State::LeaseEnded | State::TooLarge | State::Kept => {
                Self::Skip
            }
        }
    }

    /// The action's name, and its past tense.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Restore => ("restore", "restored"),
            Self::Revert => ("revert", "reverted"),
            Self::Delete => ("delete", "deleted"),
            Self::None => ("none", "already undone"),
            Self::Skip => ("skip", "skipped"),
        }
    }
}

/// Compares the current value of each pending key with the value that the undo writes.
pub(super) async fn diffs(history: &History, plan: &Plan, decoder: Decoder) -> Result<BTreeMap<Bytes, String>> {
    let positions = Vec::from_iter((0..plan.steps.len()).filter(|at| plan.steps[*at].state == State::Pending));
    let diff = |position: usize| async move {
        let step = &plan.steps[position];
        let request = RangeRequest { key: step.key.clone(), ..Default::default() };
        let current = if step.guard == 0 { None } else { history.client.range(request).await?.kvs.pop() };
        Ok((step.key.clone(), decoder.diff(current.as_ref(), step.old.as_ref())))
    };
    Ok(BTreeMap::from_iter(overlapping(positions, diff).await?))
}

/// Why `step` is skipped, or an empty string if it is not.
fn reason(step: &Step) -> String {
    match step.state {
        State::Pending | State::Written | State::AlreadyUndone => String::new(),
        State::Changed(Some(revision)) => format!("changed at revision {revision}"),
        State::Changed(None) => "deleted later".to_owned(),
        State::DeletedAgain(revision) => format!("deleted at revision {revision}; briefly restored"),
        State::LeaseEnded => format!("lease {:016x} has ended", step.lease().unwrap_or(0)),
        State::Kept => "kept by --no-delete".to_owned(),
        State::TooLarge => "too large for a transaction; see --max-request-bytes".to_owned(),
    }
}

impl Show for Report<'_> {
    fn simple(&self, style: Style, out: &mut Text) {
        if self.plan.steps.is_empty() {
            return out
                .line("Nothing to undo: the keys with this prefix are the same before and after these revisions.");
        }
        let mut totals = Vec::new();
        for action in Action::ALL {
            let steps = || self.plan.steps.iter().filter(|step| Action::of(step) == action);
            let (name, past) = action.words();
            let (to, word) = if self.is_applied || action == Action::None { ("", past) } else { ("to ", name) };
            if let count @ 1.. = steps().count() {
                totals.push(format!("{count} {to}{word}"));
            }
            for step in steps().filter(|_| action != Action::None) {
                let reason = if action == Action::Skip { format!("  ({})", reason(step)) } else { String::new() };
                out.line(format!("{word:8}  {}{reason}", escape::name(shown(&step.key, style))));
                let diff = self.diffs.get(&step.key).filter(|_| action != Action::Skip);
                diff.into_iter().flat_map(|diff| diff.lines()).for_each(|line| out.styled(line));
            }
        }
        out.line(format!("{}: {}.", if self.is_applied { "Done" } else { "Plan" }, totals.join(", ")));
        let pending = self.plan.pending().count();
        if self.plan.batch(0, self.max_keys).len() < pending {
            out.line("This takes several transactions, so clients will see the keys change in steps.");
        }
        if pending > 0 {
            out.line("Nothing was written. Add --apply to make these changes.");
        }
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let keys = self.plan.steps.iter().map(|step| {
            object! { key?: Base64(&step.key), action: Action::of(step).words().0, reason?: reason(step) }
        });
        Some(object! { applied: self.is_applied, keys: List(keys) })
    }
}
