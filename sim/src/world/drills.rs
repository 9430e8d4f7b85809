//! Drills: work that a healed cluster must finish while a client keeps writing.
//!
//! During faults any call may fail and any member may lag, and the other checks of progress run after the clients have
//! stopped. So half of all runs have drills, one after the other, once every member has answered its probes:
//! - `load`: a follower catches up through a snapshot (`drills/snapshot.rs`), and a watcher catches up with the history.
//! - `availability`: every kind of call succeeds and has its effect (`drills/calls.rs`). That includes MoveLeader, the
//!   promotion of learners and a physical compaction.

use std::collections::VecDeque;

use quorate_core::request::{KeyRange, PutRequest};
use quorate_core::{Blob, LogIndex, Revision};
use quorate_jepsen::history::{Op, OpId};

use super::World;
use crate::env::member::CallId;
use crate::oracles::{Verdict, Violation};
use crate::plan::call::Answer;
use crate::plan::wire;
use crate::plan::workload::client::ClientRequest;
use crate::plan::workload::watcher::{WatchOptions, Watcher};
use crate::time::{MILLI, Nanos, SECOND};
use crate::trace::Kind;

mod calls;
mod requests;
mod snapshot;

use calls::RequiredCalls;
use snapshot::SnapshotDrill;

/// The key that the load writes. The probes write it, too.
const KEY: &str = "k000";
/// The client of the load in the history. It shares the probe's link, but not its one call at a time.
const WRITER: u64 = u64::MAX - 1;
/// A log is short if leaders keep at most this many entries for followers.
const SHORT_LOG_ENTRIES: u64 = 30;
/// A watcher begins this many revisions behind, unless they are compacted.
const WATCHER_BACKLOG: i64 = 100;

/// The drills of a run.
#[derive(Debug, Default)]
pub(super) struct Drills {
    has_begun: bool,
    /// The present drill comes first.
    todo: VecDeque<Drill>,
    /// The write of the load that is in flight, with the number of its call.
    write: Option<(u64, OpId, Op)>,
}

#[derive(Debug)]
enum Drill {
    Snapshot(SnapshotDrill),
    /// Once the watcher is created: the revision that it must reach, and the deadline for that.
    Watcher(Option<(Revision, Nanos)>),
    Calls(RequiredCalls),
}

/// What a drill needs next.
enum Next {
    /// A write with a value of at least this many bytes.
    Write(usize),
    /// No write for now.
    Wait,
    /// It has passed.
    Done,
}

impl Drills {
    /// `member` has stored chunk number `sequence` of a snapshot.
    pub(super) fn observe_chunk(&mut self, member: usize, sequence: u64) {
        if let Some(Drill::Snapshot(drill)) = self.todo.front_mut() {
            drill.observe_chunk(member, sequence);
        }
    }

    /// `member` has loaded the snapshot up to `index`.
    pub(super) fn observe_restore(&mut self, member: usize, index: LogIndex) {
        if let Some(Drill::Snapshot(drill)) = self.todo.front_mut() {
            drill.observe_restore(member, index);
        }
    }
}

impl World {
    /// Plans the drills. Returns false if this run has none, or has had them.
    pub(super) fn begin_drills(&mut self) -> bool {
        let is_drawn = self.setup.has_drills() && self.external.is_none();
        if !is_drawn || std::mem::replace(&mut self.drills.has_begun, true) {
            return false;
        }
        let mut todo = VecDeque::new();
        if self.has_room_for_load() {
            todo.extend(self.plan_snapshot_drill().map(Drill::Snapshot));
            todo.push_back(Drill::Watcher(None));
        }
        todo.push_back(Drill::Calls(self.plan_required_calls()));
        self.drills.todo = todo;
        true
    }

    /// The quotas that seeds draw are used up by a few writes.
    fn has_room_for_load(&self) -> bool {
        self.setup.policies.quota_bytes.is_none()
    }

    /// The time between two steps of a drill, and so between two writes. It is about the time of one chunk of a snapshot.
    pub(super) fn drill_interval(&self) -> Nanos {
        let latencies = &self.setup.latencies;
        4 * (latencies.turn + latencies.apply) + MILLI
    }

    /// Takes the next step of the present drill. Returns true once all have passed.
    pub(super) fn drill_step(&mut self, now: Nanos) -> Result<bool, Violation> {
        let Some(mut drill) = self.drills.todo.pop_front() else { return Ok(self.drills.write.is_none()) };
        let next = match &mut drill {
            Drill::Snapshot(drill) => self.snapshot_drill_step(now, drill)?,
            Drill::Watcher(goal) => self.watcher_drill_step(now, goal)?,
            Drill::Calls(calls) => self.required_calls_step(now, calls),
        };
        match next {
            Next::Write(value_bytes) => self.send_load(now, value_bytes),
            Next::Wait => {}
            Next::Done => {
                self.trace.event(now, Kind::Fault, 0, 0, &[], || "a drill has passed".into());
                return Ok(false);
            }
        }
        self.drills.todo.push_front(drill);
        Ok(false)
    }

    /// Sends the leader the next write, unless the last one is still in flight.
    fn send_load(&mut self, now: Nanos, value_bytes: usize) {
        let is_due = self.drills.write.is_none() && self.has_room_for_load();
        let Some(leader) = self.leader().filter(|_| is_due) else { return };
        let call = CallId { client: self.link_of_probe(), call: self.final_phase.next_call() };
        let op = Op::Put(put(format!("load {:.<value_bytes$}", call.call)));
        let id = self.history.invoke(WRITER, now, op.clone());
        self.audit.observe_request(now, call.client, call.call, &ClientRequest::Op(id, op.clone()), None);
        self.send_call(now, leader, call, wire::encode(&op), None, 8 * SECOND);
        self.drills.write = Some((call.call, id, op));
    }

    /// A call of a drill was answered, or timed out (`None`).
    pub(super) fn drill_answered(&mut self, now: Nanos, call: u64, answer: Option<Answer>) -> Verdict {
        if let Some((_, id, op)) = self.drills.write.take_if(|(pending, ..)| *pending == call) {
            return self.record_end(now, id, &op, answer).map(drop);
        }
        let Some(mut drill) = self.drills.todo.pop_front() else { return Ok(()) };
        if let Drill::Calls(calls) = &mut drill {
            self.required_call_answered(now, calls, call, answer)?;
        }
        self.drills.todo.push_front(drill);
        Ok(())
    }

    /// The first watch client creates a watcher in the past, which must reach the revision at which it was created.
    fn watcher_drill_step(&mut self, now: Nanos, goal: &mut Option<(Revision, Nanos)>) -> Result<Next, Violation> {
        // No other watcher has this range.
        let range = KeyRange::Bounded { start: KEY.into(), end: Blob::from(format!("{KEY}\0").into_bytes()) };
        let options = WatchOptions { range, no_put: false, no_delete: false, prev_kv: true, progress_notify: false };
        let Some(client) = self.watch_clients.first() else { return Ok(Next::Done) };
        let Some((revision, deadline)) = *goal else {
            let newest = self.newest_revision;
            let mut watcher = Watcher::of(options, Vec::new());
            watcher.next = Some(Revision(newest.0 - WATCHER_BACKLOG).max(self.compacted_revision).max(Revision(1)));
            self.add_watchers(now, 0, vec![watcher]);
            // The member may first read the whole history for other watchers, one revision at a time.
            *goal = Some((newest, now + self.recovery_time_max() + newest.0.unsigned_abs() * self.drill_interval()));
            return Ok(Next::Write(0));
        };
        // An automatic compaction may cancel the watcher.
        let watcher = client.watchers.iter().find(|watcher| watcher.options == options && !watcher.finished);
        match watcher.and_then(|watcher| watcher.next).filter(|next| *next <= revision) {
            None => Ok(Next::Done),
            Some(_) if now <= deadline => Ok(Next::Write(0)),
            Some(next) => {
                let member = client.member;
                let text =
                    format!("a watcher on member {member} is still at revision {next}, and not beyond {revision}");
                Err(Violation::new("load", text))
            }
        }
    }
}

/// A put of [`KEY`].
fn put(value: String) -> PutRequest {
    let value = value.into_bytes().into();
    PutRequest { key: KEY.into(), value, lease: None, prev_kv: false, ignore_value: false, ignore_lease: false }
}
