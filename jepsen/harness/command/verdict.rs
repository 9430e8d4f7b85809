//! Checks recorded entries as they arrive, in bounded memory. Operations are checked by the revisions in their
//! responses, and watch events are checked against the effects of the operations.

use std::collections::{BTreeMap, VecDeque};

use anyhow::{Context as _, bail};
use prost::Message as _;
use quorate_api::{etcdserverpb as pb, mvccpb};
use quorate_core::{LeaseId, Revision};
use quorate_jepsen::history::{History, Observation, Op, OpId, Operation, Response};
use quorate_jepsen::watch::{self, Truth, Watcher};
use quorate_jepsen::wire;
use quorate_jepsen::witness::{Checker, Failure, Watermarks, Witness};

use crate::page::Span;
use crate::record::{Entry, Event};

/// The number of entries between two checks. A check covers all entries since the previous one.
const CHECK_ENTRIES: usize = 20_000;
/// How long a write with an unknown outcome may still take effect, for example because its member was paused or had no
/// quorum. No fault lasts nearly as long.
const LOST_AFTER_NANOS: u64 = 120_000_000_000;
/// The number of revisions kept for reads and watchers that are behind. A member may lag by any amount, so reads and
/// watchers that are further behind are counted instead of checked.
const REVISIONS_KEPT: usize = 100_000;
/// No client uses a lease for longer than this.
const LEASE_USE_NANOS: u64 = 600_000_000_000;
/// After a restore, a slow watcher may still reveal revisions before it that no other client has seen. The history is
/// not truncated for this long.
const RESTORE_GRACE_NANOS: u64 = 3_000_000_000;
/// An anomaly is shown with at most this many other calls that ran at the same time.
const CONTEXT_CALLS: usize = 30;

/// The recorded entries and the state of their check.
#[derive(Debug)]
pub(crate) struct Verdict {
    history: History,
    checker: Checker,
    watchers: BTreeMap<u64, WatcherState>,
    /// The newest revision that may have been compacted.
    compacted: Revision,
    /// The number of revisions to keep, normally [`REVISIONS_KEPT`].
    revisions_kept: usize,
    /// The oldest revision that the checker still has.
    oldest: Revision,
    /// Until when each lease may be in use.
    leases: BTreeMap<LeaseId, u64>,
    /// The restore whose outcome is not known yet. Checks wait for it.
    pending_restore: Option<OpId>,
    /// The history is not truncated before this time.
    keeps_history_until: u64,
    unchecked: usize,
    now: u64,
    /// The number of operations and watch events so far.
    pub(crate) operations: u64,
    pub(crate) events: u64,
    /// The number of reads and watchers that were not checked, because the checker had discarded their revision.
    pub(crate) too_old: u64,
}

#[derive(Debug)]
struct WatcherState {
    /// The start revision. Without one, the watcher starts after its member's current revision, which may be far
    /// behind.
    start: Option<Revision>,
    watcher: Watcher,
    /// Responses that were not checked yet.
    waiting: VecDeque<watch::Response>,
    is_open: bool,
    /// Whether the watcher starts at a revision that the checker has discarded.
    is_too_old: bool,
}

/// A human-readable description of a guarantee that a server violated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Anomaly {
    pub(crate) text: String,
    /// When the checker noticed it, in nanoseconds.
    pub(crate) at: u64,
    /// The calls that show the anomaly, and some concurrent calls.
    pub(crate) calls: Vec<Span>,
}

impl Default for Verdict {
    fn default() -> Self {
        Self {
            history: History::new(),
            checker: Checker::default(),
            watchers: BTreeMap::new(),
            compacted: Revision(-1),
            revisions_kept: REVISIONS_KEPT,
            oldest: Revision(1),
            leases: BTreeMap::new(),
            pending_restore: None,
            keeps_history_until: 0,
            unchecked: 0,
            now: 0,
            operations: 0,
            events: 0,
            too_old: 0,
        }
    }
}

impl Verdict {
    /// Adds the next entry. Returns an anomaly if one is found in the entries so far.
    ///
    /// # Errors
    /// The entry is malformed.
    pub(crate) fn add(&mut self, entry: &Entry) -> anyhow::Result<Option<Anomaly>> {
        let at = entry.at;
        anyhow::ensure!(at >= self.now, "the time is before that of the entry above");
        self.now = at;
        match &entry.event {
            Event::Invoke { client, path, request } => {
                let op = wire::operation(path, request).with_context(|| format!("no known request: {path}"))?;
                if let Op::Compact(revision) = op {
                    self.compacted = self.compacted.max(revision);
                }
                let is_restore = matches!(op, Op::Restore(_));
                if is_restore && let Some(anomaly) = self.check(false) {
                    return Ok(Some(anomaly));
                }
                let id = self.history.invoke(*client, at, op);
                self.pending_restore = self.pending_restore.or(is_restore.then_some(id));
                self.operations += 1;
            }
            Event::Answer { operation, reply } => {
                let op = self.operation(*operation)?;
                let response = wire::decode(&op, reply.clone());
                self.leases.extend(match (&op, &response) {
                    (_, Response::LeaseGrant(lease, _)) => Some((lease.id, at + LEASE_USE_NANOS)),
                    (Op::LeaseRevoke(lease), _) => Some((*lease, at)),
                    _ => None,
                });
                if let (Op::Restore(backup), Response::Restore(revision)) = (&op, &response) {
                    self.leases.extend(backup.leases.iter().map(|lease| (lease.id, at + LEASE_USE_NANOS)));
                    self.compacted = self.compacted.max(*revision);
                    self.keeps_history_until = at + RESTORE_GRACE_NANOS;
                }
                if past_read(&op, &response).is_some_and(|revision| revision < self.oldest) {
                    self.too_old += 1;
                    self.history.fail(OpId(*operation), at);
                } else {
                    self.history.complete(OpId(*operation), at, response);
                }
            }
            Event::Refuse { operation, message } => {
                self.operation(*operation)?;
                match wire::error(message) {
                    Some(error) => self.history.answer(OpId(*operation), at, Err(error)),
                    None => self.history.unknown(OpId(*operation)),
                }
            }
            Event::Fail { operation } => {
                self.operation(*operation)?;
                self.history.fail(OpId(*operation), at);
            }
            Event::Lose { operation } => {
                self.operation(*operation)?;
                self.history.unknown(OpId(*operation));
            }
            Event::Watch { watcher, request } => {
                let request = asked(pb::WatchCreateRequest::decode(request.clone())?);
                let is_too_old = request.start.is_some_and(|start| start < self.oldest);
                self.too_old += u64::from(is_too_old);
                let state = WatcherState {
                    start: request.start,
                    watcher: Watcher::new(request),
                    waiting: VecDeque::new(),
                    is_open: true,
                    is_too_old,
                };
                self.watchers.insert(*watcher, state);
            }
            Event::Notify { watcher, response } => {
                self.notify(*watcher, &pb::WatchResponse::decode(response.clone())?)?
            }
            Event::Unwatch { watcher } => {
                if let Some(state) = self.watchers.get_mut(watcher) {
                    state.is_open = false;
                }
            }
        }
        self.pending_restore.take_if(|id| self.history.get(*id).completed.is_some());
        self.unchecked += 1;
        if self.unchecked < CHECK_ENTRIES {
            return Ok(None);
        }
        Ok(self.check(false))
    }

    /// Checks all remaining entries. Each watcher that is still open must have received all the events that it asked
    /// for.
    pub(crate) fn finish(&mut self) -> Option<Anomaly> {
        self.check(true)
    }

    fn operation(&self, number: u32) -> anyhow::Result<Op> {
        match self.history.find(OpId(number)) {
            Some(operation) if operation.completed.is_none() => Ok(operation.op.clone()),
            _ => bail!("operation {number} is not waiting for an answer"),
        }
    }

    fn observe(&mut self, observation: Observation) {
        if observation.revision() >= self.oldest {
            self.history.observe(self.now, observation);
        }
    }

    fn notify(&mut self, watcher: u64, message: &pb::WatchResponse) -> anyhow::Result<()> {
        let revision = Revision(message.header.as_ref().map_or(0, |header| header.revision));
        // Watch events reveal which operations with an unknown outcome took effect.
        for event in &message.events {
            let kv = wire::key_value(event.kv.clone().unwrap_or_default());
            let observation = if event.r#type == mvccpb::event::EventType::Delete as i32 {
                Observation::Delete { key: kv.key, revision: kv.mod_revision }
            } else {
                Observation::Put(kv)
            };
            self.observe(observation);
        }
        self.events += message.events.len() as u64;
        if message.events.is_empty() && !message.created && !message.canceled {
            self.observe(Observation::Revision(revision));
        }
        let state = self.watchers.get_mut(&watcher).with_context(|| format!("watcher {watcher} was not requested"))?;
        if message.created && !message.canceled && state.start.is_none() && revision.next() < self.oldest {
            state.is_too_old = true;
            self.too_old += 1;
        }
        if state.is_too_old {
            return Ok(());
        }
        state.waiting.push_back(watch::Response {
            revision,
            created: message.created,
            canceled: message.canceled,
            compact_revision: (message.compact_revision != 0).then_some(Revision(message.compact_revision)),
            events: message.events.iter().map(event).collect(),
            fragment: message.fragment,
        });
        Ok(())
    }

    fn check(&mut self, is_end: bool) -> Option<Anomaly> {
        if self.pending_restore.is_some() {
            // Only a run that has failed or was interrupted ends like this.
            return None;
        }
        self.unchecked = 0;
        let witness = match self.checker.check(&self.history) {
            Ok(witness) => witness,
            Err(Failure::Undecided(_)) if !is_end => return None, // Later answers decide it.
            Err(failure) => return Some(self.anomaly(failure.to_string(), &failure.violation().operations)),
        };
        if let Err((watcher, violation)) = self.check_watchers(&witness, is_end) {
            return Some(self.anomaly(format!("watcher {watcher}: {violation}"), &[]));
        }
        if self.now >= self.keeps_history_until {
            self.checkpoint(witness);
        }
        None
    }

    /// Checks the pending watch responses. An error has the number of the watcher and its violation.
    fn check_watchers(&mut self, witness: &Witness, is_end: bool) -> Result<(), (u64, watch::Violation)> {
        let truth = Truth { kv: &witness.kv, compacted: self.compacted };
        let known = witness.kv.revision();
        for (number, state) in &mut self.watchers {
            let violation = |violation| (*number, violation);
            while state.waiting.front().is_some_and(|response| response.revision <= known || is_end) {
                let response = state.waiting.pop_front().expect("just seen");
                state.watcher.receive(truth, &response).map_err(violation)?;
            }
            if is_end && state.is_open && !state.is_too_old {
                state.watcher.must_have(truth, known).map_err(violation)?;
            }
        }
        self.watchers.retain(|_, state| state.is_open || !state.waiting.is_empty());
        Ok(())
    }

    /// Discards the part of the history that has been checked and that no later response can refer to.
    fn checkpoint(&mut self, witness: Witness) {
        let oldest_waiting = self.history.operations().find(|(_, operation)| operation.completed.is_none());
        let since = oldest_waiting.map_or(self.now, |(_, operation)| operation.invoked.time).min(self.now);
        let mut revisions = witness.kv.revisions(self.oldest..=witness.kv.revision());
        let kept = revisions.nth_back(self.revisions_kept).unwrap_or(self.oldest);
        self.oldest = self.oldest.max(self.mentioned().fold(kept, Revision::min));
        // A watcher with previous values mentions the revision before its next one.
        let oldest_revision = Revision(self.oldest.0 - 1).max(Revision(1));
        let lost_before = self.now.saturating_sub(LOST_AFTER_NANOS);
        self.leases.retain(|_, until| *until >= since.min(lost_before));
        let is_lease_over = &|lease, _| !self.leases.contains_key(&lease);
        let watermarks = Watermarks { oldest_revision, is_lost: &|it| it.invoked.time < lost_before, is_lease_over };
        self.checker.checkpoint(&mut self.history, witness, &watermarks);
    }

    /// Returns the revisions that the next check may need, because it checks the end of the history again and continues
    /// with the watchers.
    fn mentioned(&self) -> impl Iterator<Item = Revision> {
        let read = self.history.operations().filter_map(|(_, call)| past_read(&call.op, call.response()?));
        let observed = self.history.observations().iter().map(Observation::revision);
        let watchers = self.watchers.values().filter(|state| !state.is_too_old);
        read.chain(observed).chain(watchers.map(|state| state.watcher.next().unwrap_or(Revision(1))))
    }

    fn anomaly(&self, text: String, offending: &[OpId]) -> Anomaly {
        let mut calls: Vec<_> = offending.iter().filter_map(|id| Some((*id, self.history.find(*id)?))).collect();
        if let Some(last) = calls.iter().map(|(_, call)| call.invoked.time).max() {
            let ran_then =
                |call: &Operation| call.invoked.time <= last && call.completed.is_some_and(|end| end.time >= last);
            let others = self.history.operations().filter(|(id, call)| ran_then(call) && !offending.contains(id));
            calls.extend(others.take(CONTEXT_CALLS));
        }
        calls.sort_by_key(|(id, _)| *id);
        let span = |(id, call): (OpId, &Operation)| Span {
            from: call.invoked.time,
            to: call.completed.map(|end| end.time),
            text: self.history.line(id),
            is_offending: offending.contains(&id),
        };
        Anomaly { text, at: self.now, calls: calls.into_iter().map(span).collect() }
    }
}

/// Returns the revision of a read that may be arbitrarily old, because the read named a revision or is serializable.
fn past_read(op: &Op, response: &Response) -> Option<Revision> {
    let Op::Range(range) = op else { return None };
    range.revision.filter(|named| named.0 > 0).or_else(|| range.serializable.then(|| response.revision()))
}

fn asked(create: pb::WatchCreateRequest) -> watch::Request {
    let filters = |filter: pb::watch_create_request::FilterType| create.filters.contains(&(filter as i32));
    watch::Request {
        start: (create.start_revision != 0).then_some(Revision(create.start_revision)),
        prev_kv: create.prev_kv,
        no_put: filters(pb::watch_create_request::FilterType::Noput),
        no_delete: filters(pb::watch_create_request::FilterType::Nodelete),
        range: wire::keys_of(create.key, create.range_end),
    }
}

fn event(event: &mvccpb::Event) -> watch::Event {
    watch::Event {
        kv: wire::key_value(event.kv.clone().unwrap_or_default()),
        delete: event.r#type == mvccpb::event::EventType::Delete as i32,
        prev_kv: event.prev_kv.clone().map(wire::key_value),
    }
}

#[cfg(test)]
mod tests;
