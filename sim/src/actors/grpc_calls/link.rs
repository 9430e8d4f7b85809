//! The requests and watch streams that gRPC calls make, and their records for the oracles.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_api::etcdserverpb as pb;
use quorate_core::{LeaseId, Ttl};
use quorate_jepsen::history::Op;
use quorate_jepsen::wire;
use quorate_member::rpc::Rpc;

use super::Head;
use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::event::Event;
use crate::env::member::{CallId, Subscription};
use crate::oracles::{Oracles, Violation};
use crate::plan::call::Answer;
use crate::plan::workload::client::ClientRequest;

/// A member that leaves a request unanswered for this long counts as disconnected.
const REQUEST_TIMEOUT: Nanos = 30 * SECOND;

/// The client link that all calls share.
pub(super) struct Link {
    pub(super) number: usize,
    /// The number of the latest request or watch stream.
    last: u64,
    requests: BTreeMap<u64, Pending>,
    /// The call that owns each watch stream.
    streams: BTreeMap<Subscription, u64>,
}

struct Pending {
    call: u64,
    rpc: Rpc,
    sent: Nanos,
    /// The request, if it is part of the history.
    recorded: Option<ClientRequest>,
}

impl Link {
    pub(super) fn new(env: &mut Env) -> Self {
        Self { number: env.add_client_links(1).start, last: 0, requests: BTreeMap::new(), streams: BTreeMap::new() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// Sends a request on behalf of `call`.
    pub(super) fn request(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        (call, head): (u64, &Head),
        (rpc, bytes): (Rpc, Bytes),
    ) {
        let mut op = wire::operation(rpc.path(), &bytes);
        match &mut op {
            // An application may grant any ID again.
            Some(Op::LeaseGrant { id: Some(id), .. }) => oracles.leases.allow_early_end(*id),
            // Outside a txn, a negative revision means the latest one.
            Some(Op::Range(range)) => range.revision = range.revision.filter(|revision| revision.0 > 0),
            _ => {}
        }
        env.workload_requests += 1;
        self.last += 1;
        let recorded = op.map(|op| oracles.invoke(now, self.number, op));
        if let Some(request) = recorded.as_ref().filter(|_| !env.is_embedded) {
            oracles.audit.observe_request(now, self.number, self.last, request, head.token.as_ref());
        }
        self.requests.insert(self.last, Pending { call, rpc, sent: now, recorded });
        let id = CallId { client: self.number, call: self.last };
        env.send_call(now, head.member, id, (rpc, bytes), head.token.clone(), REQUEST_TIMEOUT);
    }

    /// Records the answer to a request. Returns the request's call, or `None` if the request has already ended.
    pub(super) fn end_request(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        request: CallId,
        answer: &Answer,
    ) -> Result<Option<u64>, Violation> {
        let Some(Pending { call, rpc, sent, recorded }) = self.requests.remove(&request.call) else { return Ok(None) };
        if let Some(ClientRequest::Op(id, op)) = recorded {
            oracles.history.record_end(env, now, id, &op, Some(answer.clone()))?;
        }
        if let (Rpc::LeaseGrant | Rpc::LeaseKeepAlive, Ok(bytes)) = (rpc, answer) {
            // Both replies begin with the same fields.
            let pb::LeaseKeepAliveResponse { id, ttl, .. } = wire::message(bytes.clone());
            if ttl > 0 {
                oracles.leases.check_ttl_reply(LeaseId(id), Ttl(ttl), sent)?;
            } else {
                oracles.leases.check_missing(LeaseId(id), now)?;
            }
        }
        Ok(Some(call))
    }

    /// Opens a watch stream on behalf of `call`.
    pub(super) fn subscribe(&mut self, env: &mut Env, now: Nanos, call: u64, head: &Head) -> Subscription {
        self.last += 1;
        let subscription = Subscription { client: self.number - env.setup.clients, connection: self.last };
        self.streams.insert(subscription, call);
        let (member, token) = (head.member, head.token.clone());
        self.send(env, now, Event::Subscribe { member, subscription, token, requests: Vec::new() });
        subscription
    }

    pub(super) fn unsubscribe(&mut self, env: &mut Env, now: Nanos, member: usize, subscription: Subscription) {
        self.streams.remove(&subscription);
        self.send(env, now, Event::Unsubscribe { member, subscription });
    }

    /// Returns the call that owns an open watch stream.
    pub(super) fn call_of(&self, subscription: Subscription) -> Option<u64> {
        self.streams.get(&subscription).copied()
    }

    pub(super) fn send(&self, env: &mut Env, now: Nanos, event: Event) {
        env.send_from_client(now, self.number, event);
    }
}
