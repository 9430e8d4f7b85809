//! Unary calls through the proxy. A call that the cache does not answer continues to the member that its client chose.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::Instant;
use quorate_member::proxy::cache::{Change, Lookup, Read, revision_of_reply};
use quorate_member::rpc::Rpc;

use super::Proxy;
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::CallId;
use crate::oracles::{Verdict, Violation};
use crate::plan::call::{Answer, CallError};
use crate::plan::wire;
use crate::plan::workload::Token;

/// A call that waits for its member.
pub(crate) struct PendingCall {
    id: CallId,
    member: usize,
    rpc: Rpc,
    token: Option<Token>,
    request: Bytes,
    arrived: Nanos,
    effect: Effect,
}

/// The effect of a call on the cache.
enum Effect {
    Read(Read),
    Change(Change),
}

impl Proxy {
    /// Handles an event of a call that passes through the proxy. Returns whether the proxy has consumed the event.
    pub(crate) fn intercept_call(&mut self, env: &mut Env, now: Nanos, event: &Event) -> Result<bool, Violation> {
        match event {
            // The probe and the administrators address particular members.
            Event::Request { call, .. }
                if call.client == env.link_of_probe() || env.admin_links.contains(&call.client) =>
            {
                Ok(false)
            }
            // A paused member gets its requests again later, and the proxy repeats some reads.
            Event::Request { call, .. } if self.process.calls.contains_key(&(call.client, call.call)) => Ok(false),
            Event::Request { call, .. } if self.serves(call.client) && now < self.down_until => {
                env.send_answer(now, *call, Err(CallError::Broken));
                Ok(true)
            }
            &Event::Request { member, call: id, rpc, ref token, ref bytes } if self.serves(id.client) => {
                let effect = match rpc {
                    Rpc::Range => {
                        let request: pb::RangeRequest = wire::message(bytes.clone());
                        match self.process.cache.lookup(Instant(now), token.clone(), request.clone()) {
                            Lookup::Miss(read) => Effect::Read(read),
                            Lookup::Hit(reply) => {
                                let compacted = compacted_on_all_members(env);
                                self.cache_checker.check_hit(now, token.as_ref(), &request, &reply, compacted)?;
                                env.totals.proxy.cache_hits += 1;
                                env.send_answer(now, id, Ok(reply.encode_to_vec().into()));
                                return Ok(true);
                            }
                        }
                    }
                    _ => match change(rpc, bytes) {
                        Some(change) => Effect::Change(change),
                        None => return Ok(false),
                    },
                };
                let (token, request) = (token.clone(), bytes.clone());
                let call = PendingCall { id, member, rpc, token, request, arrived: now, effect };
                self.process.calls.insert((id.client, id.call), call);
                Ok(false)
            }
            Event::Answer { call, answer } => self.end_proxied_call(env, now, *call, answer),
            // A client that gives up cancels its call.
            Event::RequestTimeout { call } => self.end_proxied_call(env, now, *call, &Err(CallError::Broken)),
            _ => Ok(false),
        }
    }

    /// Updates the cache at the end of a call. Returns whether the proxy retries the call instead of answering the
    /// client.
    fn end_proxied_call(&mut self, env: &mut Env, now: Nanos, id: CallId, end: &Answer) -> Result<bool, Violation> {
        let Some(call) = self.process.calls.remove(&(id.client, id.call)) else { return Ok(false) };
        match (call.effect, end) {
            (Effect::Change(change), _) => {
                let revision = end.as_ref().ok().and_then(|reply| revision_of_reply(reply));
                self.process.cache.changed(Instant(now), &change, revision);
                if let Ok(reply) = end {
                    self.cache_checker.observe_reply(now, call.rpc, &call.request, reply);
                    self.repeat_reads(env, now)?;
                }
            }
            (Effect::Read(read), Ok(reply)) => {
                let (request, reply) = (wire::message(call.request.clone()), wire::message(reply.clone()));
                let Some(again) = self.process.cache.finish(read, &reply) else {
                    self.cache_checker.check_read((call.arrived, now), call.token, request, reply)?;
                    return Ok(false);
                };
                let (bytes, token) = (again.request().encode_to_vec().into(), call.token.clone());
                let request = Event::Request { member: call.member, call: id, rpc: Rpc::Range, token, bytes };
                env.events.push(now + 1, queue::client(self.links.start, 3), request);
                self.process.calls.insert((id.client, id.call), PendingCall { effect: Effect::Read(again), ..call });
                return Ok(true);
            }
            (Effect::Read(_), Err(_)) => {}
        }
        Ok(false)
    }

    /// Repeats the latest reads and some older ones, and checks what the cache answers. The workloads alone rarely
    /// repeat a request. Some repetitions are linearizable or have another read's token.
    pub(crate) fn repeat_reads(&mut self, env: &Env, now: Nanos) -> Verdict {
        for n in 0..8 {
            let back = if n < 4 { n } else { self.rng.below(1 << (2 * n - 4)) as usize };
            let Some((mut token, mut request)) = self.cache_checker.recent_read(back) else { break };
            request.serializable = self.rng.chance(7, 8);
            if self.rng.chance(1, 8) {
                token = self.cache_checker.recent_read(back + 1).and_then(|(token, _)| token);
            }
            if let Lookup::Hit(reply) = self.process.cache.lookup(Instant(now), token.clone(), request.clone()) {
                self.cache_checker.check_hit(now, token.as_ref(), &request, &reply, compacted_on_all_members(env))?;
            }
        }
        Ok(())
    }
}

/// Fails a call immediately, before its member's answer can arrive.
pub(crate) fn break_call(env: &mut Env, now: Nanos, call: &PendingCall) {
    let broken = Event::Answer { call: call.id, answer: Err(CallError::Broken) };
    env.events.push(now, queue::client(call.id.client, 1), broken);
}

/// Returns the revision below which every running member refuses to read.
fn compacted_on_all_members(env: &Env) -> i64 {
    if env.machines.iter().any(|machine| machine.has_guest) {
        return 0; // A model etcd may be behind all Quorate members.
    }
    let processes = env.machines.iter().filter_map(|machine| machine.process.as_ref());
    processes.map(|process| process.published().view.compacted().0).min().unwrap_or(0)
}

/// Returns what a request may change. As in the server, that depends on the contents for key requests, and on the
/// path otherwise.
fn change(rpc: Rpc, request: &Bytes) -> Option<Change> {
    match rpc {
        Rpc::Put => Some(Change::of_put(&wire::message(request.clone()))),
        Rpc::DeleteRange => Some(Change::of_delete(&wire::message(request.clone()))),
        Rpc::Txn => Some(Change::of_txn(&wire::message(request.clone()))),
        _ => Change::of_method(rpc.path()),
    }
}
