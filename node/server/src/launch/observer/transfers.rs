//! The log lines and metrics of snapshot transfers between members.

use quorate_core::replica::{TransferReport, TransferStage};
use quorate_etcd::go::format_duration;
use tracing::{info, warn};

use crate::telemetry::metrics::{Metrics, observe};

pub(super) fn log(report: &TransferReport) {
    let (peer, index) = (format!("{:x}", report.peer.0), report.index.map(|index| index.0));
    let (bytes, took) = (report.bytes, format_duration(report.took));
    let action = if report.is_outgoing { "sending" } else { "receiving" };
    match report.stage {
        TransferStage::Started => info!(peer, index, "started {action} a snapshot"),
        TransferStage::Running => info!(peer, index, bytes, took, "still {action} a snapshot"),
        TransferStage::Finished => info!(peer, index, bytes, took, "finished {action} a snapshot"),
        TransferStage::Failed(reason) => warn!(peer, index, bytes, took, reason, "stopped {action} a snapshot"),
    }
}

pub(super) fn measure(metrics: &Metrics, report: &TransferReport) {
    let labels = [format!("{:x}", report.peer.0)];
    let (running, successes, failures, durations) = match report.is_outgoing {
        true => (
            &metrics.snapshots_sending,
            &metrics.snapshots_sent,
            &metrics.snapshot_send_failures,
            &metrics.snapshot_send,
        ),
        false => (
            &metrics.snapshots_receiving,
            &metrics.snapshots_received,
            &metrics.snapshot_receive_failures,
            &metrics.snapshot_receive,
        ),
    };
    let is_running = matches!(report.stage, TransferStage::Started | TransferStage::Running);
    running.with_label_values(&labels).set(is_running.into());
    if !report.is_outgoing {
        metrics.snapshot_apply_in_progress.set(is_running.into());
    }
    if report.stage == TransferStage::Finished {
        successes.with_label_values(&labels).inc();
        observe(&durations.with_label_values(&labels), report.took);
        if !report.is_outgoing {
            observe(&metrics.snapshot_save, report.took);
        }
    } else if !is_running {
        failures.with_label_values(&labels).inc();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_core::NodeId;

    use super::*;
    use crate::telemetry::metrics::Detail;

    #[test]
    fn a_transfer_counts_as_running_until_it_finishes_or_fails() {
        let metrics = Metrics::new(NodeId(1), &[], Detail::Basic);
        let report = |stage| {
            let (peer, took) = (NodeId(0xa), Duration::from_secs(1));
            measure(&metrics, &TransferReport { peer, is_outgoing: true, index: None, bytes: 0, took, stage });
            let count = |counters: &prometheus::IntCounterVec| counters.with_label_values(&["a"]).get();
            let sending = metrics.snapshots_sending.with_label_values(&["a"]).get();
            (sending, count(&metrics.snapshots_sent), count(&metrics.snapshot_send_failures))
        };
        assert_eq!(report(TransferStage::Started), (1, 0, 0));
        assert_eq!(report(TransferStage::Failed("")), (0, 0, 1));
        assert_eq!(report(TransferStage::Started), (1, 0, 1));
        assert_eq!(report(TransferStage::Finished), (0, 1, 1));
        assert_eq!(metrics.snapshot_send.with_label_values(&["a"]).get_sample_sum(), 1.0);
    }
}
