//! Drills: work that a healed cluster must finish while a client keeps writing.
//!
//! During faults any call may fail and any member may lag, and the other checks of progress run after the clients have
//! stopped. So a sixth of all runs have drills, one after the other, once every member has answered its probes:
//! - `load`: a follower catches up through a snapshot (`drills/snapshot.rs`), and a watcher catches up with the
//!   history.
//! - `load`, `lease`: huge requests cause no election and delay no keep-alive (`drills/overload.rs`).
//! - `availability`: every kind of call succeeds and has its effect (`drills/calls.rs`). That includes MoveLeader, the
//!   promotion of learners and a physical compaction.

use std::collections::VecDeque;

use calls::RequiredCalls;
use overload::OverloadDrill;
use quorate_core::request::{KeyRange, PutRequest};
use quorate_core::{Blob, LogIndex, Revision};
use quorate_jepsen::history::{Op, OpId};
use snapshot::SnapshotDrill;

use self::calls::plan_required_calls;
use self::snapshot::plan_snapshot_drill;
use super::probe::Probe;
use crate::actors::Actors;
use crate::devices::name::Name;
use crate::devices::time::{MILLI, Nanos, SECOND};
use crate::devices::trace::Kind;
use crate::env::Env;
use crate::env::member::CallId;
use crate::oracles::{Oracle, Oracles, Verdict, Violation};
use crate::plan::call::Answer;
use crate::plan::wire;
use crate::plan::workload::client::ClientRequest;
use crate::plan::workload::watcher::{WatchOptions, Watcher};

mod calls;
mod overload;
mod requests;
mod snapshot;

/// The key that the load writes. The probes write it, too.
const KEY: &str = "k000";

/// The history's client ID for the load. The load shares the probe's link, but has its own call in flight.
const WRITER: u64 = u64::MAX - 1;

/// A log is short if leaders keep at most this many entries for followers.
const SHORT_LOG_ENTRIES: u64 = 30;

/// A watcher begins this many revisions behind, unless they are compacted.
const WATCHER_BACKLOG: i64 = 100;

/// The drills of a run.
#[derive(Debug, Default)]
pub(crate) struct Drills {
    has_begun: bool,
    /// The remaining drills, starting with the current one.
    todo: VecDeque<Drill>,
    /// The write of the load that is in flight, with the number of its call.
    write: Option<(u64, OpId, Op)>,
}

#[derive(Debug)]
enum Drill {
    Snapshot(SnapshotDrill),
    /// Once the watcher is created: the revision that it must reach, and when the member can begin to serve it.
    Watcher(Option<(Revision, Nanos)>),
    Overload(OverloadDrill),
    Calls(RequiredCalls),
}

/// The load that a drill needs after a step.
enum Next {
    /// A write with a value of at least this many bytes.
    Write(usize),
    /// No write for now.
    Wait,
    /// The drill has passed.
    Done,
}

impl Drills {
    pub(crate) fn observe_bulk_frame(&mut self, frame: &bytes::Bytes) {
        if let Some(Drill::Snapshot(drill)) = self.todo.front_mut() {
            drill.observe_bulk_frame(frame);
        }
    }

    /// `member` has stored chunk number `sequence` of a snapshot.
    pub(crate) fn observe_chunk(&mut self, member: usize, sequence: u64) {
        if let Some(Drill::Snapshot(drill)) = self.todo.front_mut() {
            drill.observe_chunk(member, sequence);
        }
    }

    /// `member` has loaded the snapshot up to `index`.
    pub(crate) fn observe_restore(&mut self, member: usize, index: LogIndex) {
        if let Some(Drill::Snapshot(drill)) = self.todo.front_mut() {
            drill.observe_restore(member, index);
        }
    }

    /// Plans the drills. Returns false if this run has none, or has already had them.
    pub(crate) fn begin(&mut self, env: &Env, oracles: &Oracles) -> bool {
        let is_drawn = env.setup.has_drills && !env.is_embedded;
        if !is_drawn || std::mem::replace(&mut self.has_begun, true) {
            return false;
        }
        let mut todo = VecDeque::new();
        if has_room_for_load(env) {
            todo.extend(plan_snapshot_drill(env, oracles).map(Drill::Snapshot));
            todo.push_back(Drill::Watcher(None));
            todo.push_back(Drill::Overload(OverloadDrill::new(env)));
        }
        todo.push_back(Drill::Calls(plan_required_calls(env, oracles)));
        self.todo = todo;
        true
    }

    /// Takes the next step of the current drill. Returns true once all drills have passed.
    pub(crate) fn step(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        actors: &mut Actors,
        probe: &mut Probe,
        now: Nanos,
    ) -> Result<bool, Violation> {
        let Some(mut drill) = self.todo.pop_front() else { return Ok(self.write.is_none()) };
        let next = match &mut drill {
            Drill::Snapshot(drill) => drill.step(env, oracles, now, self.write.is_some())?,
            Drill::Watcher(goal) => watcher_drill_step(env, oracles, actors, now, goal)?,
            Drill::Overload(_) if self.write.is_some() => Next::Wait,
            Drill::Overload(drill) => drill.step(env, oracles, probe, now)?,
            Drill::Calls(calls) => calls.step(env, oracles, probe, now),
        };
        match next {
            Next::Write(value_bytes) => self.send_load(env, oracles, probe, now, value_bytes),
            Next::Wait => {}
            Next::Done => {
                env.trace.event(now, Kind::Cluster, 0, 0, &[], || "a drill has passed".into());
                return Ok(false);
            }
        }
        self.todo.push_front(drill);
        Ok(false)
    }

    /// Skips the current drill and the remaining ones. The outcome of their calls stays unknown.
    pub(super) fn abandon(&mut self, env: &mut Env) {
        self.todo.clear();
        env.is_overloaded = false;
    }

    /// Sends the leader the next write, unless the last one is still in flight.
    fn send_load(&mut self, env: &mut Env, oracles: &mut Oracles, probe: &mut Probe, now: Nanos, value_bytes: usize) {
        let is_due = self.write.is_none() && has_room_for_load(env);
        let Some(leader) = env.leader().filter(|_| is_due) else { return };
        let call = CallId { client: env.link_of_probe(), call: probe.next_call() };
        let op = Op::Put(put(format!("load {:.<value_bytes$}", call.call)));
        let id = oracles.history.recorded.invoke(WRITER, now, op.clone());
        oracles.audit.observe_request(now, call.client, call.call, &ClientRequest::Op(id, op.clone()), None);
        env.send_call(now, leader, call, wire::encode(&op), None, 8 * SECOND);
        self.write = Some((call.call, id, op));
    }

    /// Handles the answer to a drill's call, or its timeout if `answer` is `None`.
    pub(crate) fn request_ended(
        &mut self,
        env: &mut Env,
        oracles: &mut Oracles,
        now: Nanos,
        call: u64,
        answer: Option<Answer>,
    ) -> Verdict {
        if let Some((_, id, op)) = self.write.take_if(|(pending, ..)| *pending == call) {
            return oracles.history.record_end(env, now, id, &op, answer).map(drop);
        }
        let Some(mut drill) = self.todo.pop_front() else { return Ok(()) };
        match &mut drill {
            Drill::Calls(calls) => calls.request_ended(env, oracles, now, call, answer)?,
            Drill::Overload(drill) => {
                if let Err(violation) = drill.request_ended(env, oracles, now, call, answer) {
                    self.abandon(env);
                    return oracles.suspicions.raise(violation);
                }
            }
            Drill::Snapshot(_) | Drill::Watcher(_) => {}
        }
        self.todo.push_front(drill);
        Ok(())
    }
}

/// Whether the load can write. A few writes would use up any quota that a seed draws.
fn has_room_for_load(env: &Env) -> bool {
    env.setup.policies.quota_bytes.is_none()
}

/// Returns the time between two steps of a drill, and so between two writes. It is about the time of one snapshot
/// chunk.
pub(crate) fn drill_interval(env: &Env) -> Nanos {
    let latencies = &env.setup.latencies;
    4 * (latencies.turn + latencies.apply) + MILLI
}

/// Makes the first watch client create a watcher in the past, which must reach the revision at which it was
/// created.
fn watcher_drill_step(
    env: &mut Env,
    oracles: &Oracles,
    actors: &mut Actors,
    now: Nanos,
    goal: &mut Option<(Revision, Nanos)>,
) -> Result<Next, Violation> {
    // No other watcher has this range.
    let range = KeyRange::Bounded { start: KEY.into(), end: Blob::from(format!("{KEY}\0").into_bytes()) };
    let options = WatchOptions { range, no_put: false, no_delete: false, prev_kv: true, progress_notify: false };
    let Some(client) = actors.watch_clients.clients.first() else { return Ok(Next::Done) };
    let Some((revision, due)) = *goal else {
        let newest = oracles.history.newest_revision;
        let mut watcher = Watcher::of(options, Vec::new());
        watcher.next =
            Some(Revision(newest.0 - WATCHER_BACKLOG).max(oracles.history.compacted_revision).max(Revision(1)));
        actors.watch_clients.add_watchers(env, now, 0, vec![watcher]);
        // The member may first read the whole history for other watchers, one revision at a time.
        *goal = Some((newest, now + oracles.history.revision_count() * drill_interval(env)));
        return Ok(Next::Write(0));
    };
    // An automatic compaction may cancel the watcher.
    let watcher = client.watchers.iter().find(|watcher| watcher.options == options && !watcher.finished);
    match watcher.and_then(|watcher| watcher.next).filter(|next| *next <= revision) {
        None => Ok(Next::Done),
        Some(_) if now <= oracles.deadline(env, due) => Ok(Next::Write(0)),
        Some(next) => {
            let member = client.member;
            let text = format!(
                "a watcher on {member} is still at revision {next} and has not passed {revision}",
                member = Name(member)
            );
            Err(Oracle::Load.suspicion(text))
        }
    }
}

/// A put of [`KEY`].
fn put(value: String) -> PutRequest {
    PutRequest::new(KEY, value.into_bytes())
}
