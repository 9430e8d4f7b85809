//! The time that the applier needs for log entries, which is proportional to the keys and bytes that they touch.
//!
//! A real store with a million keys would make runs slow. Instead, a *huge* entry counts each of its keys and bytes
//! [`HUGE_SCALE`] times, so that deleting 25 keys takes as long as deleting 10 million.

use quorate_core::command::Command;
use quorate_core::entry::Payload;
use quorate_core::format::codec;
use quorate_core::operation::{Operation, Proposal};
use quorate_core::request::{KeyRange, RangeRequest, RequestOp, TxnRequest};
use quorate_core::restore;
use quorate_core::{LeaseId, LogIndex};
use quorate_member::applier;

use super::Process;
use crate::devices::time::{MICRO, Nanos, SECOND};

/// The time to read or change one key. Each byte of a command takes another nanosecond.
const KEY_TIME: Nanos = MICRO;

/// Only an entry that takes at least this long can be huge, so a put of one small value never is.
const HUGE_TIME_MIN: Nanos = 3 * KEY_TIME;

/// How many real keys and bytes each key and byte of a huge entry stands for.
const HUGE_SCALE: u64 = 400_000;

/// The commit of a restore takes as long as reading this many keys, because the member loads its index anew.
const RELOAD_KEYS: u64 = 20_000;
/// The maximum time for one entry.
const ENTRY_TIME_MAX: Nanos = 10 * SECOND;

/// A turn of the applier that has begun, and whose effects become visible when it ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LongTurn {
    /// The time at which the turn ends.
    pub(crate) until: Nanos,
    /// The number of inputs that the turn has taken.
    pub(crate) inputs: usize,
}

impl Process {
    /// Returns the number of inputs that the applier's next turn takes, and the time that their entries need.
    /// `may_be_huge` gets each entry's index, and whether it expires leases.
    pub(crate) fn next_work(&self, inputs_max: usize, may_be_huge: impl Fn(LogIndex, bool) -> bool) -> (usize, Nanos) {
        let mut time = 0;
        for input in self.applier_inputs.iter().take(inputs_max) {
            let applier::Input::Apply(entries) = input else { continue };
            for entry in entries {
                let Payload::Command(bytes) = &entry.payload else { continue };
                let Ok(Proposal { operation, .. }) = codec::decode(bytes.0.clone()) else { continue };
                let plain = self.keys_of(&operation) * KEY_TIME + bytes.len() as u64;
                let is_expiry = matches!(operation, Operation::V3(Command::LeaseExpire(_)));
                let scale = if plain >= HUGE_TIME_MIN && may_be_huge(entry.index, is_expiry) { HUGE_SCALE } else { 1 };
                time += (plain * scale).min(ENTRY_TIME_MAX);
            }
        }
        (inputs_max.min(self.applier_inputs.len()), time)
    }

    /// Estimates the keys of `operation` from the published state, which lacks the earlier entries of the same turn.
    fn keys_of(&self, operation: &Operation) -> u64 {
        match operation {
            Operation::V3(Command::Put(_)) | Operation::V2(_) => 1,
            Operation::V3(Command::DeleteRange(delete)) => self.keys_in(&delete.range),
            Operation::V3(Command::Txn(txn)) => self.keys_of_txn(txn),
            Operation::V3(Command::LeaseRevoke(id)) => self.keys_of_lease(*id),
            Operation::V3(Command::LeaseExpire(ids)) => ids.iter().map(|id| self.keys_of_lease(*id)).sum(),
            Operation::Restore(command) if matches!(**command, restore::Command::Commit { .. }) => RELOAD_KEYS,
            _ => 0,
        }
    }

    /// Counts the keys of the compares and of the larger branch.
    fn keys_of_txn(&self, txn: &TxnRequest) -> u64 {
        let of_op = |op: &RequestOp| match op {
            RequestOp::Put(_) => 1,
            RequestOp::Range(range) => self.keys_in(&range.range),
            RequestOp::DeleteRange(delete) => self.keys_in(&delete.range),
            RequestOp::Txn(inner) => self.keys_of_txn(inner),
        };
        let [success, failure] = [&txn.success, &txn.failure].map(|ops| ops.iter().map(of_op).sum::<u64>());
        txn.compare.iter().map(|compare| self.keys_in(&compare.range)).sum::<u64>() + success.max(failure)
    }

    fn keys_in(&self, range: &KeyRange) -> u64 {
        if let KeyRange::Key(_) = range {
            return 1;
        }
        let request = RangeRequest { count_only: true, ..RangeRequest::new(range.clone()) };
        let result = self.published.view.range(&self.published.rows, &request);
        result.map_or(0, |result| u64::try_from(result.count).unwrap_or(0))
    }

    fn keys_of_lease(&self, id: LeaseId) -> u64 {
        self.published.view.lease(id).map_or(0, |(_, keys)| keys.len() as u64)
    }
}
