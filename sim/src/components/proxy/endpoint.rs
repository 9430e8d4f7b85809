//! The balancer of a proxy that has only one endpoint.

use std::time::Duration;

use quorate_core::Instant;
use quorate_core::rng::Rng;
use quorate_member::client::{Action, Balancer, Call, Kind, Mode, Report};

use crate::components::Outcome;
use crate::plan::draw::one_of;

pub(super) fn run(rng: &mut Rng) -> Outcome {
    let mut balancer = Balancer::new(one_of(rng, &[Mode::Sticky, Mode::RoundRobin]), 1);
    let (call, mut now) = (Call::new(Kind::Write, None), Instant(0));
    // The second round replaces a broken connection.
    for _ in 0..2 {
        require!(balancer.choose(now, &call, None).is_err(), "a call does not wait for a connection");
        let [Action::Connect(link)] = poll(&mut balancer, now)[..] else {
            return Err("the balancer does not connect".into());
        };
        balancer.report(now, link, Report::Connected);
        require!(!balancer.is_unreachable(), "a connected endpoint counts as unreachable");
        for pause in [0, 60] {
            let later = now + Duration::from_secs(pause);
            same!("the connection after {pause} s", balancer.choose(later, &call, None).ok(), Some(link));
            require!(poll(&mut balancer, later).is_empty(), "a single endpoint is probed");
            balancer.release(link);
        }
        balancer.report(now + Duration::from_secs(60), link, Report::Broken);
        require!(balancer.is_unreachable(), "a broken connection goes unnoticed");
        now = now + Duration::from_secs(61);
    }
    Ok(())
}

fn poll(balancer: &mut Balancer, now: Instant) -> Vec<Action> {
    let mut actions = Vec::new();
    balancer.poll(now, &mut actions);
    actions
}
