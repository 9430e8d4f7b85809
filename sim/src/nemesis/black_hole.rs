//! Links that drop large packets, as after a wrong change of an MTU.

use quorate_core::raft::succession::Streams;
use quorate_member::peer::stall::{DEAD_TICKS, Stall, TICKS_PER_DIAL_TIMEOUT};

use crate::devices::network::BlackHole;
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::event::{Event, queue};

/// The two connections from one member to another, across a black hole.
pub(crate) struct Transport {
    pub(crate) from: usize,
    pub(crate) to: usize,
    next_tick: Nanos,
    stuck_ticks: [u32; 2],
    stall: Stall,
}

impl Transport {
    /// Makes the link drop the frames above `bytes_max`.
    pub(crate) fn across_hole(env: &mut Env, (from, to): (usize, usize), bytes_max: usize, next_tick: Nanos) -> Self {
        *env.network.black_hole(from, to) = Some(BlackHole { bytes_max, is_stuck: [false; 2] });
        Self { from, to, next_tick, stuck_ticks: [0; 2], stall: Stall::default() }
    }

    /// Repairs the link.
    pub(super) fn end(self, env: &mut Env, now: Nanos) {
        *env.network.black_hole(self.from, self.to) = None;
        self.report(env, now, Streams::OPEN);
    }

    fn report(&self, env: &mut Env, now: Nanos, streams: Streams) {
        let sender = &env.machines[self.from];
        // A stall must end even if the sender is down, because nothing else would report that.
        if let Some(peer) = sender.id.filter(|_| sender.is_running() || !env.network.has_black_hole(self.from, self.to))
        {
            let event = Event::Streams { member: self.to, epoch: env.machines[self.to].epoch, peer, streams };
            env.events.push(now, queue::NEMESIS, event);
        }
    }

    /// Runs a tick if one is due. Like the server, it reports a stall, and replaces a connection that stays silent.
    pub(crate) fn advance(&mut self, env: &mut Env, now: Nanos) {
        let Some(hole) = env.network.black_hole(self.from, self.to).as_mut().filter(|_| now >= self.next_tick) else {
            return;
        };
        self.next_tick += (env.setup.knobs.election + SECOND) / u64::from(TICKS_PER_DIAL_TIMEOUT);
        let mut has_arrived = [true; 2];
        for (lane, ticks) in self.stuck_ticks.iter_mut().enumerate() {
            *ticks = if hole.is_stuck[lane] { (*ticks + 1) % DEAD_TICKS } else { 0 };
            (hole.is_stuck[lane], has_arrived[lane]) = (*ticks > 0, *ticks == 0);
        }
        let streams = Streams { is_stalled: self.stall.tick(has_arrived), ..Streams::OPEN };
        self.report(env, now, streams);
    }
}
