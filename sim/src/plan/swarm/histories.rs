//! Draws what operators do to a cluster over the years: they edit flags, restart members, replace disks and force new clusters.

use quorate_core::rng::Rng;

use super::{Setup, named_stream, pick};
use crate::devices::time::{MICRO, MILLI, Nanos};
use crate::plan::draw::below;
use crate::plan::schedule::{Fault, FlagEdit};

/// The lasting edits, with their weights.
const EDITS: [(u64, FlagEdit); 5] =
    [(1, FlagEdit::First), (1, FlagEdit::Current), (2, FlagEdit::New), (2, FlagEdit::OnePeer), (2, FlagEdit::Dropped)];

impl Setup {
    /// Adds the operator's faults to the schedule.
    pub(super) fn draw_histories(&mut self) {
        let (rng, end) = (&mut named_stream(self.seed, "histories"), self.calm_from());
        let mut faults = Vec::new();
        let between = |rng: &mut Rng, from: u64, to: u64| end / 100 * from + rng.below(end / 100 * (to - from));
        if self.classes.flags {
            // A mistake tests nothing while the member's peers are down, so each run has several.
            let mut edits = vec![FlagEdit::Copied, FlagEdit::Copied, FlagEdit::Forced, FlagEdit::Forced];
            edits.extend((0..2 + rng.below(2)).map(|_| pick(rng, &EDITS)));
            for edit in edits {
                let (at, member) = (between(rng, 25, 95), below(rng, self.members));
                faults.push((at, Fault::Flags { member, edit, down: down(rng) }));
                // A lost disk is the first time that most of the flags matter.
                if self.classes.wipe && rng.chance(1, 3) {
                    faults.push((at + rng.below(500 * MILLI), Fault::Wipe { member, down: down(rng) }));
                }
            }
        }
        if self.classes.kill && rng.chance(1, 4) {
            let (mut at, member) = (between(rng, 10, 50), below(rng, self.members));
            for _ in 0..7 + rng.below(4) {
                let down = down(rng);
                let edit = FlagEdit::First;
                let restarts = [
                    (2, Fault::Kill { member, down }),
                    (u64::from(self.classes.flags), Fault::Flags { member, edit, down }),
                ];
                faults.push((at, pick(rng, &restarts)));
                at += down + rng.below(600 * MILLI);
            }
        }
        if self.churn.is_some() {
            // Each of these faults is skipped while the cluster could not survive it, so there are several attempts.
            let forced_at = self.classes.force.then(|| between(rng, 30, 65));
            for attempt in 0..6 {
                faults.extend(forced_at.map(|at| (at + attempt * end / 40, Fault::Force { down: down(rng) })));
            }
            for _ in (0..12).filter(|_| self.classes.wipe) {
                let (at, member) = (between(rng, 25, 100), below(rng, self.members));
                faults.push((at, Fault::Wipe { member, down: down(rng) }));
            }
        }
        faults.retain(|(at, fault)| at + fault.span() < end && self.lack_for(*fault).is_none());
        self.add_faults(faults.into_iter().map(|(at, fault)| (at / MICRO * MICRO, fault)).collect());
    }
}

fn down(rng: &mut Rng) -> Nanos {
    (1 + rng.below(200)) * MILLI
}
