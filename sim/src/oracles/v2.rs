//! `v2`: checks the v2 API against a sequential model.
//!
//! The log only orders the writes. The model executes each one as its client sent it.
//! - A write takes effect at most once, and its reply is the model's result.
//! - A read returns a state of the model. A quorum read or a write never has a lower index than any client had seen
//!   when the request was sent. Together, these rules make writes and quorum reads linearizable.
//! - A watch gets each of its events once and in order. It gets error 401 only if it is too far behind, or if a
//!   restore has overtaken it.
//! - A node does not expire before its TTL has passed in true time, less the drift of the fastest clock.
//! - After the clients have stopped, all nodes with a TTL expire on time, and then the ticks stop.

mod model;

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_core::command::Outcome;
use quorate_core::error::Error;
use quorate_core::format::codec;
use quorate_core::operation::OperationResult;
use quorate_core::store::View;
use quorate_core::v2::{self, Reply};
use quorate_core::{Blob, Term};
use serde_json::Value;

pub(crate) use self::model::Model;
use self::model::{Answer, NODE_BYTES, below};
use super::{Oracle, Verdict, Violation};
use crate::devices::clock::DRIFT_PPM_MAX;
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};
use crate::env::member::v2::{Position, Received, Sent};
use crate::plan::workload::v2::{Kind, Op, TTL_MAX};

/// A new watch may begin at this many last indexes.
const INDEXES_OFFERED: u64 = 1_000;

/// A member keeps this many events.
const EVENTS_KEPT: usize = 10_000;

/// The log is quiet if it has had no v2 command for this long, which is several tick intervals.
const QUIET: Nanos = 2 * SECOND;

/// A node may expire this much late under a stable leader, because of clock drift and the intervals between ticks.
const LATENESS_MAX: Nanos = 2 * SECOND;

/// A write that a member has proposed, and has not acknowledged.
#[derive(Debug)]
struct Proposal {
    sent: Sent,
    /// The model's result and its index afterwards, once the write has taken effect.
    result: Option<(Answer, u64)>,
}

/// The model after the last committed entry, its events, and the writes under way.
#[derive(Debug, Default)]
pub(crate) struct V2 {
    pub(super) model: Arc<Model>,
    events: BTreeMap<u64, Value>,
    /// The indexes of the restores.
    restores: Vec<u64>,
    /// The proposals by their encoded commands. Unique values and the wall clock in a TTL make these distinct.
    proposals: BTreeMap<Blob, Proposal>,
    /// The time at which the last v2 command was committed.
    last_commit: Nanos,
    /// The leader's term, and the time since which it has led a healed cluster without a v2 write.
    stable: Option<(Term, Nanos)>,
    /// Whether a v2 command has been executed, which writes the two rows that describe the whole state.
    is_used: bool,
    /// How often each kind of check has passed.
    pub(crate) checked: BTreeMap<&'static str, u64>,
}

impl V2 {
    /// A member proposes `command` for a client's request.
    pub(crate) fn observe_proposal(&mut self, command: Blob, sent: &Sent) {
        self.proposals.entry(command).or_insert(Proposal { sent: sent.clone(), result: None });
    }

    /// Executes a committed v2 command, unless an alarm stops it. Returns the result that members must have. For a
    /// write, that is [`Outcome::Done`], because [`V2::check_reply`] compares the details.
    pub(super) fn execute(
        &mut self,
        now: Nanos,
        command: &v2::Command,
        (is_corrupt, has_no_space): (bool, bool),
    ) -> Result<Result<OperationResult, Error>, Violation> {
        self.last_commit = now;
        if is_corrupt {
            return Ok(Err(Error::Corrupt));
        }
        if let v2::Command::Tick(tick) = command {
            return Ok(Ok(OperationResult::V2(Box::new(Reply::Ticked(self.tick(now, tick)?)))));
        }
        let proposal = self.proposals.get_mut(&codec::encode(command));
        let Some(Proposal { sent: Sent { op: op @ Op::Write(_), at, .. }, result: result @ None }) = proposal else {
            let text = format!("{command:?} takes effect twice, or no client has sent it");
            return Err(Oracle::V2.violation(text));
        };
        let (Op::Write(write), false) = (&*op, has_no_space && cost(op) > 0) else { return Ok(Err(Error::NoSpace)) };
        let answer = Arc::make_mut(&mut self.model).write(write, *at);
        self.events.extend(answer.iter().filter(|_| !write.is_refresh).map(|event| (self.model.index, event.clone())));
        (*result, self.is_used, self.stable) = (Some((answer, self.model.index)), true, None);
        Ok(Ok(OperationResult::V3(Outcome::Done)))
    }

    /// Replaces the nodes with those of `backup`, and clears the history of events. The restore has asked for revision
    /// `lowest`, and its `newest` key has that revision.
    pub(super) fn restore(&mut self, backup: &Model, lowest: u64, newest: u64) {
        let lowest_index = if lowest == 0 { 0 } else { lowest.max((backup.index + lowest).saturating_sub(newest)) };
        if !self.model.is_unused() || !backup.is_unused() || lowest_index > 0 {
            self.model = Arc::new(self.model.replaced_by(backup, lowest_index));
            self.restores.push(self.model.index);
            (self.is_used, self.stable) = (true, None);
        }
    }

    /// Whether a restore has cleared the index `from` in the state with this `index`.
    fn is_cleared(&self, from: u64, index: u64) -> bool {
        self.restores.iter().any(|restored| (from..=index).contains(restored))
    }

    /// Executes a tick, and returns whether it took effect.
    fn tick(&mut self, now: Nanos, tick: &v2::Tick) -> Result<bool, Violation> {
        let before = self.model.index;
        let Some(expiries) = Arc::make_mut(&mut self.model).tick(tick) else {
            self.count("stale ticks");
            return Ok(false);
        };
        for (index, (event, timer)) in (before + 1..).zip(expiries) {
            if now < timer.sent + timer.ttl * SECOND / (1_000_000 + DRIFT_PPM_MAX.unsigned_abs()) * 1_000_000 {
                let text = format!("a node expires at {now}, before its TTL has passed: {timer:?}, {event}");
                return Err(Oracle::V2.violation(text));
            }
            self.events.insert(index, event);
            self.count("expiries");
        }
        Ok(true)
    }

    /// Checks the reply of a member whose state must be `model`. `proposed` is the command that the call has proposed.
    pub(crate) fn check_reply(
        &mut self,
        (member, model): (usize, &Model),
        sent: &Sent,
        proposed: Option<&Blob>,
        received: &Received,
    ) -> Verdict {
        let fail = |what: String| {
            Err(Oracle::V2
                .violation(format!("{member} answers {sent:?} with {received:?}, but {what}", member = Name(member))))
        };
        // Without an index, the member has reported a timeout or another failure.
        let Some(index) = received.index else {
            self.count("failed requests");
            return Ok(());
        };
        let (kind, expected) = match &sent.op {
            Op::Write(_) => match proposed.and_then(|command| self.proposals.remove(command)?.result) {
                Some(result) => (if result.0.is_ok() { "writes" } else { "rejected writes" }, result),
                None => return fail("the write has not taken effect".into()),
            },
            Op::Read { path, is_recursive, is_quorum } => (
                if *is_quorum { "quorum reads" } else { "local reads" },
                (model.read(path, *is_recursive), model.index),
            ),
            Op::Watch(watch)
                if watch.from.is_some_and(|from| {
                    from + INDEXES_OFFERED <= model.index || self.is_cleared(from, model.index)
                }) =>
            {
                ("outdated watches", (Err(401), model.index))
            }
            Op::Watch(_) => ("watches", (Ok(Value::Null), model.index)),
        };
        if (answer_of(&received.body), index) != expected {
            return fail(format!("the model has {expected:?}"));
        }
        if index < sent.seen && matches!(sent.op, Op::Write(_) | Op::Read { is_quorum: true, .. }) {
            return fail("a client had already seen a higher index".into());
        }
        self.count(kind);
        Ok(())
    }

    /// Checks the next line of a watch on a member with this index, and advances `position`. `None` means that the
    /// watch waits.
    pub(crate) fn check_watch(
        &mut self,
        (member, index): (usize, u64),
        position: &mut Position,
        line: Option<&Value>,
    ) -> Verdict {
        let mut events = self.events.range(position.next..).take_while(|(at, _)| **at <= index);
        let expected = events.find(|(at, event)| is_watched(position, **at, event));
        let is_cleared = self.is_cleared(position.next, index);
        let is_right = match line.map(answer_of) {
            // A long poll ends with an empty body instead of the error.
            Some(Err(401) | Ok(Value::Null)) => is_cleared || position.next + EVENTS_KEPT as u64 <= index,
            _ if is_cleared => false,
            line => line.as_ref().map(Result::as_ref) == expected.map(|(_, event)| Ok(event)),
        };
        if !is_right {
            let text = format!(
                "{member} at index {index} sends {line:?} to {position:?}, not {expected:?}",
                member = Name(member)
            );
            return Err(Oracle::V2.violation(text));
        }
        position.next = position.next.max(expected.map_or(index, |(at, _)| *at) + 1);
        if line.is_some() {
            self.count("watch events");
        }
        Ok(())
    }

    /// Checks that the state that a member has published matches `model`.
    pub(super) fn check_published(member: usize, view: &View, model: &Model) -> Verdict {
        let (found, expected) = ((view.v2().index(), view.v2().ticks()), (model.index, model.ticks));
        if found == expected {
            return Ok(());
        }
        Err(Oracle::V2.violation(format!(
            "{member} has the index and the ticks {found:?}, not {expected:?}",
            member = Name(member)
        )))
    }

    /// Checks that no node outlives the longest TTL in a healed cluster whose leader has this `term`. Until the time
    /// `caught_up`, a follower that was behind may have delayed commits.
    pub(super) fn check_punctual(&mut self, now: Nanos, term: Option<Term>, caught_up: Nanos) -> Verdict {
        self.stable = term.map(|term| self.stable.filter(|(known, _)| *known == term).unwrap_or((term, now)));
        match self.stable {
            Some((_, since))
                if self.model.has_timers() && now > since.max(caught_up) + TTL_MAX * SECOND + LATENESS_MAX =>
            {
                let text = format!("nodes outlive their TTL under a leader that is stable since {since}");
                Err(Oracle::V2.suspicion(format!("{text}: {:?}", self.model)))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether all nodes with a TTL have expired, and the log has been quiet since. With `must_be_empty`, the
    /// permanent nodes must be gone too. It is a violation if that is not so by `deadline`.
    pub(crate) fn check_settled(&self, now: Nanos, deadline: Nanos, must_be_empty: bool) -> Result<bool, Violation> {
        let is_done = if must_be_empty { self.model.rows() == 0 } else { !self.model.has_timers() };
        let is_settled = is_done && now >= self.last_commit + QUIET;
        if is_settled || now <= deadline {
            return Ok(is_settled);
        }
        let text = if is_done { "the log still gets v2 commands" } else { "nodes remain" };
        Err(Oracle::V2.suspicion(format!("{text}, long after the clients have stopped: {:?}", self.model)))
    }

    /// Returns whether there are nodes, and none of them has a TTL.
    pub(crate) fn has_only_permanent_nodes(&self) -> bool {
        self.model.rows() > 0 && !self.model.has_timers()
    }

    /// Returns the size that counts against the quota.
    pub(super) fn bytes(&self) -> u64 {
        self.model.bytes()
    }

    /// Returns the number of rows that the state needs.
    pub(super) fn rows(&self) -> usize {
        let events = self.events.range(self.restores.last().copied().unwrap_or(0)..).take(EVENTS_KEPT).count();
        2 * usize::from(self.is_used) + self.model.rows() + events
    }

    /// Forgets the writes that were sent before `lost`, and the events that no member has once it has reached `oldest`.
    pub(super) fn prune(&mut self, lost: Nanos, oldest: &Model) {
        self.proposals.retain(|_, proposal| proposal.sent.at >= lost);
        let kept = self.events.range(..=oldest.index).nth_back(EVENTS_KEPT).map_or(0, |(index, _)| *index);
        self.events = self.events.split_off(&kept);
    }

    fn count(&mut self, kind: &'static str) {
        *self.checked.entry(kind).or_default() += 1;
    }
}

/// Returns the bytes that a request may add, as the quota counts them.
pub(crate) fn cost(op: &Op) -> u64 {
    match op {
        Op::Write(write) if !write.is_refresh && !matches!(write.kind, Kind::Delete | Kind::CompareAndDelete) => {
            // The write may also create each parent.
            let nodes = write.path.matches('/').count() + 1;
            (nodes * (NODE_BYTES + write.path.len()) + write.value.len()) as u64
        }
        _ => 0,
    }
}

/// Returns whether the watch at `position` must get the `event` with this index.
fn is_watched(Position { watch, created, .. }: &Position, index: u64, event: &Value) -> bool {
    let path = event["node"]["key"].as_str().expect("every event has a key");
    // As in etcd, only the history reveals hidden nodes.
    let is_visible = |rest: &str| index <= *created || !rest.contains("/_");
    let removes_directory =
        event["node"]["dir"] == true && (event["action"] == "delete" || event["action"] == "expire");
    path == watch.path
        || (watch.is_recursive && below(path, watch.path).is_some_and(is_visible))
        || (removes_directory && below(watch.path, path).is_some())
}

/// Returns `body` in the model's form.
fn answer_of(body: &Value) -> Answer {
    fn hide_expirations(json: &mut Value) {
        match json {
            Value::Object(fields) => {
                fields.entry("expiration").and_modify(|time| *time = true.into());
                fields.values_mut().for_each(hide_expirations);
            }
            Value::Array(nodes) => nodes.iter_mut().for_each(hide_expirations),
            _ => {}
        }
    }
    let mut body = body.clone();
    hide_expirations(&mut body);
    let code = body["errorCode"].as_u64();
    code.map_or(Ok(body), Err)
}
