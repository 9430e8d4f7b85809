//! The faults of a storm. Each one ends by itself.

use std::time::Duration;

use quorate_core::raft::succession::Streams;
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::Input;
use quorate_core::replica::space::{IndexUsage, Measurement, Room};
use quorate_core::rng::Rng;
use quorate_core::{Instant, NodeId};

use super::site::{Event, Site};
use super::up_to;
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{MILLI, SECOND};
use crate::components::in_memory::replica::Cluster;
use crate::components::replica::steps::any_member;
use crate::plan::draw::one_of;

/// The longest faults outlast the timeout of a request.
pub(super) const SPAN_MAX: Duration = Duration::from_secs(12);

const MIB: u64 = 1 << 20;
const MARGIN_BYTES: u64 = 128 * MIB;
const INDEX_LIMIT_BYTES: u64 = 64 * MIB;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Some links of the member lose, delay or repeat messages.
    Link,
    HungDisk,
    HungApplier,
    /// The member is told that its streams to a peer are stalled or dead.
    Streams,
    ShortDisk,
    LargeIndex,
    Crash,
    /// The member hands over, and then restarts.
    Stop,
    /// The victim's state is damaged, diverged or lost, or its disk is wiped.
    Defect,
}

impl Fault {
    pub(super) const ALL: [Self; 9] = [
        Self::Link,
        Self::HungDisk,
        Self::HungApplier,
        Self::Streams,
        Self::ShortDisk,
        Self::LargeIndex,
        Self::Crash,
        Self::Stop,
        Self::Defect,
    ];
}

#[derive(Clone, Copy)]
enum Fate {
    Lost,
    /// The message arrives when the fault ends.
    Held,
    /// A copy arrives when the fault ends.
    Repeated,
    Reordered,
}

#[derive(Clone, Copy)]
pub(super) struct LinkFault {
    until: Instant,
    fate: Fate,
    /// Limits the fault to the bulk stream, or to the other one.
    is_bulk: Option<bool>,
}

impl LinkFault {
    /// Returns the additional delay of each copy of `message` that arrives.
    pub(super) fn delays(&self, now: Instant, message: &PeerMessage, rng: &mut Rng) -> Vec<Duration> {
        if now >= self.until || self.is_bulk.is_some_and(|is_bulk| is_bulk != message.is_bulk()) {
            return vec![Duration::ZERO];
        }
        match self.fate {
            Fate::Lost => Vec::new(),
            Fate::Held => vec![self.until.since(now)],
            Fate::Repeated => vec![Duration::ZERO, self.until.since(now)],
            Fate::Reordered => vec![up_to(rng, SECOND)],
        }
    }
}

impl Site {
    pub(super) fn inject(&mut self, fault: Fault, at: NodeId) -> Outcome {
        self.cluster[at].replica.check_deep();
        let longest = one_of(&mut self.rng, &[300 * MILLI, 2 * SECOND, 4 * SECOND, SPAN_MAX]);
        let span = up_to(&mut self.rng, longest);
        let until = self.cluster.now + span;
        match fault {
            Fault::Link => self.impair_links(at, until),
            Fault::HungDisk => self.machinery.get_mut(&at).expect("the member runs").disk_due = until,
            Fault::HungApplier => self.machinery.get_mut(&at).expect("the member runs").applier_due = until,
            Fault::Streams => {
                let peer = self.peer_of(at);
                let streams = one_of(&mut self.rng, &[Streams::DEAD, Streams { is_stalled: true, ..Streams::OPEN }]);
                self.plan_input(Duration::ZERO, at, Input::Streams { peer, streams });
                self.plan(span, Event::Reconnect(at, peer));
            }
            Fault::ShortDisk => self.fill_disk(at, span),
            Fault::LargeIndex => {
                let excess = one_of(&mut self.rng, &[1, 2 * MIB + 1, 8 * MIB]);
                for (delay, bytes) in [(Duration::ZERO, INDEX_LIMIT_BYTES + excess), (span, INDEX_LIMIT_BYTES / 2)] {
                    let usage = IndexUsage { bytes, limit_bytes: INDEX_LIMIT_BYTES, ..IndexUsage::default() };
                    self.plan_input(delay, at, Input::IndexMeasured(usage));
                }
            }
            Fault::Crash => self.plan(Duration::ZERO, Event::Restart(at)),
            Fault::Stop => {
                self.plan_input(Duration::ZERO, at, Input::StepDown);
                self.plan(span / 4, Event::Restart(at));
            }
            Fault::Defect => return self.damage_victim(),
        }
        Ok(())
    }

    /// Draws another member than `at`. It is the leader more often than any other.
    fn peer_of(&mut self, at: NodeId) -> NodeId {
        let other = NodeId(1 + (at.0 + self.rng.below(self.voters - 1)) % self.voters);
        self.cluster.find_leader().filter(|leader| *leader != at && self.rng.chance(1, 2)).unwrap_or(other)
    }

    fn impair_links(&mut self, at: NodeId, until: Instant) {
        let fault = LinkFault {
            until,
            fate: one_of(&mut self.rng, &[Fate::Lost, Fate::Lost, Fate::Held, Fate::Repeated, Fate::Reordered]),
            is_bulk: one_of(&mut self.rng, &[None, None, Some(true), Some(false)]),
        };
        let peers = match self.rng.chance(1, 2) {
            true => vec![self.peer_of(at)],
            false => self.machinery.keys().copied().collect(),
        };
        let (is_outbound, is_inbound) = one_of(&mut self.rng, &[(true, true), (true, false), (false, true)]);
        for peer in peers {
            self.links.extend(is_outbound.then_some(((at, peer), fault)));
            self.links.extend(is_inbound.then_some(((peer, at), fault)));
        }
    }

    /// Leaves little room on the member's disk for `span`, and gives a store of another size to some member.
    fn fill_disk(&mut self, at: NodeId, span: Duration) {
        let (room, free_bytes) = one_of(&mut self.rng, &[(Room::Short, 100 * MIB), (Room::Full, 50 * MIB)]);
        let other = any_member(&mut self.rng, self.voters);
        let ample = (Room::Enough, 10_000 * MIB);
        for (delay, member, (room, free_bytes)) in
            [(Duration::ZERO, other, ample), (Duration::ZERO, at, (room, free_bytes)), (span, at, ample)]
        {
            let store_bytes = one_of(&mut self.rng, &[10, 150, 400]) * MIB;
            let measurement = Measurement {
                room,
                free_bytes,
                needed_bytes: MARGIN_BYTES,
                store_bytes,
                replaceable_bytes: (member == self.victim).then_some(store_bytes),
                ..Measurement::default()
            };
            self.plan_input(delay, member, Input::DiskMeasured(measurement));
        }
    }

    fn damage_victim(&mut self) -> Outcome {
        let victim = self.victim;
        match self.rng.below(4) {
            0 => self.step(victim, Input::Damaged)?,
            1 => self.cluster[victim].hash_error = 1,
            2 if self.cluster[victim].store.view().keys() > 0 => self.restart(victim, Cluster::lose_state)?,
            _ => self.rebuild(),
        }
        Ok(())
    }
}
