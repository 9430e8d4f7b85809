//! The transport's reports about closed streams, from which followers conclude that their leader has died.
//!
//! The simulated network has no connections, so the reports are drawn when a fault begins. They are true after a process
//! has exited, and false after a partition, a cut or a pause.

use quorate_core::raft::succession::Streams;

use super::Env;
use super::event::{Event, queue};
use crate::devices::network::Lane;
use crate::devices::time::{MILLI, Nanos, long_tail};
use crate::plan::swarm::{Stream, stream};

impl Env {
    /// In three of four calls, tells the members that `is_told` selects that their streams with machine `peer` have closed,
    /// and that dialling it fails. The streams reopen within `span`.
    pub(crate) fn close_streams(&mut self, now: Nanos, peer: usize, span: Nanos, is_told: impl Fn(usize) -> bool) {
        let rng = &mut stream(self.setup.seed, Stream::Extremes, 59).split(now);
        let Some(id) = self.machines[peer].id.filter(|_| rng.chance(3, 4)) else { return };
        // Some streams reopen in the middle of the election.
        let span = if rng.chance(1, 4) { span.min(rng.below(self.setup.knobs.heartbeat)) } else { span };
        for member in (0..self.machines.len()).filter(|member| *member != peer && is_told(*member)) {
            // A stream closes after its last frame has arrived.
            let mut at = self.network.last_in_order(peer, member, Lane::Frames).max(now);
            let (epoch, has_dialled) = (self.machines[member].epoch, rng.chance(1, 2));
            let half =
                Streams { has_dialled, has_accepted: !has_dialled, has_failed: rng.chance(1, 2), ..Streams::DEAD };
            for (pause, streams) in [(0, Streams::OPEN), (0, half), (0, Streams::DEAD), (span, Streams::OPEN)] {
                at = at.saturating_add(pause).saturating_add(1 + long_tail(rng, MILLI));
                self.events.push(at, queue::NEMESIS, Event::Streams { member, epoch, peer: id, streams });
            }
        }
    }
}
