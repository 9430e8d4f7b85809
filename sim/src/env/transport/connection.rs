//! A connection between two processes, which consists of one ordered pipe in each direction.

use quorate_core::NodeId;
use quorate_member::peer::link::{Kind, Side};

use crate::devices::network::{Flow, Lane};
use crate::devices::time::Nanos;

/// Whether a pipe passes messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum PipeState {
    #[default]
    Open,
    /// A large message has met a black hole, and blocks all later ones until the path is repaired.
    Stuck,
    /// A firewall has forgotten the connection, and drops its packets for good.
    Forgotten,
}

/// The period in which the bytes of one message arrive.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) first_byte: Nanos,
    pub(super) last_byte: Nanos,
    pub(super) is_spare: bool,
}

/// One direction of a connection.
#[derive(Debug, Default)]
pub(super) struct Pipe {
    pub(super) state: PipeState,
    /// The messages that had not fully arrived at the receiver's latest tick. Keep-alives therefore need no events.
    pub(super) arrivals: Vec<Arrival>,
}

impl Pipe {
    /// Returns whether any message was marked as spare, or `None` if no bytes have arrived since the previous call.
    pub(super) fn take_arrivals(&mut self, now: Nanos) -> Option<bool> {
        let is_spare = self.arrivals.iter().filter(|it| it.first_byte <= now).map(|it| it.is_spare).max();
        self.arrivals.retain(|it| it.last_byte > now);
        is_spare
    }
}

/// Whether the process at one end still has its socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EndState {
    Open,
    /// A reset is on its way to this end.
    Resetting,
    Closed,
}

/// One end of a connection.
#[derive(Debug)]
pub(super) struct End {
    pub(super) machine: usize,
    pub(super) member: NodeId,
    pub(super) side: Side,
    pub(super) state: EndState,
    /// The pipe towards this end.
    pub(super) incoming: Pipe,
}

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) kind: Kind,
    pub(super) opened: Nanos,
    /// The dialling end, and then the accepting end.
    pub(super) ends: [End; 2],
}

impl Connection {
    /// Returns the end on `machine`, and then the other end.
    pub(super) fn seen_from(&mut self, machine: usize) -> (&mut End, &mut End) {
        let [one, other] = &mut self.ends;
        if one.machine == machine { (one, other) } else { (other, one) }
    }

    /// Returns the network's queue for the messages that `machine` sends.
    pub(super) fn flow(&mut self, machine: usize) -> Flow {
        let lane = if self.kind == Kind::Bulk { Lane::Snapshot } else { Lane::Frames };
        Flow { lane, side: self.seen_from(machine).0.side }
    }
}
