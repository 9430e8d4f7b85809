//! Two clients that send almost nothing, like a service and its user: one holds a lease with a key, and one watches that key.
//!
//! Other clients' requests wake a member all the time, which hides a missing timer. These two therefore stay after the
//! others have stopped. In the idle cluster, the holder must keep its lease for a whole TTL. It then lets the lease expire,
//! and the watcher must see that, and afterwards get a progress notification.

use std::ops::Range;

use bytes::Bytes;
use quorate_core::Revision;
use quorate_jepsen::watch::Truth;

use self::holder::Holder;
use self::watcher::QuietWatcher;
use super::Actor;
use crate::devices::time::{MILLI, Nanos};
use crate::env::event::{Event, queue};
use crate::env::member::{CallId, Subscription};
use crate::env::situations::Situation;
use crate::env::{Env, RunStage};
use crate::oracles::{Oracle, Oracles, Verdict, Violation};
use crate::plan::call::Answer;
use crate::plan::draw::one_of;

mod holder;
mod watcher;

/// The key that the holder attaches to its lease.
const KEY: &str = "endpoint";
/// The pause between two steps, in which a client sends a message only if one is due.
const STEP_PAUSE: Nanos = 200 * MILLI;

/// The quiet clients of a run. They share one link.
pub(crate) struct QuietClients {
    link: usize,
    holder: Holder,
    watcher: QuietWatcher,
    /// When the other clients stopped.
    idle_since: Option<Nanos>,
}

impl QuietClients {
    /// Starts the clients if the run has them.
    pub(crate) fn start(env: &mut Env) -> Option<Self> {
        if !env.setup.has_quiet_clients {
            return None;
        }
        let link = env.add_client_links(1).start;
        schedule_step(env, env.setup.clients_from, link);
        Some(Self { link, holder: Holder::new(link), watcher: QuietWatcher::new(link), idle_since: None })
    }

    /// Returns whether the idle cluster has served both clients.
    ///
    /// # Errors
    /// A client has waited too long.
    pub(crate) fn are_served(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos) -> Result<bool, Violation> {
        if self.watcher.is_done() {
            env.situations.note(Situation::QuietClients);
            return Ok(true);
        }
        let since = *self.idle_since.get_or_insert(now);
        if now <= oracles.deadline(env, since.max(self.watcher.latest_catch_up(oracles))) {
            return Ok(false);
        }
        Err(match self.holder.complaint() {
            Some(text) => Oracle::Lease.suspicion(text),
            None => Oracle::Progress.suspicion(self.watcher.complaint()),
        })
    }
}

impl Actor for Option<QuietClients> {
    fn links(&self) -> Range<usize> {
        self.as_ref().map_or(0..0, |clients| clients.link..clients.link + 1)
    }

    fn step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, link: usize, _: u64) {
        let Some(QuietClients { holder, watcher, .. }) = self else { return };
        holder.step(env, oracles, now);
        watcher.step(env, oracles, now, holder.is_done());
        if !watcher.is_done() {
            schedule_step(env, now, link);
        }
    }

    fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: CallId,
        answer: Option<Answer>,
    ) -> Verdict {
        self.as_mut().map_or(Ok(()), |clients| clients.holder.receive(env, oracles, now, call, answer))
    }

    fn stream_message(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        subscription: Subscription,
        bytes: Bytes,
        cost: u64,
    ) -> Verdict {
        self.as_mut().map_or(Ok(()), |clients| clients.watcher.receive(env, oracles, now, subscription, (bytes, cost)))
    }

    fn stream_broke(&mut self, _: &mut Env, _: Nanos, subscription: Subscription) {
        self.iter_mut().for_each(|clients| clients.watcher.observe_break(subscription));
    }

    fn oldest_awaited_revision(&self) -> Option<Revision> {
        self.as_ref()?.watcher.awaited_revision()
    }

    fn check_notifications(&mut self, env: &mut Env, _: &mut Oracles, truth: Truth<'_>) -> Verdict {
        self.as_mut().map_or(Ok(()), |clients| clients.watcher.check_notifications(env, truth))
    }
}

fn schedule_step(env: &mut Env, now: Nanos, link: usize) {
    env.events.push(now + STEP_PAUSE, queue::client(link, 2), Event::ClientStep { link, timer: 0 });
}

/// Whether a client may stay on `member`. In the idle cluster, that must be a voter.
fn may_stay(env: &Env, oracles: &Oracles, member: usize) -> bool {
    env.stage != RunStage::Ending || oracles.probe_targets(env).contains(&member)
}

/// Draws the member that the client on `link` turns to.
fn draw_member(env: &mut Env, oracles: &Oracles, link: usize) -> Option<usize> {
    let members = if env.stage == RunStage::Ending { oracles.probe_targets(env) } else { env.members() };
    (!members.is_empty()).then(|| one_of(&mut env.client_links[link].rng, &members))
}
