//! The scenarios in which disks, appliers and links stay faulty.

use super::bench::Bench;
use super::{services, slow_links};
use crate::devices::name::{Name, names};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::member::Process;
use crate::nemesis::stragglers::{self, HUNG};
use crate::oracles::{Oracle, Verdict};
use crate::plan::draw::one_of;

/// The time for which a settled cluster must keep its leader.
const CALM: Nanos = 30 * SECOND;
/// The number of elections that each faulty member may cause, including those without a winner.
const ELECTIONS_PER_MEMBER: u64 = 4;

/// A connected, healthy majority must provide every service, whatever is wrong with the other members.
pub(super) fn faulty_minority(bench: &mut Bench) -> Verdict {
    bench.write_pause = one_of(&mut bench.rng, &[None, Some(100 * MILLI), Some(SECOND)]);
    let (leader, members, term) = (bench.leader()?, bench.healthy.len(), bench.term());
    let mut faulty = Vec::new();
    while 2 * (faulty.len() + 1) < members {
        let takes_leader = faulty.is_empty() && bench.rng.chance(4, 5);
        faulty.push(if takes_leader { leader } else { one_of(&mut bench.rng, &bench.healthy) });
        bench.healthy.retain(|member| !faulty.contains(member));
    }
    bench.note(format!(
        "{leader} leads, and {} stay healthy",
        names(bench.healthy.iter().copied()),
        leader = Name(leader)
    ));
    for &member in &faulty {
        let (has_slow_device, has_bad_links) = one_of(&mut bench.rng, &[(true, false), (true, true), (false, true)]);
        if has_slow_device {
            slow_down(bench, &[member], &[500 * MILLI, 2 * SECOND, 6 * SECOND, HUNG, HUNG]);
        }
        for other in (0..members).filter(|other| has_bad_links && *other != member) {
            impair_link(bench, member, other);
            impair_link(bench, other, member);
        }
        // The next fault may hit the target of a handover.
        let pause = bench.rng.below(7 * SECOND);
        bench.sleep(pause)?;
    }
    let mut checks = services::ALL.to_vec();
    while !checks.is_empty() {
        let next = usize::try_from(bench.rng.below(checks.len() as u64)).expect("there are few checks");
        checks.swap_remove(next)(bench)?;
    }
    bench.sleep(CALM)?;
    bench.check_elections(term, ELECTIONS_PER_MEMBER * faulty.len() as u64)?;
    check_successor(bench)
}

/// Makes the leader step down, as it does before it stops. No member that hangs may become the leader.
fn check_successor(bench: &mut Bench) -> Verdict {
    let leader = bench.leader()?;
    bench.world.env.with_process(bench.now, leader, Process::step_down);
    bench.sleep(SECOND)?;
    let leader = bench.leader()?;
    let machine = &bench.world.env.machines[leader];
    if machine.sync_delay.max(machine.apply_delay) < HUNG {
        return Ok(());
    }
    Err(Oracle::Liveness.suspicion(format!("{leader} has become the leader, although it hangs", leader = Name(leader))))
}

/// If all members are equally slow, no other leader would be better, so there must be no election.
pub(super) fn equally_slow(bench: &mut Bench) -> Verdict {
    bench.write_pause = Some(one_of(&mut bench.rng, &[0, 3 * SECOND]));
    let term = bench.term();
    slow_down(bench, &bench.healthy.clone(), &[SECOND, 3 * SECOND, 8 * SECOND, HUNG]);
    bench.sleep(4 * CALM)?;
    bench.check_elections(term, 0)
}

/// Slows `members` down by one of `delays`, and reports the fault.
fn slow_down(bench: &mut Bench, members: &[usize], delays: &[Nanos]) {
    let fault = stragglers::slow_down(&mut bench.world.env, &mut bench.rng, members, delays);
    bench.note(fault);
}

/// Cuts or throttles half of the links for which it is called.
fn impair_link(bench: &mut Bench, from: usize, to: usize) {
    match bench.rng.below(4) {
        0 => {
            bench.world.env.network.cut(from, to);
            bench.note(format!("the link from {from} to {to} is cut", from = Name(from), to = Name(to)));
        }
        1 => {
            let bandwidth = one_of(&mut bench.rng, &[8_000, 125_000]);
            slow_links::throttle(bench, from, to, bandwidth);
        }
        _ => {}
    }
}
