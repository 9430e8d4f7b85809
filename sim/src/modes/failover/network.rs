//! Carries the clients' calls and watches to the simulated members.

use std::collections::BTreeMap;

use quorate_api::mvccpb::Event;
use quorate_member::client::PROBE_TIMEOUT;

use crate::devices::time::Nanos;
use crate::oracles::{Oracle, Verdict, Violation};
use crate::plan::call::{Answer, CallError};
use crate::plan::script::RequestKind;
use crate::plan::workload::watcher::Notification;
use crate::simulation::World;

/// The most calls that members may be working on, including the calls that clients have abandoned.
pub(super) const CALLS_MAX: usize = 96;

pub(super) struct Network {
    pub(super) world: World,
    pub(super) now: Nanos,
    calls_sent: u64,
    /// The number of the call that occupies each of the simulation's clients.
    slots: Vec<Option<u64>>,
    answers: BTreeMap<u64, Answer>,
    events: BTreeMap<usize, Vec<Event>>,
}

impl Network {
    pub(super) fn new(world: World) -> Self {
        let slots = vec![None; CALLS_MAX];
        Self { world, now: 0, calls_sent: 0, slots, answers: BTreeMap::new(), events: BTreeMap::new() }
    }

    pub(super) fn advance(&mut self, now: Nanos) -> Verdict {
        self.now = now;
        self.world.advance(now)?;
        for (slot, answer) in self.world.take_answers() {
            self.answers.extend(self.slots[slot].take().map(|call| (call, answer.unwrap_or(Err(CallError::Broken)))));
        }
        for (watch, notification) in self.world.take_notifications() {
            if let Notification::Events { events, .. } = notification {
                self.events.entry(watch).or_default().extend(events);
            }
        }
        Ok(())
    }

    /// Whether `member` accepts or refuses a connection. A paused member does neither.
    pub(super) fn accepts(&self, member: usize) -> Option<bool> {
        let machine = &self.world.env.machines[member];
        (!machine.paused).then_some(machine.process.is_some())
    }

    /// Whether `member` refuses calls that require a leader.
    pub(super) fn is_leaderless(&self, member: usize) -> bool {
        let machine = &self.world.env.machines[member];
        !machine.paused && machine.process.as_ref().is_some_and(|process| process.status().leader.is_none())
    }

    /// Sends a request, and returns the number of the call. The call breaks after [`PROBE_TIMEOUT`].
    pub(super) fn send(&mut self, member: usize, request: RequestKind) -> Result<u64, Violation> {
        let Some(slot) = self.slots.iter().position(Option::is_none) else {
            return Err(Oracle::Progress.violation(format!("retries have piled up to {CALLS_MAX} calls in flight")));
        };
        self.calls_sent += 1;
        self.slots[slot] = Some(self.calls_sent);
        self.world.send_external_request(self.now, slot, member, request, PROBE_TIMEOUT.as_nanos() as Nanos);
        Ok(self.calls_sent)
    }

    pub(super) fn take_answer(&mut self, call: u64) -> Option<Answer> {
        self.answers.remove(&call)
    }

    pub(super) fn take_events(&mut self, watch: usize) -> Vec<Event> {
        self.events.remove(&watch).unwrap_or_default()
    }
}
