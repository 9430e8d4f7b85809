//! The scenario in which the leader's links drop large packets, as after a wrong change of its MTU.

use quorate_core::Ttl;
use quorate_jepsen::history::{Op, Response};

use super::bench::{Bench, request};
use crate::devices::name::Name;
use crate::devices::time::{MILLI, SECOND};
use crate::oracles::{Oracle, Verdict};
use crate::plan::draw::one_of;
use crate::plan::script::RequestKind;

/// The other members must accept large writes again, whether entries or forwarded proposals get stuck first. The
/// former leader must still renew its clients' leases, as in etcd.
pub(super) fn around_leader(bench: &mut Bench) -> Verdict {
    let Response::LeaseGrant(lease, _) =
        bench.perform("a lease grant", |_| Op::LeaseGrant { id: None, ttl: Ttl(60) })?
    else {
        unreachable!("the reply was decoded as that of a grant");
    };
    let leader = bench.leader()?;
    bench.healthy.retain(|member| *member != leader);
    let (outgoing, incoming) = one_of(&mut bench.rng, &[(true, true), (true, false), (false, true)]);
    for other in bench.healthy.clone() {
        for (from, to) in outgoing.then_some((leader, other)).into_iter().chain(incoming.then_some((other, leader))) {
            bench.world.env.network.set_black_hole(from, to, Some(1_400));
            bench.note(format!("the link from {from} to {to} drops large packets", from = Name(from), to = Name(to)));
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
    for _ in 0..10 {
        // A client with a TTL of 5 s renews after a third of it.
        let deadline = bench.now + 3 * SECOND;
        if bench.call(leader, RequestKind::KeepAlive(lease.id))?.is_none() || bench.now > deadline {
            return Err(Oracle::Liveness
                .suspicion(format!("{leader} has not renewed a lease within 3 s", leader = Name(leader))));
        }
        bench.sleep(700 * MILLI)?;
    }
    bench.world.env.for_each_crossing_link(1 << leader, |network, from, to| network.set_black_hole(from, to, None));
    bench.sleep(SECOND)?;
    // The final checks would not wait for such a long TTL.
    bench.retry("a lease revocation", 30 * SECOND, |it| {
        let member = it.served_member();
        it.call(member, request(Op::LeaseRevoke(lease.id)))?;
        Ok(it.process(member).published().view.lease(lease.id).is_none().then_some(()))
    })
}
