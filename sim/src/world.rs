//! The simulation of one seed: a cluster, its clients and a nemesis that injects faults. All of it is one queue of
//! timed events, which are handled one by one.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_core::entry::{Configuration, FEATURE_LEVEL};
use quorate_core::rng::Rng;
use quorate_core::{LogIndex, NodeId, Revision};
use quorate_jepsen::history::History;

use crate::devices::backend::SimBackends;
use crate::devices::clock::{Clock, WallClock};
use crate::devices::disk::SimDisk;
use crate::devices::network::Network;
use crate::env::member::{Actions, Process, initial_member_id};
use crate::env::timeline::Timeline;
use crate::oracles::audit::Audit;
use crate::oracles::consensus::Consensus;
use crate::oracles::leadership::Leadership;
use crate::oracles::lease::Leases;
use crate::oracles::level::Level;
use crate::oracles::lock::Locks;
use crate::oracles::membership::Membership;
use crate::oracles::reads::Reads;
use crate::oracles::reference::Reference;
use crate::oracles::replication::Replication;
use crate::oracles::restart::Restarts;
use crate::oracles::space::Space;
use crate::oracles::starvation::Starvation;
use crate::oracles::terms::Terms;
use crate::oracles::votes::Votes;
use crate::oracles::{Verdict, Violation};
use crate::plan::schedule::{Impairment, ScheduledFault};
use crate::plan::script::ClientAction;
use crate::plan::swarm::{Setup, Stream};
use crate::plan::workload::client::Client;
use crate::plan::workload::compactor::Compactor;
use crate::plan::workload::contender::Contender;
use crate::plan::workload::controller::Controller;
use crate::plan::workload::corrupt_alarm::CorruptAlarms;
use crate::plan::workload::credentials::Credentials;
use crate::plan::workload::extremes::Extremes;
use crate::plan::workload::members::Admin;
use crate::plan::workload::observer::Observer;
use crate::plan::workload::operator::Operator;
use crate::plan::workload::watcher::WatchClient;
use crate::report::{Recording, Totals};
use crate::time::{EventQueue, MILLI, Nanos, SECOND};
use crate::trace::Trace;

mod actions;
mod clients;
mod contenders;
mod controllers;
mod divergence;
mod drills;
mod event;
mod external_clients;
mod final_phase;
mod former_member;
mod frames;
mod idle_reads;
mod idle_restarts;
mod incremental_check;
mod late_frames;
mod leader_isolation;
mod leader_rotation;
mod lifecycle;
mod lost_state;
mod machine;
mod membership;
mod nemesis;
mod old_images;
mod operators;
mod proxy;
pub(crate) mod reseed;
mod rolling_restart;
mod script;
mod snapshot_allowance;
mod traffic;
mod transitions;

use divergence::StateDamage;
use event::{Event, queue};
use former_member::FormerMember;
use machine::Machine;

/// The link between a client and the members. Messages keep their order in each direction.
#[derive(Clone, Debug)]
struct ClientLink {
    rng: Rng,
    last_request_at: Nanos,
    last_reply_at: Nanos,
}

/// The simulation of one seed.
pub struct World {
    setup: Arc<Setup>,
    events: EventQueue<Event>,
    /// A hash over all events.
    pub trace: Trace,
    network: Network,
    machines: Vec<Machine>,
    /// A member that comes back with old data.
    former_member: FormerMember,
    clients: Vec<Client>,
    watch_clients: Vec<WatchClient>,
    admins: Vec<Admin>,
    contenders: Vec<Contender>,
    observers: Vec<Observer>,
    controllers: Vec<Controller>,
    compactors: Vec<Compactor>,
    /// In this order: clients of keys, watch clients, the probe, operators, administrators, contenders, observers,
    /// controllers, compactors, the proxy or external watches.
    client_links: Vec<ClientLink>,
    /// They change users, free space and compare hashes.
    operators: Vec<Operator>,
    /// One for each client of keys, if the run has authentication.
    credentials: Vec<Credentials>,
    history: History,
    consensus: Consensus,
    leadership: Leadership,
    replication: Replication,
    starvation: Starvation,
    terms: Terms,
    votes: Votes,
    /// `None` if members come and go.
    reads: Option<Reads>,
    /// States of diverged members: the index of the last applied entry, and the hash after it.
    diverged_states: BTreeSet<(LogIndex, u64)>,
    leases: Leases,
    locks: Locks,
    reference: Option<Reference>,
    audit: Audit,
    space: Space,
    membership: Membership,
    level: Level,
    /// The nemesis degrades links until this time.
    links_impaired_until: Nanos,
    /// When the nemesis last injected a fault that can delay members.
    last_disruption: Nanos,
    final_phase: final_phase::FinalPhase,
    snapshot_allowance: snapshot_allowance::SnapshotAllowance,
    drills: drills::Drills,
    corrupt_alarms: CorruptAlarms,
    extremes: Extremes,
    /// Counters of what happened.
    pub totals: Totals,
    /// What a process asked for. `None` while it is being performed.
    actions: Option<Box<Actions>>,
    /// What clients did, if the run is recorded as a script.
    pub client_actions: Option<Vec<ClientAction>>,
    /// The faults injected into leaders, if the run is recorded as a script.
    pub leader_faults: Vec<ScheduledFault>,
    /// What happened, for a report to people, if one was asked for.
    pub timeline: Option<Timeline>,
    leader_disruption: nemesis::LeaderDisruption,
    leader_isolation: leader_isolation::LeaderIsolation,
    transitions: transitions::Transitions,
    idle_restarts: idle_restarts::IdleRestarts,
    old_images: old_images::OldImages,
    rolling_restart: rolling_restart::RollingRestart,
    restarts: Restarts,
    /// The highest revision that any client was told.
    newest_revision: Revision,
    /// The highest revision that a client or a member asked to compact: it may have taken effect whatever was answered.
    compacted_revision: Revision,
    /// The history contains every change up to this revision.
    recorded_revision: Revision,
    checked: incremental_check::CheckedPrefix,
    is_healed: bool,
    /// Since when the leader has had no applied state, although another voter could lead.
    state_lost_leader_since: Option<Nanos>,
    /// Members that stay impaired when the others are healed.
    stragglers: Vec<(usize, Impairment)>,
    /// The random streams have been replaced: see [`reseed`].
    is_reseeded: bool,
    /// Requests and watches of the program that embeds this simulation.
    external: Option<external_clients::ExternalClients>,
    /// The gRPC proxy that some clients use, if the run has one.
    proxy: Option<Box<proxy::Proxy>>,
    /// The current simulated second, and the number of events in it so far.
    events_this_second: (Nanos, u64),
}

/// More events within one simulated second are a livelock.
const EVENTS_PER_SECOND_MAX: u64 = 500_000;

impl World {
    /// Sets up the simulation at time 0. `recording` says what to keep of it beyond the result.
    #[must_use]
    pub fn new(setup: Arc<Setup>, recording: Recording) -> Self {
        let seed = setup.seed;
        let machine = |member: usize| {
            let (offset, ppm) = setup.clocks[member];
            Machine {
                id: (member < setup.members).then(|| initial_member_id(member)),
                joins: false,
                removed: false,
                supported_level: FEATURE_LEVEL,
                advertised_level: FEATURE_LEVEL,
                damage: StateDamage::default(),
                resumed_at: 0,
                config: (LogIndex(0), Configuration::default()),
                log_start: LogIndex(0),
                disk: SimDisk::new(),
                backends: SimBackends::new(setup.stream(Stream::Backend, member), setup.knobs.flush_batches),
                clock: Clock::new(0, offset, ppm),
                wall: WallClock::new(setup.wall_clocks[member]),
                process: None,
                epoch: 0,
                frames_valid_since: 0,
                paused: false,
                deferred: Vec::new(),
                connections: lifecycle::Connections::default(),
                is_normal: false,
                has_new_disk: false,
                is_log_damaged: false,
                had_partial_start: false,
                next_turn: None,
                next_apply: None,
                next_sync: None,
                sync_slowdown: 1,
                syncs_stalled_until: 0,
                disk_full_until: 0,
                apply_slowdown: 1,
                planned_crash: None,
                late_frames: late_frames::LateFrames::default(),
                stage: None,
                has_led: false,
                has_restored: false,
                rows_checked: LogIndex(0),
                rng: setup.stream(Stream::Member, member),
            }
        };
        let policies = setup.policies;
        let operators = operators::draw(&setup);
        let (contenders, observers) = (contenders::draw(&setup), contenders::draw_observers(&setup));
        let (controllers, compactors) = (controllers::draw(&setup), controllers::draw_compactors(&setup));
        let lock_clients = contenders.len() + observers.len();
        let others = operators.len() + setup.admins() + lock_clients + controllers.len() + compactors.len();
        let links = setup.clients + setup.watchers + 1 + others;
        let link = |n| ClientLink { rng: setup.stream(Stream::Client, n), last_request_at: 0, last_reply_at: 0 };
        let mut network = Network::new(setup.machines(), setup.network, &setup.stream(Stream::Network, 0));
        for (links, quality) in &setup.degraded_links {
            network.degrade(*links, *quality);
        }
        let mut world = Self {
            events: EventQueue::new(seed),
            trace: Trace::new(recording.log),
            network,
            machines: (0..setup.machines()).map(machine).collect(),
            former_member: if setup.has_former_data { FormerMember::Awaited } else { FormerMember::Over },
            clients: clients::draw(&setup),
            watch_clients: clients::draw_watchers(&setup),
            admins: membership::draw(&setup),
            contenders,
            observers,
            controllers,
            compactors,
            client_links: (0..links).map(link).collect(),
            history: History::new(),
            consensus: Consensus::default(),
            reads: setup.churn.is_none().then(|| Reads::new(setup.members)),
            leadership: Leadership::new(setup.knobs.election, setup.knobs.heartbeat),
            replication: Replication::new(setup.knobs.heartbeat),
            starvation: Starvation::new(setup.knobs.heartbeat),
            terms: Terms::default(),
            votes: Votes::default(),
            diverged_states: BTreeSet::new(),
            leases: Leases::new(setup.knobs.election),
            locks: Locks::default(),
            reference: policies.uses_reference.then(|| Reference::new(policies.auto_compaction, policies.auth)),
            audit: Audit::new(policies.uses_reference, policies.quota_bytes, policies.session_ttl),
            space: Space::new(policies.quota_bytes),
            operators,
            credentials: operators::draw_credentials(&setup),
            membership: Membership::new(setup.churn),
            level: Level::new((0..setup.members).map(initial_member_id)),
            links_impaired_until: if setup.degraded_links.is_empty() { 0 } else { setup.duration },
            last_disruption: 0,
            final_phase: final_phase::FinalPhase::default(),
            snapshot_allowance: snapshot_allowance::SnapshotAllowance::default(),
            drills: drills::Drills::default(),
            corrupt_alarms: CorruptAlarms::draw(&setup),
            extremes: Extremes::draw(&setup),
            totals: Totals::default(),
            actions: None,
            client_actions: recording.client_actions.then(Vec::new),
            timeline: recording.timeline(),
            leader_faults: Vec::new(),
            leader_disruption: nemesis::LeaderDisruption::new(setup.stream(Stream::Schedule, 99)),
            leader_isolation: leader_isolation::LeaderIsolation::new(setup.stream(Stream::Schedule, 98)),
            transitions: transitions::Transitions::new(setup.stream(Stream::Schedule, 97)),
            idle_restarts: idle_restarts::IdleRestarts::new(setup.stream(Stream::IdleRestart, 0)),
            old_images: old_images::OldImages::default(),
            rolling_restart: rolling_restart::RollingRestart::default(),
            restarts: Restarts::default(),
            newest_revision: Revision(1),
            compacted_revision: Revision(-1),
            recorded_revision: Revision(1),
            checked: incremental_check::CheckedPrefix::default(),
            is_healed: false,
            state_lost_leader_since: None,
            stragglers: Vec::new(),
            is_reseeded: false,
            external: None,
            proxy: None,
            events_this_second: (0, 0),
            setup,
        };
        world.schedule_start();
        world
    }

    fn schedule_start(&mut self) {
        for member in self.members() {
            let at = self.machines[member].rng.below(self.setup.knobs.start_spread);
            let is_late = member + 1 == self.setup.members;
            let at = at + self.setup.late_start.filter(|_| is_late).unwrap_or(0);
            let is_former = self.is_former_member(member);
            let event = if is_former { Event::FormerMemberStep } else { Event::Start { member, epoch: 0 } };
            self.events.push(at, queue::NEMESIS, event);
        }
        for number in 0..self.setup.schedule.len() {
            self.events.push(self.setup.schedule[number].at, queue::NEMESIS, Event::ScheduledFault(number));
        }
        self.schedule_clients();
        self.schedule_admins();
        self.schedule_lock_clients();
        self.schedule_control_plane();
        self.events.push(self.setup.duration, queue::NEMESIS, Event::FinalPhaseStep);
    }

    /// Handles events until the run is over, and advances madsim's clock with them.
    ///
    /// # Errors
    /// The first promise that was broken.
    pub fn run(&mut self) -> Verdict {
        let (time, mut reached) = (madsim::time::TimeHandle::current(), 0);
        self.start_proxy();
        while let Some((now, event)) = self.events.pop() {
            if now > reached {
                time.advance(std::time::Duration::from_nanos(now - reached));
                reached = now;
            }
            self.reseed_when_due(now);
            self.step(now, event)?;
            if self.final_phase.is_over() {
                break;
            }
        }
        self.collect_totals();
        self.check_whole_run()
    }

    /// Handles one event, unless this simulated second already had too many.
    fn step(&mut self, now: Nanos, event: Event) -> Verdict {
        let (second, count) = &mut self.events_this_second;
        *count += 1;
        if now / SECOND > *second {
            (*second, *count) = (now / SECOND, 0);
        }
        if *count > EVENTS_PER_SECOND_MAX {
            let text = format!("{EVENTS_PER_SECOND_MAX} events within a second: the simulation makes no progress");
            return Err(Violation::new("livelock", text));
        }
        self.handle(now, event)
    }

    /// Copies counters that checkers keep.
    fn collect_totals(&mut self) {
        self.totals.simulated_nanos = self.events.now();
        self.totals.leader_changes = self.consensus.terms_led().saturating_sub(1) as u64;
        self.totals.leases_expired = self.leases.expired;
        self.totals.audit = self.audit.counters;
        if let Some(reference) = &self.reference {
            (self.totals.commands_compared, self.totals.alarms_raised) = (reference.compared, reference.raised);
        }
        self.totals.levels_raised = self.level.times_raised();
        self.totals.joint_changes = self.membership.joint_changes;
    }

    /// Simulated time.
    #[must_use]
    pub fn now(&self) -> Nanos {
        self.events.now()
    }

    fn handle(&mut self, now: Nanos, event: Event) -> Verdict {
        self.check_history_so_far(now)?;
        if self.proxy.is_some() && self.proxy_intercepts(now, &event)? {
            return Ok(());
        }
        if let Some(member) = self.paused_receiver(&event) {
            self.machines[member].deferred.push(event);
            return Ok(());
        }
        if let Some((link, until)) = self.sleeping_until(now, &event) {
            self.postpone(link, until, event);
            return Ok(());
        }
        if let Some(client) = self.quiet_client(&event) {
            self.events.push(now + 10 * MILLI, queue::client(client, 2), event);
            return Ok(());
        }
        let Some(event) = self.pass_gate(now, event) else { return Ok(()) };
        match event {
            Event::Frame { from, to, epoch, sender, receiver, bytes, clock } => {
                self.deliver(now, (from, to), epoch, (sender, receiver), bytes, &clock)?;
            }
            Event::Turn { member, epoch, at } => self.turn(now, member, epoch, at)?,
            Event::Synced { member, epoch, at } => self.finish_sync(now, member, epoch, at)?,
            Event::Apply { member, epoch, at } => self.run_applier(now, member, epoch, at)?,
            Event::FinishCall { member, epoch, resumed } => self.finish_call(now, member, epoch, *resumed)?,
            Event::HistoryRead { member, epoch, input } => {
                if let Some(process) = self.process_if(member, epoch) {
                    process.history_read(*input);
                    self.schedule_turns(now, member);
                }
            }
            Event::Request { member, call, rpc, token, bytes } => {
                self.receive_request(now, member, call, rpc, token, bytes)?;
            }
            Event::Answer { call, answer } => self.receive_answer(now, call, answer)?,
            Event::RequestTimeout { call } => self.request_timed_out(now, call)?,
            Event::ClientStep { client } if client >= self.link_of_operator(0) => self.operator_step(now, client),
            Event::ClientStep { client } => self.client_step(now, client),
            Event::Subscribe { member, subscription, token, requests } => {
                self.subscribe(now, member, subscription, token, requests)?;
            }
            Event::WatchRequest { member, subscription, request } => {
                self.watch_requests(now, member, subscription, vec![*request])?;
            }
            Event::WatchBytesRead { member, subscription, bytes } => {
                self.with_process(now, member, |process| process.taken(subscription, bytes));
            }
            Event::Unsubscribe { member, subscription } => {
                self.with_process(now, member, |process| process.unsubscribe(subscription));
            }
            Event::WatchMessage { subscription, bytes, cost } => {
                self.watch_message(now, subscription, bytes, cost)?;
            }
            Event::WatchBroken { subscription } => self.watch_broken(now, subscription),
            Event::WatchRead { subscription } => self.watch_read(now, subscription)?,
            Event::WatchClientStep { client } => self.watch_client_step(now, client),
            Event::ClientAction(action) => self.perform_client_action(now, action),
            Event::ScheduledFault(number) => self.run_scheduled_fault(now, number),
            Event::EndFault(end) => self.end_fault(now, end),
            Event::DisruptLeader { leader, epoch } => self.disrupt_leader(now, leader, epoch),
            Event::IsolateLeader { leader, epoch } => self.isolate_leader(now, leader, epoch),
            Event::LaterFault(fault) => self.apply_fault(now, fault),
            Event::Start { member, epoch } => self.start(now, member, epoch)?,
            Event::FormerMemberStep => self.former_member_step(now)?,
            Event::Retire { member, id } => self.retire(now, member, id),
            Event::AskIfExcluded { member, epoch } => self.ask_if_excluded(now, member, epoch)?,
            Event::DialPeers => self.dial_peers(now)?,
            Event::DivergenceDeadline { member, epoch, since } => {
                self.check_divergence_detected(now, member, epoch, since)?
            }
            Event::AdminStep { admin } => self.admin_step(now, admin),
            Event::LockClientStep { link, timer } => self.lock_client_step(now, link, timer),
            Event::ControlPlaneStep { link, timer } => self.control_plane_step(now, link, timer),
            Event::Proxy(timer) => self.proxy_timer(now, timer)?,
            Event::ReopenExternalWatch { watch } => self.connect_external_watch(now, watch),
            Event::RenewLease { link, lease } => self.renew_lease(now, link, lease),
            Event::FinalPhaseStep => self.final_phase_step(now)?,
        }
        Ok(())
    }

    /// The member that would receive this event, if its process is paused.
    fn paused_receiver(&self, event: &Event) -> Option<usize> {
        let member = match event {
            Event::Frame { to, .. } => *to,
            Event::Turn { member, .. }
            | Event::Synced { member, .. }
            | Event::Apply { member, .. }
            | Event::FinishCall { member, .. }
            | Event::HistoryRead { member, .. }
            | Event::Request { member, .. }
            | Event::Subscribe { member, .. }
            | Event::WatchRequest { member, .. }
            | Event::WatchBytesRead { member, .. }
            | Event::Unsubscribe { member, .. } => *member,
            _ => return None,
        };
        let machine = &self.machines[member];
        (machine.paused && machine.process.is_some()).then_some(member)
    }

    /// The machines that a member is assigned to, whether its process runs or not.
    fn members(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|machine| self.machines[*machine].id.is_some()).collect()
    }

    /// The machine that this member is assigned to.
    fn machine_of(&self, id: NodeId) -> Option<usize> {
        self.machines.iter().position(|machine| machine.id == Some(id))
    }

    /// The process on this machine, if it has not restarted since `epoch`.
    fn process_if(&mut self, member: usize, epoch: u64) -> Option<&mut Process> {
        let machine = &mut self.machines[member];
        if machine.epoch == epoch { machine.process.as_mut() } else { None }
    }
}
