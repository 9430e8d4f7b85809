//! The prefix quotas that follow from the log, and the writes that they allow.

use std::collections::BTreeMap;

use quorate_core::quota::{Command, Rejection, Rule, Scope};
use quorate_core::request::{PutRequest, RequestOp, TxnRequest};
use quorate_core::{LogIndex, Revision};
use quorate_jepsen::history::Op;
use quorate_jepsen::model::Change;

use super::Reference;
use crate::oracles::tenants::{Model, Put};
use crate::plan::workload::operator::everything;

/// The limit of each scope.
pub(crate) type Limits = BTreeMap<Scope, u64>;

pub(super) fn execute(limits: &mut Limits, command: Command) -> Result<(), Rejection> {
    match command {
        Command::Set(Rule { scope, limit_bytes }) => _ = limits.insert(scope, limit_bytes),
        Command::Remove(scope) => _ = limits.remove(&scope).ok_or(Rejection::NoSuchRule)?,
    }
    Ok(())
}

impl Reference {
    /// Makes the reference keep the sizes of all changes, which [`Reference::fits_quotas`] needs.
    #[must_use]
    pub(crate) fn measuring_prefixes(self, is_on: bool) -> Self {
        Self { usage: is_on.then(Model::default), ..self }
    }

    /// Returns the rules of the prefix quotas after the entry.
    pub(crate) fn limits(&self, at: LogIndex) -> &Limits {
        &self.state(at).limits
    }

    /// Returns whether the prefix quotas after entry `at` allow `op`, if the history is removed up to the revision that was
    /// compacted after entry `compacted_at`. The result is `None` unless the reference measures prefixes.
    pub(crate) fn fits_quotas(&self, op: &Op, at: LogIndex, compacted_at: LogIndex) -> Option<bool> {
        let (usage, state) = (self.usage.as_ref()?, self.state(at));
        let paths = match op {
            Op::Put(put) => vec![vec![model_put(put)]],
            Op::Txn(txn) => paths(txn),
            _ => Vec::new(),
        };
        let is_hit = |scope: &Scope| paths.iter().flatten().any(|put| put.key.as_bytes().starts_with(&scope.prefix));
        let rules = state.limits.iter().filter(|(scope, _)| is_hit(scope));
        let rules = rules.map(|(scope, limit)| ((text(&scope.prefix), scope.each), *limit)).collect();
        Some(usage.as_of(state.revision.0, self.state(compacted_at).compacted.0, rules).allows_each(&paths))
    }

    /// Records the sizes of the keys that a restore has just put in the place of all others.
    pub(super) fn record_restored_usage(&mut self) {
        let (Some(usage), revision) = (&mut self.usage, self.model.revision()) else { return };
        usage.delete("", revision.0);
        self.model
            .kv()
            .visit(&everything(), revision, |kv| usage.record(text(&kv.key), Some(kv.value.len()), revision.0));
    }

    /// Records the sizes of the changes after revision `before`.
    pub(super) fn record_usage(&mut self, before: Revision) {
        let Some(usage) = &mut self.usage else { return };
        for revision in self.model.kv().revisions(before.next()..=self.model.revision()) {
            for change in self.model.kv().changes(revision) {
                let bytes = if let Change::Put { kv, .. } = change { Some(kv.value.len()) } else { None };
                usage.record(text(change.key()), bytes, revision.0);
            }
        }
    }
}

/// Returns a name for `key` that has the same length. The only byte outside ASCII in the clients' keys is 0xff.
fn text(key: &[u8]) -> String {
    key.iter().map(|byte| char::from(*byte.min(&0x7f))).collect()
}

fn model_put(put: &PutRequest) -> Put {
    Put { key: text(&put.key), bytes: (!put.ignore_value).then_some(put.value.len()) }
}

/// Returns the puts on each path through `txn`.
fn paths(txn: &TxnRequest) -> Vec<Vec<Put>> {
    let through = |branch: &[RequestOp]| {
        branch.iter().fold(vec![Vec::new()], |earlier: Vec<Vec<Put>>, op| {
            let later = match op {
                RequestOp::Put(put) => vec![vec![model_put(put)]],
                RequestOp::Txn(txn) => paths(txn),
                RequestOp::Range(_) | RequestOp::DeleteRange(_) => return earlier,
            };
            earlier.iter().flat_map(|head| later.iter().map(move |tail| [&head[..], tail].concat())).collect()
        })
    };
    [through(&txn.success), through(&txn.failure)].concat()
}
