//! Leaves some members impaired when the others are healed. The healthy majority must make progress without them.
//!
//! The faults of an outage (`final_phase/outage.rs`) are applied here too, because they also last until they are healed.

use std::collections::BTreeMap;

use quorate_core::raft::UNKNOWN_INCARNATION;
use quorate_core::rng::Rng;

use crate::devices::name::names;
use crate::devices::network::{LinkSelector, Network, Quality};
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::disturbances::{Disturbed, UNTIL_HEALED};
use crate::env::machine::CrashKind;
use crate::env::member::sizes::Memory;
use crate::env::timeline::TimelineEvent;
use crate::plan::draw::one_of;
use crate::plan::schedule::{Ailment, Fault, Impairment};

/// A delay that outlasts the run.
pub(crate) const HUNG: Nanos = 10_000 * SECOND;

/// Members, each with the impairment that it keeps.
type Impairments = Vec<(usize, Impairment)>;

/// [`Fault::Straggler`](crate::Fault::Straggler): the members that stay impaired when the faults end.
#[derive(Debug, Default)]
pub(crate) struct Stragglers {
    pub(super) planned: Impairments,
    /// The faults of the outage, by the place of their member after the leader.
    pub(crate) outage: BTreeMap<usize, Ailment>,
}

impl Stragglers {
    /// Returns the members that stay impaired, and the healthy members. Returns `None` if there are no stragglers, or
    /// if the healthy members are not a majority with intact logs and votes.
    pub(crate) fn take(&mut self, env: &Env) -> Option<(Impairments, Vec<usize>)> {
        let stragglers = std::mem::take(&mut self.planned);
        let is_left = |member: &usize| stragglers.iter().all(|(straggler, _)| straggler != member);
        let left: Vec<usize> = env.members().into_iter().filter(is_left).collect();
        let is_any_unreliable = env.machines.iter().any(|machine| machine.damage.is_unreliable());
        let counts = |member: &usize| env.machines[*member].is_sound() && !awaits_admission(env, *member);
        let suffices = 2 * left.len() > env.setup.members && left.iter().all(counts);
        (!stragglers.is_empty() && suffices && !is_any_unreliable && env.setup.churn.is_none())
            .then_some((stragglers, left))
    }
}

/// Whether a majority has started the cluster without this member. It may consider itself `Normal`, but its vote counts only
/// once the others' configurations name its incarnation.
pub(crate) fn awaits_admission(env: &Env, member: usize) -> bool {
    let mut rafts = env.members().into_iter().filter_map(|other| env.raft_of(other));
    env.machines[member]
        .id
        .is_some_and(|id| rafts.any(|raft| raft.status().config.voters.get(&id) == Some(&UNKNOWN_INCARNATION)))
}

/// Impairs a member while the others are healthy.
pub(crate) fn impair(env: &mut Env, now: Nanos, member: usize, impairment: Impairment) {
    env.totals.stragglers += 1;
    note_impairment(env, now, member, &impairment.to_string());
    let total_loss = Quality { loss_ppm: 1_000_000, ..Quality::PERFECT };
    let (outgoing, incoming) =
        (LinkSelector { from: Some(member), to: None }, LinkSelector { from: None, to: Some(member) });
    match impairment {
        // Until `heal_all` starts it.
        Impairment::Down => env.kill(now, member, 3_600 * SECOND, CrashKind::Process),
        Impairment::Isolated => {
            env.network.degrade(outgoing, total_loss);
            env.network.degrade(incoming, total_loss);
        }
        Impairment::Deaf => _ = env.network.degrade(incoming, total_loss),
        Impairment::Mute => _ = env.network.degrade(outgoing, total_loss),
        // A leader reads one window of evicted entries per sync. A window of a few entries must still outpace the clients.
        Impairment::Slow if env.setup.knobs.append_bytes_max == 1 && env.setup.knobs.inflight_messages_max <= 4 => {
            env.machines[member].sync_slowdown *= 20;
        }
        Impairment::Slow => env.machines[member].sync_slowdown *= 500,
    }
}

/// Gives a member an ailment until it is healed. Returns the [`Fault`] that is most like it.
pub(crate) fn afflict(env: &mut Env, now: Nanos, member: usize, ailment: Ailment) -> Fault {
    env.totals.faults += 1;
    let (machine, mut impairment) = (&mut env.machines[member], Impairment::Slow);
    match ailment {
        Ailment::Down => impairment = Impairment::Down,
        Ailment::Isolated | Ailment::RestartedAlone => impairment = Impairment::Isolated,
        Ailment::Deaf => impairment = Impairment::Deaf,
        Ailment::Mute => impairment = Impairment::Mute,
        Ailment::Paused => env.pause(now, member, HUNG),
        Ailment::OutOfMemory => {
            // Near its limit, a member returns after each compaction and fails again, but failover clients expect one outage.
            let tenths = if env.setup.requires_failover { 0 } else { 9 };
            let index_bytes = machine.process.as_ref().map(|it| it.published().view.index_bytes());
            env.set_memory(now, member, Memory { bytes: None, index_bytes: index_bytes.map(|it| it / 10 * tenths) });
        }
        Ailment::SlowSyncs => machine.sync_delay = 6 * SECOND,
        Ailment::SlowApplier => machine.apply_delay = 6 * SECOND,
        Ailment::HungSyncs => machine.sync_delay = HUNG,
        Ailment::HungApplier => machine.apply_delay = HUNG,
        Ailment::Hung => (machine.sync_delay, machine.apply_delay) = (HUNG, HUNG),
    }
    if ailment == Ailment::RestartedAlone {
        env.for_each_crossing_link(1 << member, Network::cut);
        env.kill(now, member, SECOND, CrashKind::Process);
    }
    match impairment {
        Impairment::Slow => note_impairment(env, now, member, &ailment.to_string()),
        _ => impair(env, now, member, impairment),
    }
    if ailment == Ailment::Paused {
        Fault::Pause { member, span: HUNG }
    } else {
        Fault::Straggler { member, impairment }
    }
}

/// Adds one of `delays` to every sync of `members`, or to every turn of their appliers, or to both. Returns a description.
pub(crate) fn slow_down(env: &mut Env, rng: &mut Rng, members: &[usize], delays: &[Nanos]) -> String {
    let delay = one_of(rng, delays);
    let (sync, apply) = one_of(rng, &[(delay, 0), (0, delay), (delay, delay)]);
    for member in members {
        env.disturbances.record(env.events.now(), Disturbed::Member(*member), UNTIL_HEALED);
        let machine = &mut env.machines[*member];
        (machine.sync_delay, machine.apply_delay) = (sync, apply);
    }
    format!(
        "{} need {} ms more to sync, and {} ms to apply",
        names(members.iter().copied()),
        sync / MILLI,
        apply / MILLI
    )
}

fn note_impairment(env: &mut Env, now: Nanos, member: usize, text: &str) {
    env.disturbances.record(now, Disturbed::Member(member), UNTIL_HEALED);
    env.trace.event(now, Kind::Fault, member, 0, &[], || format!("stays impaired: {text}"));
    env.recorder.note(now, || TimelineEvent::Fault {
        text: format!("leaves a member impaired: {text}"),
        members: 1 << member,
        until: now + SECOND,
    });
}
