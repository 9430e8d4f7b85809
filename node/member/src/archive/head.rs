//! Keeps a timeline's head recognizable. The head is replaced rarely, because a versioned bucket keeps each version.

use quorate_core::rows::Rows;
use quorate_core::store::recent_boots;
use quorate_core::{BootId, Instant};

use super::lane::Lane;
use super::object::{Head, Id, Point};
use super::turn::Turn;
use super::upload::{Progress, Upload};

/// The upper half of the boot ID in the entries that `--force-new-cluster` appends. This is stored data.
const FORCED: u64 = 0x666f_7263;
/// The head gets a new witness after this many starts of members. The store forgets a witness after eight.
const STARTS_MAX: usize = 4;

/// Turns a random boot ID into one that separates a forced cluster from its past.
pub(crate) fn forced_boot(random: BootId) -> BootId {
    BootId(FORCED << 32 | random.0 & u64::from(u32::MAX))
}

/// Returns the witnesses that a head of this cluster can name, with the most recent one last.
pub(super) fn witnesses(rows: &dyn Rows) -> Vec<BootId> {
    let mut boots = recent_boots(rows);
    boots.split_off(boots.iter().rposition(|boot| boot.0 >> 32 == FORCED).unwrap_or(0))
}

#[derive(Default)]
pub(super) struct HeadWriter {
    pub(super) lane: Lane,
    /// Whether the timeline has a head. Nothing else is written before that.
    pub(super) is_founded: bool,
    /// The end in the head that was sent last, unless a new head is due.
    end: Option<Point>,
    /// The witnesses at that time.
    witnesses: Vec<BootId>,
    upload: Option<Upload>,
    /// A new cluster waits until this time for its first witness.
    patience: Option<Instant>,
}

impl HeadWriter {
    /// Has the head checked, and replaced unless it is current.
    pub(super) fn refresh(&mut self) {
        self.end = None;
    }

    /// Refreshes the head before the store forgets its witness.
    pub(super) fn check_witness(&mut self, rows: &dyn Rows) {
        let starts = witnesses(rows).iter().filter(|boot| !self.witnesses.contains(boot)).count();
        if starts >= if self.witnesses.is_empty() { 1 } else { STARTS_MAX } {
            self.refresh();
        }
    }

    /// Whether a head is on its way to a storage that accepts heads.
    pub(super) fn is_busy(&self) -> bool {
        self.upload.is_some() && !self.lane.is_failing()
    }

    /// Returns whether it has begun to store a head that points to `end`.
    pub(super) fn advance<S: Rows>(&mut self, timeline: Id, end: Point, turn: &mut Turn<'_, S>) -> bool {
        if self.upload.take_if(|it| it.receive(&mut self.lane, &mut turn.outbox) == Progress::Stored).is_some() {
            self.is_founded = true;
        }
        // After a clean stop, the head shows readers whether the last segments are lost.
        let mut begins = self.upload.is_none() && self.end.is_none_or(|sent| turn.is_stopping && sent != end);
        if begins {
            self.witnesses = witnesses(&turn.state.rows);
            let patience = *self.patience.get_or_insert(turn.now() + turn.config.handover);
            begins = !self.witnesses.is_empty() || patience <= turn.now();
        }
        if begins {
            let head = Head { timeline, end, witness: self.witnesses.last().copied() };
            let may_exist = self.end.replace(end).is_none() && self.is_founded;
            self.upload = Some(Upload::new(Head::name(timeline), |_| head.encode()).looking_first(may_exist));
        }
        self.upload.iter().for_each(|upload| upload.send(&mut self.lane, &mut turn.outbox));
        begins
    }
}
