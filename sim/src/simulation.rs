//! The event loop of a simulation. Everything that happens is an event in one queue, and events are handled one by one.

use std::sync::Arc;

use quorate_core::knob::Knob;
use quorate_core::reach::{self, Mark};

use crate::actors::Actors;
#[cfg(test)]
use crate::actors::failover_clients::FailoverClients;
use crate::actors::failover_clients::measuring::MeasuringClients;
use crate::actors::proxy::Proxy;
use crate::actors::quiet_clients::QuietClients;
use crate::actors::v2_clients::V2Clients;
use crate::devices::time::{MICRO, MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::event::{Event, queue};
use crate::env::member::{Actions, CallId};
use crate::env::recorder::Recording;
use crate::env::situations::Situation;
use crate::env::timeline::TimelineEvent;
use crate::final_phase::FinalPhase;
use crate::host::{Host, archive};
use crate::migration::Migration;
use crate::nemesis::Nemesis;
use crate::nemesis::storage::end_storage_fault;
use crate::nemesis::upgrades::finalize;
use crate::oracles::class::Tolerance;
use crate::oracles::divergence::check_divergence_detected;
use crate::oracles::{Oracle, Oracles, Verdict, Violation};
use crate::plan::call::Answer;
use crate::plan::swarm::Setup;
use crate::plan::swarm::small_disks::space_stream;

pub(crate) mod embedding;
mod history_check;
mod lost_cluster;
#[cfg(madsim)]
pub(crate) mod nodes;
mod schedule;
#[cfg(test)]
mod tests;

/// More events than this within one simulated second are a livelock.
const EVENTS_PER_SECOND_MAX: u64 = 500_000;

/// The simulation of one seed.
pub(crate) struct World {
    pub(crate) env: Env,
    pub(crate) oracles: Oracles,
    nemesis: Nemesis,
    actors: Actors,
    final_phase: FinalPhase,
    /// The etcd members and the operator, if the run is a migration.
    pub(crate) migration: Option<Box<Migration>>,
    /// Whether each fault of the schedule has happened. The aimed faults follow the others.
    happened: Vec<bool>,
    /// The buffer for [`Host::actions`].
    actions: Option<Box<Actions>>,
    /// The current simulated second, and the number of events in it so far.
    events_this_second: (Nanos, u64),
    /// The coverage marks that [`World::run`] has reached, each with the time of its first hit.
    pub(crate) first_hits: Vec<(Mark, Nanos)>,
    /// When a client received the answer that contradicts the history. The check itself runs later.
    contradicted_at: Option<Nanos>,
}

impl World {
    /// Sets up the simulation at time 0, and schedules its first events.
    pub(crate) fn new(setup: Arc<Setup>, recording: Recording) -> Self {
        let (oracles, nemesis, final_phase) = (Oracles::new(&setup), Nemesis::new(&setup), FinalPhase::new(&setup));
        let mut env = Env::new(setup, recording);
        let actors = Actors::new(&mut env);
        let migration = Migration::start(&mut env);
        let mut world = Self {
            happened: vec![false; env.setup.schedule.len() + env.setup.aimed_faults.len()],
            env,
            oracles,
            nemesis,
            actors,
            final_phase,
            migration,
            actions: None,
            events_this_second: (0, 0),
            first_hits: Vec::new(),
            contradicted_at: None,
        };
        world.schedule_start();
        world
    }

    /// Sets up the simulation of a whole run. Its thresholds stay in effect on this thread, so the run needs a thread of its own.
    pub(crate) fn planned(setup: Setup, recording: Recording) -> Self {
        if let Some(disks) = setup.small_disks {
            Knob::SentByteWeight.set(disks.byte_weight());
        }
        setup.thresholds.iter().for_each(|(knob, value)| knob.set(*value));
        if !setup.uses_reference() {
            // Only the reference tells the clients' history about the compactions that members propose.
            Knob::RecentHistoryMicros.set(u32::MAX);
        }
        let mut world = Self::new(Arc::new(setup), recording);
        world.oracles.suspicions.tolerance =
            if world.env.setup.skips_fsync() { Tolerance::Internals } else { Tolerance::Suspicions };
        world
    }

    fn schedule_start(&mut self) {
        let env = &mut self.env;
        for member in env.members() {
            let at = env.machines[member].rng.below(env.setup.knobs.start_spread);
            let is_late = member + 1 == env.setup.members;
            let at = at + env.setup.late_start.filter(|_| is_late).unwrap_or(0);
            let is_former = self.nemesis.former_member.is_on(env, member);
            let event = if is_former { Event::FormerMemberStep } else { Event::Start { member, epoch: 0 } };
            env.events.push(at, queue::NEMESIS, event);
        }
        for member in (0..env.machines.len()).filter(|_| env.setup.small_disks.is_some()) {
            let at = space_stream(env.setup.seed, 1_200 + member).below(100 * MILLI);
            env.events.push(at, queue::member(member, 4), Event::CheckDisk { member });
        }
        for (number, fault) in env.setup.schedule.iter().enumerate() {
            env.events.push(fault.at, queue::SCHEDULE, Event::ScheduledFault(number));
        }
        if let Some(first) = env.setup.aimed_faults.first() {
            env.events.push(first.at, queue::SCHEDULE, Event::AimedFault(0));
        }
        self.actors.schedule(env);
        env.events.push(env.setup.duration, queue::NEMESIS, Event::FinalPhaseStep);
    }

    /// Returns the simulated time.
    pub(crate) fn now(&self) -> Nanos {
        self.env.events.now()
    }

    #[cfg(test)]
    pub(crate) fn failover_clients(&mut self) -> &mut FailoverClients {
        &mut self.actors.failover_clients
    }

    /// Handles events until the run is over, without madsim. Pass the verdict to [`World::conclude`].
    pub(crate) fn run(&mut self) -> Verdict {
        self.begin()?;
        while !self.is_over() {
            self.handle_next()?;
        }
        self.check_whole_run()
    }

    /// Starts the parts that only a whole run has, and an embedded cluster does not.
    fn begin(&mut self) -> Verdict {
        self.actors.proxy = Proxy::start(&mut self.env, self.actors.grpc_calls.link());
        self.actors.v2_clients = V2Clients::start(&mut self.env);
        self.actors.failover_clients.start(&mut self.env);
        self.actors.quiet_clients = QuietClients::start(&mut self.env);
        self.actors.measuring_clients = MeasuringClients::start(&mut self.env);
        archive::begin(&mut self.env, &mut self.oracles);
        if !self.env.is_embedded {
            self.env.events.push(self.now(), queue::TICKS, Event::Tick);
        }
        self.start_restorer()
    }

    fn is_over(&self) -> bool {
        self.final_phase.is_over() || self.env.events.next_at().is_none()
    }

    /// Handles the earliest event.
    fn handle_next(&mut self) -> Verdict {
        let Some((now, event)) = self.env.events.pop() else { return Ok(()) };
        self.reseed_when_due(now);
        let marks = reach::reached_by_thread();
        self.step(now, event)?;
        self.record_first_hits(now, reach::reached_by_thread() & !marks);
        Ok(())
    }

    /// Handles the events up to the time `until`, after the final phase has ended.
    pub(crate) fn advance_after_end(&mut self, until: Nanos) -> Verdict {
        while self.env.events.next_at().is_some_and(|at| at <= until) {
            match self.env.events.pop() {
                None | Some((_, Event::FinalPhaseStep)) => {}
                Some((now, event)) => self.step(now, event)?,
            }
        }
        Ok(())
    }

    /// Records the marks in the bit set `new`.
    fn record_first_hits(&mut self, now: Nanos, new: u128) {
        if new != 0 {
            let marks = Mark::ALL.iter().filter(|mark| new >> **mark as u16 & 1 == 1);
            self.first_hits.extend(marks.map(|mark| (*mark, now)));
        }
    }

    /// Replaces all random streams once the time in [`Setup::future`] has come.
    fn reseed_when_due(&mut self, now: Nanos) {
        if let Some((_, sample)) = self.env.setup.future.filter(|(from, _)| now >= *from && !self.env.is_reseeded) {
            self.env.reseed(sample);
            self.nemesis.reseed(sample);
            self.actors.reseed(sample);
            self.final_phase.reseed(sample);
        }
    }

    /// Handles one event, unless it is intercepted or this simulated second has had too many.
    fn step(&mut self, now: Nanos, event: Event) -> Verdict {
        let (second, count) = &mut self.events_this_second;
        *count += 1;
        if now / SECOND > *second {
            (*second, *count) = (now / SECOND, 0);
        }
        if *count > EVENTS_PER_SECOND_MAX {
            let text = format!("{EVENTS_PER_SECOND_MAX} events within a second: the simulation makes no progress");
            return Err(Oracle::Livelock.suspicion(text));
        }
        self.check_history_so_far(now)?;
        let tool_on = |link| self.actors.tool_on(link);
        let Some(event) = self.nemesis.lossy_requests.pass_call(&mut self.env, now, event, tool_on) else {
            return Ok(());
        };
        if let Some(proxy) = &mut self.actors.proxy
            && proxy.intercept(&mut self.env, &self.oracles, now, &event)?
        {
            return Ok(());
        }
        if let Some(member) = self.env.paused_receiver(&event) {
            self.env.situations.note_effect(now, true, Situation::Pause);
            self.env.machines[member].deferred.push(event);
        } else if let Some((link, until)) = self.actors.lock_clients.sleeping_until(&self.env, now, &event) {
            self.env.postpone(link, until, event);
        } else if let Some((link, until)) = self.quiet_client(now, &event) {
            self.env.events.push(until, queue::client(link, 2), event);
        } else if let Some(event) = self.host().pass_gate(now, event)
            && let Some(event) = self.offer_to_migration(event)?
        {
            self.dispatch(now, event)?;
        }
        if let Some(suspicion) = self.oracles.suspicions.take_new(now) {
            let text = format!("continues after a suspicion: {suspicion}");
            self.env.recorder.note(now, || TimelineEvent::Fault { text, members: 0, until: now });
        }
        self.env.note_states(now);
        Ok(())
    }

    /// Lets the migration handle `event`, if the run is one. Returns the event if it still has to be dispatched.
    fn offer_to_migration(&mut self, event: Event) -> Result<Option<Event>, Violation> {
        let Self { env, oracles, nemesis, actors, final_phase, migration: Some(migration), .. } = self else {
            return Ok(Some(event));
        };
        let mut scene = migration.scene(env, oracles);
        match event {
            Event::FinalPhaseStep => scene.run_final_phase(final_phase, nemesis, actors).map(|()| None),
            Event::ScheduledFault(number) => {
                let rest = scene.intercept(event)?;
                self.happened[number] |= rest.is_none();
                Ok(rest)
            }
            event => scene.intercept(event),
        }
    }

    /// If `event` would make a client act while clients are pausing, returns that client and the time to try again.
    fn quiet_client(&mut self, now: Nanos, event: &Event) -> Option<(usize, Nanos)> {
        let quiet_until = self.env.stage.is_quiet().then_some(now + 50 * MILLI);
        match *event {
            Event::ClientStep { link, .. } => {
                let until = quiet_until.or_else(|| {
                    self.env.setup.silent_until(now).filter(|_| !self.env.is_embedded && !self.env.is_healed)
                })?;
                // Clients resume at different times, so that a recorded script replays them in the same order.
                self.actors.on_link(link).pauses_when_quiet().then_some((link, until + link as Nanos * MICRO))
            }
            Event::ClientAction(number) => Some(self.env.setup.script.as_ref()?.get(number)?.client).zip(quiet_until),
            _ => None,
        }
    }

    /// Passes an event to the part that handles it.
    fn dispatch(&mut self, now: Nanos, event: Event) -> Verdict {
        let Self { env, oracles, nemesis, actors, final_phase, .. } = self;
        match event {
            // Members
            Event::Start { member, epoch } => self.host().start(now, member, epoch)?,
            Event::Turn { member, epoch, at } => self.host().turn(now, member, epoch, at)?,
            Event::Synced { member, epoch, at } => self.host().finish_sync(now, member, epoch, at)?,
            Event::Apply { member, epoch, at } => self.host().run_applier(now, member, epoch, at)?,
            Event::Frame { from, to, epoch, sender, receiver, bytes, clock } => {
                self.host().deliver(now, (from, to), epoch, (sender, receiver), bytes, &clock)?;
            }
            Event::Request { member, call, rpc, token, bytes } => {
                self.host().receive_request(now, member, call, rpc, token, bytes)?
            }
            Event::FinishCall { member, epoch, resumed } => self.host().finish_call(now, member, epoch, *resumed)?,
            Event::Subscribe { member, subscription, token, requests } => {
                self.host().subscribe(now, member, subscription, token, requests)?
            }
            Event::WatchRequest { member, subscription, request } => {
                self.host().watch_requests(now, member, subscription, vec![*request])?
            }
            Event::WatchBytesRead { member, subscription, bytes } => {
                env.with_process(now, member, |process| process.taken(subscription, bytes))
            }
            Event::Unsubscribe { member, subscription } => {
                env.with_process(now, member, |process| process.unsubscribe(subscription))
            }
            Event::HistoryRead { member, epoch, input } => {
                if env.machines[member].epoch == epoch {
                    env.with_process(now, member, |process| process.history_read(*input));
                }
            }
            Event::V2Task { member, epoch, task } => self.host().run_v2_task(now, member, epoch, *task)?,
            Event::Scrubbed { member, epoch } => self.host().finish_scrub(now, member, epoch),
            Event::CheckDisk { member } => self.host().check_disk(now, member)?,
            Event::Link { member, epoch, peer, event } => self.host().run_link(now, member, epoch, peer, event)?,
            Event::AskIfExcluded { member, epoch } => self.host().ask_if_excluded(now, member, epoch)?,
            Event::Retire { member, id } => env.retire(now, member, id),
            Event::Migration { .. } | Event::MigrationTimer(_) => unreachable!("the migration has intercepted it"),

            // Clients
            Event::ClientStep { link, timer } => actors.on_link(link).step(env, oracles, now, link, timer),
            Event::ClientAction(number) => actors.perform_client_action(env, oracles, now, number),
            Event::Answer { call, answer } => {
                let bytes: &[u8] = answer.as_deref().unwrap_or_default();
                env.trace.event(now, Kind::Client, call.client, call.call, bytes, || {
                    format!("{call:?} answered {answer:?}")
                });
                self.end_request(now, call, Some(answer))?;
            }
            Event::RequestTimeout { call } => {
                self.host().cancel_call(now, call);
                self.end_request(now, call, None)?;
            }
            Event::WatchMessage { subscription, bytes, cost } => {
                let actor = actors.on_link(env.link_of_watcher(subscription.client));
                actor.stream_message(env, oracles, now, subscription, bytes, cost)?;
            }
            Event::WatchBroken { subscription } => {
                actors.on_link(env.link_of_watcher(subscription.client)).stream_broke(env, now, subscription)
            }
            Event::WatchRead { subscription } => actors.watch_clients.watch_read(env, oracles, now, subscription)?,
            Event::V2Reply { call, received } => actors.v2_clients.receive(env, now, call, &received),
            Event::RenewLease { link, lease } => actors.lock_clients.renew_lease(env, oracles, now, link, lease),
            Event::ServiceClientsTick => actors.service_clients.tick(env, oracles, &mut actors.grpc_calls, now)?,
            Event::FailoverTimer { link } => actors.failover_clients.wake(env, oracles, now, link)?,
            Event::Proxy(timer) => {
                let proxy = actors.proxy.as_mut().expect("only a proxy sets this timer");
                proxy.handle_timer(env, oracles, now, timer)?;
            }

            // The archive
            Event::ArchiverTurn { member, epoch, reply } => {
                archive::run_turn(env, oracles, now, (member, epoch), reply)?
            }
            Event::StorageRequest(request) => archive::carry_out(env, oracles, now, *request)?,
            Event::StorageFault => {
                oracles.inspect_archive(env)?;
                end_storage_fault(env, now);
            }

            // Faults
            Event::ScheduledFault(number) => self.run_scheduled_fault(now, number)?,
            Event::AimedFault(number) => self.run_aimed_fault(now, number)?,
            Event::Tick => {
                if env.stage.clients_are_active() || env.measures_indexes {
                    env.events.push(now + 100 * MILLI, queue::TICKS, Event::Tick);
                }
                env.write_back_when_due(now);
                env.note_conditions();
                (0..env.machines.len()).for_each(|member| env.measure_index(now, member));
            }
            Event::Finalize { member } => finalize(env, oracles, now, member),
            Event::LaterFault(fault) => _ = nemesis.apply(env, oracles, now, fault),
            Event::EndFault(end) => nemesis.end_fault(env, now, end),
            Event::DisruptLeader { leader, epoch } => {
                nemesis.leader_disruption.disrupt(env, oracles, now, leader, epoch)
            }
            Event::IsolateLeader { leader, epoch } => {
                nemesis.leader_isolation.isolate(env, oracles, now, leader, epoch)
            }
            Event::FormerMemberStep => nemesis.former_member.step(env, oracles, &mut nemesis.late_frames, now)?,

            // Deadlines and the end of the run
            Event::DivergenceDeadline { member, epoch, since } => {
                oracles.suspicions.tolerate(check_divergence_detected(env, oracles, member, epoch, since))?
            }
            Event::FinalPhaseStep => final_phase.step(env, oracles, nemesis, actors, now)?,
        }
        Ok(())
    }

    /// Passes an answer, or a timeout if `answer` is `None`, to the client that sent the request.
    fn end_request(&mut self, now: Nanos, call: CallId, answer: Option<Answer>) -> Verdict {
        let Self { env, oracles, actors, final_phase, .. } = self;
        if call.client == env.link_of_probe() {
            final_phase.request_ended(env, oracles, now, call.call, answer)
        } else {
            actors.on_link(call.client).request_ended(env, oracles, now, call, answer)
        }
    }

    fn host(&mut self) -> Host<'_> {
        let Self { env, oracles, nemesis, final_phase, actions, migration, .. } = self;
        Host { env, oracles, nemesis, final_phase, actions, migration: migration.as_deref_mut() }
    }
}
