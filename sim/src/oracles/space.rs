//! `space`: a member raises the NOSPACE alarm only if a request exceeds the quota. A false alarm is serious, because it
//! blocks all puts in the cluster.
//!
//! The member must decide on a state that is not older than the request. Each alarm that it proposes therefore needs
//! its own request that arrived at that member. Between the arrival and the alarm, some state must have had no space
//! for the request and must not have had the alarm yet. While authentication is enabled, neither v2 requests nor v2
//! data justify an alarm.
//!
//! A disk never justifies an alarm. It justifies a refusal unless a quorum has ample disks, and requires one if the disks of a
//! majority are tight, apart from a few small writes. `disk_space.rs` defines these terms.

use std::collections::BTreeMap;

use quorate_core::error::Error;
use quorate_core::request::{Alarm, AlarmKind};
use quorate_core::{LogIndex, NodeId};
use quorate_member::status::Status;

use super::disk_space::Room;
use super::reference::Reference;
use super::{Oracle, Verdict, Violation};
use crate::devices::name::Name;
use crate::devices::time::{Nanos, SECOND};

/// A lower bound on a member's proposal timeout, which is 5 s on the member's own clock. Before the timeout, a call
/// that raises an alarm ends only when the alarm is applied.
const PROPOSAL_TIMEOUT_MIN: Nanos = 4 * SECOND;

/// The writes that a simulated member may accept while the cluster is tight. It earns another every two minutes.
const SMALL_WRITES_MAX: u64 = 2;

/// A request that adds data.
#[derive(Clone, Copy, Debug)]
struct Request {
    member: usize,
    /// The bytes that it may add.
    cost: u64,
    arrived: Nanos,
    /// The first state by which it may have been compared with the quota: the last committed entry when it arrived.
    since: LogIndex,
    /// The last such state.
    until: LogIndex,
    /// An alarm was attributed to it.
    is_used: bool,
    is_v2: bool,
    /// The cluster's room has been ample since the request arrived.
    is_disk_ample: bool,
    /// The cluster's room has been tight since the request arrived.
    is_disk_tight: bool,
}

/// The requests that may raise alarms.
#[derive(Debug, Default)]
pub(crate) struct Space {
    quota: Option<u64>,
    /// Requests that were not answered yet.
    pending: BTreeMap<(usize, u64), Request>,
    /// Requests that have ended, although an alarm that they proposed may still be committed.
    ended: Vec<Request>,
    /// The room of the cluster at the latest measurement, if its disks are small.
    room: Option<Room>,
    /// The writes that each member has accepted since the room became tight.
    small_writes: BTreeMap<usize, u64>,
    /// The number of writes that members have refused while the disks were not ample.
    pub(crate) disk_refusals: u64,
}

impl Space {
    /// For a cluster with this quota.
    #[must_use]
    pub(crate) fn new(quota: Option<u64>) -> Self {
        Self { quota, ..Self::default() }
    }

    /// A client's call, which may add `cost` bytes, has arrived at `member`. `committed`: the last committed entry.
    pub(crate) fn observe_arrival(
        &mut self,
        now: Nanos,
        call: (usize, u64),
        member: usize,
        cost: u64,
        committed: LogIndex,
    ) {
        if self.quota.is_some() && cost > 0 {
            let until = LogIndex(u64::MAX);
            let room = self.room.unwrap_or(Room::Ample);
            let request = Request {
                member,
                cost,
                arrived: now,
                since: committed,
                until,
                is_used: false,
                is_v2: false,
                is_disk_ample: room == Room::Ample,
                is_disk_tight: room == Room::Tight,
            };
            self.pending.insert(call, request);
        }
    }

    /// Notes that a call that has arrived belongs to the v2 API.
    pub(crate) fn mark_as_v2(&mut self, call: (usize, u64)) {
        self.pending.entry(call).and_modify(|request| request.is_v2 = true);
    }

    /// Notes the room that a measurement has found in the cluster.
    pub(crate) fn observe_room(&mut self, room: Room) {
        self.room = Some(room);
        if room != Room::Tight {
            self.small_writes.clear();
        }
        for request in self.pending.values_mut() {
            request.is_disk_ample &= room == Room::Ample;
            request.is_disk_tight &= room == Room::Tight;
        }
    }

    /// Checks the answer to a v3 call against the disks. Returns whether they justify a refusal.
    pub(crate) fn check_disk<T>(&mut self, call: (usize, u64), answer: &Result<T, Status>) -> Result<bool, Violation> {
        let Some(request) = self.pending.get(&call) else { return Ok(false) };
        let uses_margin = answer.is_ok() && request.is_disk_tight;
        let accepted = self.small_writes.entry(request.member).or_default();
        *accepted += u64::from(uses_margin);
        if uses_margin && *accepted > SMALL_WRITES_MAX + request.arrived / (120 * SECOND) {
            let text = format!("{} accepts a write although no quorum has room: {request:?}", Name(request.member));
            return Err(Oracle::Space.suspicion(text));
        }
        let is_refused = answer.as_ref().is_err_and(|status| *status == Error::NoSpace.into());
        self.disk_refusals += u64::from(is_refused && !request.is_disk_ample);
        Ok(!request.is_disk_ample)
    }

    /// The call is answered by the state after `applied`.
    pub(crate) fn observe_answer<T>(
        &mut self,
        now: Nanos,
        call: (usize, u64),
        applied: LogIndex,
        answer: &Result<T, Status>,
    ) {
        let Some(request) = self.pending.remove(&call) else { return };
        let is_refused = answer.as_ref().is_err_and(|status| *status == Error::NoSpace.into());
        if !is_refused || request.is_used {
            return;
        }
        // A member answers before its alarm is committed if that takes too long, or if it steps aside.
        if now >= request.arrived + PROPOSAL_TIMEOUT_MIN || !request.is_disk_ample {
            self.ended.push(Request { until: applied, ..request });
        }
        // This request has raised an alarm. If that was attributed to another one, the alarm of the other one is still
        // to come.
        let mut others = self.pending.values_mut().filter(|other| other.member == request.member);
        if let Some(other) = others.find(|other| other.is_used) {
            other.is_used = false;
        }
    }

    /// Forgets ended requests that arrived before this time. Returns the first state that the other requests may need.
    pub(crate) fn prune(&mut self, before: Nanos) -> LogIndex {
        self.ended.retain(|request| request.arrived >= before);
        let since = self.ended.iter().chain(self.pending.values()).map(|request| request.since);
        since.min().unwrap_or(LogIndex(u64::MAX))
    }

    /// A member has started, which ends all earlier requests to it. `committed`: the last committed entry.
    pub(crate) fn observe_start(&mut self, member: usize, committed: LogIndex) {
        // A restart ends the calm that a tight cluster requires, even if it falls between two measurements.
        if self.room == Some(Room::Tight) {
            self.observe_room(Room::Other);
        }
        let lost = self.pending.values().filter(|request| request.member == member && !request.is_used);
        self.ended.extend(lost.map(|request| Request { until: committed, ..*request }));
        self.pending.retain(|_, request| request.member != member);
    }

    /// Checks the NOSPACE alarm at index `at`, which member `id` on machine `member` has raised.
    ///
    /// # Errors
    /// There was space for each request that may have raised it.
    pub(crate) fn check_alarm(&mut self, reference: &Reference, member: usize, id: NodeId, at: LogIndex) -> Verdict {
        if self.quota.is_none() {
            return Ok(());
        }
        let quota = reference.quota_bytes(at);
        let alarm = Alarm { kind: AlarmKind::NoSpace, member: id };
        let may_have_raised = |request: &Request| {
            let through = request.until.min(LogIndex(at.0 - 1));
            let states = reference.v3_sizes(request.since, through);
            let mut states = states.filter(|(at, _)| !(request.is_v2 && reference.monitor(*at).enabled));
            request.member == member
                && !request.is_used
                && states.any(|(at, bytes)| {
                    bytes + request.cost >= reference.quota_bytes(at) && !reference.has_alarm(alarm, at)
                })
        };
        if let Some(found) = self.ended.iter().position(may_have_raised) {
            self.ended.swap_remove(found);
            return Ok(());
        }
        if let Some(found) = self.pending.values_mut().find(|request| may_have_raised(request)) {
            found.is_used = true;
            return Ok(());
        }
        let requests: Vec<_> = self.pending.values().filter(|request| request.member == member).collect();
        let text = format!(
            "{member} raises NOSPACE at {at}, but the quota {quota} has space for all of {requests:?}",
            member = Name(member)
        );
        Err(Oracle::Space.suspicion(text))
    }
}
