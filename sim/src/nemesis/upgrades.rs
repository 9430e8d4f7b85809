//! Upgrades members, rolls them back, and finalizes upgrades.

use quorate_core::FeatureLevel;
use quorate_core::auth::Author;
use quorate_core::command::Command;
use quorate_core::entry::BASELINE;
use quorate_core::replica::io::Request;

use crate::devices::time::Nanos;
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::machine::{CrashKind, Machine};
use crate::oracles::Oracles;
use crate::plan::swarm::Stream;
use crate::plan::workload::caller;

/// The number of the random stream that times the finalizations.
const STREAM: usize = 2_000;

/// Restarts `member` with a build of `level`, unless the cluster may reach a level that this build does not support.
/// Sometimes the operator then tries to finalize, however far the upgrade or the rollback has come.
pub(super) fn install(
    env: &mut Env,
    oracles: &Oracles,
    now: Nanos,
    member: usize,
    level: FeatureLevel,
    down: Nanos,
) -> bool {
    let Machine { supported_level: before, advertised_level: advertised, .. } = env.machines[member];
    if level < before && oracles.level.allows_rollback_to(level) {
        // A process that stops gracefully could still confirm its level for a later request.
        env.kill(now, member, down, CrashKind::Process);
        env.machines[member].advertised_level = level;
    } else if is_held_down(env, member, level) {
        env.stop_gracefully(now, member, down);
        env.machines[member].advertised_level = advertised.max(level);
    } else {
        return false;
    }
    env.machines[member].supported_level = level;
    env.totals.upgrades += 1;
    let rng = &mut env.setup.stream(Stream::Upgrade, STREAM).split(env.totals.upgrades);
    let members = env.members();
    if rng.chance(1, members.len() as u64 + 1) {
        let delay = if rng.chance(1, 3) { 0 } else { rng.below(down + 8 * env.setup.knobs.election) };
        env.events.push(now + delay, queue::NEMESIS, Event::Finalize { member: caller::pick(rng, &members) });
    }
    true
}

/// Whether every member will support the cluster's feature level after this machine gets a build of `level`.
/// The cluster's level may rise to the lowest level that any machine has advertised. No member downgrades while
/// the membership changes, because the member that holds the level down may be removed.
fn is_held_down(env: &Env, member: usize, level: FeatureLevel) -> bool {
    if env.setup.churn.is_some() && level < env.machines[member].supported_level {
        return false;
    }
    let after = env.members().into_iter().map(|other| {
        let Machine { supported_level: build, advertised_level: advertised, .. } = env.machines[other];
        if other == member { (level, advertised.max(level)) } else { (build, advertised) }
    });
    let (builds, advertised): (Vec<_>, Vec<_>) = after.unzip();
    builds.iter().min() >= advertised.iter().min()
}

/// Asks `member` to finalize the upgrade to its own build. In a healed cluster, all members are asked in turn, so the level
/// must reach that of the oldest build. They are not asked for the baseline, which the cluster must reach by itself.
pub(crate) fn finalize(env: &mut Env, oracles: &mut Oracles, now: Nanos, member: usize) {
    let level = env.machines[member].supported_level;
    // A removed member that has not learned of its removal still runs, but the operator does not wait for its upgrade.
    let is_ready =
        |it: &Machine| level <= it.supported_level || it.id.is_some_and(|id| oracles.membership.is_removed(id));
    let is_due =
        !env.is_healed || (level != BASELINE && env.members().into_iter().all(|other| is_ready(&env.machines[other])));
    if is_due && level > oracles.level.committed() {
        env.trace.event(now, Kind::Fault, member, level.0.into(), &[], || format!("finalizes feature level {level}"));
        oracles.level.observe_request(level);
        let request = Request::CommandBy(Author::Member, Command::RaiseFeatureLevel(level).into());
        env.with_process(now, member, |process| _ = process.submit(request));
    }
    if env.is_healed {
        let next = Event::Finalize { member: (member + 1) % env.machines.len() };
        env.events.push(now + env.setup.knobs.heartbeat, queue::NEMESIS, next);
    }
}
