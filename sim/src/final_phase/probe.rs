//! The client that sends the requests of the final phase, and the deadline of the current step.

use quorate_core::Revision;
use quorate_core::request::PutRequest;
use quorate_jepsen::history::{Op, OpId};

use crate::devices::time::{Nanos, SECOND};
use crate::env::Env;
use crate::env::member::CallId;
use crate::env::timeline::TimelineEvent;
use crate::oracles::Oracles;
use crate::plan::workload::client::{ClientRequest, read_all};
use crate::plan::{script, wire};

/// The probe. It has one request in flight at a time.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    /// The time by which the current step of the final phase must finish.
    pub(super) deadline: Nanos,
    /// The request in flight, with its call number and its ID in the history.
    pub(super) pending: Option<(u64, OpId, Op)>,
    /// The members to probe, one after the other.
    pub(super) targets: Vec<usize>,
    /// The revision of the last read of all keys.
    pub(crate) last_read: Option<Revision>,
    calls: u64,
}

impl Probe {
    /// Removes and returns the next member to probe.
    pub(super) fn next_target(&mut self) -> Option<usize> {
        self.targets.pop()
    }

    /// Returns a new call number for the probe's link.
    pub(crate) fn next_call(&mut self) -> u64 {
        self.calls += 1;
        self.calls
    }

    pub(super) fn set_deadline(&mut self, until: Nanos) {
        self.deadline = until;
    }

    pub(super) fn extend_deadline(&mut self, until: Nanos) {
        self.deadline = self.deadline.max(until);
    }

    /// Whether the current step has missed its deadline.
    pub(super) fn is_late(&self, now: Nanos) -> bool {
        now > self.deadline
    }

    /// Whether a request is in flight.
    pub(super) fn is_probing(&self) -> bool {
        self.pending.is_some()
    }

    /// Sends `target` a write if `step` is even, and a read of all keys otherwise.
    pub(crate) fn send_step(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, target: usize, step: usize) {
        let op = if step.is_multiple_of(2) {
            Op::Put(PutRequest { prev_kv: true, ..PutRequest::new("k000", format!("probe {step}").into_bytes()) })
        } else {
            read_all()
        };
        self.send(env, oracles, now, target, op);
    }

    /// Sends `op` to `target`.
    pub(crate) fn send(&mut self, env: &mut Env, oracles: &mut Oracles, now: Nanos, target: usize, op: Op) {
        let client = env.link_of_probe();
        let id = oracles.history.recorded.invoke(client as u64, now, op.clone());
        let call = CallId { client, call: self.next_call() };
        let encoded = wire::encode(&op);
        oracles.audit.observe_request(now, client, call.call, &ClientRequest::Op(id, op.clone()), None);
        self.pending = Some((call.call, id, op));
        env.recorder.note(now, || {
            let text = script::describe(encoded.0, &encoded.1);
            TimelineEvent::RequestSent { client, call: call.call, member: target, text }
        });
        env.send_call(now, target, call, encoded, None, 8 * SECOND);
    }
}
