//! Clients that run the failover policy of `quoratectl` and the proxies ([`quorate_member::client`]). Each one writes,
//! reads, holds a lease and watches. Its endpoints are all machines, including learners and machines without a member.
//!
//! `oracles/failover.rs` has their promises during faults. After healing, each client must complete a call of each kind,
//! and its watch must catch up.

use std::ops::Range;

use bytes::Bytes;
use quorate_core::Revision;
use quorate_jepsen::watch::Truth;
use quorate_member::client::Mode;

use self::client::Client;
use super::Actor;
use crate::devices::time::{Nanos, SECOND};
use crate::env::member::{CallId, Subscription};
use crate::env::{Env, RunStage};
use crate::oracles::{Oracle, Oracles, Verdict};
use crate::plan::call::Answer;

mod client;
mod endpoints;
pub(crate) mod measuring;
mod statuses;
mod watch;

/// The most clients that stay on one member, as `quoratectl` does. One more uses all members in turn, as the proxy does.
const STICKY_MAX: usize = 3;
/// The most calls that a client may have in flight per member, including those that it has abandoned. A call lasts up to 12 s,
/// and the policy's backoff allows this many attempts in that time.
const CALLS_PER_MEMBER_MAX: usize = 24;
/// After healing and recovery, the clients finish within this time. A member may first need a slow snapshot.
const FINISH_TIME_MAX: Nanos = 60 * SECOND;

/// A deliberate mistake in the use of the policy, which shows that the oracles work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    /// Every member that responds counts as current.
    TrustsConnections,
    /// Writes are repeated like reads.
    RepeatsWrites,
}

/// What the clients did in a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    /// Calls that succeeded.
    pub(crate) calls: u64,
    /// Attempts that the policy abandoned.
    pub(crate) abandoned: u64,
    /// Writes that ended with an unknown outcome.
    pub(crate) unknown_writes: u64,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.calls += other.calls;
        self.abandoned += other.abandoned;
        self.unknown_writes += other.unknown_writes;
    }
}

/// The failover clients of a run. The default has none.
#[derive(Default)]
pub(crate) struct FailoverClients {
    pub(crate) flaw: Option<Flaw>,
    pub(crate) counts: Counts,
    links: Range<usize>,
    clients: Vec<Client>,
    /// When the clients began their last calls.
    finishing_since: Option<Nanos>,
}

/// The surroundings of a client during its step.
struct Context<'a> {
    env: &'a mut Env,
    oracles: &'a mut Oracles,
    counts: &'a mut Counts,
    flaw: Option<Flaw>,
    now: Nanos,
}

impl Actor for FailoverClients {
    fn links(&self) -> Range<usize> {
        self.links.clone()
    }

    fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: CallId,
        answer: Option<Answer>,
    ) -> Verdict {
        let (client, context) = &mut self.client(env, oracles, now, call.client);
        if client.endpoints.receive(context, call.call, answer)? { client.step(context) } else { Ok(()) }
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
        let link = env.link_of_watcher(subscription.client);
        let (client, context) = &mut self.client(env, oracles, now, link);
        client.watch.receive(context, &mut client.endpoints, subscription, (bytes, cost))?;
        client.step(context)
    }

    fn stream_broke(&mut self, env: &mut Env, now: Nanos, subscription: Subscription) {
        let client = &mut self.clients[env.link_of_watcher(subscription.client) - self.links.start];
        if client.watch.is_on(subscription) {
            client.watch.fail(env, now, &mut client.endpoints);
            client.wake_by(env, now);
        }
    }

    fn is_idle(&self) -> bool {
        self.clients.iter().all(|client| client.is_done && client.endpoints.calls_in_flight() == 0)
    }

    fn oldest_awaited_revision(&self) -> Option<Revision> {
        self.clients.iter().filter(|client| !client.is_done).map(|client| client.watch.next()).min()
    }

    fn check_notifications(&mut self, env: &mut Env, _: &mut Oracles, truth: Truth<'_>) -> Verdict {
        self.clients.iter_mut().try_for_each(|client| client.watch.check_notifications(env, truth))
    }
}

impl FailoverClients {
    /// Starts the clients if the seed has them.
    pub(crate) fn start(&mut self, env: &mut Env) {
        if !env.setup.has_failover_clients {
            return;
        }
        let sticky = env.setup.members.min(STICKY_MAX);
        self.links = env.add_client_links(sticky + 1);
        for (number, link) in self.links.clone().enumerate() {
            let mode = if number < sticky { Mode::Sticky } else { Mode::RoundRobin };
            self.clients.push(Client::start(env, number, link, mode, self.flaw));
        }
    }

    /// Handles the timer of the client on `link`, unless that timer has moved.
    pub(crate) fn wake(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, link: usize) -> Verdict {
        let (client, context) = &mut self.client(env, oracles, now, link);
        if client.wake_at.take_if(|at| *at == now).is_none() {
            return Ok(());
        }
        client.step(context)?;
        let calls = client.endpoints.calls_in_flight();
        if calls > CALLS_PER_MEMBER_MAX * env.machines.len().max(2) {
            let text = format!("retries have piled up to {calls} calls in flight");
            oracles.suspicions.raise(Oracle::Progress.suspicion(text))?;
        }
        if env.stage != RunStage::Ending {
            return Ok(());
        }
        let since = *self.finishing_since.get_or_insert(now);
        let is_late = now > oracles.deadline(env, since) + FINISH_TIME_MAX;
        match self.clients.iter().position(|client| !client.is_done).filter(|_| is_late) {
            None => Ok(()),
            Some(late) => {
                let text =
                    format!("failover client {late} has not finished {} s after healing", (now - since) / SECOND);
                oracles.suspicions.raise(Oracle::Progress.suspicion(text))
            }
        }
    }

    fn client<'a>(
        &'a mut self,
        env: &'a mut Env,
        oracles: &'a mut Oracles,
        now: Nanos,
        link: usize,
    ) -> (&'a mut Client, Context<'a>) {
        let context = Context { env, oracles, counts: &mut self.counts, flaw: self.flaw, now };
        (&mut self.clients[link - self.links.start], context)
    }
}
