//! The rules for what a member claims about itself: the indexes, sizes and times in its messages and proposals.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_core::Term;
use quorate_core::command::Command;
use quorate_core::raft::{self, TargetMembership};
use quorate_core::replica::io::{Input, Output};
use quorate_core::replica::space::{IndexMessage, Measurement, Room, SpaceReport, State};
use quorate_core::replica::{LeaderReply, MembersReport, PeerMessage, Replica};
use quorate_core::request::Alarm;

use super::{RaftStep, Step, leads};
use crate::oracles::rules::{Check, require};

#[derive(Debug, Default)]
pub(super) struct Claims {
    /// The latest measurements.
    disk: Measurement,
    index_bytes: Option<u64>,
    /// The exclusions for lack of room that the member has asked for, or has been told about.
    rebuilds: BTreeSet<Alarm>,
    /// The latest membership that Raft was told to reach, and the term of that input.
    target: Option<(Term, TargetMembership)>,
    /// Whether this step changes the members or the alarms.
    has_new_records: bool,
}

impl Claims {
    pub(super) fn observe(&mut self, input: &Input) {
        match input {
            Input::DiskMeasured(disk) => self.disk = *disk,
            Input::IndexMeasured(index) => self.index_bytes = Some(index.bytes),
            Input::Applied { applied, .. } => {
                self.has_new_records = applied.members.is_some() || applied.alarms.is_some()
            }
            Input::Receive { message: PeerMessage::RebuildForRoom { alarm, .. }, .. } => {
                self.rebuilds.insert(*alarm);
            }
            _ => {}
        }
    }

    pub(super) fn observe_raft(&mut self, step: &RaftStep<'_>) {
        if let raft::Input::SetMembership(target) = step.input {
            self.target = Some((step.before.term, target.clone()));
        }
    }

    pub(super) fn check(&mut self, step: &Step<'_>) -> Check {
        let replica = step.replica;
        if replica.wants_rebuild() {
            let own = replica.raft().identity();
            self.rebuilds.insert(Alarm::excluding(own.member, own.incarnation));
        }
        for output in step.outputs {
            if let Output::Send { message, .. } = output {
                self.check_message(replica, message)?;
            }
        }
        let is_explained = |alarm: &Alarm| !replica.is_exclusion_for_room(*alarm) || self.rebuilds.contains(alarm);
        require(replica.copies().alarms.iter().all(is_explained), "only a rebuild for lack of room hides its alarm")?;
        if std::mem::take(&mut self.has_new_records) && leads(replica) { self.check_target(replica) } else { Ok(()) }
    }

    fn check_message(&self, replica: &Replica, message: &PeerMessage) -> Check {
        let has_sizes = |holds| require(holds, "a leader reports the sizes that it has measured last");
        match message {
            PeerMessage::LeaderReply {
                reply: Some(LeaderReply::TimeToLive { index, .. } | LeaderReply::Members(MembersReport { index, .. })),
                ..
            } => require(*index == replica.applied_index(), "a leader's reply names its applied index"),
            PeerMessage::Hashes { incarnation, hashes, .. } => require(
                *incarnation == replica.raft().identity().incarnation
                    && hashes.iter().all(|(index, _)| *index <= replica.applied_index()),
                "a member sends hashes under its own incarnation, and for entries that it has applied",
            ),
            PeerMessage::SpaceVerdict(verdict) => has_sizes(verdict.store_bytes == self.disk.store_bytes),
            PeerMessage::SnapshotSaving(bytes) => has_sizes(*bytes == self.disk.saved_bytes),
            PeerMessage::Index(IndexMessage::Size(bytes)) => has_sizes(Some(*bytes) == self.index_bytes),
            PeerMessage::SpaceReport(report) => {
                let status = replica.space_status();
                let expected = match status.state {
                    _ if self.disk.room == Room::Enough && !status.is_short && !status.lacks_memory => {
                        SpaceReport::Recovered
                    }
                    State::Following | State::Draining { .. } => SpaceReport::Short,
                    _ => SpaceReport::Aside,
                };
                require(*report == expected, "a follower reports whether it has room, and whether it takes entries")
            }
            PeerMessage::RebuildForRoom { alarm, .. } => {
                require(self.rebuilds.contains(alarm), "a member announces only a rebuild that was requested")
            }
            _ => Ok(()),
        }
    }

    fn check_target(&self, replica: &Replica) -> Check {
        let Some((_, target)) = self.target.as_ref().filter(|(term, _)| *term == replica.status().term) else {
            return Ok(());
        };
        let copies = replica.copies();
        let mut excluded = copies.alarms.iter().filter_map(|alarm| alarm.excluded());
        require(
            *target == TargetMembership { excluded: target.excluded.clone(), ..copies.members.target() }
                && excluded.all(|it| target.excluded.contains(&it)),
            "a leader's target membership follows the records and the alarms",
        )
    }
}

/// Checks that the checkpoints in a leader's proposal do not extend their leases. `leases.rs` has the lower bound.
pub(super) fn check_proposal(replica: &Replica, step: &RaftStep<'_>, command: &Command) -> Check {
    let Command::LeaseCheckpoint(checkpoints) = command else { return Ok(()) };
    let mut timed = checkpoints.iter().filter_map(|(id, left)| replica.lease_timer(*id).zip(*left));
    require(
        timed.all(|(timer, left)| step.now + Duration::from_secs(left.0.unsigned_abs().saturating_sub(1)) < timer),
        "a checkpoint adds less than a second to the lease's timer",
    )
}
