//! Decides how a member treats connections, calls and streams in each lifecycle phase.

use quorate_core::error::Error;
use quorate_core::replica::stall::Stage;
use quorate_core::{Revision, restore};

use crate::client::UNREACHABLE;
use crate::status::{Code, Status};

/// The phases of a member's process, in their order. A member may skip phases. If it has drained its clients because
/// it is out of room or stalled, it returns from [`Phase::Closing`] to [`Phase::Starting`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The member has not caught up with the leader, or has not published its name and client URLs. It serves no call.
    Starting,
    /// The member serves clients.
    Serving,
    /// The member was told to stop, and transfers its leadership. It still serves, but is no longer healthy.
    HandingOver,
    /// The member accepts no new connection and sends GOAWAY. Calls in flight and streams continue.
    Draining,
    /// Streams that have no end of their own are ended. Other calls in flight continue.
    Closing,
    /// The member serves no call. It transfers its leadership if it has been elected meanwhile.
    Leaving,
    /// The process may sync its log and exit.
    Stopped,
}

/// Whether a member knows a leader, and for how long it has known none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Leadership {
    Known,
    /// The member has had no leader for less than an election timeout, as in every transfer of leadership.
    Changing,
    /// The member has had no leader for longer than an election timeout.
    Missing,
    /// The member has had no leader for three election timeouts, or has never had one.
    Lost,
}

/// The part of the applied state that concerns restores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Restores {
    is_awaited: bool,
    is_paused: bool,
    /// The revision of the latest restore.
    revision: Option<Revision>,
}

impl Restores {
    pub(super) const NONE: Self = Self { is_awaited: false, is_paused: false, revision: None };

    pub(super) fn of(state: &restore::State) -> Self {
        Self { is_awaited: state.is_awaited(), is_paused: state.is_paused(), revision: state.revision() }
    }
}

/// What to do with a call that has arrived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// Serve the call.
    Serve,
    /// Ask again when the gate changes, for at most [`admission_timeout`](super::admission_timeout).
    Wait,
    /// Fail the call with this error.
    Refuse(Error),
}

/// Whether a stopping member waits for a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKind {
    /// The stream ends by itself, like a backup. A stopping member lets it finish.
    Finite,
    /// The stream lasts as long as its client wants, like a watch. A stopping member ends it.
    Endless,
}

/// A member's present decisions about its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gate {
    pub(super) phase: Phase,
    pub(super) leadership: Leadership,
    /// The member's state is wrong or lost, or the cluster has excluded this incarnation.
    pub(super) is_diverged: bool,
    /// The member was removed, so its state does not advance.
    pub(super) is_removed: bool,
    /// The member has stepped aside, and cannot begin to catch up yet.
    pub(super) is_aside: bool,
    pub(super) stall: Option<Stage>,
    /// The member was told to stop.
    pub(super) is_stopping: bool,
    pub(super) pauses_ports: bool,
    pub(super) restores: Restores,
}

impl Gate {
    /// The member's phase.
    #[must_use]
    pub fn phase(self) -> Phase {
        self.phase
    }

    /// Whether health checks may report that the member is ready for clients.
    #[must_use]
    pub fn is_healthy(self) -> bool {
        self.phase == Phase::Serving && !self.is_diverged && !self.is_removed && !self.withholds_data()
    }

    /// Whether the cluster awaits a restore.
    #[must_use]
    pub fn awaits_restore(self) -> bool {
        self.restores.is_awaited
    }

    /// Whether the cluster awaits a restore, or is paused for one. The member then serves only the calls that need no data.
    #[must_use]
    pub fn withholds_data(self) -> bool {
        self.restores.is_awaited || self.restores.is_paused
    }

    /// The part of the member that has stalled, whether or not the member has sent its clients away for that.
    #[must_use]
    pub fn stall(self) -> Option<Stage> {
        self.stall
    }

    /// Whether the member's state is wrong or lost.
    pub(crate) fn is_diverged(self) -> bool {
        self.is_diverged
    }

    /// Whether the member withholds the HTTP/2 handshake from gRPC clients. They send calls only to endpoints that have
    /// completed it.
    #[must_use]
    pub fn holds_connections(self) -> bool {
        self.phase == Phase::Starting
    }

    /// Whether the member refuses new connections, and tells connected clients to send no more calls.
    #[must_use]
    pub fn turns_clients_away(self) -> bool {
        self.phase >= Phase::Draining || self.has_left()
    }

    /// Whether the member has drained its clients, and waits for room or for its disk.
    fn has_left(self) -> bool {
        self.phase == Phase::Starting && self.is_aside
    }

    /// Whether the member turns clients away for good.
    #[must_use]
    pub fn closes_ports(self) -> bool {
        self.is_stopping && self.phase >= Phase::Draining
    }

    /// Whether the member has just stepped aside, and does not listen on its client ports. They then reopen for health checks
    /// and metrics.
    #[must_use]
    pub fn pauses_ports(self) -> bool {
        self.pauses_ports && !self.closes_ports()
    }

    /// Decides on a call or a new stream. `wants_leader` is true if the call requires a leader. (etcd: metadata
    /// `hasleader`)
    ///
    /// Clients end a watch for good when they are told that there is no leader. So a call waits for a short election.
    #[must_use]
    pub fn admit(self, wants_leader: bool) -> Admission {
        match (self.phase, self.leadership) {
            (Phase::Starting, _) if self.is_diverged || self.is_removed || self.is_aside => {
                Admission::Refuse(Error::Stopped)
            }
            (Phase::Starting, _) => Admission::Wait,
            (Phase::Leaving | Phase::Stopped, _) => Admission::Refuse(Error::Stopped),
            // A removed leader never hears of its successor, although the cluster has one.
            _ if wants_leader && self.is_removed && self.leadership != Leadership::Known => {
                Admission::Refuse(Error::Stopped)
            }
            (_, Leadership::Changing) if wants_leader => Admission::Wait,
            (_, Leadership::Missing | Leadership::Lost) if wants_leader => Admission::Refuse(Error::NoLeader),
            _ => Admission::Serve,
        }
    }

    /// Decides whether to answer `/version`. Some clients take any response for health, so a refusal must close the connection.
    #[must_use]
    pub fn admit_version(self, follows_etcd: bool) -> Admission {
        match self.phase {
            _ if self.is_healthy() => Admission::Serve,
            // `migrate status` identifies a halted member by this page, and then shows its report.
            _ if self.is_diverged && follows_etcd => Admission::Serve,
            Phase::Starting => self.admit(false),
            _ => Admission::Refuse(Error::Stopped),
        }
    }

    /// Checks whether a client's call, which has had no effect so far, may use consensus.
    ///
    /// # Errors
    /// The member was removed or has left. After this status, unlike [`Error::Stopped`], clients repeat even a write on another
    /// member.
    pub fn check_in_service(self) -> Result<(), Status> {
        if self.is_removed || self.has_left() { Err(Status::new(Code::Unavailable, UNREACHABLE)) } else { Ok(()) }
    }

    /// The error that ends an open stream now, if any. After [`Error::Stopped`] clients resume on another member.
    #[must_use]
    pub fn interruption(self, kind: StreamKind, wants_leader: bool) -> Option<Error> {
        let ends_from = match kind {
            StreamKind::Endless => Phase::Closing,
            StreamKind::Finite => Phase::Leaving,
        };
        if self.is_diverged || self.phase >= ends_from {
            return Some(Error::Stopped);
        }
        if (self.is_removed || self.has_left()) && kind == StreamKind::Endless {
            return Some(Error::Stopped);
        }
        if self.restores.is_paused && kind == StreamKind::Endless {
            return Some(Error::PausedForRestore);
        }
        let is_leaderless = self.phase != Phase::Starting && self.leadership == Leadership::Lost;
        (wants_leader && is_leaderless).then_some(Error::NoLeader)
    }

    /// The [interruption](Self::interruption) of a stream that was opened when the gate was `opened`. A member that lags
    /// may never see the pause of a restore, so the restore itself also ends the stream.
    #[must_use]
    pub fn interruption_since(self, opened: Self, kind: StreamKind, wants_leader: bool) -> Option<Error> {
        let was_restored = self.restores.revision != opened.restores.revision && kind == StreamKind::Endless;
        self.interruption(kind, wants_leader).or(was_restored.then_some(Error::PausedForRestore))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::Outcome;
    use crate::lifecycle::tests::SERVING;

    #[test]
    fn a_removed_leader_does_not_claim_that_the_cluster_has_no_leader() {
        for leadership in [Leadership::Changing, Leadership::Missing, Leadership::Lost] {
            let gate = Gate { phase: Phase::Closing, leadership, is_removed: true, ..SERVING };
            assert_eq!(gate.admit(true), Admission::Refuse(Error::Stopped));
        }
    }

    #[test]
    fn clients_may_repeat_a_write_that_a_removed_member_refuses() {
        assert_eq!(SERVING.check_in_service(), Ok(()));
        let status = Gate { is_removed: true, ..SERVING }.check_in_service().unwrap_err();
        assert_eq!(Outcome::of_status(status.code, &status.message), Outcome::NotExecuted);
    }

    #[test]
    fn a_restore_ends_the_endless_streams_of_a_member_that_has_missed_its_pause() {
        let restored = Gate { restores: Restores { revision: Some(Revision(9)), ..Restores::NONE }, ..SERVING };
        assert_eq!(restored.interruption_since(SERVING, StreamKind::Endless, false), Some(Error::PausedForRestore));
        assert_eq!(restored.interruption_since(SERVING, StreamKind::Finite, false), None);
        assert_eq!(restored.interruption_since(restored, StreamKind::Endless, false), None);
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
