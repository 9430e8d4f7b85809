//! Runs the server's schedule of scrubs. A pass finds damage if the state has bit rot, and sometimes by mistake.

use quorate_member::backend::BackendError;
use quorate_member::scrub::Finding;

use super::Host;
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;

impl Host<'_> {
    /// Ends a pass over the member's applied state, unless the process has died since `epoch`.
    pub(crate) fn finish_scrub(&mut self, now: Nanos, member: usize, epoch: u64) {
        let machine = &mut self.env.machines[member];
        let Some(process) = machine.process.as_mut().filter(|_| machine.epoch == epoch) else { return };
        let Some((scrub, was_misread)) = &mut process.scrub else { return };
        // A single bad read must not cost the member its data. Two in a row cannot be told from damage.
        let is_flaky = !self.env.is_healed && !std::mem::take(was_misread);
        let result = match machine.rng.below(16) {
            0 if is_flaky => Err(BackendError::Failed("too many open files".into())),
            1 if is_flaky => {
                *was_misread = true;
                Err(BackendError::Damaged("a bad read".into()))
            }
            _ if machine.damage.has_bit_rot => Err(BackendError::Damaged("bit rot".into())),
            _ => Ok(()),
        };
        if let Finding::Damaged(damage) = scrub.finish_pass(result) {
            self.env.trace.event(now, Kind::Backend, member, 0, &[], || format!("a scrub reports {damage}"));
            self.env.with_process(now, member, |process| process.report_damage());
        }
        self.env.schedule_scrub(now, member);
    }
}
