//! Unary calls through the proxy. A call that the cache does not answer continues to the member that its client chose.

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::Instant;
use quorate_node::proxy::cache::{Change, Lookup, Read, revision_of_reply};

use super::Proxy;
use crate::env::member::CallId;
use crate::oracles::{Verdict, Violation};
use crate::plan::call::{Answer, CallError, Rpc};
use crate::plan::wire;
use crate::plan::workload::Token;
use crate::time::Nanos;
use crate::world::World;
use crate::world::event::{Event, queue};

/// A call that waits for its member.
pub(super) struct PendingCall {
    id: CallId,
    member: usize,
    rpc: Rpc,
    token: Option<Token>,
    request: Bytes,
    arrived: Nanos,
    effect: Effect,
}

/// What the end of a call means for the cache.
enum Effect {
    Read(Read),
    Change(Change),
}

impl World {
    /// Shows the proxy an event of a call that passes it. Returns whether the event goes no further.
    pub(super) fn intercept_call(&mut self, proxy: &mut Proxy, now: Nanos, event: &Event) -> Result<bool, Violation> {
        match event {
            // The probe and the administrators address particular members.
            Event::Request { call, .. }
                if call.client == self.link_of_probe() || self.admin_of(call.client).is_some() =>
            {
                Ok(false)
            }
            // A paused member gets its requests again later, and the proxy repeats some reads.
            Event::Request { call, .. } if proxy.process.calls.contains_key(&(call.client, call.call)) => Ok(false),
            Event::Request { call, .. } if proxy.serves(call.client) && now < proxy.down_until => {
                self.send_answer(now, *call, Err(CallError::Broken));
                Ok(true)
            }
            &Event::Request { member, call: id, rpc, ref token, ref bytes } if proxy.serves(id.client) => {
                let effect = match rpc {
                    Rpc::Range => {
                        let request: pb::RangeRequest = wire::message(bytes.clone());
                        match proxy.process.cache.lookup(Instant(now), token.clone(), request.clone()) {
                            Lookup::Miss(read) => Effect::Read(read),
                            Lookup::Hit(reply) => {
                                let compacted = self.compacted_on_all_members();
                                proxy.cache_checker.check_hit(now, token.as_ref(), &request, &reply, compacted)?;
                                self.totals.proxy.cache_hits += 1;
                                self.send_answer(now, id, Ok(reply.encode_to_vec().into()));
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
                proxy.process.calls.insert((id.client, id.call), call);
                Ok(false)
            }
            Event::Answer { call, answer } => self.end_proxied_call(proxy, now, *call, answer),
            // A client that gives up cancels its call.
            Event::RequestTimeout { call } => self.end_proxied_call(proxy, now, *call, &Err(CallError::Broken)),
            _ => Ok(false),
        }
    }

    /// Updates the cache at the end of a call. Returns whether the proxy asks again instead of answering the client.
    fn end_proxied_call(&mut self, proxy: &mut Proxy, now: Nanos, id: CallId, end: &Answer) -> Result<bool, Violation> {
        let Some(call) = proxy.process.calls.remove(&(id.client, id.call)) else { return Ok(false) };
        match (call.effect, end) {
            (Effect::Change(change), _) => {
                let revision = end.as_ref().ok().and_then(|reply| revision_of_reply(reply));
                proxy.process.cache.changed(Instant(now), &change, revision);
                if let Ok(reply) = end {
                    proxy.cache_checker.observe_change(now, call.rpc, &call.request, reply);
                    self.repeat_reads(proxy, now)?;
                }
            }
            (Effect::Read(read), Ok(reply)) => {
                let (request, reply) = (wire::message(call.request.clone()), wire::message(reply.clone()));
                let Some(again) = proxy.process.cache.finish(read, &reply) else {
                    proxy.cache_checker.check_read((call.arrived, now), call.token, request, reply)?;
                    return Ok(false);
                };
                let (bytes, token) = (again.request().encode_to_vec().into(), call.token.clone());
                let request = Event::Request { member: call.member, call: id, rpc: Rpc::Range, token, bytes };
                self.events.push(now + 1, queue::client(proxy.links.start, 3), request);
                proxy.process.calls.insert((id.client, id.call), PendingCall { effect: Effect::Read(again), ..call });
                return Ok(true);
            }
            (Effect::Read(_), Err(_)) => {}
        }
        Ok(false)
    }

    /// Repeats the latest reads and some older ones, and checks what the cache answers. The workloads alone rarely
    /// repeat a request. Some repetitions are linearizable or have another read's token.
    pub(super) fn repeat_reads(&mut self, proxy: &mut Proxy, now: Nanos) -> Verdict {
        for n in 0..8 {
            let back = if n < 4 { n } else { proxy.rng.below(1 << (2 * n - 4)) as usize };
            let Some((mut token, mut request)) = proxy.cache_checker.recent_read(back) else { break };
            request.serializable = proxy.rng.chance(7, 8);
            if proxy.rng.chance(1, 8) {
                token = proxy.cache_checker.recent_read(back + 1).and_then(|(token, _)| token);
            }
            if let Lookup::Hit(reply) = proxy.process.cache.lookup(Instant(now), token.clone(), request.clone()) {
                proxy.cache_checker.check_hit(
                    now,
                    token.as_ref(),
                    &request,
                    &reply,
                    self.compacted_on_all_members(),
                )?;
            }
        }
        Ok(())
    }

    /// Ends a call at once, before its member's answer can arrive.
    pub(super) fn break_call(&mut self, now: Nanos, call: &PendingCall) {
        let broken = Event::Answer { call: call.id, answer: Err(CallError::Broken) };
        self.events.push(now, queue::client(call.id.client, 1), broken);
    }

    /// Every running member refuses to read revisions below this one.
    fn compacted_on_all_members(&self) -> i64 {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        processes.map(|process| process.published().view.compacted().0).min().unwrap_or(0)
    }
}

/// What a request may change, determined as in the server: by its contents for keys, and by its path otherwise.
fn change(rpc: Rpc, request: &Bytes) -> Option<Change> {
    match rpc {
        Rpc::Put => Some(Change::of_put(&wire::message(request.clone()))),
        Rpc::DeleteRange => Some(Change::of_delete(&wire::message(request.clone()))),
        Rpc::Txn => Some(Change::of_txn(&wire::message(request.clone()))),
        _ => {
            let method = format!("{rpc:?}");
            let is_auth = ["Auth", "User", "Role"].iter().any(|prefix| method.starts_with(prefix));
            let service = if is_auth { "Auth" } else { method.starts_with("Lease").then_some("Lease")? };
            Change::of_method(&format!("/etcdserverpb.{service}/{method}"))
        }
    }
}
