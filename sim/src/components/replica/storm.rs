//! Replicas under dense random faults.
//!
//! Without handlers, a log writer or clients' connections, an event costs a fraction of what it costs in a main run. The
//! same time therefore holds far more overlapping faults, and reaches races that main runs meet once in hundreds of seeds.

mod clients;
mod faults;
mod site;

use std::time::Duration;

use quorate_core::NodeId;
use quorate_core::rng::Rng;

use self::clients::Call;
use self::faults::Fault;
use self::site::{Event, Site};
use super::steps::any_member;
use crate::components::Outcome;
use crate::components::in_memory::fixtures::{MILLI, SECOND};
use crate::plan::draw::one_of;

/// The time during which faults begin.
const DURATION: Duration = Duration::from_secs(30);
/// After that time, each initial member must accept a write within this many seconds.
const RECOVERY_SECONDS: u32 = 120;

pub(super) fn run(rng: &mut Rng) -> Outcome {
    let mut site = Site::new(DURATION, rng);
    let calls = some_of(&Call::ALL, Call::Put, rng);
    let faults = some_of(&Fault::ALL, Fault::Link, rng);
    let call_pause = one_of(rng, &[60, 200]) * MILLI;
    let fault_pause = one_of(rng, &[800, 2_500]) * MILLI;
    for (pause, is_fault) in [(call_pause, false), (fault_pause, true)] {
        let mut at = up_to(rng, pause);
        while at < DURATION {
            let event = match is_fault {
                true => Event::Fault(one_of(rng, &faults), any_member(rng, site.voters)),
                false => Event::Call(one_of(rng, &calls)),
            };
            site.plan(at, event);
            at += up_to(rng, 2 * pause);
        }
    }
    site.aimed_faults = faults;
    site.run(DURATION + faults::SPAN_MAX)?;

    let mut waiting = Vec::from_iter((1..=site.voters).map(NodeId));
    for _ in 0..RECOVERY_SECONDS {
        let puts = waiting.iter().map(|member| site.put(*member)).collect::<Outcome<Vec<_>>>()?;
        site.run(SECOND)?;
        let unserved = waiting.into_iter().zip(puts).filter(|(_, put)| !site.clients.is_acknowledged(*put));
        waiting = unserved.map(|(member, _)| member).collect();
        if waiting.is_empty() {
            break;
        }
    }
    suspect_unless!(waiting.is_empty(), "{waiting:?} accept no write {RECOVERY_SECONDS} s after the last fault");
    site.clients.check_end(&site.cluster)
}

/// Draws about two thirds of `all`, and adds `usual` several times, so that it is drawn most often.
fn some_of<T: Copy>(all: &[T], usual: T, rng: &mut Rng) -> Vec<T> {
    all.iter().copied().filter(|_| rng.chance(2, 3)).chain([usual; 3]).collect()
}

/// Draws a time below `limit`.
fn up_to(rng: &mut Rng, limit: Duration) -> Duration {
    limit * (1 + rng.below(1_000) as u32) / 1_001
}
