//! The sequence of faults, as a pure function of the seed, the plan and the cluster's size.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use quorate_core::rng::Rng;
use quorate_member::rpc::Rpc;

/// The least time between two faults, in milliseconds.
const GAP_MS: Range<u64> = 100..400;
/// The time from the first connection to the first round, in milliseconds, unless that round begins with the first call.
const FIRST_GAP_MS: Range<u64> = 400..1000;
/// The longest silence after a lost reply, and the longest hold. Many clients have a timeout of five seconds.
const CALL_FAULT_MAX: Duration = Duration::from_secs(6);
/// The longest hold of `--faults delays`.
const BRIEF_MAX: Duration = Duration::from_millis(300);
/// How long a fault that waits for a client to give up may last.
pub(super) const PROLONGED_MAX: Duration = Duration::from_secs(10);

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
    LateRequest,
    LateReply,
    LateEvent,
    FailedCall,
    Latency,
    ClientPause,
    Outage,
    QuorumLoss,
}

impl Fault {
    pub(crate) const ALL: [Self; 17] = [
        Self::LostReply,
        Self::Hang,
        Self::Partition,
        Self::LeaderChange,
        Self::LeaseExpiry,
        Self::Compaction,
        Self::Kill,
        Self::Pause,
        Self::LateWrite,
        Self::LateRequest,
        Self::LateReply,
        Self::LateEvent,
        Self::FailedCall,
        Self::Latency,
        Self::ClientPause,
        Self::Outage,
        Self::QuorumLoss,
    ];

    /// The faults of `--faults delays`, which make no call fail.
    pub(crate) const DELAYS: [Self; 3] = [Self::LateWrite, Self::LateRequest, Self::LateReply];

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
            Self::LateRequest => "late-request",
            Self::LateReply => "late-reply",
            Self::LateEvent => "late-event",
            Self::FailedCall => "failed-call",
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
            Self::Compaction => "The history is compacted while the watchers are disconnected, or during a list.",
            Self::Kill => "A member is killed, and later restarted.",
            Self::Pause => "A member is frozen, and later resumed.",
            Self::LateWrite => "A write is delayed, so that another one can overtake it.",
            Self::LateRequest => "A read, a new watch or another request is delayed, so that a write can overtake it.",
            Self::LateReply => "A reply is delayed, so that it is outdated when it arrives.",
            Self::LateEvent => "A watch falls behind, and then receives several revisions in one response.",
            Self::FailedCall => {
                "A read or a write fails without having run, or a watch loses the leader that it requires."
            }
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
    pub(crate) fn is_outage(self) -> bool {
        matches!(self, Self::Outage | Self::QuorumLoss)
    }

    /// Returns whether this fault acts on the clients' connections, and not on members.
    pub(super) fn needs_relay(self) -> bool {
        self.hits_calls() || self.awaits_target() || matches!(self, Self::Hang | Self::Latency | Self::ClientPause)
    }

    /// Returns whether this fault hits single calls. Its step lasts for the whole run, and hits many of them.
    pub(crate) fn hits_calls(self) -> bool {
        self.fails_calls() || self == Self::LateEvent || Self::DELAYS.contains(&self)
    }

    /// Returns whether this fault makes single calls return an error.
    pub(super) fn fails_calls(self) -> bool {
        matches!(self, Self::LostReply | Self::FailedCall)
    }

    /// Returns the reason for the summary, if this fault hits single calls and has found none.
    pub(super) fn missing_call(self) -> &'static str {
        match self {
            Self::LostReply => "the clients committed too few writes",
            Self::LateWrite => "the clients sent too few writes",
            Self::LateRequest => "the clients sent too few requests other than writes",
            Self::LateEvent => "the clients received too few events",
            Self::FailedCall => "the clients sent too few reads and writes",
            _ => "the clients received too few replies",
        }
    }

    /// Returns whether this fault waits until a client has a lease or a watch.
    pub(super) fn awaits_target(self) -> bool {
        matches!(self, Self::LeaseExpiry | Self::Compaction)
    }

    /// Returns whether this fault is a single event, and not a state that can last for any time.
    fn is_event(self) -> bool {
        self.hits_calls() || self.awaits_target() || self == Self::LeaderChange
    }

    fn draw_duration(self, rng: &mut Rng) -> Duration {
        match self {
            Self::LeaderChange | Self::FailedCall => Duration::ZERO,
            // Many clients have a timeout of five seconds.
            Self::LostReply | Self::Hang if rng.chance(1, 4) => draw_ms(rng, 5500..7000),
            Self::LostReply | Self::Hang | Self::Kill | Self::Pause => draw_ms(rng, 500..2500),
            Self::LateWrite | Self::LateRequest | Self::LateReply | Self::LateEvent => draw_ms(rng, 1200..2200),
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
    /// The kinds that `--require-faults` would require. They come first in a round, so that a short run meets them.
    pub(crate) named: Vec<Fault>,
    /// Whether calls are held only briefly, as for `--faults delays`.
    pub(crate) is_brief: bool,
    /// The quiet time after the first connection.
    pub(crate) after: Duration,
    /// The time with faults, if it is limited.
    pub(crate) period: Option<Duration>,
    /// The limit of a fault's duration. Outages come close to it, and so do a quarter of the other lasting faults.
    pub(crate) longest: Option<Duration>,
    /// The number of faults that the schedule runs at the same time.
    pub(crate) overlap: usize,
    /// Whether `--overlap` was given. Otherwise `lease-expiry`, and a fault that is slow to end, may run beside others.
    pub(crate) is_overlap_strict: bool,
    /// Whether `lease-expiry` may revoke a lease before its TTL is over.
    pub(crate) may_revoke: bool,
    /// Whether `lease-expiry` also takes leases whose TTL is too long for the schedule to wait.
    pub(crate) takes_long_leases: bool,
    /// The only steps to run, in ascending order, if `--steps` was given.
    pub(crate) only: Option<Vec<Turn>>,
}

/// The place of a step in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Turn {
    /// The position in the schedule, from 1. It is 0 for a fault that a test has requested.
    pub(crate) number: u32,
    /// The time since the random faults began.
    pub(crate) at: Duration,
    /// The only method to hit, for a fault that hits single calls.
    pub(crate) method: Option<Rpc>,
}

/// Formats the turn as an item of `--steps`.
impl fmt::Display for Turn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let method = self.method.map(|method| format!(":{method:?}")).unwrap_or_default();
        write!(f, "{}{method}@{:.2}s", self.number, self.at.as_secs_f64())
    }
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
        let steps = schedule(seed, &self.faults, &self.named, size).map(move |step| {
            let brief = (self.is_brief && Fault::DELAYS.contains(&step.fault)).then_some(BRIEF_MAX);
            let Some(longest) = self.longest.or(brief) else { return step };
            // A long pause of the command would only trigger the timeouts of its own tests.
            let may_be_long = !step.fault.is_event() && step.fault != Fault::ClientPause;
            let is_long = step.fault.is_outage() || (may_be_long && rng.chance(1, 4));
            let duration =
                if is_long { longest * (75 + rng.below(26) as u32) / 100 } else { step.duration.min(longest) };
            Step { duration, limit: step.limit.min(longest), ..step }
        });
        let count = self.only.as_ref().map_or(usize::MAX, |only| only.last().map_or(0, |it| it.number as usize));
        steps.take(count).flat_map(|step| {
            let Some(only) = &self.only else { return vec![step] };
            let turns = only.iter().filter(|turn| turn.number == step.turn.number);
            turns.map(|&turn| Step { turn, gap: Duration::ZERO, ..step }).collect()
        })
    }
}

/// One fault of a schedule, or one that a test has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// Before the step starts, its time is the earliest allowed one.
    pub(super) turn: Turn,
    /// The time between the end of this fault and the next one.
    pub(super) gap: Duration,
    pub(super) fault: Fault,
    /// How long the fault lasts. For a lease, this time begins when it has expired.
    pub(super) duration: Duration,
    /// How long the fault may last if it waits for the clients to react.
    pub(super) limit: Duration,
    /// The latency to add in each direction, or how long a call stays held after a write has overtaken it.
    pub(super) delay: Duration,
    /// Whether `lease-expiry` prefers the work under a lock to a renewal.
    pub(super) prefers_lock: bool,
    /// Whether this kind is named in `--faults`, or opens this seed. A short run must then meet it.
    pub(super) is_urgent: bool,
    /// Whether the next step starts at once, while this one looks for its target.
    pub(super) gives_way: bool,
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
            // The test may be unable to stop these, because it is frozen or waits for its call.
            Fault::ClientPause | Fault::LateWrite | Fault::LateRequest | Fault::LateReply | Fault::LateEvent => {
                Duration::from_secs(3)
            }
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
            is_urgent: true,
            gives_way: false,
            member: None,
            lease: None,
            choice: 0,
        }
    }

    /// Returns a generator for a step that makes many choices.
    pub(super) fn rng(&self) -> Rng {
        Rng::new(self.choice as u64)
    }

    /// Returns this step's choice among `candidates`, or `None` if there are none.
    pub(super) fn choose<'a, T>(&self, candidates: &'a [T]) -> Option<&'a T> {
        candidates.get(self.choice.checked_rem(candidates.len())?)
    }
}

/// Returns the schedule of `seed` for `size` members.
///
/// It begins with one step for each fault that hits single calls. The other faults follow in endless rounds.
fn schedule(seed: u64, faults: &[Fault], named: &[Fault], size: usize) -> impl Iterator<Item = Step> {
    let kinds = Fault::ALL.into_iter().filter(|fault| faults.contains(fault) && fault.applies_to(size));
    let (mut left, others): (Vec<Fault>, Vec<Fault>) = kinds.partition(|fault| fault.hits_calls());
    let mut rng = Rng::new(seed);
    // Consecutive seeds begin with different kinds, and each kind meets the first call in every third of its seeds.
    let count = others.len().max(1) as u64;
    let mut opener = others.get((seed % count) as usize).copied();
    let meets_first_call = (seed / count + seed % count) % 3 == 2;
    let start = if meets_first_call { Duration::ZERO } else { draw_ms(&mut rng, FIRST_GAP_MS) };
    let urgent: Vec<Fault> =
        if named.iter().all(|it| it.hits_calls()) { opener.into_iter().collect() } else { named.into() };
    let mut has_lost_lease = false;
    (1..).map_while(move |number| {
        if left.is_empty() {
            left = round(&mut rng, others.clone(), named, opener.take());
        }
        let fault = (!left.is_empty()).then(|| left.remove(0))?;
        let prefers_lock = !has_lost_lease || rng.chance(1, 2);
        let is_urgent = urgent.contains(&fault);
        let gives_way = fault == Fault::LeaseExpiry && !has_lost_lease && !is_urgent;
        has_lost_lease |= fault == Fault::LeaseExpiry;
        Some(Step {
            turn: Turn { number, at: if fault.hits_calls() { Duration::ZERO } else { start }, method: None },
            gap: draw_ms(&mut rng, GAP_MS),
            fault,
            duration: fault.draw_duration(&mut rng),
            limit: if fault.hits_calls() { CALL_FAULT_MAX } else { PROLONGED_MAX },
            delay: draw_ms(&mut rng, 20..250),
            prefers_lock,
            is_urgent,
            gives_way,
            member: rng.chance(2, 3).then(|| rng.below(size as u64) as usize),
            lease: None,
            choice: rng.below(1 << 16) as usize,
        })
    })
}

/// Shuffles `kinds`. `lease-expiry` comes first, because it takes a whole TTL. Next are the `named` kinds, and then `opener`.
///
/// The faults that wait for a target come early, and again halfway through the rest. They cost no time without a target.
fn round(rng: &mut Rng, mut kinds: Vec<Fault>, named: &[Fault], opener: Option<Fault>) -> Vec<Fault> {
    const PLACES: u64 = u64::MAX;
    kinds.sort_by_cached_key(|fault| {
        let is_named = named.contains(fault);
        let is_early = [
            *fault == Fault::LeaseExpiry,
            is_named && fault.awaits_target(),
            is_named,
            Some(*fault) == opener,
            fault.awaits_target(),
        ];
        // Only these kinds show stale data and missing deadlines, so they tend to come before the remaining ones.
        let places = match fault {
            Fault::Partition => PLACES / 8,
            Fault::Hang => PLACES / 3,
            _ => PLACES,
        };
        (std::cmp::Reverse(is_early), rng.below(places))
    });
    let again: Vec<Fault> = kinds.iter().copied().filter(|fault| fault.awaits_target()).collect();
    let second_half = kinds.split_off((kinds.len() + again.len()).div_ceil(2));
    [kinds, again, second_half].concat()
}

pub(super) fn draw_ms(rng: &mut Rng, range: Range<u64>) -> Duration {
    Duration::from_millis(range.start + rng.below(range.end - range.start))
}

#[cfg(test)]
impl Plan {
    pub(super) fn with(faults: &[Fault]) -> Self {
        Self {
            faults: faults.into(),
            named: Vec::new(),
            is_brief: false,
            after: Duration::ZERO,
            period: None,
            longest: None,
            overlap: 1,
            is_overlap_strict: false,
            may_revoke: false,
            takes_long_leases: false,
            only: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_depends_on_the_seed_but_not_on_the_order_of_the_faults() {
        let steps = |seed, faults: &[Fault]| schedule(seed, faults, &[], 3).take(20).collect::<Vec<_>>();
        let (faults, reordered) = ([Fault::Hang, Fault::Kill], [Fault::Kill, Fault::Hang, Fault::Kill]);
        assert_eq!(steps(7, &faults), steps(7, &reordered));
        assert_ne!(steps(7, &faults), steps(8, &faults));
    }

    #[test]
    fn every_round_has_every_fault() {
        for seed in 0..50 {
            let faults: Vec<Fault> = schedule(seed, &Fault::ALL, &[], 3).take(6 + 39).map(|step| step.fault).collect();
            let (calls, rounds) = faults.split_at(6);
            for round in rounds.chunks(13) {
                assert!(Fault::ALL.iter().all(|it| round.contains(it) != calls.contains(it)), "{faults:?}");
            }
        }
    }

    #[test]
    fn consecutive_seeds_begin_with_every_kind_and_let_it_meet_the_first_call() {
        let faults = Fault::defaults();
        let first =
            |seed| schedule(seed, &faults, &[], 3).find(|step| !step.fault.hits_calls() && !step.gives_way).unwrap();
        for start in [0, 5, 1000, u64::MAX - 27] {
            let steps: Vec<Step> = (start..start + 27).map(first).collect();
            for fault in faults.iter().filter(|fault| !fault.hits_calls()) {
                assert!(steps[..9].iter().any(|step| step.fault == *fault));
                assert!(steps.iter().any(|step| step.fault == *fault && step.turn.at.is_zero()));
            }
        }
    }

    #[test]
    fn a_named_fault_opens_the_round_in_every_seed() {
        for seed in 0..20 {
            assert_eq!(
                schedule(seed, &Fault::ALL, &[Fault::Kill], 3)
                    .find(|it| !it.fault.hits_calls() && !it.gives_way)
                    .unwrap()
                    .fault,
                Fault::Kill
            );
        }
    }

    #[test]
    fn outages_come_close_to_the_longest_duration_and_no_fault_exceeds_it() {
        for longest in [Duration::from_millis(200), Duration::from_secs(40)] {
            let plan = Plan { longest: Some(longest), ..Plan::with(&Fault::ALL) };
            let (long, short): (Vec<Step>, _) =
                plan.steps(3, 3).take(300).partition(|it| it.duration >= longest * 3 / 4);
            assert!(long.iter().all(|step| step.duration <= longest));
            assert!(long.iter().any(|step| step.fault == Fault::Hang));
            assert!(!short.iter().any(|step| step.fault.is_outage()));
        }
    }

    #[test]
    fn a_single_member_gets_no_fault_that_needs_others() {
        assert_eq!(schedule(0, &[Fault::Partition, Fault::LeaderChange], &[], 1).next(), None);
        assert!(schedule(0, &Fault::ALL, &[], 1).take(50).all(|step| matches!(step.member, None | Some(0))));
    }
}
