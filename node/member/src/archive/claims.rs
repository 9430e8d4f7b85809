//! Records the IDs of a timeline's cluster for [`first_start`](super::first_start). A *claim* is an empty object whose name
//! has the ID, so that a member can read it without a private key.

use quorate_core::ClusterId;

use super::lane::Lane;
use super::object::{Id, encode_segment};
use super::turn::Turn;
use super::upload::{Progress, Upload};

pub(super) fn claims_directory(timeline: Id) -> String {
    format!("{timeline}/clusters")
}

pub(super) fn claim_name(timeline: Id, cluster: ClusterId) -> String {
    format!("{}/{:016x}", claims_directory(timeline), cluster.0)
}

/// Stores the claims that a timeline lacks, once for each writer.
#[derive(Default)]
pub(super) struct Claims {
    pub(super) lane: Lane,
    /// The number of [`Turn::clusters`] whose claims are stored.
    stored: usize,
    upload: Option<Upload>,
}

impl Claims {
    /// Whether a claim is on its way to a storage that accepts it.
    pub(super) fn is_busy(&self) -> bool {
        self.upload.is_some() && !self.lane.is_failing()
    }

    pub(super) fn advance<S>(&mut self, timeline: Id, turn: &mut Turn<'_, S>) {
        if self.upload.take_if(|it| it.receive(&mut self.lane, &mut turn.outbox) == Progress::Stored).is_some() {
            self.stored += 1;
        }
        let Some(cluster) = turn.clusters.get(self.stored) else { return };
        let new = || Upload::new(claim_name(timeline, *cluster), |name| encode_segment(name, &[])).looking_first(true);
        self.upload.get_or_insert_with(new).send(&mut self.lane, &mut turn.outbox);
    }
}
