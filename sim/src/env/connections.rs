//! The state of clients' connections to one process, as the server's listeners would keep it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_member::lifecycle::Gate;
use quorate_member::rpc::Rpc;

use super::event::Event;
use super::machine::Machine;
use crate::devices::time::Nanos;
use crate::plan::workload::Token;

/// The connections of clients to one process.
#[derive(Default)]
pub(crate) struct Connections {
    /// The process's gate as of its last turn, or `None` before the first.
    pub(crate) gate: Option<Gate>,
    /// When the process began to serve.
    pub(crate) ready_at: Option<Nanos>,
    /// Requests that wait for the gate, with the time of their arrival.
    pub(crate) held: Vec<(Nanos, Event)>,
    /// The calls that the process has accepted and not answered, by client and number.
    pub(crate) in_flight: BTreeMap<(usize, u64), InFlight>,
    /// The running calls of the Lock and Election services, by client link and number.
    pub(crate) recipes: BTreeSet<(usize, u64)>,
    pub(crate) stop: Option<Stop>,
}

impl Machine {
    /// Notifies a stopping member when its last call and its last stream have ended.
    pub(crate) fn report_clients_gone(&mut self) {
        if let Some(process) = &mut self.process
            && process.gate().closes_ports()
            && self.connections.in_flight.is_empty()
            && self.connections.recipes.is_empty()
            && process.connections().1.is_empty()
            && process.space.backups.is_empty()
        {
            process.clients_gone();
        }
    }
}

/// A call that a process has accepted and not yet answered.
pub(crate) struct InFlight {
    pub(crate) arrived: Nanos,
    pub(crate) rpc: Rpc,
    pub(crate) token: Option<Token>,
}

/// A graceful stop that is under way.
#[derive(Clone, Copy)]
pub(crate) struct Stop {
    pub(crate) began: Nanos,
    /// How long the member stays down afterwards.
    pub(crate) down: Nanos,
    /// The member led a cluster with other voters when it was told to stop.
    pub(crate) was_leader: bool,
}
