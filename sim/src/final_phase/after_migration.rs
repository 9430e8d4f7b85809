//! The final phase of a migration. Its brief form ends after the probes, so etcd members can take part in it.

use super::{FinalPhase, Phase};
use crate::actors::Actors;
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::nemesis::Nemesis;
use crate::nemesis::faults::heal_all;
use crate::oracles::{Oracles, Verdict};

/// Watchers have caught up once they have received no change for this time.
const SILENCE: Nanos = SECOND;
/// The longest time for which a controller leaves a watch message unread.
const CONTROLLER_DELAY_MAX: Nanos = 3 * SECOND;

impl FinalPhase {
    /// Ends the run now, without requiring progress.
    pub(crate) fn cut_short(&mut self) {
        self.phase = Phase::Over;
    }

    /// Replaces [`FinalPhase::step`] in a migration whose operator has finished.
    pub(crate) fn step_after_migration(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        nemesis: &mut Nemesis,
        actors: &mut Actors,
        is_brief: bool,
    ) -> Verdict {
        let (now, before) = (env.events.now(), self.phase);
        match self.phase {
            // The operator has already waited for the cluster to recover under load.
            Phase::Before => {
                heal_all(env, now);
                self.begin_recovery(env, actors, now);
                self.phase = Phase::Draining;
                if !is_brief {
                    env.events.push(now, queue::NEMESIS, Event::Finalize { member: 0 });
                }
            }
            _ if !is_brief => {}
            Phase::Expiring => self.phase = self.begin_probing(env, oracles, now),
            Phase::Probing { step, .. } if step / 2 >= self.probe.targets.len() => {
                self.await_watchers(env, actors, now)
            }
            Phase::CatchingUp { until, changes_seen, .. } if now >= until => {
                let is_late = actors.changes_received() > changes_seen || !actors.control_plane.all_caches_are_live();
                let is_reading = actors.watch_clients.clients.iter().any(|client| client.connected && client.reading);
                // The proxy waits longer for each silent member, so its watchers may be behind without receiving anything.
                if (is_late || is_reading || actors.proxy_awaits_member()) && now < self.probe.deadline {
                    self.await_watchers(env, actors, now);
                } else {
                    (0..env.machines.len()).try_for_each(|member| oracles.check_rows(env, member))?;
                    self.phase = Phase::Over;
                }
            }
            _ => {}
        }
        self.check_bound(oracles, now, before)?;
        self.step(env, oracles, nemesis, actors, now)
    }

    fn await_watchers(&mut self, env: &Env, actors: &Actors, now: Nanos) {
        let until = now + SILENCE + if env.setup.controllers() > 0 { CONTROLLER_DELAY_MAX } else { 0 };
        self.phase = Phase::CatchingUp { until, leases_until: now, changes_seen: actors.changes_received() };
    }
}
