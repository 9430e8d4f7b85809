//! Derives what a member shows to probes, load balancers and tools. `docs/operations/monitoring.md` has the table.
//!
//! A member that serves passes all checks, even if another member has a problem. A member that cannot serve fails all
//! readiness checks. It passes the liveness checks, because a restart would not help it.

use std::any::Any;

use quorate_api::etcdserverpb as pb;
use quorate_core::NodeId;
use quorate_core::replica::stall::Stage;
use quorate_core::request::Alarm;
use quorate_core::store::View;

use crate::lifecycle::{Gate, Phase};
use crate::service::maintenance::{alarm_text, alarms, concerns};

/// The beginning of the error in the status of a member that has diverged. `quoratectl` recognizes it.
const DIVERGED: &str = "serves no clients, because its state is wrong or lost";

/// Describes a stall for the log, the status and the health checks. `quoratectl` recognizes the first word.
#[must_use]
pub fn stall_text(stage: Stage) -> &'static str {
    match stage {
        Stage::Log => "stalled: writes to its log do not complete",
        Stage::Apply => "stalled: it does not apply committed entries",
    }
}

/// Why a member is not ready for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Absence {
    /// The member has not caught up. It may be waiting for a quorum, for room or for a snapshot.
    Starting,
    /// The member's state is wrong or lost.
    Diverged,
    /// The cluster serves no data until it is restored.
    AwaitingRestore,
    /// The cluster serves no data until the restore in progress ends.
    PausedForRestore,
    /// The member is stopping, is stepping aside, or was removed.
    Leaving,
}

/// The facts from which the signals follow.
pub struct Condition<'a> {
    /// The member's ID.
    pub member: NodeId,
    /// The member's gate.
    pub gate: Gate,
    /// Whether the member follows etcd in a migration.
    pub follows_etcd: bool,
    /// Whether puts fail because no quorum has room.
    pub refuses_puts: bool,
    /// The active alarms.
    pub alarms: Vec<Alarm>,
    /// [`quorate_core::replica::Replica::is_exclusion_for_room`].
    pub is_for_room: &'a dyn Fn(Alarm) -> bool,
}

/// What a member shows. The checks that need a quorum also make a linearizable read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signals {
    /// If set, `/health` and `/readyz` fail. gRPC health and `/version` need no state, so the gate decides them in the same
    /// way, with [`Gate::is_healthy`] and [`Gate::admit_version`].
    pub absence: Option<Absence>,
    /// Whether liveness checks read the member's state. A diverged member would fail them, and after the restart it would
    /// serve until it finds the same problem. A cluster that withholds its data would fail them too.
    pub reads_for_liveness: bool,
    /// The alarms for the alarm list, the status and the metrics.
    pub listed_alarms: Vec<pb::AlarmMember>,
    /// The alarms that fail `/health`. CORRUPT also fails `/readyz`.
    pub own_alarms: Vec<pb::AlarmType>,
    /// The alarms that fail `/health?serializable=true`, which is a liveness check.
    pub stopping_alarms: Vec<pb::AlarmType>,
    /// An addition to the errors in the member's status.
    pub status_error: Option<&'static str>,
}

impl Absence {
    fn of(gate: Gate) -> Option<Self> {
        match gate.phase() {
            _ if gate.is_healthy() => None,
            _ if gate.is_diverged() => Some(Self::Diverged),
            Phase::Starting => Some(Self::Starting),
            Phase::Serving if gate.awaits_restore() => Some(Self::AwaitingRestore),
            Phase::Serving if gate.withholds_data() => Some(Self::PausedForRestore),
            _ => Some(Self::Leaving),
        }
    }
}

impl Signals {
    /// Derives the signals.
    #[must_use]
    pub fn of(condition: Condition<'_>) -> Self {
        let Condition { member, gate, follows_etcd, refuses_puts, alarms: mut active, is_for_room } = condition;
        active.retain(|alarm| alarm.excluded().is_none() || !is_for_room(*alarm));
        let types = |counts: &dyn Fn(&Alarm) -> bool| {
            let raised = alarms(active.iter().copied().filter(counts)).into_iter().map(|alarm| alarm.alarm());
            raised.chain(refuses_puts.then_some(pb::AlarmType::Nospace)).collect()
        };
        Self {
            absence: Absence::of(gate),
            reads_for_liveness: !gate.is_diverged() && !gate.withholds_data(),
            listed_alarms: alarms(active.iter().copied()),
            own_alarms: types(&|alarm| concerns(*alarm, member)),
            stopping_alarms: types(&|alarm| alarm.excluded().is_none()),
            status_error: (gate.is_diverged() && !follows_etcd).then_some(DIVERGED).or(gate.stall().map(stall_text)),
        }
    }
}

/// Removes the alarms of `view` that `signals` does not list from a reply of Alarm or Status, which was built from `view`.
pub fn apply_signals(reply: &mut dyn Any, view: &View, signals: impl Fn() -> Signals) {
    let hidden = |signals: &Signals| {
        Vec::from_iter(alarms(view.alarms()).into_iter().filter(|alarm| !signals.listed_alarms.contains(alarm)))
    };
    if let Some(reply) = reply.downcast_mut::<pb::AlarmResponse>() {
        let hidden = hidden(&signals());
        reply.alarms.retain(|alarm| !hidden.contains(alarm));
    } else if let Some(reply) = reply.downcast_mut::<pb::StatusResponse>() {
        let signals = signals();
        let hidden = Vec::from_iter(hidden(&signals).iter().map(alarm_text));
        reply.errors.retain(|error| !hidden.contains(error));
        reply.errors.extend(signals.status_error.map(str::to_owned));
    }
}

#[cfg(test)]
mod tests {
    use pb::AlarmType::{Corrupt, Nospace};
    use quorate_core::Incarnation;
    use quorate_core::request::AlarmKind;

    use super::*;
    use crate::lifecycle::tests::SERVING;

    /// Returns the signals of member 1. Incarnation 7 has asked for a rebuild.
    fn signals(gate: Gate, alarms: &[Alarm]) -> Signals {
        let is_for_room = &|alarm: Alarm| alarm.kind == AlarmKind::Excluded(Incarnation(7));
        let alarms = alarms.to_vec();
        Signals::of(Condition {
            member: NodeId(1),
            gate,
            follows_etcd: false,
            refuses_puts: false,
            alarms,
            is_for_room,
        })
    }

    #[test]
    fn a_rebuild_for_room_shows_no_alarm_and_hides_no_other() {
        let rebuild = Alarm::excluding(NodeId(2), Incarnation(7));
        assert_eq!(signals(SERVING, &[rebuild]), signals(SERVING, &[]));
        let corrupt = Alarm { kind: AlarmKind::Corrupt, member: NodeId(2) };
        assert_eq!(signals(SERVING, &[corrupt, rebuild]), signals(SERVING, &[corrupt]));
    }

    #[test]
    fn all_members_list_real_corruption_but_only_its_victim_is_unhealthy() {
        for (member, own) in [(1, vec![Corrupt]), (2, vec![])] {
            let signals = signals(SERVING, &[Alarm::excluding(NodeId(member), Incarnation(8))]);
            assert_eq!(signals.listed_alarms, [pb::AlarmMember { member_id: member, alarm: Corrupt.into() }]);
            assert_eq!((signals.own_alarms, signals.stopping_alarms), (own, vec![]));
        }
        let full = signals(SERVING, &[Alarm { kind: AlarmKind::NoSpace, member: NodeId(2) }]);
        assert_eq!((full.own_alarms, full.stopping_alarms), (vec![Nospace], vec![Nospace]));
    }
}
