//! The sequence of faults, as a pure function of the seed, the plan and the cluster's size.

use std::ops::Range;
use std::time::Duration;

use quorate_core::rng::Rng;

/// The time between two faults, in milliseconds.
const GAP_MS: Range<u64> = 100..700;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::dev) enum Fault {
    LostReply,
    Hang,
    Partition,
    LeaderChange,
    LeaseExpiry,
    Compaction,
    Kill,
    Pause,
    Outage,
    QuorumLoss,
}

impl Fault {
    pub(in crate::dev) const ALL: [Self; 10] = [
        Self::LostReply,
        Self::Hang,
        Self::Partition,
        Self::LeaderChange,
        Self::LeaseExpiry,
        Self::Compaction,
        Self::Kill,
        Self::Pause,
        Self::Outage,
        Self::QuorumLoss,
    ];

    /// Returns the faults of `--faults all`, which leave the cluster its quorum.
    pub(in crate::dev) fn defaults() -> Vec<Self> {
        Self::ALL.into_iter().filter(|fault| !fault.is_outage()).collect()
    }

    pub(in crate::dev) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|fault| fault.name() == name)
    }

    /// Returns all names, for an error message.
    pub(in crate::dev) fn names() -> String {
        Self::ALL.map(Self::name).join(", ")
    }

    /// Returns the name in `--faults` and in the timeline.
    pub(in crate::dev) fn name(self) -> &'static str {
        match self {
            Self::LostReply => "lost-reply",
            Self::Hang => "hang",
            Self::Partition => "partition",
            Self::LeaderChange => "leader-change",
            Self::LeaseExpiry => "lease-expiry",
            Self::Compaction => "compaction",
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Outage => "outage",
            Self::QuorumLoss => "quorum-loss",
        }
    }

    /// Returns the description in the help text.
    pub(in crate::dev) fn about(self) -> &'static str {
        match self {
            Self::LostReply => "A write commits, but its connection breaks before the reply arrives.",
            Self::Hang => "The open client connections stall. New connections work.",
            Self::Partition => "A member is cut off from the others. Clients can still reach it.",
            Self::LeaderChange => "The leader hands over to another member.",
            Self::LeaseExpiry => "The connections that renew a lease stall until it has expired.",
            Self::Compaction => "The history is compacted while the watchers are disconnected.",
            Self::Kill => "A member is killed, and later restarted.",
            Self::Pause => "A member is frozen, and later resumed.",
            Self::Outage => "All members are killed, and later restarted. Not a default.",
            Self::QuorumLoss => "All members are cut off from each other. Not a default.",
        }
    }

    /// Returns whether a cluster of `size` members can have this fault.
    pub(in crate::dev) fn applies_to(self, size: usize) -> bool {
        size > 1 || !matches!(self, Self::Partition | Self::LeaderChange | Self::QuorumLoss)
    }

    /// Returns whether this fault affects all members.
    pub(super) fn is_outage(self) -> bool {
        matches!(self, Self::Outage | Self::QuorumLoss)
    }

    /// Returns whether this fault acts on the clients' connections, and not on members.
    pub(super) fn needs_relay(self) -> bool {
        matches!(self, Self::LostReply | Self::Hang | Self::LeaseExpiry | Self::Compaction)
    }

    /// Returns whether this fault is a single event, and not a state that can last for any time.
    fn is_event(self) -> bool {
        matches!(self, Self::LostReply | Self::LeaderChange | Self::LeaseExpiry | Self::Compaction)
    }

    fn draw_duration(self, rng: &mut Rng) -> Duration {
        match self {
            // A client sees a broken connection in one case, and may reach its own timeout in the other.
            Self::LostReply if rng.chance(1, 2) => Duration::ZERO,
            Self::LeaderChange => Duration::ZERO,
            // Many clients have a timeout of five seconds.
            Self::LostReply | Self::Hang if rng.chance(1, 4) => draw_ms(rng, 5500..7000),
            Self::LostReply | Self::Hang | Self::Kill | Self::Pause => draw_ms(rng, 500..2500),
            // This is long enough for an election.
            Self::Partition => draw_ms(rng, 1500..4000),
            Self::LeaseExpiry | Self::Compaction => draw_ms(rng, 300..1000),
            Self::Outage | Self::QuorumLoss => draw_ms(rng, 3000..7000),
        }
    }
}

/// The settings of the random faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::dev) struct Plan {
    pub(in crate::dev) faults: Vec<Fault>,
    /// The quiet time after the first connection.
    pub(in crate::dev) after: Duration,
    /// The time with faults, if it is limited.
    pub(in crate::dev) period: Option<Duration>,
    /// The limit of a fault's duration. Outages come close to it, and so do a quarter of the other lasting faults.
    pub(in crate::dev) longest: Option<Duration>,
    /// The number of faults that the schedule runs at the same time.
    pub(in crate::dev) overlap: usize,
}

impl Plan {
    /// Returns the steps of `seed` for `size` members.
    pub(super) fn steps(&self, seed: u64, size: usize) -> impl Iterator<Item = Step> {
        // With a separate generator, `longest` changes only the durations.
        let mut rng = Rng::new(!seed);
        schedule(seed, &self.faults, size).map(move |step| {
            let Some(longest) = self.longest else { return step };
            let is_long = step.fault.is_outage() || (!step.fault.is_event() && rng.chance(1, 4));
            let duration =
                if is_long { longest * (75 + rng.below(26) as u32) / 100 } else { step.duration.min(longest) };
            Step { duration, ..step }
        })
    }
}

/// One fault of a schedule, or one that a test has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::dev) struct Step {
    /// The time between the end of the previous fault and this one.
    pub(super) gap: Duration,
    pub(super) fault: Fault,
    /// How long the fault lasts. For a lease, this time begins when it has expired.
    pub(super) duration: Duration,
    /// The index of the member to partition, kill or pause, or `None` for the current leader.
    pub(super) member: Option<usize>,
    /// The lease to expire, if a test has named it.
    pub(super) lease: Option<i64>,
    /// Selects among candidates that are known only at run time, such as leases.
    choice: usize,
}

impl Step {
    /// Returns the step for a test's request without parameters. A lasting fault continues until the test stops it.
    pub(super) fn requested(fault: Fault) -> Self {
        let duration = if fault.is_event() { Duration::ZERO } else { Duration::MAX };
        Self { gap: Duration::ZERO, fault, duration, member: None, lease: None, choice: 0 }
    }

    /// Returns this step's choice among `candidates`, or `None` if there are none.
    pub(super) fn choose<'a, T>(&self, candidates: &'a [T]) -> Option<&'a T> {
        candidates.get(self.choice.checked_rem(candidates.len())?)
    }
}

/// Returns the schedule of `seed` for `size` members. It is endless, unless none of `faults` applies to that size.
///
/// The schedule consists of rounds that have each fault once, so that a short run sees as many kinds as possible.
fn schedule(seed: u64, faults: &[Fault], size: usize) -> impl Iterator<Item = Step> {
    let (mut rng, mut round) = (Rng::new(seed), Vec::new());
    std::iter::from_fn(move || {
        if round.is_empty() {
            round.extend(Fault::ALL.into_iter().filter(|fault| faults.contains(fault) && fault.applies_to(size)));
        }
        let fault = (!round.is_empty()).then(|| round.remove(rng.below(round.len() as u64) as usize))?;
        Some(Step {
            gap: draw_ms(&mut rng, GAP_MS),
            fault,
            duration: fault.draw_duration(&mut rng),
            member: rng.chance(2, 3).then(|| rng.below(size as u64) as usize),
            lease: None,
            choice: rng.below(1 << 16) as usize,
        })
    })
}

fn draw_ms(rng: &mut Rng, range: Range<u64>) -> Duration {
    Duration::from_millis(range.start + rng.below(range.end - range.start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_depends_on_the_seed_but_not_on_the_order_of_the_faults() {
        let steps = |seed, faults: &[Fault]| schedule(seed, faults, 3).take(20).collect::<Vec<_>>();
        let (faults, reordered) = ([Fault::Hang, Fault::Kill], [Fault::Kill, Fault::Hang, Fault::Kill]);
        assert_eq!(steps(7, &faults), steps(7, &reordered));
        assert_ne!(steps(7, &faults), steps(8, &faults));
    }

    #[test]
    fn every_round_has_every_fault() {
        for seed in 0..50 {
            let faults: Vec<Fault> = schedule(seed, &Fault::ALL, 3).take(30).map(|step| step.fault).collect();
            assert!(faults.chunks(10).all(|round| Fault::ALL.iter().all(|fault| round.contains(fault))), "{faults:?}");
        }
    }

    #[test]
    fn outages_come_close_to_the_longest_duration_and_no_fault_exceeds_it() {
        for longest in [Duration::from_millis(200), Duration::from_secs(40)] {
            let plan = Plan {
                faults: Fault::ALL.into(),
                after: Duration::ZERO,
                period: None,
                longest: Some(longest),
                overlap: 1,
            };
            let (long, short): (Vec<Step>, _) =
                plan.steps(3, 3).take(300).partition(|it| it.duration >= longest * 3 / 4);
            assert!(long.iter().all(|step| step.duration <= longest));
            assert!(long.iter().any(|step| step.fault == Fault::Hang));
            assert!(!short.iter().any(|step| step.fault.is_outage()));
        }
    }

    #[test]
    fn a_single_member_gets_no_fault_that_needs_others() {
        assert_eq!(schedule(0, &[Fault::Partition, Fault::LeaderChange], 1).next(), None);
        assert!(schedule(0, &Fault::ALL, 1).take(50).all(|step| matches!(step.member, None | Some(0))));
    }
}
