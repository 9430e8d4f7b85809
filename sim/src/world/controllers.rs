//! The clients of a control plane: requests and watches of controllers and compactors. Once all faults have ended,
//! every cache must follow the store to the end.

use bytes::Bytes;
use quorate_jepsen::history::Op;
use quorate_jepsen::watch::Truth;

use super::World;
use super::contenders::{LockClient, known_outcome};
use super::event::{Event, queue};
use super::script::describe_answer;
use crate::env::member::{CallId, Subscription};
use crate::env::timeline::TimelineEvent;
use crate::oracles::{self as check, Verdict, Violation};
use crate::plan::call::Answer;
use crate::plan::swarm::{Setup, Stream};
use crate::plan::wire;
use crate::plan::workload::client::{ClientRequest, Pending};
use crate::plan::workload::compactor::Compactor;
use crate::plan::workload::controller::{Controller, Informer, Next, objects};
use crate::plan::workload::watch_connection::WatchConnection;
use crate::plan::workload::watcher::progress_request;
use crate::time::{Nanos, SECOND};
use crate::trace::Kind;

pub(super) fn draw(setup: &Setup) -> Vec<Controller> {
    let planes = setup.control_plane.iter();
    let all = planes.flat_map(|plane| (0..plane.controllers).map(|number| (*plane, number)));
    let stream = |number| setup.stream(Stream::Controller, number);
    all.map(|(plane, n)| Controller::new(stream(n), n, plane, n % setup.members)).collect()
}

/// Two of them, so that they compete.
pub(super) fn draw_compactors(setup: &Setup) -> Vec<Compactor> {
    let planes = setup.control_plane.iter().filter(|plane| plane.controllers > 0);
    let stream = |number| setup.stream(Stream::Controller, 100 + number);
    planes.flat_map(|plane| (0..2).map(|n| Compactor::new(stream(n), plane.compaction, n % setup.members))).collect()
}

/// A client of the control plane, by its number among those of its kind.
#[derive(Clone, Copy, Debug)]
pub(super) enum ControlPlaneClient {
    Controller(usize),
    Compactor(usize),
}

impl World {
    /// The link of a controller or compactor. Compactors come behind controllers.
    fn link_of_control_client(&self, plane_client: ControlPlaneClient) -> usize {
        let first = self.link_of_lock_client(LockClient::Observer(self.observers.len()));
        match plane_client {
            ControlPlaneClient::Controller(number) => first + number,
            ControlPlaneClient::Compactor(number) => first + self.controllers.len() + number,
        }
    }

    /// The controller or compactor on this link.
    pub(super) fn control_client_of(&self, link: usize) -> Option<ControlPlaneClient> {
        let number = link.checked_sub(self.link_of_control_client(ControlPlaneClient::Controller(0)))?;
        match number.checked_sub(self.controllers.len()) {
            None => Some(ControlPlaneClient::Controller(number)),
            Some(number) => (number < self.compactors.len()).then_some(ControlPlaneClient::Compactor(number)),
        }
    }

    pub(super) fn schedule_control_plane(&mut self) {
        let controllers = (0..self.controllers.len()).map(ControlPlaneClient::Controller);
        for plane_client in controllers.chain((0..self.compactors.len()).map(ControlPlaneClient::Compactor)) {
            let link = self.link_of_control_client(plane_client);
            let at = self.setup.clients_from + self.client_links[link].rng.below(2 * SECOND);
            self.set_control_timer(plane_client, at);
        }
    }

    /// Sets the time of the next step. An earlier timer of a controller becomes void. A compactor has only one timer.
    fn set_control_timer(&mut self, plane_client: ControlPlaneClient, at: Nanos) {
        let link = self.link_of_control_client(plane_client);
        let timer = match plane_client {
            ControlPlaneClient::Controller(number) => {
                self.controllers[number].timer += 1;
                self.controllers[number].timer
            }
            ControlPlaneClient::Compactor(_) => 0,
        };
        self.events.push(at, queue::client(link, 2), Event::ControlPlaneStep { link, timer });
    }

    /// A controller or a compactor takes its next step.
    pub(super) fn control_plane_step(&mut self, now: Nanos, link: usize, timer: u64) {
        let (is_last, members) = (self.final_phase.has_begun(), self.members_to_ask());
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
                    self.close_controller_watch(now, number, open);
                }
                self.controller_proceeds(now, number, next);
            }
            Some(ControlPlaneClient::Compactor(number)) if !is_last => {
                let op = self.compactors[number].next();
                self.control_client_sends(now, ControlPlaneClient::Compactor(number), op);
            }
            _ => {}
        }
    }

    fn controller_proceeds(&mut self, now: Nanos, number: usize, next: Next) {
        let plane_client = ControlPlaneClient::Controller(number);
        match next {
            Next::Request(op) => return self.control_client_sends(now, plane_client, op),
            Next::OpenWatch => self.open_controller_watch(now, number),
            Next::RequestProgress => {
                let informer = self.controllers[number].informer.as_ref();
                if let Some((member, connection)) = informer.and_then(|informer| informer.watch.stream()) {
                    let link = self.link_of_control_client(plane_client);
                    let subscription = Subscription { client: link - self.clients.len(), connection };
                    let at = self.request_arrival(now, link);
                    let request = Event::WatchRequest { member, subscription, request: Box::new(progress_request()) };
                    self.events.push(at, queue::client(link, 0), request);
                }
            }
            Next::Wait(span) => return self.set_control_timer(plane_client, now + span),
        }
        let at = now + self.controllers[number].think_time();
        self.set_control_timer(plane_client, at);
    }

    fn control_client_sends(&mut self, now: Nanos, plane_client: ControlPlaneClient, op: Op) {
        let client = self.link_of_control_client(plane_client);
        self.totals.operations += 1;
        let request = self.invoke(now, client, op.clone());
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
        self.audit.observe_request(now, client, call, &request, None);
        self.send_and_note(now, CallId { client, call }, member, encoded, timeout);
    }

    /// A request was answered, or timed out (`None`).
    pub(super) fn control_client_answered(&mut self, now: Nanos, call: CallId, answer: Option<Answer>) -> Verdict {
        let Some(plane_client) = self.control_client_of(call.client) else { return Ok(()) };
        let pending = match plane_client {
            ControlPlaneClient::Controller(number) => self.controllers[number].caller.finish(call.call),
            ControlPlaneClient::Compactor(number) => self.compactors[number].caller.finish(call.call),
        };
        let Some(Pending { request: ClientRequest::Op(id, op), .. }) = pending else { return Ok(()) };
        self.note(now, || {
            let text = answer.as_ref().map_or("gives up".into(), describe_answer);
            TimelineEvent::RequestEnded { client: call.client, call: call.call, text }
        });
        let members = self.members_to_ask();
        let failed = !matches!(answer, Some(Ok(_)));
        let outcome = known_outcome(&op, answer.as_ref());
        let is_answered = self.record_end(now, id, &op, answer)?;
        let rest = match plane_client {
            ControlPlaneClient::Controller(number) => {
                let controller = &mut self.controllers[number];
                let before = (controller.counters.lists, controller.counters.lists_expired);
                controller.handle_outcome(&op, outcome).map_err(|text| Violation::new("cache", text))?;
                if failed {
                    controller.switch_member(&members);
                }
                let rest = controller.think_time();
                self.note_list(now, number, before);
                rest
            }
            ControlPlaneClient::Compactor(number) => {
                self.totals.compactions += u64::from(is_answered && matches!(op, Op::Compact(_)));
                let compactor = &mut self.compactors[number];
                if failed {
                    compactor.switch_member(&members);
                }
                compactor.handle_outcome(outcome)
            }
        };
        self.set_control_timer(plane_client, now + rest);
        Ok(())
    }

    /// Notes that a list has become complete, or has expired.
    fn note_list(&mut self, now: Nanos, number: usize, (lists, expired): (u64, u64)) {
        let (controller, link) =
            (&self.controllers[number], self.link_of_control_client(ControlPlaneClient::Controller(number)));
        let client = link - self.clients.len();
        let text = match &controller.informer {
            Some(Informer { cache, .. }) if controller.counters.lists > lists => {
                format!("controller {number} has all {} objects at revision {}", cache.objects.len(), cache.revision)
            }
            _ if controller.counters.lists_expired > expired => format!("controller {number} starts its list again"),
            _ => return,
        };
        self.note(now, || TimelineEvent::Watch { client, text });
    }

    /// A controller opens its watch, on any member.
    fn open_controller_watch(&mut self, now: Nanos, number: usize) {
        let members = self.members_to_ask();
        let controller = &mut self.controllers[number];
        let open = controller.informer.as_ref().and_then(|informer| informer.watch.stream());
        let member = controller.pick(&members);
        let Some((connection, request)) = controller.open_watch(member) else { return };
        self.close_controller_watch(now, number, open);
        let link = self.link_of_control_client(ControlPlaneClient::Controller(number));
        let client = link - self.clients.len();
        self.note(now, || TimelineEvent::Watch { client, text: format!("controller {number} -> {member} watches") });
        let subscription = Subscription { client, connection };
        let at = self.request_arrival(now, link);
        let subscribe = Event::Subscribe { member, subscription, token: None, requests: vec![request] };
        self.events.push(at, queue::client(link, 0), subscribe);
    }

    /// Closes a watch stream of a controller, if it was open. `open` is the member and the number of the stream.
    fn close_controller_watch(&mut self, now: Nanos, number: usize, open: Option<(usize, u64)>) {
        let Some((member, connection)) = open else { return };
        let link = self.link_of_control_client(ControlPlaneClient::Controller(number));
        let subscription = Subscription { client: link - self.clients.len(), connection };
        let at = self.request_arrival(now, link);
        self.events.push(at, queue::client(link, 0), Event::Unsubscribe { member, subscription });
    }

    /// The controller that opened this stream, and whether it is its current one.
    fn controller_on(&self, subscription: Subscription) -> Option<(usize, bool)> {
        match self.control_client_of(self.link_of_watcher(subscription.client))? {
            ControlPlaneClient::Compactor(_) => None,
            ControlPlaneClient::Controller(number) => {
                let informer = self.controllers[number].informer.as_ref();
                let open = informer.and_then(|informer| informer.watch.stream());
                Some((number, open.is_some_and(|(_, connection)| connection == subscription.connection)))
            }
        }
    }

    /// The connection of a watch stream broke. Returns whether the stream is a controller's.
    pub(super) fn controller_stream_broke(&mut self, now: Nanos, subscription: Subscription) -> bool {
        let Some((number, is_current)) = self.controller_on(subscription) else { return false };
        let controller = &mut self.controllers[number];
        if let Some(Informer { watch, .. }) = controller.informer.as_mut().filter(|_| is_current) {
            // The next step connects again.
            watch.connected = false;
            self.trace.event(now, Kind::Client, subscription.client, 0, &[], || format!("{subscription:?} has ended"));
        }
        true
    }

    /// A watch stream has a message. Returns whether the stream is a controller's.
    pub(super) fn controller_stream_message(
        &mut self,
        now: Nanos,
        subscription: Subscription,
        bytes: &Bytes,
        cost: u64,
    ) -> Result<bool, Violation> {
        let Some((number, is_current)) = self.controller_on(subscription) else { return Ok(false) };
        let is_last = self.final_phase.has_begun();
        let controller = &mut self.controllers[number];
        let Some(Informer { watch, .. }) = controller.informer.as_mut().filter(|_| is_current) else {
            return Ok(true);
        };
        let member = watch.member;
        self.trace
            .event(now, Kind::Client, subscription.client, cost, bytes, || format!("{subscription:?} has a message"));
        let (header, received) = watch.receive(now, bytes.clone()).map_err(|text| Violation::new("watch", text))?;
        let is_expired = controller.handle_notifications(received.clone());
        let pace = if is_last { 0 } else { controller.read_delay() };
        self.acknowledge_watch_message(now, member, subscription, (header, cost), pace);
        self.record_notifications(now, &received);
        if is_expired {
            self.close_controller_watch(now, number, Some((member, subscription.connection)));
            self.controllers[number].watch_expired();
            let client = subscription.client;
            self.note(now, || TimelineEvent::Watch { client, text: format!("controller {number} lists again") });
        }
        Ok(true)
    }

    /// Whether no controller and no compactor will change anything any more.
    pub(super) fn control_plane_is_idle(&self) -> bool {
        let compactors = self.compactors.iter().all(|compactor| compactor.caller.pending.is_none());
        compactors && self.controllers.iter().all(Controller::is_done)
    }

    /// How many notifications of changes controllers have received.
    pub(super) fn controller_changes(&self) -> usize {
        self.controllers.iter().map(|controller| controller.changes).sum()
    }

    /// Whether every controller has listed all objects and has an open watch.
    pub(super) fn all_caches_are_live(&self) -> bool {
        self.controllers.iter().all(Controller::is_live)
    }

    /// Compares what controllers were told so far, and their caches, with what happened.
    pub(super) fn check_caches(&mut self, truth: Truth<'_>) -> Verdict {
        for controller in &mut self.controllers {
            for Informer { cache, watch } in controller.past_informers.iter_mut().chain(&mut controller.informer) {
                self.totals.watch_events += check::watch::check_notifications(&mut watch.watcher, truth)?;
                self.totals.caches.caches_compared += check::cache::check_steps(cache, &objects(), truth.kv)?;
            }
            controller.past_informers.clear();
            self.totals.caches.add(&std::mem::take(&mut controller.counters));
        }
        Ok(())
    }

    /// At the end of the run: every controller has received every change, and its cache equals the store.
    pub(super) fn check_caches_complete(&self, truth: Truth<'_>) -> Verdict {
        let Some(last) = self.final_phase.last_read() else { return Ok(()) };
        for controller in &self.controllers {
            let Some(Informer { cache, watch }) = controller.informer.as_ref().filter(|_| controller.is_live()) else {
                let text = format!("a controller does not follow the store to the end:\n  {}", controller.describe());
                return Err(Violation::new("cache", text));
            };
            check::watch::check_complete(&watch.watcher, truth, last)?;
            check::cache::check_equals_store(cache, &objects(), truth.kv, last)?;
        }
        Ok(())
    }

    /// Nothing has changed for a while: controllers must have received progress notifications.
    pub(super) fn check_controller_progress(&self, now: Nanos) -> Verdict {
        let members = self.probe_targets();
        for (number, controller) in self.controllers.iter().enumerate() {
            let watch = controller.informer.as_ref().map(|informer| &informer.watch);
            let lacks_progress = |watch: &&WatchConnection| {
                watch.connected && watch.watcher.lacks_progress(now, self.settled_revision())
            };
            if watch.filter(|watch| members.contains(&watch.member)).filter(lacks_progress).is_some() {
                return Err(Violation::new(
                    "progress",
                    format!("controller {number} has received no progress notification"),
                ));
            }
        }
        Ok(())
    }
}
