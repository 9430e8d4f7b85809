//! The stop trial: times each phase of a member that stops without hearing from any other member.

use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_member::lifecycle::{Gate, Phase, StreamKind, admission_timeout};

use super::cluster::{TIMEOUT, TrialCluster};
use super::{Outcome, below};
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::plan::draw::one_of;

pub(super) fn run(cluster: &mut TrialCluster, rng: &mut Rng) -> Outcome {
    let members = one_of(rng, &[1, 2, 2]);
    cluster.bootstrap(members)?;
    let member = below(rng, members);
    let (leads, are_clients_gone) = (member == cluster.leader()?, rng.chance(1, 2));
    cluster.nodes[member].held = Some(Vec::new());
    if !leads {
        time(cluster, member, |gate| gate.admit(true) == gate.admit(false))?;
        let span = time(cluster, member, |gate| gate.interruption(StreamKind::Endless, true).is_none())?;
        suspect_unless!(span == 3 * SECOND, "streams end after {span} ns without a leader");
    }
    let process = cluster.process(member);
    let config = process.replica().config();
    let (timeout, admission) = (config.request_timeout, admission_timeout(config.raft.election_timeout));
    suspect_unless!(admission.as_millis() == 7_000, "calls wait {admission:?} for admission");
    process.stop();
    if are_clients_gone {
        process.clients_gone();
    }
    time(cluster, member, Gate::is_healthy)?;
    for (phase, is_needed, limit) in [
        (Phase::HandingOver, leads && members > 1, 900 * MILLI),
        (Phase::Draining, !are_clients_gone, 50 * MILLI),
        (Phase::Closing, !are_clients_gone, Nanos::try_from(timeout.as_nanos())?.next_multiple_of(10 * MILLI)),
        (Phase::Leaving, false, 0),
    ] {
        let gate = cluster.process(member).gate();
        let endings = [StreamKind::Endless, StreamKind::Finite].map(|kind| gate.interruption(kind, false));
        let found = (gate.holds_connections(), gate.turns_clients_away(), endings);
        let expected =
            (false, phase != Phase::HandingOver, [(phase == Phase::Closing).then_some(Error::Stopped), None]);
        suspect_unless!(!is_needed || found == expected, "{gate:?} decides {found:?}, not {expected:?}");
        let span = time(cluster, member, |gate| gate.phase() == phase)?;
        suspect_unless!(span == if is_needed { limit } else { 0 }, "the phase {phase:?} takes {span} ns");
    }
    Ok(())
}

/// Returns for how long the member's gate meets the condition.
fn time(cluster: &mut TrialCluster, member: usize, holds: impl Fn(Gate) -> bool) -> Outcome<Nanos> {
    let began = cluster.now;
    let has_changed = cluster.run_until(TIMEOUT, |it| it.nodes[member].process.iter().all(|it| !holds(it.gate())))?;
    suspect_unless!(has_changed, "{member} stays at {:?}", cluster.process(member).gate(), member = Name(member));
    Ok(cluster.now - began)
}
