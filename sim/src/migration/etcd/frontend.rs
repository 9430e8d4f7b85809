//! Connects the simulated clients to a model etcd. Quorate's own handlers and watches serve them, on the model's Raft.

use quorate_core::Term;

use super::Etcd;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::CallProgress;
use crate::migration::guest::Context;
use crate::plan::call::CallError;

impl Etcd {
    /// Passes a message of a client to the frontend.
    pub(super) fn serve(&mut self, event: Event, cx: &mut Context<'_>) {
        let accepts = self.is_serving() && self.raft.voters.contains(&self.raft.id) && self.stopping.is_none();
        let Self { frontend, actions, .. } = self;
        match event {
            Event::Request { call, rpc, token, bytes, .. } if accepts => {
                frontend.begin_call(cx.local, call, rpc, token, bytes, actions)
            }
            Event::Subscribe { subscription, token, requests, .. } if accepts => {
                frontend.subscribe(subscription, token);
                requests.into_iter().for_each(|request| frontend.watch(cx.local, subscription, request, actions));
            }
            Event::WatchRequest { subscription, request, .. } => {
                frontend.watch(cx.local, subscription, *request, actions)
            }
            Event::WatchBytesRead { subscription, bytes, .. } => frontend.taken(subscription, bytes),
            Event::Unsubscribe { subscription, .. } => frontend.unsubscribe(subscription),
            event => cx.refuse(&event),
        }
    }

    /// Runs the frontend until it waits for consensus, and sends its replies.
    pub(super) fn run_frontend(&mut self, cx: &mut Context<'_>) {
        self.raft.now = cx.now;
        self.frontend.set_term(Term(self.raft.term));
        self.finish_reads(cx);
        loop {
            self.run_applier(cx);
            for (id, request) in self.frontend.take_requests() {
                self.handle_request(id, request, cx);
            }
            let Some(resumed) = self.actions.resumed_calls.pop() else { break };
            let call = resumed.call();
            match self.frontend.finish(cx.local, resumed) {
                CallProgress::Answered(answer) => self.actions.answers.push((call, answer)),
                CallProgress::Streaming(resumed) => self.actions.resumed_calls.push(resumed),
                CallProgress::Waiting => {}
            }
        }
        let actions = &mut self.actions;
        for (call, answer) in actions.answers.drain(..) {
            cx.env.send_answer(cx.now, call, answer.map_err(CallError::Status));
        }
        for (subscription, bytes, cost) in actions.watch.drain(..) {
            let (link, at) = cx.env.reply_arrival(cx.now, cx.env.link_of_watcher(subscription.client));
            cx.env.events.push(at, queue::client(link, 1), Event::WatchMessage { subscription, bytes, cost });
        }
        for revocation in actions.revoked_streams.drain(..) {
            cx.env.break_stream(cx.now, revocation.subscription);
        }
        (actions.applied, actions.used_tokens, actions.watch_decisions, actions.watch_deliveries) = Default::default();
    }

    /// Runs the frontend's applier until it has no work.
    pub(super) fn run_applier(&mut self, cx: &Context<'_>) {
        let mut is_due = self.frontend.applier_deadline() <= cx.local;
        while std::mem::take(&mut is_due) || self.frontend.can_apply() {
            self.frontend.apply(cx.local, usize::MAX, &mut self.actions).expect("this backend does not fail");
            self.actions.history.drain(..).for_each(|read| self.frontend.history_read(read.run()));
        }
    }

    /// Ends the calls and the streams of the frontend, which is about to be dropped.
    pub(super) fn break_connections(&mut self, env: &mut Env) {
        let (now, (calls, subscriptions)) = (env.events.now(), self.frontend.connections());
        calls.into_iter().for_each(|call| env.send_answer(now, call, Err(CallError::Broken)));
        subscriptions.into_iter().for_each(|subscription| env.break_stream(now, subscription));
        self.waiting.requests.clear();
    }
}
