//! Variants of a run that has reached a rare branch.

use super::{Setup, Stream, pick, stream};
use crate::devices::time::{MICRO, MILLI, Nanos};
use crate::plan::schedule::{Fault, ScheduledFault};

impl Setup {
    /// Returns variant `number` of this run, which has the same inputs until the time `at`. After that, it makes new
    /// random choices, and soon repeats up to three of its faults.
    #[must_use]
    pub(crate) fn variant(&self, at: Nanos, number: u64) -> Self {
        let rng = &mut stream(self.seed, Stream::Schedule, 4_800).split(number);
        let mut variant = Self { future: Some((at + 1, number)), ..self.clone() };
        // Stragglers and upgrades depend on their order, and overlapping slowdowns multiply.
        let is_repeatable = |fault: &Fault| {
            !matches!(
                fault,
                Fault::Straggler { .. } | Fault::Upgrade { .. } | Fault::SlowDisk { .. } | Fault::SlowApply { .. }
            )
        };
        let faults: Vec<_> = self.basic_faults().map(|it| it.fault).filter(is_repeatable).map(|it| (1, it)).collect();
        for _ in 0..rng.below(4) {
            let within = pick(rng, &[(1, MILLI), (1, 20 * MILLI), (1, self.knobs.election)]);
            let at = (at + 1 + rng.below(within)).next_multiple_of(MICRO);
            if at < self.duration && !faults.is_empty() {
                variant.schedule.push(ScheduledFault { at, fault: pick(rng, &faults) });
            }
        }
        variant.schedule.sort_by_key(|fault| fault.at);
        variant
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Scheduler::Queue;
    use crate::devices::time::SECOND;
    use crate::plan::swarm::Choices;

    #[test]
    #[ignore = "slow: simulates several runs"]
    fn a_variant_has_the_same_past_and_another_future() {
        for seed in 0..4 {
            let setup = Setup::generate(seed, Choices::default());
            let [own, varied] =
                [setup.clone(), setup.variant(3 * SECOND, 1)].map(|it| Queue.run(it, true).log.unwrap());
            let (first, _) = own.iter().zip(&varied).find(|(own, varied)| own != varied).expect("they differ");
            assert!(first.as_str() >= "   3.", "seed {seed}: {first}");
        }
    }
}
