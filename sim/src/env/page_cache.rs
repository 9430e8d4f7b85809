//! The disks of members that do not sync (`--unsafe-no-fsync`).
//!
//! Their writes stay in the kernel's page cache until its next *write-back*, and a power cut loses all later ones. A real
//! kernel may also write pages back out of order, after which a member refuses its log. That is not simulated here.

use super::Env;
use super::machine::Machine;
use crate::devices::time::{Nanos, SECOND};

/// The interval between two write-backs. (Linux: `vm.dirty_writeback_centisecs`)
const WRITE_BACK_INTERVAL: Nanos = 5 * SECOND;

impl Machine {
    /// Makes the contents of the disks durable.
    fn write_back(&mut self, now: Nanos) {
        self.written_back = Some((now, self.image()));
    }

    /// Returns the disks to their last write-back, if the member does not sync. Returns the time of that write-back.
    pub(super) fn lose_page_cache(&mut self) -> Option<Nanos> {
        let (at, image) = self.written_back.take()?;
        self.put_back(image);
        self.write_back(at);
        Some(at)
    }
}

impl Env {
    /// Performs the write-backs that are due, if the members do not sync. The first one follows the member's first start,
    /// because a cluster that has lost its own creation stops, and so hides the loss of writes.
    pub(crate) fn write_back_when_due(&mut self, now: Nanos) {
        for machine in self.machines.iter_mut().filter(|_| self.setup.skips_fsync()) {
            let is_due = match &machine.written_back {
                Some((at, _)) => now >= at + WRITE_BACK_INTERVAL,
                None => machine.process.as_ref().is_some_and(|process| process.gate().is_healthy()),
            };
            if is_due {
                machine.write_back(now);
            }
        }
    }
}
