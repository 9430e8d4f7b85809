//! The scenario in which the leader's links drop large packets, as after a wrong change of its MTU.

use quorate_core::raft::succession::Streams;
use quorate_jepsen::history::Op;
use quorate_member::peer::stall::{DEAD_TICKS, Stall, TICKS_PER_DIAL_TIMEOUT};

use super::bench::{Bench, request};
use crate::devices::network::BlackHole;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::Env;
use crate::oracles::Verdict;
use crate::plan::workload::caller::one_of;

/// The two connections from one member to another, across a black hole.
pub(super) struct Transport {
    from: usize,
    to: usize,
    next_tick: Nanos,
    stuck_ticks: [u32; 2],
    stall: Stall,
}

impl Transport {
    /// Runs a tick if one is due. Like the server, it reports a stall, and replaces a connection that stays silent.
    pub(super) fn advance(&mut self, env: &mut Env, now: Nanos) {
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
        let peer = env.machines[self.from].id.expect("the machine has a member");
        env.with_process(now, self.to, |process| process.streams_changed(peer, streams));
    }
}

/// The other members must accept large writes again, whether entries or forwarded proposals get stuck first.
pub(super) fn around_leader(bench: &mut Bench) -> Verdict {
    let leader = bench.leader()?;
    bench.healthy.retain(|member| *member != leader);
    let (outgoing, incoming) = one_of(&mut bench.rng, &[(true, true), (true, false), (false, true)]);
    for other in bench.healthy.clone() {
        for (from, to) in outgoing.then_some((leader, other)).into_iter().chain(incoming.then_some((other, leader))) {
            *bench.world.env.network.black_hole(from, to) = Some(BlackHole { bytes_max: 1_400, is_stuck: [false; 2] });
            let next_tick = bench.now + bench.rng.below(100 * MILLI);
            bench.transports.push(Transport { from, to, next_tick, stuck_ticks: [0; 2], stall: Stall::default() });
            bench.note(format!("the link from {from} to {to} drops large packets"));
        }
    }
    let bytes = one_of(&mut bench.rng, &[8_000, 100_000]);
    if bench.rng.chance(1, 2) {
        let put = bench.put("large", bytes);
        bench.call(leader, request(Op::Put(put)))?;
    }
    // A leader keeps its role as long as it has a quorum, so each member needs a client.
    bench.retry("a large write through each healthy member", 30 * SECOND, |it| {
        let puts =
            it.healthy.clone().into_iter().map(|at| (at, request(Op::Put(it.put(&format!("large/{at}"), bytes)))));
        let puts = puts.collect();
        Ok(it.call_all(puts)?.iter().all(Option::is_some).then_some(()))
    })?;
    // The transports must report the end of their stalls, because they do not run during the final checks.
    for Transport { from, to, .. } in &bench.transports {
        *bench.world.env.network.black_hole(*from, *to) =
            Some(BlackHole { bytes_max: usize::MAX, is_stuck: [false; 2] });
    }
    bench.sleep(SECOND)
}
