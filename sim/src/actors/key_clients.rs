//! Clients that read and write keys and hold leases. Each has one request in flight at a time.

use std::ops::Range;

use quorate_api::etcdserverpb as pb;
use quorate_core::Ttl;
use quorate_core::error::Error;
use quorate_core::request::{PutRequest, RangeRequest, SortOrder, SortTarget};
use quorate_jepsen::history::{Observation, Op, Response};
use quorate_member::rpc::Rpc;

use super::{Actor, Outgoing};
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::CallId;
use crate::env::situations::Situation;
use crate::oracles::{Oracles, Verdict};
use crate::plan::call::{Answer, CallError};
use crate::plan::script::TokenChoice;
use crate::plan::swarm::Stream;
use crate::plan::wire;
use crate::plan::workload::Generator;
use crate::plan::workload::background_task::BackgroundTask;
use crate::plan::workload::client::{Client, ClientRequest, Step, encode_request};
use crate::plan::workload::credentials::Credentials;
use crate::plan::workload::extremes::Extremes;

/// The clients of keys and leases. Their links come first, so a client's number is also its link.
pub(crate) struct KeyClients {
    pub(super) clients: Vec<Client>,
    extremes: Extremes,
    /// In a run with a proxy, the range that each client may repeat in its next step.
    repeatable: Vec<Option<RangeRequest>>,
    /// The answers that the embedding program has not taken yet, each with its client. `None` is a timeout.
    pub(crate) external_answers: Vec<(usize, Option<Answer>)>,
}

impl Actor for KeyClients {
    fn links(&self) -> Range<usize> {
        0..self.clients.len()
    }

    fn reseed(&mut self, sample: u64) {
        self.extremes.reseed(sample);
        self.clients.iter_mut().for_each(|client| client.reseed(sample));
    }

    fn schedule(&mut self, env: &mut Env) {
        if env.setup.script.is_some() {
            return;
        }
        for client in 0..env.setup.clients {
            let at = env.setup.clients_from + env.client_links[client].rng.below(SECOND);
            env.events.push(at, queue::client(client, 2), Event::ClientStep { link: client, timer: 0 });
        }
    }

    fn step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, link: usize, _: u64) {
        if !env.stage.clients_are_active() {
            return;
        }
        let members = env.members();
        let client = &mut self.clients[link];
        if client.caller.pending.is_some() || env.setup.script.is_some() {
            return;
        }
        if client.wants_to_switch() {
            client.switch_member(&members);
        }
        if (link as u64 ^ env.setup.seed).is_multiple_of(3) {
            // Like etcd's Go client, this one takes its open connections in turn, even that of a paused or isolated member.
            let mut next = (1..=env.machines.len()).map(|step| (client.caller.member + step) % env.machines.len());
            let is_open = |at: &usize| {
                env.machines[*at].process.as_ref().map_or(env.machines[*at].has_guest, |it| it.accepts_streams())
            };
            client.caller.member = next.find(is_open).unwrap_or(client.caller.member);
        }
        let login = env.credentials.get_mut(link).and_then(Credentials::login);
        let is_login = login.is_some();
        // Only a repeated serializable range can hit the proxy's cache.
        let repeated = self.repeatable[link].take().filter(|_| env.client_links[link].rng.chance(1, 2));
        let next = || repeated.map_or_else(|| client.step(now), |range| Step::Op(Op::Range(range)));
        let request = match login.map_or_else(next, Step::Background) {
            Step::Background(task) => ClientRequest::Background(task),
            Step::Op(mut op) => {
                env.totals.extreme_requests += u64::from(self.extremes.apply(&mut op));
                if let Op::Range(range) = &op
                    && !client.only_reads()
                    && env.setup.proxy.is_some()
                {
                    self.repeatable[link] = Some(RangeRequest { serializable: true, ..range.clone() });
                }
                oracles.invoke(now, link, op)
            }
            Step::KeepAlive(id) => ClientRequest::KeepAlive(id),
            Step::TimeToLive(id) => ClientRequest::TimeToLive(id),
        };
        let token = env.credentials.get_mut(link).filter(|_| !is_login).and_then(Credentials::next_token);
        let mut timeout = self.clients[link].request_timeout();
        if link % 2 == 1 && !env.stage.is_final() {
            // Half of the clients are impatient. Otherwise all of them could wait for one faulty member during the next faults.
            timeout = timeout.min(env.setup.knobs.election / 2);
        }
        self.send_request(env, oracles, now, link, Outgoing { request, token, timeout });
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
        match answer {
            Some(answer) => self.client_answered(env, oracles, now, call, answer),
            None => self.client_timed_out(env, oracles, now, call),
        }
    }

    fn is_idle(&self) -> bool {
        self.clients.iter().all(|client| client.caller.pending.is_none())
    }
}

impl KeyClients {
    pub(super) fn new(env: &mut Env) -> Self {
        env.add_client_links(env.setup.clients);
        let setup = &env.setup;
        if setup.policies.auth {
            let credentials = |n| Credentials::new(setup.stream(Stream::Operator, 100 + n), n);
            env.credentials = (0..setup.clients).map(credentials).collect();
        }
        let client = |n| {
            let generator = Generator::new(setup.stream(Stream::Workload, n), n, setup.keys, setup.mix);
            Client::new(generator, n % setup.members)
        };
        let clients = (0..setup.clients).map(client).collect();
        Self {
            clients,
            extremes: Extremes::draw(setup),
            repeatable: vec![None; setup.clients],
            external_answers: Vec::new(),
        }
    }

    /// Makes `client` send its next requests to `member`.
    pub(crate) fn choose_member(&mut self, client: usize, member: usize) {
        self.clients[client].caller.member = member;
    }

    /// Sends a request of client `number` to its current member.
    pub(crate) fn send_request(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        number: usize,
        Outgoing { request, token, timeout }: Outgoing,
    ) {
        env.workload_requests += 1;
        let client = &mut self.clients[number];
        let member = client.caller.member;
        let (rpc, bytes) = encode_request(&request);
        let text = if env.trace.has_log() {
            format!("asks {member} {request:?}", member = Name(member))
        } else {
            String::new()
        };
        env.trace.event(now, Kind::Client, number, rpc as u64, &bytes, || text);
        let call = CallId { client: number, call: client.caller.send(request.clone(), now) };
        if let ClientRequest::TimeToLive(id) = request {
            oracles.leases.observe_time_to_live_request(call, id, now, oracles.history.newest_revision);
        }
        oracles.audit.observe_request(now, number, call.call, &request, token.as_ref());
        let token_choice = TokenChoice::of(token.as_ref(), env.credentials.get(number));
        env.record_request(now, call, member, (rpc, &bytes), token_choice, timeout);
        let encoded = match request {
            ClientRequest::Op(_, Op::Compact(at)) if self.extremes.compacts_physically(number) => {
                wire::physical_compaction(at)
            }
            _ if is_streamed(env, number, &request) => (Rpc::RangeStream, bytes),
            _ => (rpc, bytes),
        };
        env.situations.note_if(encoded.0 == Rpc::RangeStream && token.is_some(), Situation::AuthorizedStream);
        env.send_call(now, member, call, encoded, token, timeout);
    }

    fn client_answered(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: CallId,
        answer: Answer,
    ) -> Verdict {
        let Some(pending) = self.clients[call.client].caller.finish(call.call) else { return Ok(()) };
        env.recorder.note_end(now, call, Some(&answer));
        let failed = matches!(answer, Err(CallError::Broken | CallError::Refused));
        if env.is_embedded {
            self.external_answers.push((call.client, Some(answer.clone())));
        }
        if let Some(credentials) = env.credentials.get_mut(call.client) {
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
                    oracles.leases.check_missing(*lease, now)?;
                }
                if oracles.history.record_end(env, now, id, &op, Some(answer.clone()))? {
                    self.client_learns(env, oracles, now, call.client, (&op, pending.sent), answer)?;
                }
            }
            ClientRequest::KeepAlive(id) => {
                if let Ok(bytes) = answer {
                    let reply: pb::LeaseKeepAliveResponse = wire::message(bytes);
                    if reply.ttl > 0 {
                        oracles.leases.check_ttl_reply(id, Ttl(reply.ttl), pending.sent)?;
                        if let Some(reference) = &oracles.reference {
                            oracles.suspicions.tolerate(reference.lifetimes.check_renewal(id, pending.sent))?;
                        }
                        env.totals.renewals += 1;
                        self.clients[call.client].renewed(now, reply.header.map_or(0, |header| header.raft_term));
                    } else {
                        oracles.leases.check_missing(id, now)?;
                        self.clients[call.client].held_lease = None;
                    }
                }
            }
            ClientRequest::TimeToLive(_) => match answer {
                Ok(bytes) => {
                    let reply = wire::message(bytes);
                    let verdict = oracles.leases.check_time_to_live_reply(call, now, &reply);
                    oracles.suspicions.tolerate(verdict.map(drop))?;
                    let revision = quorate_core::Revision(reply.header.map_or(0, |header| header.revision));
                    oracles.history.newest_revision = oracles.history.newest_revision.max(revision);
                    oracles.history.recorded.observe(now, Observation::Revision(revision));
                }
                Err(_) => oracles.leases.drop_time_to_live_request(call),
            },
        }
        let members = env.members();
        let client = &mut self.clients[call.client];
        if failed {
            client.switch_member(&members);
        }
        let at = now + client.think_time(env.setup.think);
        env.events.push(at, queue::client(call.client, 2), Event::ClientStep { link: call.client, timer: 0 });
        Ok(())
    }

    fn client_timed_out(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, call: CallId) -> Verdict {
        let members = env.members();
        let Some(pending) = self.clients[call.client].caller.finish(call.call) else { return Ok(()) };
        if env.is_embedded {
            self.external_answers.push((call.client, None));
        }
        env.trace.event(now, Kind::Client, call.client, call.call, &[], || format!("{call:?} times out"));
        env.recorder.note_end(now, call, None);
        match pending.request {
            ClientRequest::Op(id, op) => drop(oracles.history.record_end(env, now, id, &op, None)?),
            ClientRequest::TimeToLive(_) => oracles.leases.drop_time_to_live_request(call),
            ClientRequest::KeepAlive(_) | ClientRequest::Background(_) => {}
        }
        let client = &mut self.clients[call.client];
        client.switch_member(&members);
        let at = now + client.think_time(env.setup.think);
        env.events.push(at, queue::client(call.client, 2), Event::ClientStep { link: call.client, timer: 0 });
        Ok(())
    }

    /// Passes the result of a successful operation to the client and the oracles.
    fn client_learns(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        client: usize,
        (op, sent): (&Op, Nanos),
        answer: Answer,
    ) -> Verdict {
        let Ok(bytes) = answer else { return Ok(()) };
        let response = wire::decode(op, bytes);
        self.clients[client].observe_revision(response.revision());
        match (op, response) {
            (Op::Compact(revision), _) => {
                env.totals.compactions += 1;
                for client in &mut self.clients {
                    client.known.compacted = client.known.compacted.max(*revision);
                }
            }
            (_, Response::LeaseGrant(lease, _)) => {
                self.clients[client].granted(now, lease.id, lease.ttl);
                env.recorder.record_granted_lease(client, &Op::LeaseGrant { id: Some(lease.id), ttl: lease.ttl });
                oracles.leases.check_ttl_reply(lease.id, lease.ttl, sent)?;
            }
            (Op::LeaseRevoke(id), _) => {
                oracles.leases.observe_revocation(*id, now);
                self.clients[client].revoked(*id);
            }
            _ => {}
        }
        Ok(())
    }
}

/// Whether the client sends this request as a `RangeStream`. Clients with odd numbers stream every range that can
/// be streamed.
fn is_streamed(env: &Env, client: usize, request: &ClientRequest) -> bool {
    let ClientRequest::Op(_, Op::Range(range)) = request else { return false };
    let is_in_order = range.sort_target == SortTarget::Key && range.sort_order != SortOrder::Descend;
    let streams = client % 2 == 1 && !env.is_embedded;
    streams && is_in_order && !range.is_filtered()
}
