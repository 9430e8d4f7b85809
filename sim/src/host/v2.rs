//! Runs the v2 API of a member as `quorate_server::v2` does: its calls, its watches and its ticker.

use std::sync::Arc;

use quorate_core::auth::Author;
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::Operation;
use quorate_core::raft::Role;
use quorate_core::replica::io::Request;
use quorate_core::v2;
use quorate_member::v2::io::Step;
use quorate_member::v2::{self as handlers, Body, Call, Reply, WatchProgress};
use serde_json::Value;

use super::Host;
use crate::devices::time::{MILLI, Nanos, long_tail};
use crate::devices::trace::Kind;
use crate::env::event::{Event, queue};
use crate::env::member::v2::{ActiveCall, OpenWatch, Position, Received, Sent, Task};
use crate::env::member::{CallId, Process};
use crate::env::situations::Situation;
use crate::oracles::divergence::check_answer_allowed;
use crate::oracles::{Verdict, v2 as oracle};
use crate::plan::workload::v2::Op;

impl Host<'_> {
    /// Runs `task`, unless the process has died since `epoch`. Its clients then time out.
    pub(crate) fn run_v2_task(&mut self, now: Nanos, member: usize, epoch: u64, task: Task) -> Verdict {
        let machine = &self.env.machines[member];
        let (local, wall_clock) = (machine.clock.read(now), machine.wall.read_nanos(now));
        self.env.situations.note_effect(now, matches!(task, Task::Arrive(_)), Situation::WallClock);
        let Some(process) = self.env.process_if(member, epoch) else { return Ok(()) };
        match task {
            Task::Arrive(sent) if !process.accepts_streams() => self.send_v2(now, sent.id, Received::default()),
            Task::Arrive(sent) => {
                let call = Call::new(sent.op.request(wall_clock), &process.server_state().settings.limits);
                process.v2.calls += 1;
                let (id, committed) = (sent.id, self.oracles.consensus.last_committed());
                self.oracles.space.observe_arrival(
                    now,
                    (id.client, id.call),
                    member,
                    oracle::cost(&sent.op),
                    committed,
                );
                self.oracles.space.mark_as_v2((id.client, id.call));
                let call = Box::new(ActiveCall { sent, call, proposed: None });
                self.step_v2_call(now, member, call, handlers::io::Event::Received)?;
            }
            Task::Resume(call, event) => self.step_v2_call(now, member, call, event)?,
            Task::Poll(number) => self.poll_v2_watch(now, member, number)?,
            Task::Wait(number) => {
                let Some(open) = process.v2.watches.get_mut(&number) else { return Ok(()) };
                open.is_waiting = true;
                let woken = process.v2.watchers.wait(number, open.body.watch.clone(), number);
                self.wake_v2_watches(now, member, woken);
            }
            Task::Close(number) => {
                if let Some(open) = process.v2.watches.remove(&number) {
                    process.v2.watchers.cancel(open.body.watch.path(), number);
                }
            }
            Task::Background(at) if process.v2.next_background != Some(at) => {}
            Task::Background(_) => self.run_v2_background(now, member)?,
            Task::Ticked(took_effect) => {
                process.v2.ticker.answered(local, took_effect);
                self.run_v2_background(now, member)?;
            }
        }
        self.env.schedule_turns(now, member);
        Ok(())
    }

    /// Schedules the tasks that a turn of the member's driver or applier has made ready.
    pub(super) fn schedule_v2_tasks(&mut self, now: Nanos, member: usize) {
        let Some(process) = self.env.machines[member].process.as_mut().filter(|_| self.env.serves_v2) else { return };
        let (state, led) = &process.v2.seen;
        let has_changed = !Arc::ptr_eq(state, process.published().view.v2()) || *led != leads(process);
        for task in std::mem::take(&mut process.v2.answered) {
            self.spawn_v2_task(now, member, task);
        }
        if has_changed {
            let at = self.v2_task_start(now, member);
            self.schedule_v2_background(at, member);
        }
    }

    fn step_v2_call(
        &mut self,
        now: Nanos,
        member: usize,
        mut it: Box<ActiveCall>,
        event: handlers::io::Event,
    ) -> Verdict {
        let process = self.env.machines[member].process.as_mut().expect("a task runs in it");
        match it.call.advance(event, &process.server_state()) {
            Step::Request(request) => {
                if let Request::Command(Operation::V2(command)) = &request {
                    self.oracles.level.observe_request(v2::LEVEL);
                    self.oracles.v2().observe_proposal(codec::encode(command), &it.sent);
                    it.proposed = Some(codec::encode(command));
                }
                let id = process.submit(request);
                process.v2.asked.insert(id, Some(it));
            }
            Step::Reply(reply) => {
                process.v2.calls -= 1;
                self.reply_v2(now, member, *it, reply)?;
            }
            step => unreachable!("a request for keys with a certificate needs no {step:?}"),
        }
        Ok(())
    }

    /// Checks and sends the reply to a call.
    fn reply_v2(&mut self, now: Nanos, member: usize, call: ActiveCall, reply: Reply) -> Verdict {
        let (ActiveCall { sent: sent @ Sent { id, .. }, proposed, .. }, status) = (&call, reply.status);
        let index = reply.header("x-etcd-index").and_then(|index| index.parse().ok()).filter(|_| status != 500);
        let (body, watch) = match reply.body {
            Body::Text(text) => (parse(&text), None),
            Body::Listing(listing) => (parse(&listing.collect::<String>()), None),
            Body::Watch(watch) => (Value::Null, Some(watch)),
        };
        let applied = self.process_of(member).published().applied;
        let has_no_space = body["cause"] == Error::NoSpace.to_string();
        let answer = if has_no_space { Err(Error::NoSpace.into()) } else { Ok(()) };
        self.oracles.space.observe_answer(now, (id.client, id.call), applied, &answer);
        if self.is_v2_cut_off(now, member, *id) {
            return self.oracles.suspicions.tolerate(check_answer_allowed(self.env, now, member, index.is_some()));
        }
        let received = Received { index, body, continues: watch.is_some() };
        let reference = self.oracles.reference.as_mut().expect("v2 runs have one");
        let model = reference.v2_model(applied);
        reference.v2.check_reply((member, &model), sent, proposed.as_ref(), &received)?;
        if let (Some(body), Op::Watch(watch), Some(created)) = (watch, &sent.op, index) {
            let position = Position { watch: *watch, created, next: watch.from.unwrap_or(created + 1) };
            self.process_of(member)
                .v2
                .watches
                .insert(id.call, OpenWatch { id: *id, body, position, is_waiting: false });
            self.spawn_v2_task(now, member, Task::Poll(id.call));
        }
        self.send_v2(now, *id, received);
        Ok(())
    }

    fn poll_v2_watch(&mut self, now: Nanos, member: usize, number: u64) -> Verdict {
        let wall_clock = self.env.machines[member].wall.read_nanos(now);
        let Some(mut open) = self.process_of(member).v2.watches.remove(&number) else { return Ok(()) };
        if self.is_v2_cut_off(now, member, open.id) {
            return Ok(());
        }
        let published = self.process_of(member).published();
        let (state, progress) = (Arc::clone(published.view.v2()), open.body.poll(&published.view, wall_clock));
        let (line, next) = match progress {
            WatchProgress::Send(line) => (Some(parse(&line)), Some(Task::Poll(number))),
            WatchProgress::End(line) => (Some(parse(&line)), None),
            WatchProgress::Wait => (None, Some(Task::Wait(number))),
        };
        self.oracles.v2().check_watch((member, state.index()), &mut open.position, line.as_ref())?;
        if let Some(body) = line {
            self.send_v2(now, open.id, Received { index: None, body, continues: next.is_some() });
        }
        if let Some(task) = next {
            self.process_of(member).v2.watches.insert(number, open);
            self.spawn_v2_task(now, member, task);
        }
        Ok(())
    }

    fn run_v2_background(&mut self, now: Nanos, member: usize) -> Verdict {
        let machine = &mut self.env.machines[member];
        let process = machine.process.as_mut().expect("a task runs in it");
        let (state, leads) = (Arc::clone(process.published().view.v2()), leads(process));
        (process.v2.seen, process.v2.next_background) = ((Arc::clone(&state), leads), None);
        let woken = process.v2.watchers.advance(&state);
        let tick = process.v2.ticker.poll(machine.clock.read(now), machine.wall.read_nanos(now), leads, &state);
        if let Some(tick) = tick {
            let id = process.submit(Request::CommandBy(Author::Member, v2::Command::Tick(tick).into()));
            process.v2.asked.insert(id, None);
            self.env.trace.event(now, Kind::Member, member, tick.elapsed, &[], || format!("proposes {tick:?}"));
        }
        if let Some(at) = machine.clock.when(process.v2.ticker.deadline(leads, &state)) {
            self.schedule_v2_background(at.max(now + 1), member);
        }
        self.wake_v2_watches(now, member, woken);
        // Clients reconnect soon, which would hide a watch that was not woken.
        let watches = self.env.machines[member].process.iter_mut().flat_map(|process| process.v2.watches.values_mut());
        let mut waiting = watches.filter(|open| open.is_waiting);
        waiting.try_for_each(|open| self.oracles.v2().check_watch((member, state.index()), &mut open.position, None))
    }

    fn wake_v2_watches(&mut self, now: Nanos, member: usize, woken: impl IntoIterator<Item = (v2::Watch, u64)>) {
        for (watch, number) in woken {
            let open = self.process_of(member).v2.watches.get_mut(&number).expect("a canceled watch is not woken");
            (open.body.watch, open.is_waiting) = (watch, false);
            self.spawn_v2_task(now, member, Task::Poll(number));
        }
    }

    /// Breaks the connection of `call` and returns true, if the member's state is diverged or lost.
    fn is_v2_cut_off(&mut self, now: Nanos, member: usize, call: CallId) -> bool {
        let is_damaged = self.env.is_diverged(member) || self.env.is_state_lost(member);
        if is_damaged {
            self.send_v2(now, call, Received::default());
        }
        is_damaged
    }

    fn send_v2(&mut self, now: Nanos, call: CallId, received: Received) {
        let (link, at) = self.env.reply_arrival(now, call.client);
        self.env.events.push(at, queue::client(link, 1), Event::V2Reply { call, received: Box::new(received) });
    }

    fn schedule_v2_background(&mut self, at: Nanos, member: usize) {
        let next = &mut self.process_of(member).v2.next_background;
        if next.is_none_or(|next| at < next) {
            *next = Some(at);
            self.push_v2_task(at, member, Task::Background(at));
        }
    }

    fn spawn_v2_task(&mut self, now: Nanos, member: usize, task: Task) {
        let at = self.v2_task_start(now, member);
        self.push_v2_task(at, member, task);
    }

    /// Draws the time at which a task that is ready now gets to run.
    fn v2_task_start(&mut self, now: Nanos, member: usize) -> Nanos {
        now + 1 + long_tail(&mut self.env.machines[member].rng, MILLI / 2)
    }

    fn push_v2_task(&mut self, at: Nanos, member: usize, task: Task) {
        let event = Event::V2Task { member, epoch: self.env.machines[member].epoch, task: Box::new(task) };
        self.env.events.push(at, queue::member(member, 6), event);
    }

    fn process_of(&mut self, member: usize) -> &mut Process {
        self.env.machines[member].process.as_mut().expect("a task runs in it")
    }
}

fn leads(process: &Process) -> bool {
    process.status().role == Role::Leader
}

/// Returns the JSON in `text`, or null if the text is empty.
fn parse(text: &str) -> Value {
    if text.is_empty() { Value::Null } else { serde_json::from_str(text).expect("replies are JSON") }
}
