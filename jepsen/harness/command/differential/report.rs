//! Formats the statistics and the differences for printing.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use crate::differential::justified::Uses;
use crate::differential::op::{Op, Outcome};
use crate::differential::session::{Difference, Failure};

/// Statistics of the compared steps.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub(crate) seeds: u64,
    /// For each kind of step, how many were answered and how many refused.
    steps: BTreeMap<&'static str, (u64, u64)>,
    pub(crate) uses: Uses,
}

impl Totals {
    /// Counts a step.
    pub(crate) fn count(&mut self, op: &Op, outcome: &Outcome) {
        self.record(op.name(), outcome.is_refusal());
    }

    /// Counts a step of the kind `name`.
    pub(crate) fn record(&mut self, name: &'static str, refused: bool) {
        let (done, denied) = self.steps.entry(name).or_default();
        *if refused { denied } else { done } += 1;
    }

    /// Adds another job's numbers.
    pub(crate) fn add(&mut self, other: Totals) {
        self.seeds += other.seeds;
        for (name, (done, refused)) in other.steps {
            let sum = self.steps.entry(name).or_default();
            (sum.0, sum.1) = (sum.0 + done, sum.1 + refused);
        }
        for (name, uses) in other.uses {
            *self.uses.entry(name).or_default() += uses;
        }
    }

    /// Prints the statistics. `justified` has the name and the reason of each intended difference.
    pub(crate) fn print(&self, justified: impl Iterator<Item = (&'static str, &'static str)>) {
        let (done, refused) = self.steps.values().fold((0, 0), |sum, step| (sum.0 + step.0, sum.1 + step.1));
        println!("{} seeds, {} operations: {done} done, {refused} refused", self.seeds, done + refused);
        for (name, (done, refused)) in &self.steps {
            println!("  {name:<16} {done:>9} {refused:>9}");
        }
        println!("justified differences met:");
        for (name, reason) in justified {
            let uses = self.uses.get(name).copied().unwrap_or(0);
            println!("  {name:<16} {uses:>9}  {reason}");
        }
    }
}

/// Describes a difference, with the command that reproduces it.
pub(crate) fn failure(seed: u64, members: usize, failure: &Failure) -> String {
    let steps = failure.script.len();
    format!(
        "FAILED: seed {seed}, operation {steps}, {members} members\n{}again: quorate-jepsen differential --seeds {seed}..{} \
         --members {members} --ops {steps}",
        last(failure),
        seed + 1,
    )
}

/// Describes the last steps of a script, and the outcome of the last one.
pub(crate) fn script(failure: &Failure) -> String {
    const LONG: usize = 40;
    let mut text = String::new();
    let from = failure.script.len().saturating_sub(LONG);
    for op in &failure.script[from..] {
        let _ = writeln!(text, "  {}", short(&brief(op), 1200));
    }
    text + &last(failure)
}

fn last(failure: &Failure) -> String {
    failure.script.last().map_or(String::new(), |op| difference(op, &failure.difference))
}

/// Describes a step and its two outcomes.
pub(crate) fn difference(op: &Op, difference: &Difference) -> String {
    format!("{}\n{}", short(&brief(op), 12_000), differing_lines(&difference.reference, &difference.ours))
}

/// Describes a step, omitting the fields that have default values.
fn brief(op: &Op) -> String {
    let mut text = format!("{op:?}");
    for usual in ["user: None", "limit: 0", "revision: 0", "sort_order: None", "sort_target: Key", "lease: 0"] {
        text = text.replace(&format!("{usual}, "), "");
    }
    for field in ["min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"] {
        text = text.replace(&format!(", {field}: 0"), "");
    }
    for flag in ["serializable", "keys_only", "count_only", "prev_kv", "ignore_value", "ignore_lease"] {
        text = text.replace(&format!(", {flag}: false"), "").replace(&format!("{flag}: false, "), "");
    }
    text.replace("RequestOp { request: Some(", "(")
}

fn short(text: &str, chars: usize) -> String {
    match text.char_indices().nth(chars) {
        Some((at, _)) => format!("{}...", &text[..at]),
        None => text.to_owned(),
    }
}

/// Returns the lines that differ, with a few lines of context.
pub(crate) fn differing_lines(reference: &str, ours: &str) -> String {
    const AROUND: usize = 8;
    let (a, b): (Vec<&str>, Vec<&str>) = (reference.lines().collect(), ours.lines().collect());
    let begin = a.iter().zip(&b).take_while(|(a, b)| a == b).count();
    let end = a[begin..].iter().rev().zip(b[begin..].iter().rev()).take_while(|(a, b)| a == b).count();
    let mut text = String::new();
    for (sign, lines) in [('-', &a), ('+', &b)] {
        let _ = writeln!(text, "{}", if sign == '-' { "--- etcd" } else { "+++ quorate" });
        let (from, to) = (begin.saturating_sub(AROUND), (lines.len() - end + AROUND / 2).min(lines.len()));
        for (at, line) in lines[from..to].iter().enumerate().take(120) {
            let mark = if (begin..lines.len() - end).contains(&(from + at)) { sign } else { ' ' };
            let _ = writeln!(text, "{mark} {}", short(line, 300));
        }
    }
    text
}
