//! The scenarios in which data crosses links with little bandwidth and a queue. Each transfer has a limit on its time,
//! and on the bytes sent per byte of data.

use quorate_core::request::{KeyRange, RangeRequest};
use quorate_jepsen::history::Op;

use super::bench::{Bench, request};
use crate::devices::name::Name;
use crate::devices::network::{LinkSelector, Network, Quality};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::oracles::{Oracle, Verdict};
use crate::plan::draw::one_of;

/// 256 kbit/s, 1 Mbit/s and 4 Mbit/s, in bytes per second.
const BANDWIDTHS: [u64; 3] = [32_000, 125_000, 500_000];
/// The bytes that a link may carry per 100 bytes of data.
const SENT_PERCENT_MAX: u64 = 125;
/// The bytes per second that heartbeats and background writes may add.
const BACKGROUND_RATE: u64 = 1_500;
/// The time that a transfer may take in addition to twice the time of its bytes.
const EXTRA_TIME: Nanos = 15 * SECOND;

/// Limits the bandwidth of a link, and may add a delay. Like a TCP connection, the link queues messages without loss.
pub(super) fn throttle(bench: &mut Bench, from: usize, to: usize, bandwidth: u64) {
    let delay_min = one_of(&mut bench.rng, &[0, 20 * MILLI, 100 * MILLI]);
    let links = LinkSelector { from: Some(from), to: Some(to) };
    bench.world.env.network.degrade(links, Quality { bandwidth, delay_min, ..Quality::PERFECT });
    bench.note(format!(
        "the link from {from} to {to} has {bandwidth} bytes/s and {} ms of delay",
        delay_min / MILLI,
        from = Name(from),
        to = Name(to)
    ));
}

/// A follower that was cut off catches up over a slow link. The seed's log retention decides whether it needs a
/// snapshot.
pub(super) fn catch_up(bench: &mut Bench) -> Verdict {
    let (leader, term) = (bench.leader()?, bench.term());
    let follower = bench.healthy.remove((leader + 1) % bench.healthy.len());
    bench.world.env.for_each_crossing_link(1 << follower, Network::cut);
    let (values, value_bytes) = one_of(&mut bench.rng, &[(60, 30_000), (12, 200_000), (2, 1_400_000)]);
    for number in 0..values {
        bench.perform("a write", |it| Op::Put(it.put(&format!("large/{number}"), value_bytes)))?;
    }
    bench.write_pause = Some(500 * MILLI);
    bench.sleep(10 * SECOND)?;
    let bandwidth = one_of(&mut bench.rng, &BANDWIDTHS);
    throttle(bench, leader, follower, bandwidth);
    bench.world.env.for_each_crossing_link(1 << follower, Network::heal);
    let commit = bench.process(leader).published().applied;
    let has_caught_up = |it: &Bench| it.process(follower).published().applied >= commit;
    let needs_snapshot =
        |it: &Bench| it.process(follower).status().last < it.process(leader).replica().raft().log_start();
    // The leader may compact its log while it sends the entries. The snapshot must then carry all the data again.
    if !needs_snapshot(bench) {
        let entries = Transfer::begin(bench, values * value_bytes, bandwidth);
        entries.finish(bench, 1, |it| has_caught_up(it) || needs_snapshot(it))?;
    }
    Transfer::begin(bench, values * value_bytes, bandwidth).finish(bench, 1, has_caught_up)?;

    // The follower must also serve reads if a round trip is longer than their retry interval.
    let links = LinkSelector { from: Some(follower), to: None };
    bench.world.env.network.degrade(links, Quality { delay_min: 600 * MILLI, ..Quality::PERFECT });
    bench.healthy = vec![follower];
    bench.perform("a distant read", |_| Op::Range(RangeRequest::new(KeyRange::Key("none".into()))))?;
    bench.check_elections(term, 0)
}

/// All links are slow, and clients write values that can take several election timeouts to cross one.
pub(super) fn large_writes(bench: &mut Bench) -> Verdict {
    let (bandwidth, term) = (one_of(&mut bench.rng, &BANDWIDTHS), bench.term());
    links(bench).for_each(|(from, to)| throttle(bench, from, to, bandwidth));
    bench.write_pause = one_of(&mut bench.rng, &[None, Some(SECOND)]);
    for member in bench.healthy.clone() {
        let value_bytes = one_of(&mut bench.rng, &[100_000, 400_000, 1_400_000]);
        let put = bench.put(&format!("large/{member}"), value_bytes);
        let range = RangeRequest { count_only: true, ..RangeRequest::new(KeyRange::Key(put.key.clone())) };
        let transfer = Transfer::begin(bench, value_bytes, bandwidth);
        // The call may time out, but nothing loses its proposal.
        bench.call(member, request(Op::Put(put)))?;
        transfer.finish(bench, 2, |it| {
            let mut states = it.healthy.iter().map(|member| it.process(*member).published());
            states.all(|state| state.view.range(&state.rows, &range).is_ok_and(|found| found.count == 1))
        })?;
    }
    bench.check_elections(term, 0)
}

fn links(bench: &Bench) -> impl Iterator<Item = (usize, usize)> + use<> {
    let members = bench.world.env.setup.members;
    (0..members).flat_map(move |from| (0..members).map(move |to| (from, to))).filter(|(from, to)| from != to)
}

/// The measurement of one transfer.
struct Transfer {
    began: Nanos,
    /// The bytes that each link had carried at the beginning.
    carried: Vec<u64>,
    data_bytes: u64,
    bandwidth: u64,
}

impl Transfer {
    fn begin(bench: &Bench, data_bytes: usize, bandwidth: u64) -> Self {
        let carried = links(bench).map(|(from, to)| bench.world.env.network.accepted_bytes(from, to)).collect();
        Self { began: bench.now, carried, data_bytes: data_bytes as u64, bandwidth }
    }

    /// Waits until the data has crossed `hops` links in a row, and checks the bytes on every link meanwhile.
    fn finish(self, bench: &mut Bench, hops: u64, has_arrived: impl Fn(&Bench) -> bool) -> Verdict {
        let Self { began, carried, data_bytes, bandwidth } = self;
        let time_max = EXTRA_TIME + 2 * hops * data_bytes * SECOND / bandwidth;
        bench.retry(&format!("a transfer of {data_bytes} bytes"), time_max, |it| {
            let bytes_max = data_bytes * SENT_PERCENT_MAX / 100 + BACKGROUND_RATE * (it.now - began) / SECOND;
            for ((from, to), before) in links(it).zip(&carried) {
                let sent = it.world.env.network.accepted_bytes(from, to) - before;
                if sent > bytes_max {
                    let text = format!(
                        "{from} has sent {sent} bytes to {to}, for {data_bytes} bytes of data",
                        from = Name(from),
                        to = Name(to)
                    );
                    return Err(Oracle::Replication.suspicion(text));
                }
            }
            Ok(has_arrived(it).then_some(()))
        })
    }
}
