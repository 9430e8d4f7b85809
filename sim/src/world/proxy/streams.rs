//! Watch streams from clients to the proxy, and from the proxy to members.

use std::collections::VecDeque;

use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_api::etcdserverpb::watch_request::RequestUnion;
use quorate_core::Instant;
use quorate_core::error::Error;
use quorate_node::proxy::watch::{ClientId, Connect, Input, Output, UpstreamId, cost};
use quorate_node::status::{Code, Status};

use super::{LINKS, Proxy};
use crate::env::member::Subscription;
use crate::oracles::{Verdict, Violation};
use crate::plan::wire;
use crate::plan::workload::Token;
use crate::plan::workload::watcher::progress_request;
use crate::time::Nanos;
use crate::trace::Kind;
use crate::world::World;
use crate::world::event::{Event, queue};

pub(super) struct ClientStream {
    pub(super) subscription: Subscription,
    /// Requests that have arrived, and that the proxy has not asked for yet.
    requests: VecDeque<pb::WatchRequest>,
    is_reading: bool,
}

pub(super) struct MemberStream {
    pub(super) member: usize,
    pub(super) requires_leader: bool,
    subscription: Subscription,
    connect: Connect,
    /// The member had no leader when the stream was opened, so the stream ends with that error.
    is_leaderless: bool,
}

/// The status of a stream whose connection broke.
pub(super) fn broken() -> Status {
    Status::new(Code::Unavailable, "the connection to the member is lost")
}

impl World {
    /// Handles `event` if it belongs to a watch stream that begins or ends at the proxy, and returns whether it does.
    pub(super) fn intercept_stream(&mut self, proxy: &mut Proxy, now: Nanos, event: &Event) -> Result<bool, Violation> {
        match event {
            Event::Subscribe { subscription, .. }
            | Event::WatchRequest { subscription, .. }
            | Event::WatchBytesRead { subscription, .. }
            | Event::Unsubscribe { subscription, .. }
                if proxy.serves(self.link_of_watcher(subscription.client)) =>
            {
                self.client_stream_event(proxy, now, *subscription, event)?;
            }
            Event::WatchMessage { subscription, .. } | Event::WatchBroken { subscription }
                if proxy.links.contains(&self.link_of_watcher(subscription.client)) =>
            {
                self.member_stream_event(proxy, now, *subscription, event)?;
            }
            // The server sends response headers as soon as a stream arrives, before it looks at any request.
            &Event::Subscribe { member, subscription, .. } if self.accepts_streams(member) => {
                if let Some(&upstream) = proxy.process.upstream_ids.get(&subscription) {
                    self.step_watches(proxy, now, Input::Accepted(upstream))?;
                }
                return Ok(false);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Whether the member on this machine accepts a watch stream that arrives now.
    pub(super) fn accepts_streams(&self, member: usize) -> bool {
        let machine = &self.machines[member];
        let is_running = !machine.paused && machine.process.as_ref().is_some_and(|process| !process.is_learner());
        is_running && !self.is_diverged(member) && !self.is_state_lost(member)
    }

    fn client_stream_event(&mut self, proxy: &mut Proxy, now: Nanos, stream: Subscription, event: &Event) -> Verdict {
        if let Event::Subscribe { token, requests, .. } = event {
            return self.open_client_stream(proxy, now, stream, token.clone(), requests);
        }
        let Some(&client) = proxy.process.client_ids.get(&stream) else { return Ok(()) };
        match event {
            Event::WatchRequest { request, .. } => self.receive_watch_request(proxy, now, client, request),
            Event::WatchBytesRead { bytes, .. } => self.step_watches(proxy, now, Input::Taken(client, *bytes)),
            _ => {
                remove_client(proxy, client);
                self.step_watches(proxy, now, Input::Close(client))
            }
        }
    }

    fn open_client_stream(
        &mut self,
        proxy: &mut Proxy,
        now: Nanos,
        subscription: Subscription,
        token: Option<Token>,
        requests: &[pb::WatchRequest],
    ) -> Verdict {
        if now < proxy.down_until {
            self.break_stream(now, subscription);
            return Ok(());
        }
        proxy.streams_opened += 1;
        let client = ClientId(proxy.streams_opened);
        let requires_leader = proxy.setup.leader_required >> (self.link_of_watcher(subscription.client) % 64) & 1 == 1;
        proxy.process.client_ids.insert(subscription, client);
        let stream = ClientStream { subscription, requests: VecDeque::new(), is_reading: false };
        proxy.process.clients.insert(client, stream);
        proxy.stream_checker.observe_open(client, token.clone(), requires_leader);
        self.step_watches(proxy, now, Input::Open { client, token, requires_leader })?;
        requests.iter().try_for_each(|request| self.receive_watch_request(proxy, now, client, request))
    }

    fn receive_watch_request(
        &mut self,
        proxy: &mut Proxy,
        now: Nanos,
        client: ClientId,
        request: &pb::WatchRequest,
    ) -> Verdict {
        let Some(stream) = proxy.process.clients.get_mut(&client) else { return Ok(()) };
        stream.requests.push_back(request.clone());
        proxy.stream_checker.observe_request(now, client, request, self.recorded_revision);
        next_request(proxy, client).map_or(Ok(()), |input| self.step_watches(proxy, now, input))
    }

    fn member_stream_event(&mut self, proxy: &mut Proxy, now: Nanos, from: Subscription, event: &Event) -> Verdict {
        let Some(&upstream) = proxy.process.upstream_ids.get(&from) else { return Ok(()) };
        let stream = &proxy.process.upstreams[&upstream];
        let Event::WatchMessage { bytes, cost, .. } = event else {
            let status = if stream.is_leaderless { Error::NoLeader.into() } else { broken() };
            return self.end_upstreams(proxy, now, &status, |stream| stream.subscription == from);
        };
        if *cost > 0 {
            let read = Event::WatchBytesRead { member: stream.member, subscription: from, bytes: *cost };
            self.send_upstream(now, from, read);
        }
        let response: pb::WatchResponse = wire::message(bytes.clone());
        proxy.stream_checker.observe_member_response(now, &stream.connect, &response);
        self.step_watches(proxy, now, Input::Response(upstream, response))
    }

    /// Ends the proxy's streams to members for which `is_affected` is true.
    pub(super) fn end_upstreams(
        &mut self,
        proxy: &mut Proxy,
        now: Nanos,
        status: &Status,
        is_affected: impl Fn(&MemberStream) -> bool,
    ) -> Verdict {
        let affected = proxy.process.upstreams.iter().filter(|(_, stream)| is_affected(stream));
        for upstream in affected.map(|(&upstream, _)| upstream).collect::<Vec<_>>() {
            self.totals.proxy.upstreams_broken += 1;
            self.remove_upstream(proxy, now, upstream);
            self.step_watches(proxy, now, Input::Ended(upstream, status.clone()))?;
        }
        Ok(())
    }

    /// Passes `input` to the watch state machine, followed by the requests that it asks for, and performs the outputs.
    pub(super) fn step_watches(&mut self, proxy: &mut Proxy, now: Nanos, input: Input) -> Verdict {
        let (mut inputs, mut outputs) = (VecDeque::from([input]), Vec::new());
        while let Some(input) = inputs.pop_front() {
            self.trace.event(now, Kind::Input, proxy.links.start, 0, &[], || format!("proxy <- {input:?}"));
            proxy.process.watches.step(Instant(now), input, &mut outputs);
            for output in outputs.drain(..) {
                self.trace.event(now, Kind::Output, proxy.links.start, 0, &[], || format!("proxy -> {output:?}"));
                inputs.extend(self.perform_proxy_output(proxy, now, output)?);
            }
        }
        self.schedule_wake(proxy, now);
        Ok(())
    }

    /// Performs one output. Returns the input that it asks for, if that is there already.
    fn perform_proxy_output(&mut self, proxy: &mut Proxy, now: Nanos, out: Output) -> Result<Option<Input>, Violation> {
        match out {
            Output::Reply(client, reply) => {
                proxy.stream_checker.check_reply(client, &reply, &mut self.totals.proxy)?;
                let subscription = proxy.process.clients[&client].subscription;
                let (link, at) = self.reply_arrival(now, self.link_of_watcher(subscription.client));
                let (bytes, cost) = (reply.encode_to_vec().into(), cost(&reply));
                self.events.push(at, queue::client(link, 1), Event::WatchMessage { subscription, bytes, cost });
            }
            Output::ReadRequest(client) => {
                proxy.process.clients.get_mut(&client).expect("only open streams are read").is_reading = true;
                return Ok(next_request(proxy, client));
            }
            Output::End(client, status) => {
                proxy.stream_checker.check_end(now, client, &status)?;
                self.totals.proxy.streams_ended += 1;
                self.break_stream(now, remove_client(proxy, client));
            }
            Output::Connect(upstream, connect) => self.open_upstream(proxy, now, upstream, connect),
            Output::RequestProgress(upstream) => {
                let &MemberStream { member, subscription, .. } = &proxy.process.upstreams[&upstream];
                let request = Box::new(progress_request());
                self.send_upstream(now, subscription, Event::WatchRequest { member, subscription, request });
            }
            Output::Disconnect(upstream) => self.remove_upstream(proxy, now, upstream),
        }
        Ok(None)
    }

    fn open_upstream(&mut self, proxy: &mut Proxy, now: Nanos, upstream: UpstreamId, connect: Connect) {
        // As in the server, only members that accept connections get a turn, if there are any.
        let listed = self.members_to_ask();
        let running: Vec<usize> = listed.iter().copied().filter(|&it| self.machines[it].process.is_some()).collect();
        let members = if running.is_empty() { listed } else { running };
        let member = members[usize::try_from(connect.turn % members.len() as u64).expect("few members")];
        proxy.streams_opened += 1;
        let link = proxy.links.start + member % LINKS;
        let subscription = Subscription { client: link - self.clients.len(), connection: proxy.streams_opened };
        let machine = &self.machines[member];
        let has_no_leader = machine.process.as_ref().is_some_and(|it| !machine.paused && it.status().leader.is_none());
        let (requires_leader, is_leaderless) = (connect.requires_leader, connect.requires_leader && has_no_leader);
        if is_leaderless {
            self.break_stream(now, subscription);
        } else {
            let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(connect.create.clone())) };
            let (token, requests) = (connect.token.clone(), vec![create]);
            self.send_upstream(now, subscription, Event::Subscribe { member, subscription, token, requests });
        }
        proxy.process.upstream_ids.insert(subscription, upstream);
        let stream = MemberStream { member, requires_leader, subscription, connect, is_leaderless };
        proxy.process.upstreams.insert(upstream, stream);
    }

    fn remove_upstream(&mut self, proxy: &mut Proxy, now: Nanos, upstream: UpstreamId) {
        let Some(stream) = proxy.process.upstreams.remove(&upstream) else { return };
        proxy.process.upstream_ids.remove(&stream.subscription);
        self.close_upstream(now, &stream);
    }

    pub(super) fn close_upstream(&mut self, now: Nanos, &MemberStream { member, subscription, .. }: &MemberStream) {
        self.send_upstream(now, subscription, Event::Unsubscribe { member, subscription });
    }

    fn send_upstream(&mut self, now: Nanos, subscription: Subscription, event: Event) {
        let link = self.link_of_watcher(subscription.client);
        let at = self.request_arrival(now, link);
        self.events.push(at, queue::client(link, 0), event);
    }
}

/// The client's next request, if it has arrived and the proxy has asked for it.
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
