//! Leaves some members impaired when the others are healed. The healthy majority must make progress without them.

use crate::devices::network::{LinkSelector, Quality};
use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::machine::CrashKind;
use crate::env::timeline::TimelineEvent;
use crate::plan::schedule::Impairment;

/// Members, each with the impairment that it keeps.
type Impairments = Vec<(usize, Impairment)>;

/// [`Fault::Straggler`](crate::Fault::Straggler): the members that stay impaired when the faults end.
#[derive(Debug, Default)]
pub(crate) struct Stragglers {
    pub(super) planned: Impairments,
}

impl Stragglers {
    /// Returns the members that stay impaired, and the healthy members. Returns `None` if there are no stragglers, or
    /// if the healthy members are not a majority with intact logs.
    pub(crate) fn take(&mut self, env: &Env) -> Option<(Impairments, Vec<usize>)> {
        let stragglers = std::mem::take(&mut self.planned);
        let is_left = |member: &usize| stragglers.iter().all(|(straggler, _)| straggler != member);
        let left: Vec<usize> = env.members().into_iter().filter(is_left).collect();
        let is_any_unreliable = env.machines.iter().any(|machine| machine.damage.is_unreliable());
        let suffices = 2 * left.len() > env.setup.members && left.iter().all(|member| env.machines[*member].is_sound());
        (!stragglers.is_empty() && suffices && !is_any_unreliable && env.setup.churn.is_none())
            .then_some((stragglers, left))
    }
}

/// Impairs a member while the others are healthy.
pub(crate) fn impair(env: &mut Env, now: Nanos, member: usize, impairment: Impairment) {
    env.totals.stragglers += 1;
    env.trace.event(now, Kind::Fault, member, 0, &[], || format!("stays impaired: {impairment}"));
    env.recorder.note(now, || TimelineEvent::Fault {
        text: format!("leaves a member impaired: {impairment}"),
        members: 1 << member,
        until: now + SECOND,
    });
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
        Impairment::Slow => env.machines[member].sync_slowdown *= 500,
    }
}
