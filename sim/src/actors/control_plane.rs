//! Controllers and compactors that use the store as a Kubernetes control plane does. After the faults have ended, every
//! controller's cache must catch up with the store.

use std::ops::Range;

use bytes::Bytes;
use quorate_core::Revision;
use quorate_jepsen::history::Op;
use quorate_jepsen::watch::Truth;

use super::Actor;
use super::lock_clients::known_outcome;
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::{CallId, Subscription};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{Oracle, Oracles, Verdict};
use crate::plan::call::Answer;
use crate::plan::swarm::Stream;
use crate::plan::wire;
use crate::plan::workload::client::{ClientRequest, Pending};
use crate::plan::workload::compactor::Compactor;
use crate::plan::workload::controller::{Controller, Informer, Next, objects};
use crate::plan::workload::watch_connection::WatchConnection;
use crate::plan::workload::watcher::progress_request;

/// A controller or a compactor, with its number among the clients of its kind.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ControlPlaneClient {
    Controller(usize),
    Compactor(usize),
}

/// The controllers and compactors of a run.
pub(crate) struct ControlPlane {
    /// The links of the controllers, followed by those of the compactors.
    links: Range<usize>,
    controllers: Vec<Controller>,
    compactors: Vec<Compactor>,
}

impl Actor for ControlPlane {
    fn links(&self) -> Range<usize> {
        self.links.clone()
    }

    fn reseed(&mut self, sample: u64) {
        self.controllers.iter_mut().for_each(|controller| controller.reseed(sample));
        self.compactors.iter_mut().for_each(|compactor| compactor.reseed(sample));
    }

    fn schedule(&mut self, env: &mut Env) {
        let controllers = (0..self.controllers.len()).map(ControlPlaneClient::Controller);
        for plane_client in controllers.chain((0..self.compactors.len()).map(ControlPlaneClient::Compactor)) {
            let link = self.link_of_control_client(plane_client);
            let at = env.setup.clients_from + env.client_links[link].rng.below(2 * SECOND);
            self.set_control_timer(env, plane_client, at);
        }
    }

    fn step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, link: usize, timer: u64) {
        let (is_last, members) = (env.stage.is_final(), oracles.members_to_ask(env));
        match self.control_client_of(link) {
            Some(ControlPlaneClient::Controller(number)) => {
                let controller = &mut self.controllers[number];
                if controller.timer != timer || controller.caller.pending.is_some() {
                    return;
                }
                if controller.wants_to_switch() {
                    controller.switch_member(&members);
                }
                let talks_to_removed_member = |watch: &WatchConnection| is_last && !members.contains(&watch.member);
                let must_reconnect =
                    controller.informer.as_ref().is_some_and(|informer| talks_to_removed_member(&informer.watch));
                let open = controller.informer.as_ref().and_then(|informer| informer.watch.stream());
                let next = if must_reconnect { Next::OpenWatch } else { controller.next(is_last) };
                if controller.informer.is_none() {
                    self.close_controller_watch(env, now, number, open);
                }
                self.controller_proceeds(env, oracles, now, number, next);
            }
            Some(ControlPlaneClient::Compactor(number)) if !is_last => {
                let op = self.compactors[number].next();
                self.control_client_sends(env, oracles, now, ControlPlaneClient::Compactor(number), op);
            }
            _ => {}
        }
    }

    fn pauses_when_quiet(&self) -> bool {
        true
    }

    fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: CallId,
        answer: Option<Answer>,
    ) -> Verdict {
        let Some(plane_client) = self.control_client_of(call.client) else { return Ok(()) };
        let pending = match plane_client {
            ControlPlaneClient::Controller(number) => self.controllers[number].caller.finish(call.call),
            ControlPlaneClient::Compactor(number) => self.compactors[number].caller.finish(call.call),
        };
        let Some(Pending { request: ClientRequest::Op(id, op), .. }) = pending else { return Ok(()) };
        env.recorder.note_end(now, call, answer.as_ref());
        let members = oracles.members_to_ask(env);
        let failed = !matches!(answer, Some(Ok(_)));
        let outcome = known_outcome(&op, answer.as_ref());
        let is_answered = oracles.history.record_end(env, now, id, &op, answer)?;
        let rest = match plane_client {
            ControlPlaneClient::Controller(number) => {
                let controller = &mut self.controllers[number];
                let before = (controller.counters.lists, controller.counters.lists_expired);
                controller.handle_outcome(&op, outcome).map_err(|text| Oracle::Cache.violation(text))?;
                if failed {
                    controller.switch_member(&members);
                }
                let rest = controller.think_time();
                self.note_list(env, now, number, before);
                rest
            }
            ControlPlaneClient::Compactor(number) => {
                env.totals.compactions += u64::from(is_answered && matches!(op, Op::Compact(_)));
                let compactor = &mut self.compactors[number];
                if failed {
                    compactor.switch_member(&members);
                }
                compactor.handle_outcome(outcome)
            }
        };
        self.set_control_timer(env, plane_client, now + rest);
        Ok(())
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
        let Some((number, is_current)) = self.controller_on(env, subscription) else { return Ok(()) };
        let is_last = env.stage.is_final();
        let controller = &mut self.controllers[number];
        let Some(Informer { watch, .. }) = controller.informer.as_mut().filter(|_| is_current) else {
            return Ok(());
        };
        let member = watch.member;
        env.trace
            .event(now, Kind::Client, subscription.client, cost, &bytes, || format!("{subscription:?} has a message"));
        let (header, received) = watch.receive(now, bytes).map_err(|text| Oracle::Watch.violation(text))?;
        let is_expired = controller.handle_notifications(received.clone());
        let pace = if is_last { 0 } else { controller.read_delay() };
        oracles.history.acknowledge_watch_message(env, now, member, subscription, (header, cost), pace);
        oracles.history.record_notifications(now, &received);
        if is_expired {
            self.close_controller_watch(env, now, number, Some((member, subscription.connection)));
            self.controllers[number].watch_expired();
            let client = subscription.client;
            env.recorder
                .note(now, || TimelineEvent::Watch { client, text: format!("controller {number} lists again") });
        }
        Ok(())
    }

    fn stream_broke(&mut self, env: &mut Env, now: Nanos, subscription: Subscription) {
        let Some((number, is_current)) = self.controller_on(env, subscription) else { return };
        let controller = &mut self.controllers[number];
        if let Some(Informer { watch, .. }) = controller.informer.as_mut().filter(|_| is_current) {
            // The next step connects again.
            watch.connected = false;
            env.trace.event(now, Kind::Client, subscription.client, 0, &[], || format!("{subscription:?} has ended"));
        }
    }

    fn is_idle(&self) -> bool {
        let compactors = self.compactors.iter().all(|compactor| compactor.caller.pending.is_none());
        compactors && self.controllers.iter().all(Controller::is_done)
    }

    fn changes_received(&self) -> usize {
        self.controllers.iter().map(|controller| controller.changes).sum()
    }

    fn oldest_awaited_revision(&self) -> Option<Revision> {
        self.controllers.iter().filter_map(Controller::oldest_revision).min()
    }

    fn check_notifications(&mut self, env: &mut Env, _: &mut Oracles, truth: Truth<'_>) -> Verdict {
        for controller in &mut self.controllers {
            for Informer { cache, watch } in controller.past_informers.iter_mut().chain(&mut controller.informer) {
                env.totals.watch_events += crate::oracles::watch::check_notifications(&mut watch.watcher, truth)?;
                env.totals.caches.caches_compared += crate::oracles::cache::check_steps(cache, &objects(), truth.kv)?;
            }
            controller.past_informers.clear();
            env.totals.caches.add(&std::mem::take(&mut controller.counters));
        }
        Ok(())
    }

    fn check_progress(&self, env: &Env, oracles: &Oracles, now: Nanos, settled: Revision) -> Verdict {
        let members = oracles.probe_targets(env);
        for (number, controller) in self.controllers.iter().enumerate() {
            let watch = controller.informer.as_ref().map(|informer| &informer.watch);
            let lacks_progress =
                |watch: &&WatchConnection| watch.connected && watch.watcher.lacks_progress(now, settled);
            if watch.filter(|watch| members.contains(&watch.member)).filter(lacks_progress).is_some() {
                return Err(
                    Oracle::Progress.suspicion(format!("controller {number} has received no progress notification"))
                );
            }
        }
        Ok(())
    }

    fn check_complete(&self, _: &mut Env, _: &mut Oracles, truth: Truth<'_>, last: Option<Revision>) -> Verdict {
        let Some(last) = last else { return Ok(()) };
        for controller in &self.controllers {
            let Some(Informer { cache, watch }) = controller.informer.as_ref().filter(|_| controller.is_live()) else {
                let text = format!("a controller has not caught up with the store:\n  {}", controller.describe());
                return Err(Oracle::Cache.violation(text));
            };
            crate::oracles::watch::check_complete(&watch.watcher, truth, last)?;
            crate::oracles::cache::check_equals_store(cache, &objects(), truth.kv, last)?;
        }
        Ok(())
    }
}

impl ControlPlane {
    pub(super) fn new(env: &mut Env) -> Self {
        let setup = &env.setup;
        let (mut controllers, mut compactors) = (Vec::new(), Vec::new());
        if let Some(plane) = setup.control_plane.filter(|plane| plane.controllers > 0) {
            let rng = |n| setup.stream(Stream::Controller, n);
            controllers.extend((0..plane.controllers).map(|n| Controller::new(rng(n), n, plane, n % setup.members)));
            // There are two compactors, so that they compete.
            compactors.extend((0..2).map(|n| Compactor::new(rng(100 + n), plane.compaction, n % setup.members)));
        }
        Self { links: env.add_client_links(controllers.len() + compactors.len()), controllers, compactors }
    }

    /// Whether every controller has listed all objects and has an open watch.
    pub(crate) fn all_caches_are_live(&self) -> bool {
        self.controllers.iter().all(Controller::is_live)
    }

    fn link_of_control_client(&self, plane_client: ControlPlaneClient) -> usize {
        let first = self.links.start;
        match plane_client {
            ControlPlaneClient::Controller(number) => first + number,
            ControlPlaneClient::Compactor(number) => first + self.controllers.len() + number,
        }
    }

    /// Returns the controller or compactor on `link`.
    fn control_client_of(&self, link: usize) -> Option<ControlPlaneClient> {
        let number = link.checked_sub(self.link_of_control_client(ControlPlaneClient::Controller(0)))?;
        match number.checked_sub(self.controllers.len()) {
            None => Some(ControlPlaneClient::Controller(number)),
            Some(number) => (number < self.compactors.len()).then_some(ControlPlaneClient::Compactor(number)),
        }
    }

    /// Sets the time of the client's next step. This cancels a controller's previous timer. A compactor never has two.
    fn set_control_timer(&mut self, env: &mut Env, plane_client: ControlPlaneClient, at: Nanos) {
        let link = self.link_of_control_client(plane_client);
        let timer = match plane_client {
            ControlPlaneClient::Controller(number) => {
                self.controllers[number].timer += 1;
                self.controllers[number].timer
            }
            ControlPlaneClient::Compactor(_) => 0,
        };
        env.events.push(at, queue::client(link, 2), Event::ClientStep { link, timer });
    }

    /// Performs the step that a controller has chosen.
    fn controller_proceeds(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, number: usize, next: Next) {
        let plane_client = ControlPlaneClient::Controller(number);
        match next {
            Next::Request(op) => return self.control_client_sends(env, oracles, now, plane_client, op),
            Next::OpenWatch => self.open_controller_watch(env, oracles, now, number),
            Next::RequestProgress => {
                let informer = self.controllers[number].informer.as_ref();
                if let Some((member, connection)) = informer.and_then(|informer| informer.watch.stream()) {
                    let link = self.link_of_control_client(plane_client);
                    let subscription = Subscription { client: link - env.setup.clients, connection };
                    let request = Event::WatchRequest { member, subscription, request: Box::new(progress_request()) };
                    env.send_from_client(now, link, request);
                }
            }
            Next::Wait(span) => return self.set_control_timer(env, plane_client, now + span),
        }
        let at = now + self.controllers[number].think_time();
        self.set_control_timer(env, plane_client, at);
    }

    fn control_client_sends(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        plane_client: ControlPlaneClient,
        op: Op,
    ) {
        let client = self.link_of_control_client(plane_client);
        env.workload_requests += 1;
        let request = oracles.invoke(now, client, op.clone());
        let encoded = wire::encode(&op);
        let (call, member, timeout) = match plane_client {
            ControlPlaneClient::Controller(number) => {
                let controller = &mut self.controllers[number];
                (controller.caller.send(request.clone(), now), controller.caller.member, controller.request_timeout())
            }
            ControlPlaneClient::Compactor(number) => {
                let compactor = &mut self.compactors[number];
                (compactor.caller.send(request.clone(), now), compactor.caller.member, compactor.request_timeout())
            }
        };
        oracles.audit.observe_request(now, client, call, &request, env.certificate().as_ref());
        env.send_and_note(now, CallId { client, call }, member, encoded, env.certificate(), timeout);
    }

    /// Adds a completed or expired list to the timeline. The last argument has the controller's counters from before
    /// the answer.
    fn note_list(&self, env: &mut Env, now: Nanos, number: usize, (lists, expired): (u64, u64)) {
        let (controller, link) =
            (&self.controllers[number], self.link_of_control_client(ControlPlaneClient::Controller(number)));
        let client = link - env.setup.clients;
        let text = match &controller.informer {
            Some(Informer { cache, .. }) if controller.counters.lists > lists => {
                format!("controller {number} has all {} objects at revision {}", cache.objects.len(), cache.revision)
            }
            _ if controller.counters.lists_expired > expired => format!("controller {number} starts its list again"),
            _ => return,
        };
        env.recorder.note(now, || TimelineEvent::Watch { client, text });
    }

    /// Opens the controller's watch on a random member.
    fn open_controller_watch(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos, number: usize) {
        let members = oracles.members_to_ask(env);
        let controller = &mut self.controllers[number];
        let open = controller.informer.as_ref().and_then(|informer| informer.watch.stream());
        let member = controller.pick(&members);
        let Some((connection, request)) = controller.open_watch(member) else { return };
        self.close_controller_watch(env, now, number, open);
        let link = self.link_of_control_client(ControlPlaneClient::Controller(number));
        let client = link - env.setup.clients;
        env.recorder.note(now, || TimelineEvent::Watch {
            client,
            text: format!("controller {number} watches on {member}", member = Name(member)),
        });
        let subscription = Subscription { client, connection };
        let subscribe = Event::Subscribe { member, subscription, token: env.certificate(), requests: vec![request] };
        env.send_from_client(now, link, subscribe);
    }

    /// Closes a watch stream of a controller, if it was open. `open` is the member and the number of the stream.
    fn close_controller_watch(&self, env: &mut Env, now: Nanos, number: usize, open: Option<(usize, u64)>) {
        let Some((member, connection)) = open else { return };
        let link = self.link_of_control_client(ControlPlaneClient::Controller(number));
        let subscription = Subscription { client: link - env.setup.clients, connection };
        env.send_from_client(now, link, Event::Unsubscribe { member, subscription });
    }

    /// Returns the controller that opened `subscription`, and whether that stream is still its current one.
    fn controller_on(&self, env: &Env, subscription: Subscription) -> Option<(usize, bool)> {
        match self.control_client_of(env.link_of_watcher(subscription.client))? {
            ControlPlaneClient::Compactor(_) => None,
            ControlPlaneClient::Controller(number) => {
                let informer = self.controllers[number].informer.as_ref();
                let open = informer.and_then(|informer| informer.watch.stream());
                Some((number, open.is_some_and(|(_, connection)| connection == subscription.connection)))
            }
        }
    }
}
