//! Advances the checkpoint to the latest point at which the history can be truncated.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::Revision;

use super::checkpoint::{Checkpoint, NEVER, Retained};
use super::compaction;
use super::footprint::may_write;
use super::real_time::RealTimeOrder;
use super::replay::ambiguous_revisions;
use super::{Watermarks, Witness};
use crate::history::{History, Op, OpId, Status, TruncationPoint};

impl Checkpoint {
    /// Moves on to the revision that was known at `point`, as `witness` explains it, and truncates `history` there.
    /// Whether that was possible.
    pub(super) fn advance(
        &mut self,
        history: &mut History,
        point: TruncationPoint,
        order: &RealTimeOrder,
        witness: Witness,
        watermarks: &Watermarks<'_>,
    ) -> bool {
        let to = order.known_before(point.first);
        let Some(ambiguous) = ambiguous_revisions(history, self, order, &witness, to) else { return false };
        let compactions = compaction::bounds(history, self);
        let took_effect = self.adopt(history, &witness, to, &ambiguous);
        let authors = witness.operations();
        let mut oldest_revision = watermarks.oldest_revision.min(to);
        let mut retained = BTreeMap::new();
        for (id, operation) in history.operations().take_while(|(id, _)| *id < point.first) {
            let is_explained = match &operation.status {
                Status::Returned(response) => response.revision() <= to,
                Status::Pending => {
                    let is_lost = (watermarks.is_lost)(operation) && !authors.contains(&id);
                    !may_write(&operation.op) || took_effect.contains(&id) || is_lost
                }
                Status::Refused(_) => !witness.tentative_refusals.contains(&id),
                Status::Failed => true,
            };
            let completed = operation.completed.map(|completed| completed.index);
            let is_late = completed.is_some_and(|completed| completed >= point.at.index);
            if is_explained && !self.is_explained(id) {
                self.leases.record(operation, order.known_at(id));
                self.leases.record_not_found(id, operation);
            }
            if let (Op::Compact(at), Status::Pending | Status::Returned(_)) = (&operation.op, &operation.status) {
                self.compacted_max = self.compacted_max.max(*at);
                if let Some(completed) = completed.filter(|_| !is_late) {
                    self.compacted = self.compacted.max(Some((*at, id, completed)));
                }
            }
            self.compacted_max = self.compacted_max.max(operation.restored_at().unwrap_or(NEVER));
            if let (Status::Refused(_), false) = (&operation.status, is_explained) {
                oldest_revision = oldest_revision.min(order.known_at(id));
            }
            if !is_explained || is_late {
                let (known, compacted) = (order.known_at(id), compactions[id].certain);
                retained.insert(id, Retained { known, compacted, is_explained });
            }
        }
        self.retained = retained;
        self.leases.keep_last_positions();
        self.leases.retain(|lease| !(watermarks.is_lease_over)(lease, point.at.time));
        self.oldest_revision = oldest_revision.max(self.oldest_revision);
        self.kv = witness.kv;
        self.kv.rewind(to);
        self.kv.discard_before(self.oldest_revision);
        history.truncate(point, |id| self.retained.contains_key(&id));
        true
    }

    /// Adopts what the witness says about leases up to revision `to`, except for `ambiguous` revisions. Returns the
    /// operations that made the others: they did take effect.
    fn adopt(
        &mut self,
        history: &History,
        witness: &Witness,
        to: Revision,
        ambiguous: &BTreeSet<Revision>,
    ) -> BTreeSet<OpId> {
        let mut took_effect = BTreeSet::new();
        for (author, revision) in witness.authors() {
            if revision > to || ambiguous.contains(&revision) {
                continue;
            }
            self.leases.record_uses(history, witness, author, revision);
            if let Some(lease) = author.ended_lease(history) {
                self.leases.assume_end(lease, revision);
            }
            took_effect.extend(author.operation());
        }
        took_effect
    }
}
