//! The limits and retries for requests of clients and peers.

use bytes::Bytes;
use quorate_core::command::Command;
use quorate_core::entry::FEATURE_LEVEL;
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::Operation;
use quorate_core::replica::PeerMessage;
use quorate_core::replica::io::{Output, Request};
use quorate_core::request::MemberChange;
use quorate_core::rng::Rng;
use quorate_core::{Blob, Instant, LogIndex};

use super::events::SHORT_LOG;
use super::group::{APPLIES, FORWARDS, Group, REQUEST_TIMEOUT, SYNCS, TRANSFERS, id, put, record};
use super::{NANO, SECOND};
use crate::components::{Outcome, below};
use crate::plan::workload::caller::one_of;

const MIB: usize = 1 << 20;

/// Returns forwarded commands of `each` bytes and a remainder. They share their memory, and must never be applied.
fn filler(total: usize, each: usize, hops: u8) -> PeerMessage {
    let zeros = Bytes::from(vec![0; each]);
    let commands = (0..total).step_by(each).map(|at| Blob(zeros.slice(..each.min(total - at)))).collect();
    PeerMessage::Forward { commands, hops }
}

/// Returns the largest small put, or the smallest large one.
fn borderline_put(is_large: bool) -> Command {
    let overhead = codec::encoded_len(&Operation::from(put(16_000))) - 16_000;
    put((16 << 10) - overhead + usize::from(is_large))
}

fn busy_if(is_busy: bool) -> Option<Error> {
    is_busy.then_some(Error::TooManyRequests)
}

/// A member refuses writes at the limits on its applier's lag, and on the length and the size of its queue.
pub(super) fn queue(rng: &mut Rng) -> Outcome {
    for (limit, each) in [(5_000, 1), (64 * MIB, MIB / 8), (80 * MIB, MIB / 8)] {
        let (lag_max, queued, is_large) = (rng.below(4), limit - below(rng, 2), rng.chance(1, 2));
        let mut group = Group::elect(2, SECOND, rng, |_, it| it.apply_lag_max = lag_max);
        group.nodes[1].holds = APPLIES;
        for lag in 0..lag_max + 2 {
            same!("a put with {lag} unapplied entries", group.submit(1, put(1)), busy_if(lag > lag_max));
        }
        // A leader queues all commands during a transfer.
        group.nodes[0].loses = TRANSFERS;
        group.transfer(0, 1);
        group.receive(0, 1, filler(queued, each, 0));
        if rng.chance(1, 3) {
            group.receive(0, 1, filler(1, 1, 0));
            let expected = queued as u64 + u64::from(queued < 64 * MIB);
            same!("the queued bytes", group.nodes[0].replica.memory_for_clients().0, expected);
        } else {
            let is_full = queued == 5_000 || queued >= if is_large { 64 * MIB } else { 80 * MIB };
            same!("a put behind {queued} bytes", group.submit(0, borderline_put(is_large)), busy_if(is_full));
        }
    }
    Ok(())
}

/// Commands are relayed at most twice, in messages of 1 MiB. A leader appends a full batch without waiting.
pub(super) fn forward(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, SECOND, rng, |_, _| {});
    group.nodes[1].holds = FORWARDS;
    for (from, hops) in [(0, 0), (2, 0), (2, 1), (2, 2)] {
        let (total, each, count) = one_of(rng, &[(MIB, MIB / 8, 1), (MIB + 1, MIB / 8, 2), (MIB + 1, MIB + 1, 1)]);
        group.receive(1, from, filler(total, each, hops));
        let relayed = group.nodes[1].held.drain(..).filter_map(|output| match output {
            Output::Send { to, message: PeerMessage::Forward { hops, .. } } => Some((to, hops)),
            _ => None,
        });
        let count = if from != 0 && hops < 2 { count } else { 0 };
        same!("the relay of {total} bytes", relayed.collect::<Vec<_>>(), vec![(id(0), hops + 1); count]);
    }
    group.nodes.iter_mut().for_each(|node| node.holds = SYNCS);
    group.submit(0, put(1));
    for (limit, each) in [(1_024, 1), (8 * MIB, MIB / 8)] {
        let last = group.status(0).last;
        for total in [limit - 1, 1] {
            group.receive(0, 1, filler(total, each, 0));
            same!("a batch with the limit {limit} is appended", group.status(0).last > last, total == 1);
        }
    }
    Ok(())
}

/// After a large forwarded put has timed out, others are refused until it arrives, the leader changes, a snapshot skips
/// it, or it counts as lost.
pub(super) fn stuck(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, 5 * SECOND, rng, |_, it| it.raft.catchup_bytes = SHORT_LOG);
    let (is_large, ending) = (rng.chance(3, 4), rng.below(4));
    group.nodes[1].holds = FORWARDS;
    group.submit(1, put(if is_large { 17_000 } else { 16_000 }));
    group.run(if ending == 3 { 5 * REQUEST_TIMEOUT - NANO } else { REQUEST_TIMEOUT });
    same!("a large put after a timeout", group.submit(1, borderline_put(true)), busy_if(is_large));
    same!("a small put after a timeout", group.submit(1, borderline_put(false)), None);
    group.nodes[1].held.truncate(1);
    match ending {
        0 => group.release(1),
        1 => group.transfer(0, 2),
        2 => group.send_snapshot(1)?,
        _ => group.run(NANO),
    }
    same!("a large put after ending {ending}", group.submit(1, borderline_put(true)), None);
    Ok(())
}

/// A member asks for a level with a backoff that a new request or stream resets, and gives up after half the timeout.
pub(super) fn park(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, SECOND, rng, |member, it| it.raft.feature_level_max.0 -= u32::from(member == 2));
    let (raise, start) = (|| Command::RaiseFeatureLevel(FEATURE_LEVEL), group.now);
    same!("a level that the member lacks", group.submit(2, raise()), Some(Error::FeatureLevelTooLow));
    group.submit(1, raise());
    group.run(2 * SECOND);
    let (asks, refusals) = if rng.chance(1, 2) {
        group.submit(1, raise());
        ([0, 200, 600, 1_400, 2_200, 2_400, 2_800, 3_600, 5_200].as_slice(), [3_500, 5_500].as_slice())
    } else {
        group.nodes[1].replica.stream_opened(id(0));
        ([0, 200, 600, 1_400, 2_000, 2_200, 2_600, 3_400].as_slice(), [3_500].as_slice())
    };
    group.run(REQUEST_TIMEOUT);
    let millis = |filter| group.times(1, start, filter).iter().map(|it| it.as_millis()).collect::<Vec<_>>();
    same!("the requests to the leader", millis(|it| matches!(it, Output::SendExtension { .. })), asks);
    let refused = millis(|it| matches!(it, Output::Respond { result: Err(Error::FeatureLevelTooLow), .. }));
    same!("the refusals", refused, refusals);
    Ok(())
}

/// A strict change needs a reachable majority of the new voters. Nobody else counts in a member's first five seconds.
pub(super) fn strict_change(rng: &mut Rng) -> Outcome {
    let (size, has_settled, strict) = (1 + below(rng, 5), rng.chance(3, 4), rng.chance(5, 6));
    let (reachable, target) = (size - below(rng, size.div_ceil(2)), below(rng, size));
    let mut group = Group::elect(size, SECOND / 2, rng, |it, config| config.publish = Some(record(it)));
    group.nodes[reachable..].iter_mut().for_each(|node| node.is_isolated = true);
    group.run((Instant(0) + 5 * SECOND).since(group.now) - u32::from(!has_settled) * NANO);
    let (change, is_safe) = if size == 1 || rng.chance(1, 2) {
        let is_safe = size == 1 || (has_settled && 2 * reachable > size + 1);
        (MemberChange::Add { member: record(size), learners_max: 1, strict }, is_safe)
    } else {
        let is_safe = target >= reachable || (has_settled && 2 * (reachable - 1) > size - 1);
        (MemberChange::Remove { id: id(target), strict }, is_safe)
    };
    let request = group.request(below(rng, reachable), Request::Command(Command::Members(change.clone()).into()));
    // A sole member checks the change only in its next step.
    group.run(SECOND / 10);
    let error = group.answer(request).and_then(Result::err);
    same!("{change:?} with {reachable} of {size} voters", error, (strict && !is_safe).then_some(Error::Unhealthy));
    Ok(())
}

/// A member remembers the latest 64 requests for hashes of unapplied entries. It repeats a hash only on demand.
pub(super) fn hashes(rng: &mut Rng) -> Outcome {
    let mut group = Group::elect(3, SECOND, rng, |_, _| {});
    let first = group.status(0).commit.0 + 1;
    let end = first + 63 + rng.below(4);
    let exchange = |group: &mut Group, puts, wants_reply| {
        let incarnation = group.nodes[2].replica.raft().identity().incarnation;
        let hashes = (first..end).map(|index| (LogIndex(index), 0)).collect();
        group.receive(1, 2, PeerMessage::Hashes { incarnation, hashes, wants_reply });
        (0..puts).for_each(|_| _ = group.submit(0, put(1)));
        let sent = group.nodes[1].held.drain(..).flat_map(|output| match output {
            Output::Send { to, message: PeerMessage::Hashes { hashes, .. } } if to == id(2) => hashes,
            _ => Vec::new(),
        });
        sent.map(|(index, _)| index.0).collect::<Vec<_>>()
    };
    group.nodes[1].holds = |it| matches!(it, Output::Send { message: PeerMessage::Hashes { .. }, .. });
    group.nodes[0].loses = group.nodes[1].holds;
    let kept = first.max(end - 64);
    same!("the remembered requests", exchange(&mut group, end - first, false), Vec::from_iter(kept..end));
    same!("the forgotten requests", exchange(&mut group, 0, false), Vec::from_iter(first..kept));
    same!("the number of repeated hashes", exchange(&mut group, 0, false).len(), 0);
    same!("the demanded hashes", exchange(&mut group, 0, true), Vec::from_iter(first..end));
    Ok(())
}
