//! Makes calls and streams wait for the member's [`Gate`], which decides when they are served, and collects the facts for
//! its [`Signals`].

use quorate_core::error::Error;
use quorate_core::store::View;
use quorate_member::lifecycle::{self, Admission, Gate, StreamKind};
use quorate_member::signals::{Condition, Signals};
use tokio::sync::watch::Receiver;

use super::Server;

/// Follows a member's [`Gate`], which stays closed until the member has caught up.
#[derive(Debug)]
pub struct CatchUp(Receiver<Gate>);

impl CatchUp {
    pub(crate) fn new(gate: Receiver<Gate>) -> Self {
        Self(gate)
    }

    /// Returns the current state of the gate.
    pub(crate) fn gate(&self) -> Gate {
        *self.0.borrow()
    }

    /// Returns the first decision that `decide` makes, now or after a change of the gate. Returns `None` if the member is
    /// dropped first.
    pub(super) async fn decided<T>(&self, decide: impl Fn(Gate) -> Option<T>) -> Option<T> {
        let gate = *self.0.clone().wait_for(|gate| decide(*gate).is_some()).await.ok()?;
        decide(gate)
    }
}

impl Server {
    /// Returns once the member may serve a call.
    ///
    /// # Errors
    /// The gate's refusal, or [`Error::Unhealthy`] if the call has waited too long. Clients retry elsewhere after that.
    pub(crate) async fn pass_gate(&self, wants_leader: bool) -> Result<(), Error> {
        self.wait_for_admission(move |gate| gate.admit(wants_leader)).await
    }

    /// Returns what this member shows to probes and tools while it has the state `view`.
    pub(crate) fn signals(&self, view: &View) -> Signals {
        let refuses_puts = self.obstacles.borrow().refuses_puts;
        Signals::of(Condition {
            member: self.settings.responder.member,
            gate: self.catch_up.gate(),
            follows_etcd: self.migration.follows_etcd(),
            refuses_puts,
            alarms: view.alarms().collect(),
            is_for_room: &|alarm| self.member.is_exclusion_for_room(alarm),
        })
    }

    /// Waits as [`Self::pass_gate`] does, but lets `admit` decide.
    pub(crate) async fn wait_for_admission(&self, admit: impl Fn(Gate) -> Admission) -> Result<(), Error> {
        let decide = move |gate: Gate| match admit(gate) {
            Admission::Serve => Some(Ok(())),
            Admission::Refuse(error) => Some(Err(error)),
            Admission::Wait => None,
        };
        if let Some(decision) = decide(self.catch_up.gate()) {
            return decision;
        }
        let limit = lifecycle::admission_timeout(self.settings.election_timeout);
        // Boxed, because every call would otherwise carry the size of this future.
        match Box::pin(tokio::time::timeout(limit, self.catch_up.decided(decide))).await {
            Ok(decision) => decision.unwrap_or(Err(Error::Stopped)),
            Err(_) => Err(Error::Unhealthy),
        }
    }

    /// Waits until a stream must be closed, and returns the reason.
    pub(crate) async fn interrupted(&self, kind: StreamKind, wants_leader: bool) -> Error {
        let opened = self.catch_up.gate();
        self.catch_up
            .decided(|gate| gate.interruption_since(opened, kind, wants_leader))
            .await
            .unwrap_or(Error::Stopped)
    }
}
