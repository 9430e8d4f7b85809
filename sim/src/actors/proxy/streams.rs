//! Watch streams from clients to the proxy, and from the proxy to members.

use std::collections::VecDeque;

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_core::Instant;
use quorate_core::error::Error;
use quorate_core::rng::Rng;
use quorate_member::client::UNREACHABLE;
use quorate_member::proxy::watch::{ClientId, Connect, Input, NEVER, Output, UpstreamId, cost};
use quorate_member::status::{Code, Status};

use super::{LINKS, Proxy};
use crate::devices::time::Nanos;
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::Subscription;
use crate::oracles::{Oracles, Verdict, Violation};
use crate::plan::draw::one_of;
use crate::plan::wire;
use crate::plan::workload::Token;
use crate::plan::workload::watcher::progress_request;

pub(crate) struct ClientStream {
    pub(crate) subscription: Subscription,
    /// Requests that have arrived, and that the proxy has not asked for yet.
    requests: VecDeque<pb::WatchRequest>,
    is_reading: bool,
}

pub(crate) struct MemberStream {
    pub(crate) member: usize,
    pub(crate) requires_leader: bool,
    subscription: Subscription,
    connect: Connect,
    /// The member had no leader when the stream was opened, so the stream ends with that error.
    is_leaderless: bool,
    /// The member has sent a response.
    is_answered: bool,
}

/// Draws the status of a stream that its member or its connection has ended, and that another member would serve.
fn draw_interruption(rng: &mut Rng) -> Status {
    match rng.below(6) {
        0 => Error::Stopped.into(),
        1 => Error::NotSupportedForLearner.into(),
        2 => Status::new(Code::Unavailable, UNREACHABLE),
        3 => Status::new(one_of(rng, &[Code::Cancelled, Code::Unknown, Code::Internal]), "the stream was reset"),
        _ => Status::new(Code::Unavailable, "the connection to the member is lost"),
    }
}

/// Draws the status of a stream that a member has refused, for example because of its token or of a limit.
fn draw_refusal(rng: &mut Rng) -> Status {
    use Code::{InvalidArgument, OutOfRange, PermissionDenied, ResourceExhausted, Unauthenticated, Unimplemented};
    let codes = [InvalidArgument, OutOfRange, PermissionDenied, ResourceExhausted, Unauthenticated, Unimplemented];
    Status::new(one_of(rng, &codes), "the member refuses the stream")
}

impl Proxy {
    /// Handles `event` if it belongs to a watch stream that begins or ends at the proxy, and returns whether it does.
    pub(crate) fn intercept_stream(
        &mut self,
        env: &mut Env,
        oracles: &Oracles,
        now: Nanos,
        event: &Event,
    ) -> Result<bool, Violation> {
        match event {
            Event::Subscribe { subscription, .. }
            | Event::WatchRequest { subscription, .. }
            | Event::WatchBytesRead { subscription, .. }
            | Event::Unsubscribe { subscription, .. }
                if self.serves(env.link_of_watcher(subscription.client)) =>
            {
                self.client_stream_event(env, oracles, now, *subscription, event)?;
            }
            Event::WatchMessage { subscription, .. } | Event::WatchBroken { subscription }
                if self.links.contains(&env.link_of_watcher(subscription.client)) =>
            {
                self.member_stream_event(env, oracles, now, *subscription, event)?;
            }
            // The server sends response headers as soon as a stream arrives, before it looks at any request.
            &Event::Subscribe { member, subscription, .. } if accepts_streams(env, member) => {
                if let Some(&upstream) = self.process.upstream_ids.get(&subscription) {
                    self.step_watches(env, oracles, now, Input::Accepted(upstream))?;
                }
                return Ok(false);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn client_stream_event(
        &mut self,
        env: &mut Env,
        oracles: &Oracles,
        now: Nanos,
        stream: Subscription,
        event: &Event,
    ) -> Verdict {
        if let Event::Subscribe { token, requests, .. } = event {
            return self.open_client_stream(env, oracles, now, stream, token.clone(), requests);
        }
        let Some(&client) = self.process.client_ids.get(&stream) else { return Ok(()) };
        match event {
            Event::WatchRequest { request, .. } => self.receive_watch_request(env, oracles, now, client, request),
            Event::WatchBytesRead { bytes, .. } => self.step_watches(env, oracles, now, Input::Taken(client, *bytes)),
            _ => {
                remove_client(self, client);
                self.step_watches(env, oracles, now, Input::Close(client))
            }
        }
    }

    fn open_client_stream(
        &mut self,
        env: &mut Env,
        oracles: &Oracles,
        now: Nanos,
        subscription: Subscription,
        token: Option<Token>,
        requests: &[pb::WatchRequest],
    ) -> Verdict {
        if now < self.down_until {
            env.break_stream(now, subscription);
            return Ok(());
        }
        self.streams_opened += 1;
        let client = ClientId(self.streams_opened);
        let requires_leader = self.setup.leader_required >> (env.link_of_watcher(subscription.client) % 64) & 1 == 1;
        self.process.client_ids.insert(subscription, client);
        let stream = ClientStream { subscription, requests: VecDeque::new(), is_reading: false };
        self.process.clients.insert(client, stream);
        self.stream_checker.observe_open(client, token.clone(), requires_leader);
        self.step_watches(env, oracles, now, Input::Open { client, token, requires_leader })?;
        requests.iter().try_for_each(|request| self.receive_watch_request(env, oracles, now, client, request))
    }

    fn receive_watch_request(
        &mut self,
        env: &mut Env,
        oracles: &Oracles,
        now: Nanos,
        client: ClientId,
        request: &pb::WatchRequest,
    ) -> Verdict {
        let Some(stream) = self.process.clients.get_mut(&client) else { return Ok(()) };
        stream.requests.push_back(request.clone());
        self.stream_checker.observe_request(now, client, request, oracles.history.recorded_revision);
        next_request(self, client).map_or(Ok(()), |input| self.step_watches(env, oracles, now, input))
    }

    fn member_stream_event(
        &mut self,
        env: &mut Env,
        oracles: &Oracles,
        now: Nanos,
        from: Subscription,
        event: &Event,
    ) -> Verdict {
        let Some(&upstream) = self.process.upstream_ids.get(&from) else { return Ok(()) };
        let stream = self.process.upstreams.get_mut(&upstream).expect("each listed upstream is open");
        let Event::WatchMessage { bytes, cost, .. } = event else {
            let process = env.machines[stream.member].process.as_ref();
            let status = if stream.is_leaderless {
                Error::NoLeader.into()
            } else if process.is_some_and(|it| it.replica().restores().is_paused()) {
                self.stream_checker.observe_pause(now);
                Error::PausedForRestore.into()
            } else {
                draw_interruption(&mut self.statuses)
            };
            return self.end_upstreams(env, oracles, now, &status, |stream| stream.subscription == from);
        };
        stream.is_answered = true;
        if *cost > 0 {
            let read = Event::WatchBytesRead { member: stream.member, subscription: from, bytes: *cost };
            send_upstream(env, now, from, read);
        }
        let response: pb::WatchResponse = wire::message(bytes.clone());
        self.stream_checker.observe_member_response(now, &stream.connect, &response);
        if response.compact_revision > 0 {
            self.process.cache.compacted(response.compact_revision);
        }
        self.step_watches(env, oracles, now, Input::Response(upstream, response))
    }

    /// Returns whether a member has yet to answer a watch whose events a client needs.
    pub(crate) fn awaits_member(&self) -> bool {
        let mut upstreams = self.process.upstreams.values();
        upstreams.any(|stream| !stream.is_answered && stream.connect.create.start_revision != NEVER)
    }

    /// Ends all streams to `member`, with an interruption or a refusal.
    pub(crate) fn break_upstreams(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos, member: usize) -> Verdict {
        let is_refusal = self.statuses.chance(1, 4);
        let status = if is_refusal { draw_refusal(&mut self.statuses) } else { draw_interruption(&mut self.statuses) };
        for stream in self.process.upstreams.values().filter(|stream| is_refusal && stream.member == member) {
            self.stream_checker.observe_refused_stream(&stream.connect, &status);
        }
        self.end_upstreams(env, oracles, now, &status, |stream| stream.member == member)
    }

    /// Ends the proxy's streams to members for which `is_affected` is true.
    pub(crate) fn end_upstreams(
        &mut self,
        env: &mut Env,
        oracles: &Oracles,
        now: Nanos,
        status: &Status,
        is_affected: impl Fn(&MemberStream) -> bool,
    ) -> Verdict {
        let affected = self.process.upstreams.iter().filter(|(_, stream)| is_affected(stream));
        for upstream in affected.map(|(&upstream, _)| upstream).collect::<Vec<_>>() {
            env.totals.proxy.upstreams_broken += 1;
            self.remove_upstream(env, now, upstream);
            self.step_watches(env, oracles, now, Input::Ended(upstream, status.clone()))?;
        }
        Ok(())
    }

    /// Passes `input` to the watch state machine, followed by the requests that it asks for, and performs the outputs.
    pub(crate) fn step_watches(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos, input: Input) -> Verdict {
        let (mut inputs, mut outputs) = (VecDeque::from([input]), Vec::new());
        while let Some(input) = inputs.pop_front() {
            env.trace.event(now, Kind::Client, self.links.start, 0, &[], || format!("proxy <- {input:?}"));
            self.process.watches.step(Instant(now), input, &mut outputs);
            for output in outputs.drain(..) {
                env.trace.event(now, Kind::Client, self.links.start, 0, &[], || format!("proxy -> {output:?}"));
                inputs.extend(self.perform_output(env, oracles, now, output)?);
            }
        }
        self.schedule_wake(env, now);
        Ok(())
    }

    /// Performs one output. Returns the input that the output asks for, if that input has already arrived.
    fn perform_output(
        &mut self,
        env: &mut Env,
        oracles: &Oracles,
        now: Nanos,
        out: Output,
    ) -> Result<Option<Input>, Violation> {
        match out {
            Output::Reply(client, reply) => {
                self.stream_checker.check_reply(client, &reply, &mut env.totals.proxy)?;
                self.cache_checker.observe_canceled_watcher(reply.compact_revision);
                let subscription = self.process.clients[&client].subscription;
                let (link, at) = env.reply_arrival(now, env.link_of_watcher(subscription.client));
                let (bytes, cost) = (reply.encode_to_vec().into(), cost(&reply));
                env.events.push(at, queue::client(link, 1), Event::WatchMessage { subscription, bytes, cost });
            }
            Output::ReadRequest(client) => {
                self.process.clients.get_mut(&client).expect("only open streams are read").is_reading = true;
                return Ok(next_request(self, client));
            }
            Output::End(client, status) => {
                oracles.suspicions.tolerate(self.stream_checker.check_end(now, client, &status))?;
                env.totals.proxy.streams_ended += 1;
                env.break_stream(now, remove_client(self, client));
            }
            Output::Connect(upstream, connect) => self.open_upstream(env, oracles, now, upstream, connect),
            Output::RequestProgress(upstream) => {
                let &MemberStream { member, subscription, .. } = &self.process.upstreams[&upstream];
                let request = Box::new(progress_request());
                send_upstream(env, now, subscription, Event::WatchRequest { member, subscription, request });
            }
            Output::Disconnect(upstream) => self.remove_upstream(env, now, upstream),
        }
        Ok(None)
    }

    fn open_upstream(&mut self, env: &mut Env, oracles: &Oracles, now: Nanos, upstream: UpstreamId, connect: Connect) {
        // As in the server, only members that accept connections get a turn, if there are any.
        let listed = oracles.members_to_ask(env);
        let running: Vec<usize> = listed.iter().copied().filter(|&it| env.machines[it].is_running()).collect();
        let members = if running.is_empty() { listed } else { running };
        let member = members[usize::try_from(connect.turn % members.len() as u64).expect("few members")];
        self.streams_opened += 1;
        let link = self.links.start + member % LINKS;
        let subscription = Subscription { client: link - env.setup.clients, connection: self.streams_opened };
        let machine = &env.machines[member];
        let has_no_leader = machine.process.as_ref().is_some_and(|it| !machine.paused && it.status().leader.is_none());
        let (requires_leader, is_leaderless) = (connect.requires_leader, connect.requires_leader && has_no_leader);
        if is_leaderless {
            env.break_stream(now, subscription);
        } else {
            let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(connect.create.clone())) };
            let (token, requests) = (connect.token.clone(), vec![create]);
            send_upstream(env, now, subscription, Event::Subscribe { member, subscription, token, requests });
        }
        self.process.upstream_ids.insert(subscription, upstream);
        let stream = MemberStream { member, requires_leader, subscription, connect, is_leaderless, is_answered: false };
        self.process.upstreams.insert(upstream, stream);
    }

    fn remove_upstream(&mut self, env: &mut Env, now: Nanos, upstream: UpstreamId) {
        let Some(stream) = self.process.upstreams.remove(&upstream) else { return };
        self.process.upstream_ids.remove(&stream.subscription);
        close_upstream(env, now, &stream);
    }
}

/// Whether the member on this machine accepts a watch stream that arrives now.
pub(crate) fn accepts_streams(env: &Env, member: usize) -> bool {
    let machine = &env.machines[member];
    let is_running = !machine.paused
        && (machine.has_guest || machine.process.as_ref().is_some_and(|it| !it.is_learner() && !it.withholds_data()));
    is_running && !env.is_diverged(member) && !env.is_state_lost(member)
}

pub(crate) fn close_upstream(env: &mut Env, now: Nanos, &MemberStream { member, subscription, .. }: &MemberStream) {
    send_upstream(env, now, subscription, Event::Unsubscribe { member, subscription });
}

fn send_upstream(env: &mut Env, now: Nanos, subscription: Subscription, event: Event) {
    let link = env.link_of_watcher(subscription.client);
    env.send_from_client(now, link, event);
}

/// Returns the client's next request, if it has arrived and the proxy has asked for it.
fn next_request(proxy: &mut Proxy, client: ClientId) -> Option<Input> {
    let stream = proxy.process.clients.get_mut(&client).filter(|stream| stream.is_reading)?;
    let request = stream.requests.pop_front()?;
    stream.is_reading = false;
    Some(Input::Request { client, request, newest: proxy.process.cache.newest() })
}

fn remove_client(proxy: &mut Proxy, client: ClientId) -> Subscription {
    let subscription = proxy.process.clients.remove(&client).expect("a stream ends once").subscription;
    proxy.process.client_ids.remove(&subscription);
    proxy.stream_checker.observe_close(client);
    subscription
}
