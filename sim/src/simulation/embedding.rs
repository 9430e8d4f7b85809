//! Lets another program drive the simulation. It sends requests, opens watches, injects faults and advances the time.

use std::sync::Arc;

use quorate_core::request::KeyRange;
use quorate_core::{LogIndex, Revision};

use super::World;
use crate::actors::Outgoing;
use crate::actors::provisioning::set_up_recorded_members;
use crate::devices::network::Quality;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::env::event::{Event, queue};
use crate::env::member::CallId;
use crate::oracles::Verdict;
use crate::plan::call::Answer;
use crate::plan::schedule::{Fault, ScheduledFault};
use crate::plan::script::RequestKind;
use crate::plan::swarm::policies::Policies;
use crate::plan::swarm::{Classes, Setup};
use crate::plan::workload::members::{Task, encode};
use crate::plan::workload::watcher::Notification;
#[cfg(all(madsim, feature = "grpc"))]
use crate::{actors::grpc_calls::GrpcCalls, env::Env, oracles::Oracles};

/// Maximum duration of an embedded simulation.
pub(crate) const DURATION_MAX: Nanos = 86_400 * SECOND;

/// Builds the setup of a cluster that has only the faults in `schedule`, and room for `calls_max` external calls in flight.
pub(crate) fn embedded_setup(
    seed: u64,
    members: usize,
    calls_max: usize,
    schedule: Vec<ScheduledFault>,
) -> Result<Setup, String> {
    if !(1..=7).contains(&members) {
        return Err(format!("a cluster must have 1 to 7 members, not {members}"));
    }
    if let Some(scheduled) = schedule.iter().find(|it| it.fault.needs_whole_run()) {
        return Err(format!("{scheduled}: only the runs of quorate-sim support this fault"));
    }
    let mut setup = Setup { thresholds: Vec::new(), ..Setup::draw(seed, None) };
    let policies = Policies {
        auth: false,
        quota_bytes: None,
        auto_compaction: None,
        lease_bursts: false,
        prefix_quotas: false,
        shares_logins: false,
        ..setup.policies
    };
    setup.knobs.heartbeat = 100 * MILLI;
    setup.knobs.election = SECOND;
    setup.knobs.start_spread = 50 * MILLI;
    (setup.members, setup.churn, setup.contest, setup.control_plane) = (members, None, None, None);
    (setup.clients, setup.watchers, setup.has_quiet_clients) = (calls_max, 0, false);
    (setup.classes, setup.network, setup.policies) = (Classes::default(), Quality::HEALTHY, policies);
    (setup.duration, setup.schedule) = (DURATION_MAX, schedule);
    setup.clocks = (0..members).map(|member| (member as u64 * SECOND, 0)).collect();
    (setup.degraded_links, setup.wall_clocks) = (Vec::new(), vec![0; members]);
    setup.script = Some(Arc::from([]));
    setup.draw_services();
    setup.check()?;
    Ok(setup)
}

impl World {
    /// Handles all events up to the time `until`. Returns the first violation.
    pub(crate) fn advance(&mut self, until: Nanos) -> Verdict {
        while self.env.events.next_at().is_some_and(|at| at <= until) && !self.final_phase.is_over() {
            let Some((now, event)) = self.env.events.pop() else { break };
            self.step(now, event)?;
        }
        Ok(())
    }

    /// Sends a request of `client` to `member`. The client must not have another request in flight.
    /// [`World::take_answers`] returns the answer.
    pub(crate) fn send_external_request(
        &mut self,
        now: Nanos,
        client: usize,
        member: usize,
        kind: RequestKind,
        timeout: Nanos,
    ) {
        let Self { env, oracles, actors, .. } = self;
        env.is_embedded = true;
        let request = oracles.invoke_request(now, client, kind);
        actors.key_clients.choose_member(client, member);
        actors.key_clients.send_request(env, oracles, now, client, Outgoing { request, token: None, timeout });
    }

    /// Returns the answers since the last call, each with its client. `None` is a timeout.
    pub(crate) fn take_answers(&mut self) -> Vec<(usize, Option<Answer>)> {
        std::mem::take(&mut self.actors.key_clients.external_answers)
    }

    /// Watches `range` from revision `from`, or from now. The watch begins on `member`, and moves to the next member
    /// whenever its stream breaks. Returns the number of the watch.
    pub(crate) fn open_external_watch(
        &mut self,
        now: Nanos,
        member: usize,
        range: KeyRange,
        from: Option<Revision>,
    ) -> usize {
        self.env.is_embedded = true;
        self.actors.external_watches.add(&mut self.env, now, member, range, from)
    }

    /// Returns the notifications since the last call, each with the number of its watch.
    pub(crate) fn take_notifications(&mut self) -> Vec<(usize, Notification)> {
        std::mem::take(&mut self.actors.external_watches.notifications)
    }

    pub(crate) fn close_external_watch(&mut self, now: Nanos, number: usize) {
        self.actors.external_watches.close(&mut self.env, now, number);
    }

    /// Returns the open gRPC calls, together with the parts of the simulation that they act on.
    #[cfg(all(madsim, feature = "grpc"))]
    pub(crate) fn grpc_calls(&mut self) -> (&mut GrpcCalls, &mut Env, &mut Oracles) {
        (&mut self.actors.grpc_calls, &mut self.env, &mut self.oracles)
    }

    /// Asks `member` to change the membership, and ignores the answer.
    pub(crate) fn send_membership_change(&mut self, now: Nanos, member: usize, task: &Task) {
        if let Task::Promote(id) = task {
            self.oracles.membership.observe_promotion_request(*id, LogIndex(0));
        }
        let call = CallId { client: self.env.link_of_probe(), call: self.final_phase.probe.next_call() };
        self.env.send_call(now, member, call, encode(task), None, SECOND);
    }

    /// Starts the members that were added to the cluster.
    pub(crate) fn start_added_members(&mut self, now: Nanos) {
        set_up_recorded_members(&mut self.env, &self.oracles, now);
    }

    pub(crate) fn inject_fault(&mut self, now: Nanos, fault: Fault) {
        self.nemesis.inject(&mut self.env, &mut self.oracles, now, fault);
    }

    /// Runs the final phase and checks the whole history. Returns the first violation.
    pub(crate) fn end_run(&mut self, now: Nanos) -> Verdict {
        self.env.events.push(now, queue::NEMESIS, Event::FinalPhaseStep);
        while !self.final_phase.is_over() {
            let next = self.env.events.next_at().unwrap_or(now);
            self.advance(next + SECOND)?;
        }
        self.check_whole_run()
    }
}
