//! Translates between faults and madsim's controls, in both directions.
//!
//! The simulator's faults kill, restart and pause nodes, and clog links. The user of an embedded cluster may use the same
//! controls. madsim does not announce that, so this module detects it, and tells the world and its oracles.

use std::task::Waker;
use std::time::Duration;

use madsim::net::NetSim;
use madsim::rand::Rng as _;

use super::{Nodes, Task, socket};
use crate::devices::network::LinkSelector;
use crate::devices::time::{MILLI, Nanos};
use crate::env::Env;
use crate::env::disturbances::Disturbed;
use crate::env::event::{Event, queue};
use crate::oracles::Violation;
use crate::plan::schedule::Fault;
use crate::simulation::World;
use crate::simulation::embedding::DURATION_MAX;

/// The epoch of a machine's first process. Its node exists earlier, so that the user can control it from the start.
pub(super) const FIRST_EPOCH: u64 = 1;

/// A node is paused if its task has not handled an event that has been due for this long.
const PAUSE_MIN: Nanos = JUMP_MIN;

/// The oracles' deadlines allow for madsim's default latency, which is at most this.
const HEALTHY_LATENCY_MAX: Duration = Duration::from_millis(10);

/// An embedded cluster looks at the clock every millisecond, so a gap of this length is a jump.
const JUMP_MIN: Nanos = 2 * MILLI;

impl Nodes {
    /// Brings the nodes and their links into the state that the world's faults demand.
    pub(super) fn apply_faults(&mut self, world: &mut World) {
        let World { env, nemesis, .. } = world;
        for (member, (node, machine)) in self.nodes.iter_mut().zip(&env.machines).enumerate() {
            let is_up = machine.is_running() || machine.epoch == 0 || nemesis.former_member.is_on(env, member);
            let epoch = is_up.then_some(machine.epoch.max(FIRST_EPOCH));
            if epoch != node.life.as_ref().map(|life| life.epoch) {
                self.runtime.kill(node.id);
                (node.life, self.timer) = (None, None);
                if let Some(epoch) = epoch {
                    self.runtime.restart(node.id);
                    node.begin_life(epoch);
                }
            }
            if let Some(life) =
                node.life.as_mut().filter(|it| !it.is_paused_by_user && it.is_paused_by_fault != machine.paused)
            {
                life.is_paused_by_fault = machine.paused;
                if machine.paused { self.runtime.pause(node.id) } else { self.runtime.resume(node.id) }
            }
        }
        if std::mem::take(&mut env.network.has_new_cuts) {
            let (net, id) = (NetSim::current(), |member: usize| self.nodes[member].id);
            self.clogged.drain(..).for_each(|(from, to)| net.unclog_link(id(from), id(to)));
            let links = (0..self.nodes.len()).flat_map(|from| (0..self.nodes.len()).map(move |to| (from, to)));
            self.clogged = links.filter(|(from, to)| !env.network.is_open(*from, *to)).collect();
            self.clogged.iter().for_each(|(from, to)| net.clog_link(id(*from), id(*to)));
        }
    }

    /// Turns the user's kills, restarts and pauses into faults, and adopts the latency of the user's network. Returns the
    /// time for new inputs, or the violation that has stopped the cluster.
    pub(crate) fn observe_user(&mut self, world: &mut World) -> Result<Nanos, Violation> {
        self.follow_clock_jump(world);
        let now = self.now(world);
        if let Some(verdict) = self.verdict.clone() {
            return verdict.map(|()| now);
        }
        for (member, node) in self.nodes.iter().enumerate() {
            let is_dead = self.runtime.is_exit(node.id);
            if !is_dead && node.life.is_none() {
                world.env.events.push(
                    now,
                    queue::NEMESIS,
                    Event::Start { member, epoch: world.env.machines[member].epoch },
                );
                self.runtime.kill(node.id);
            } else if (is_dead && node.life.is_some()) || node.is_restarted_by_user() {
                // A kill in madsim stands for a power cut, which closes no connections.
                world.inject_fault(now, Fault::Power { member, down: if is_dead { DURATION_MAX } else { 0 } });
                self.runtime.kill(node.id);
            }
        }
        if let Some((at, Task::Member(member))) = Self::next(world)
            && at + PAUSE_MIN < self.clock()
            && let Some(life) = &mut self.nodes[member].life
        {
            life.is_paused_by_user = true;
            world.inject_fault(now, Fault::Pause { member, span: DURATION_MAX });
            self.wake(Task::Member(member));
        }
        let mut latencies = Duration::ZERO..Duration::ZERO;
        NetSim::current().update_config(|config| latencies = config.send_latency.clone());
        let latency =
            if latencies.is_empty() { latencies.start } else { madsim::rand::thread_rng().gen_range(latencies) };
        world.env.network.madsim_delay = Some(socket::DELAY_MIN + latency.as_nanos().min(DURATION_MAX.into()) as Nanos);
        if latency > HEALTHY_LATENCY_MAX {
            observe_impairment(&mut world.env, now);
        }
        Ok(now)
    }

    /// Simulates the time that the user has skipped with `madsim::time::advance`, and returns whether there was any. This
    /// bypasses madsim's network, which would deliver no frame in that time.
    pub(super) fn follow_clock_jump(&mut self, world: &mut World) -> bool {
        if !world.env.is_embedded || self.verdict.is_some() {
            return false;
        }
        let clock = self.clock();
        let has_jumped = clock - std::mem::replace(&mut self.last_seen, clock) > JUMP_MIN;
        if has_jumped {
            let delay = world.env.network.madsim_delay.take();
            self.verdict = world.advance(clock).err().map(Err);
            world.env.network.madsim_delay = delay;
            self.follow(world);
        }
        has_jumped
    }

    /// Notes that madsim runs the member's task, which ends a pause by the user.
    pub(super) fn observe_running(&mut self, world: &mut World, member: usize, waker: &Waker) {
        let Some(life) = &mut self.nodes[member].life else { return };
        life.waker.get_or_insert_with(|| waker.clone());
        if std::mem::take(&mut life.is_paused_by_user) {
            let now = self.now(world);
            world.env.resume(now, member);
        }
    }
}

/// Tells the oracles that the user has impaired the network, so that they suspend their deadlines.
pub(super) fn observe_impairment(env: &mut Env, now: Nanos) {
    // A member that is cut off sends a frame at least once in two election timeouts.
    env.disturbances.record(now, Disturbed::Links(LinkSelector::ALL), now + 2 * env.setup.knobs.election);
}
