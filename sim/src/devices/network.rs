//! The network between members. Each directed link delays, loses, duplicates and reorders messages according to its
//! [`Quality`].

mod uplink;

use quorate_core::rng::Rng;
use quorate_member::peer::link::Side;

use self::uplink::Uplink;
use crate::devices::reseed::reseeded;
use crate::devices::time::{MICRO, Nanos, long_tail};

/// A shorter wait for an uplink is no more than an ordinary delay.
const UPLINK_DELAY_MIN: Nanos = 20_000_000;

/// How a directed link treats messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Quality {
    /// Every message takes at least this long.
    pub delay_min: Nanos,
    /// An additional long-tailed delay of this scale.
    pub delay_tail: Nanos,
    /// Messages lost, per million.
    pub loss_ppm: u64,
    /// Messages delivered twice, per million.
    pub duplicate_ppm: u64,
    /// Messages that later ones may overtake, per million.
    pub reorder_ppm: u64,
    /// Additional delay of such a message, at most.
    pub reorder_delay_max: Nanos,
    /// The bandwidth in bytes per second, or 0 for no limit.
    pub bandwidth: u64,
    /// A message that would wait longer than this for bandwidth is dropped; 0: none is.
    pub queue: Nanos,
}

impl Quality {
    /// Everything arrives at once and in order. The neutral element of [`Quality::worse`].
    pub(crate) const PERFECT: Self = Self {
        delay_min: 0,
        delay_tail: 0,
        loss_ppm: 0,
        duplicate_ppm: 0,
        reorder_ppm: 0,
        reorder_delay_max: 0,
        bandwidth: 0,
        queue: 0,
    };
    /// A healthy data centre: tenths of a millisecond, nothing lost, nothing out of order.
    pub(crate) const HEALTHY: Self = Self { delay_min: 100 * MICRO, delay_tail: 100 * MICRO, ..Self::PERFECT };

    /// The worse of both in each respect.
    #[must_use]
    pub(crate) fn worse(self, other: Self) -> Self {
        let narrower = |one: u64, two: u64| if one == 0 || two == 0 { one.max(two) } else { one.min(two) };
        Self {
            delay_min: self.delay_min.max(other.delay_min),
            delay_tail: self.delay_tail.max(other.delay_tail),
            loss_ppm: self.loss_ppm.max(other.loss_ppm),
            duplicate_ppm: self.duplicate_ppm.max(other.duplicate_ppm),
            reorder_ppm: self.reorder_ppm.max(other.reorder_ppm),
            reorder_delay_max: self.reorder_delay_max.max(other.reorder_delay_max),
            bandwidth: narrower(self.bandwidth, other.bandwidth),
            queue: narrower(self.queue, other.queue),
        }
    }
}

/// A set of directed links: from one member or from all, to one member or to all.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkSelector {
    /// The sending member, or `None` for any member.
    pub from: Option<usize>,
    /// The receiving member, or `None` for any member.
    pub to: Option<usize>,
}

impl LinkSelector {
    /// Every link.
    pub const ALL: Self = Self { from: None, to: None };

    pub(crate) fn contains(self, from: usize, to: usize) -> bool {
        self.from.is_none_or(|only| only == from) && self.to.is_none_or(|only| only == to)
    }
}

/// What [`Network::degrade`] does to links until it is ended.
#[derive(Clone, Copy, Debug)]
struct Degradation {
    id: u64,
    links: LinkSelector,
    quality: Quality,
}

/// The stream of a link that a message takes. A snapshot does not delay heartbeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Consensus and forwarded requests.
    Frames = 0,
    /// Snapshot chunks.
    Snapshot = 1,
}

/// One of the queues of a directed link. Each lane has a connection that the sender has dialled, and one that it has accepted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flow {
    pub(crate) lane: Lane,
    pub(crate) side: Side,
}

/// The number of [`Flow`]s per link.
const FLOWS: usize = 4;

impl Flow {
    fn index(self) -> usize {
        2 * self.side as usize + self.lane as usize
    }
}

impl From<Lane> for Flow {
    fn from(lane: Lane) -> Self {
        Self { lane, side: Side::Dialled }
    }
}

#[derive(Clone, Debug)]
struct Link {
    rng: Rng,
    /// Its quality under all current degradations.
    quality: Quality,
    /// The number of current cuts: partitions may overlap.
    cuts: u32,
    /// Per flow: when the last message that was not reordered arrives.
    last: [Nanos; FLOWS],
    /// Per flow: when there is bandwidth again.
    free: [Nanos; FLOWS],
    /// When the last message arrives that was sent during a degradation. That can be long after its end.
    degraded_until: Nanos,
    /// The bytes of all messages that were not lost.
    accepted_bytes: u64,
    /// The size of the largest message that passes, if the path drops large packets.
    black_hole: Option<usize>,
}

/// When a message is delivered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Deliveries {
    /// When it arrives; `None`: it is lost.
    pub first: Option<Nanos>,
    /// When its duplicate arrives, if there is one.
    pub second: Option<Nanos>,
}

/// All links between `members` members, numbered from 0.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    members: usize,
    links: Vec<Link>,
    /// The uplink of each machine, or `None` if its bandwidth has no limit.
    uplinks: Vec<Option<Uplink>>,
    /// Whether an uplink has delayed a message by more than [`UPLINK_DELAY_MIN`].
    pub(crate) has_queued_on_uplink: bool,
    /// The quality of a link without degradations.
    quality: Quality,
    degradations: Vec<Degradation>,
    /// The ID of the last degradation.
    last_id: u64,
    /// The least time that madsim's network takes, if it carries the messages. It then also drops the messages of cut and
    /// lossy links, and this network only chooses their times.
    pub(crate) madsim_delay: Option<Nanos>,
    /// Whether a link may have been cut or healed since this flag was cleared.
    #[cfg_attr(not(madsim), allow(dead_code))]
    pub(crate) has_new_cuts: bool,
}

impl Network {
    /// A network without cuts; each link draws from a stream of its own.
    #[must_use]
    pub(crate) fn new(members: usize, quality: Quality, rng: &Rng) -> Self {
        let link = |n: usize| Link {
            rng: rng.split(n as u64),
            quality,
            cuts: 0,
            last: [0; FLOWS],
            free: [0; FLOWS],
            degraded_until: 0,
            accepted_bytes: 0,
            black_hole: None,
        };
        Self {
            members,
            links: (0..members * members).map(link).collect(),
            uplinks: vec![None; members],
            has_queued_on_uplink: false,
            quality,
            degradations: vec![],
            last_id: 0,
            madsim_delay: None,
            has_new_cuts: false,
        }
    }

    /// Replaces all random streams.
    pub(crate) fn reseed(&mut self, sample: u64) {
        for link in &mut self.links {
            link.rng = reseeded(&link.rng, sample);
        }
    }

    fn link(&mut self, from: usize, to: usize) -> &mut Link {
        assert!(from < self.members && to < self.members, "no link {from} -> {to}");
        &mut self.links[from * self.members + to]
    }

    /// Sends `bytes` bytes at `now`.
    pub(crate) fn send(&mut self, now: Nanos, from: usize, to: usize, lane: Lane, bytes: usize) -> Deliveries {
        self.send_on(now, from, to, lane.into(), bytes)
    }

    /// Sends `bytes` bytes at `now`, behind the earlier messages of `flow`.
    pub(crate) fn send_on(&mut self, now: Nanos, from: usize, to: usize, flow: Flow, bytes: usize) -> Deliveries {
        let (madsim_delay, usual) = (self.madsim_delay, self.quality);
        let link = self.link(from, to);
        let quality = link.quality;
        // Each message takes the same number of draws, so a cut does not change what happens to later messages.
        let lost = link.rng.chance(quality.loss_ppm, 1_000_000);
        let twice = link.rng.chance(quality.duplicate_ppm, 1_000_000);
        let is_reordered = link.rng.chance(quality.reorder_ppm, 1_000_000);
        let delay = quality.delay_min.max(madsim_delay.unwrap_or(0)) + long_tail(&mut link.rng, quality.delay_tail);
        let late = link.rng.below(quality.reorder_delay_max.max(1));
        let again = link.rng.below(delay.max(1) + quality.reorder_delay_max);
        if link.cuts > 0 || (lost && madsim_delay.is_none()) {
            return Deliveries { first: madsim_delay.map(|_| now + delay), second: None };
        }
        let queue = flow.index();
        let mut start = now;
        if quality.bandwidth > 0 {
            start = start.max(link.free[queue]);
            if quality.queue > 0 && start - now > quality.queue {
                return Deliveries::default();
            }
            let busy = u128::from(bytes as u64) * 1_000_000_000 / u128::from(quality.bandwidth);
            link.free[queue] = start + u64::try_from(busy).expect("a message takes less than a century");
            start = link.free[queue];
        }
        let start = start.max(self.occupy_uplink(now, from, to, flow, bytes));
        let is_degraded = quality != usual || self.uplinks[from].is_some();
        let link = self.link(from, to);
        link.accepted_bytes += bytes as u64;
        let arrival = if is_reordered {
            start + delay + late
        } else {
            let arrival = (start + delay).max(link.last[queue] + 1);
            link.last[queue] = arrival;
            arrival
        };
        let second = twice.then_some(arrival + 1 + again);
        if is_degraded {
            link.degraded_until = link.degraded_until.max(second.unwrap_or(arrival));
        }
        Deliveries { first: Some(arrival), second }
    }

    /// Queues `bytes` on the sender's uplink, and returns when they have left.
    pub(crate) fn occupy_uplink(&mut self, now: Nanos, from: usize, to: usize, flow: Flow, bytes: usize) -> Nanos {
        let Some(uplink) = &mut self.uplinks[from] else { return now };
        let departure = uplink.send(now, FLOWS * to + flow.index(), bytes);
        self.has_queued_on_uplink |= departure > now + UPLINK_DELAY_MIN;
        let free = &mut self.link(from, to).free[flow.index()];
        *free = departure.max(*free);
        departure
    }

    pub(crate) fn has_thin_uplink(&self, machine: usize) -> bool {
        self.uplinks[machine].is_some()
    }

    /// Limits all traffic from `machine` to its peers to `bandwidth` bytes per second, or ends the limit. Messages that
    /// are already queued keep their times.
    pub(crate) fn limit_uplink(&mut self, machine: usize, bandwidth: Option<u64>) {
        self.uplinks[machine] = bandwidth.map(|bandwidth| Uplink::new(bandwidth, FLOWS * self.members));
    }

    /// Makes the link drop large packets, so that a connection stops at its first message above `bytes_max`. `None` ends that.
    pub(crate) fn set_black_hole(&mut self, from: usize, to: usize, bytes_max: Option<usize>) {
        self.link(from, to).black_hole = bytes_max;
    }

    /// Cuts the link. It is open again after as many calls of [`Network::heal`].
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.link(from, to).cuts += 1;
        self.has_new_cuts = true;
    }

    /// Undoes one [`Network::cut`], unless [`Network::reset`] has undone all of them.
    pub(crate) fn heal(&mut self, from: usize, to: usize) {
        let link = self.link(from, to);
        link.cuts = link.cuts.saturating_sub(1);
        self.has_new_cuts = true;
    }

    /// Makes these links at least as bad as `quality`, until [`Network::end_degradation`] is called with the returned
    /// ID.
    pub(crate) fn degrade(&mut self, links: LinkSelector, quality: Quality) -> u64 {
        self.last_id += 1;
        self.degradations.push(Degradation { id: self.last_id, links, quality });
        self.update_links();
        self.last_id
    }

    /// Ends a degradation, unless [`Network::reset`] has ended all of them.
    pub(crate) fn end_degradation(&mut self, id: u64) {
        self.degradations.retain(|degradation| degradation.id != id);
        self.update_links();
    }

    fn update_links(&mut self) {
        for (n, link) in self.links.iter_mut().enumerate() {
            let (from, to) = (n / self.members, n % self.members);
            let degradations = self.degradations.iter().filter(|degradation| degradation.links.contains(from, to));
            link.quality = degradations.fold(self.quality, |worst, degradation| worst.worse(degradation.quality));
        }
    }

    /// Ends all cuts and degradations and gives all links this quality. Messages that still wait for bandwidth no
    /// longer delay later ones.
    pub(crate) fn reset(&mut self, quality: Quality) {
        for link in &mut self.links {
            (link.cuts, link.last, link.free, link.black_hole) = (0, [0; FLOWS], [0; FLOWS], None);
        }
        self.has_new_cuts = true;
        self.degradations.clear();
        self.uplinks.fill(None);
        self.quality = quality;
        self.update_links();
    }

    /// Returns the bytes that the link has carried or queued.
    pub(crate) fn accepted_bytes(&self, from: usize, to: usize) -> u64 {
        self.links[from * self.members + to].accepted_bytes
    }

    /// Returns when the last message that is queued for bandwidth on [`Lane::Frames`] has been sent.
    pub(crate) fn busy_until(&self, from: usize, to: usize) -> Nanos {
        let drained_at = |side| self.drained_at(from, to, Flow { lane: Lane::Frames, side });
        drained_at(Side::Dialled).max(drained_at(Side::Accepted))
    }

    /// Returns when the last message of `flow` that is queued for bandwidth has been sent.
    pub(crate) fn drained_at(&self, from: usize, to: usize, flow: Flow) -> Nanos {
        self.links[from * self.members + to].free[flow.index()]
    }

    /// Returns when the last message of `flow` arrives that later messages cannot overtake.
    pub(crate) fn last_in_order(&self, from: usize, to: usize, flow: Flow) -> Nanos {
        self.links[from * self.members + to].last[flow.index()]
    }

    /// Returns the least time that a packet takes.
    pub(crate) fn delay_min(&self, from: usize, to: usize) -> Nanos {
        self.links[from * self.members + to].quality.delay_min.max(self.madsim_delay.unwrap_or(0))
    }

    /// Returns the share of messages that the link loses.
    #[cfg(madsim)]
    pub(crate) fn loss_rate(&self, from: usize, to: usize) -> f64 {
        (self.links[from * self.members + to].quality.loss_ppm as f64 / 1e6).min(1.0)
    }

    /// Whether the link drops messages that would wait too long for bandwidth.
    pub(crate) fn has_queue(&self, from: usize, to: usize) -> bool {
        self.links[from * self.members + to].quality.queue > 0
    }

    /// Whether the link has no fault, carries no message that a fault has delayed, and has bandwidth.
    pub(crate) fn is_good(&self, now: Nanos, from: usize, to: usize) -> bool {
        let link = &self.links[from * self.members + to];
        link.cuts == 0
            && link.black_hole.is_none()
            && self.uplinks[from].is_none()
            && link.quality == self.quality
            && link.degraded_until < now
            && self.busy_until(from, to) <= now + 20_000 * MICRO
    }

    /// Returns the size of the largest message that passes, if the link drops large packets.
    pub(crate) fn black_hole(&self, from: usize, to: usize) -> Option<usize> {
        self.links[from * self.members + to].black_hole
    }

    /// Whether the link is not cut.
    #[must_use]
    pub(crate) fn is_open(&self, from: usize, to: usize) -> bool {
        self.links[from * self.members + to].cuts == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::devices::time::{MILLI, SECOND};

    fn network(quality: Quality) -> Network {
        Network::new(2, quality, &Rng::new(1))
    }

    #[test]
    fn a_healthy_link_keeps_the_order_and_loses_nothing() {
        let mut network = network(Quality::HEALTHY);
        let mut last = 0;
        for now in 0..1_000 {
            let sent = network.send(now * MICRO, 0, 1, Lane::Frames, 100);
            let arrival = sent.first.unwrap();
            assert!(arrival > last && sent.second.is_none());
            last = arrival;
        }
    }

    #[test]
    fn a_bad_link_loses_duplicates_and_reorders() {
        let quality = Quality {
            loss_ppm: 200_000,
            duplicate_ppm: 200_000,
            reorder_ppm: 200_000,
            reorder_delay_max: 100 * MILLI,
            ..Quality::HEALTHY
        };
        let mut network = network(quality);
        let sent: Vec<_> = (0..1_000).map(|now| network.send(now * MILLI, 0, 1, Lane::Frames, 100)).collect();
        let arrivals: Vec<_> = sent.iter().filter_map(|sent| sent.first).collect();
        assert!((700..900).contains(&arrivals.len()), "{}", arrivals.len());
        assert!(sent.iter().filter(|sent| sent.second.is_some()).count() > 100);
        assert!(arrivals.windows(2).any(|pair| pair[0] > pair[1]));
    }

    #[test]
    fn cuts_are_one_way_and_may_overlap() {
        let mut network = network(Quality::HEALTHY);
        network.cut(0, 1);
        network.cut(0, 1);
        network.heal(0, 1);
        assert_eq!(network.send(0, 0, 1, Lane::Frames, 1), Deliveries::default());
        assert!(network.send(0, 1, 0, Lane::Frames, 1).first.is_some());
        network.heal(0, 1);
        assert!(network.send(0, 0, 1, Lane::Frames, 1).first.is_some());
    }

    #[test]
    fn degradations_affect_the_selected_links_and_add_up() {
        let mut network = network(Quality::HEALTHY);
        let arrives = |network: &mut Network, from, to| network.send(0, from, to, Lane::Frames, 1).first.is_some();
        let loses = Quality { loss_ppm: 1_000_000, ..Quality::PERFECT };
        let out = network.degrade(LinkSelector { from: Some(0), to: None }, loses);
        let all = network.degrade(LinkSelector::ALL, Quality { bandwidth: 1_000, ..loses });
        assert!(!arrives(&mut network, 0, 1) && !arrives(&mut network, 1, 0));
        network.end_degradation(all);
        assert!(!arrives(&mut network, 0, 1), "the other degradation has not ended");
        assert!(arrives(&mut network, 1, 0));
        network.end_degradation(out);
        network.end_degradation(all);
        assert!(arrives(&mut network, 0, 1));
        assert_eq!(network.links[1].quality, Quality::HEALTHY);
    }

    #[test]
    fn the_lower_of_two_limits_applies() {
        let wide = Quality { bandwidth: 500, queue: 7, ..Quality::PERFECT };
        let narrow = Quality { bandwidth: 20, loss_ppm: 3, ..Quality::PERFECT };
        assert_eq!(wide.worse(narrow), Quality { bandwidth: 20, queue: 7, loss_ppm: 3, ..Quality::PERFECT });
        assert_eq!(narrow.worse(Quality::PERFECT), narrow);
    }

    #[test]
    fn a_cut_does_not_change_what_happens_to_later_messages() {
        let quality = Quality { loss_ppm: 300_000, ..Quality::HEALTHY };
        let (mut cut, mut whole) = (network(quality), network(quality));
        cut.cut(0, 1);
        for now in 0..10 {
            cut.send(now, 0, 1, Lane::Frames, 1);
            whole.send(now, 0, 1, Lane::Frames, 1);
        }
        cut.heal(0, 1);
        for now in 1..100 {
            let (a, b) = (cut.send(now * MILLI, 0, 1, Lane::Frames, 1), whole.send(now * MILLI, 0, 1, Lane::Frames, 1));
            assert_eq!(a.first.is_some(), b.first.is_some());
        }
    }

    /// A former bug: a minute's worth of messages waited on a link, and the healed member could not answer for a minute.
    #[test]
    fn a_link_that_was_reset_has_no_queue() {
        let mut network = network(Quality { bandwidth: 1_000, ..Quality::HEALTHY });
        assert!(network.send(0, 0, 1, Lane::Frames, 60_000).first.unwrap() > 60 * SECOND);
        network.reset(Quality::HEALTHY);
        assert!(network.send(1, 0, 1, Lane::Frames, 60_000).first.unwrap() < SECOND);
    }

    /// The `replication` oracle excuses a leader while its link is busy.
    #[test]
    fn only_a_link_with_limited_bandwidth_is_busy() {
        let mut network = network(Quality { delay_min: 5 * SECOND, ..Quality::HEALTHY });
        network.degrade(LinkSelector { from: Some(1), to: None }, Quality { bandwidth: 1_000, ..Quality::PERFECT });
        network.send(0, 0, 1, Lane::Frames, 60_000);
        network.send(0, 1, 0, Lane::Frames, 60_000);
        assert_eq!((network.busy_until(0, 1), network.busy_until(1, 0)), (0, 60 * SECOND));
    }

    #[test]
    fn bandwidth_delays_later_messages_of_the_same_lane() {
        let mut network = network(Quality { bandwidth: 1_000_000, delay_tail: 0, ..Quality::HEALTHY });
        network.send(0, 0, 1, Lane::Snapshot, 1_000_000);
        assert!(network.send(0, 0, 1, Lane::Snapshot, 1).first.unwrap() > 1_000 * MILLI);
        assert!(network.send(0, 0, 1, Lane::Frames, 1).first.unwrap() < MILLI);
    }
}
