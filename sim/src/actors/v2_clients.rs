//! Clients of the v2 API. Some read and write, and the others watch. Each request goes to a random member.

use std::ops::Range;

use super::Actor;
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::CallId;
use crate::env::member::v2::{Received, Sent, Task};
use crate::env::timeline::TimelineEvent;
use crate::oracles::Oracles;
use crate::plan::swarm::pick;
use crate::plan::workload::caller;
use crate::plan::workload::v2::{Known, Op, Watch};

/// The most clients that read and write. As many again watch.
const WRITERS_MAX: usize = 3;

#[derive(Default)]
struct Client {
    /// The number of the next step, which is also the timeout of the open request. Other steps are ignored.
    timer: u64,
    /// The open request: its call number, its member and that member's epoch.
    open: Option<(u64, usize, u64)>,
    /// The watch to resume.
    watch: Option<Watch>,
}

/// The v2 clients of a run. The default has none.
#[derive(Default)]
pub(crate) struct V2Clients {
    links: Range<usize>,
    clients: Vec<Client>,
    /// The longest pause of a client between two reads or writes.
    pause: Nanos,
    calls: u64,
    /// The highest index that any client has seen.
    seen: u64,
    known: Known,
}

impl Actor for V2Clients {
    fn links(&self) -> Range<usize> {
        self.links.clone()
    }

    fn step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, link: usize, timer: u64) {
        let number = link - self.links.start;
        let client = &mut self.clients[number];
        if timer != client.timer {
            return;
        }
        if let Some((call, member, epoch)) = client.open.take() {
            let text = if client.watch.is_some() { "answered until the client closes it" } else { "timed out" };
            env.recorder.note(now, || TimelineEvent::RequestEnded { client: link, call, text: text.into() });
            if client.watch.is_some() {
                send(env, now, link, (member, epoch), Task::Close(call));
            }
        }
        self.calls += 1;
        let rng = &mut env.client_links[link].rng;
        let op = if env.stage.clients_are_active() && number.is_multiple_of(2) {
            Op::draw(rng, self.calls, &self.known)
        } else if env.stage.clients_are_active() {
            let watch = client.watch.filter(|_| rng.chance(19, 20)).unwrap_or_else(|| Watch::draw(rng, self.seen));
            Op::Watch(*client.watch.insert(watch))
        } else if number > 0 || env.setup.policies.quota_bytes.is_none() {
            return;
        } else if oracles.v2().has_only_permanent_nodes() {
            // The probes of the final phase need the space.
            Op::delete_all(self.calls)
        } else {
            return self.schedule_step(env, link, now + 100 * MILLI);
        };
        let timeout = pick(rng, &[(1, 50 * MILLI), (4, SECOND), (2, 3 * SECOND)]);
        let members = oracles.members_to_ask(env);
        let member = caller::pick(&mut env.client_links[link].rng, &members);
        env.trace.event(now, Kind::Client, link, self.calls, &[], || {
            format!("v2 {} asks {member} {op}", self.calls, member = Name(member))
        });
        // A member without a process refuses the connection.
        if env.machines[member].process.is_none() {
            return self.schedule_step(env, link, now + 10 * MILLI);
        }
        let epoch = env.machines[member].epoch;
        client.open = Some((self.calls, member, epoch));
        let (call, text) = (self.calls, || format!("v2 {op}"));
        env.recorder.note(now, || TimelineEvent::RequestSent { client: link, call, member, text: text() });
        let sent = Sent { id: CallId { client: link, call: self.calls }, op, at: now, seen: self.seen };
        send(env, now, link, (member, epoch), Task::Arrive(sent));
        self.schedule_step(env, link, now + timeout);
    }

    fn pauses_when_quiet(&self) -> bool {
        true
    }

    fn is_idle(&self) -> bool {
        self.clients.iter().all(|client| client.open.is_none())
    }
}

impl V2Clients {
    /// Starts the clients, if the seed has any. A run without clients of v3 keys has none.
    pub(crate) fn start(env: &mut Env) -> Self {
        let Some(pause) = env.setup.v2_pause.filter(|_| !env.is_embedded) else { return Self::default() };
        let links = env.add_client_links(2 * env.setup.clients.min(WRITERS_MAX));
        env.serves_v2 = !links.is_empty();
        let clients = links.clone().map(|_| Client::default()).collect();
        let mut all = Self { links: links.clone(), clients, pause, ..Self::default() };
        let from = env.setup.clients_from;
        links.for_each(|link| all.schedule_step(env, link, from));
        all
    }

    /// Handles a reply, or a line of a watch.
    pub(crate) fn receive(&mut self, env: &mut Env, now: Nanos, call: CallId, received: &Received) {
        let Received { index, body, continues } = received;
        let modified = body["node"]["modifiedIndex"].as_u64();
        let newest = index.or(modified).unwrap_or(0);
        env.trace.event(now, Kind::Client, call.client, newest, &[], || format!("v2 {} gets {body}", call.call));
        let client = &mut self.clients[call.client - self.links.start];
        if client.open.is_none_or(|(open, ..)| open != call.call) {
            return;
        }
        self.seen = self.seen.max(newest);
        let (key, value) = (body["node"]["key"].as_str(), body["node"]["value"].as_str());
        // In-order keys, whose names are numbers, are never compared.
        if let (Some(key), Some(value), Some(modified)) = (key, value, modified)
            && !key.contains('0')
        {
            self.known.insert(key.into(), (value.into(), modified));
        }
        if let Some(watch) = &mut client.watch {
            let next = modified.map(|it| it + 1).or(watch.from).or(index.map(|it| it + 1));
            watch.from = next.filter(|_| body["errorCode"] != 401);
        }
        if !continues {
            env.recorder.note(now, || {
                let text = body["message"].as_str().map_or("answered".into(), |message| format!("refused, {message}"));
                TimelineEvent::RequestEnded { client: call.client, call: call.call, text }
            });
            client.open = None;
            let pause = if client.watch.is_some() { 20 * MILLI } else { self.pause };
            let at = now + MILLI + env.client_links[call.client].rng.below(pause);
            self.schedule_step(env, call.client, at);
        }
    }

    /// Replaces the next step of the client on `link`.
    fn schedule_step(&mut self, env: &mut Env, link: usize, at: Nanos) {
        let timer = &mut self.clients[link - self.links.start].timer;
        *timer += 1;
        env.events.push(at, queue::client(link, 2), Event::ClientStep { link, timer: *timer });
    }
}

fn send(env: &mut Env, now: Nanos, link: usize, (member, epoch): (usize, u64), task: Task) {
    env.send_from_client(now, link, Event::V2Task { member, epoch, task: Box::new(task) });
}
