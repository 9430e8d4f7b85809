//! One gRPC call, from its admission to its end.

use std::collections::VecDeque;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quorate_api::etcdserverpb as pb;
use quorate_core::Revision;
use quorate_core::error::Error;
use quorate_jepsen::wire::operation;
use quorate_member::lifecycle::{Admission, Gate, StreamKind, admission_timeout};
use quorate_member::rpc::{Rpc, Shape};
use quorate_member::status::{Code, Status};

use super::link::Link;
use super::recipes::{self, Action, RunningRecipe};
use super::{Head, Input, Output};
use crate::devices::time::Nanos;
use crate::env::Env;
use crate::env::event::Event;
use crate::env::member::{CallId, Process, Subscription};
use crate::env::timeline::TimelineEvent;
use crate::oracles::Oracles;
use crate::plan::call::{Answer, CallError, decode};
use crate::plan::{script, wire};

/// `Break` ends the call with its result.
pub(super) type Progress<T = ()> = ControlFlow<Result<(), CallError>, T>;

/// The surroundings of a call while it handles an event.
pub(super) struct Context<'a> {
    pub(super) env: &'a mut Env,
    pub(super) oracles: &'a mut Oracles,
    pub(super) now: Nanos,
    pub(super) link: &'a mut Link,
    pub(super) outputs: &'a mut Vec<(u64, Output)>,
}

pub(super) struct Call {
    id: u64,
    head: Head,
    opened: Nanos,
    /// The epoch of the process that has admitted the call.
    epoch: Option<u64>,
    /// The client's messages that are not handled yet.
    messages: VecDeque<Bytes>,
    is_half_closed: bool,
    /// A request is in flight.
    is_busy: bool,
    watch: Option<Subscription>,
    pub(super) is_watch_broken: bool,
    recipe: Option<Box<dyn RunningRecipe>>,
    /// The error that the client gets once the recipe's cleanup has finished.
    failure: Option<Status>,
}

impl Call {
    pub(super) fn new(now: Nanos, id: u64, head: Head) -> Self {
        Self {
            id,
            head,
            opened: now,
            epoch: None,
            messages: VecDeque::new(),
            is_half_closed: false,
            is_busy: false,
            watch: None,
            is_watch_broken: false,
            recipe: None,
            failure: None,
        }
    }

    pub(super) fn receive(&mut self, context: &mut Context<'_>, input: Input) -> Progress {
        match input {
            Input::Message(bytes) => {
                let Head { client, member, rpc, .. } = self.head;
                let sent = || TimelineEvent::RequestSent { client, call: self.id, member, text: describe(rpc, &bytes) };
                context.env.recorder.note(context.now, sent);
                self.messages.push_back(bytes);
            }
            Input::HalfClose => self.is_half_closed = true,
            Input::Cancel => return fail(Status::new(Code::Cancelled, "context canceled")),
        }
        Continue(())
    }

    /// Handles the answer to the request in flight.
    pub(super) fn answered(&mut self, context: &mut Context<'_>, answer: Answer) -> Progress {
        self.is_busy = false;
        if let Some(status) = self.failure.take() {
            return fail(status);
        }
        let answer = match answer {
            Ok(bytes) => Ok(bytes),
            Err(CallError::Status(status)) => Err(status),
            // The member has begun to stop since it admitted the call.
            Err(CallError::Refused) if self.gate(context.env).is_some() => Err(Error::Stopped.into()),
            Err(CallError::Refused | CallError::Broken) => return Break(Err(CallError::Broken)),
        };
        if let Some(recipe) = &mut self.recipe {
            recipe.answered(answer);
            return Continue(());
        }
        let mut reply = or_fail(answer)?;
        if self.head.rpc == Rpc::RangeStream {
            reply = pb::RangeStreamResponse { range_response: Some(wire::message(reply)) }.encode_to_vec().into();
        }
        self.reply(context, reply);
        if self.head.rpc == Rpc::LeaseKeepAlive { Continue(()) } else { Break(Ok(())) }
    }

    /// Handles a message on the call's watch stream. `cost` is its size for flow control.
    pub(super) fn watched(
        &mut self,
        context: &mut Context<'_>,
        stream: Subscription,
        bytes: Bytes,
        cost: u64,
    ) -> Progress {
        let response: pb::WatchResponse = wire::message(bytes.clone());
        let revision = Revision(response.header.map_or(0, |header| header.revision));
        let Context { env, oracles, now, .. } = context;
        oracles.history.acknowledge_watch_message(env, *now, self.head.member, stream, (revision, cost), 0);
        if let Some(recipe) = &mut self.recipe {
            recipe.watched(response);
            return Continue(());
        }
        env.recorder.note(*now, || {
            let text = match response.compact_revision {
                0 => format!("receives {} events at revision {revision}", response.events.len()),
                compacted => format!("is canceled by the compaction of revision {compacted}"),
            };
            TimelineEvent::Watch { client: self.head.client, text }
        });
        self.reply(context, bytes);
        Continue(())
    }

    /// Continues after an event that resulted in `progress`. Returns whether the call is still open.
    pub(super) fn proceed(&mut self, context: &mut Context<'_>, progress: Progress) -> bool {
        let Some(result) = progress.break_value().or_else(|| self.work(context).break_value()) else { return true };
        self.close_watch(context);
        if let Err(CallError::Status(status)) = &result
            && self.gate(context.env).is_some_and(|gate| gate.check_in_service().is_ok())
            && let Some(cleanup) = self.recipe.take().and_then(|recipe| recipe.cleanup())
        {
            self.request(context, Rpc::Txn, cleanup.encode_to_vec().into());
            if status.code != Code::Cancelled {
                self.failure = Some(status.clone());
                return true;
            }
        }
        let machine = &mut context.env.machines[self.head.member];
        if machine.connections.recipes.remove(&(context.link.number, self.id)) && machine.connections.stop.is_some() {
            machine.report_clients_gone();
            context.env.schedule_turns(context.now, self.head.member);
        }
        if let Err(error) = &result {
            self.note_answer(context, &Err(error.clone()));
        }
        context.outputs.push((self.id, Output::End(result)));
        false
    }

    /// Returns the gate of the call's process, or `None` if that process has died.
    fn gate(&self, env: &Env) -> Option<Gate> {
        let machine = &env.machines[self.head.member];
        machine.process.as_ref().filter(|_| self.epoch.is_none_or(|epoch| epoch == machine.epoch)).map(Process::gate)
    }

    /// Takes steps until the call must wait.
    fn work(&mut self, context: &mut Context<'_>) -> Progress {
        if self.is_busy || context.env.machines[self.head.member].paused {
            return Continue(());
        }
        let Some(gate) = self.gate(context.env) else {
            return Break(Err(if self.epoch.is_some() { CallError::Broken } else { CallError::Refused }));
        };
        if self.epoch.is_none() && !self.admit(context, gate)? {
            return Continue(());
        }
        while !self.is_busy && self.step(context)? {}
        if self.is_busy {
            return Continue(());
        }
        match gate.interruption(StreamKind::Endless, self.head.wants_leader && self.is_stream()) {
            Some(error) => fail(error),
            None if self.is_watch_broken => Break(Err(CallError::Broken)),
            None => Continue(()),
        }
    }

    fn is_stream(&self) -> bool {
        self.head.rpc.row().shape != Shape::Unary
    }

    /// Returns whether the gate lets the call begin now.
    fn admit(&mut self, context: &mut Context<'_>, gate: Gate) -> Progress<bool> {
        let limit = admission_timeout(Duration::from_nanos(context.env.setup.knobs.election));
        match gate.admit(self.head.wants_leader) {
            _ if gate.turns_clients_away() => Break(Err(CallError::Refused)),
            Admission::Wait if Duration::from_nanos(context.now - self.opened) < limit => Continue(false),
            Admission::Wait => Break(Err(CallError::Refused)),
            Admission::Refuse(error) => fail(error),
            Admission::Serve => {
                self.epoch = Some(context.env.machines[self.head.member].epoch);
                context.outputs.extend(self.is_stream().then_some((self.id, Output::Accepted)));
                Continue(true)
            }
        }
    }

    /// Performs the recipe's next action, or handles the client's next message. Returns false if there is none.
    fn step(&mut self, context: &mut Context<'_>) -> Progress<bool> {
        if let Some(recipe) = &mut self.recipe {
            match or_fail(recipe.next_action())? {
                Action::Request(rpc, bytes) => self.request(context, rpc, bytes),
                Action::Watch(request) => {
                    self.close_watch(context);
                    self.send_watch_request(context, request);
                }
                Action::Wait => return Continue(false),
                Action::Send(reply) => self.reply(context, reply),
                Action::Reply(reply) => {
                    self.reply(context, reply);
                    return Break(Ok(()));
                }
            }
            return Continue(true);
        }
        let Some(message) = self.messages.pop_front() else {
            // Watchers outlive the end of the client's requests.
            return if self.is_half_closed && self.watch.is_none() { Break(Ok(())) } else { Continue(false) };
        };
        match self.head.rpc {
            Rpc::Watch => self.send_watch_request(context, or_fail(decode(message))?),
            Rpc::LeaseKeepAlive => {
                or_fail(decode::<pb::LeaseKeepAliveRequest>(message.clone()))?;
                self.request(context, Rpc::LeaseKeepAlive, message);
            }
            // The history would have a write that no operation explains.
            Rpc::Txn if operation(Rpc::Txn.path(), &message).is_none() => {
                let text =
                    "the simulator cannot check a txn with a negative limit, an empty operation or an unknown option";
                return fail(Status::new(Code::Unimplemented, text));
            }
            rpc => match or_fail(recipes::start(rpc, message.clone()))? {
                Some(recipe) => {
                    self.recipe = Some(recipe);
                    context.env.machines[self.head.member].connections.recipes.insert((context.link.number, self.id));
                }
                None => self.request(context, rpc, message),
            },
        }
        Continue(true)
    }

    fn request(&mut self, context: &mut Context<'_>, rpc: Rpc, bytes: Bytes) {
        self.is_busy = true;
        context.link.request(context.env, context.oracles, context.now, (self.id, &self.head), (rpc, bytes));
    }

    /// Sends a request on the call's watch stream, which the first request opens.
    fn send_watch_request(&mut self, context: &mut Context<'_>, request: pb::WatchRequest) {
        let Context { env, now, link, .. } = context;
        let subscription = *self.watch.get_or_insert_with(|| link.subscribe(env, *now, self.id, &self.head));
        link.send(
            env,
            *now,
            Event::WatchRequest { member: self.head.member, subscription, request: Box::new(request) },
        );
    }

    fn close_watch(&mut self, context: &mut Context<'_>) {
        if let Some(subscription) = self.watch.take() {
            context.link.unsubscribe(context.env, context.now, self.head.member, subscription);
        }
    }

    fn reply(&self, context: &mut Context<'_>, reply: Bytes) {
        self.note_answer(context, &Ok(reply.clone()));
        context.outputs.push((self.id, Output::Message(reply)));
    }

    fn note_answer(&self, context: &mut Context<'_>, answer: &Answer) {
        context.env.recorder.note_end(context.now, CallId { client: self.head.client, call: self.id }, Some(answer));
    }
}

fn fail<T>(status: impl Into<Status>) -> Progress<T> {
    Break(Err(CallError::Status(status.into())))
}

fn or_fail<T>(result: Result<T, Status>) -> Progress<T> {
    result.map_or_else(fail, Continue)
}

/// Describes a request for the timeline.
fn describe(rpc: Rpc, request: &Bytes) -> String {
    match operation(rpc.path(), request) {
        Some(op) => script::describe(wire::encode(&op).0, request),
        None => format!("{rpc:?}"),
    }
}
