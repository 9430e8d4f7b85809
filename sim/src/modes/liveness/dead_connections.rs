//! The scenario in which a firewall forgets connections, and drops their packets without a reset.

use quorate_jepsen::history::Op;
use quorate_member::peer::link::Kind;

use super::bench::{Bench, request};
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::oracles::{Oracle, Verdict};
use crate::plan::draw::one_of;

/// The duration of a write that needs a detour.
const DETOUR_TIME_MAX: Nanos = 2 * SECOND;
/// The duration of a write that needs new connections and an election.
const REDIAL_TIME_MAX: Nanos = 4_500 * MILLI;
/// Both ends have closed a dead connection after this time.
const SETTLING_TIME: Nanos = 6 * SECOND;

/// Idle connections stay open. If those of one direction die, detours prevent both a stall and an election. If all of them
/// die, new ones replace them before a lease of 5 s would end.
pub(super) fn behind_firewall(bench: &mut Bench) -> Verdict {
    let leader = bench.leader()?;
    let term = bench.term();
    bench.sleep(SECOND)?;
    let opened = bench.world.env.transports.opened;
    bench.sleep(SETTLING_TIME)?;
    if bench.world.env.transports.opened > opened {
        return Err(Oracle::Liveness.suspicion("a healthy connection was replaced"));
    }
    for (direction, is_outgoing) in [("from", true), ("to", false)] {
        let kinds: &[Kind] = one_of(&mut bench.rng, &[&Kind::ALL[..], &[Kind::Urgent], &[Kind::Bulk]]);
        bench.note(format!("the {kinds:?} connections {direction} {leader} die"));
        let is_hit = |from, to, kind| {
            let end = if is_outgoing { from } else { to };
            end == leader && kinds.contains(&kind)
        };
        bench.world.env.forget_connections(is_hit);
        write_everywhere(bench, DETOUR_TIME_MAX)?;
    }
    bench.check_elections(term, 0)?;
    if bench.world.env.transports.stalls > 0 {
        return Err(Oracle::Liveness.suspicion("a link was reported as stalled, although a detour works"));
    }
    bench.note("all connections die".to_owned());
    bench.world.env.forget_connections(|_, _, _| true);
    write_everywhere(bench, REDIAL_TIME_MAX)
}

/// Requires that a write through each member succeeds within `time_max`, and then lets the links settle.
fn write_everywhere(bench: &mut Bench, time_max: Nanos) -> Verdict {
    let began = bench.now;
    for member in bench.healthy.clone() {
        let put = bench.put("firewall", 200);
        if bench.call(member, request(Op::Put(put)))?.is_none() || bench.now > began + time_max {
            let text =
                format!("{member} has not completed a write within {} ms", time_max / MILLI, member = Name(member));
            return Err(Oracle::Liveness.suspicion(text));
        }
    }
    bench.sleep(SETTLING_TIME)
}
