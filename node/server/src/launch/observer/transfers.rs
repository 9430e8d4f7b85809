//! Metrics of snapshot transfers between members.

use std::collections::BTreeMap;
use std::time::Instant;

use quorate_core::NodeId;
use quorate_core::replica::SnapshotId;
use quorate_core::replica::io::Input;

use crate::telemetry::metrics::{Metrics, observe};

/// The start time of each transfer in progress.
#[derive(Debug, Default)]
pub(super) struct Transfers {
    /// Keyed by receiver. A member receives one snapshot at a time, so a new transfer replaces an abandoned one.
    outgoing: BTreeMap<NodeId, (SnapshotId, Instant)>,
    incoming: Option<(SnapshotId, Instant)>,
}

impl Transfers {
    /// Processes the applier's reports to the driver. Calls `now` only if a report concerns a transfer.
    pub(super) fn turn(&mut self, metrics: &Metrics, now: impl Fn() -> Instant, reports: &[Input]) {
        for input in reports {
            match input {
                Input::SnapshotRead { snapshot, to, last, .. } => self.read(metrics, now(), (*snapshot, *to), *last),
                Input::SnapshotWritten { snapshot, .. } => self.written(metrics, now(), *snapshot),
                Input::Restored { .. } => self.restored(metrics, now()),
                _ => {}
            }
        }
    }

    fn read(&mut self, metrics: &Metrics, now: Instant, (snapshot, to): (SnapshotId, NodeId), last: bool) {
        let label = format!("{:x}", to.0);
        let labels = [label.as_str()];
        let began = match self.outgoing.get(&to) {
            Some((known, began)) if *known == snapshot => *began,
            other => {
                if other.is_some() {
                    metrics.snapshot_send_failures.with_label_values(&labels).inc();
                }
                metrics.snapshots_sending.with_label_values(&labels).set(1);
                self.outgoing.insert(to, (snapshot, now));
                now
            }
        };
        if last {
            self.outgoing.remove(&to);
            metrics.snapshots_sending.with_label_values(&labels).set(0);
            metrics.snapshots_sent.with_label_values(&labels).inc();
            observe(&metrics.snapshot_send.with_label_values(&labels), now - began);
        }
    }

    fn written(&mut self, metrics: &Metrics, now: Instant, snapshot: SnapshotId) {
        if self.incoming.is_some_and(|(known, _)| known == snapshot) {
            return;
        }
        if let Some((given_up, _)) = self.incoming.replace((snapshot, now)) {
            let label = format!("{:x}", given_up.member.0);
            metrics.snapshot_receive_failures.with_label_values(&[&label]).inc();
            metrics.snapshots_receiving.with_label_values(&[&label]).set(0);
        }
        metrics.snapshots_receiving.with_label_values(&[&format!("{:x}", snapshot.member.0)]).set(1);
        metrics.snapshot_apply_in_progress.set(1);
    }

    fn restored(&mut self, metrics: &Metrics, now: Instant) {
        let Some((snapshot, began)) = self.incoming.take() else { return };
        let label = format!("{:x}", snapshot.member.0);
        let labels = [label.as_str()];
        metrics.snapshots_receiving.with_label_values(&labels).set(0);
        metrics.snapshots_received.with_label_values(&labels).inc();
        observe(&metrics.snapshot_receive.with_label_values(&labels), now - began);
        observe(&metrics.snapshot_save, now - began);
        metrics.snapshot_apply_in_progress.set(0);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_core::{Incarnation, LogIndex, Term};

    use super::*;
    use crate::telemetry::metrics::Detail;

    #[test]
    fn a_snapshot_counts_as_sent_with_its_last_chunk_and_as_failed_if_another_follows() {
        let metrics = Metrics::new(NodeId(1), &[], Detail::Basic);
        let (mut transfers, mut now) = (Transfers::default(), Instant::now());
        let mut read = |number, last| {
            let snapshot = SnapshotId { member: NodeId(1), boot_id: Incarnation(1), number };
            let (to, index, term, rows) = (NodeId(0xa), LogIndex(1), Term(1), vec![]);
            now += Duration::from_secs(1);
            transfers.turn(&metrics, || now, &[Input::SnapshotRead { snapshot, to, index, term, rows, last }]);
            let count = |counters: &prometheus::IntCounterVec| counters.with_label_values(&["a"]).get();
            let sending = metrics.snapshots_sending.with_label_values(&["a"]).get();
            (sending, count(&metrics.snapshots_sent), count(&metrics.snapshot_send_failures))
        };
        assert_eq!(read(1, false), (1, 0, 0));
        assert_eq!(read(2, false), (1, 0, 1));
        assert_eq!(read(2, true), (0, 1, 1));
        assert_eq!(metrics.snapshot_send.with_label_values(&["a"]).get_sample_sum(), 1.0);
    }
}
