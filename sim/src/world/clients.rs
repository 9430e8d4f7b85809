//! Clients of keys, leases and watches: their requests, answers and watch streams.

use bytes::Bytes;
use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::error::Error;
use quorate_core::request::{PutRequest, SortOrder, SortTarget};
use quorate_core::{Revision, Ttl};
use quorate_jepsen::history::{Observation, Op, OpId, Response};

use super::World;
use super::event::{Event, queue};
use super::script::{describe_answer, encode_creates};
use crate::env::member::{CallId, Process, Subscription};
use crate::env::timeline::TimelineEvent;
use crate::oracles::lease::is_reused;
use crate::oracles::{Verdict, Violation, validation};
use crate::plan::call::{Answer, CallError, Rpc};
use crate::plan::script::{ActionKind, ClientAction, TokenChoice};
use crate::plan::swarm::{Setup, Stream};
use crate::plan::wire;
use crate::plan::workload::background_task::BackgroundTask;
use crate::plan::workload::client::{Client, ClientRequest, Step, lease_request};
use crate::plan::workload::credentials::Credentials;
use crate::plan::workload::watcher::{Notification, WatchClient, Watcher, progress_request};
use crate::plan::workload::{Generator, Token};
use crate::time::{Nanos, SECOND, long_tail};
use crate::trace::Kind;

pub(super) fn draw(setup: &Setup) -> Vec<Client> {
    let client = |n: usize| {
        let generator = Generator::new(setup.stream(Stream::Workload, n), n, setup.keys, setup.mix);
        Client::new(generator, n % setup.members)
    };
    (0..setup.clients).map(client).collect()
}

pub(super) fn draw_watchers(setup: &Setup) -> Vec<WatchClient> {
    let client = |n: usize| {
        let generator = Generator::new(setup.stream(Stream::Watch, n), n, setup.keys, setup.mix);
        WatchClient::new(generator, n % setup.members, n == 0)
    };
    (0..setup.watchers).map(client).collect()
}

impl World {
    pub(super) fn schedule_clients(&mut self) {
        let has_script = self.schedule_script();
        for client in 0..if has_script { 0 } else { self.clients.len() } {
            let at = self.setup.clients_from + self.client_links[client].rng.below(SECOND);
            self.events.push(at, queue::client(client, 2), Event::ClientStep { client });
        }
        self.schedule_operators();
        for client in 0..self.watch_clients.len() {
            let link = self.link_of_watcher(client);
            let at = self.setup.clients_from + self.client_links[link].rng.below(2 * SECOND);
            self.events.push(at, queue::client(link, 2), Event::WatchClientStep { client });
        }
    }

    pub(super) fn link_of_watcher(&self, client: usize) -> usize {
        self.clients.len() + client
    }

    /// The link, and when a message that a member sends to the client now arrives.
    pub(super) fn reply_arrival(&mut self, now: Nanos, link: usize) -> (usize, Nanos) {
        let latency = self.setup.latencies.client;
        let state = &mut self.client_links[link];
        state.last_reply_at = (now + latency / 2 + long_tail(&mut state.rng, latency)).max(state.last_reply_at + 1);
        (link, state.last_reply_at)
    }

    /// When a message that the client sends now arrives.
    pub(super) fn request_arrival(&mut self, now: Nanos, link: usize) -> Nanos {
        let latency = self.setup.latencies.client;
        let state = &mut self.client_links[link];
        state.last_request_at = (now + latency / 2 + long_tail(&mut state.rng, latency)).max(state.last_request_at + 1);
        state.last_request_at
    }

    pub(super) fn send_answer(&mut self, now: Nanos, call: CallId, answer: Answer) {
        let (link, at) = self.reply_arrival(now, call.client);
        self.events.push(at, queue::client(link, 1), Event::Answer { call, answer });
    }

    pub(super) fn send_call(
        &mut self,
        now: Nanos,
        member: usize,
        call: CallId,
        (rpc, bytes): (Rpc, Bytes),
        token: Option<Token>,
        timeout: Nanos,
    ) {
        let at = self.request_arrival(now, call.client);
        self.events.push(at, queue::client(call.client, 0), Event::Request { member, call, rpc, token, bytes });
        self.events.push(now + timeout, queue::client(call.client, 3), Event::RequestTimeout { call });
    }

    /// A client takes its next step.
    pub(super) fn client_step(&mut self, now: Nanos, number: usize) {
        if !self.final_phase.clients_are_active() {
            return;
        }
        let members = self.members();
        let client = &mut self.clients[number];
        if client.caller.pending.is_some() || self.setup.script.is_some() {
            return;
        }
        if client.wants_to_switch() {
            client.switch_member(&members);
        }
        let login = self.credentials.get_mut(number).and_then(Credentials::login);
        let is_login = login.is_some();
        let request = match login.map_or_else(|| client.step(now), Step::Background) {
            Step::Background(task) => ClientRequest::Background(task),
            Step::Op(mut op) => {
                self.totals.extreme_requests += u64::from(self.extremes.apply(&mut op));
                self.invoke(now, number, op)
            }
            Step::KeepAlive(id) => ClientRequest::KeepAlive(id),
            Step::TimeToLive(id) => ClientRequest::TimeToLive(id),
        };
        let token = self.credentials.get_mut(number).filter(|_| !is_login).and_then(Credentials::next_token);
        let timeout = self.clients[number].request_timeout();
        self.send_request(now, number, request, token, timeout);
    }

    /// Enters an operation into the history.
    pub(super) fn invoke(&mut self, now: Nanos, client: usize, op: Op) -> ClientRequest {
        match &op {
            Op::LeaseRevoke(id) => self.leases.allow_early_end(*id),
            // A script asks for leases by the large IDs that members gave them, each once.
            Op::LeaseGrant { id: Some(id), .. } if is_reused(*id) => self.leases.allow_early_end(*id),
            // It may take effect, whatever is answered.
            Op::Compact(revision) => self.compacted_revision = self.compacted_revision.max(*revision),
            _ => {}
        }
        ClientRequest::Op(self.history.invoke(client as u64, now, op.clone()), op)
    }

    /// A client sends a request to its member.
    pub(super) fn send_request(
        &mut self,
        now: Nanos,
        number: usize,
        request: ClientRequest,
        token: Option<Token>,
        timeout: Nanos,
    ) {
        self.totals.operations += 1;
        let client = &mut self.clients[number];
        let member = client.caller.member;
        let (rpc, bytes) = match &request {
            ClientRequest::Op(_, op) => wire::encode(op),
            other => lease_request(other).expect("not an operation"),
        };
        let text = if self.trace.has_log() { format!("asks {member} {request:?}") } else { String::new() };
        self.trace.event(now, Kind::Client, number, rpc as u64, &bytes, || text);
        let call = CallId { client: number, call: client.caller.send(request.clone(), now) };
        if let ClientRequest::TimeToLive(id) = request {
            self.leases.observe_time_to_live_request(call, id, now, self.newest_revision);
        }
        self.audit.observe_request(now, number, call.call, &request, token.as_ref());
        let token_choice = TokenChoice::of(token.as_ref(), self.credentials.get(number));
        self.record_request(now, call, member, (rpc, &bytes), token_choice, timeout);
        let encoded = match request {
            ClientRequest::Op(_, Op::Compact(at)) if self.extremes.compacts_physically(number) => {
                wire::physical_compaction(at)
            }
            _ if self.is_streamed(number, &request) => (Rpc::RangeStream, bytes),
            _ => (rpc, bytes),
        };
        self.send_call(now, member, call, encoded, token, timeout);
    }

    /// Every other client reads as a stream what can be streamed. Not where there are users: a stream is authorized at
    /// its beginning, and the audit knows only the end of a call.
    fn is_streamed(&self, client: usize, request: &ClientRequest) -> bool {
        let ClientRequest::Op(_, Op::Range(range)) = request else { return false };
        let is_in_order = range.sort_target == SortTarget::Key && range.sort_order != SortOrder::Descend;
        let streams = client % 2 == 1 && !self.setup.policies.auth && self.external.is_none();
        streams && is_in_order && !range.is_filtered()
    }

    pub(super) fn receive_answer(&mut self, now: Nanos, call: CallId, answer: Answer) -> Verdict {
        let bytes: &[u8] = answer.as_deref().unwrap_or_default();
        self.trace.event(now, Kind::Client, call.client, call.call, bytes, || format!("{call:?} answered {answer:?}"));
        self.request_ended(now, call, Some(answer))
    }

    /// The client has waited long enough.
    pub(super) fn request_timed_out(&mut self, now: Nanos, call: CallId) -> Verdict {
        self.request_ended(now, call, None)
    }

    /// A request was answered, or timed out (`None`): passes that to the client that sent it.
    fn request_ended(&mut self, now: Nanos, call: CallId, answer: Option<Answer>) -> Verdict {
        let link = call.client;
        if link == self.link_of_probe() {
            return self.probe_answered(now, call.call, answer);
        }
        if let Some(admin) = self.admin_of(link) {
            return self.admin_answered(now, admin, call.call, answer);
        }
        if self.lock_client_of(link).is_some() {
            return self.lock_client_answered(now, call, answer);
        }
        if self.control_client_of(link).is_some() {
            return self.control_client_answered(now, call, answer);
        }
        if link >= self.link_of_operator(0) {
            return self.operator_answered(now, call, answer);
        }
        match answer {
            Some(answer) => self.client_answered(now, call, answer),
            None => self.client_timed_out(now, call),
        }
    }

    fn client_answered(&mut self, now: Nanos, call: CallId, answer: Answer) -> Verdict {
        let Some(pending) = self.clients[call.client].caller.finish(call.call) else { return Ok(()) };
        self.note(now, || TimelineEvent::RequestEnded {
            client: call.client,
            call: call.call,
            text: describe_answer(&answer),
        });
        let failed = matches!(answer, Err(CallError::Broken | CallError::Refused));
        if let Some(external) = &mut self.external {
            external.receive_answer(call.client, Some(answer.clone()));
        }
        if let Some(credentials) = self.credentials.get_mut(call.client) {
            match &pending.request {
                ClientRequest::Background(BackgroundTask::Login { .. }) => credentials.logged_in(&answer),
                _ => credentials.update(&answer),
            }
        }
        match pending.request {
            ClientRequest::Background(_) => {}
            ClientRequest::Op(id, op) => {
                if let (Op::Put(PutRequest { lease: Some(lease), .. }), Err(CallError::Status(status))) = (&op, &answer)
                    && wire::error(status) == Some(Error::LeaseNotFound)
                {
                    self.leases.check_missing(*lease, now)?;
                }
                if self.record_end(now, id, &op, Some(answer.clone()))? {
                    self.client_learns(now, call.client, &op, answer, pending.sent)?;
                }
            }
            ClientRequest::KeepAlive(id) => {
                if let Ok(bytes) = answer {
                    let reply: pb::LeaseKeepAliveResponse = wire::message(bytes);
                    if reply.ttl > 0 {
                        self.leases.check_ttl_reply(id, Ttl(reply.ttl), pending.sent)?;
                        if let Some(reference) = &self.reference {
                            reference.lifetimes.check_renewal(id, pending.sent)?;
                        }
                        self.totals.renewals += 1;
                        self.clients[call.client].renewed(now, reply.header.map_or(0, |header| header.raft_term));
                    } else {
                        self.leases.check_missing(id, now)?;
                        self.clients[call.client].held_lease = None;
                    }
                }
            }
            ClientRequest::TimeToLive(_) => match answer {
                Ok(bytes) => {
                    let reply = wire::message(bytes);
                    let revision = self.leases.check_time_to_live_reply(call, now, &reply)?;
                    self.newest_revision = self.newest_revision.max(revision);
                    self.history.observe(now, Observation::Revision(revision));
                }
                Err(_) => self.leases.drop_time_to_live_request(call),
            },
        }
        let members = self.members();
        let client = &mut self.clients[call.client];
        if failed {
            client.switch_member(&members);
        }
        let at = now + client.think_time(self.setup.think);
        self.events.push(at, queue::client(call.client, 2), Event::ClientStep { client: call.client });
        Ok(())
    }

    fn client_timed_out(&mut self, now: Nanos, call: CallId) -> Verdict {
        let members = self.members();
        let Some(pending) = self.clients[call.client].caller.finish(call.call) else { return Ok(()) };
        if let Some(external) = &mut self.external {
            external.receive_answer(call.client, None);
        }
        self.trace.event(now, Kind::Client, call.client, call.call, &[], || format!("{call:?} times out"));
        self.note(now, || TimelineEvent::RequestEnded {
            client: call.client,
            call: call.call,
            text: "gives up".into(),
        });
        match pending.request {
            ClientRequest::Op(id, op) => drop(self.record_end(now, id, &op, None)?),
            ClientRequest::TimeToLive(_) => self.leases.drop_time_to_live_request(call),
            ClientRequest::KeepAlive(_) | ClientRequest::Background(_) => {}
        }
        let client = &mut self.clients[call.client];
        client.switch_member(&members);
        let at = now + client.think_time(self.setup.think);
        self.events.push(at, queue::client(call.client, 2), Event::ClientStep { client: call.client });
        Ok(())
    }

    /// Records in the history how an operation ended. Returns whether it was answered without an error.
    pub(super) fn record_end(
        &mut self,
        now: Nanos,
        id: OpId,
        op: &Op,
        answer: Option<Answer>,
    ) -> Result<bool, Violation> {
        match answer {
            Some(Ok(bytes)) => {
                validation::check(op, None)?;
                let response = wire::decode(op, bytes);
                self.newest_revision = self.newest_revision.max(response.revision());
                self.totals.answered += 1;
                self.history.complete(id, now, response);
                return Ok(true);
            }
            Some(Err(CallError::Refused)) => self.history.fail(id, now),
            Some(Err(CallError::Status(status))) if status == Error::Corrupt.into() => {
                self.totals.corrupt_refusals += 1;
                self.history.fail(id, now);
            }
            Some(Err(CallError::Status(status))) => match wire::error(&status) {
                Some(error) => {
                    validation::check(op, Some(&error))?;
                    self.history.answer(id, now, Err(error));
                }
                None => self.record_unknown(id),
            },
            Some(Err(CallError::Broken)) | None => self.record_unknown(id),
        }
        Ok(false)
    }

    fn record_unknown(&mut self, id: OpId) {
        self.totals.unknown += 1;
        self.history.unknown(id);
    }

    /// Passes what the client learned from an answer to the client and the checkers.
    fn client_learns(&mut self, now: Nanos, client: usize, op: &Op, answer: Answer, sent: Nanos) -> Verdict {
        let Ok(bytes) = answer else { return Ok(()) };
        let response = wire::decode(op, bytes);
        self.clients[client].observe_revision(response.revision());
        match (op, response) {
            (Op::Compact(revision), _) => {
                self.totals.compactions += 1;
                for client in &mut self.clients {
                    client.known.compacted = client.known.compacted.max(*revision);
                }
            }
            (_, Response::LeaseGrant(lease, _)) => {
                self.clients[client].granted(now, lease.id, lease.ttl);
                self.record_granted_lease(client, &Op::LeaseGrant { id: Some(lease.id), ttl: lease.ttl });
                self.leases.check_ttl_reply(lease.id, lease.ttl, sent)?;
            }
            (Op::LeaseRevoke(id), _) => {
                self.leases.observe_revocation(*id, now);
                self.clients[client].revoked(*id);
            }
            _ => {}
        }
        Ok(())
    }

    /// A watch client opens a stream, asks for progress, or closes its stream to open one elsewhere.
    pub(super) fn watch_client_step(&mut self, now: Nanos, number: usize) {
        let begun = self.final_phase.has_begun();
        let members = if begun { self.recorded_members() } else { self.members() };
        let newest = self.newest_revision;
        let link = self.link_of_watcher(number);
        let client = &mut self.watch_clients[number];
        client.set_slow(!begun);
        if self.setup.script.is_some() && !begun {
            // With a script it does nothing else until the end of the run.
            let at = now + client.think_time();
            self.events.push(at, queue::client(link, 2), Event::WatchClientStep { client: number });
            return;
        }
        let talks_to_removed_member = begun && !members.contains(&client.member);
        if client.connected && (talks_to_removed_member || (!begun && client.wants_to_switch())) {
            self.close_watch_stream(now, number);
        }
        let client = &mut self.watch_clients[number];
        if !client.connected {
            let member = client.pick(&members);
            let new = client.draw_watchers(newest, if begun { 0 } else { 3 });
            self.open_watch_stream(now, number, member, new);
        } else if client.wants_progress() {
            self.request_progress(now, number);
        } else if !begun && client.wants_other_watchers() {
            if let Some(id) = client.draw_unwanted() {
                self.cancel_watcher(now, number, id);
            }
            let new = self.watch_clients[number].draw_watchers(newest, 3);
            self.add_watchers(now, number, new);
        }
        let at = now + self.watch_clients[number].think_time();
        self.events.push(at, queue::client(link, 2), Event::WatchClientStep { client: number });
    }

    /// A watch client opens a stream.
    pub(super) fn open_watch_stream(&mut self, now: Nanos, number: usize, member: usize, new: Vec<Watcher>) {
        if !self.final_phase.has_begun() {
            self.record_action(now, number, || ActionKind::Watch { member, new: encode_creates(&new) });
        }
        self.note(now, || {
            let kind = ActionKind::Watch { member, new: encode_creates(&new) };
            let text = format!("-> {member} {}", ClientAction { at: now, client: number, kind }.describe());
            TimelineEvent::Watch { client: number, text }
        });
        let client = &mut self.watch_clients[number];
        let requests = client.connect(member, new);
        let subscription = Subscription { client: number, connection: client.connection };
        let link = self.link_of_watcher(number);
        let token = self.borrowed_token(number);
        let at = self.request_arrival(now, link);
        self.events.push(at, queue::client(link, 0), Event::Subscribe { member, subscription, token, requests });
    }

    /// A watch client closes its stream, if it has one.
    pub(super) fn close_watch_stream(&mut self, now: Nanos, number: usize) {
        let link = self.link_of_watcher(number);
        let client = &mut self.watch_clients[number];
        if client.connected {
            let (member, subscription) =
                (client.member, Subscription { client: number, connection: client.connection });
            client.disconnected();
            let at = self.request_arrival(now, link);
            self.events.push(at, queue::client(link, 0), Event::Unsubscribe { member, subscription });
        }
    }

    /// A watch client asks for progress on its stream, if it has one.
    pub(super) fn request_progress(&mut self, now: Nanos, number: usize) {
        if self.watch_clients[number].connected {
            self.send_watch_requests(now, number, ActionKind::Progress, vec![progress_request()]);
        }
    }

    /// A watch client cancels a watcher on its stream, if it has one.
    pub(super) fn cancel_watcher(&mut self, now: Nanos, number: usize, id: i64) {
        if self.watch_clients[number].connected {
            let request = self.watch_clients[number].cancel(id);
            self.send_watch_requests(now, number, ActionKind::CancelWatch { id }, vec![request]);
        }
    }

    /// A watch client creates more watchers on its stream, if it has one.
    pub(super) fn add_watchers(&mut self, now: Nanos, number: usize, new: Vec<Watcher>) {
        if self.watch_clients[number].connected && !new.is_empty() {
            let action = ActionKind::WatchMore { new: encode_creates(&new) };
            let requests = self.watch_clients[number].add(new);
            self.send_watch_requests(now, number, action, requests);
        }
    }

    /// Sends requests on the open stream of a watch client.
    fn send_watch_requests(&mut self, now: Nanos, number: usize, kind: ActionKind, requests: Vec<pb::WatchRequest>) {
        let link = self.link_of_watcher(number);
        let client = &self.watch_clients[number];
        let (member, subscription) = (client.member, Subscription { client: number, connection: client.connection });
        if !self.final_phase.has_begun() {
            self.record_action(now, number, || kind.clone());
            self.note(now, || TimelineEvent::Watch {
                client: number,
                text: ClientAction { at: now, client: number, kind }.describe(),
            });
        }
        for request in requests {
            let at = self.request_arrival(now, link);
            let request = Box::new(request);
            self.events.push(at, queue::client(link, 0), Event::WatchRequest { member, subscription, request });
        }
    }

    pub(super) fn subscribe(
        &mut self,
        now: Nanos,
        member: usize,
        subscription: Subscription,
        token: Option<Token>,
        requests: Vec<pb::WatchRequest>,
    ) -> Verdict {
        // A learner serves no watches, nor does a member that starts or stops.
        let serves = |process: &&mut Process| !process.is_learner() && process.accepts_streams();
        let Some(process) = self.machines[member].process.as_mut().filter(serves) else {
            self.break_stream(now, subscription);
            return Ok(());
        };
        process.subscribe(subscription, token);
        self.watch_requests(now, member, subscription, requests)
    }

    pub(super) fn watch_requests(
        &mut self,
        now: Nanos,
        member: usize,
        subscription: Subscription,
        requests: Vec<pb::WatchRequest>,
    ) -> Verdict {
        let local = self.machines[member].clock.read(now);
        if let Some(process) = &mut self.machines[member].process {
            for request in requests {
                process.watch(local, subscription, request, self.actions.get_or_insert_default());
            }
            self.perform_actions(now, member)?;
            self.schedule_turns(now, member);
        }
        Ok(())
    }

    /// Watch clients use the tokens of clients of keys; the first one that of the root user, if there are enough
    /// clients.
    fn borrowed_token(&self, number: usize) -> Option<Token> {
        let owner = if number == 0 { 5 } else { number };
        self.credentials.get(owner % self.credentials.len().max(1))?.token().cloned()
    }

    pub(super) fn with_process(&mut self, now: Nanos, member: usize, act: impl FnOnce(&mut Process)) {
        if let Some(process) = &mut self.machines[member].process {
            act(process);
            self.schedule_turns(now, member);
        }
    }

    pub(super) fn break_stream(&mut self, now: Nanos, subscription: Subscription) {
        let (link, at) = self.reply_arrival(now, self.link_of_watcher(subscription.client));
        self.events.push(at, queue::client(link, 1), Event::WatchBroken { subscription });
    }

    fn is_current(&self, subscription: Subscription) -> bool {
        let client = &self.watch_clients[subscription.client];
        client.connected && client.connection == subscription.connection
    }

    pub(super) fn watch_broken(&mut self, now: Nanos, subscription: Subscription) {
        let is_taken = self.lock_stream_broke(now, subscription)
            || self.controller_stream_broke(now, subscription)
            || self.external_stream_broke(now, subscription);
        if !is_taken && self.is_current(subscription) {
            self.trace.event(now, Kind::Client, subscription.client, 0, &[], || format!("{subscription:?} has ended"));
            self.watch_clients[subscription.client].disconnected();
        }
    }

    pub(super) fn watch_message(&mut self, now: Nanos, subscription: Subscription, bytes: Bytes, cost: u64) -> Verdict {
        let is_taken = self.lock_stream_message(now, subscription, &bytes, cost)?
            || self.controller_stream_message(now, subscription, &bytes, cost)?
            || self.external_stream_message(now, subscription, &bytes, cost)?;
        if is_taken || !self.is_current(subscription) {
            return Ok(());
        }
        self.trace
            .event(now, Kind::Client, subscription.client, cost, &bytes, || format!("{subscription:?} has a message"));
        self.watch_clients[subscription.client].arrived(bytes, cost);
        self.schedule_watch_read(now, subscription);
        Ok(())
    }

    fn schedule_watch_read(&mut self, now: Nanos, subscription: Subscription) {
        let link = self.link_of_watcher(subscription.client);
        let client = &mut self.watch_clients[subscription.client];
        if client.has_unread() && !client.reading {
            client.reading = true;
            let at = now + client.read_delay();
            self.events.push(at, queue::client(link, 2), Event::WatchRead { subscription });
        }
    }

    pub(super) fn watch_read(&mut self, now: Nanos, subscription: Subscription) -> Verdict {
        if !self.is_current(subscription) {
            return Ok(());
        }
        let client = &mut self.watch_clients[subscription.client];
        client.reading = false;
        let (header, cost) = client.read(now).map_err(|text| Violation::new("watch", text))?;
        if std::mem::take(&mut client.refused) {
            // The client opens the stream again with all of its watchers, possibly with a newer token.
            let (member, link) = (client.member, self.link_of_watcher(subscription.client));
            self.watch_clients[subscription.client].disconnected();
            let at = self.request_arrival(now, link);
            self.events.push(at, queue::client(link, 0), Event::Unsubscribe { member, subscription });
            return Ok(());
        }
        let member = self.watch_clients[subscription.client].member;
        self.acknowledge_watch_message(now, member, subscription, (header, cost), 0);
        let events = self.watch_clients[subscription.client].take_events();
        self.record_events(now, events);
        self.schedule_watch_read(now, subscription);
        Ok(())
    }

    /// A client has read a message on a watch stream, which took it `pace`. The message shows a revision that the store
    /// has reached. The member may send as many bytes again.
    pub(super) fn acknowledge_watch_message(
        &mut self,
        now: Nanos,
        member: usize,
        subscription: Subscription,
        (header, bytes): (Revision, u64),
        pace: Nanos,
    ) {
        self.newest_revision = self.newest_revision.max(header);
        if header > Revision(0) {
            self.history.observe(now, Observation::Revision(header));
        }
        if bytes > 0 {
            let link = self.link_of_watcher(subscription.client);
            let at = self.request_arrival(now, link) + pace;
            self.events.push(at, queue::client(link, 0), Event::WatchBytesRead { member, subscription, bytes });
        }
    }

    /// Records in the history the changes that a watch response showed. They show what operations of unknown outcome
    /// did, and sometimes nothing else does: record them before the watcher is checked against the history.
    pub(super) fn record_events(&mut self, now: Nanos, events: impl IntoIterator<Item = mvccpb::Event>) {
        for event in events {
            let Some(kv) = event.kv else { continue };
            let observation = if event.r#type == 0 {
                Observation::Put(wire::key_value(kv))
            } else {
                Observation::Delete { key: kv.key.into(), revision: Revision(kv.mod_revision) }
            };
            self.history.observe(now, observation);
        }
    }

    /// The same for notifications.
    pub(super) fn record_notifications(&mut self, now: Nanos, notifications: &[Notification]) {
        for notification in notifications {
            if let Notification::Events { events, .. } = notification {
                self.record_events(now, events.iter().cloned());
            }
        }
    }
}
