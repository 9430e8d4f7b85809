//! Describes a step that has broken a rule: its input, what it has changed, and its outputs.

use std::fmt::Debug;

use quorate_core::raft::{Input, Output};

use super::step::Step;
use crate::oracles::rules::abridged;

const OUTPUTS_SHOWN_MAX: usize = 4;

/// Returns indented lines, each of which begins with a line break.
pub(super) fn describe(step: &Step<'_>) -> String {
    let Step { before, after, raft, .. } = step;
    let input = match step.input {
        Input::Receive { from, message } => abridged(&format_args!("from {from:?}: {message}")),
        other => abridged(other),
    };
    let state = [
        change("role", before.role, after.role),
        change("term", before.term.0, after.term.0),
        change("vote", before.vote, raft.vote()),
        change("leader", before.leader, after.leader),
        change("recovery state", before.recovery_state, after.recovery_state),
        change("last index", before.last.0, after.last.0),
        change("synced index", before.durable.0, raft.durable().0),
        change("commit index", before.commit.0, after.commit.0),
    ];
    let mut text = format!("\n  input: {input}\n  state: {}", state.join(", "));
    for output in step.outputs.iter().take(OUTPUTS_SHOWN_MAX) {
        let output = match output {
            Output::Send { to, message } => abridged(&format_args!("to {to:?}: {message}")),
            other => abridged(other),
        };
        text += &format!("\n  output: {output}");
    }
    match step.outputs.len() {
        0 => text += "\n  no output",
        count if count > OUTPUTS_SHOWN_MAX => text += &format!("\n  and {} more outputs", count - OUTPUTS_SHOWN_MAX),
        _ => {}
    }
    text
}

fn change<T: Debug + PartialEq>(name: &str, before: T, after: T) -> String {
    if before == after { format!("{name} {after:?}") } else { format!("{name} {before:?} -> {after:?}") }
}
