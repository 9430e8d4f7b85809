//! The sequence of faults, as a pure function of the seed, the plan and the cluster's size.

use std::ops::Range;
use std::time::Duration;

use quorate_core::rng::Rng;

/// The time between two faults, in milliseconds.
const GAP_MS: Range<u64> = 100..400;
/// The least time between the first connection and the first fault, in which the relay learns what the clients do.
const FIRST_GAP: Duration = Duration::from_millis(400);
/// How long a fault that waits for a client to give up may last.
const PROLONGED_MAX: Duration = Duration::from_secs(10);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    LostReply,
    Hang,
    Partition,
    LeaderChange,
    LeaseExpiry,
    Compaction,
    Kill,
    Pause,
    LateWrite,
    Latency,
    ClientPause,
    Outage,
    QuorumLoss,
}

impl Fault {
    pub(crate) const ALL: [Self; 13] = [
        Self::LostReply,
        Self::Hang,
        Self::Partition,
        Self::LeaderChange,
        Self::LeaseExpiry,
        Self::Compaction,
        Self::Kill,
        Self::Pause,
        Self::LateWrite,
        Self::Latency,
        Self::ClientPause,
        Self::Outage,
        Self::QuorumLoss,
    ];

    /// Returns the faults of `--faults all`, which leave the cluster its quorum.
    pub(crate) fn defaults() -> Vec<Self> {
        Self::ALL.into_iter().filter(|fault| !fault.is_outage()).collect()
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|fault| fault.name() == name)
    }

    /// Returns all names, for an error message.
    pub(crate) fn names() -> String {
        Self::ALL.map(Self::name).join(", ")
    }

    /// Returns the name in `--faults` and in the timeline.
    pub(crate) fn name(self) -> &'static str {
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
            Self::LateWrite => "late-write",
            Self::Latency => "latency",
            Self::ClientPause => "client-pause",
        }
    }

    /// Returns the description in the help text.
    pub(crate) fn about(self) -> &'static str {
        match self {
            Self::LostReply => "A write commits, but its connection breaks before the reply arrives.",
            Self::Hang => "The open client connections stall. New connections work.",
            Self::Partition => "A member is cut off from the others. Clients can still reach it.",
            Self::LeaderChange => "The leader hands over to another member.",
            Self::LeaseExpiry => "A client loses its lease, preferably while it writes under a lock.",
            Self::Compaction => "The history is compacted while the watchers are disconnected.",
            Self::Kill => "A member is killed, and later restarted.",
            Self::Pause => "A member is frozen, and later resumed.",
            Self::LateWrite => "A write is delayed, so that another one can overtake it.",
            Self::Latency => "All data between the clients and the members arrives later.",
            Self::ClientPause => "A process of the command is frozen, and later resumed.",
            Self::Outage => "All members are killed, and later restarted. Not a default.",
            Self::QuorumLoss => "All members are cut off from each other. Not a default.",
        }
    }

    /// Returns whether a cluster of `size` members can have this fault.
    pub(crate) fn applies_to(self, size: usize) -> bool {
        size > 1 || !matches!(self, Self::Partition | Self::LeaderChange | Self::QuorumLoss)
    }

    /// Returns whether this fault affects all members.
    pub(super) fn is_outage(self) -> bool {
        matches!(self, Self::Outage | Self::QuorumLoss)
    }

    /// Returns whether this fault acts on the clients' connections, and not on members.
    pub(super) fn needs_relay(self) -> bool {
        self.awaits_target() || matches!(self, Self::Hang | Self::Latency | Self::ClientPause)
    }

    /// Returns whether this fault waits until a client does a certain thing, such as a write.
    pub(super) fn awaits_target(self) -> bool {
        matches!(self, Self::LostReply | Self::LateWrite | Self::LeaseExpiry | Self::Compaction)
    }

    /// Returns whether this fault is a single event, and not a state that can last for any time.
    fn is_event(self) -> bool {
        self.awaits_target() || self == Self::LeaderChange
    }

    fn draw_duration(self, rng: &mut Rng) -> Duration {
        match self {
            // A client sees a broken connection in one case, and may reach its own timeout in the other.
            Self::LostReply if rng.chance(1, 2) => Duration::ZERO,
            Self::LeaderChange => Duration::ZERO,
            // Many clients have a timeout of five seconds.
            Self::LostReply | Self::Hang if rng.chance(1, 4) => draw_ms(rng, 5500..7000),
            Self::LostReply | Self::Hang | Self::Kill | Self::Pause => draw_ms(rng, 500..2500),
            Self::LateWrite => draw_ms(rng, 2000..3000),
            Self::Latency | Self::ClientPause => draw_ms(rng, 700..1500),
            // This is long enough for an election.
            Self::Partition => draw_ms(rng, 1500..4000),
            Self::LeaseExpiry | Self::Compaction => draw_ms(rng, 300..1000),
            Self::Outage | Self::QuorumLoss => draw_ms(rng, 3000..7000),
        }
    }
}

/// The settings of the random faults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) faults: Vec<Fault>,
    /// The quiet time after the first connection.
    pub(crate) after: Duration,
    /// The time with faults, if it is limited.
    pub(crate) period: Option<Duration>,
    /// The limit of a fault's duration. Outages come close to it, and so do a quarter of the other lasting faults.
    pub(crate) longest: Option<Duration>,
    /// The number of faults that the schedule runs at the same time.
    pub(crate) overlap: usize,
    /// Whether `lease-expiry` may revoke a lease before its TTL is over.
    pub(crate) may_revoke: bool,
    /// The only steps to run, in ascending order, if `--steps` was given.
    pub(crate) only: Option<Vec<Turn>>,
}

/// The place of a step in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Turn {
    /// The position in the schedule, from 1. It is 0 for a fault that a test has requested.
    pub(crate) number: u32,
    /// The time since the random faults began.
    pub(crate) at: Duration,
}

impl Plan {
    /// Returns the kinds of faults that `seed` can have with `size` members.
    pub(crate) fn kinds(&self, seed: u64, size: usize) -> Vec<Fault> {
        match self.only {
            Some(_) => self.steps(seed, size).map(|step| step.fault).collect(),
            None => self.faults.iter().copied().filter(|fault| fault.applies_to(size)).collect(),
        }
    }

    /// Returns the steps of `seed` for `size` members.
    pub(super) fn steps(&self, seed: u64, size: usize) -> impl Iterator<Item = Step> {
        // With a separate generator, `longest` changes only the durations.
        let mut rng = Rng::new(!seed);
        let steps = schedule(seed, &self.faults, size).map(move |step| {
            let Some(longest) = self.longest else { return step };
            // A long pause of the command would only trigger the timeouts of its own tests.
            let may_be_long = !step.fault.is_event() && step.fault != Fault::ClientPause;
            let is_long = step.fault.is_outage() || (may_be_long && rng.chance(1, 4));
            let duration =
                if is_long { longest * (75 + rng.below(26) as u32) / 100 } else { step.duration.min(longest) };
            Step { duration, limit: step.limit.min(longest), ..step }
        });
        let count = self.only.as_ref().map_or(usize::MAX, |only| only.last().map_or(0, |it| it.number as usize));
        steps.take(count).filter_map(|step| {
            let Some(only) = &self.only else { return Some(step) };
            let turn = *only.iter().find(|turn| turn.number == step.turn.number)?;
            Some(Step { turn, gap: Duration::ZERO, ..step })
        })
    }
}

/// One fault of a schedule, or one that a test has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// Before the step starts, its time is the earliest allowed one.
    pub(super) turn: Turn,
    /// The time between the end of the previous fault and this one.
    pub(super) gap: Duration,
    pub(super) fault: Fault,
    /// How long the fault lasts. For a lease, this time begins when it has expired.
    pub(super) duration: Duration,
    /// How long the fault may last if it waits for the clients to react.
    pub(super) limit: Duration,
    /// The latency to add in each direction.
    pub(super) delay: Duration,
    /// Whether `lease-expiry` prefers the work under a lock to a renewal.
    pub(super) prefers_lock: bool,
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
        let duration = match fault {
            // The test may be unable to stop these, because it is frozen or waits for its write.
            Fault::ClientPause | Fault::LateWrite => Duration::from_secs(3),
            _ if fault.is_event() => Duration::ZERO,
            _ => Duration::MAX,
        };
        Self {
            turn: Turn::default(),
            gap: Duration::ZERO,
            fault,
            duration,
            limit: Duration::ZERO,
            delay: Duration::from_millis(100),
            prefers_lock: false,
            member: None,
            lease: None,
            choice: 0,
        }
    }

    /// Returns this step's choice among `candidates`, or `None` if there are none.
    pub(super) fn choose<'a, T>(&self, candidates: &'a [T]) -> Option<&'a T> {
        candidates.get(self.choice.checked_rem(candidates.len())?)
    }
}

/// Returns the schedule of `seed` for `size` members. It is endless, unless none of `faults` applies to that size.
///
/// The schedule consists of rounds that have each fault once, so that a short run sees as many kinds as possible. Each
/// round opens with the faults that wait for a target, because their targets may be rare.
fn schedule(seed: u64, faults: &[Fault], size: usize) -> impl Iterator<Item = Step> {
    let (mut rng, mut opening, mut rest, mut round) = (Rng::new(seed), Vec::new(), Vec::<Fault>::new(), 0);
    (1..).map_while(move |number| {
        if opening.is_empty() && rest.is_empty() {
            let kinds = Fault::ALL.into_iter().filter(|fault| faults.contains(fault) && fault.applies_to(size));
            (opening, rest) = kinds.partition(|fault| fault.awaits_target());
            round += 1;
        }
        let left = if opening.is_empty() { &mut rest } else { &mut opening };
        let fault = (!left.is_empty()).then(|| left.remove(rng.below(left.len() as u64) as usize))?;
        let duration = fault.draw_duration(&mut rng);
        Some(Step {
            turn: Turn { number, at: FIRST_GAP },
            gap: draw_ms(&mut rng, GAP_MS),
            fault,
            duration,
            limit: PROLONGED_MAX,
            delay: draw_ms(&mut rng, 20..250),
            prefers_lock: round == 1 || rng.chance(1, 2),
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
            let faults: Vec<Fault> = schedule(seed, &Fault::ALL, 3).take(39).map(|step| step.fault).collect();
            assert!(faults.chunks(13).all(|round| Fault::ALL.iter().all(|fault| round.contains(fault))), "{faults:?}");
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
                may_revoke: true,
                only: None,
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
