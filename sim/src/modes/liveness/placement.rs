//! The scenarios in which the leadership must move to a better place, or must stay where it is.

use quorate_core::request::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyRange, RangeRequest, RequestOp, TxnRequest,
};
use quorate_jepsen::history::{Op, Response};

use super::bench::{Bench, request};
use super::flood::{LOAD, VALUE_BYTES};
use super::{experiments, failing_calls, flood, slow_links};
use crate::devices::name::{Name, names};
use crate::devices::network::Network;
use crate::devices::time::{Nanos, SECOND};
use crate::nemesis::stragglers;
use crate::oracles::{Oracle, Verdict};
use crate::plan::draw::one_of;

pub(super) const ALL: [fn(&mut Bench) -> Verdict; 5] =
    [slow_leader, overloaded, favourite, experiments::unequal_links, failing_calls::run];

/// With the mildest overload, the backlog needs about 17 s until a new put would reach the request timeout.
pub(super) const HANDOVER_TIME_MAX: Nanos = 30 * SECOND;

/// Starts the load, and leaves each of `members` an uplink with which it could lead only a part of that load. Returns the
/// bytes per second that it could commit.
pub(super) fn choke(bench: &mut Bench, members: &[usize]) -> u64 {
    let rate = LOAD * one_of(&mut bench.rng, &[40, 55, 70]) / 100;
    let uplink = rate * (bench.world.env.setup.members as u64 - 1);
    members.iter().for_each(|member| bench.world.env.network.limit_uplink(*member, Some(uplink)));
    bench.note(format!("{} can send {uplink} bytes/s, and clients write {LOAD}", names(members.iter().copied())));
    bench.flood.value_bytes = Some(VALUE_BYTES);
    rate
}

/// Requires that no put of the flood fails during `action`.
fn without_failures(bench: &mut Bench, when: &str, action: impl FnOnce(&mut Bench) -> Verdict) -> Verdict {
    let before = bench.flood.failures;
    action(bench)?;
    bench.sleep(flood::TIMEOUT)?;
    match bench.flood.failures - before {
        0 => Ok(()),
        count => Err(Oracle::Liveness.suspicion(format!("{count} puts have failed {when}"))),
    }
}

pub(super) fn await_leader(
    bench: &mut Bench,
    what: &str,
    time_max: Nanos,
    is_right: impl Fn(usize) -> bool,
) -> Verdict {
    bench.retry(what, time_max, |it| Ok(it.world.env.leader().filter(|leader| is_right(*leader)).map(drop)))
}

/// A leader with a slow uplink hands over, and so does a later one. A follower with slow links causes no handover.
fn slow_leader(bench: &mut Bench) -> Verdict {
    let term = bench.term();
    for _ in 0..2 {
        let slow = bench.leader()?;
        choke(bench, &[slow]);
        await_leader(bench, "the handover of a slow leader", HANDOVER_TIME_MAX, |leader| leader != slow)?;
        bench.sleep(2 * flood::TIMEOUT)?;
        without_failures(bench, "after the handover", |it| it.sleep(35 * SECOND))?;
        bench.world.env.network.limit_uplink(slow, None);
    }
    let leader = bench.leader()?;
    let follower = bench.healthy.remove((leader + 1) % bench.healthy.len());
    bench.sleep(SECOND)?;
    slow_links::throttle(bench, leader, follower, LOAD / 2);
    without_failures(bench, "beside a slow follower", |it| it.sleep(15 * SECOND))?;
    bench.check_elections(term, 2)
}

/// Deletes each key once, for a client that gives up after a second. This takes a second per key. Half of the deletes are
/// conditional, like those of the Lock service.
fn unlock(bench: &mut Bench, keys: &[String]) -> Verdict {
    for key in keys {
        let range = KeyRange::Key(key.as_bytes().to_vec().into());
        let delete = DeleteRangeRequest { range: range.clone(), prev_kv: false };
        let op = if bench.rng.chance(1, 2) {
            Op::DeleteRange(delete)
        } else {
            let exists = Compare { range, result: CompareResult::Greater, target: CompareTarget::Version(0) };
            Op::Txn(TxnRequest {
                compare: vec![exists],
                success: vec![RequestOp::DeleteRange(delete)],
                failure: vec![],
            })
        };
        let (member, end) = (bench.served_member(), bench.now + SECOND);
        bench.call_within(vec![(member, request(op))], SECOND)?;
        bench.sleep(end.saturating_sub(bench.now))?;
    }
    Ok(())
}

fn check_unlocked(bench: &mut Bench, keys: &[String]) -> Verdict {
    for key in keys {
        let read = RangeRequest::new(KeyRange::Key(key.as_bytes().to_vec().into()));
        if !matches!(bench.perform("a read", |_| Op::Range(read.clone()))?, Response::Range(it) if it.count == 0) {
            return Err(Oracle::Liveness.suspicion(format!("a leader with slow links has dropped the delete of {key}")));
        }
    }
    Ok(())
}

/// If all uplinks are slow, the second leader stays, unless it seems slower by chance and hands back. The leader uses its whole link, and an operator can still replace it. As in
/// etcd, the deletes that it has received take effect, even if their clients have given up.
fn overloaded(bench: &mut Bench) -> Verdict {
    const MEASURED_SECONDS: u64 = 30;
    /// The first deletes reach the request timeout before the transfer, and the last ones do not.
    const LOCKS: u64 = 15;
    let term = bench.term();
    let locks: Vec<String> = (0..LOCKS).map(|number| format!("lock/{number}")).collect();
    for key in &locks {
        bench.perform("a write", |it| Op::Put(it.put(key, 0)))?;
    }
    let rate = choke(bench, &bench.healthy.clone());
    bench.sleep(HANDOVER_TIME_MAX + 20 * SECOND)?;
    let leader = bench.leader()?;
    let before = bench.process(leader).published().view.revision();
    bench.sleep(MEASURED_SECONDS * SECOND)?;
    bench.check_elections(term, 2)?;
    let puts = bench.process(leader).published().view.revision().0.abs_diff(before.0);
    let achieved = puts * VALUE_BYTES as u64 / MEASURED_SECONDS;
    // Packet headers and heartbeats take the rest.
    if achieved < rate * 3 / 4 {
        return Err(Oracle::Liveness.suspicion(format!("the leader commits {achieved} of {rate} bytes/s")));
    }
    unlock(bench, &locks)?;
    // The last delete may still wait for its member's uplink.
    bench.sleep(2 * SECOND)?;
    let target = (leader + 1) % bench.healthy.len();
    let id = bench.process(target).replica().raft().identity().member;
    bench.world.env.with_process(bench.now, leader, |process| process.transfer(id));
    await_leader(bench, "move-leader on a slow link", 5 * SECOND, |leader| leader == target)?;
    bench.healthy.iter().for_each(|member| bench.world.env.network.limit_uplink(*member, None));
    // A frame that was sent before the repair keeps its delay.
    bench.wait("the delivery of delayed frames", |it| it.world.env.is_undisturbed(it.now))?;
    bench.sleep(2 * flood::TIMEOUT)?;
    without_failures(bench, "after the repair", |it| it.sleep(5 * SECOND))?;
    check_unlocked(bench, &locks)
}

/// The member with a priority leads, except from a fault until a minute after its end. Its handovers fail no put.
fn favourite(bench: &mut Bench) -> Verdict {
    let favourite = (bench.leader()? + 1) % bench.healthy.len();
    bench.world.env.with_process(bench.now, favourite, |process| process.set_leader_priority(1));
    bench.note(format!("{favourite} has a priority", favourite = Name(favourite)));
    bench.flood.value_bytes = Some(0);
    let take_over = |it: &mut Bench| await_leader(it, "the favourite's return", 55 * SECOND, |at| at == favourite);
    without_failures(bench, "around the first handover", take_over)?;

    bench.healthy.remove(favourite);
    let is_cut_off = bench.rng.chance(1, 3);
    if is_cut_off {
        bench.world.env.for_each_crossing_link(1 << favourite, Network::cut);
        bench.note(format!("{favourite} is cut off", favourite = Name(favourite)));
    } else if bench.rng.chance(1, 2) {
        choke(bench, &[favourite]);
    } else {
        let fault = stragglers::slow_down(&mut bench.world.env, &mut bench.rng, &[favourite], &[3 * SECOND]);
        bench.note(fault);
    }
    await_leader(bench, "the replacement of a sick favourite", HANDOVER_TIME_MAX, |leader| leader != favourite)?;
    bench.flood.value_bytes = Some(0);
    bench.sleep(10 * SECOND)?;
    if is_cut_off {
        bench.world.env.for_each_crossing_link(1 << favourite, Network::heal);
    }
    bench.world.env.network.limit_uplink(favourite, None);
    let machine = &mut bench.world.env.machines[favourite];
    machine.sync_delay = 0;
    machine.apply_delay = 0;
    bench.world.env.disturbances.heal(bench.now);
    let term = bench.term();
    without_failures(bench, "around the second handover", take_over)?;
    bench.check_elections(term, 1)
}
