//! Whole gRPC calls on simulated members: unary calls, streams, and the calls of the Lock and Election services.
//!
//! This actor takes the place of the server's tasks for these calls. It turns each call into requests and watch streams
//! on one member, and records their operations in the history. Its users are the clients in `service_clients.rs` and
//! the applications behind `Cluster::channel`.

mod call;
mod link;
mod recipes;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quorate_member::rpc::Rpc;

use self::call::{Call, Context, Progress};
use self::link::Link;
use super::Actor;
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::env::member::{CallId, Subscription};
use crate::oracles::{Oracles, Verdict};
use crate::plan::call::{Answer, CallError};
use crate::plan::workload::Token;

/// The destination and the metadata of a call.
#[derive(Clone, Debug)]
pub(crate) struct Head {
    /// The client's number in the timeline.
    pub(crate) client: usize,
    pub(crate) member: usize,
    pub(crate) rpc: Rpc,
    pub(crate) token: Option<Token>,
    /// The call requires a leader. (etcd: metadata `hasleader`)
    pub(crate) wants_leader: bool,
}

/// An action of a call's client.
#[derive(Debug)]
pub(crate) enum Input {
    Message(Bytes),
    /// The client sends no more messages, but still reads replies.
    HalfClose,
    /// The client has left.
    Cancel,
}

/// A part of a call's response.
#[derive(Debug)]
pub(crate) enum Output {
    /// The member has accepted a call that returns a stream.
    Accepted,
    Message(Bytes),
    End(Result<(), CallError>),
}

/// The open calls on all members, by number.
pub(crate) struct GrpcCalls {
    link: Link,
    calls: BTreeMap<u64, Call>,
    calls_opened: u64,
    outputs: Vec<(u64, Output)>,
}

impl GrpcCalls {
    pub(super) fn new(env: &mut Env) -> Self {
        Self { link: Link::new(env), calls: BTreeMap::new(), calls_opened: 0, outputs: Vec::new() }
    }

    /// Returns the link of the calls' requests. They begin inside a member, so they must not pass through a proxy.
    pub(crate) fn link(&self) -> usize {
        self.link.number
    }

    /// Opens a call, and returns its number.
    pub(crate) fn open(&mut self, now: Nanos, head: Head) -> u64 {
        self.calls_opened += 1;
        self.calls.insert(self.calls_opened, Call::new(now, self.calls_opened, head));
        self.calls_opened
    }

    /// Passes an input to call `id`, unless that call has ended.
    pub(crate) fn send(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, id: u64, input: Input) {
        self.with_call(env, oracles, now, id, |call, context| call.receive(context, input));
    }

    /// Lets the calls notice members that have started, stopped or lost their leader. Returns the outputs since the last
    /// poll, each with the number of its call.
    pub(crate) fn poll(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos) -> Vec<(u64, Output)> {
        let context = &mut Context { env, oracles, now, link: &mut self.link, outputs: &mut self.outputs };
        self.calls.retain(|_, call| call.proceed(context, Progress::Continue(())));
        std::mem::take(&mut self.outputs)
    }

    fn with_call(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        id: u64,
        act: impl FnOnce(&mut Call, &mut Context<'_>) -> Progress,
    ) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        let context = &mut Context { env, oracles, now, link: &mut self.link, outputs: &mut self.outputs };
        let progress = act(call, context);
        if !call.proceed(context, progress) {
            self.calls.remove(&id);
        }
    }
}

impl Actor for GrpcCalls {
    fn links(&self) -> Range<usize> {
        self.link.number..self.link.number + 1
    }

    fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        request: CallId,
        answer: Option<Answer>,
    ) -> Verdict {
        let answer = answer.unwrap_or(Err(CallError::Broken));
        if let Some(id) = self.link.end_request(env, oracles, now, request, &answer)? {
            self.with_call(env, oracles, now, id, |call, context| call.answered(context, answer));
        }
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
        if let Some(id) = self.link.call_of(subscription) {
            self.with_call(env, oracles, now, id, |call, context| call.watched(context, subscription, bytes, cost));
        }
        Ok(())
    }

    fn stream_broke(&mut self, _: &mut Env, _: Nanos, subscription: Subscription) {
        if let Some(call) = self.link.call_of(subscription).and_then(|id| self.calls.get_mut(&id)) {
            call.is_watch_broken = true;
        }
    }

    fn is_idle(&self) -> bool {
        self.link.is_idle()
    }
}
