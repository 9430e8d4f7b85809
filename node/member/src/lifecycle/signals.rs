//! Derives what a member shows to probes, load balancers and tools. `docs/operations/monitoring.md` has the table.
//!
//! A member that serves passes all checks, even if another member has a problem. A member that cannot serve fails all
//! readiness checks. It passes the liveness checks, because a restart would not help it.

use quorate_api::etcdserverpb as pb;
use quorate_core::NodeId;
use quorate_core::error::Error;
use quorate_core::request::Alarm;

use super::{Admission, Gate, Phase};
use crate::service::maintenance::{alarms, concerns};

/// The beginning of the error in the status of a member that has diverged. `quoratectl` recognizes it.
const DIVERGED: &str = "serves no clients, because its state is wrong or lost";

/// Why a member is not ready for clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Absence {
    /// The member has not caught up. It may be waiting for a quorum, for room or for a snapshot.
    Starting,
    /// The member's state is wrong or lost.
    Diverged,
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
#[non_exhaustive]
pub struct Signals {
    /// If set, `/health` and `/readyz` fail. gRPC health follows [`Gate::is_healthy`], which is equivalent.
    pub absence: Option<Absence>,
    /// Whether liveness checks read the member's state. A diverged member would fail them, and after the restart it would
    /// serve until it finds the same problem.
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

impl Gate {
    /// Decides whether to answer `/version`. Some clients take any response for health, so a refusal must close the connection.
    #[doc(hidden)]
    #[must_use]
    pub fn admit_version(self, follows_etcd: bool) -> Admission {
        match self.absence() {
            None => Admission::Serve,
            // `migrate status` identifies a halted member by this page, and then shows its report.
            Some(Absence::Diverged) if follows_etcd => Admission::Serve,
            Some(Absence::Starting) => self.admit(false),
            Some(Absence::Diverged | Absence::Leaving) => Admission::Refuse(Error::Stopped),
        }
    }

    fn absence(self) -> Option<Absence> {
        match self.phase {
            _ if self.is_healthy() => None,
            _ if self.is_diverged => Some(Absence::Diverged),
            Phase::Starting => Some(Absence::Starting),
            _ => Some(Absence::Leaving),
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
            absence: gate.absence(),
            reads_for_liveness: !gate.is_diverged,
            listed_alarms: alarms(active.iter().copied()),
            own_alarms: types(&|alarm| concerns(*alarm, member)),
            stopping_alarms: types(&|alarm| alarm.excluded().is_none()),
            status_error: (gate.is_diverged && !follows_etcd).then_some(DIVERGED),
        }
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

    #[test]
    fn only_a_healthy_member_answers_version() {
        let starting = Gate { phase: Phase::Starting, ..SERVING };
        assert_eq!(SERVING.admit_version(false), Admission::Serve);
        assert_eq!(starting.admit_version(false), Admission::Wait);
        for gate in [
            Gate { is_aside: true, ..starting },
            Gate { is_diverged: true, ..SERVING },
            Gate { is_removed: true, ..SERVING },
            Gate { phase: Phase::HandingOver, ..SERVING },
        ] {
            assert_eq!(gate.admit_version(false), Admission::Refuse(Error::Stopped), "{gate:?}");
        }
    }
}
